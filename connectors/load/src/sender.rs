//! Sends the batches of a load. One task drives the client's [`Pipeline`] and counts the acknowledgements.

use std::collections::{BTreeMap, BTreeSet};
use std::marker::PhantomData;
use std::ops::RangeInclusive;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};

use futures_util::{StreamExt, stream};
use stoa_client::pipeline::{Order, Pipeline};
use stoa_client::{Group, WriteError};
use stoa_env::{Transport, spawn};
use stoa_protocol::message::WriteAnswer;
use stoa_protocol::{ErrorCode, PartitionId};
use tokio::sync::mpsc;

use super::classifier::Judge;
use super::session_writer::{Step, Steps};
use super::{Acknowledged, Fates, LoadReport, LoadSession, Progress, ReadyBatch};

/// The maximum number of partitions that are queried concurrently for tombstones.
const ASKED_AT_ONCE: usize = 64;

const FAULT: &str = "internal error: the partition writer panicked; see the log for details";

/// The first batch of a partition that was not acknowledged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LaneFailure {
    /// The partition.
    pub partition: PartitionId,
    /// The batch's sequence number within the partition.
    pub sequence: u64,
    /// The error message.
    pub error: String,
}

/// Sends the batches of a load to their partitions.
///
/// It does not know about files. The batches of a session are sent in sequence order. If the caller sends them all
/// again in the same session, each partition continues after the last batch that it applied.
pub struct Lanes<T: Transport> {
    told: Arc<Told>,
    /// `None` after the last batch.
    batches: Option<mpsc::Sender<Step>>,
    /// The partitions whose batches are deduplicated by event ID.
    by_id: BTreeSet<PartitionId>,
    task: tokio::task::JoinHandle<Option<()>>,
    /// The partition of the most recently submitted batch.
    last: Option<PartitionId>,
    /// The total size of all submitted batches.
    bytes: u64,
    transport: PhantomData<fn() -> T>,
}

/// The state of the writes. It is kept outside the task, so that it can still be reported if the task panics.
struct Told {
    sums: Mutex<Sums>,
    progress: Arc<dyn Progress>,
    total: Option<u64>,
    has_event_id: bool,
}

#[derive(Default)]
struct Sums {
    acknowledged: BTreeMap<PartitionId, Acknowledged>,
    rows: u64,
    /// The total size of the batches that are no longer in flight.
    bytes: u64,
    rows_older: u64,
    unchecked: usize,
    /// Events with IDs whose first response was lost. A repeated response has no counts.
    resent: usize,
    fates: Fates,
    first_failure: Option<LaneFailure>,
    denial: Option<WriteError>,
    /// Whether any batch was applied, or may have been.
    maybe_written: bool,
}

/// Whether the caller lacks the permission to write, and the batch was certainly not applied.
pub(crate) fn is_denial(error: &WriteError) -> bool {
    matches!(error, WriteError::Rejected(_)) && error.code() == Some(ErrorCode::Forbidden)
}

impl<T: Transport> Lanes<T> {
    /// Starts the sending task. It contacts a partition only when its first batch arrives. `total` is the row count
    /// that is passed to `progress`.
    pub fn new(group: Group<T>, session: LoadSession, progress: Arc<dyn Progress>, total: Option<u64>) -> Self {
        let has_event_id = group.definition().has_event_id();
        let told = Arc::new(Told { sums: Mutex::default(), progress, total, has_event_id });
        let (batches, coming) = mpsc::channel(1);
        let task = spawn("load", write_all(group, session, coming, told.clone()));
        Self {
            told,
            batches: Some(batches),
            by_id: BTreeSet::new(),
            task,
            last: None,
            bytes: 0,
            transport: PhantomData,
        }
    }

    /// Sends the following batches of a partition without the session.
    pub(super) fn rely_on_ids(&mut self, partition: PartitionId) {
        self.by_id.insert(partition);
    }

    /// Submits a batch, and waits if the pipeline is full. Returns false if the load has failed.
    pub async fn send(&mut self, batch: ReadyBatch) -> bool {
        self.last = Some(batch.partition);
        self.bytes += batch.batch.bytes().len() as u64;
        let batches = self.batches.as_ref().expect("it is there until the end");
        batches.send(Step { by_id: self.by_id.contains(&batch.partition), ready: batch, before: false }).await.is_ok()
    }

    /// The total size of the batches in flight, or 0 once the load has failed.
    pub fn pending_bytes(&self) -> u64 {
        if self.told.has_failed() || self.task.is_finished() { 0 } else { self.bytes - self.told.sums().bytes }
    }

    /// Waits for all batches, and adds their results to `report`. Returns the first failure, if any.
    pub async fn finish(mut self, report: &mut LoadReport) -> Option<LaneFailure> {
        self.join(report).await
    }

    /// After [`Self::join`]: the permission error, if there was one and nothing was written.
    pub(super) fn denial(self) -> Option<WriteError> {
        let mut sums = self.told.sums();
        sums.denial.take().filter(|_| !sums.maybe_written)
    }

