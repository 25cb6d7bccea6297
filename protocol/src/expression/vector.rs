//! Columns during and after evaluation.

use crate::calendar::DAY_US;
use crate::{FeatureType, Width};

/// One value per row, in the representation that operations work on.
#[derive(Debug, Clone)]
pub enum Vector<'a> {
    /// Booleans.
    Bool(Vec<Option<bool>>),
    /// Integers, or timestamps in microseconds.
    Int(Vec<Option<i64>>),
    /// Finite numbers, with NaN for null, so that arithmetic propagates nulls without branches.
    Float(Vec<f64>),
    /// Encoded strings or fixed-size arrays.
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
                let convert = decimal_to_float(scale);
                Self::Float(fixed(values, f64::NAN, |bytes| convert(i128::from_le_bytes(bytes))))
            }
            T::String | T::Binary | T::Json | T::Array(_) | T::FixedArray { .. } => Self::Bytes(values.collect()),
        }
    }

    /// The same value in every row.
    pub fn repeat(ty: FeatureType, value: Option<&'a [u8]>, rows: usize) -> Self {
        Self::decode(ty, (0..rows).map(|_| value))
    }

    fn floats(mut numbers: Vec<f64>) -> Self {
        numbers.iter_mut().for_each(|number| *number = finite(*number));
        Self::Float(numbers)
    }
}

/// Converts unscaled decimals to the nearest float, which is also the value of a literal with the same digits.
fn decimal_to_float(scale: u8) -> impl Fn(i128) -> f64 {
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
pub struct OutputColumn {
    width: Width,
    valid: Vec<bool>,
    bytes: Vec<u8>,
    /// For strings: 0, then the end of each value in `bytes`.
    offsets: Vec<usize>,
}

impl OutputColumn {
    /// The value of a row, unless it is null. Panics beyond the last row.
    #[inline]
    pub fn value(&self, row: usize) -> Option<&[u8]> {
        self.valid[row].then(|| match self.width {
            Width::Fixed(width) => &self.bytes[row * width..][..width],
            Width::Variable => &self.bytes[self.offsets[row]..self.offsets[row + 1]],
        })
    }

    /// Removes the value of a row. Panics beyond the last row.
    pub fn set_null(&mut self, row: usize) {
        self.valid[row] = false;
    }

    pub(super) fn encode(ty: FeatureType, vector: &Vector<'_>) -> Self {
        fn flat<V: Copy, const N: usize>(values: &[V], encode: impl Fn(V) -> [u8; N]) -> Vec<u8> {
            values.iter().map(|value| encode(*value)).collect::<Vec<_>>().into_flattened()
        }
        let valid = match vector {
            Vector::Bool(values) => values.iter().map(Option::is_some).collect(),
            Vector::Int(values) => values.iter().map(Option::is_some).collect(),
            Vector::Float(values) => values.iter().map(|value| !value.is_nan()).collect(),
            Vector::Bytes(values) => values.iter().map(Option::is_some).collect(),
        };
        let mut offsets = Vec::new();
        let bytes = match vector {
            Vector::Bool(values) => flat(values, |value| [u8::from(value == Some(true))]),
            Vector::Int(values) => flat(values, |value| value.unwrap_or(0).to_le_bytes()),
            Vector::Float(values) if ty == FeatureType::Float32 => flat(values, |value| (value as f32).to_le_bytes()),
            Vector::Float(values) => flat(values, f64::to_le_bytes),
            Vector::Bytes(values) => {
                let mut bytes = Vec::new();
                offsets.push(0);
                for value in values {
                    bytes.extend_from_slice(value.unwrap_or_default());
                    offsets.push(bytes.len());
                }
                bytes
            }
        };
        Self { width: ty.width(), valid, bytes, offsets }
    }
}
