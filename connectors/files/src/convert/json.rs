//! Structs, maps, lists and their values as JSON text.
//!
//! The output matches what the Python package writes for the corresponding objects (`_json.py`), and values are
//! formatted as in Kafka records. docs/reference/file-formats.md lists the formats.

use std::fmt::Debug;
use std::ops::Range;
use std::sync::Arc;

use arrow_array::builder::LargeStringBuilder;
use arrow_array::cast::AsArray;
use arrow_array::types::{
    Date32Type, Date64Type, Decimal256Type, DecimalType, DurationMicrosecondType, DurationMillisecondType,
    DurationNanosecondType, DurationSecondType, Time32MillisecondType, Time32SecondType, Time64MicrosecondType,
    Time64NanosecondType, TimestampMicrosecondType, TimestampMillisecondType, TimestampNanosecondType,
    TimestampSecondType,
};
use arrow_array::{Array, ArrayRef, ArrowPrimitiveType};
use arrow_buffer::i256;
use arrow_schema::{DataType, Field, TimeUnit};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use stoa_protocol::calendar::DAY_US;
use stoa_protocol::limits::VALUE_BYTES_MAX;
use stoa_protocol::text;

use super::numbers::Numbers;
use super::variant::is_variant;
use super::{IncompatibleType, RowErrors, Source, UUID_EXTENSION, texts, widen};

/// The maximum nesting of structs, maps and lists. It bounds the recursion here, and many JSON parsers stop at 64.
pub(crate) const JSON_DEPTH_MAX: usize = 64;

/// Appends the JSON of a row, or returns why the row cannot be encoded.
type Encoder = Box<dyn Fn(usize, &mut String) -> Result<(), String>>;

/// The JSON of each row. A column of strings or bytes already holds JSON text.
pub(super) fn documents(source: &Source, errors: &mut RowErrors) -> Result<ArrayRef, IncompatibleType> {
    if matches!(source.array.data_type(), DataType::LargeUtf8 | DataType::LargeBinary) {
        return texts::texts(source, errors);
    }
    let encode = encoder(&source.array, source.uuid, 0)?;
    let (mut documents, mut json) = (LargeStringBuilder::new(), String::new());
    for row in 0..source.array.len() {
        json.clear();
        let encoded = encode(row, &mut json).inspect_err(|why| errors.record(row, why));
        documents.append_option((encoded.is_ok() && json != "null").then_some(&json));
    }
    Ok(Arc::new(documents.finish()))
}

fn encoder(array: &ArrayRef, uuid: bool, depth: usize) -> Result<Encoder, IncompatibleType> {
    let child = |field: &Field, array: &ArrayRef| match depth < JSON_DEPTH_MAX {
        true => encoder(array, field.extension_type_name() == Some(UUID_EXTENSION), depth + 1),
        false => Err(IncompatibleType),
    };
    let encode: Encoder = match array.data_type() {
        DataType::Struct(fields) if is_variant(fields) => return Err(IncompatibleType),
        DataType::Struct(fields) => {
            let members = fields.iter().zip(array.as_struct().columns());
            let members = members.map(|(field, values)| Ok((quoted(field.name()) + ": ", child(field, values)?)));
            let members: Vec<(String, Encoder)> = members.collect::<Result<_, IncompatibleType>>()?;
            Box::new(move |row, out| {
                sequence(['{', '}'], 0..members.len(), out, |at, out| {
                    out.push_str(&members[at].0);
                    members[at].1(row, out)
                })
            })
        }
        DataType::Map(..) => {
            let map = array.as_map().clone();
            let (key, value) = map.entries_fields();
            let (key, value) = (child(key, map.keys())?, child(value, map.values())?);
            Box::new(move |row, out| {
                let entries = map.value_offsets()[row] as usize..map.value_offsets()[row + 1] as usize;
                sequence(['{', '}'], entries, out, |at, out| {
                    member_name(&key, at, out)?;
                    value(at, out)
                })
            })
        }
        DataType::List(item) | DataType::LargeList(item) | DataType::FixedSizeList(item, _) => {
            let lists = widen::lists(array)?;
            let item = child(item, lists.values())?;
            Box::new(move |row, out| {
                let items = lists.value_offsets()[row] as usize..lists.value_offsets()[row + 1] as usize;
                sequence(['[', ']'], items, out, &item)
            })
        }
        DataType::Dictionary(_, _) => {
            let dictionary = array.as_any_dictionary();
            let value = encoder(dictionary.values(), uuid, depth)?;
            // Without values, every row is null.
            let keys = if dictionary.values().is_empty() { Vec::new() } else { dictionary.normalized_keys() };
            Box::new(move |row, out| value(keys[row], out))
        }
        _ => scalar_encoder(array, uuid)?,
    };
    let Some(nulls) = array.logical_nulls() else { return Ok(encode) };
    Ok(Box::new(move |row, out| {
        if nulls.is_valid(row) {
            return encode(row, out);
        }
        out.push_str("null");
        Ok(())
    }))
}

