//! Makes writes of events with IDs idempotent.
//!
//! A session or an origin shows that a batch is not a retry, so its events count even if their IDs cannot be checked.
//! Any other batch may be a retry, and applies only if all of its IDs can be checked.

use stoa_protocol::aggregate::{EventBatch, IdCheck, State};
use stoa_protocol::text::timestamp;
use stoa_protocol::{ErrorBody, ErrorCode, RowBatch};

use super::{Partition, check_batch};
use crate::command::Command;

impl Partition {
    /// The time of a batch's newest event that its key may have counted and forgotten. Only hydrated rows are examined.
    pub fn newest_forgotten(&self, batch: &RowBatch) -> Option<i64> {
        let rows = self.find_events(batch, |state, events, row| {
            state.is_unchecked(events, row, self.time_us) && !state.starts_after(batch.event_time(row))
        });
        rows.into_iter().map(|row| batch.event_time(row)).max()
    }

    /// Whether a batch may repeat an event that the generation of its copy does not have. Only hydrated rows are
    /// examined.
    pub fn repeats_uncopied(&self, batch: &RowBatch, copy: &RowBatch) -> bool {
        let now_us = self.time_us;
        let repeats = self.find_events(batch, |state, events, row| state.check_id(events, row, now_us) != IdCheck::New);
        let copied =
            self.find_events(copy, |state, events, row| state.check_id(events, row, now_us) == IdCheck::Duplicate);
        repeats.iter().any(|row| copied.binary_search(row).is_err())
    }

    /// Empty unless the batch fits a feature group with event IDs.
    fn find_events(&self, batch: &RowBatch, test: impl Fn(&State<'_>, &EventBatch<'_>, usize) -> bool) -> Vec<usize> {
        let found = self.tables.get(&batch.group()).and_then(|writer| {
            let layout = writer.table.aggregates.as_deref().filter(|layout| layout.has_event_id())?;
            check_batch(batch, &writer.table.definition, &writer.table.key_types).ok()?;
            Some(writer.find_events(&self.ctx, layout, batch, test))
        });
        found.unwrap_or_default()
    }

    pub(super) fn reject_unchecked(&self, command: &Command) -> Option<ErrorBody> {
        let (Command::Write { stamp_us, step: None, batch } | Command::WriteCopied { stamp_us, step: None, batch, .. }) =
            command
        else {
            return None;
        };
        let (group, now_us) = (self.group(batch.group())?, self.time_us.max(*stamp_us));
        if !group.has_aggregates() || batch.has_origins(group) || self.repartition.write_rejection().is_some() {
            return None;
        }
        let row = *self.find_events(batch, |state, events, row| state.is_unchecked(events, row, now_us)).first()?;
        let message = format!(
            "{}: the event at {} may be a duplicate, because its key no longer remembers IDs that old. Load events \
             that are certainly new with a new --name and --force. Otherwise backfill the history and run `stoa rebuild`",
            group.full_name(),
            timestamp(batch.event_time(row))
        );
        Some(ErrorBody::new(ErrorCode::Conflict, message))
    }
}
