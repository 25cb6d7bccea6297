//! A single decoded value, for code where speed does not matter: the command line, file readers and tests. The store
//! and read responses keep values encoded.

use std::fmt;

use crate::values::storage::StorageError;
use crate::values::text;
use crate::values::types::{FeatureType, ItemType};
use crate::wire::limits::VALUE_BYTES_MAX;

/// A value of a feature, or its absence.
#[derive(Debug, Clone, PartialEq)]
pub enum Value {
    /// The row has no value for the feature.
    Null,
    /// For Bool.
    Bool(bool),
    /// For Int8 to Int64.
    Int(i64),
    /// For Float32.
    Float32(f32),
    /// For Float64.
    Float64(f64),
    /// For Decimal128: the unscaled integer.
    Decimal128(i128),
    /// For Date: days since 1970-01-01.
    Date(i32),
    /// For Timestamp: microseconds since 1970-01-01T00:00:00Z.
    Timestamp(i64),
    /// For String and Json.
    String(String),
    /// For Binary.
    Binary(Vec<u8>),
    /// For Array: none of the items is Null.
    Array(Vec<Value>),
    /// For FixedArray.
    FixedArray(Vec<f32>),
}

/// Why a value is invalid for a feature.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ValueError {
    /// The value has another type.
    #[error("{given} was given where the type is {wanted}")]
    Type {
        /// The value, formatted for the message.
        given: String,
        /// The feature's type.
        wanted: FeatureType,
    },
    /// The value exceeds the size limit.
    #[error("a value of {bytes} bytes is over the limit of {VALUE_BYTES_MAX}")]
    TooLong {
        /// The size of the value.
        bytes: usize,
    },
    /// The encoded bytes are not a valid value of the type.
    #[error("the bytes are not a value of type {wanted}: {why}")]
    Bytes {
        /// The feature's type.
        wanted: FeatureType,
        /// What is wrong.
        why: String,
    },
    /// The value cannot be quantized to the feature's format.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl Value {
    /// Appends the little-endian encoding of a value of type `ty`. A null appends zeros for a fixed-width type, and
    /// nothing otherwise.
    pub fn encode(&self, ty: FeatureType, out: &mut Vec<u8>) -> Result<(), ValueError> {
        let start = out.len();
        self.encode_any(ty, out)
            .ok_or_else(|| ValueError::Type { given: format!("{self:?}"), wanted: ty })
            .inspect_err(|_| out.truncate(start))?;
        let bytes = out.len() - start;
        if ty.width() == crate::values::types::Width::Variable && bytes > VALUE_BYTES_MAX {
            out.truncate(start);
            return Err(ValueError::TooLong { bytes });
        }
        Ok(())
    }

    fn encode_any(&self, ty: FeatureType, out: &mut Vec<u8>) -> Option<()> {
        use FeatureType as T;
        match (ty, self) {
            (ty, Self::Null) => {
                if let crate::values::types::Width::Fixed(width) = ty.width() {
                    out.resize(out.len() + width, 0);
                }
            }
            (T::Bool, Self::Bool(v)) => out.push(u8::from(*v)),
            (T::Int8, Self::Int(v)) => out.extend_from_slice(&i8::try_from(*v).ok()?.to_le_bytes()),
            (T::Int16, Self::Int(v)) => out.extend_from_slice(&i16::try_from(*v).ok()?.to_le_bytes()),
            (T::Int32, Self::Int(v)) => out.extend_from_slice(&i32::try_from(*v).ok()?.to_le_bytes()),
            (T::Int64, Self::Int(v)) => out.extend_from_slice(&v.to_le_bytes()),
            (T::Float32, Self::Float32(v)) => out.extend_from_slice(&v.to_bits().to_le_bytes()),
            (T::Float64, Self::Float64(v)) => out.extend_from_slice(&v.to_bits().to_le_bytes()),
            (T::Decimal128 { .. }, Self::Decimal128(v)) => out.extend_from_slice(&v.to_le_bytes()),
            (T::Date, Self::Date(v)) => out.extend_from_slice(&v.to_le_bytes()),
            (T::Timestamp, Self::Timestamp(v)) => out.extend_from_slice(&v.to_le_bytes()),
            (T::String | T::Json, Self::String(v)) => out.extend_from_slice(v.as_bytes()),
            (T::Binary, Self::Binary(v)) => out.extend_from_slice(v),
            (T::FixedArray { items }, Self::FixedArray(v)) if v.len() == usize::from(items) => {
                v.iter().for_each(|x| out.extend_from_slice(&x.to_bits().to_le_bytes()));
            }
            (T::Array(item), Self::Array(values)) => {
                for value in values {
                    match (item, value) {
                        (_, Self::Null) => return None,
                        (ItemType::String, Self::String(text)) => {
                            out.extend_from_slice(&u32::try_from(text.len()).ok()?.to_le_bytes());
                            out.extend_from_slice(text.as_bytes());
                        }
                        (item, value) => value.encode_any(item.as_feature_type(), out)?,
                    }
                }
            }
            _ => return None,
        }
        Some(())
    }

    /// Validates and decodes an encoded value.
    pub fn decode(ty: FeatureType, bytes: &[u8]) -> Result<Self, ValueError> {
        check_value(ty, bytes)?;
        Ok(Self::decode_checked(ty, bytes))
    }

    fn decode_checked(ty: FeatureType, bytes: &[u8]) -> Self {
        use FeatureType as T;
        fn fixed<const N: usize>(bytes: &[u8]) -> [u8; N] {
            bytes.try_into().expect("check_value has seen the width")
        }
        match ty {
            T::Bool => Self::Bool(bytes[0] == 1),
            T::Int8 => Self::Int(i64::from(i8::from_le_bytes(fixed(bytes)))),
            T::Int16 => Self::Int(i64::from(i16::from_le_bytes(fixed(bytes)))),
            T::Int32 => Self::Int(i64::from(i32::from_le_bytes(fixed(bytes)))),
            T::Int64 => Self::Int(i64::from_le_bytes(fixed(bytes))),
            T::Float32 => Self::Float32(f32::from_le_bytes(fixed(bytes))),
            T::Float64 => Self::Float64(f64::from_le_bytes(fixed(bytes))),
            T::Decimal128 { .. } => Self::Decimal128(i128::from_le_bytes(fixed(bytes))),
            T::Date => Self::Date(i32::from_le_bytes(fixed(bytes))),
            T::Timestamp => Self::Timestamp(i64::from_le_bytes(fixed(bytes))),
            T::String | T::Json => {
                Self::String(std::str::from_utf8(bytes).expect("check_value has seen UTF-8").to_owned())
            }
            T::Binary => Self::Binary(bytes.to_vec()),
            T::FixedArray { .. } => {
                Self::FixedArray(bytes.as_chunks().0.iter().map(|b| f32::from_le_bytes(*b)).collect())
            }
            T::Array(item) => Self::Array(
                array_items(item, bytes)
                    .map(|part| Self::decode_checked(item.as_feature_type(), part.expect("check_value has walked it")))
                    .collect(),
            ),
        }
    }
}

