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

use super::classifier::{ERASED, RowClassifier, count_erased};
use super::session_writer::{PendingBatch, SessionWriter};
use super::{Acknowledged, LoadReport, LoadSession, Progress, ReadyBatch, RowOutcomes};

/// The maximum number of partitions that are queried concurrently for tombstones.
const CONCURRENT_QUERIES_MAX: usize = 64;

const WRITER_PANICKED: &str = "internal error: the partition writer panicked; see the log for details";

/// The first batch of a partition that was not acknowledged.
#[derive(Clone, PartialEq, Eq)]
pub struct BatchFailure {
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
pub struct BatchSender<T: Transport> {
    shared: Arc<Shared>,
    /// `None` after the last batch.
    batches: Option<mpsc::Sender<PendingBatch>>,
    /// The partitions whose batches are deduplicated by event ID.
    by_id: BTreeSet<PartitionId>,
    task: tokio::task::JoinHandle<Option<()>>,
    /// The partition of the most recently submitted batch.
    last_partition: Option<PartitionId>,
    /// The total size of all submitted batches.
    bytes: u64,
    transport: PhantomData<fn() -> T>,
}

/// The state of the writes. It is kept outside the task, so that it can still be reported if the task panics.
struct Shared {
    totals: Mutex<Totals>,
    progress: Arc<dyn Progress>,
    total: Option<u64>,
    has_event_id: bool,
}

#[derive(Default)]
struct Totals {
    acknowledged: BTreeMap<PartitionId, Acknowledged>,
    rows: u64,
    /// The total size of the batches that are no longer in flight.
    bytes: u64,
    rows_older: u64,
    unchecked: usize,
    /// Events with IDs whose first response was lost. A repeated response has no counts.
    resent: usize,
    fates: RowOutcomes,
    rows_erased: u64,
    first_failure: Option<BatchFailure>,
    denial: Option<WriteError>,
    /// Whether any batch was applied, or may have been.
    maybe_written: bool,
}

/// Whether the caller lacks the permission to write, and the batch was certainly not applied.
pub(crate) fn is_denial(error: &WriteError) -> bool {
    matches!(error, WriteError::Rejected(_)) && error.code() == Some(ErrorCode::Forbidden)
}

impl<T: Transport> BatchSender<T> {
    /// Starts the sending task. It contacts a partition only when its first batch arrives. `total` is the row count
    /// that is passed to `progress`.
    pub fn new(group: Group<T>, session: LoadSession, progress: Arc<dyn Progress>, total: Option<u64>) -> Self {
        let has_event_id = group.definition().has_event_id();
        let shared = Arc::new(Shared { totals: Mutex::default(), progress, total, has_event_id });
        let (batches, receiver) = mpsc::channel(1);
        let task = spawn("load", write_all(group, session, receiver, shared.clone()));
        Self {
            shared,
            batches: Some(batches),
            by_id: BTreeSet::new(),
            task,
            last_partition: None,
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
        self.last_partition = Some(batch.partition);
        self.bytes += batch.batch.bytes().len() as u64;
        let batches = self.batches.as_ref().expect("it is there until the end");
        batches
            .send(PendingBatch { by_id: self.by_id.contains(&batch.partition), ready: batch, was_written: false })
            .await
            .is_ok()
    }

    /// The total size of the batches in flight, or 0 once the load has failed.
    pub fn pending_bytes(&self) -> u64 {
        if self.shared.has_failed() || self.task.is_finished() { 0 } else { self.bytes - self.shared.totals().bytes }
    }

    /// Waits for all batches, and adds their results to `report`. Returns the first failure, if any.
    pub async fn finish(mut self, report: &mut LoadReport) -> Option<BatchFailure> {
        self.join(report).await
    }

    /// After [`Self::join`]: the permission error, if there was one and nothing was written.
    pub(super) fn denial(self) -> Option<WriteError> {
        let mut totals = self.shared.totals();
        totals.denial.take().filter(|_| !totals.maybe_written)
    }

    pub(super) async fn join(&mut self, report: &mut LoadReport) -> Option<BatchFailure> {
        self.batches = None;
        if let (Ok(None) | Err(_), Some(partition)) = ((&mut self.task).await, self.last_partition) {
            self.shared.fail(partition, WRITER_PANICKED.to_owned());
        }
        let mut totals = self.shared.totals();
        report.acknowledged = totals.acknowledged.clone();
        report.rows_acknowledged = totals.rows;
        report.rows_before = totals.acknowledged.values().map(|done| done.rows_before).sum();
        report.rows_older = totals.rows_older;
        report.fates = totals.fates;
        report.rows_erased = totals.rows_erased;
        report.notes.extend(report.has_erased().then(|| ERASED.into()));
        if totals.unchecked > 0 {
            report.notes.push(format!(
                "{} events were counted without a duplicate check, because their keys no longer remember IDs that old. \
                 If they may have been written before, run `stoa rebuild`",
                totals.unchecked
            ));
        }
        if totals.resent > 0 {
            report.notes.push(format!(
                "the outcome of the duplicate check is unknown for {} events, because their batches had already been \
                 applied. The metric stoa_unchecked_events_total shows whether any were counted without a check",
                totals.resent
            ));
        }
        totals.first_failure.take()
    }
}

/// Aborts the task. Batches in flight may or may not be applied, and the rest are not sent.
impl<T: Transport> Drop for BatchSender<T> {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn write_all<T: Transport>(
    group: Group<T>,
    session: LoadSession,
    mut receiver: mpsc::Receiver<PendingBatch>,
    shared: Arc<Shared>,
) {
    let group = group.bulk().await;
    let writer = SessionWriter::new(&group, session.id);
    let mut pipeline =
        Pipeline::new(Order::ByNumbers, group.client().bounds_registry(), |_, pending| writer.write(pending));
    let mut classifiers = BTreeMap::new();
    loop {
        let has_capacity = !pipeline.is_full();
        tokio::select! {
            biased;
            Some((pending, outcome)) = pipeline.next() => {
                let partition = pending.ready.partition;
                let classifier = classifiers.entry(partition).or_insert_with(|| RowClassifier::new(group.clone(), session.now_us));
                if catch_unwind(AssertUnwindSafe(|| shared.take(classifier, pending, outcome))).is_err() {
                    shared.fail(partition, WRITER_PANICKED.to_owned());
                }
                // Batches in flight are still counted. The rest are dropped, because if the cluster is down, each would
                // only wait for its deadline.
                if shared.has_failed() {
                    pipeline.stop();
                    receiver.close();
                }
            }
            Some(pending) = receiver.recv(), if has_capacity => {
                pipeline.push(pending.ready.partition, pending.ready.batch.bytes().len(), pending);
            }
            else => break,
        }
    }
    if shared.has_failed() {
        return;
    }
    let classifiers = Vec::from_iter(classifiers.into_values());
    let rows_erased = count_erased(&classifiers).await;
    shared.totals().rows_erased = rows_erased;
    let queries: Vec<_> = classifiers.into_iter().map(RowClassifier::tombstoned).collect();
    let mut answers = stream::iter(queries).buffer_unordered(CONCURRENT_QUERIES_MAX);
    while let Some(tombstoned) = answers.next().await {
        shared.totals().fates.correct(&tombstoned);
    }
}

/// The result of an acknowledged batch.
struct BatchOutcome {
    rows: u64,
    /// Whether an earlier run had written it.
    was_written: bool,
    older: u64,
    fates: RowOutcomes,
}

impl Shared {
    fn take<T: Transport>(
        &self,
        classifier: &mut RowClassifier<T>,
        pending: PendingBatch,
        outcome: Result<WriteAnswer, WriteError>,
    ) {
        let PendingBatch { ready: ReadyBatch { partition, sequence, lines, batch }, was_written, .. } = pending;
        self.totals().bytes += batch.bytes().len() as u64;
        self.totals().maybe_written |= outcome.as_ref().err().is_none_or(WriteError::may_have_happened);
        let older = match outcome {
            Err(error) => {
                if !self.has_failed() {
                    self.progress.write_failed(&error);
                }
                self.fail(partition, error.to_string());
                if is_denial(&error) {
                    self.totals().denial = Some(error);
                }
                return;
            }
            // Batches after a failed one are not counted, even if they were pipelined and succeeded.
            Ok(_) if self.has_failed() && sequence != self.next_of(partition) => return,
            Ok(answer) => {
                self.totals().unchecked += answer.unchecked(batch.rows());
                if self.has_event_id && answer.repeated && !was_written {
                    self.totals().resent += batch.rows();
                }
                answer.older
            }
        };
        let fates = match was_written {
            true => classifier.classify(&batch, &(0..batch.rows() as u32).collect::<Vec<_>>()),
            false => classifier.classify(&batch, &older),
        };
        self.record(
            partition,
            sequence,
            &lines,
            BatchOutcome { rows: batch.rows() as u64, was_written, older: older.len() as u64, fates },
        );
    }

