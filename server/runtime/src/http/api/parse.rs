//! Parses keys and values from JSON. Any value may also be a quoted string in the format of definition files. Nothing
//! is guessed: a number is accepted as a time only if the definition gives its unit.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::{DeserializeOwned, Deserializer, Error};
use serde_json::Value as Json;
use serde_json::value::RawValue;
use stoa_client::inputs::find_input;
use stoa_client::{Rows, RowsError};
use stoa_protocol::calendar::DAY_US;
use stoa_protocol::limits::KEY_COLUMN_BYTES_MAX;
use stoa_protocol::on_demand::RequestInput;
use stoa_protocol::{ErrorCode, FeatureType, KeyColumn, KeyType, KeyValue, Unit, Value};

use crate::http::admission::Work;
use crate::http::problem::Problem;

/// Key values by column name.
pub type Keys = BTreeMap<String, Json>;

/// From this magnitude on, a float no longer identifies a unique integer.
const EXACT_FLOAT_MAX: f64 = (1_u64 << 53) as f64;
const TIME_AS_TEXT: &str = "specify a date or time as a string, such as \"2026-12-24\" or \"2026-12-24T17:05:00Z\"";

/// Bytes from a client that does not know the column's type, as hexadecimal digits.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Bytes<'a> {
    #[serde(rename = "$bytes")]
    hex: &'a str,
}

impl<'a> Bytes<'a> {
    /// `None` for other JSON. serde alone would also accept an array of one string.
    fn in_key(json: &'a Json) -> Option<Self> {
        json.is_object().then(|| Self::deserialize(json).ok()).flatten()
    }

    /// The string that stands for the same value in a column of this type.
    fn text(&self, ty: FeatureType) -> Result<String, String> {
        match (ty, stoa_files::parse_value(FeatureType::Binary, self.hex)?) {
            (FeatureType::Binary, _) => Ok(self.hex.into()),
            (FeatureType::String | FeatureType::Json, Value::Binary(bytes)) => String::from_utf8(bytes)
                .map_err(|error| format!("the bytes are not UTF-8 at byte {}", error.utf8_error().valid_up_to())),
            (FeatureType::String | FeatureType::Json, _) => Ok(String::new()),
            _ => Err(format!("bytes are not a value of type {ty}")),
        }
    }
}

/// Builds rows from keys given either by column or by row. Values are in the order of `columns`.
pub(super) fn rows(
    of: &str,
    columns: &[KeyColumn],
    by_columns: Option<&Keys>,
    by_rows: Option<&[Keys]>,
) -> Result<Rows, Problem> {
    rows_with(of, columns, by_columns, by_rows, key, Rows::push)
}

/// Like [`rows`], but a key may be [null](is_null_key), which only reads allow.
pub(super) fn nullable_rows(
    of: &str,
    columns: &[KeyColumn],
    by_columns: Option<&Keys>,
    by_rows: Option<&[Keys]>,
) -> Result<Rows, Problem> {
    if let Some(rows) = by_columns.filter(|_| by_rows.is_none()).and_then(|keys| integer_rows(of, columns, keys)) {
        return Ok(rows);
    }
    let parse = |row, column: &KeyColumn, json: &Json| (!is_null_key(json)).then(|| key(row, column, json)).transpose();
    rows_with(of, columns, by_columns, by_rows, parse, Rows::push_nullable)
}

/// A fast path for the usual read, whose keys are all integers. Returns `None` for any other, and for every error.
fn integer_rows(of: &str, columns: &[KeyColumn], keys: &Keys) -> Option<Rows> {
    use KeyType as T;
    if !columns.iter().all(|column| matches!(column.ty, T::Int8 | T::Int16 | T::Int32 | T::Int64)) {
        return None;
    }
    let given = KeyLists::of_columns(of, columns, keys).ok()?;
    let mut rows = Rows::with_capacity(&Vec::from_iter(columns.iter().map(|column| column.name.as_str())), given.rows);
    let mut values = vec![KeyValue::Int(0); columns.len()];
    for at in 0..given.rows {
        for (value, json) in values.iter_mut().zip(given.row(at)) {
            *value = KeyValue::Int(json.as_i64()?);
        }
        rows.push(&values).ok()?;
    }
    Some(rows)
}

