//! Reads one page of a scan over a feature group's rows. A page is read between two commands, and pins no memory.

use std::collections::BTreeSet;

use stoa_protocol::FeatureGroupId;
use stoa_protocol::codec::put_bytes;
use stoa_protocol::stored_rows::{RowHeader, RowLayout, StoredRows};

use super::live::LiveRows;
use super::rows::SortedRows;
use crate::format::chunk::ChunkLayout;
use crate::format::chunk_writer::ChunkWriter;
use crate::format::error::RestoreError;
use crate::index::index_hash;
use crate::layout::row::RowBuffer;
use crate::partition::Partition;
use crate::table::dirty_rows::ChangeSet;

/// A page ends after this many bytes or examined rows, which is under a millisecond of work.
const PAGE_BYTES: usize = 256 << 10;
const PAGE_ROWS: usize = 2_048;

/// The result of [`Partition::scan`].
#[derive(Debug)]
pub struct Scanned {
    /// The rows and tombstones, including the values of dropped features.
    pub rows: StoredRows,
    /// The key to continue after, or `None` at the end.
    pub bookmark: Option<Vec<u8>>,
}

/// The sort key of a row in a partition with this index seed.
#[inline]
pub fn scan_order(seed: u64, key: &[u8]) -> (u64, &[u8]) {
    (index_hash(seed, key), key)
}

impl Partition {
    /// The next rows after a key in [`scan_order`] whose keys are `wanted`, or `None` if the group is unknown.
    ///
    /// # Errors
    /// The rows are still in the snapshot that the partition was loaded from, and it is damaged.
    pub fn scan(
        &self,
        group: FeatureGroupId,
        after: Option<&[u8]>,
        wanted: impl Fn(&[u8]) -> bool,
    ) -> Result<Option<Scanned>, RestoreError> {
        let Some(writer) = self.tables.get(&group) else { return Ok(None) };
        let after = after.map(|key| scan_order(self.ctx.seed, key));
        let first_hash = after.map_or(0, |(hash, _)| hash);
        let live = LiveRows::starting_at(writer, &self.ctx, first_hash, PAGE_ROWS);
        let mut rows = SortedRows::with_mapped(live, writer, &self.ctx);
        rows.skip_to(first_hash)?;

        let mut encoder = ChunkWriter::new(group, ChunkLayout::Ranges, 0);
        let (mut out, mut examined, mut bookmark) = (Vec::with_capacity(PAGE_BYTES + PAGE_BYTES / 8), 0, None);
        while bookmark.is_none() && rows.step(u64::MAX, &mut encoder)?.is_some() {
            encoder.take_row(|key, row| {
                // The scan resumes at the bookmark's hash. Skip the keys with that hash up to and including the
                // bookmark.
                if examined == 0 && Some(scan_order(self.ctx.seed, key)) <= after {
                    return;
                }
                examined += 1;
                if wanted(key) {
                    put_bytes(row, &mut out);
                }
                bookmark = (examined == PAGE_ROWS || out.len() >= PAGE_BYTES).then(|| key.to_vec());
            });
        }
        let layout = RowLayout::new(&writer.table.definition, writer.implicit_times.known_features);
        Ok(Some(Scanned { rows: StoredRows::new(layout, out.into()).expect("each row has its length"), bookmark }))
    }