/// An array or an object. It stops at the size limit, so that a huge row takes no more memory than a valid one.
fn sequence(
    [open, close]: [char; 2],
    items: Range<usize>,
    out: &mut String,
    item: impl Fn(usize, &mut String) -> Result<(), String>,
) -> Result<(), String> {
    out.push(open);
    for at in items.clone() {
        if at > items.start {
            out.push_str(", ");
        }
        item(at, out)?;
        if out.len() > VALUE_BYTES_MAX {
            return Err(format!("the JSON is over the limit of {VALUE_BYTES_MAX} bytes"));
        }
    }
    out.push(close);
    Ok(())
}

/// A map key. JSON has only string keys, so numbers and booleans are quoted.
fn member_name(key: &Encoder, at: usize, out: &mut String) -> Result<(), String> {
    let start = out.len();
    key(at, out)?;
    match out.as_bytes()[start] {
        b'"' => {}
        b'{' | b'[' => return Err("a map key that is a struct, map or list cannot be a JSON key".into()),
        b'n' => return Err("a map key that is null, NaN or infinite cannot be a JSON key".into()),
        _ => {
            out.insert(start, '"');
            out.push('"');
        }
    }
    out.push_str(": ");
    Ok(())
}

fn scalar_encoder(array: &ArrayRef, uuid: bool) -> Result<Encoder, IncompatibleType> {
    use {DataType as D, TimeUnit as U};
    let base64 = |bytes: &[u8]| quoted(&BASE64.encode(bytes));
    let array = array.clone();
    Ok(match array.data_type().clone() {
        D::Null => each(|_| "null".to_owned()),
        D::Boolean => each(move |row| array.as_boolean().value(row).to_string()),
        D::Utf8 => each(move |row| quoted(array.as_string::<i32>().value(row))),
        D::LargeUtf8 => each(move |row| quoted(array.as_string::<i64>().value(row))),
        D::Utf8View => each(move |row| quoted(array.as_string_view().value(row))),
        D::FixedSizeBinary(16) if uuid => {
            each(move |row| quoted(&texts::uuid(array.as_fixed_size_binary().value(row))))
        }
        D::FixedSizeBinary(_) => each(move |row| base64(array.as_fixed_size_binary().value(row))),
        D::Binary => each(move |row| base64(array.as_binary::<i32>().value(row))),
        D::LargeBinary => each(move |row| base64(array.as_binary::<i64>().value(row))),
        D::BinaryView => each(move |row| base64(array.as_binary_view().value(row))),
        D::Date32 => each(move |row| quoted(&text::date(array.as_primitive::<Date32Type>().value(row)))),
        D::Date64 => temporal::<Date64Type>(array, U::Millisecond, |us| text::date(us.div_euclid(DAY_US) as i32)),
        D::Timestamp(unit @ U::Second, _) => temporal::<TimestampSecondType>(array, unit, text::timestamp),
        D::Timestamp(unit @ U::Millisecond, _) => temporal::<TimestampMillisecondType>(array, unit, text::timestamp),
        D::Timestamp(unit @ U::Microsecond, _) => temporal::<TimestampMicrosecondType>(array, unit, text::timestamp),
        D::Timestamp(unit @ U::Nanosecond, _) => temporal::<TimestampNanosecondType>(array, unit, text::timestamp),
        D::Time32(unit @ U::Second) => temporal::<Time32SecondType>(array, unit, time_of_day),
        D::Time32(unit @ U::Millisecond) => temporal::<Time32MillisecondType>(array, unit, time_of_day),
        D::Time64(unit @ U::Microsecond) => temporal::<Time64MicrosecondType>(array, unit, time_of_day),
        D::Time64(unit @ U::Nanosecond) => temporal::<Time64NanosecondType>(array, unit, time_of_day),
        D::Duration(unit @ U::Second) => temporal::<DurationSecondType>(array, unit, duration),
        D::Duration(unit @ U::Millisecond) => temporal::<DurationMillisecondType>(array, unit, duration),
        D::Duration(unit @ U::Microsecond) => temporal::<DurationMicrosecondType>(array, unit, duration),
        D::Duration(unit @ U::Nanosecond) => temporal::<DurationNanosecondType>(array, unit, duration),
        _ => match Numbers::of(&array)? {
            Numbers::Integer(numbers) => each(move |row| numbers.value(row).to_string()),
            Numbers::Unsigned(numbers) => each(move |row| numbers.value(row).to_string()),
            Numbers::Single(numbers) => each(move |row| float(numbers.value(row))),
            Numbers::Double(numbers) => each(move |row| float(numbers.value(row))),
            Numbers::Decimal(numbers, scale) => each(move |row| decimal(i256::from_i128(numbers.value(row)), scale)),
            Numbers::Decimal256(numbers, scale) => each(move |row| decimal(numbers.value(row), scale)),
        },
    })
}

