//! Finds the values of a change event that may differ from those in the table.
//!
//! Debezium sends null for a large array that did not change, and converters replace nulls by defaults or zeros. Such a
//! value becomes [`Datum::Invalid`], so that its event is unusable if the source needs it.

use crate::change::Change;
use crate::parts::Parts;
use crate::tape::{Datum, Declared, NodeId, Tape};

const NULL_ARRAY: &str = "Debezium sends null for a large array that did not change; set the table's REPLICA IDENTITY \
                          to FULL, do not flatten the events, and update the row again";
const REPLACED_NULL: &str = "the converter sends this default for a null too; set \
                             value.converter.replace.null.with.default to false (for Avro, \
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
) -> Result<(), &'static str> {
    let row = match change {
        Change::Upsert { .. } if loses_protobuf_nulls(parts.tape, event) => return Err(PROTOBUF_NULLS),
        Change::Upsert { row, .. } => {
            if may_omit_arrays(parts, event, row) {
                parts.row = Some(row);
                let arrays = array_columns(parts);
                invalidate_null_arrays(parts.tape, row, &arrays);
            }
            Some(row)
        }
        Change::Delete { row, .. } => row,
        _ => None,
    };
    if sends_defaults(parts.tape, event) {
        for row in row.into_iter().chain(parts.before) {
            invalidate(parts.tape, row, Declared::Default, REPLACED_NULL);
        }
    }
    Ok(())
}

/// Outside snapshots, Debezium leaves `source.snapshot` null. Its default is "false", so it shows what the converter
/// does with nulls.
fn sends_defaults(tape: &Tape, event: NodeId) -> bool {
    tape.field(event, "source").is_some_and(|source| tape.text_field(source, "snapshot") == Some("false"))
}

/// A Protobuf schema has no defaults, and does not say whether a field without presence is nullable. These fields of
/// Debezium's own are.
fn loses_protobuf_nulls(tape: &Tape, event: NodeId) -> bool {
    let snapshot = || tape.field(tape.field(event, "source")?, "snapshot");
    let nullable = snapshot().or_else(|| tape.field(event, "__op")).or_else(|| tape.field(event, "__deleted"));
    match nullable.map(|field| tape.declared(field)) {
        Some(Declared::NoPresence) => true,
        Some(Declared::Presence) => sends_defaults(tape, event),
        _ => false,
    }
}

/// PostgreSQL logs the large values that an update did not change only as part of the previous row.
fn may_omit_arrays(parts: &Parts<'_>, event: NodeId, row: NodeId) -> bool {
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
    is_update && parts.before.is_none() && connector().is_none_or(|name| name == "postgresql")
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