/// Whether a read takes this key for null. An empty string is, whatever the type of its column.
pub fn is_null_key(json: &Json) -> bool {
    json.is_null() || key_text(json) == Some("")
}

/// The characters of a string, or the digits of bytes.
fn key_text(json: &Json) -> Option<&str> {
    json.as_str().or_else(|| Some(Bytes::in_key(json)?.hex))
}

/// Parsing up to `rows_max` rows of keys. A single value is copied into every row.
pub(super) fn keys_work(
    columns: &[KeyColumn],
    by_columns: Option<&Keys>,
    by_rows: Option<&[Keys]>,
    rows_max: usize,
) -> Work {
    let (mut count, mut row_bytes) = (by_rows.map_or(1, <[Keys]>::len), columns.len() * size_of::<KeyValue>());
    for given in by_columns.into_iter().flat_map(Keys::values).map(as_list) {
        match given {
            [single] => row_bytes += key_text(single).map_or(0, str::len).min(2 * KEY_COLUMN_BYTES_MAX),
            _ => count = count.max(given.len()),
        }
    }
    let memory = count.min(rows_max) * row_bytes.min(columns.len() * 3 * KEY_COLUMN_BYTES_MAX);
    Work { memory, cpu_ns: memory }
}

fn rows_with<K>(
    of: &str,
    columns: &[KeyColumn],
    by_columns: Option<&Keys>,
    by_rows: Option<&[Keys]>,
    parse: impl Fn(usize, &KeyColumn, &Json) -> Result<K, RowsError>,
    append: impl Fn(&mut Rows, &[K]) -> Result<(), RowsError>,
) -> Result<Rows, Problem> {
    let mut rows = Rows::new(&columns.iter().map(|column| column.name.as_str()).collect::<Vec<_>>());
    let mut values = Vec::with_capacity(columns.len());
    let mut push = |given: &KeyLists<'_>, at: usize| {
        values.clear();
        for (column, json) in columns.iter().zip(given.row(at)) {
            values.push(parse(rows.len(), column, json)?);
        }
        append(&mut rows, &values)
    };
    match (by_columns, by_rows) {
        (Some(keys), None) => {
            let given = KeyLists::of_columns(of, columns, keys)?;
            (0..given.rows).try_for_each(|at| push(&given, at))?;
        }
        (None, Some(all)) => all.iter().try_for_each(|keys| push(&KeyLists::of_row(of, columns, keys)?, 0))?,
        _ => return Err(keys_or_rows(columns)),
    }
    Ok(rows)
}

/// The error for a request that has both forms of keys, or neither.
pub(super) fn keys_or_rows(columns: &[KeyColumn]) -> Problem {
    Problem::invalid(format!("specify either `keys` or `rows`, such as {{\"keys\": {{{:?}: […]}}}}", columns[0].name))
}

/// For each key column in order, one value per row or one for all rows.
pub(super) struct KeyLists<'a> {
    lists: Vec<&'a [Json]>,
    pub rows: usize,
}

impl<'a> KeyLists<'a> {
    pub fn of_columns(of: &str, columns: &[KeyColumn], keys: &'a Keys) -> Result<Self, Problem> {
        let lists = in_order(of, columns, keys, as_list)?;
        let rows = lists.iter().map(|all| all.len()).find(|count| *count != 1).unwrap_or(1);
        if let Some((column, other)) = columns.iter().zip(&lists).find(|(_, all)| ![1, rows].contains(&all.len())) {
            let (name, other) = (&column.name, other.len());
            return Err(Problem::invalid(format!(
                "key column {name} has {other} values, but another has {rows}; specify one value for all rows or one \
                 per row"
            )));
        }
        Ok(Self { lists, rows })
    }

    pub fn of_row(of: &str, columns: &[KeyColumn], keys: &'a Keys) -> Result<Self, RowsError> {
        Ok(Self { lists: in_order(of, columns, keys, std::slice::from_ref)?, rows: 1 })
    }

    pub fn row(&self, at: usize) -> impl Iterator<Item = &'a Json> {
        self.lists.iter().map(move |all| all.get(at).unwrap_or(&all[0]))
    }
}

fn as_list(json: &Json) -> &[Json] {
    json.as_array().map_or(std::slice::from_ref(json), Vec::as_slice)
}

