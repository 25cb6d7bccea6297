//! Conversions to and from strings and bytes.

use std::sync::Arc;

use arrow_array::builder::LargeStringBuilder;
use arrow_array::cast::AsArray;
use arrow_array::types::TimestampMicrosecondType;
use arrow_array::{Array, ArrayRef, ArrowPrimitiveType, LargeStringArray, PrimitiveArray};
use arrow_buffer::i256;
use arrow_schema::DataType;
use stoa_protocol::calendar::DAY_US;
use stoa_protocol::text;
use stoa_protocol::types::FeatureType;
use stoa_protocol::value::Value;

use super::numbers::Numbers;
use super::values::column;
use super::{Faults, Source, Unfit, convert, json, widen};
use crate::csv::Field;
use crate::value_format::{Spelling, Survey, parse_value};

/// Converts to strings. It accepts strings, UTF-8 bytes (older writers do not annotate their strings) and UUIDs, which
/// get their usual hyphenated form.
pub(super) fn texts(source: &Source, faults: &mut Faults) -> Result<ArrayRef, Unfit> {
    let array = &source.array;
    let show: fn(&[u8]) -> Result<String, String> = match array.data_type() {
        DataType::LargeUtf8 => return Ok(array.clone()),
        DataType::FixedSizeBinary(16) if source.uuid => |bytes| Ok(uuid(bytes)),
        DataType::LargeBinary => |bytes| {
            let text =
                std::str::from_utf8(bytes).map_err(|error| format!("not UTF-8 at byte {}", error.valid_up_to()))?;
            Ok(text.to_owned())
        },
        _ => return Err(Unfit),
    };
    let bytes = widen::bytes(&source.array)?;
    let mut texts = LargeStringBuilder::new();
    for (row, value) in bytes.iter().enumerate() {
        texts.append_option(value.and_then(|value| match show(value) {
            Ok(text) => Some(text),
            Err(why) => {
                faults.note(row, &why);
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
pub(super) fn digits(array: &ArrayRef) -> Result<ArrayRef, Unfit> {
    fn shown<T: ArrowPrimitiveType<Native: ToString>>(numbers: &PrimitiveArray<T>) -> LargeStringArray {
        numbers.iter().map(|number| number.map(|number| number.to_string())).collect()
    }
    Ok(Arc::new(match Numbers::of(array)? {
        Numbers::Whole(numbers) => shown(&numbers),
        Numbers::Unsigned(numbers) => shown(&numbers),
        Numbers::Decimal(numbers, 0) => shown(&numbers),
        Numbers::Long(numbers, 0) => shown(&numbers),
        _ => return Err(Unfit),
    }))
}

/// Formats decimals that have decimal places as strings, with all their digits. Integers are rejected because they may
/// be identifiers that have lost leading zeros.
pub(super) fn fractions(array: &ArrayRef) -> Result<ArrayRef, Unfit> {
    let texts: LargeStringArray = match Numbers::of(array)? {
        Numbers::Decimal(numbers, scale @ 1..) => {
            numbers.iter().map(|number| Some(json::decimal(i256::from_i128(number?), scale))).collect()
        }
        Numbers::Long(numbers, scale @ 1..) => {
            numbers.iter().map(|number| Some(json::decimal(number?, scale))).collect()
        }
        _ => return Err(Unfit),
    };
    Ok(Arc::new(texts))
}

/// Timestamps with the time zone of their column, as in RFC 9557: 2026-03-01T09:00:00Z[Europe/Oslo].
pub(super) fn zoned(source: &Source, zone: &str, faults: &mut Faults) -> Result<ArrayRef, Unfit> {
    let instants = convert(source, FeatureType::Timestamp, faults)?;
    let instants = instants.as_primitive::<TimestampMicrosecondType>().iter();
    let texts: LargeStringArray = instants.map(|us| Some(format!("{}[{zone}]", text::timestamp(us?)))).collect();
    Ok(Arc::new(texts))
}

/// Converts any binary type to `LargeBinary`.
pub(super) fn bytes(source: &Source) -> Result<ArrayRef, Unfit> {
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
pub(crate) fn constant(text: Option<&str>, spelling: &Spelling, ty: FeatureType, faults: &mut Faults) -> ArrayRef {
    let value = spelled_value(text.filter(|text| !text.is_empty()), spelling).unwrap_or_else(|why| {
        (0..faults.len()).for_each(|row| faults.note(row, &why));
        Value::Null
    });
    let source = Source::plain(column(ty, vec![value; faults.len()]));
    convert(&source, ty, faults).expect("the column is of the type")
}

fn spelled_value(text: Option<&str>, spelling: &Spelling) -> Result<Value, String> {
    text.map_or(Ok(Value::Null), |text| spelling.any(&Field::quoted(text)))
}

/// Feeds a string column to format inference. `line` is the number of its first row.
pub(crate) fn note_texts(texts: &ArrayRef, line: u64, survey: &mut Survey) {
    for (line, text) in (line..).zip(texts.as_string::<i64>()) {
        text.iter().for_each(|text| survey.note(&Field::quoted(text), line));
    }
}

/// Parses a string column in an inferred format, as for CSV. Returns `None` if the column does not hold strings, or the
/// target type is String or Json.
pub(crate) fn spelled(texts: &ArrayRef, spelling: &Spelling, ty: FeatureType, faults: &mut Faults) -> Option<ArrayRef> {
    if *texts.data_type() != DataType::LargeUtf8 || matches!(ty, FeatureType::String | FeatureType::Json) {
        return None;
    }
    let values = texts.as_string::<i64>().iter().enumerate().map(|(row, text)| {
        spelled_value(text, spelling).unwrap_or_else(|why| {
            faults.note(row, &why);
            Value::Null
        })
    });
    // Parsing does not check integer ranges; `convert` does.
    let source = Source::plain(column(ty, values.collect()));
    Some(convert(&source, ty, faults).expect("the column is of the type"))
}

/// Parses strings in the canonical format. This is used for list items.
pub(super) fn parsed(source: &Source, ty: FeatureType, faults: &mut Faults) -> Result<ArrayRef, Unfit> {
    let values = source.array.as_string::<i64>().iter().enumerate().map(|(row, text)| {
        value_of(text, ty).unwrap_or_else(|why| {
            faults.note(row, &why);
            Value::Null
        })
    });
    // Parsing does not check integer ranges; `convert` does.
    let values = column(ty, values.collect());
    convert(&Source::plain(values), ty, faults)
}