/// Checks that `bytes` are a value of type `ty`: the width, UTF-8, the bounds of arrays.
pub fn check_value(ty: FeatureType, bytes: &[u8]) -> Result<(), ValueError> {
    let bad = |why: String| ValueError::Bytes { wanted: ty, why };
    match ty.width() {
        crate::values::types::Width::Fixed(width) if bytes.len() != width => {
            return Err(bad(format!("found {} bytes, expected {width}", bytes.len())));
        }
        crate::values::types::Width::Variable if bytes.len() > VALUE_BYTES_MAX => {
            return Err(ValueError::TooLong { bytes: bytes.len() });
        }
        _ => {}
    }
    match ty {
        FeatureType::Bool if bytes[0] > 1 => Err(bad(format!("found {}, but a Bool must be 0 or 1", bytes[0]))),
        FeatureType::String | FeatureType::Json => {
            std::str::from_utf8(bytes).map(drop).map_err(|e| bad(format!("not UTF-8 at byte {}", e.valid_up_to())))
        }
        FeatureType::Array(item) => {
            for part in array_items(item, bytes) {
                let part = part.ok_or_else(|| bad("an item extends past the end of the array".into()))?;
                check_value(item.as_feature_type(), part)?;
            }
            Ok(())
        }
        _ => Ok(()),
    }
}

/// Whether every bit pattern of the type's fixed width is valid, so that [`check_value`] can be skipped.
pub(crate) fn takes_any_bytes(ty: FeatureType) -> bool {
    ty != FeatureType::Bool && ty.width() != crate::values::types::Width::Variable
}