fn in_order<'a>(
    of: &str,
    columns: &[KeyColumn],
    keys: &'a Keys,
    values: fn(&Json) -> &[Json],
) -> Result<Vec<&'a [Json]>, RowsError> {
    let wanted = || columns.iter().map(|column| format!("{} {}", column.name, column.ty)).collect();
    if let Some(name) = keys.keys().find(|name| !columns.iter().any(|column| column.name == **name)) {
        return Err(RowsError::Unknown { column: name.clone(), of: of.into(), wanted: wanted() });
    }
    let missing =
        |column: &KeyColumn| RowsError::Missing { column: column.name.clone(), of: of.into(), wanted: wanted() };
    columns.iter().map(|column| keys.get(&column.name).map(values).ok_or_else(|| missing(column))).collect()
}

#[inline]
pub fn key(row: usize, column: &KeyColumn, json: &Json) -> Result<KeyValue, RowsError> {
    use KeyType as T;
    let value = match (column.ty, json) {
        (T::Int8 | T::Int16 | T::Int32 | T::Int64, Json::Number(number)) => {
            let exact = number.as_i64().or_else(|| exact_integer(number.as_f64()?));
            exact.map(KeyValue::Int).ok_or_else(|| format!("{number} is not an exact 64-bit integer"))
        }
        // Check the length before the string is copied for each row. A binary key has two hex digits per byte.
        _ if key_text(json).is_some_and(|text| text.len() > 2 * KEY_COLUMN_BYTES_MAX) => {
            Err(format!("the key is longer than {KEY_COLUMN_BYTES_MAX} bytes"))
        }
        (T::Date | T::Timestamp, Json::Number(_)) => Err(TIME_AS_TEXT.into()),
        (T::Timestamp, Json::String(text)) if text.parse::<i64>().is_ok() => Err(TIME_AS_TEXT.into()),
        (T::String, Json::Number(number)) if !number.is_f64() => Ok(KeyValue::String(number.to_string())),
        (T::Bool, Json::Bool(value)) => Ok(KeyValue::Bool(*value)),
        (_, Json::String(text)) if text.is_empty() => Err("the key is an empty string".into()),
        (ty, Json::String(text)) => stoa_files::parse_key(ty, text),
        (_, Json::Null) => Err("the key is null".into()),
        (ty, other) => match Bytes::in_key(other).map(|bytes| bytes.text(ty.as_feature_type())) {
            Some(Ok(text)) => return key(row, column, &Json::String(text)),
            Some(Err(why)) => Err(why),
            None => Err(format!("{:.60} is not a key of type {ty}", other.to_string())),
        },
    };
    value.map_err(|why| RowsError::Key { row, column: column.name.clone(), ty: column.ty, why })
}

/// Parses a value from its raw JSON text, so that decimals are not rounded through a float.
pub(super) fn value(
    row: usize,
    name: &str,
    (ty, unit): (FeatureType, Option<Unit>),
    json: &RawValue,
) -> Result<Value, Problem> {
    parse(ty, unit, json.get()).map_err(|why| Problem::new(ErrorCode::BadValue, format!("row {row}, {name}: {why}")))
}

