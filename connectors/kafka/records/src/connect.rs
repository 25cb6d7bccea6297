//! Logical types, and the `{"schema", "payload"}` wrapper of Kafka Connect's JSON converter.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use stoa_protocol::Unit;

use crate::extreme_time;
use crate::tape::{Datum, Declared, NodeId, Tape};

/// Schema nodes visited for one record. An array's schema is applied to each item, which is quadratic.
const STEPS_MAX: usize = 1 << 23;

/// The meaning that a schema gives to an integer, string, bytes or struct.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Logical {
    Decimal {
        scale: i32,
    },
    /// A struct of `scale` and `value`.
    VariableDecimal,
    Date,
    Timestamp(Unit),
    Uuid,
    Json,
}

impl Logical {
    /// The logical type with this Kafka Connect or Debezium name. Types that are written as ISO 8601 text need none.
    pub fn named(name: &str, scale: Option<i32>) -> Option<Self> {
        let name = name.strip_prefix("org.apache.kafka.connect.").or_else(|| name.strip_prefix("io.debezium."))?;
        Some(match name {
            "data.Decimal" => Self::Decimal { scale: scale? },
            "data.VariableScaleDecimal" => Self::VariableDecimal,
            "data.Date" | "time.Date" => Self::Date,
            "data.Timestamp" | "time.Timestamp" => Self::Timestamp(Unit::Millis),
            "time.MicroTimestamp" => Self::Timestamp(Unit::Micros),
            "time.NanoTimestamp" => Self::Timestamp(Unit::Nanos),
            "data.Json" => Self::Json,
            _ => return None,
        })
    }

    /// Gives a node this type, if its value has the underlying type.
    pub fn apply(self, tape: &mut Tape, id: NodeId) {
        const FAR: Datum = Datum::Invalid("the time is out of range");
        let datum = match (self, tape.datum(id)) {
            (Self::Decimal { scale }, Datum::Bytes(bytes)) => Datum::Decimal { bytes, scale },
            (Self::VariableDecimal, Datum::Object) => {
                let scale = tape.int_field(id, "scale").and_then(|scale| scale.try_into().ok());
                match (tape.field(id, "value").map(|value| tape.datum(value)), scale) {
                    (Some(Datum::Bytes(bytes)), Some(scale)) => Datum::Decimal { bytes, scale },
                    _ => return,
                }
            }
            (Self::Date, Datum::Int(days)) => {
                extreme_time::of_days(days).unwrap_or(days).try_into().map_or(FAR, Datum::Date)
            }
            (Self::Timestamp(unit), Datum::Int(number)) => {
                extreme_time::of_number(number).or(unit.to_us(number)).map_or(FAR, Datum::Timestamp)
            }
            (Self::Uuid, Datum::Bytes(bytes)) if tape.bytes(bytes).len() == 16 => Datum::Uuid(bytes),
            (Self::Json, Datum::Text(text)) => Datum::Json(text),
            _ => return,
        };
        tape.set(id, datum);
    }
}

/// If `root` is a wrapper, applies its schema and returns its payload.
pub fn unwrap(tape: &mut Tape, root: NodeId) -> Option<NodeId> {
    if tape.children(root).nth(2).is_some() {
        return None;
    }
    let (schema, payload) = (tape.field(root, "schema")?, tape.field(root, "payload")?);
    if tape.datum(schema) != Datum::Null {
        tape.text_field(schema, "type")?;
        apply_schema(tape, schema, payload, &mut { STEPS_MAX });
    }
    Some(payload)
}

/// The recursion is as deep as the value, which the parser has limited.
fn apply_schema(tape: &mut Tape, schema: NodeId, value: NodeId, steps: &mut usize) {
    *steps = steps.saturating_sub(tape.size(schema));
    if *steps == 0 {
        return tape.set(value, Datum::Invalid("the Kafka Connect schema is too large for so many values"));
    }
    let scale = || tape.text_field(tape.field(schema, "parameters")?, "scale")?.parse().ok();
    let logical = tape.text_field(schema, "name").and_then(|name| Logical::named(name, scale()));
    let is_collection = || logical.is_none() && matches!(tape.text_field(schema, "type"), Some("array" | "struct"));
    let is_nullable = tape.field(schema, "optional").is_some_and(|optional| tape.datum(optional) == Datum::Bool(true));
    let declared = match (is_nullable, is_default(tape, schema, value)) {
        _ if tape.datum(value) == Datum::Null && is_collection() => Declared::NullCollection,
        (true, true) => Declared::Default,
        (true, false) => Declared::Nullable,
        (false, true) => Declared::RequiredDefault,
        (false, false) => Declared::Nothing,
    };
    tape.declare(value, declared);
    let inner: Vec<(NodeId, NodeId)> = match (tape.text_field(schema, "type"), tape.datum(value)) {
        (Some("struct"), Datum::Object) => {
            // Sorted, because a linear search would be quadratic in a wide table.
            let schemas = tape.field(schema, "fields").into_iter().flat_map(|fields| tape.children(fields));
            let mut schemas: Vec<_> = schemas.map(|field| (tape.text_field(field, "field"), field)).collect();
            schemas.sort_unstable();
            let find = |name| schemas.binary_search_by_key(&Some(name), |(name, _)| *name).ok();
            tape.children(value).filter_map(|field| Some((schemas[find(tape.name(field))?].1, field))).collect()
        }
        (Some(kind @ ("array" | "map")), Datum::Array | Datum::Object) => {
            let items = tape.field(schema, if kind == "map" { "values" } else { "items" });
            tape.children(value).filter_map(|item| Some((items?, item))).collect()
        }
        (Some("bytes"), Datum::Text(text)) => {
            let bytes = BASE64.decode(tape.text(text)).map(|bytes| Datum::Bytes(tape.add_bytes(&bytes)));
            tape.set(value, bytes.unwrap_or(Datum::Invalid("the bytes are not valid base64")));
            Vec::new()
        }
        _ => Vec::new(),
    };
    for (schema, value) in inner {
        apply_schema(tape, schema, value, steps);
    }
    if let Some(logical) = logical {
        logical.apply(tape, value);
    }
}

/// Whether a value is the default of its field. The converter spells both in the same way.
fn is_default(tape: &Tape, schema: NodeId, value: NodeId) -> bool {
    let Some(default) = tape.field(schema, "default") else { return false };
    match (tape.datum(default), tape.datum(value)) {
        (Datum::Text(one), Datum::Text(other)) | (Datum::Number(one), Datum::Number(other)) => {
            tape.text(one) == tape.text(other)
        }
        (Datum::Null, _) => false,
        (one, other) => one == other,
    }
}
