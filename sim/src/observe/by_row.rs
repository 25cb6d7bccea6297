//! The events that stand in a log by the rule of before cluster version 5: an event that is older than its row changes nothing, and a
//! newer one makes all of the row as new as itself. No client is told the rule of its write, and the entry names it. (In a group that has grown since
//! version 5 such an entry is applied by value all the same, so the rule excuses and never demands.)

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use stoa_store::Command;

use crate::history::Event;

/// Events that some disk has held in an entry of that rule, committed or not. Clones are the same.
#[derive(Debug, Clone, Default)]
pub struct ByRow(Arc<Mutex<BTreeSet<Event>>>);

impl ByRow {
    /// Notes events that have become durable in such an entry.
    pub fn note(&self, events: &[Event]) {
        self.lock().extend(events);
    }

    /// Whether an event may have been applied by that rule.
    pub fn has(&self, event: Event) -> bool {
        self.lock().contains(&event)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<Event>> {
        self.0.lock().unwrap_or_else(|e| e.into_inner())
    }
}

/// The events of a partition's command if it is a write by that rule, and none of any other.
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
