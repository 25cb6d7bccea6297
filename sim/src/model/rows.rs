//! The features of the base workload's rows. Their values identify the write that produced them.

use stoa_protocol::{FeatureType, Value};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The features of the shared feature group, in the order of its definition and of rows that were read.
pub const FEATURES: [&str; 6] = ["number", "text", "real", "flag", "items", "vector"];

/// One value in this many is null, except in the first feature.
const NULLS: u64 = 8;

/// A nonempty subset of [`FEATURES`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Features(u8);

impl Features {
    /// All features.
    pub const ALL: Self = Self((1 << FEATURES.len()) - 1);

    /// The features whose bits are set, or all features if none is.
    pub const fn of_bits(bits: u64) -> Self {
        match bits as u8 & Self::ALL.0 {
            0 => Self::ALL,
            some => Self(some),
        }
    }

    /// Whether the set contains the feature with this index.
    pub fn has(self, feature: usize) -> bool {
        self.0 & (1 << feature) != 0
    }

    /// The indexes of the features, in ascending order.
    pub fn places(self) -> impl Iterator<Item = usize> {
        (0..FEATURES.len()).filter(move |feature| self.has(*feature))
    }
}

/// What a write does to its row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// Deletes the row.
    Delete,
    /// Sets these features to values or nulls, and leaves the others unchanged.
    Update(Features),
}

/// The value that write `number` sets for a feature.
pub fn value_of(number: u64, feature: usize) -> Value {
    if feature > 0 && xxh3_64_with_seed(&number.to_le_bytes(), feature as u64).is_multiple_of(NULLS) {
        return Value::Null;
    }
    let integer = number as i64;
    match FEATURES[feature] {
        "number" => Value::Int(integer),
        "text" => Value::String(format!("value {number} of a row that is whole")),
        "real" => Value::Float64(integer as f64 + 0.5),
        "flag" => Value::Bool(number.is_multiple_of(3)),
        "items" => Value::Array((0..=integer % 3).map(|at| Value::Int(integer + at)).collect()),
        _ => Value::FixedArray(vec![number as f32, -1.0, 0.0, number as f32]),
    }
}

/// Converts a value to the feature's type, which can be widened during a run.
pub fn typed(value: Value, ty: FeatureType) -> Value {
    match (value, ty) {
        (Value::Float64(real), FeatureType::Float32) => Value::Float32(real as f32),
        (value, _) => value,
    }
}

/// Converts a value of any width back to the type that [`value_of`] produces.
pub fn untyped(value: Value) -> Value {
    match value {
        Value::Float32(real) => Value::Float64(f64::from(real)),
        value => value,
    }
}

/// The number of the write that produced a value. Nulls and booleans do not identify one.
pub fn number_of(value: &Value) -> Option<u64> {
    match value {
        Value::Int(number) => u64::try_from(*number).ok(),
        Value::String(text) => text.strip_prefix("value ")?.split(' ').next()?.parse().ok(),
        Value::Float64(real) if *real >= 0.0 => Some(*real as u64),
        Value::Array(items) => items.first().and_then(number_of),
        Value::FixedArray(floats) => floats.first().filter(|first| **first >= 0.0).map(|first| *first as u64),
        _ => None,
    }
}

/// The values of a row that write `number` has set in full.
pub fn full_row(number: u64) -> Vec<Value> {
    (0..FEATURES.len()).map(|feature| value_of(number, feature)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_value_of_a_run_is_lost_in_the_narrowest_type_that_its_feature_has() {
        for number in [0, 1, 77, 1 << 22] {
            let value = value_of(number, 2);
            assert_eq!(untyped(typed(value.clone(), FeatureType::Float32)), value);
        }
    }

    #[test]
    fn a_value_identifies_its_write_unless_it_is_null_or_a_boolean() {
        for number in [0, 1, 2, 77, 12_345] {
            for (feature, value) in full_row(number).iter().enumerate() {
                let identified = number_of(value);
                assert!(
                    identified == Some(number) || *value == Value::Null || FEATURES[feature] == "flag",
                    "{value:?}"
                );
            }
        }
    }
}
