//! Tracks the events that were logged under the rule before cluster version 5, which keeps one event time per row: an
//! event older than its row changes nothing, and a newer one sets the time of the whole row.
//!
//! Clients are not told which rule applied, so it is read from the log entries. A feature group that has gained
//! features since version 5 applies even these entries per value. Checkers may therefore allow the old rule's effects,
//! but never require them.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use stoa_store::Command;

use crate::model::history::Event;

/// The events that any disk has held in an entry of the old rule, committed or not. Clones share the set.
#[derive(Debug, Clone, Default)]
pub struct ByRow(Arc<Mutex<BTreeSet<Event>>>);

impl ByRow {
    /// Records events that have become durable in such an entry.
    pub fn note(&self, events: &[Event]) {
        self.lock().extend(events);
    }

    /// Whether an event may have been applied under the old rule.
    pub fn has(&self, event: Event) -> bool {
        self.lock().contains(&event)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<Event>> {
        self.0.lock().unwrap_or_else(|e| e.into_inner())
    }
}

/// The events of a partition's command if it is a write under the old rule, and none otherwise.
pub fn events_of(command: &[u8]) -> Vec<Event> {
    const KIND_WRITE: u8 = 2;
    const FLAG_VALUES: u8 = 2;
    if !matches!(command, [_, KIND_WRITE, flags, ..] if flags & FLAG_VALUES == 0) {
        return Vec::new();
    }
    match Command::decode(&Bytes::copy_from_slice(command)) {
        Ok(Command::WriteByRow { batch, .. }) => {
            (0..batch.rows()).map(|row| (batch.event_time(row), batch.sequence(row))).collect()
        }
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use stoa_protocol::{FeatureGroup, FeatureType, KeyType, RowBatchBuilder};

    use super::*;

    #[test]
    fn only_writes_by_row_have_events() {
        let group = FeatureGroup::simple(1, "row", &[("id", KeyType::Int64)], &[("number", FeatureType::Int32)]);
        let mut batch = RowBatchBuilder::new(&group, &[0]);
        batch.delete(b"one", 20, 7);
        batch.delete(b"two", 10, 8);
        let write = Command::Write { stamp_us: 1, step: None, batch: batch.finish().unwrap() };
        assert_eq!(events_of(&write.clone().by_row().encode()), [(20, 7), (10, 8)]);
        for other in [write, Command::Define(group).by_row(), Command::Noop] {
            assert_eq!(events_of(&other.encode()), []);
        }
    }
}
