//! Conversions to and from strings and bytes.

use std::sync::Arc;

use arrow_array::builder::LargeStringBuilder;
use arrow_array::cast::AsArray;
use arrow_array::types::TimestampMicrosecondType;
use arrow_array::{Array, ArrayRef, ArrowPrimitiveType, LargeStringArray, PrimitiveArray};
use arrow_buffer::i256;
use arrow_schema::DataType;
use stoa_protocol::calendar::DAY_US;
use stoa_protocol::{FeatureType, Value, text};

use super::numbers::Numbers;
use super::values::column;
use super::{IncompatibleType, RowErrors, Source, convert, json, widen};
use crate::csv::Field;
use crate::value_format::{FormatInference, ValueFormat, parse_value};

/// Converts to strings. It accepts strings, UTF-8 bytes (older writers do not annotate their strings) and UUIDs, which
/// get their usual hyphenated form.
pub(super) fn texts(source: &Source, errors: &mut RowErrors) -> Result<ArrayRef, IncompatibleType> {
    let array = &source.array;
    let show: fn(&[u8]) -> Result<String, String> = match array.data_type() {
        DataType::LargeUtf8 => return Ok(array.clone()),
        DataType::FixedSizeBinary(16) if source.uuid => |bytes| Ok(uuid(bytes)),
        DataType::LargeBinary => |bytes| {
            let text =
                std::str::from_utf8(bytes).map_err(|error| format!("not UTF-8 at byte {}", error.valid_up_to()))?;
            Ok(text.to_owned())
        },
        _ => return Err(IncompatibleType),
    };
    let bytes = widen::bytes(&source.array)?;
    let mut texts = LargeStringBuilder::new();
    for (row, value) in bytes.iter().enumerate() {
        texts.append_option(value.and_then(|value| match show(value) {
            Ok(text) => Some(text),
            Err(why) => {
                errors.record(row, &why);
                None
            }
        }));
    }
    Ok(Arc::new(texts.finish()))
}

pub(super) fn uuid(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(36);
    for (at, byte) in bytes.iter().enumerate() {
        if matches!(at, 4 | 6 | 8 | 10) {
            text.push('-');
        }
        text.push_str(&format!("{byte:02x}"));
    }
    text
}

/// Formats integers as strings, including decimals of scale 0, which is how warehouses export them. Floats are rejected
/// because their text is ambiguous: 1.0 could be "1" or "1.0".
pub(super) fn digits(array: &ArrayRef) -> Result<ArrayRef, IncompatibleType> {
    fn shown<T: ArrowPrimitiveType<Native: ToString>>(numbers: &PrimitiveArray<T>) -> LargeStringArray {
        numbers.iter().map(|number| number.map(|number| number.to_string())).collect()
    }
    Ok(Arc::new(match Numbers::of(array)? {
        Numbers::Integer(numbers) => shown(&numbers),
        Numbers::Unsigned(numbers) => shown(&numbers),
        Numbers::Decimal(numbers, 0) => shown(&numbers),
        Numbers::Decimal256(numbers, 0) => shown(&numbers),
        _ => return Err(IncompatibleType),
    }))
}

/// Formats decimals that have decimal places as strings, with all their digits. Integers are rejected because they may
/// be identifiers that have lost leading zeros.
pub(super) fn fractions(array: &ArrayRef) -> Result<ArrayRef, IncompatibleType> {
    let texts: LargeStringArray = match Numbers::of(array)? {
        Numbers::Decimal(numbers, scale @ 1..) => {
            numbers.iter().map(|number| Some(json::decimal(i256::from_i128(number?), scale))).collect()
        }
        Numbers::Decimal256(numbers, scale @ 1..) => {
            numbers.iter().map(|number| Some(json::decimal(number?, scale))).collect()
        }
        _ => return Err(IncompatibleType),
    };
    Ok(Arc::new(texts))
}

