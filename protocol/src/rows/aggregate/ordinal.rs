//! Values of every scalar type as integers. Those of fixed-width types sort as the values do.

use xxhash_rust::xxh3::xxh3_64;

use crate::values::types::FeatureType as T;

/// `None` for NaN and infinities. Strings and binary values become their hashes.
pub(super) fn of(ty: T, bytes: &[u8]) -> Option<i128> {
    // Adding zero turns -0.0 into 0.0.
    let of_float = |number: f64| number.is_finite().then(|| flip((number + 0.0).to_bits() as i64).into());
    Some(match ty {
        T::Bool | T::Int8 => i8::from_le_bytes(*bytes.first_chunk()?).into(),
        T::Int16 => i16::from_le_bytes(*bytes.first_chunk()?).into(),
        T::Int32 | T::Date => i32::from_le_bytes(*bytes.first_chunk()?).into(),
        T::Int64 | T::Timestamp => i64::from_le_bytes(*bytes.first_chunk()?).into(),
        T::Decimal128 { .. } => i128::from_le_bytes(*bytes.first_chunk()?),
        T::Float32 => of_float(f32::from_le_bytes(*bytes.first_chunk()?).into())?,
        T::Float64 => of_float(f64::from_le_bytes(*bytes.first_chunk()?))?,
        _ => (xxh3_64(bytes) as i64).into(),
    })
}

/// An integer whose leading little-endian bytes are the value in the encoding of rows.
#[inline]
pub(super) fn to_bits(ty: T, ordinal: i128) -> i128 {
    match ty {
        T::Float32 => (to_float(ordinal) as f32).to_bits().into(),
        T::Float64 => to_float(ordinal).to_bits().into(),
        _ => ordinal,
    }
}

#[inline]
pub(super) fn to_float(ordinal: i128) -> f64 {
    f64::from_bits(flip(ordinal as i64) as u64)
}

/// Reverses the order of negative floats. It is its own inverse.
#[inline]
fn flip(bits: i64) -> i64 {
    bits ^ (bits >> 63 & i64::MAX)
}
