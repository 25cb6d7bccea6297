//! The queues of a buffered writer, as a state machine.
//!
//! A queue has one request in flight, and keeps its rows until they are acknowledged. Every request therefore starts at
//! or before the first unwritten event of each of its keys, whatever became of earlier attempts.
//!
//! A *submission* is one call of [`Queues::submit`], numbered from 1. A *part* is the rows of one submitted batch that
//! belong to one partition.

use std::collections::{BTreeMap, VecDeque};

use stoa_protocol::limits::BATCH_ROWS_MAX;
use stoa_protocol::scan::key_hasher;
use stoa_protocol::{FeatureGroup, PartitionId, RowBatch};

use super::BufferStatus;
use crate::cluster::write_queues::PARTITION_REQUESTS_MAX;
use crate::error::WriteError;

/// Batches are combined up to this size. Larger requests are hardly cheaper, and each is copied while it is sent.
pub(crate) const REQUEST_BYTES_MAX: usize = 256 << 10;
/// The most requests in flight. A partition can have several, because rows whose order does not matter have one queue
/// per set of features.
const REQUESTS_MAX: usize = 256;
/// The approximate memory of a batch beyond its encoding, and that of each column.
const BATCH_OVERHEAD_BYTES: usize = 256;
const COLUMN_OVERHEAD_BYTES: usize = 64;

/// The partition and, if the order of rows does not matter, their features.
type QueueId = (PartitionId, Vec<u16>);
type KeyHasher = Box<dyn Fn(&[u8]) -> u64 + Send>;

pub(crate) struct Queues {
    hash_of: KeyHasher,
    is_ordered: bool,
    /// Each partition with its first hash, ascending.
    partitions: Vec<(u64, PartitionId)>,
    /// Counts the changes of `partitions`.
    epoch: u64,
    /// No queue in this map is empty.
    queues: BTreeMap<QueueId, Queue>,
    /// The number of queued parts of each unfinished submission.
    unfinished: BTreeMap<u64, usize>,
    submissions: u64,
    bytes: usize,
    skipped: u64,
}

#[derive(Default)]
struct Queue {
    /// Each part with the number of its submission.
    parts: VecDeque<(u64, RowBatch)>,
    /// How many of the parts are in flight.
    sent: usize,
    failures: u32,
    error: Option<WriteError>,
}

pub(crate) struct Request {
    pub batch: RowBatch,
    /// The number of consecutive failed attempts before this one.
    pub failures: u32,
    queue: QueueId,
    epoch: u64,
}

impl Request {
    pub fn partition(&self) -> PartitionId {
        self.queue.0
    }
}

impl Queues {
    pub fn new(group: &FeatureGroup) -> Self {
        let (hash_of, is_ordered) = (Box::new(key_hasher(&group.entity)), group.has_aggregates());
        let (partitions, queues, unfinished) = Default::default();
        Self { hash_of, is_ordered, partitions, epoch: 0, queues, unfinished, submissions: 0, bytes: 0, skipped: 0 }
    }