/// Timestamps with the time zone of their column, as in RFC 9557: 2026-03-01T09:00:00Z[Europe/Oslo].
pub(super) fn zoned(source: &Source, zone: &str, errors: &mut RowErrors) -> Result<ArrayRef, IncompatibleType> {
    let instants = convert(source, FeatureType::Timestamp, errors)?;
    let instants = instants.as_primitive::<TimestampMicrosecondType>().iter();
    let texts: LargeStringArray = instants.map(|us| Some(format!("{}[{zone}]", text::timestamp(us?)))).collect();
    Ok(Arc::new(texts))
}

/// Converts any binary type to `LargeBinary`.
pub(super) fn bytes(source: &Source) -> Result<ArrayRef, IncompatibleType> {
    Ok(Arc::new(widen::bytes(&source.array)?))
}

/// Parses a list item in the canonical format. Lists are written by programs, so they need no format inference.
fn value_of(text: Option<&str>, ty: FeatureType) -> Result<Value, String> {
    match text {
        None | Some("") => Ok(Value::Null),
        // A date is read as midnight UTC.
        Some(text) if ty == FeatureType::Timestamp => match parse_value(FeatureType::Date, text) {
            Ok(Value::Date(day)) => Ok(Value::Timestamp(i64::from(day) * DAY_US)),
            _ => parse_value(ty, text),
        },
        Some(text) => parse_value(ty, text),
    }
}

/// Parses one string and repeats its value for every row.
pub(crate) fn constant(
    text: Option<&str>,
    value_format: &ValueFormat,
    ty: FeatureType,
    errors: &mut RowErrors,
) -> ArrayRef {
    let value = parse_string(text.filter(|text| !text.is_empty()), value_format).unwrap_or_else(|why| {
        (0..errors.len()).for_each(|row| errors.record(row, &why));
        Value::Null
    });
    let source = Source::plain(column(ty, vec![value; errors.len()]));
    convert(&source, ty, errors).expect("the column is of the type")
}

fn parse_string(text: Option<&str>, value_format: &ValueFormat) -> Result<Value, String> {
    text.map_or(Ok(Value::Null), |text| value_format.any(&Field::quoted(text)))
}

/// Feeds a string column to format inference. `line` is the number of its first row.
pub(crate) fn observe_texts(texts: &ArrayRef, line: u64, inference: &mut FormatInference) {
    for (line, text) in (line..).zip(texts.as_string::<i64>()) {
        text.iter().for_each(|text| inference.observe(&Field::quoted(text), line));
    }
}

/// Parses a string column in an inferred format, as for CSV. Returns `None` if the column does not hold strings, or the
/// target type is String or Json.
pub(crate) fn parse_strings(
    texts: &ArrayRef,
    value_format: &ValueFormat,
    ty: FeatureType,
    errors: &mut RowErrors,
) -> Option<ArrayRef> {
    if *texts.data_type() != DataType::LargeUtf8 || matches!(ty, FeatureType::String | FeatureType::Json) {
        return None;
    }
    let values = texts.as_string::<i64>().iter().enumerate().map(|(row, text)| {
        parse_string(text, value_format).unwrap_or_else(|why| {
            errors.record(row, &why);
            Value::Null
        })
    });
    // Parsing does not check integer ranges; `convert` does.
    let source = Source::plain(column(ty, values.collect()));
    Some(convert(&source, ty, errors).expect("the column is of the type"))
}

/// Parses strings in the canonical format. This is used for list items.
pub(super) fn parsed(source: &Source, ty: FeatureType, errors: &mut RowErrors) -> Result<ArrayRef, IncompatibleType> {
    let values = source.array.as_string::<i64>().iter().enumerate().map(|(row, text)| {
        value_of(text, ty).unwrap_or_else(|why| {
            errors.record(row, &why);
            Value::Null
        })
    });
    // Parsing does not check integer ranges; `convert` does.
    let values = column(ty, values.collect());
    convert(&Source::plain(values), ty, errors)
}
