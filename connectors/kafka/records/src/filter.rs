//! Decides which rows and deletes a source's `filter` lets through.

use stoa_protocol::expression::{RecordExpression, RecordInput};
use stoa_protocol::field_path::PathRoot;

use crate::formula::{Formula, PLACEHOLDER, is_filler};
use crate::mapping::Mapping;
use crate::parts::{Knowledge, Parts};
use crate::tally::Tally;
use crate::tape::{Datum, NodeId, Tape};
use crate::{Action, Failure};

pub const FILTERED: Action = Action::Skip("rejected by the filter");

/// The fields of a change event around its row.
const ENVELOPE: [&str; 6] = ["after", "before", "op", "payload", "source", "ts_ms"];

#[derive(Debug)]
pub struct Filter {
    condition: Formula,
    /// Whether it reads the row, so that an update can change its result.
    reads_row: bool,
    /// Whether it uses `$op`, and so selects changes instead of rows.
    pub reads_operation: bool,
}

impl Filter {
    pub fn new(condition: &RecordExpression, tally: &mut Tally) -> Self {
        let reads_row = condition.inputs().iter().any(|(_, input)| input.steps_in(PathRoot::Value).is_some());
        let reads_operation = condition.inputs().iter().any(|(_, input)| matches!(input, RecordInput::Operation));
        Self { condition: Formula::new("(filter)", condition, tally), reads_row, reads_operation }
    }

    /// Whether the condition is true for a row.
    pub fn accepts(&self, parts: &mut Parts<'_>) -> Result<bool, Failure> {
        Ok(self.condition.test(parts)?.map_err(|why| format!("filter: {why}"))?)
    }

    /// Whether what the record has is enough to reject it.
    pub fn rules_out(&self, parts: &mut Parts<'_>) -> Result<bool, Failure> {
        Ok(self.condition.test(parts)? == Ok(false))
    }

    /// Whether a delete is about a row that the source has not written. In doubt, the row is deleted.
    pub fn rules_out_delete(&self, parts: &mut Parts<'_>, mapping: &Mapping) -> Result<bool, Failure> {
        match parts.knowledge {
            Knowledge::Key => Ok(self.may_be_stored(parts, parts.row, mapping)? == Some(false)),
            _ => self.rules_out(parts),
        }
    }

    /// Whether a change event that the filter rejected must delete its row, which may have passed before.
    pub fn has_left(&self, parts: &mut Parts<'_>, mapping: &Mapping) -> Result<bool, Failure> {
        self.check_columns(parts, mapping)?;
        if !self.reads_row || parts.operation == Some("c") {
            return Ok(false);
        }
        match self.may_be_stored(parts, parts.before, mapping)? {
            None if parts.operation != Some("r") => Err(
                "the row may have left the filter, but other rows of the table can have its entity key, and the event \
                 lacks the previous row; set the table's REPLICA IDENTITY to FULL, and do not flatten the events"
                    .into(),
            ),
            known => Ok(known == Some(true)),
        }
    }

    /// A row that enters the filter has no stored value for a placeholder to keep.
    pub fn check_placeholders(&self, parts: &mut Parts<'_>, mapping: &Mapping) -> Result<(), Failure> {
        if self.reads_row && mapping.had_placeholder && self.test_on(parts, None, Knowledge::Key)?.is_none() {
            return Err(format!("filter: {PLACEHOLDER}").into());
        }
        Ok(())
    }

    /// A table row has all its columns, so a missing one is a mistake in the filter, which must not delete rows.
    fn check_columns(&self, parts: &mut Parts<'_>, mapping: &Mapping) -> Result<(), Failure> {
        let is_required = |column: &str| !mapping.absent_is_null || ENVELOPE.contains(&column);
        let Some(column) = self.condition.missing_column(parts, is_required)? else { return Ok(()) };
        let hint = match ENVELOPE.contains(&column) {
            true => "Paths start in the row: write `status` for `after.status`, and `$op` for `op`",
            false => "If the producer omits nulls, set `absent: \"null\"`",
        };
        Err(format!("filter: the row has no column {column}; correct the source and rewind it. {hint}").into())
    }

    /// Whether the entity's row, if it has one, came from this row of the table. `None` if that is unknown.
    fn may_be_stored(
        &self,
        parts: &mut Parts<'_>,
        before: Option<NodeId>,
        mapping: &Mapping,
    ) -> Result<Option<bool>, Failure> {
        if let Some(by_key) = self.test_on(parts, None, Knowledge::Key)? {
            return Ok(Some(by_key));
        }
        let key = parts.key_fields()?;
        // A key that is a single value is the entity's key, as in a tombstone.
        if key.map_or(parts.record.key.is_some(), |key| mapping.covers(parts, key)) {
            return Ok(Some(true));
        }
        match before.filter(|before| is_whole(parts.tape, *before, key)) {
            Some(_) => self.test_on(parts, before, Knowledge::PreviousRow),
            None => Ok(None),
        }
    }

    fn test_on(
        &self,
        parts: &mut Parts<'_>,
        row: Option<NodeId>,
        knowledge: Knowledge,
    ) -> Result<Option<bool>, Failure> {
        let current = (parts.row, parts.knowledge);
        (parts.row, parts.knowledge) = (row, knowledge);
        let result = self.condition.test(parts);
        (parts.row, parts.knowledge) = current;
        Ok(result?.ok())
    }
}

/// Whether the database has logged more of a previous row than its primary key.
pub fn is_whole(tape: &Tape, row: NodeId, key: Option<NodeId>) -> bool {
    let is_logged = |field: NodeId| {
        let name = tape.name(field);
        !name.starts_with("__") && key.and_then(|key| tape.field(key, name)).is_none() && !is_filler(tape, field)
    };
    tape.datum(row) == Datum::Object && tape.fields(row).any(is_logged)
}
