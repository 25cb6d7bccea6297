//! The rows of a [`RowWriter`](super::RowWriter), as a state machine: open, queued, in flight, and written or failed.

use std::collections::BTreeMap;
use std::time::Duration;

use stoa_env::BootTime;
use stoa_protocol::checks::CheckResults;
use stoa_protocol::{FeatureGroup, PartitionId, RowBatch, RowOp};

use super::delivery::is_row_error;
use super::open::{OpenBatches, Row};
use super::{BufferError, BufferOptions, FailedRows};
use crate::error::{RowsError, WriteError};
use crate::write::buffered_writer::queues::{Queues, Request};

/// After a split or merge, new requests wait for those in flight, unless one of them is older than this.
const REROUTE_WAIT_MAX: Duration = Duration::from_secs(1);

pub(super) struct Buffer {
    pub is_closed: bool,
    /// Whether the background task has ended.
    pub has_stopped: bool,
    /// The results for rejected rows that the cluster has not been told about.
    pub failed_checks: CheckResults,
    options: BufferOptions,
    open: BTreeMap<PartitionId, OpenBatches>,
    open_bytes: usize,
    queues: Queues,
    /// The event times of the unfinished deletes as of now, each with its last submission.
    delete_times: BTreeMap<i64, u64>,
    /// When each request started.
    in_flight: BTreeMap<PartitionId, BootTime>,
    paused_until: Option<BootTime>,
    /// No rows are accepted while this is not empty, which bounds its size.
    failed: Vec<FailedRows>,
    /// The number of `take_failed` calls that returned rows, and the error that the last of them cleared.
    taken: (u64, Option<BufferError>),
}

pub(super) struct Flush {
    submission: u64,
    taken: u64,
}

impl Buffer {
    pub fn new(group: &FeatureGroup, ranges: Vec<(u64, PartitionId)>, options: BufferOptions) -> Self {
        let mut queues = Queues::new(group).ordered();
        queues.route(ranges.into_iter());
        Self {
            is_closed: false,
            has_stopped: false,
            failed_checks: CheckResults::default(),
            options,
            open: BTreeMap::new(),
            open_bytes: 0,
            queues,
            delete_times: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            paused_until: None,
            failed: Vec::new(),
            taken: (0, None),
        }
    }

    pub fn bytes(&self) -> usize {
        self.open_bytes + self.queues.bytes()
    }

    pub fn has_room(&self) -> Result<bool, BufferError> {
        if self.is_closed || self.has_stopped {
            return Err(BufferError::Closed);
        }
        self.failure().map_or(Ok(!self.is_full()), Err)
    }

    pub fn failure(&self) -> Option<BufferError> {
        let error = Box::new(self.failed.first()?.error.clone());
        Some(BufferError::Failed { rows: self.failed.iter().map(|failed| failed.rows.rows()).sum(), error })
    }

    pub fn take_failed(&mut self) -> Vec<FailedRows> {
        if let Some(error) = self.failure() {
            self.taken = (self.taken.0 + 1, Some(error));
        }
        std::mem::take(&mut self.failed)
    }

    /// Adds a row. Returns whether the result of [`Self::start`] or [`Self::wake_at`] may have changed.
    pub fn add(&mut self, group: &FeatureGroup, row: &Row<'_>, now: impl Fn() -> BootTime) -> Result<bool, RowsError> {
        let partition = self.queues.partition_of(row.key);
        let open = self.open.entry(partition).or_insert_with(|| OpenBatches::new(group, now()));
        let before = open.bytes;
        open.add(group, row)?;
        self.open_bytes += open.bytes - before;
        if open.is_full() {
            self.enqueue(partition);
            return Ok(true);
        }
        Ok((before == 0 && !self.in_flight.contains_key(&partition)) || self.is_full())
    }

    /// Queues batches behind all rows so far, and returns the number of this submission.
    pub fn submit(&mut self, batches: &[RowBatch]) -> u64 {
        while let Some(&partition) = self.open.keys().next() {
            self.enqueue(partition);
        }
        self.queues.submit(batches)
    }

    /// Like [`Self::submit`], for deletes that have the current time.
    pub fn submit_as_of_now(&mut self, deletes: &[RowBatch], now_us: i64) {
        let submission = self.submit(deletes);
        self.delete_times.insert(now_us, submission);
    }