    /// As [`Self::scan`], but for the given keys, which it finds through the index.
    ///
    /// # Errors
    /// As for [`Self::scan`].
    pub fn look_up<'k>(
        &self,
        group: FeatureGroupId,
        after: Option<&[u8]>,
        keys: impl Iterator<Item = &'k [u8]>,
    ) -> Result<Option<Scanned>, RestoreError> {
        let Some(writer) = self.tables.get(&group) else { return Ok(None) };
        let (seed, arena) = (self.ctx.seed, self.ctx.arena.shared());
        let after = after.map(|key| scan_order(seed, key));
        let keys = BTreeSet::from_iter(keys.map(|key| scan_order(seed, key)).filter(|order| Some(*order) > after));

        let mut encoder = ChunkWriter::new(group, ChunkLayout::Ranges, 0);
        let (mut out, mut version, mut bookmark) = (Vec::new(), RowBuffer::default(), None);
        for (hash, key) in keys {
            if let Some(found) = writer.index.find(hash, |row| writer.table.is_key(row, key, arena)) {
                writer.table.load(found.row, &mut version);
                encoder.put((hash, key), &writer.table.plan, &version, |value, out| arena.read(value, out));
                encoder.take_row(|_, row| put_bytes(row, &mut out));
            } else if writer.hydration.is_some() {
                // The key is not in memory, but may be among the rows that are not loaded from the snapshot yet.
                let no_live_rows = LiveRows::changed(writer, &self.ctx, ChangeSet::default());
                let mut mapped = SortedRows::with_mapped(no_live_rows, writer, &self.ctx);
                mapped.skip_to(hash)?;
                while mapped.step(hash, &mut encoder)?.is_some() {
                    encoder.take_row(|found, row| (found == key).then(|| put_bytes(row, &mut out)));
                }
            }
            if out.len() >= PAGE_BYTES {
                bookmark = Some(key.to_vec());
                break;
            }
        }
        let layout = RowLayout::new(&writer.table.definition, writer.implicit_times.known_features);
        Ok(Some(Scanned { rows: StoredRows::new(layout, out.into()).expect("each row has its length"), bookmark }))
    }

    /// Visits a page of keys from an index hash on, each with its newest event time and its row, unless that is a
    /// tombstone. Returns the hash to continue from, which unlike a bookmark reveals no key.
    ///
    /// # Errors
    /// As for [`Self::scan`].
    pub fn scan_keys(
        &self,
        group: FeatureGroupId,
        first_hash: u64,
        mut visit: impl FnMut(&[u8], i64, Option<(&[u8], &RowLayout)>),
    ) -> Result<Option<u64>, RestoreError> {
        let Some(writer) = self.tables.get(&group) else { return Ok(None) };
        // Take more rows than fit in a page, or the end of the page would look like the end of the partition.
        let live = LiveRows::starting_at(writer, &self.ctx, first_hash, 2 * PAGE_ROWS);
        let mut rows = SortedRows::with_mapped(live, writer, &self.ctx);
        rows.skip_to(first_hash)?;

        let mut encoder = ChunkWriter::new(group, ChunkLayout::Ranges, 0);
        let layout = RowLayout::new(&writer.table.definition, writer.implicit_times.known_features);
        let (mut examined, mut bytes, mut last, mut next) = (0, 0, None, None);
        while next.is_none() && rows.step(u64::MAX, &mut encoder)?.is_some() {
            encoder.take_row(|key, row| {
                let hash = Some(index_hash(self.ctx.seed, key));
                if (examined >= PAGE_ROWS || bytes >= PAGE_BYTES) && hash != last {
                    next = hash;
                    return;
                }
                (examined, bytes, last) = (examined + 1, bytes + row.len(), hash);
                let header = RowHeader::parse(row).expect("it was encoded above");
                visit(key, header.event.0, header.deleted_us.is_none().then_some((row, &layout)));
            });
        }
        Ok(next)
    }
}

#[cfg(test)]
mod tests {
    use stoa_protocol::key::encode_number;
    use stoa_protocol::message::SessionSequence;
    use stoa_protocol::{FeatureGroup, FeatureType, KeyType, LogIndex, RowBatch, RowBatchBuilder, Value};

    use super::*;
    use crate::{Command, Outcome, StoreOptions};

    fn partition_and_batch(rows: i64) -> (Partition, RowBatch) {
        let group = FeatureGroup::simple(1, "g", &[("id", KeyType::Int64)], &[("x", FeatureType::Int64)]);
        let (mut partition, mut batch) =
            (Partition::new(StoreOptions::default()).0, RowBatchBuilder::new(&group, &[0]));
        partition.apply(LogIndex(1), &Command::Define(group));
        for id in 0..rows {
            batch.upsert(&encode_number(KeyType::Int64, id).unwrap(), id, 0, &[Value::Int(id)]).unwrap();
        }
        (partition, batch.finish().unwrap())
    }

    fn event_times(partition: &Partition) -> Vec<i64> {
        let (mut times, mut next) = (Vec::new(), Some(0));
        while let Some(from) = next {
            next = partition.scan_keys(FeatureGroupId(1), from, |_, event_us, _| times.push(event_us)).unwrap();
        }
        times.sort_unstable();
        times
    }

    #[test]
    fn a_scan_of_keys_visits_each_once() {
        let (mut partition, batch) = partition_and_batch(5 * PAGE_ROWS as i64);
        partition.apply(LogIndex(2), &Command::Write { stamp_us: 0, step: None, batch });
        assert_eq!(event_times(&partition), Vec::from_iter(0..5 * PAGE_ROWS as i64));
    }

    #[test]
    fn a_session_recognizes_a_batch_whichever_rows_an_erasure_has_dropped() {
        let (mut partition, batch) = partition_and_batch(3);
        let step = |sequence| Some(SessionSequence { session: 9, sequence });
        let commands = [
            (Command::rewritten(0, step(1), &batch, batch.select(&[]), None), (0, false)),
            (Command::Write { stamp_us: 0, step: step(1), batch: batch.clone() }, (0, true)),
            (Command::rewritten(0, step(2), &batch, batch.select(&[0, 2]), None), (2, false)),
            (Command::rewritten(0, step(2), &batch, batch.select(&[0]), None), (0, true)),
        ];
        for (index, (command, expected)) in (2..).zip(commands) {
            let outcome = partition.apply(LogIndex(index), &Command::decode(&command.encode()).unwrap());
            let Outcome::Wrote(answer) = outcome else { panic!("{outcome:?}") };
            assert_eq!((answer.applied, answer.repeated), expected);
        }
        assert_eq!(event_times(&partition), [0, 2]);
    }
}