/// Iterates over the encoded items of an array. If an item is truncated, it yields `None` once and ends.
pub fn array_items(item: ItemType, bytes: &[u8]) -> impl Iterator<Item = Option<&[u8]>> + Clone {
    let mut rest = Some(bytes);
    std::iter::from_fn(move || {
        let left = rest.take()?;
        if left.is_empty() {
            return None;
        }
        let split = match item.width() {
            Some(width) => left.split_at_checked(width),
            None => left
                .split_first_chunk::<4>()
                .and_then(|(n, tail)| tail.split_at_checked(u32::from_le_bytes(*n) as usize)),
        };
        match split {
            None => Some(None),
            Some((part, tail)) => {
                rest = Some(tail);
                Some(Some(part))
            }
        }
    })
}

impl ItemType {
    /// The feature type of a single item.
    pub fn as_feature_type(self) -> FeatureType {
        match self {
            Self::Bool => FeatureType::Bool,
            Self::Int8 => FeatureType::Int8,
            Self::Int16 => FeatureType::Int16,
            Self::Int32 => FeatureType::Int32,
            Self::Int64 => FeatureType::Int64,
            Self::Float32 => FeatureType::Float32,
            Self::Float64 => FeatureType::Float64,
            Self::Date => FeatureType::Date,
            Self::Timestamp => FeatureType::Timestamp,
            Self::String => FeatureType::String,
        }
    }
}

/// Formats the value as users write it, except that a Decimal128 appears as its unscaled integer.
/// [`crate::text::value`] also takes the type, and so can place the decimal point.
impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&text::untyped_value(self))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round(ty: &str, value: Value) {
        let ty = FeatureType::parse(ty).unwrap();
        let mut bytes = Vec::new();
        value.encode(ty, &mut bytes).unwrap();
        let back = Value::decode(ty, &bytes).unwrap();
        assert_eq!(format!("{back:?}"), format!("{value:?}"), "{ty}");
        let mut again = Vec::new();
        back.encode(ty, &mut again).unwrap();
        assert_eq!(again, bytes, "{ty}");
    }

    #[test]
    fn values_round_trip_bit_for_bit() {
        round("Float32", Value::Float32(f32::from_bits(0x7fc0_1234)));
        round("Float32", Value::Float32(-0.0));
        round("Float64", Value::Float64(f64::from_bits(0xfff8_0000_dead_beef)));
        round("Int64", Value::Int(i64::MIN));
        round("Int8", Value::Int(-128));
        round("Decimal128(2)", Value::Decimal128(i128::MIN));
        round("String", Value::String(String::new()));
        round("Binary", Value::Binary(vec![0, 255]));
        round("Array<String>", Value::Array(vec![Value::String("a".into()), Value::String(String::new())]));
        round("Array<Int16>", Value::Array(vec![Value::Int(-1), Value::Int(2)]));
        round("Array<Bool>", Value::Array(vec![]));
        round("FixedArray<Float32, 2>", Value::FixedArray(vec![1.5, f32::NEG_INFINITY]));
        round("Date", Value::Date(-1));
    }

    #[test]
    fn a_value_of_another_type_is_refused_and_leaves_nothing() {
        let cases = [
            ("Int8", Value::Int(128)),
            ("Int8", Value::Float32(1.0)),
            ("FixedArray<Float32, 3>", Value::FixedArray(vec![1.0])),
            ("Array<Int8>", Value::Array(vec![Value::Null])),
            ("String", Value::String("x".repeat(VALUE_BYTES_MAX + 1))),
        ];
        for (ty, value) in cases {
            let mut out = vec![1];
            assert!(value.encode(FeatureType::parse(ty).unwrap(), &mut out).is_err(), "{ty}");
            assert_eq!(out, [1]);
        }
    }

    #[test]
    fn invalid_encodings_are_rejected() {
        for (ty, bytes) in [
            ("Bool", &[2u8][..]),
            ("Int32", &[1, 2, 3]),
            ("String", &[0xff]),
            ("Array<Int16>", &[1, 2, 3]),
            ("Array<String>", &[255, 255, 255, 255, 1]),
            ("Array<Bool>", &[0, 1, 2]),
        ] {
            assert!(Value::decode(FeatureType::parse(ty).unwrap(), bytes).is_err(), "{ty} {bytes:?}");
        }
    }
}
