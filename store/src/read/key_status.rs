//! The status of a key, for messages that explain why a row is missing or why a write had no effect.

use stoa_protocol::FeatureGroupId;

use super::reader::PartitionReader;
use crate::index::index_hash;
use crate::layout::row::RowBuffer;
use crate::table::Table;
use crate::table::mapped::Lookup;

/// Whether a key has a row, a tombstone or neither.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyStatus {
    /// The key has no row and no tombstone in effect.
    None,
    /// The key has a row.
    Row {
        /// Its event time, microseconds since 1970-01-01T00:00:00Z.
        event_time: i64,
    },
    /// The key has a tombstone, so events older than the delete are ignored.
    Deleted {
        /// The event time of the deletion.
        event_time: i64,
        /// The partition time at which the delete was applied. Tombstone retention counts from here.
        stamp_us: i64,
    },
}

impl PartitionReader {
    /// Returns the status of a canonical key at the partition time. A row in a corrupt part of the restored snapshot
    /// counts as absent; reads report the corruption.
    pub fn key_status(&self, group: FeatureGroupId, key: &[u8]) -> KeyStatus {
        self.try_key_status(group, key).unwrap_or(KeyStatus::None)
    }

    /// Like [`Self::key_status`], but returns `None` if the key's part of the restored snapshot is corrupt.
    pub fn try_key_status(&self, group: FeatureGroupId, key: &[u8]) -> Option<KeyStatus> {
        let time_us = self.time_us();
        let guard = self.shared.epochs.pin(self.preferred_slot);
        let Some(table) = self.shared.tables.load(&guard).get(&group) else { return Some(KeyStatus::None) };
        let hash = index_hash(self.shared.seed, key);
        let mut version = RowBuffer::default();
        let load_live = |version: &mut RowBuffer| {
            let segment = table.index.view(&guard).segment(hash);
            let found = segment.find(hash, |row| table.is_key(row, key, &self.shared.arena));
            found.map(|(_, row)| table.load(row, version)).is_some()
        };
        let is_there = load_live(&mut version)
            || match table.mapped.as_ref().map(|mapped| mapped.lookup(hash, key)) {
                Some(Ok(Lookup::Row(row))) => row.lay_out(&table.plan, &mut version).map(|()| true).ok()?,
                // The row may have been hydrated after the first index lookup.
                Some(Ok(Lookup::Hydrated)) => load_live(&mut version),
                Some(Err(_)) => return None,
                _ => false,
            };
        Some(if is_there { status_of(table, &version, time_us) } else { KeyStatus::None })
    }
}

fn status_of(table: &Table, version: &RowBuffer, time_us: i64) -> KeyStatus {
    let event_time = version.event_time();
    match version.tombstone(&table.plan) {
        None => KeyStatus::Row { event_time },
        Some(stamp_us) if table.definition.forgets_delete(stamp_us, time_us) => KeyStatus::None,
        Some(stamp_us) => KeyStatus::Deleted { event_time, stamp_us },
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use stoa_protocol::{FeatureGroup, FeatureType, KeyType, LogIndex, RowBatchBuilder, Value};

    use super::*;
    use crate::{Command, Partition, SnapshotPart, StoreOptions};

    #[test]
    fn a_written_key_is_a_row_and_a_deleted_one_is_reported_during_tombstone_retention() {
        let mut group = FeatureGroup::simple(1, "g", &[("id", KeyType::Bool)], &[("x", FeatureType::Int64)]);
        group.late_horizon_us = 10;
        let (mut partition, reader) = Partition::new(StoreOptions::default());
        let keys = [[0x10, 0], [0x10, 1]];
        assert_eq!(reader.key_status(group.id, &keys[0]), KeyStatus::None, "there is no such group yet");
        partition.apply(LogIndex(1), &Command::Define(group.clone()));
        let mut batch = RowBatchBuilder::new(&group, &[0]);
        batch.upsert(&keys[0], 5, 0, &[Value::Int(7)]).unwrap();
        batch.delete(&keys[1], 6, 0);
        partition.apply(LogIndex(2), &Command::Write { stamp_us: 100, step: None, batch: batch.finish().unwrap() });
        let chunks: Vec<Bytes> =
            partition.snapshot().filter_map(|part| part.map(SnapshotPart::into_chunk).unwrap()).collect();
        let (_cold, restored) = Partition::restore(StoreOptions::default(), chunks).unwrap();
        for reader in [&reader, &restored] {
            assert_eq!(reader.key_status(group.id, &keys[0]), KeyStatus::Row { event_time: 5 });
            assert_eq!(reader.key_status(group.id, &keys[1]), KeyStatus::Deleted { event_time: 6, stamp_us: 100 });
        }
        partition.apply(LogIndex(3), &Command::Stamp { stamp_us: 111 });
        assert_eq!(reader.key_status(group.id, &keys[1]), KeyStatus::None, "an older event may come in its place");
    }
}
