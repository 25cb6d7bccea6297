//! Columns during and after evaluation.

use std::ops::Range;

use crate::values::calendar::DAY_US;
use crate::values::types::FeatureType;
use crate::wire::limits::VALUE_BYTES_MAX;

/// One value per row, in the representation that operations work on.
#[derive(Debug, Clone)]
pub enum Vector<'a> {
    /// Booleans.
    Bool(Vec<Option<bool>>),
    /// Integers, or timestamps in microseconds.
    Int(Vec<Option<i64>>),
    /// Finite numbers, with NaN for null, so that arithmetic propagates nulls without branches.
    Float(Vec<f64>),
    /// A scale, and unscaled decimals. Only comparisons use their digits; other operations get the nearest floats.
    Decimal(u8, Vec<Option<i128>>),
    /// Encoded strings or arrays.
    Bytes(Vec<Option<&'a [u8]>>),
}

/// Turns an infinity into NaN and keeps every other value.
#[inline]
pub(super) fn finite(number: f64) -> f64 {
    number * 0.0 + number
}

impl<'a> Vector<'a> {
    /// Decodes values in the encoding of rows. NaN and infinities become null.
    #[inline]
    pub fn decode(ty: FeatureType, values: impl Iterator<Item = Option<&'a [u8]>>) -> Self {
        use FeatureType as T;
        match ty {
            T::Bool => Self::Bool(fixed(values, None, |[byte]| Some(byte == 1))),
            T::Int8 => Self::Int(fixed(values, None, |bytes| Some(i8::from_le_bytes(bytes).into()))),
            T::Int16 => Self::Int(fixed(values, None, |bytes| Some(i16::from_le_bytes(bytes).into()))),
            T::Int32 => Self::Int(fixed(values, None, |bytes| Some(i32::from_le_bytes(bytes).into()))),
            T::Int64 | T::Timestamp => Self::Int(fixed(values, None, |bytes| Some(i64::from_le_bytes(bytes)))),
            T::Date => Self::Int(fixed(values, None, |bytes| DAY_US.checked_mul(i32::from_le_bytes(bytes).into()))),
            T::Float32 => Self::floats(fixed(values, f64::NAN, |bytes| f32::from_le_bytes(bytes).into())),
            T::Float64 => Self::floats(fixed(values, f64::NAN, f64::from_le_bytes)),
            T::Decimal128 { scale } => {
                Self::Decimal(scale, fixed(values, None, |bytes| Some(i128::from_le_bytes(bytes))))
            }
            T::String | T::Binary | T::Json | T::Array(_) | T::FixedArray { .. } => Self::Bytes(values.collect()),
        }
    }

    /// Decodes contiguous `Float32` values. NaN and infinities become null.
    pub fn from_f32(values: &[[u8; 4]]) -> Self {
        Self::Float(values.iter().map(|bytes| finite(f32::from_le_bytes(*bytes).into())).collect())
    }

    /// The same value in every row.
    pub fn repeat(ty: FeatureType, value: Option<&'a [u8]>, rows: usize) -> Self {
        Self::decode(ty, std::iter::once(value)).repeat_first(rows)
    }

    /// The nearest floats, if it has decimals.
    pub(crate) fn rounded(&self) -> Option<Self> {
        let Self::Decimal(scale, values) = self else { return None };
        let convert = decimal_to_float(*scale);
        Some(Self::Float(values.iter().map(|value| value.map_or(f64::NAN, &convert)).collect()))
    }

    pub(super) fn repeat_first(&self, rows: usize) -> Self {
        match self {
            Self::Bool(one) => Self::Bool(vec![one[0]; rows]),
            Self::Int(one) => Self::Int(vec![one[0]; rows]),
            Self::Float(one) => Self::Float(vec![one[0]; rows]),
            Self::Decimal(scale, one) => Self::Decimal(*scale, vec![one[0]; rows]),
            Self::Bytes(one) => Self::Bytes(vec![one[0]; rows]),
        }
    }

    pub(super) fn rows(&self) -> usize {
        match self {
            Self::Bool(values) => values.len(),
            Self::Int(values) => values.len(),
            Self::Float(values) => values.len(),
            Self::Decimal(_, values) => values.len(),
            Self::Bytes(values) => values.len(),
        }
    }

    /// Whether all rows have the same value. Strings and arrays are not read: they must be the same slice.
    pub(super) fn is_uniform(&self) -> bool {
        match self {
            Self::Bool(values) => values.is_sorted_by(|a, b| a == b),
            Self::Int(values) => values.is_sorted_by(|a, b| a == b),
            Self::Float(values) => values.is_sorted_by(|a, b| a.to_bits() == b.to_bits()),
            Self::Decimal(_, values) => values.is_sorted_by(|a, b| a == b),
            Self::Bytes(values) => values.is_sorted_by(|a, b| match (a, b) {
                (Some(a), Some(b)) => std::ptr::eq(*a, *b),
                _ => a.is_none() && b.is_none(),
            }),
        }
    }

