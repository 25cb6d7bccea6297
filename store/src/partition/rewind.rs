//! Sets the partition time back after a clock that was ahead has advanced it too far.

use stoa_protocol::stored_rows::{RowLayout, StoredRow, StoredRows};
use stoa_protocol::{DecodeError, ErrorBody, ErrorCode, LogIndex};

use super::Partition;
use super::restore::Existing;
use crate::format::chunk::ChunkLayout;
use crate::format::chunk_writer::ChunkWriter;
use crate::index::index_hash;
use crate::layout::row::RowBuffer;
use crate::table::writer::TableWriter;

/// Rows that are rewritten at once, which bounds the extra memory.
const ROWS_AT_ONCE: usize = 1_024;

impl Partition {
    /// Sets partition time back to `time_us`. Later times in rows and tombstones become `time_us` too, or they would
    /// supersede every new write. Event times that writers supplied for values are kept if they are at most
    /// `future_us_max` after `time_us`.
    pub(super) fn rewind(&mut self, index: LogIndex, time_us: i64, future_us_max: i64) -> Result<(), ErrorBody> {
        if self.repartition.source_of.is_some() || self.repartition.sealed.is_some() {
            return Err(ErrorBody::new(ErrorCode::NotReady, "the partition is being split or merged"));
        }
        self.time_us = self.time_us.min(time_us);
        for id in Vec::from_iter(self.tables.keys().copied()) {
            let has_event_times = self.tables[&id].table.definition.event_time.is_some();
            let latest_us = time_us.saturating_add(if has_event_times { future_us_max } else { 0 });
            for rows in self.tables[&id].rows_after(time_us).chunks(ROWS_AT_ONCE) {
                let rows = self.redated(&self.tables[&id], rows, [time_us, latest_us])?;
                self.restore_rows(index, id, &rows, Existing::Replace)?;
                self.reclaim();
            }
            let latest = &mut self.tables.get_mut(&id).expect("it was listed above").latest;
            latest.event_us = latest.event_us.map(|us| if us > latest_us { time_us } else { us });
        }
        Ok(())
    }

    fn redated(
        &self,
        writer: &TableWriter,
        rows: &[u32],
        [time_us, latest_us]: [i64; 2],
    ) -> Result<StoredRows, DecodeError> {
        let (table, arena) = (&writer.table, self.ctx.arena.shared());
        let layout = RowLayout::new(&table.definition, writer.implicit_times.known_features);
        let mut encoder = ChunkWriter::new(table.definition.id, ChunkLayout::Ranges, 0);
        let (mut version, mut out) = (RowBuffer::default(), Vec::new());
        for &row in rows {
            table.load(row, &mut version);
            table.with_key(row, arena, |key| {
                let hash = index_hash(self.ctx.seed, key);
                encoder.put((hash, key), &table.plan, &version, |value, out| arena.read(value, out));
            });
            let redate = |_: &[u8], bytes: &[u8]| -> Result<(), DecodeError> {
                let mut row = StoredRow::decode(bytes, &layout)?;
                // A delete logged after `time_us` usually got its event time from the wrong clock, so it is reset.
                let keeps_future = latest_us > time_us && row.deleted_us <= Some(time_us);
                let events = row.values.iter_mut().filter_map(|value| value.event.as_mut()).chain([&mut row.event]);
                let too_late = events.filter(|event| !keeps_future || event.0 > latest_us);
                too_late.for_each(|event| *event = (*event).min((time_us, 0)));
                if keeps_future {
                    row.event = row.values.iter().filter_map(|value| value.event).fold(row.event, Ord::max);
                }
                row.deleted_us = row.deleted_us.min(Some(time_us));
                row.encode(&layout, &mut out);
                Ok(())
            };
            encoder.take_row(redate).transpose()?;
        }
        StoredRows::new(layout, out.into())
    }
}

#[cfg(test)]
mod tests {
    use stoa_protocol::key::encode_number;
    use stoa_protocol::{FeatureGroup, FeatureType, KeyType, OnExpired, RowBatchBuilder, Ttl, Value};

    use super::*;
    use crate::{Command, Outcome, StoreOptions, Sweep};

    const ROWS: i64 = 3 * ROWS_AT_ONCE as i64;

    fn group() -> FeatureGroup {
        FeatureGroup::simple(1, "g", &[("id", KeyType::Int64)], &["x", "y"].map(|name| (name, FeatureType::Int64)))
    }

    fn apply(partition: &mut Partition, command: Command) -> Outcome {
        partition.apply(LogIndex(partition.applied().0 + 1), &Command::decode(&command.encode()).unwrap())
    }

    /// Writes one feature of the odd keys, and deletes the even ones. Returns how many changed.
    fn write(partition: &mut Partition, feature: u16, stamp_us: i64) -> i64 {
        let mut batch = RowBatchBuilder::new(&group(), &[feature]);
        let key = |id| encode_number(KeyType::Int64, id).unwrap();
        for id in (0..ROWS).step_by(2) {
            batch.delete(&key(id), stamp_us, 0);
            batch.upsert(&key(id + 1), stamp_us, 0, &[Value::Int(id)]).unwrap();
        }
        match apply(partition, Command::Write { stamp_us, step: None, batch: batch.finish().unwrap() }) {
            Outcome::Wrote(answer) => answer.applied.into(),
            other => panic!("{other:?}"),
        }
    }

    fn written_at(times_us: [i64; 2]) -> Partition {
        let mut partition = Partition::new(StoreOptions::default()).0;
        apply(&mut partition, Command::Define(group()));
        (0..).zip(times_us).for_each(|(feature, time_us)| assert_eq!(write(&mut partition, feature, time_us), ROWS));
        partition
    }

    #[test]
    fn a_rewind_gives_the_same_state_as_writes_at_the_correct_time() {
        let warm = written_at([10, 9_000]);
        let chunks = Vec::from_iter(warm.snapshot().filter_map(|part| part.unwrap().into_chunk()));
        for mut partition in [warm, Partition::restore(StoreOptions::default(), chunks).unwrap().0] {
            assert_eq!(apply(&mut partition, Command::Rewind { stamp_us: 20 }), Outcome::Noop);
            partition.check();
            assert_eq!(partition.digest(), written_at([10, 20]).digest());
            assert_eq!(write(&mut partition, 1, 21), ROWS);
        }
    }

    #[test]
    fn a_sweep_that_a_shorter_ttl_has_overtaken_removes_nothing() {
        let (mut partition, ttl) = (written_at([1, 2]), Ttl { after_us: 1_000_000, on_expired: OnExpired::Expire });
        apply(&mut partition, Command::Define(FeatureGroup { ttl: Some(ttl), schema_version: 2, ..group() }));
        let sweep = Sweep { stamp_us: 1 << 60, group: group().id, first_hash: 0, last_hash: u64::MAX, rows_max: 7 };
        let outcomes =
            [1, 2].map(|schema_version| apply(&mut partition, Command::GuardedSweep { sweep, schema_version }));
        assert_eq!(outcomes, [Outcome::Swept(0), Outcome::Swept(7)]);
    }
}
