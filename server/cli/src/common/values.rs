//! Converts values and keys to JSON for command output.

use serde_json::{Map, Value as Json};
use stoa_protocol::{FeatureType, ItemType, KeyValue, Value, text};

/// A feature value. A date is in days and a timestamp in microseconds since 1970; [`json_text`] formats them as
/// strings. Values that a JSON number cannot hold become strings: NaN, infinities, and decimals, which can have 38
/// digits.
pub fn json(ty: FeatureType, value: &Value) -> Json {
    match value {
        Value::Null => Json::Null,
        Value::Bool(v) => (*v).into(),
        Value::Int(v) | Value::Timestamp(v) => (*v).into(),
        Value::Date(v) => (*v).into(),
        Value::Float32(v) => float32(*v),
        Value::Float64(v) if v.is_finite() => (*v).into(),
        Value::Array(items) => items.iter().map(|item| json(ty, item)).collect(),
        Value::FixedArray(items) => items.iter().map(|v| float32(*v)).collect(),
        Value::Float64(_) | Value::Decimal128(_) | Value::String(_) | Value::Binary(_) => text::value(ty, value).into(),
    }
}

/// Uses the shortest decimal form of the `f32`, such as 1.111. Widening it directly would print 1.1109999418258667.
fn float32(v: f32) -> Json {
    match text::float32(v).parse::<f64>() {
        Ok(short) if short.is_finite() => short.into(),
        _ => text::float32(v).into(),
    }
}

/// Formats a date or timestamp, or an array of them, as strings. `None` for other types, for which [`json`] is enough.
pub fn json_text(ty: FeatureType, value: &Value) -> Option<Json> {
    match (ty, value) {
        (FeatureType::Date | FeatureType::Timestamp, Value::Date(_) | Value::Timestamp(_)) => {
            Some(text::value(ty, value).into())
        }
        (FeatureType::Array(ItemType::Date | ItemType::Timestamp), Value::Array(items)) => {
            Some(items.iter().map(|item| Json::from(item.to_string())).collect())
        }
        _ => None,
    }
}

/// Adds a row's key to its JSON. `keys` has the values in the form of [`json`], and `keys_text` has any dates and
/// timestamps as strings.
pub fn add_key<'a>(row: &mut Json, key: impl Iterator<Item = (&'a str, impl Into<Option<&'a KeyValue>>)>) {
    let (mut values, mut texts) = (Map::new(), Map::new());
    for (name, value) in key {
        let value = value.into();
        values.insert(name.to_owned(), value.map_or(Json::Null, key_json));
        if let Some(value @ (KeyValue::Date(_) | KeyValue::Timestamp(_))) = value {
            texts.insert(name.to_owned(), value.to_string().into());
        }
    }
    row["keys"] = values.into();
    if !texts.is_empty() {
        row["keys_text"] = texts.into();
    }
}

fn key_json(value: &KeyValue) -> Json {
    match value {
        KeyValue::Bool(v) => (*v).into(),
        KeyValue::Int(v) | KeyValue::Timestamp(v) => (*v).into(),
        KeyValue::Date(v) => (*v).into(),
        KeyValue::String(_) | KeyValue::Binary(_) => value.to_string().into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_is_valid_and_floats_use_their_shortest_form() {
        for (ty, value, wanted) in [
            ("Float32", Value::Float32(1.111), "1.111"),
            ("Float32", Value::Float32(f32::MAX), "3.4028235e+38"),
            ("Float32", Value::Float32(f32::NAN), "\"NaN\""),
            ("Float64", Value::Float64(f64::NEG_INFINITY), "\"-inf\""),
            ("Float64", Value::Float64(0.1), "0.1"),
            ("Decimal128(2)", Value::Decimal128(1_999), "\"19.99\""),
            ("Date", Value::Date(20_811), "20811"),
            ("Timestamp", Value::Timestamp(5), "5"),
            ("Binary", Value::Binary(vec![10]), "\"0a\""),
            ("String", Value::String(String::new()), "\"\""),
            ("FixedArray<Float32, 2>", Value::FixedArray(vec![0.1, f32::NAN]), "[0.1,\"NaN\"]"),
            ("Array<Int8>", Value::Array(vec![Value::Int(1)]), "[1]"),
            ("Int8", Value::Null, "null"),
        ] {
            assert_eq!(json(FeatureType::parse(ty).unwrap(), &value).to_string(), wanted, "{ty}");
        }
    }

    #[test]
    fn dates_and_times_also_have_a_text_form() {
        let text = |ty: &str, value| json_text(FeatureType::parse(ty).unwrap(), &value).map(|json| json.to_string());
        assert_eq!(text("Date", Value::Date(20_811)).unwrap(), "\"2026-12-24\"");
        assert_eq!(
            text("Array<Timestamp>", Value::Array(vec![Value::Timestamp(0)])).unwrap(),
            "[\"1970-01-01T00:00:00Z\"]"
        );
        assert_eq!((text("Date", Value::Null), text("Int8", Value::Int(1))), (None, None));
    }

    #[test]
    fn keys_have_their_dates_and_times_as_text_beside_them() {
        let row_with = |key: &[(&str, KeyValue)]| {
            let mut row = serde_json::json!({"line": 2});
            add_key(&mut row, key.iter().map(|(name, value)| (*name, value)));
            row
        };
        assert_eq!(
            row_with(&[("id", KeyValue::Int(1)), ("day", KeyValue::Date(20_811)), ("at", KeyValue::Timestamp(0))]),
            serde_json::json!({
                "line": 2,
                "keys": {"id": 1, "day": 20_811, "at": 0},
                "keys_text": {"day": "2026-12-24", "at": "1970-01-01T00:00:00Z"},
            })
        );
        assert_eq!(row_with(&[("id", KeyValue::Int(1))]), serde_json::json!({"line": 2, "keys": {"id": 1}}));
    }
}
