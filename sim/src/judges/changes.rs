//! Changes come once and in order: a follower gets each acknowledged batch at the place that its writer was told, or a gap that covers
//! the place; and no row that nobody wrote, whose write failed, or that a session has had applied before.

use std::collections::{BTreeMap, BTreeSet};

use stoa_client::{Change, ChangePosition};
use stoa_protocol::key::decode_key;
use stoa_protocol::{KeyType, KeyValue, LogIndex, PartitionId, RowBatch, RowOp, Value};

use crate::history::{History, Known, Write};
use crate::rows::{FEATURES, untyped, value_of};

/// The judge's name.
pub const JUDGE: &str = "changes come once and in order";

/// What writers were told, and what a follower was.
#[derive(Debug, Default)]
pub struct Followed {
    /// The numbers of the writes of each batch at each place.
    acknowledged: BTreeMap<(PartitionId, LogIndex), Vec<Vec<u64>>>,
    delivered: BTreeMap<(PartitionId, LogIndex), Vec<u64>>,
    /// Writes with their schema versions: a load that is run again under a newer one has another session.
    seen: BTreeSet<(u64, u32)>,
    /// The first and the last index of what need not come.
    excused: Vec<(PartitionId, LogIndex, LogIndex)>,
    reached: BTreeMap<PartitionId, LogIndex>,
    /// Where the follower began. Other partitions with lower numbers than one of these had left by then.
    began: Vec<PartitionId>,
    /// The partition of the last change of each key: those that take the place of others have higher numbers.
    homes: BTreeMap<i64, PartitionId>,
    /// Writes of loads that were run again where partitions split and merge.
    again: BTreeSet<u64>,
}

impl Followed {
    /// A writer was told where its batch is.
    pub fn acknowledge(&mut self, partition: PartitionId, index: LogIndex, numbers: &[u64]) {
        self.acknowledged.entry((partition, index)).or_default().push(numbers.to_vec());
    }

    /// The follower begins here.
    pub fn begin(&mut self, position: &ChangePosition) {
        self.excused.extend(position.ranges.iter().map(|range| (range.partition, LogIndex(0), range.index)));
        self.began = position.ranges.iter().map(|range| range.partition).collect();
    }

    /// These writes may come twice.
    pub fn may_repeat(&mut self, numbers: &[u64]) {
        self.again.extend(numbers);
    }

    /// Judges a change as it comes.
    pub fn judge(&mut self, history: &History, change: &Change) -> Option<String> {
        let (partition, first, last) = match change {
            Change::Batch { partition, batch } => (*partition, batch.index, batch.index),
            Change::Gap { partition, first, last } => (*partition, *first, *last),
        };
        if let Some(before) = self.reached.insert(partition, last).filter(|before| *before >= first) {
            return Some(format!("partition {partition}: {first} comes after {before}"));
        }
        let Change::Batch { batch, .. } = change else {
            self.excused.push((partition, first, last));
            return None;
        };
        for row in 0..batch.rows.rows() {
            let Some(write) = write_of(history, &batch.rows, row) else {
                return Some(format!("partition {partition}: nobody wrote row {row} of entry {first}"));
            };
            self.delivered.entry((partition, first)).or_default().push(write.number());
            if let Some(later) = self.homes.insert(write.key, partition).filter(|before| *before > partition) {
                return Some(format!(
                    "partition {partition}: entry {first} comes after a change of key {} in partition {later}",
                    write.key
                ));
            }
            // Without a session, what the network delivers twice is applied twice.
            if !self.seen.insert((write.number(), batch.rows.schema_version()))
                && write.client.is_multiple_of(2)
                && !self.again.contains(&write.number())
            {
                return Some(format!("partition {partition}: entry {first} brings {write:?} again"));
            }
        }
        None
    }

    /// Whether a position is in the logs of the partitions that are in use, and behind all that these have acknowledged.
    pub fn is_covered_by(&self, position: &ChangePosition, in_use: &[PartitionId]) -> bool {
        let covers = |partition, index| position.ranges.iter().any(|of| of.partition == partition && of.index >= index);
        let mut of_those = self.acknowledged.keys().filter(|(partition, _)| in_use.contains(partition));
        position.ranges.iter().map(|of| &of.partition).eq(in_use)
            && of_those.all(|(partition, index)| covers(*partition, *index))
    }

    /// Judges the whole, once the follower is there.
    pub fn judge_end(&self, history: &History) -> Option<String> {
        for (place @ (partition, index), batches) in &self.acknowledged {
            let is_excused =
                || self.excused.iter().any(|(of, first, last)| of == partition && (first..=last).contains(&index));
            if !self.began.contains(partition) && self.began.iter().any(|began| began > partition) {
                continue;
            }
            let came = self.delivered.get(place);
            // Of a batch of an earlier call a writer is told the place alone.
            let has = |came: &[u64], batch: &[u64]| batch.is_empty() || came.windows(batch.len()).any(|of| of == batch);
            if !came.is_some_and(|came| batches.iter().all(|batch| has(came, batch))) && !is_excused() {
                return Some(format!("partition {partition}: {batches:?} were written at {index}, and {came:?} came"));
            }
        }
        let failed =
            self.seen.iter().filter_map(|(number, _)| history.write(*number)).find(|of| of.known == Known::Failed);
        failed.map(|write| format!("{write:?} came, and its writer was told that it had failed"))
    }
}

/// The write that a row is, value for value.
fn write_of<'h>(history: &'h History, rows: &RowBatch, row: usize) -> Option<&'h Write> {
    let [KeyValue::Int(key)] = decode_key(&[KeyType::Int64], rows.key(row)).ok()?[..] else { return None };
    let has_values = |write: &Write| {
        (0..FEATURES.len()).all(|feature| {
            let column = rows.columns().iter().position(|column| usize::from(column.feature) == feature);
            let value = |at: usize| {
                rows.value(at, row).map_or(Ok(Value::Null), |bytes| Value::decode(rows.columns()[at].ty, bytes))
            };
            column.and_then(|at| value(at).ok()).map(untyped)
                == write.gives(feature).then(|| value_of(write.number(), feature))
        })
    };
    // Rows of loads have sequences of their own.
    let of_its_time = history.of(key).filter(|write| write.event.0 == rows.event_time(row));
    let write = of_its_time.max_by_key(|write| write.number() == rows.sequence(row))?;
    (if rows.op(row) == RowOp::Delete { write.deletes() } else { has_values(write) }).then_some(write)
}