    pub(super) fn slice(&self, rows: Range<usize>) -> Self {
        match self {
            Self::Bool(values) => Self::Bool(values[rows].to_vec()),
            Self::Int(values) => Self::Int(values[rows].to_vec()),
            Self::Float(values) => Self::Float(values[rows].to_vec()),
            Self::Decimal(scale, values) => Self::Decimal(*scale, values[rows].to_vec()),
            Self::Bytes(values) => Self::Bytes(values[rows].to_vec()),
        }
    }

    /// Overwrites the rows from `start` with those of a vector of the same type.
    pub(super) fn copy_from(&mut self, start: usize, part: &Self) {
        let rows = start..start + part.rows();
        match (self, part) {
            (Self::Bool(values), Self::Bool(part)) => values[rows].copy_from_slice(part),
            (Self::Int(values), Self::Int(part)) => values[rows].copy_from_slice(part),
            (Self::Float(values), Self::Float(part)) => values[rows].copy_from_slice(part),
            (Self::Bytes(values), Self::Bytes(part)) => values[rows].copy_from_slice(part),
            _ => unreachable!("a function has one result type"),
        }
    }

    fn floats(mut numbers: Vec<f64>) -> Self {
        numbers.iter_mut().for_each(|number| *number = finite(*number));
        Self::Float(numbers)
    }
}

/// Converts unscaled decimals to the nearest float, which is also the value of a literal with the same digits.
pub(super) fn decimal_to_float(scale: u8) -> impl Fn(i128) -> f64 {
    // A division rounds only once if both operands are exact, as floats are up to 2^53 and 10^22.
    let divisor = (scale <= 22).then(|| 10_u128.pow(scale.into()) as f64);
    move |unscaled| match divisor {
        Some(divisor) if unscaled.unsigned_abs() <= 1 << f64::MANTISSA_DIGITS => unscaled as f64 / divisor,
        _ => format!("{unscaled}e-{scale}").parse().expect("an integer with an exponent is a float"),
    }
}

#[inline]
fn fixed<'a, const N: usize, V: Copy>(
    values: impl Iterator<Item = Option<&'a [u8]>>,
    null: V,
    decode: impl Fn([u8; N]) -> V,
) -> Vec<V> {
    values.map(|value| value.and_then(<[u8]>::first_chunk).map_or(null, |bytes| decode(*bytes))).collect()
}

/// The values of an on-demand feature, in the encoding of rows.
#[derive(Debug, Clone)]
pub struct OutputColumn(Encoded);

/// As in a [`Vector`], NaN is null.
#[derive(Debug, Clone)]
enum Encoded {
    Bool(Vec<Option<bool>>),
    Int(Vec<Option<[u8; 8]>>),
    Float32(Vec<[u8; 4]>),
    Float64(Vec<[u8; 8]>),
    Bytes(Vec<Option<Range<usize>>>, Vec<u8>),
}

impl OutputColumn {
    /// The value of a row, unless it is null. Panics beyond the last row.
    #[inline]
    pub fn value(&self, row: usize) -> Option<&[u8]> {
        match &self.0 {
            Encoded::Bool(values) => Some(if values[row]? { &[1] } else { &[0] }),
            Encoded::Int(values) => Some(values[row].as_ref()?),
            Encoded::Float32(values) => (!f32::from_le_bytes(values[row]).is_nan()).then_some(&values[row]),
            Encoded::Float64(values) => (!f64::from_le_bytes(values[row]).is_nan()).then_some(&values[row]),
            Encoded::Bytes(ranges, bytes) => Some(&bytes[ranges[row].clone()?]),
        }
    }

    /// Removes the value of a row. Panics beyond the last row.
    pub fn set_null(&mut self, row: usize) {
        match &mut self.0 {
            Encoded::Bool(values) => values[row] = None,
            Encoded::Int(values) => values[row] = None,
            Encoded::Float32(values) => values[row] = f32::NAN.to_le_bytes(),
            Encoded::Float64(values) => values[row] = f64::NAN.to_le_bytes(),
            Encoded::Bytes(ranges, _) => ranges[row] = None,
        }
    }

    pub(super) fn encode(ty: FeatureType, vector: &Vector<'_>) -> Self {
        Self(match vector {
            Vector::Bool(values) => Encoded::Bool(values.clone()),
            Vector::Int(values) => Encoded::Int(values.iter().map(|value| value.map(i64::to_le_bytes)).collect()),
            Vector::Float(values) if ty == FeatureType::Float32 => {
                Encoded::Float32(values.iter().map(|value| (*value as f32).to_le_bytes()).collect())
            }
            Vector::Float(values) => Encoded::Float64(values.iter().map(|value| value.to_le_bytes()).collect()),
            Vector::Decimal(..) => unreachable!("decimals are rounded when they are loaded"),
            Vector::Bytes(values) => {
                let mut bytes = Vec::with_capacity(values.iter().flatten().map(|value| value.len()).sum());
                let mut append = |value: &[u8]| {
                    bytes.extend_from_slice(value);
                    bytes.len() - value.len()..bytes.len()
                };
                // A result that is too long for a `String` is null, like any other overflow.
                let values = values.iter().map(|value| value.filter(|value| value.len() <= VALUE_BYTES_MAX));
                Encoded::Bytes(values.map(|value| value.map(&mut append)).collect(), bytes)
            }
        })
    }
}