    /// Gives each partition a single queue, whatever the features of its rows.
    pub fn ordered(self) -> Self {
        Self { is_ordered: true, ..self }
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn partitions(&self) -> &[(u64, PartitionId)] {
        &self.partitions
    }

    pub fn partition_of(&self, key: &[u8]) -> PartitionId {
        self.partitions[self.partition_index(key)].1
    }

    pub fn has_rows(&self, partition: PartitionId) -> bool {
        self.queues.range((partition, Vec::new())..).next().is_some_and(|(id, _)| id.0 == partition)
    }

    pub fn status(&self) -> BufferStatus {
        BufferStatus {
            acknowledged: self.unfinished.keys().next().map_or(self.submissions, |first| first - 1),
            bytes: self.bytes,
            skipped: self.skipped,
            error: self.queues.values().find_map(|queue| queue.error.clone()),
        }
    }

    /// Sets the partitions. After a change, all rows are queued again, and the requests in flight no longer count.
    pub fn route(&mut self, partitions: impl Iterator<Item = (u64, PartitionId)> + Clone) {
        if partitions.clone().eq(self.partitions.iter().copied()) {
            return;
        }
        (self.partitions, self.epoch, self.bytes) = (partitions.collect(), self.epoch + 1, 0);
        self.unfinished.clear();
        let mut parts = Vec::from_iter(std::mem::take(&mut self.queues).into_values().flat_map(|queue| queue.parts));
        // The sort is stable, so the events of each key keep their order.
        parts.sort_by_key(|(submission, _)| *submission);
        parts.into_iter().for_each(|(submission, batch)| self.push(submission, &batch));
    }

    pub fn submit(&mut self, batches: &[RowBatch]) -> u64 {
        self.submissions += 1;
        batches.iter().for_each(|batch| self.push(self.submissions, batch));
        self.submissions
    }

    /// The requests to send now, oldest rows first.
    pub fn start(&mut self) -> Vec<Request> {
        let (busy, mut idle): (Vec<_>, Vec<_>) = self.queues.iter_mut().partition(|(_, queue)| queue.sent > 0);
        let mut load = BTreeMap::<PartitionId, usize>::new();
        let mut admit =
            |partition| *load.entry(partition).and_modify(|n| *n += 1).or_insert(1) <= PARTITION_REQUESTS_MAX;
        busy.iter().for_each(|(id, _)| _ = admit(id.0));
        idle.sort_by_key(|(_, queue)| (queue.failures, queue.parts[0].0));
        let (chosen, epoch) = (idle.into_iter().filter(|(id, _)| admit(id.0)), self.epoch);
        chosen
            .take(REQUESTS_MAX - busy.len())
            .map(|(id, queue)| Request { batch: queue.send(), failures: queue.failures, queue: id.clone(), epoch })
            .collect()
    }

    /// Records the outcome of a request: the number of rows that the store skipped, or an error.
    pub fn finish(&mut self, request: &Request, result: Result<usize, WriteError>) {
        let Some(queue) = self.queues.get_mut(&request.queue).filter(|_| request.epoch == self.epoch) else {
            return;
        };
        let sent = std::mem::take(&mut queue.sent);
        let Ok(skipped) = result else {
            let error = result.err().map(|error| match (error, &queue.error) {
                // An earlier attempt may have been applied, for example before a check was added.
                (WriteError::Rejected(last), &Some(WriteError::OutcomeUnknown { waited, .. })) => {
                    WriteError::OutcomeUnknown { waited, last }
                }
                (error, _) => error,
            });
            (queue.failures, queue.error) = (queue.failures.saturating_add(1), error);
            return;
        };
        (queue.failures, queue.error) = (0, None);
        self.skipped += skipped as u64;
        let written = Vec::from_iter(queue.parts.drain(..sent));
        if queue.parts.is_empty() {
            self.queues.remove(&request.queue);
        }
        written.iter().for_each(|part| self.release(part));
    }

    /// Removes the rows that wait behind a finished request. They count as acknowledged.
    pub fn remove(&mut self, request: &Request) -> Vec<RowBatch> {
        let parts = self.queues.remove(&request.queue).unwrap_or_default().parts;
        parts.iter().for_each(|part| self.release(part));
        parts.into_iter().map(|(_, batch)| batch).collect()
    }

    fn release(&mut self, (submission, batch): &(u64, RowBatch)) {
        self.bytes -= memory(batch);
        let left = self.unfinished.get_mut(submission).expect("each queued part is counted");
        *left -= 1;
        if *left == 0 {
            self.unfinished.remove(submission);
        }
    }

    fn partition_index(&self, key: &[u8]) -> usize {
        let hash = (self.hash_of)(key);
        self.partitions.partition_point(|(first, _)| *first <= hash).saturating_sub(1)
    }

    fn push(&mut self, submission: u64, batch: &RowBatch) {
        let mut rows = vec![Vec::new(); self.partitions.len()];
        for row in 0..batch.rows() {
            rows[self.partition_index(batch.key(row))].push(row as u32);
        }
        let features = if self.is_ordered { Vec::new() } else { features(batch).collect() };
        for ((_, partition), rows) in self.partitions.iter().zip(rows).filter(|(_, rows)| !rows.is_empty()) {
            let part =
                if rows.len() == batch.rows() { batch.clone() } else { batch.select(&rows).expect("there are rows") };
            self.bytes += memory(&part);
            *self.unfinished.entry(submission).or_default() += 1;
            self.queues.entry((*partition, features.clone())).or_default().parts.push_back((submission, part));
        }
    }
}

impl Queue {
    /// Combines the first parts into one batch, and marks them as in flight.
    fn send(&mut self) -> RowBatch {
        let (batches, first) = (self.parts.iter().map(|(_, batch)| batch), &self.parts[0].1);
        let (mut rows, mut bytes) = (0, 0);
        let fits = |batch: &&RowBatch| {
            (rows, bytes) = (rows + batch.rows(), bytes + batch.bytes().len());
            let is_alike = batch.schema_version() == first.schema_version() && features(batch).eq(features(first));
            is_alike && rows <= BATCH_ROWS_MAX && bytes <= REQUEST_BYTES_MAX
        };
        self.sent = batches.clone().take_while(fits).count().max(1);
        if self.sent == 1 { first.clone() } else { RowBatch::concat(batches.take(self.sent)).expect("there are rows") }
    }
}

fn features(batch: &RowBatch) -> impl Iterator<Item = u16> {
    batch.columns().iter().map(|column| column.feature)
}

fn memory(batch: &RowBatch) -> usize {
    batch.bytes().len() + BATCH_OVERHEAD_BYTES + batch.columns().len() * COLUMN_OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use stoa_protocol::{FeatureType, KeyType, RowBatchBuilder, Value};

    use super::*;

    const KEYS: u64 = 8;

    fn group() -> FeatureGroup {
        FeatureGroup::simple(1, "g", &[("id", KeyType::Int64)], &[("a", FeatureType::Int64)])
    }

    fn queues() -> Queues {
        let mut queues = Queues { is_ordered: true, hash_of: Box::new(|key| key[7].into()), ..Queues::new(&group()) };
        route(&mut queues, 2);
        queues
    }

    fn route(queues: &mut Queues, count: u64) {
        queues.route((0..count).map(|at| (at * KEYS / count, PartitionId(at as _))));
    }

    /// One event for each key, whose sequence is the number of the submission.
    fn submit(queues: &mut Queues) {
        let (mut builder, number) = (RowBatchBuilder::new(&group(), &[0]), queues.submissions + 1);
        (0..KEYS).for_each(|key| builder.upsert(&key.to_be_bytes(), 0, number, &[Value::Int(0)]).unwrap());
        queues.submit(&[builder.finish().unwrap()]);
    }

    #[test]
    fn a_blocked_partition_holds_back_only_its_own_rows_and_the_acknowledgment() {
        let mut queues = queues();
        submit(&mut queues);
        let mut requests = queues.start();
        let blocked = requests.remove(0);
        for _ in 0..3 {
            queues.finish(&requests[0], Ok(0));
            submit(&mut queues);
            requests = queues.start();
            assert_eq!(Vec::from_iter(requests.iter().map(Request::partition)), [PartitionId(1)]);
            assert_eq!(queues.status().acknowledged, 0);
        }
        queues.finish(&blocked, Ok(0));
        assert_eq!((queues.status().acknowledged, queues.start()[0].batch.rows()), (1, 12));
    }

    proptest! {
        #[test]
        fn no_event_overtakes_another_through_failures_splits_and_merges(
            steps in prop::collection::vec((0..6, 0..60_usize), 0..80),
        ) {
            let (mut queues, mut in_flight, mut marks) = (queues(), Vec::<Request>::new(), [0; KEYS as usize]);
            for (step, choice) in steps.into_iter().chain([(5, 0); 400]) {
                match step {
                    0 | 1 => submit(&mut queues),
                    2 => route(&mut queues, 1 + choice as u64 % 4),
                    _ if in_flight.is_empty() => {}
                    // The request is lost, its response is lost, or it succeeds.
                    _ => {
                        let request = in_flight.remove(choice % in_flight.len());
                        for row in (0..request.batch.rows()).filter(|_| step > 3) {
                            let mark = &mut marks[usize::from(request.batch.key(row)[7])];
                            prop_assert!(request.batch.sequence(row) <= *mark + 1);
                            *mark = request.batch.sequence(row).max(*mark);
                        }
                        let error = WriteError::Overloaded { under_way: 0 };
                        queues.finish(&request, if step == 5 { Ok(0) } else { Err(error) });
                    }
                }
                in_flight.extend(queues.start());
                prop_assert!(marks.iter().all(|mark| *mark >= queues.status().acknowledged));
            }
            prop_assert_eq!((queues.status().acknowledged, queues.bytes), (queues.submissions, 0));
        }
    }
}