    /// The indexes of the rows that came from [`Self::submit_as_of_now`].
    pub fn deletes_as_of_now(&self, batch: &RowBatch) -> Vec<usize> {
        let rows = if self.delete_times.is_empty() { 0 } else { batch.rows() };
        let is_delete = |row: &usize| batch.op(*row) != RowOp::Upsert;
        (0..rows).filter(is_delete).filter(|row| self.delete_times.contains_key(&batch.event_time(*row))).collect()
    }

    pub fn begin_flush(&mut self) -> Flush {
        Flush { submission: self.submit(&[]), taken: self.taken.0 }
    }

    pub fn outcome(&self, flush: &Flush) -> Option<Result<(), BufferError>> {
        if self.queues.status().acknowledged < flush.submission {
            return self.has_stopped.then_some(Err(BufferError::Closed));
        }
        let taken = || self.taken.1.clone().filter(|_| self.taken.0 > flush.taken);
        Some(self.failure().or_else(taken).map_or(Ok(()), Err))
    }

    /// Adopts new partitions once nothing is in flight, because events in flight must not be queued again. Until then,
    /// each request is divided when it is sent. Returns whether the partitions changed.
    pub fn route(&mut self, ranges: Vec<(u64, PartitionId)>, now: BootTime) -> bool {
        if self.queues.partitions() == ranges {
            return false;
        }
        let oldest = self.in_flight.values().min().copied();
        self.paused_until = oldest.map(|started| started.plus(REROUTE_WAIT_MAX)).filter(|until| now < *until);
        if oldest.is_none() {
            self.submit(&[]);
            self.queues.route(ranges.into_iter());
        }
        oldest.is_none()
    }

    /// The requests to send now. The batches of a busy partition stay open and grow.
    pub fn start(&mut self, now: BootTime) -> Vec<Request> {
        self.paused_until.take_if(|until| *until <= now);
        if self.paused_until.is_some() {
            return Vec::new();
        }
        let is_urgent = self.is_closed || self.is_full();
        for (partition, _) in Vec::from_iter(self.waiting().filter(|(_, due)| is_urgent || *due <= now)) {
            self.enqueue(partition);
        }
        let requests = self.queues.start();
        self.in_flight.extend(requests.iter().map(|request| (request.partition(), now)));
        requests
    }

    pub fn wake_at(&self) -> Option<BootTime> {
        self.paused_until.or_else(|| self.waiting().map(|(_, due)| due).min())
    }

    /// Records the outcome of a request. If the whole partition has failed, the rows queued behind the request fail
    /// too, so that a flush does not wait for one deadline after another. `kept` has deletes that left their rows.
    pub fn finish(&mut self, request: &Request, failed: Vec<FailedRows>, kept: Vec<FailedRows>) {
        let partition = request.partition();
        self.in_flight.remove(&partition);
        self.queues.finish(request, Ok(0));
        let fails_all = failed.iter().any(|failed| !is_row_error(&failed.error));
        self.failed.extend(failed.into_iter().chain(kept));
        if fails_all {
            self.enqueue(partition);
            let skipped = |rows| FailedRows { rows, error: WriteError::Skipped { partition } };
            self.failed.extend(self.queues.remove(request).into_iter().map(skipped));
        }
        if !self.delete_times.is_empty() {
            let acknowledged = self.queues.status().acknowledged;
            while let Some(oldest) = self.delete_times.first_entry().filter(|oldest| *oldest.get() <= acknowledged) {
                oldest.remove();
            }
        }
    }

    fn is_full(&self) -> bool {
        self.bytes() >= self.options.bytes_max.max(1)
    }

    /// The idle partitions with open batches, and when those are due.
    fn waiting(&self) -> impl Iterator<Item = (PartitionId, BootTime)> {
        let idle = self.open.iter().filter(|(partition, _)| !self.queues.has_rows(**partition));
        idle.map(|(partition, open)| (*partition, open.since.plus(self.options.linger)))
    }

    fn enqueue(&mut self, partition: PartitionId) {
        if let Some(open) = self.open.remove(&partition) {
            self.open_bytes -= open.bytes;
            self.queues.submit(&open.finish());
        }
    }
}
