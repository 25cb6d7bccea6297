//! Makes writes of events with IDs idempotent.
//!
//! A session or an origin shows that a batch is not a retry, so its events count even if their IDs cannot be checked.
//! Any other batch may be a retry, and applies only if all of its IDs can be checked.

use stoa_protocol::text::timestamp;
use stoa_protocol::{ErrorBody, ErrorCode};

use super::{Partition, fits};
use crate::Command;

impl Partition {
    pub(super) fn refuse_unchecked(&self, command: &Command) -> Option<ErrorBody> {
        let (Command::Write { stamp_us, step: None, batch } | Command::WriteCopied { stamp_us, step: None, batch, .. }) =
            command
        else {
            return None;
        };
        let writer = self.groups.get(&batch.group())?;
        let layout = writer.group.aggregates.as_deref().filter(|layout| layout.has_event_id())?;
        let group = &writer.group.definition;
        if batch.has_origins(group) || self.transfers.refusal().is_some() {
            return None;
        }
        fits(batch, group, &writer.group.key_types).ok()?;
        let row = writer.find_unchecked(&self.space, layout, batch, self.time_us.max(*stamp_us))?;
        let message = format!(
            "{}: the event at {} may be a duplicate, because its key no longer remembers IDs that old. Load events \
             that are certainly new with a new --name. Otherwise backfill the history and run `stoa rebuild`",
            group.full_name(),
            timestamp(batch.event_time(row))
        );
        Some(ErrorBody::new(ErrorCode::Conflict, message))
    }
}
