//! Writes the values of a tape as text: for String and Json features, and for messages.

use std::borrow::Cow;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use stoa_protocol::limits::VALUE_BYTES_MAX;
use stoa_protocol::text;

use crate::tape::{Datum, NodeId, Tape};

/// Names that a message lists.
const NAMES_MAX: usize = 20;
/// Characters of a value or name that a message shows.
const CHARS_MAX: usize = 60;
/// The largest scale of a decimal that is written without an exponent.
const SCALE_MAX: i32 = 100;

/// The text of a scalar. Bytes have none.
pub fn scalar(tape: &Tape, id: NodeId) -> Result<Cow<'_, str>, String> {
    Ok(Cow::Owned(match tape.datum(id) {
        Datum::Text(span) | Datum::Json(span) | Datum::Number(span) | Datum::Enum { name: span, .. } => {
            return Ok(Cow::Borrowed(tape.text(span)));
        }
        Datum::Bool(value) => return Ok(Cow::Borrowed(if value { "true" } else { "false" })),
        Datum::Int(value) => value.to_string(),
        Datum::Float32(value) => format!("{value:?}"),
        Datum::Float64(value) => format!("{value:?}"),
        Datum::Decimal { bytes, scale } => match (unscaled(tape.bytes(bytes))?, scale) {
            (unscaled, 0..=SCALE_MAX) => text::decimal(unscaled, scale as u8),
            (unscaled, _) => format!("{unscaled}e{}", -i64::from(scale)),
        },
        Datum::Date(days) => text::date(days),
        Datum::Timestamp(us) => text::timestamp(us),
        Datum::Uuid(bytes) => uuid(tape.bytes(bytes)),
        Datum::Invalid(why) => return Err(why.to_owned()),
        Datum::Absent | Datum::Null => return Err("found null".to_owned()),
        Datum::Bytes(_) => return Err("found bytes".to_owned()),
        Datum::Array => return Err("found an array".to_owned()),
        Datum::Object | Datum::Alias(_) => return Err("found an object".to_owned()),
    }))
}

/// 16 bytes as a UUID.
pub fn uuid(bytes: &[u8]) -> String {
    let hex = text::binary(bytes);
    format!("{}-{}-{}-{}-{}", &hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..])
}

/// The integer of a [`Datum::Decimal`].
pub fn unscaled(bytes: &[u8]) -> Result<i128, &'static str> {
    let sign = if bytes.first().is_some_and(|first| *first >= 0x80) { -1 } else { 0 };
    let shift = |value: i128, byte: &u8| Some(value.checked_mul(256)? + i128::from(*byte));
    bytes.iter().try_fold(sign, shift).ok_or("the decimal does not fit in 128 bits")
}

/// Appends a value as compact JSON. Bytes become base64; NaN and infinities become null.
pub fn json(tape: &Tape, id: NodeId, out: &mut String) -> Result<(), String> {
    let text_bytes = if let Datum::Text(text) | Datum::Json(text) = tape.datum(id) { tape.text(text).len() } else { 0 };
    if out.len() + text_bytes > VALUE_BYTES_MAX {
        return Err(format!("the JSON is over the limit of {VALUE_BYTES_MAX} bytes"));
    }
    match tape.datum(id) {
        datum @ (Datum::Object | Datum::Array) => {
            let is_object = datum == Datum::Object;
            out.push(if is_object { '{' } else { '[' });
            for (at, child) in tape.fields(id).enumerate() {
                if at > 0 {
                    out.push(',');
                }
                if is_object {
                    quote(tape.name(child), out);
                    out.push(':');
                }
                json(tape, child, out)?;
            }
            out.push(if is_object { '}' } else { ']' });
        }
        Datum::Null | Datum::Absent => out.push_str("null"),
        Datum::Float32(value) if !value.is_finite() => out.push_str("null"),
        Datum::Float64(value) if !value.is_finite() => out.push_str("null"),
        Datum::Bytes(bytes) => quote(&BASE64.encode(tape.bytes(bytes)), out),
        Datum::Json(span) if is_json(tape.text(span)) => out.push_str(tape.text(span)),
        Datum::Bool(_)
        | Datum::Int(_)
        | Datum::Float32(_)
        | Datum::Float64(_)
        | Datum::Number(_)
        | Datum::Decimal { .. } => {
            out.push_str(&scalar(tape, id)?);
        }
        _ => quote(&scalar(tape, id)?, out),
    }
    Ok(())
}

/// Whether a text is strictly valid JSON.
pub fn is_json(text: &str) -> bool {
    serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok()
}

fn quote(text: &str, out: &mut String) {
    out.push_str(&serde_json::to_string(text).expect("a string is serializable"));
}

/// The start of a text, quoted, for a message.
pub fn shown(text: &str) -> String {
    match text.char_indices().nth(CHARS_MAX) {
        Some((end, _)) => format!("{:?}…", &text[..end]),
        None => format!("{text:?}"),
    }
}

/// The first of some names, for a message.
pub fn list<'a>(mut names: impl Iterator<Item = &'a str>) -> String {
    let first = names.by_ref().take(NAMES_MAX).map(shown).collect::<Vec<_>>().join(", ");
    match names.count() {
        0 if first.is_empty() => "no fields".to_owned(),
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

/// What a record's value or key contains, for a message.
pub fn contents(tape: &Tape, id: NodeId) -> String {
    match tape.datum(id) {
        Datum::Object => list(tape.fields(id).map(|field| tape.name(field))),
        Datum::Array => "an array instead of an object".to_owned(),
        Datum::Null => "null instead of an object".to_owned(),
        Datum::Text(text) if tape.text(text).starts_with('{') => "a string of JSON that was encoded twice".to_owned(),
        _ => "a single value instead of an object".to_owned(),
    }
}
