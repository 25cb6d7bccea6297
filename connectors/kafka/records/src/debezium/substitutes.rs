//! Finds the values of a change event that may differ from those in the table.
//!
//! Debezium sends null for a large array that did not change, and converters replace nulls by defaults or zeros. Such a
//! value becomes [`Datum::Invalid`], so that its event is unusable if the source needs it.

use super::is_placeholder;
use crate::Failure;
use crate::change::Change;
use crate::formula::is_filler;
use crate::parts::Parts;
use crate::render::scalar;
use crate::tape::{Datum, Declared, NodeId, Tape};

const NULL_ARRAY: &str = "Debezium sends null for a large array that did not change; set the table's REPLICA IDENTITY \
                          to FULL, do not flatten the events, and update the row again";
const REPLACED_NULL: &str = "the converter sends this default for a null too; set \
                             value.converter.replace.null.with.default to false (for Avro, \
                             value.converter.ignore.default.for.nullables to true), and take a snapshot";
const UNKNOWN_DEFAULTS: &str = "the converter replaces nulls by defaults, and no schema shows which; set \
                                value.converter.replace.null.with.default to false (for Confluent's converters, \
                                value.converter.ignore.default.for.nullables to true), and take a snapshot";
const PROTOBUF_NULLS: &str = "the converter replaces nulls by zeros or defaults; set \
                              value.converter.optional.for.nullables and value.converter.ignore.default.for.nullables \
                              to true, and take a snapshot";

/// The header of an insert that is the second half of a change of the primary key.
const OLD_KEY_HEADER: &str = "__debezium.oldkey";

/// `array_columns` finds the columns that the source reads as arrays, because JSON without a schema has no types.
///
/// # Errors
/// If any value of the new row may stand for a null.
pub fn invalidate_substitutes(
    parts: &mut Parts<'_>,
    event: NodeId,
    change: Change,
    array_columns: impl FnOnce(&Parts<'_>) -> Vec<NodeId>,
) -> Result<(), Failure> {
    let row = match change {
        Change::Upsert { .. } if loses_protobuf_nulls(parts.tape, event) => return Err(PROTOBUF_NULLS.into()),
        Change::Upsert { .. } if hides_defaults(parts.tape, event) => return Err(UNKNOWN_DEFAULTS.into()),
        Change::Upsert { row, .. } => Some(row),
        Change::Delete { row, .. } => row,
        _ => None,
    };
    if replaced_null(parts.tape, event).is_some() {
        for row in row.into_iter().chain(parts.before) {
            invalidate(parts.tape, row, Declared::Default, REPLACED_NULL);
        }
    }
    if let Change::Upsert { row, .. } = change
        && may_omit_arrays(parts, event, row)?
    {
        parts.row = Some(row);
        let arrays = array_columns(parts);
        invalidate_null_arrays(parts.tape, row, &arrays);
    }
    Ok(())
}

/// `source.snapshot`, if the converter has replaced it by its default "false". Debezium leaves it null outside snapshots.
/// No other field shows what the converter does with nulls, and flattening removes the default from this one.
fn replaced_null(tape: &Tape, event: NodeId) -> Option<NodeId> {
    let source = tape.field(event, "source").filter(|source| tape.text_field(*source, "snapshot") == Some("false"))?;
    tape.field(source, "snapshot")
}

/// Whether the converter replaces nulls, and the event has no schema with the defaults.
fn hides_defaults(tape: &Tape, event: NodeId) -> bool {
    replaced_null(tape, event).is_some_and(|field| tape.declared(field) != Declared::Default)
}

/// A Protobuf schema has no defaults, and does not say whether a field without presence is nullable. These fields of
/// Debezium's own are.
fn loses_protobuf_nulls(tape: &Tape, event: NodeId) -> bool {
    let snapshot = || tape.field(tape.field(event, "source")?, "snapshot");
    let nullable = snapshot().or_else(|| tape.field(event, "__op")).or_else(|| tape.field(event, "__deleted"));
    match nullable.map(|field| tape.declared(field)) {
        Some(Declared::NoPresence) => true,
        Some(Declared::Presence) => replaced_null(tape, event).is_some(),
        _ => false,
    }
}

/// PostgreSQL logs the large values that an update did not change only as part of the previous row.
fn may_omit_arrays(parts: &mut Parts<'_>, event: NodeId, row: NodeId) -> Result<bool, Failure> {
    let tape = &*parts.tape;
    let is_update = match parts.operation {
        Some("r") => false,
        Some("c") => parts.record.header(OLD_KEY_HEADER).is_some(),
        _ => true,
    };
    let connector = || match row == event {
        true => tape.text_field(row, "__source_connector"),
        false => tape.text_field(tape.field(event, "source")?, "connector"),
    };
    if !is_update || connector().is_some_and(|name| name != "postgresql") {
        return Ok(false);
    }
    let Some(before) = parts.before else { return Ok(true) };
    let key = parts.key_fields()?;
    Ok(has_only_an_index(parts.tape, before, row, key))
}

/// Whether a previous row looks like one of `REPLICA IDENTITY USING INDEX`, which no field of the event states.
///
/// PostgreSQL then logs only the index's columns, which are not nullable, and only if one of them has changed. Debezium
/// fills the others with nulls, zeros or defaults.
fn has_only_an_index(tape: &Tape, before: NodeId, after: NodeId, key: Option<NodeId>) -> bool {
    let has_value = |id| (tape.size(id) > 1 || !is_filler(tape, id)) && tape.declared(id) != Declared::RequiredDefault;
    let (mut has_changed, mut has_filled) = (false, false);
    for (old, new) in tape.children(before).zip(tape.children(after)) {
        if key.is_some_and(|key| tape.field(key, tape.name(old)).is_some()) {
            continue;
        }
        if !has_value(old) {
            has_filled |= has_value(new) || is_placeholder(tape, new);
            has_changed |= tape.declared(old) == Declared::RequiredDefault && !is_filler(tape, old) && has_value(new);
            continue;
        }
        let is_nullable =
            matches!(tape.declared(old), Declared::Nullable | Declared::Default) || tape.datum(new) == Datum::Null;
        if is_nullable || scalar(tape, old) == scalar(tape, new) {
            return false;
        }
        has_changed = true;
    }
    has_changed && has_filled
}

fn invalidate_null_arrays(tape: &mut Tape, row: NodeId, arrays: &[NodeId]) {
    for &column in arrays {
        if matches!(tape.datum(column), Datum::Null | Datum::Absent) {
            tape.declare(column, Declared::NullCollection);
        }
    }
    invalidate(tape, row, Declared::NullCollection, NULL_ARRAY);
}

fn invalidate(tape: &mut Tape, row: NodeId, declared: Declared, why: &'static str) {
    for column in Vec::from_iter(tape.children(row).filter(|column| tape.declared(*column) == declared)) {
        tape.set(column, Datum::Invalid(why));
    }
}
