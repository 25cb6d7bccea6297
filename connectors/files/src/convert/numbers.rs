//! Conversions between numeric types.

use std::fmt::Display;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{
    ArrowPrimitiveType, Decimal128Type, Decimal256Type, DecimalType, Float32Type, Float64Type, Int8Type, Int16Type,
    Int32Type, Int64Type,
};
use arrow_array::{
    Array, ArrayRef, BooleanArray, Decimal128Array, Decimal256Array, Float32Array, Float64Array, Int64Array,
    PrimitiveArray, UInt64Array,
};
use arrow_schema::DataType;
use stoa_protocol::types::FeatureType;

use super::row_errors::map;
use super::{IncompatibleType, RowErrors, widen};

/// From these values on (2^24 and 2^53), floats cannot distinguish adjacent integers.
const F32_EXACT_END: f32 = 16_777_216.0;
const F64_EXACT_END: f64 = 9_007_199_254_740_992.0;

/// A numeric column, widened without loss.
pub(super) enum Numbers {
    Integer(Int64Array),
    Unsigned(UInt64Array),
    Single(Float32Array),
    Double(Float64Array),
    Decimal(Decimal128Array, i8),
    /// Decimals with more than 38 digits.
    Decimal256(Decimal256Array, i8),
}

impl Numbers {
    pub fn of(array: &ArrayRef) -> Result<Self, IncompatibleType> {
        use DataType as D;
        Ok(match array.data_type() {
            D::Boolean | D::Int8 | D::Int16 | D::Int32 | D::Int64 | D::UInt8 | D::UInt16 | D::UInt32 => {
                Self::Integer(widen::integer(array)?)
            }
            D::UInt64 => Self::Unsigned(array.as_primitive().clone()),
            D::Float16 | D::Float32 => Self::Single(widen::single(array)?),
            D::Float64 => Self::Double(array.as_primitive().clone()),
            D::Decimal32(_, scale) | D::Decimal64(_, scale) | D::Decimal128(_, scale) => {
                Self::Decimal(widen::decimals(array, *scale)?, *scale)
            }
            D::Decimal256(_, scale) => Self::Decimal256(array.as_primitive().clone(), *scale),
            _ => return Err(IncompatibleType),
        })
    }

    /// Converts to 64-bit integers. Fractions and values out of range are errors.
    pub fn integer(self, errors: &mut RowErrors) -> Int64Array {
        match self {
            Self::Integer(array) => array,
            Self::Unsigned(array) => map(&array, errors, |v| i64::try_from(v).map(Some).map_err(|_| too_large(v))),
            Self::Single(array) => map(&array, errors, |v| {
                float_to_integer(v.into(), F32_EXACT_END.into()).map_err(|why| format!("{v} {why}"))
            }),
            Self::Double(array) => {
                map(&array, errors, |v| float_to_integer(v, F64_EXACT_END).map_err(|why| format!("{v} {why}")))
            }
            Self::Decimal(array, scale) => map(&array, errors, |v| {
                let shown = || Decimal128Type::format_decimal(v, 38, scale);
                let integer = rescale(v, scale, 0).ok_or_else(|| format!("{} is not an integer", shown()))?;
                i64::try_from(integer).map(Some).map_err(|_| too_large(shown()))
            }),
            Self::Decimal256(array, scale) => {
                let integers: Decimal128Array = long_decimals(&array, scale, 0, errors);
                map(&integers, errors, |v| i64::try_from(v).map(Some).map_err(|_| too_large(v)))
            }
        }
    }

    /// Converts each value to the nearest double.
    pub fn doubles(self, errors: &mut RowErrors) -> Float64Array {
        match self {
            Self::Integer(array) => map(&array, errors, |v| Ok(Some(v as f64))),
            Self::Unsigned(array) => map(&array, errors, |v| Ok(Some(v as f64))),
            Self::Single(array) => map(&array, errors, |v| Ok(Some(v.into()))),
            Self::Double(array) => array,
            Self::Decimal(array, scale) => {
                // If the unscaled value and the power of ten are both exact doubles, their quotient is correctly
                // rounded.
                let power =
                    u32::try_from(scale).ok().filter(|scale| *scale <= 22).map(|scale| 10_f64.powi(scale as i32));
                map(&array, errors, |v| match power {
                    Some(power) if v.unsigned_abs() < 1 << 53 => Ok(Some(v as f64 / power)),
                    _ => nearest(&Decimal128Type::format_decimal(v, 38, scale)),
                })
            }
            Self::Decimal256(array, scale) => {
                map(&array, errors, |v| nearest(&Decimal256Type::format_decimal(v, 76, scale)))
            }
        }
    }
}

