//! A change stream delivers changes once and in order. A consumer gets each acknowledged batch at the log index that
//! its writer was told, or a gap that covers the index. It never gets a row that nobody wrote, whose write failed, or
//! that is a duplicate within a writer session.

use std::collections::{BTreeMap, BTreeSet};

use stoa_client::{Change, ChangePosition};
use stoa_protocol::key::decode_key;
use stoa_protocol::{KeyType, KeyValue, LogIndex, PartitionId, RowBatch, RowOp, Value};

use crate::model::history::{History, Write, WriteStatus};
use crate::model::rows::{FEATURES, untyped, value_of};

/// The checker's name.
pub const CHECKER: &str = "changes come once and in order";

/// Compares the acknowledgements of writers with what a consumer receives.
#[derive(Debug, Default)]
pub struct ChangeStream {
    /// The write numbers of each acknowledged batch, by log position.
    acknowledged: BTreeMap<(PartitionId, LogIndex), Vec<Vec<u64>>>,
    delivered: BTreeMap<(PartitionId, LogIndex), Vec<u64>>,
    /// Delivered writes with their schema versions. A load that is rerun under a newer schema uses another session, so
    /// its rows may repeat.
    seen: BTreeSet<(u64, u32)>,
    /// Inclusive index ranges that need not be delivered: gaps, and everything before the consumer's start.
    optional_ranges: Vec<(PartitionId, LogIndex, LogIndex)>,
    reached: BTreeMap<PartitionId, LogIndex>,
    /// The partitions in which the consumer started. Any other partition with a lower ID than one of these was already
    /// gone.
    first_partitions: Vec<PartitionId>,
    /// The partition of each key's last change. The successors of a partition have higher IDs.
    last_partitions: BTreeMap<i64, PartitionId>,
    /// Writes that may be delivered twice: those of loads that were rerun while partitions split and merge.
    may_repeat: BTreeSet<u64>,
}

impl ChangeStream {
    /// Records the log position that a writer was told for a batch.
    pub fn acknowledge(&mut self, partition: PartitionId, index: LogIndex, numbers: &[u64]) {
        self.acknowledged.entry((partition, index)).or_default().push(numbers.to_vec());
    }

    /// Records the position at which the consumer starts.
    pub fn begin(&mut self, position: &ChangePosition) {
        self.optional_ranges.extend(position.ranges.iter().map(|range| (range.partition, LogIndex(0), range.index)));
        self.first_partitions = position.ranges.iter().map(|range| range.partition).collect();
    }

    /// Allows these writes to be delivered twice.
    pub fn may_repeat(&mut self, numbers: &[u64]) {
        self.may_repeat.extend(numbers);
    }

    /// Checks a change that the consumer has just received.
    pub fn check(&mut self, history: &History, change: &Change) -> Option<String> {
        let (partition, first, last) = match change {
            Change::Batch { partition, batch } => (*partition, batch.index, batch.index),
            Change::Gap { partition, first, last } => (*partition, *first, *last),
        };
        if let Some(before) = self.reached.insert(partition, last).filter(|before| *before >= first) {
            return Some(format!("partition {partition}: {first} comes after {before}"));
        }
        let Change::Batch { batch, .. } = change else {
            self.optional_ranges.push((partition, first, last));
            return None;
        };
        for row in 0..batch.rows.rows() {
            let Some(write) = write_of(history, &batch.rows, row) else {
                return Some(format!("partition {partition}: nobody wrote row {row} of entry {first}"));
            };
            self.delivered.entry((partition, first)).or_default().push(write.number());
            if let Some(later) = self.last_partitions.insert(write.key, partition).filter(|before| *before > partition)
            {
                return Some(format!(
                    "partition {partition}: entry {first} comes after a change of key {} in partition {later}",
                    write.key
                ));
            }
            // Only clients with even IDs use sessions. Without one, a request that arrives twice is applied twice.
            if !self.seen.insert((write.number(), batch.rows.schema_version()))
                && write.client.is_multiple_of(2)
                && !self.may_repeat.contains(&write.number())
            {
                return Some(format!("partition {partition}: entry {first} brings {write:?} again"));
            }
        }
        None
    }

    /// Whether `position` refers to exactly the partitions in use, and is past all their acknowledged batches.
    pub fn is_covered_by(&self, position: &ChangePosition, in_use: &[PartitionId]) -> bool {
        let covers =
            |partition, index| position.ranges.iter().any(|range| range.partition == partition && range.index >= index);
        let mut relevant = self.acknowledged.keys().filter(|(partition, _)| in_use.contains(partition));
        position.ranges.iter().map(|range| &range.partition).eq(in_use)
            && relevant.all(|(partition, index)| covers(*partition, *index))
    }

    /// Checks the complete stream, once the consumer has caught up.
    pub fn check_end(&self, history: &History) -> Option<String> {
        for (place @ (partition, index), batches) in &self.acknowledged {
            let is_optional = || {
                self.optional_ranges.iter().any(|(optional_partition, first, last)| {
                    optional_partition == partition && (first..=last).contains(&index)
                })
            };
            if !self.first_partitions.contains(partition) && self.first_partitions.iter().any(|began| began > partition)
            {
                continue;
            }
            let received = self.delivered.get(place);
            // For a batch from an earlier call, the writer is told only the position, so its list of writes is empty.
            let has = |received: &[u64], batch: &[u64]| {
                batch.is_empty() || received.windows(batch.len()).any(|window| window == batch)
            };
            if !received.is_some_and(|received| batches.iter().all(|batch| has(received, batch))) && !is_optional() {
                return Some(format!(
                    "partition {partition}: {batches:?} were written at {index}, and {received:?} came"
                ));
            }
        }
        let failed = self
            .seen
            .iter()
            .filter_map(|(number, _)| history.write(*number))
            .find(|write| write.status == WriteStatus::Failed);
        failed.map(|write| format!("{write:?} came, and its writer was told that it had failed"))
    }
}

/// The write that exactly matches a delivered row.
fn write_of<'h>(history: &'h History, rows: &RowBatch, row: usize) -> Option<&'h Write> {
    let [KeyValue::Int(key)] = decode_key(&[KeyType::Int64], rows.key(row)).ok()?[..] else { return None };
    let has_values = |write: &Write| {
        (0..FEATURES.len()).all(|feature| {
            let column = rows.columns().iter().position(|column| usize::from(column.feature) == feature);
            let value = |at: usize| {
                rows.value(at, row).map_or(Ok(Value::Null), |bytes| Value::decode(rows.columns()[at].ty, bytes))
            };
            column.and_then(|at| value(at).ok()).map(untyped)
                == write.sets(feature).then(|| value_of(write.number(), feature))
        })
    };
    // Loads assign their own sequences, so a matching sequence is only preferred.
    let at_event_time = history.writes_of(key).filter(|write| write.event.0 == rows.event_time(row));
    let write = at_event_time.max_by_key(|write| write.number() == rows.sequence(row))?;
    (if rows.op(row) == RowOp::Delete { write.deletes() } else { has_values(write) }).then_some(write)
}