fn parse(ty: FeatureType, unit: Option<Unit>, json: &str) -> Result<Value, String> {
    use FeatureType as T;
    let wrong = || format!("{json:.60} is not a value of type {ty}");
    let quoted: Option<String> = match json.as_bytes().first() {
        Some(b'"') => Some(serde_json::from_str(json).map_err(|_| wrong())?),
        Some(b'{') => serde_json::from_str::<Bytes>(json).ok().map(|bytes| bytes.text(ty)).transpose()?,
        _ => None,
    };
    let text = quoted.as_deref().unwrap_or(json);
    let items = |of| {
        let all: Vec<&RawValue> = serde_json::from_str(text).map_err(|_| wrong())?;
        let all: Vec<Value> = all.iter().map(|item| parse(of, unit, item.get())).collect::<Result<_, _>>()?;
        if all.contains(&Value::Null) { Err("an array element cannot be null".to_owned()) } else { Ok(all) }
    };
    match ty {
        _ if json == "null" => Ok(Value::Null),
        T::String | T::Binary if quoted.is_none() => Err(format!("{}; put it in quotes", wrong())),
        T::String => Ok(Value::String(text.into())),
        T::Json => serde_json::from_str::<&RawValue>(text).map(|_| Value::String(text.into())).map_err(|_| wrong()),
        T::Binary if text.is_empty() => Ok(Value::Binary(Vec::new())),
        T::Array(item) => items(item.as_feature_type()).map(Value::Array),
        T::FixedArray { .. } => {
            let float = |item| if let Value::Float32(value) = item { Some(value) } else { None };
            Ok(Value::FixedArray(items(T::Float32)?.into_iter().filter_map(float).collect()))
        }
        T::Int8 | T::Int16 | T::Int32 | T::Int64 => {
            text.parse().ok().or_else(|| exact_integer(text.parse().ok()?)).map(Value::Int).ok_or_else(wrong)
        }
        T::Date | T::Timestamp if text.parse::<f64>().is_ok() => {
            let unit =
                unit.ok_or_else(|| format!("{TIME_AS_TEXT}, or set the column's time unit in the definition"))?;
            match (ty, text.parse().ok().and_then(|number| unit.to_us(number)).ok_or_else(wrong)?) {
                (T::Timestamp, us) => Ok(Value::Timestamp(us)),
                (_, us) => (us % DAY_US == 0).then_some(Value::Date((us / DAY_US) as i32)).ok_or_else(wrong),
            }
        }
        T::Timestamp if text.len() == "2026-12-24".len() => {
            stoa_files::parse_value(ty, &format!("{text}T00:00:00Z")).map_err(|_| wrong())
        }
        T::Decimal128 { .. } if text.contains('.') => {
            stoa_files::parse_value(ty, text.trim_end_matches('0')).map_err(|_| wrong())
        }
        _ => match stoa_files::parse_value(ty, text)? {
            Value::Float32(f32::INFINITY | f32::NEG_INFINITY) | Value::Float64(f64::INFINITY | f64::NEG_INFINITY)
                if text.contains(|sign: char| sign.is_ascii_digit()) =>
            {
                Err(format!("{json:.60} is too large for {ty}"))
            }
            value => Ok(value),
        },
    }
}

/// Deserializes an integer field. JSON Schema accepts `5.0` as an integer, but serde does not.
pub(super) fn integer<'de, D: Deserializer<'de>, V: DeserializeOwned>(input: D) -> Result<V, D::Error> {
    let json = Json::deserialize(input)?;
    let exact = json.as_f64().and_then(exact_integer);
    serde_json::from_value(exact.map_or(json, Json::from)).map_err(D::Error::custom)
}

/// Converts an integral float. Data frames turn integer columns with missing values into floats.
fn exact_integer(number: f64) -> Option<i64> {
    (number.fract() == 0.0 && number.abs() < EXACT_FLOAT_MAX).then_some(number as i64)
}

/// By name: a list with one value per row, or a single value for all rows.
pub type Inputs = BTreeMap<String, Box<RawValue>>;

/// Parses the inputs and adds them to `rows`. The read reports those that are missing.
pub(super) fn set_inputs(rows: &mut Rows, wanted: &[RequestInput], given: &Inputs) -> Result<(), Problem> {
    for (name, json) in given {
        let parsed = values(("input", name), find_input(wanted, name)?.ty, json, rows.len())?;
        rows.set_input(name, parsed);
    }
    Ok(())
}

