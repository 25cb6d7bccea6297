//! Several writes in one log entry.
//!
//! A change stream delivers at most one batch per log index, because a consumer's position is an index. The writes of a
//! pack therefore share one timestamp, and those of one feature group can be concatenated into a single batch.
//!
//! At most one write of a pack belongs to a writer session, so that a log entry starts at most one session. A partition
//! remembers a limited number of sessions, and a retried bulk load concludes from the number of new log entries that
//! its own cannot have been evicted (`connectors/load/src/eviction.rs`). If that were wrong, the load would count
//! events twice.

use bytes::Bytes;
use stoa_protocol::limits::BATCH_ROWS_MAX;
use stoa_protocol::{DecodeError, Reader, RowBatch, Wire};

use super::{Command, KIND_PACKED};

/// Writes that are applied in order at one log index, each with its own outcome. The limits are part of the log format.
#[derive(Debug, Clone, Default)]
pub struct Pack {
    writes: Vec<Command>,
}

impl Pack {
    /// A replica records the rejected writes of an entry in a 64-bit mask.
    pub const WRITES_MAX: usize = u64::BITS as usize;
    /// At this size the rows cost far more than the Raft round, and take a few milliseconds to apply.
    pub const BYTES_MAX: usize = 256 << 10;

    /// The writes, in order.
    pub fn writes(&self) -> &[Command] {
        &self.writes
    }

    /// Whether a command is a write that leaves room for another of its size.
    pub fn is_candidate(command: &Command) -> bool {
        Self::default().accepts(command) && bytes_of(command) <= Self::BYTES_MAX / 2
    }

    /// Whether a command can be added.
    pub fn accepts(&self, command: &Command) -> bool {
        let all = || self.writes.iter().chain([command]);
        let batches = || all().flat_map(Command::batches);
        let first_of_group = |batch: &RowBatch| batches().find(|first| first.group() == batch.group());
        matches!(command, Command::Write { .. } | Command::WriteRemainder { .. } | Command::WriteCopied { .. })
            && self.writes.len() < Self::WRITES_MAX
            && !(has_session(command) && self.writes.iter().any(has_session))
            && all().map(bytes_of).sum::<usize>() <= Self::BYTES_MAX
            && batches().map(RowBatch::rows).sum::<usize>() <= BATCH_ROWS_MAX
            && command.batches().all(|batch| first_of_group(batch).is_none_or(|first| have_same_columns(first, batch)))
    }

    /// Adds a write that the pack [accepts](Self::accepts).
    pub fn push(&mut self, write: Command) {
        debug_assert!(self.accepts(&write));
        self.writes.push(write);
    }

    /// Removes the write at a position.
    pub fn remove(&mut self, position: usize) {
        self.writes.remove(position);
    }

    /// The command to log, in which all writes have the latest of their timestamps. A single write is not wrapped.
    pub fn finish(mut self) -> Command {
        let latest_us = self.writes.iter().filter_map(Command::write_stamp_us).max().unwrap_or(i64::MIN);
        for write in &mut self.writes {
            if let Command::Write { stamp_us, .. }
            | Command::WriteRemainder { stamp_us, .. }
            | Command::WriteCopied { stamp_us, .. } = write
            {
                *stamp_us = latest_us;
            }
        }
        if self.writes.len() == 1 { self.writes.remove(0) } else { Command::Packed(self) }
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        out.reserve_exact(self.writes.iter().map(Command::write_bytes).sum());
        (self.writes.len() as u64).put(out);
        for write in &self.writes {
            0u64.put(out);
            let start = out.len();
            write.put(out);
            let length = (out.len() - start) as u64;
            out[start - 8..start].copy_from_slice(&length.to_le_bytes());
        }
    }

    /// `input` reads from `entry`, whose bytes the batches share.
    pub(crate) fn decode(mut input: Reader<'_>, entry: &Bytes) -> Result<Self, DecodeError> {
        let mut pack = Self::default();
        for position in 0..u64::get(&mut input)? {
            let invalid = || DecodeError::invalid("a packed command", position, "a write that fits the earlier ones");
            let length = usize::try_from(u64::get(&mut input)?).map_err(|_| invalid())?;
            let bytes = entry.slice_ref(input.take(length, "a packed command")?);
            // Checked before decoding, to bound the recursion.
            if bytes.get(1) == Some(&KIND_PACKED) {
                return Err(invalid());
            }
            let write = Command::decode(&bytes)?;
            if !pack.accepts(&write)
                || pack.writes.first().is_some_and(|first| first.write_stamp_us() != write.write_stamp_us())
            {
                return Err(invalid());
            }
            pack.writes.push(write);
        }
        input.finish().map(|()| pack)
    }
}

fn has_session(write: &Command) -> bool {
    matches!(
        write,
        Command::Write { step: Some(_), .. }
            | Command::WriteRemainder { step: Some(_), .. }
            | Command::WriteCopied { step: Some(_), .. }
    )
}

fn bytes_of(write: &Command) -> usize {
    write.batches().map(|batch| batch.bytes().len()).sum()
}