fn too_large(value: impl Display) -> String {
    format!("{value} is out of range for Int64")
}

fn float_to_integer(value: f64, end: f64) -> Result<Option<i64>, String> {
    if value.is_nan() {
        return Ok(None);
    }
    if value.abs() < end && value.fract() == 0.0 {
        return Ok(Some(value as i64));
    }
    Err(match value.abs() < end {
        true => "is not an integer".to_owned(),
        false => format!(
            "is a float beyond {end}, where floats cannot represent every integer; write the column as integers"
        ),
    })
}

/// Changes the scale of a decimal. Returns `None` if that would lose digits or overflow.
fn rescale(value: i128, from: i8, to: i8) -> Option<i128> {
    let power = |digits: i8| 10_i128.checked_pow(digits.unsigned_abs().into());
    match to.checked_sub(from)? {
        0 => Some(value),
        more if more > 0 && value == 0 => Some(0),
        more if more > 0 => value.checked_mul(power(more)?),
        fewer => match power(fewer) {
            Some(power) => (value % power == 0).then_some(value / power),
            None => (value == 0).then_some(0),
        },
    }
}

/// Converts to booleans. Numbers must be 0 or 1.
pub(super) fn bools(array: &ArrayRef, errors: &mut RowErrors) -> Result<ArrayRef, IncompatibleType> {
    if *array.data_type() == DataType::Boolean {
        return Ok(array.clone());
    }
    let integer = Numbers::of(array)?.integer(errors);
    let bits: Int8Array = map(&integer, errors, |v| match v {
        0 | 1 => Ok(Some(v as i8)),
        _ => Err(format!("{v} is not a valid Bool; expected 0 or 1")),
    });
    Ok(Arc::new(bits.iter().map(|bit| bit.map(|bit| bit == 1)).collect::<BooleanArray>()))
}

type Int8Array = PrimitiveArray<Int8Type>;

/// Converts to integers of the width of `ty`.
pub(super) fn integers(
    array: &ArrayRef,
    ty: FeatureType,
    errors: &mut RowErrors,
) -> Result<ArrayRef, IncompatibleType> {
    if *array.data_type() == super::target(ty) {
        return Ok(array.clone());
    }
    let integer = Numbers::of(array)?.integer(errors);
    Ok(match ty {
        FeatureType::Int8 => narrow::<Int8Type>(&integer, ty, errors),
        FeatureType::Int16 => narrow::<Int16Type>(&integer, ty, errors),
        FeatureType::Int32 => narrow::<Int32Type>(&integer, ty, errors),
        _ => Arc::new(integer),
    })
}

fn narrow<T: ArrowPrimitiveType>(integer: &Int64Array, ty: FeatureType, errors: &mut RowErrors) -> ArrayRef
where
    T::Native: TryFrom<i64>,
{
    let narrow: PrimitiveArray<T> = map::<Int64Type, T>(integer, errors, |v| {
        T::Native::try_from(v).map(Some).map_err(|_| format!("{v} is out of range for {ty}"))
    });
    Arc::new(narrow)
}

/// Converts each value to the nearest Float64.
pub(super) fn floats64(array: &ArrayRef, errors: &mut RowErrors) -> Result<ArrayRef, IncompatibleType> {
    Ok(Arc::new(Numbers::of(array)?.doubles(errors)))
}

