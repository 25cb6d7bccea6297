//! Converts Arrow arrays to feature types, a whole column at a time.
//!
//! Files often use a different type than the feature: integers become floats when one is missing, counts are exported
//! as decimals, and dates as timestamps. So any source type that *can* hold a valid value is accepted, and each value
//! is checked. A value that cannot be converted exactly makes its row invalid. Only conversions to floats round, to the
//! nearest value. NaN becomes null if the target type has no NaN, because pandas uses it for missing numbers.
//!
//! The result has one fixed Arrow type for each feature type ([`target`]).

mod json;
mod lists;
mod numbers;
mod row_errors;
mod texts;
mod times;
mod values;
mod variant;
pub(crate) mod widen;

use std::sync::Arc;

use arrow_array::{ArrayRef, new_empty_array, new_null_array};
use arrow_schema::{DataType, Field, TimeUnit};
use stoa_protocol::{FeatureType, KeyType, Unit};

pub(crate) use self::json::JSON_DEPTH_MAX;
pub(crate) use self::row_errors::RowErrors;
pub(crate) use self::texts::{constant, observe_texts, parse_strings};
pub(crate) use self::times::observe_numbers;
pub(crate) use self::values::to_value_column;
#[cfg(test)]
pub(crate) use self::values::value;
pub(crate) use self::variant::has_variant;

/// The Arrow extension type that marks a nested field as a UUID.
pub(crate) const UUID_EXTENSION: &str = "arrow.uuid";

/// A column of a file, or the items of its lists.
#[derive(Debug, Clone)]
pub(crate) struct Source {
    /// The values. This is never a dictionary or view array.
    pub array: ArrayRef,
    /// Whether 16-byte values are UUIDs.
    pub uuid: bool,
    /// The unit of numeric dates and timestamps.
    pub unit: Option<Unit>,
}

impl Source {
    /// A source without UUID or unit metadata.
    pub fn plain(array: ArrayRef) -> Self {
        Self { array, uuid: false, unit: None }
    }
}

/// No value of the source type can be converted to the target type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct IncompatibleType;

/// Converts a column to a feature type. Invalid values are recorded in `errors` and become null.
pub(crate) fn convert(source: &Source, ty: FeatureType, errors: &mut RowErrors) -> Result<ArrayRef, IncompatibleType> {
    let array = &source.array;
    match (ty, array.data_type()) {
        // A column with only nulls has no type of its own.
        (_, DataType::Null) => Ok(new_null_array(&target(ty), array.len())),
        (FeatureType::String, ty) if ty.is_numeric() => texts::fractions(array),
        (FeatureType::String, DataType::Timestamp(_, Some(zone))) => texts::zoned(source, zone, errors),
        (FeatureType::String, _) => texts::texts(source, errors),
        (FeatureType::Json, _) => json::documents(source, errors),
        (FeatureType::Binary, _) => texts::bytes(source),
        (ty, DataType::LargeUtf8) => texts::parsed(source, ty, errors),
        (FeatureType::Bool, _) => numbers::bools(array, errors),
        (FeatureType::Int8 | FeatureType::Int16 | FeatureType::Int32 | FeatureType::Int64, _) => {
            numbers::integers(array, ty, errors)
        }
        (FeatureType::Float32, _) => numbers::floats32(array, errors),
        (FeatureType::Float64, _) => numbers::floats64(array, errors),
        (FeatureType::Decimal128 { scale }, _) => numbers::decimals(array, scale, errors),
        (FeatureType::Date, _) => times::dates(source, errors),
        (FeatureType::Timestamp, _) => times::instants(source, errors),
        (FeatureType::Array(item), _) => lists::lists(source, item.as_feature_type(), errors),
        (FeatureType::FixedArray { .. }, _) => lists::lists(source, FeatureType::Float32, errors),
    }
}

/// Like [`convert`], for a key column. The result has the type [`of_key`]. Integers can be converted to String keys.
pub(crate) fn convert_key(source: &Source, ty: KeyType, errors: &mut RowErrors) -> Result<ArrayRef, IncompatibleType> {
    match ty {
        KeyType::String if source.array.data_type().is_numeric() => texts::digits(&source.array),
        KeyType::String if source.array.data_type().is_temporal() => Err(IncompatibleType),
        _ => convert(source, of_key(ty), errors),
    }
}

/// Like [`fits`], for a key column.
pub(crate) fn fits_key(found: &DataType, uuid: bool, ty: KeyType) -> bool {
    let source = Source { array: new_empty_array(found), uuid, unit: Some(Unit::Micros) };
    convert_key(&source, ty, &mut RowErrors::new(0)).is_ok()
}

/// Whether the Arrow type `found` can be converted to `ty`, for at least some values.
pub(crate) fn fits(found: &DataType, uuid: bool, ty: FeatureType) -> bool {
    let source = Source { array: new_empty_array(found), uuid, unit: Some(Unit::Micros) };
    convert(&source, ty, &mut RowErrors::new(0)).is_ok()
}

/// The Arrow type of a feature in dumps and HTTP responses.
pub fn arrow_type(ty: FeatureType) -> DataType {
    match ty {
        FeatureType::Bool => DataType::Boolean,
        FeatureType::Int8 => DataType::Int8,
        FeatureType::Int16 => DataType::Int16,
        FeatureType::Int32 => DataType::Int32,
        FeatureType::Int64 => DataType::Int64,
        FeatureType::Float32 => DataType::Float32,
        FeatureType::Float64 => DataType::Float64,
        FeatureType::Decimal128 { scale } => DataType::Decimal128(38, scale as i8),
        FeatureType::Date => DataType::Date32,
        FeatureType::Timestamp => DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into())),
        FeatureType::String | FeatureType::Json => DataType::Utf8,
        FeatureType::Binary => DataType::Binary,
        FeatureType::Array(item) => DataType::new_list(arrow_type(item.as_feature_type()), true),
        FeatureType::FixedArray { items } => DataType::new_fixed_size_list(DataType::Float32, items.into(), true),
    }
}

/// The Arrow type that [`convert`] returns for a feature type.
pub(crate) fn target(ty: FeatureType) -> DataType {
    match ty {
        FeatureType::Timestamp => DataType::Timestamp(TimeUnit::Microsecond, None),
        FeatureType::String | FeatureType::Json => DataType::LargeUtf8,
        FeatureType::Binary => DataType::LargeBinary,
        FeatureType::Array(item) => list_of(target(item.as_feature_type())),
        FeatureType::FixedArray { .. } => list_of(DataType::Float32),
        other => arrow_type(other),
    }
}

fn list_of(item: DataType) -> DataType {
    DataType::LargeList(Arc::new(Field::new_list_field(item, true)))
}

/// The feature type that a key column is converted to. All integers become Int64, because the key encoding does not
/// depend on their width.
pub(crate) fn of_key(ty: KeyType) -> FeatureType {
    match ty {
        KeyType::Bool => FeatureType::Bool,
        KeyType::Int8 | KeyType::Int16 | KeyType::Int32 | KeyType::Int64 => FeatureType::Int64,
        KeyType::Date => FeatureType::Date,
        KeyType::Timestamp => FeatureType::Timestamp,
        KeyType::String => FeatureType::String,
        KeyType::Binary => FeatureType::Binary,
    }
}

#[cfg(test)]
mod tests;