/// Parses a list with up to one value per row, or a single value. `what` is the kind of column.
pub(super) fn values(
    (what, name): (&str, &str),
    ty: FeatureType,
    json: &RawValue,
    rows: usize,
) -> Result<Vec<Value>, Problem> {
    let is_list_of_values = |items: &Vec<&RawValue>| match (ty, items.first()) {
        (FeatureType::Array(_), None) => false,
        (FeatureType::Array(_) | FeatureType::FixedArray { .. }, Some(first)) => {
            first.get().starts_with('[') || first.get() == "null"
        }
        _ => true,
    };
    let items = serde_json::from_str(json.get()).ok().filter(is_list_of_values).unwrap_or_else(|| vec![json]);
    if items.len() > rows.max(1) {
        return Err(Problem::invalid(format!("{what} {name} has {} values for {rows} rows", items.len())));
    }
    items.iter().enumerate().map(|(row, item)| value(row, name, (ty, None), item)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(ty: &str, json: &str) -> Result<Value, String> {
        parse(FeatureType::parse(ty).unwrap(), None, json)
    }

    #[test]
    fn common_formats_parse_exactly() {
        assert_eq!(of("Int64", "9007199254740993"), Ok(Value::Int(9_007_199_254_740_993)));
        assert_eq!(of("Int32", "5.0"), of("Int32", "\"5\""));
        assert_eq!(
            of("Decimal128(2)", "12345678901234567890.100"),
            Ok(Value::Decimal128(1_234_567_890_123_456_789_010))
        );
        assert_eq!(of("Decimal128(0)", "100.0"), Ok(Value::Decimal128(100)));
        assert_eq!(of("String", "\"\""), Ok(Value::String(String::new())));
        assert_eq!(of("Timestamp", "\"1970-01-02\""), Ok(Value::Timestamp(DAY_US)));
        assert_eq!(parse(FeatureType::Timestamp, Some(Unit::Seconds), "2"), Ok(Value::Timestamp(2_000_000)));
    }

    #[test]
    fn integer_keys_give_the_same_rows_in_every_spelling() {
        let columns = ["a", "b"].map(|name| KeyColumn { name: name.into(), ty: KeyType::Int64 });
        let rows = |json: &str| {
            let rows = nullable_rows("v", &columns, Some(&serde_json::from_str(json).unwrap()), None).ok()?;
            Some(Vec::from_iter((0..rows.len()).map(|row| [0, 1].map(|column| rows.get(row, column).cloned()))))
        };
        let row = |a: Option<i64>, b| [a.map(KeyValue::Int), Some(KeyValue::Int(b))];
        for json in [r#"{"b": 7, "a": [1, -2]}"#, r#"{"a": [1, "-2"], "b": [7, 7]}"#, r#"{"a": [1, -2.0], "b": [7]}"#] {
            assert_eq!(rows(json), Some(vec![row(Some(1), 7), row(Some(-2), 7)]), "{json}");
        }
        assert_eq!(rows(r#"{"a": [1, null], "b": 7}"#), Some(vec![row(Some(1), 7), row(None, 7)]));
        for json in [r#"{"a": [1, 9223372036854775808], "b": 7}"#, r#"{"a": [1, 2], "b": [1, 2, 3]}"#, r#"{"a": 1}"#] {
            assert_eq!(rows(json), None, "{json}");
        }
    }

    #[test]
    fn bytes_are_text_or_binary_by_the_type_of_their_column() {
        let json = |hex: &str| format!(r#"{{"$bytes": "{hex}"}}"#);
        let key_of = |ty, hex| key(0, &KeyColumn { name: "id".into(), ty }, &json(hex).parse().unwrap()).ok();
        assert_eq!(of("String", &json("c3a4")), Ok(Value::String("ä".into())));
        assert_eq!(of("String", &json("")), Ok(Value::String(String::new())));
        assert_eq!(of("Json", &json("5b315d")), Ok(Value::String("[1]".into())));
        assert_eq!(of("Array<String>", &format!("[{}]", json("61"))), of("Array<String>", r#"["a"]"#));
        assert_eq!(of("Binary", &json("00ff")), Ok(Value::Binary(vec![0, 255])));
        assert_eq!(key_of(KeyType::String, "c3a4"), Some(KeyValue::String("ä".into())));
        assert_eq!(key_of(KeyType::Binary, "00ff"), Some(KeyValue::Binary(vec![0, 255])));
        assert!(is_null_key(&json("").parse().unwrap()));
        for (ty, hex) in [(KeyType::String, "ff"), (KeyType::Binary, "xy"), (KeyType::Int64, "37")] {
            assert!(of(&ty.to_string(), &json(hex)).is_err() && key_of(ty, hex).is_none(), "{hex} as {ty}");
        }
    }

    #[test]
    fn ambiguous_or_inexact_values_are_rejected() {
        for (ty, json) in [
            ("Int32", "5.5"),
            ("Int64", "9007199254740993.0"),
            ("Decimal128(2)", "1.999"),
            ("Timestamp", "1766595900"),
            ("Float32", "1e39"),
            ("String", "7"),
            ("Json", "\"{\""),
        ] {
            assert!(of(ty, json).is_err(), "{json} as {ty}");
        }
    }
}