/// Converts each value directly to the nearest Float32. Going through a double would round twice.
pub(super) fn floats32(array: &ArrayRef, errors: &mut RowErrors) -> Result<ArrayRef, IncompatibleType> {
    let floats: Float32Array = match Numbers::of(array)? {
        Numbers::Integer(array) => map(&array, errors, |v| Ok(Some(v as f32))),
        Numbers::Unsigned(array) => map(&array, errors, |v| Ok(Some(v as f32))),
        Numbers::Single(array) => array,
        Numbers::Double(array) => map(&array, errors, |v| match v as f32 {
            single if single.is_infinite() && v.is_finite() => Err(format!("{v:e} is out of range for Float32")),
            single => Ok(Some(single)),
        }),
        Numbers::Decimal(array, scale) => {
            let power = u32::try_from(scale).ok().filter(|scale| *scale <= 10).map(|scale| 10_f32.powi(scale as i32));
            map(&array, errors, |v| match power {
                Some(power) if v.unsigned_abs() < 1 << 24 => Ok(Some(v as f32 / power)),
                _ => nearest(&Decimal128Type::format_decimal(v, 38, scale)),
            })
        }
        Numbers::Decimal256(array, scale) => {
            map(&array, errors, |v| nearest(&Decimal256Type::format_decimal(v, 76, scale)))
        }
    };
    Ok(Arc::new(floats))
}

/// The nearest float of a decimal number.
fn nearest<F: std::str::FromStr>(decimal: &str) -> Result<Option<F>, String> {
    decimal.parse().map(Some).map_err(|_| format!("{decimal} is not a number"))
}

/// Converts to decimals with `scale` decimal places, without rounding.
pub(super) fn decimals(array: &ArrayRef, scale: u8, errors: &mut RowErrors) -> Result<ArrayRef, IncompatibleType> {
    let to = scale as i8;
    let digits = |shown: String| format!("{shown} does not fit Decimal128({scale}), which has {scale} decimal places");
    let from_float = |nan: bool, shown: String| match unscaled(&shown, scale) {
        _ if nan => Ok(None),
        Some(v) => Ok(Some(v)),
        None => Err(digits(shown)),
    };
    let decimals: Decimal128Array = match Numbers::of(array)? {
        Numbers::Integer(array) => {
            map(&array, errors, |v| rescale(v.into(), 0, to).map(Some).ok_or_else(|| digits(v.to_string())))
        }
        Numbers::Unsigned(array) => {
            map(&array, errors, |v| rescale(v.into(), 0, to).map(Some).ok_or_else(|| digits(v.to_string())))
        }
        // A float is read as its shortest decimal representation: 19.99, not 19.989999999999998…
        Numbers::Single(array) => map::<Float32Type, _>(&array, errors, |v| from_float(v.is_nan(), v.to_string())),
        Numbers::Double(array) => map::<Float64Type, _>(&array, errors, |v| from_float(v.is_nan(), v.to_string())),
        Numbers::Decimal(array, from) if from == to => array,
        Numbers::Decimal(array, from) => map(&array, errors, |v| {
            let shown = || digits(Decimal128Type::format_decimal(v, 38, from));
            rescale(v, from, to).map(Some).ok_or_else(shown)
        }),
        Numbers::Decimal256(array, from) => long_decimals(&array, from, to, errors),
    };
    let typed = decimals.with_precision_and_scale(38, to).map_err(|_| IncompatibleType)?;
    Ok(Arc::new(typed))
}

/// Narrows 256-bit decimals. This succeeds only if the excess digits are zeros.
fn long_decimals(array: &Decimal256Array, from: i8, to: i8, errors: &mut RowErrors) -> Decimal128Array {
    map(array, errors, |v| {
        let shown = Decimal256Type::format_decimal(v, 76, from);
        match unscaled(&shown, to.unsigned_abs()) {
            Some(v) => Ok(Some(v)),
            None => Err(format!("{shown} has more than {to} decimal places or more than 38 digits in total")),
        }
    })
}

/// Parses a decimal without an exponent to its unscaled integer. Returns `None` if it has more than `scale` decimal
/// places, or overflows.
fn unscaled(shown: &str, scale: u8) -> Option<i128> {
    let scale = usize::from(scale);
    let (integer, fraction) = shown.split_once('.').unwrap_or((shown, ""));
    let fraction = fraction.trim_end_matches('0');
    if fraction.len() > scale {
        return None;
    }
    format!("{integer}{fraction:0<scale$}").parse().ok()
}
