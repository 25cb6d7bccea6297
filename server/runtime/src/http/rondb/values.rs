//! Keys, values and types in RonDB's formats.

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::ser::Error;
use serde::{Serialize, Serializer};
use serde_json::Value as Json;
use serde_json::value::RawValue;
use stoa_client::Column;
use stoa_protocol::key::encode_key;
use stoa_protocol::{FeatureType, KeyColumn, KeyType, KeyValue, Value, text};

use crate::http::api::parse;

/// Parses and fully validates a key, so that one bad row cannot fail the rest of its batch.
pub(super) fn key(row: usize, column: &KeyColumn, json: &Json) -> Result<KeyValue, String> {
    let wrong = |why: &dyn std::fmt::Display| format!("key column {} ({}): {why}", column.name, column.ty);
    let value = match (column.ty, json, json.as_i64()) {
        (KeyType::Binary, Json::String(text), _) => {
            KeyValue::Binary(BASE64_STANDARD.decode(text).map_err(|_| wrong(&"expected base64"))?)
        }
        (KeyType::Bool, _, Some(bit @ (0 | 1))) => KeyValue::Bool(bit == 1),
        // The Python client sends a datetime as milliseconds.
        (KeyType::Timestamp, _, Some(ms)) => KeyValue::Timestamp(
            ms.checked_mul(1_000).ok_or_else(|| wrong(&"out of range; numbers are interpreted as milliseconds"))?,
        ),
        _ => parse::key(row, column, json).map_err(|error| error.to_string())?,
    };
    encode_key(&[column.ty], std::slice::from_ref(&value), &mut Vec::new()).map_err(|error| wrong(&error))?;
    Ok(value)
}

/// The type's name in Hive.
pub(super) fn type_name(ty: FeatureType) -> String {
    use FeatureType as T;
    String::from(match ty {
        T::Bool => "boolean",
        T::Int8 => "tinyint",
        T::Int16 => "smallint",
        T::Int32 => "int",
        T::Int64 => "bigint",
        T::Float32 => "float",
        T::Float64 => "double",
        T::Date => "date",
        T::Timestamp => "timestamp",
        T::String => "string",
        T::Binary => "binary",
        T::Json => "json",
        T::FixedArray { .. } => "array<float>",
        T::Decimal128 { scale } => return format!("decimal(38,{scale})"),
        T::Array(item) => return format!("array<{}>", type_name(item.as_feature_type())),
    })
}

/// Whether `json` has the JSON type that values of `ty` use.
pub(super) fn is_of_kind(ty: FeatureType, json: &RawValue) -> bool {
    use FeatureType as T;
    let first = match ty {
        T::Bool => "tf",
        T::Int8 | T::Int16 | T::Int32 | T::Int64 | T::Float32 | T::Float64 | T::Decimal128 { .. } => "-0123456789",
        T::Date | T::Timestamp | T::String | T::Binary => "\"",
        T::Array(_) | T::FixedArray { .. } => "[",
        T::Json => "[{",
    };
    json.get() == "null" || json.get().starts_with(|letter| first.contains(letter))
}

/// The value of a column in a row.
pub(super) struct Stored<'a>(pub Column<'a>, pub usize);

impl Serialize for Stored<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        RondbValue(self.0.ty(), &self.0.to_value(self.1)).serialize(out)
    }
}

struct RondbValue<'a>(FeatureType, &'a Value);

impl Serialize for RondbValue<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let Self(ty, value) = *self;
        let bare = || RawValue::from_string(text::value(ty, value)).map_err(S::Error::custom);
        match value {
            Value::Null => out.serialize_none(),
            Value::Bool(value) => value.serialize(out),
            Value::Int(value) => value.serialize(out),
            Value::Float32(value) => value.serialize(out),
            Value::Float64(value) => value.serialize(out),
            Value::Decimal128(_) => bare()?.serialize(out),
            Value::String(_) if ty == FeatureType::Json => bare()?.serialize(out),
            Value::String(text) => text.serialize(out),
            Value::Date(days) => text::date(*days).serialize(out),
            Value::Timestamp(us) => timestamp(*us).serialize(out),
            Value::Binary(bytes) => BASE64_STANDARD.encode(bytes).serialize(out),
            Value::FixedArray(items) => items.serialize(out),
            Value::Array(items) => out.collect_seq(items.iter().map(|item| Self(ty, item))),
        }
    }
}

fn timestamp(us: i64) -> String {
    let text = text::timestamp(us).trim_end_matches('Z').replace('T', " ");
    text.split_once('.').map(|(whole, fraction)| format!("{whole}.{fraction:0<6}")).unwrap_or(text)
}
