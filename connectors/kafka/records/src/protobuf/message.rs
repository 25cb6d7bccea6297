//! Copies a decoded message onto a tape, with well-known types as the values they stand for.

use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MapKey, MessageDescriptor, ReflectMessage, Value};
use stoa_protocol::calendar::day_of;

use crate::connect::Logical;
use crate::tape::{Datum, Declared, NodeId, Span, Tape};

/// Bytes of a message. Decoding can take a hundred times as much memory.
const MESSAGE_BYTES_MAX: usize = 1 << 20;

type Written = Result<NodeId, &'static str>;

/// Reads a message. The decoder limits its nesting to 100 levels, which bounds the recursion here.
pub fn read(descriptor: MessageDescriptor, bytes: &[u8], tape: &mut Tape) -> Result<NodeId, String> {
    if bytes.len() > MESSAGE_BYTES_MAX {
        return Err("it is larger than 1 MiB".to_owned());
    }
    let decoded = DynamicMessage::decode(descriptor, bytes).map_err(|error| error.to_string())?;
    // Many byte strings parse as unknown fields, and would otherwise become a row of zeros.
    if decoded.unknown_fields().next().is_some() && decoded.fields().next().is_none() {
        return Err(format!("none of its fields is in the message {}", decoded.descriptor().full_name()));
    }
    Ok(tape.attempt(|tape| message(&decoded, Span::default(), tape))?)
}

fn message(decoded: &DynamicMessage, name: Span, tape: &mut Tape) -> Written {
    let descriptor = decoded.descriptor();
    let get = |field| decoded.get_field_by_name(field);
    let int = |field| get(field).and_then(|value| value.as_i64().or(value.as_i32().map(i64::from)));
    let datum = match (descriptor.package_name(), descriptor.name()) {
        ("google.protobuf", "Timestamp") => {
            let us = || int("seconds")?.checked_mul(1_000_000)?.checked_add(int("nanos")?.div_euclid(1_000));
            us().map_or(Datum::Invalid("the time is out of range"), Datum::Timestamp)
        }
        ("google.type", "Date") => {
            let part = |field, max| int(field).filter(|part| (1..=max).contains(part));
            let day = || day_of(part("year", 9_999)? as i32, part("month", 12)? as u32, part("day", 31)? as u32);
            day().map_or(Datum::Invalid("the date is incomplete or invalid"), Datum::Date)
        }
        ("google.protobuf", "Value") => match decoded.fields().next() {
            Some((field, set)) if field.name() != "null_value" => return value(set, &field, name, tape),
            _ => Datum::Null,
        },
        (
            "google.protobuf",
            "Struct" | "ListValue" | "DoubleValue" | "FloatValue" | "Int64Value" | "UInt64Value" | "Int32Value"
            | "UInt32Value" | "BoolValue" | "StringValue" | "BytesValue",
        )
        | ("google.type", "Decimal") => {
            let field = descriptor.get_field(1).ok_or("a well-known type has another definition")?;
            return value(&decoded.get_field(&field), &field, name, tape);
        }
        ("confluent.type", "Decimal") | (_, "VariableScaleDecimal") => {
            let id = fields(decoded, name, tape)?;
            Logical::VariableDecimal.apply(tape, id);
            return Ok(id);
        }
        _ => return fields(decoded, name, tape),
    };
    tape.push(name, datum)
}

/// A field without presence has its default value when it is not on the wire.
fn fields(decoded: &DynamicMessage, name: Span, tape: &mut Tape) -> Written {
    let id = tape.push(name, Datum::Object)?;
    let descriptor = decoded.descriptor();
    tape.name_type(descriptor.full_name());
    for field in descriptor.fields() {
        let name = tape.add_text(field.name());
        let has_presence = field.supports_presence();
        let node = if has_presence && !decoded.has_field(&field) {
            tape.push(name, Datum::Absent)?
        } else {
            value(&decoded.get_field(&field), &field, name, tape)?
        };
        let declared = match tape.datum(node) {
            _ if has_presence => Declared::Presence,
            Datum::Array if tape.size(node) == 1 => Declared::NullCollection,
            _ => Declared::NoPresence,
        };
        tape.declare(node, declared);
    }
    tape.close(id);
    Ok(id)
}

fn value(given: &Value, field: &FieldDescriptor, name: Span, tape: &mut Tape) -> Written {
    let datum = match given {
        Value::Bool(value) => Datum::Bool(*value),
        Value::I32(value) => Datum::Int((*value).into()),
        Value::I64(value) => Datum::Int(*value),
        Value::U32(value) => Datum::Int((*value).into()),
        Value::U64(value) => {
            i64::try_from(*value).map_or_else(|_| Datum::Number(tape.add_text(&value.to_string())), Datum::Int)
        }
        Value::F32(value) => Datum::Float32(*value),
        Value::F64(value) => Datum::Float64(*value),
        Value::String(text) => Datum::Text(tape.add_text(text)),
        Value::Bytes(bytes) => Datum::Bytes(tape.add_bytes(bytes)),
        Value::EnumNumber(number) => match field.kind().as_enum().and_then(|known| known.get_value(*number)) {
            Some(known) => Datum::Enum { name: tape.add_text(known.name()), number: *number },
            None => Datum::Int((*number).into()),
        },
        Value::Message(inner) => return message(inner, name, tape),
        Value::List(items) => {
            let id = tape.push(name, Datum::Array)?;
            for item in items {
                value(item, field, Span::default(), tape)?;
            }
            tape.close(id);
            return Ok(id);
        }
        Value::Map(entries) => {
            let Kind::Message(entry) = field.kind() else { unreachable!("a map's entries are messages") };
            // Sorted, so that a replay writes the same JSON.
            let mut entries: Vec<_> = entries.iter().collect();
            entries.sort_unstable_by_key(|(key, _)| *key);
            let id = tape.push(name, Datum::Object)?;
            for (key, item) in entries {
                value(item, &entry.map_entry_value_field(), tape.add_text(&map_key(key)), tape)?;
            }
            tape.close(id);
            return Ok(id);
        }
    };
    tape.push(name, datum)
}

fn map_key(key: &MapKey) -> String {
    match key {
        MapKey::Bool(key) => key.to_string(),
        MapKey::I32(key) => key.to_string(),
        MapKey::I64(key) => key.to_string(),
        MapKey::U32(key) => key.to_string(),
        MapKey::U64(key) => key.to_string(),
        MapKey::String(key) => key.clone(),
    }
}