fn have_same_columns(one: &RowBatch, other: &RowBatch) -> bool {
    let [columns, other_columns] =
        [one, other].map(|batch| batch.columns().iter().map(|column| (column.feature, column.ty)));
    one.schema_version() == other.schema_version() && columns.eq(other_columns)
}

#[cfg(test)]
mod tests {
    use stoa_protocol::message::SessionSequence;
    use stoa_protocol::{FeatureGroup, FeatureType, KeyType, LogIndex, RowBatchBuilder, Value};

    use super::*;
    use crate::{Outcome, Partition, StoreOptions};

    fn group(id: u64) -> FeatureGroup {
        FeatureGroup::simple(
            id,
            "g",
            &[("id", KeyType::Bool)],
            &[("a", FeatureType::Binary), ("b", FeatureType::Binary)],
        )
    }

    fn batch(group: &FeatureGroup, feature: u16, event_us: i64, bytes: usize) -> RowBatch {
        let mut batch = RowBatchBuilder::new(group, &[feature]);
        batch.upsert(&[0x10, 1], event_us, 0, &[Value::Binary(vec![7; bytes])]).unwrap();
        batch.finish().unwrap()
    }

    fn write(stamp_us: i64, batch: RowBatch) -> Command {
        Command::Write { stamp_us, step: None, batch }
    }

    #[test]
    fn packed_writes_have_the_outcomes_and_rows_of_separate_entries() {
        let step = |session, sequence, batch| Command::Write {
            stamp_us: 1,
            step: Some(SessionSequence { session, sequence }),
            batch,
        };
        let row = |id, event_us, bytes| batch(&group(id), 0, event_us, bytes);
        let writes = vec![
            write(1, row(1, 5, 1)),
            step(2, 1, row(1, 5, 2)),
            write(1, row(1, 4, 4)),
            write(7, row(2, 5, 5)),
            write(3, row(3, 5, 6)),
            Command::rewritten(2, None, &row(1, 9, 7), None, None),
        ];
        let [mut packed, mut separate] = [(); 2].map(|()| {
            let (mut partition, _) = Partition::new(StoreOptions::default());
            (1..=2).for_each(|id| _ = partition.apply(LogIndex(id), &Command::Define(group(id))));
            partition
        });
        let expected = (3..).zip(&writes).map(|(index, write)| {
            let mut outcome = separate.apply(LogIndex(index), write);
            if let Outcome::Wrote(answer) = &mut outcome {
                answer.index = LogIndex(3);
            }
            outcome
        });
        let expected = Outcome::Packed(expected.collect());
        assert_eq!(packed.apply(LogIndex(3), &Command::decode(&Pack { writes }.finish().encode()).unwrap()), expected);
        assert_eq!((packed.digest().groups, packed.time_us()), (separate.digest().groups, 7));
        packed.check();

        let chunks = packed.snapshot().filter_map(|part| part.unwrap().into_chunk());
        let (restored, _) = Partition::restore(StoreOptions::default(), chunks).unwrap();
        assert_eq!(restored.digest(), packed.digest());
    }

    #[test]
    fn writes_that_cannot_be_streamed_as_one_batch_are_neither_packed_nor_decoded() {
        let first = write(1, batch(&group(1), 0, 1, 1));
        let pack = Pack { writes: vec![first.clone()] };
        let decodes =
            |next| Command::decode(&Command::Packed(Pack { writes: vec![first.clone(), next] }).encode()).is_ok();
        for (next, fits) in [
            (write(1, batch(&group(1), 0, 2, 9)), true),
            (write(1, batch(&group(2), 1, 1, 1)), true),
            (write(1, batch(&group(1), 1, 1, 1)), false),
            (write(1, batch(&FeatureGroup { schema_version: 9, ..group(1) }, 0, 1, 1)), false),
            (first.clone().by_row(), false),
            (Command::Stamp { stamp_us: 1 }, false),
            (Command::Packed(pack.clone()), false),
        ] {
            assert_eq!((pack.accepts(&next), decodes(next.clone())), (fits, fits), "{next:?}");
        }
        assert!(!decodes(write(2, batch(&group(1), 0, 1, 1))));
    }

    #[test]
    fn a_pack_has_at_most_one_batch_of_a_writer_session() {
        let (rows, step) = (batch(&group(1), 0, 1, 1), |session, sequence| Some(SessionSequence { session, sequence }));
        let pack = Pack { writes: vec![Command::Write { stamp_us: 1, step: step(1, 1), batch: rows.clone() }] };
        for step in [None, step(1, 2), step(2, 1)] {
            assert_eq!(pack.accepts(&Command::Write { stamp_us: 1, step, batch: rows.clone() }), step.is_none());
            assert_eq!(pack.accepts(&Command::rewritten(1, step, &rows, None, None)), step.is_none());
        }
    }

    #[test]
    fn a_pack_is_limited_by_count_and_size() {
        for (bytes, count) in [(1, Pack::WRITES_MAX), (Pack::BYTES_MAX / 8, 7)] {
            let (mut pack, write) = (Pack::default(), write(1, batch(&group(1), 0, 1, bytes)));
            while pack.accepts(&write) {
                pack.push(write.clone());
            }
            assert_eq!(pack.writes().len(), count);
        }
    }
}
