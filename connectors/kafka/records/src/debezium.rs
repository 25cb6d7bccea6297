//! Debezium's change events, with their envelope or flattened by `ExtractNewRecordState`.

mod substitutes;

use stoa_protocol::Unit;

pub use self::substitutes::invalidate_substitutes;
use crate::change::Change;
use crate::render::shown;
use crate::tape::{Datum, NodeId, Tape};

/// What Debezium sends for a large column that an update did not change.
const PLACEHOLDER: &str = "__debezium_unavailable_value";
/// The placeholder in a string: plain, as base64, and as an hstore in JSON.
const PLACEHOLDER_FORMS: [&str; 3] = [
    PLACEHOLDER,
    "X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ==",
    r#"{"__debezium_unavailable_value":"__debezium_unavailable_value"}"#,
];
/// The placeholder in an array of UUIDs: the version 3 UUID of its bytes.
const PLACEHOLDER_UUID: &str = "b68a35a7-17ad-35b3-af2a-ae46edb4545a";

/// The change that an event describes.
pub fn change(tape: &Tape, event: NodeId) -> Result<Change, String> {
    let object = |name| tape.field(event, name).filter(|id| tape.datum(*id) == Datum::Object);
    let is_envelope =
        object("source").is_some() || ["before", "after"].iter().any(|row| tape.field(event, row).is_some());
    let Some(op) = tape.text_field(event, "op").filter(|_| is_envelope) else { return Ok(flattened(tape, event)) };
    // The time of the commit does not depend on how far the connector lags.
    let time_us = object("source").and_then(|source| time(tape, source, ["ts_us", "ts_ms"]));
    let time_us = time_us.or_else(|| time(tape, event, ["ts_us", "ts_ms"]));
    match (op, object("after")) {
        ("c" | "u" | "r", Some(row)) => Ok(Change::Upsert { row, time_us }),
        ("c" | "u" | "r", None) => {
            Err("the change event has no row in `after`; for MongoDB, use the ExtractNewDocumentState transformation"
                .into())
        }
        ("d", _) => Ok(Change::Delete { row: object("before"), time_us }),
        ("m", _) => Ok(Change::Skip("a logical decoding message")),
        ("t", _) => Ok(Change::Truncate { time_us }),
        (op, _) => Err(format!("unknown Debezium operation {}; expected c, u, r or d", shown(op))),
    }
}

/// The operation of an event, if it states one, and the row before the change.
pub fn operation(tape: &Tape, event: NodeId, change: Change) -> (Option<&'static str>, Option<NodeId>) {
    let (op, before) = match change {
        Change::Upsert { row, .. } if row == event => (tape.text_field(event, "__op"), None),
        Change::Upsert { .. } => (tape.text_field(event, "op"), tape.field(event, "before")),
        _ => return (Some("d"), None),
    };
    (
        ["c", "u", "r"].into_iter().find(|known| op == Some(known)),
        before.filter(|row| tape.datum(*row) == Datum::Object),
    )
}

fn flattened(tape: &Tape, row: NodeId) -> Change {
    let time_us = time(tape, row, ["__source_ts_us", "__source_ts_ms"]);
    let is_deleted = tape.field(row, "__deleted").is_some_and(|id| tape.datum(id) == Datum::Bool(true))
        || tape.text_field(row, "__deleted") == Some("true")
        || tape.text_field(row, "__op") == Some("d");
    if is_deleted { Change::Delete { row: Some(row), time_us } } else { Change::Upsert { row, time_us } }
}

/// Some connectors write 0 during a snapshot.
fn time(tape: &Tape, object: NodeId, [micros, millis]: [&str; 2]) -> Option<i64> {
    let read = |name, unit: Unit| unit.to_us(tape.int_field(object, name).filter(|number| *number > 0)?);
    read(micros, Unit::Micros).or_else(|| read(millis, Unit::Millis))
}

/// Whether a value stands for a column that did not change.
#[inline]
pub fn is_placeholder(tape: &Tape, id: NodeId) -> bool {
    let is_text = |id| match tape.datum(id) {
        Datum::Text(text) | Datum::Json(text) => PLACEHOLDER_FORMS.contains(&tape.text(text)),
        Datum::Bytes(bytes) => tape.bytes(bytes) == PLACEHOLDER.as_bytes(),
        _ => false,
    };
    match tape.datum(id) {
        Datum::Object => tape.field(id, PLACEHOLDER).is_some(),
        Datum::Array => {
            let is_uuid = |id| matches!(tape.datum(id), Datum::Text(text) if tape.text(text) == PLACEHOLDER_UUID);
            let number = |item| match tape.datum(item) {
                Datum::Int(number) => Some(number),
                Datum::Date(days) => Some(days.into()),
                _ => None,
            };
            tape.children(id).next().is_some_and(|first| is_text(first) || is_uuid(first))
                || tape.children(id).map(number).eq(PLACEHOLDER.bytes().map(|byte| Some(byte.into())))
        }
        _ => is_text(id),
    }
}