    /// Records that the next batch of a partition has failed.
    fn fail(&self, partition: PartitionId, error: String) {
        let sequence = self.next_of(partition);
        self.totals().first_failure.get_or_insert(BatchFailure { partition, sequence, error });
    }

    fn has_failed(&self) -> bool {
        self.totals().first_failure.is_some()
    }

    fn next_of(&self, partition: PartitionId) -> u64 {
        self.totals().acknowledged.get(&partition).map_or(0, |done| done.batches) + 1
    }

    fn record(&self, partition: PartitionId, sequence: u64, lines: &RangeInclusive<u64>, outcome: BatchOutcome) {
        let BatchOutcome { rows, was_written, older, fates } = outcome;
        let mut totals = self.totals();
        totals.rows += rows;
        totals.rows_older += older;
        totals.fates.add(&fates);
        let acknowledged = totals.acknowledged.entry(partition).or_default();
        acknowledged.batches = sequence;
        acknowledged.rows += rows;
        if acknowledged.first_line == 0 {
            acknowledged.first_line = *lines.start();
        }
        acknowledged.last_line = acknowledged.last_line.max(*lines.end());
        if was_written {
            acknowledged.batches_before += 1;
            acknowledged.rows_before += rows;
        }
        let sum = totals.rows;
        drop(totals);
        self.progress.acknowledged(sum, self.total);
    }

    fn totals(&self) -> std::sync::MutexGuard<'_, Totals> {
        self.totals.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }
}