fn each(json: impl Fn(usize) -> String + 'static) -> Encoder {
    Box::new(move |row, out| {
        out.push_str(&json(row));
        Ok(())
    })
}

/// Encodes values in `unit` by converting them to microseconds and formatting those with `show`.
fn temporal<T: ArrowPrimitiveType<Native: Into<i64>>>(
    array: ArrayRef,
    unit: TimeUnit,
    show: fn(i64) -> String,
) -> Encoder {
    Box::new(move |row, out| {
        let count: i64 = array.as_primitive::<T>().value(row).into();
        let us = match unit {
            TimeUnit::Second => count.checked_mul(1_000_000),
            TimeUnit::Millisecond => count.checked_mul(1_000),
            TimeUnit::Microsecond => Some(count),
            TimeUnit::Nanosecond => Some(count.div_euclid(1_000)),
        };
        out.push_str(&quoted(&show(us.ok_or("the time is out of range")?)));
        Ok(())
    })
}

/// 17:05:00, with a fraction if there is one.
fn time_of_day(us: i64) -> String {
    text::timestamp(us.rem_euclid(DAY_US))["1970-01-01T".len()..].trim_end_matches('Z').to_owned()
}

/// ISO 8601, in seconds: PT90.5S.
fn duration(us: i64) -> String {
    let seconds = text::decimal(us.unsigned_abs().into(), 6);
    format!("{}PT{}S", if us < 0 { "-" } else { "" }, seconds.trim_end_matches('0').trim_end_matches('.'))
}

/// The shortest digits that identify a float, with an exponent as Python writes it. JSON has no NaN or infinity.
fn float(value: impl Debug + Into<f64> + Copy) -> String {
    if !value.into().is_finite() {
        return "null".to_owned();
    }
    let shown = format!("{value:?}");
    match shown.split_once('e').map(|(digits, exponent)| (digits, exponent.parse::<i32>())) {
        Some((digits, Ok(exponent))) => format!("{digits}e{exponent:+03}"),
        _ => shown,
    }
}

pub(super) fn decimal(unscaled: i256, scale: i8) -> String {
    // Arrow would write 000 for zero hundreds, and JSON allows no leading zeros.
    let scale = if unscaled == i256::ZERO { scale.max(0) } else { scale };
    Decimal256Type::format_decimal(unscaled, Decimal256Type::MAX_PRECISION, scale)
}

fn quoted(text: &str) -> String {
    serde_json::to_string(text).expect("a string is serializable")
}

#[cfg(test)]
mod tests;