    pub(super) async fn join(&mut self, report: &mut LoadReport) -> Option<LaneFailure> {
        self.batches = None;
        if let (Ok(None) | Err(_), Some(partition)) = ((&mut self.task).await, self.last) {
            self.told.fail(partition, FAULT.to_owned());
        }
        let mut sums = self.told.sums();
        report.acknowledged = sums.acknowledged.clone();
        report.rows_acknowledged = sums.rows;
        report.rows_before = sums.acknowledged.values().map(|done| done.rows_before).sum();
        report.rows_older = sums.rows_older;
        report.fates = sums.fates;
        if sums.unchecked > 0 {
            report.notes.push(format!(
                "{} events were counted without a duplicate check, because their keys no longer remember IDs that old. \
                 If they may have been written before, run `stoa rebuild`",
                sums.unchecked
            ));
        }
        if sums.resent > 0 {
            report.notes.push(format!(
                "the outcome of the duplicate check is unknown for {} events, because their batches had already been \
                 applied. The metric stoa_unchecked_events_total shows whether any were counted without a check",
                sums.resent
            ));
        }
        sums.first_failure.take()
    }
}

/// Aborts the task. Batches in flight may or may not be applied, and the rest are not sent.
impl<T: Transport> Drop for Lanes<T> {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn write_all<T: Transport>(
    group: Group<T>,
    session: LoadSession,
    mut coming: mpsc::Receiver<Step>,
    told: Arc<Told>,
) {
    let group = group.bulk().await;
    let steps = Steps::new(&group, session.id);
    let mut pipeline = Pipeline::new(Order::ByNumbers, group.client().bounds_registry(), |_, step| steps.write(step));
    let mut judges = BTreeMap::new();
    loop {
        let has_room = !pipeline.is_full();
        tokio::select! {
            biased;
            Some((step, outcome)) = pipeline.next() => {
                let partition = step.ready.partition;
                let judge = judges.entry(partition).or_insert_with(|| Judge::new(group.clone(), session.now_us));
                if catch_unwind(AssertUnwindSafe(|| told.take(judge, step, outcome))).is_err() {
                    told.fail(partition, FAULT.to_owned());
                }
                // Batches in flight are still counted. The rest are dropped, because if the cluster is down, each would
                // only wait for its deadline.
                if told.has_failed() {
                    pipeline.stop();
                    coming.close();
                }
            }
            Some(step) = coming.recv(), if has_room => {
                pipeline.push(step.ready.partition, step.ready.batch.bytes().len(), step);
            }
            else => break,
        }
    }
    if told.has_failed() {
        return;
    }
    let asked: Vec<_> = judges.into_values().map(Judge::kept_out).collect();
    let mut answers = stream::iter(asked).buffer_unordered(ASKED_AT_ONCE);
    while let Some(kept_out) = answers.next().await {
        told.sums().fates.correct(&kept_out);
    }
}

/// The result of an acknowledged batch.
struct Wrote {
    rows: u64,
    /// Whether an earlier run had written it.
    before: bool,
    older: u64,
    fates: Fates,
}

impl Told {
    fn take<T: Transport>(&self, judge: &mut Judge<T>, step: Step, outcome: Result<WriteAnswer, WriteError>) {
        let Step { ready: ReadyBatch { partition, sequence, lines, batch }, before, .. } = step;
        self.sums().bytes += batch.bytes().len() as u64;
        self.sums().maybe_written |= outcome.as_ref().err().is_none_or(WriteError::may_have_happened);
        let older = match outcome {
            Err(error) => {
                if !self.has_failed() {
                    self.progress.write_failed(&error);
                }
                self.fail(partition, error.to_string());
                if is_denial(&error) {
                    self.sums().denial = Some(error);
                }
                return;
            }
            // Batches after a failed one are not counted, even if they were pipelined and succeeded.
            Ok(_) if self.has_failed() && sequence != self.next_of(partition) => return,
            Ok(answer) => {
                self.sums().unchecked += answer.unchecked(batch.rows());
                if self.has_event_id && answer.repeated && !before {
                    self.sums().resent += batch.rows();
                }
                answer.older
            }
        };
        let fates = match before {
            true => judge.fates(&batch, &(0..batch.rows() as u32).collect::<Vec<_>>()),
            false => judge.fates(&batch, &older),
        };
        self.note(
            partition,
            sequence,
            &lines,
            Wrote { rows: batch.rows() as u64, before, older: older.len() as u64, fates },
        );
    }

    /// Records that the next batch of a partition has failed.
    fn fail(&self, partition: PartitionId, error: String) {
        let sequence = self.next_of(partition);
        self.sums().first_failure.get_or_insert(LaneFailure { partition, sequence, error });
    }

    fn has_failed(&self) -> bool {
        self.sums().first_failure.is_some()
    }

    fn next_of(&self, partition: PartitionId) -> u64 {
        self.sums().acknowledged.get(&partition).map_or(0, |done| done.batches) + 1
    }

    fn note(&self, partition: PartitionId, sequence: u64, lines: &RangeInclusive<u64>, wrote: Wrote) {
        let Wrote { rows, before, older, fates } = wrote;
        let mut sums = self.sums();
        sums.rows += rows;
        sums.rows_older += older;
        sums.fates.add(&fates);
        let acknowledged = sums.acknowledged.entry(partition).or_default();
        acknowledged.batches = sequence;
        acknowledged.rows += rows;
        if acknowledged.first_line == 0 {
            acknowledged.first_line = *lines.start();
        }
        acknowledged.last_line = acknowledged.last_line.max(*lines.end());
        if before {
            acknowledged.batches_before += 1;
            acknowledged.rows_before += rows;
        }
        let sum = sums.rows;
        drop(sums);
        self.progress.acknowledged(sum, self.total);
    }

    fn sums(&self) -> std::sync::MutexGuard<'_, Sums> {
        self.sums.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }
}
