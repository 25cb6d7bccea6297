//! Writes batches in the background, with a queue for each partition, so that a slow partition delays only its own
//! keys.

pub(crate) mod queues;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use stoa_env::Transport;
use stoa_protocol::{PartitionId, RowBatch};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::task::AbortHandle;

use self::queues::{Queues, Request};
use crate::cluster::leader_call::Resend;
use crate::error::WriteError;
use crate::write::writer::{Group, OnLostAnswer, WriteOptions};

/// The pause before a request grows by this much with each failure, up to the maximum.
const RETRY_STEP: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(2);

/// Writes [idempotent](RowBatch::is_idempotent) batches, and retries each until it is acknowledged.
///
/// Rows that wait for the same partition share a request. With aggregates, the events of a key are applied in the order
/// of their submission, also through splits and merges. The caller bounds the memory, by waiting while
/// [`BufferStatus::bytes`] is too high. Dropping the writer discards the rows that have not been sent.
///
/// It is meant for input that can be replayed. Applications use [`RowWriter`](crate::RowWriter).
pub struct BufferedWriter<T: Transport> {
    shared: Arc<Shared<T>>,
    task: AbortHandle,
    runtime: Handle,
}

/// The progress of a [`BufferedWriter`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct BufferStatus {
    /// All submissions up to this number are written.
    pub acknowledged: u64,
    /// The memory of the rows that are not written yet.
    pub bytes: usize,
    /// The rows so far that the store skipped as outdated, repeated or erased.
    pub skipped: u64,
    /// The last error of a request that is being retried.
    pub error: Option<WriteError>,
}

struct Shared<T: Transport> {
    group: Group<T>,
    queues: Mutex<Queues>,
    submitted: Notify,
    answered: Notify,
}

impl<T: Transport> Group<T> {
    /// A writer with this deadline for each attempt. It runs as a task of the current Tokio runtime.
    pub fn buffered_writer(&self, deadline: Duration) -> BufferedWriter<T> {
        let (queues, submitted, answered) = (Mutex::new(Queues::new(self.definition())), Notify::new(), Notify::new());
        let shared = Arc::new(Shared { group: self.clone(), queues, submitted, answered });
        let task = stoa_env::spawn("buffered writer", shared.clone().send(deadline)).abort_handle();
        BufferedWriter { shared, task, runtime: Handle::current() }
    }

    /// Each partition with its first hash, ascending.
    pub(crate) fn partition_ranges(&self) -> Result<Vec<(u64, PartitionId)>, WriteError> {
        let (map, id) = (self.client().map(), self.definition().set);
        let missing = || WriteError::NoPartition { what: format!("no partition set {id}"), map_version: map.version.0 };
        let set = map.set(id).filter(|set| !set.partitions.is_empty()).ok_or_else(missing)?;
        Ok(set.partitions.iter().map(|of| (of.first_hash, of.id)).collect())
    }
}

impl<T: Transport> BufferedWriter<T> {
    /// Queues batches with any keys, and returns the number of this submission. Numbers start at 1.
    ///
    /// # Errors
    /// [`WriteError::NoPartition`], or [`WriteError::Rows`] if a [check](Group::checker) rejects a row. Nothing was
    /// queued then.
    ///
    /// # Panics
    /// If a batch is not idempotent.
    pub fn submit(&self, batches: &[RowBatch]) -> Result<u64, WriteError> {
        let group = self.shared.group.definition();
        assert!(batches.iter().all(|batch| batch.is_idempotent(group)), "buffered events need origins or event IDs");
        self.check(batches)?;
        let mut queues = self.shared.queues();
        self.shared.follow_map(&mut queues)?;
        let number = queues.submit(batches);
        self.shared.submitted.notify_one();
        Ok(number)
    }

    /// The current progress of the writer.
    pub fn status(&self) -> BufferStatus {
        self.shared.queues().status()
    }

    /// Waits for a status that meets a condition.
    pub async fn wait_for(&self, condition: impl Fn(&BufferStatus) -> bool) -> BufferStatus {
        loop {
            let (answered, status) = (self.shared.answered.notified(), self.status());
            if condition(&status) {
                return status;
            }
            answered.await;
        }
    }

    /// Waits until all rows are written.
    ///
    /// # Errors
    /// As soon as a request has failed. The writer keeps retrying it.
    pub async fn flush(&self) -> Result<(), WriteError> {
        self.wait_for(|status| status.bytes == 0 || status.error.is_some()).await.error.map_or(Ok(()), Err)
    }

    /// Rejects invalid rows early, because a row that leaders reject would block its queue forever.
    fn check(&self, batches: &[RowBatch]) -> Result<(), WriteError> {
        let Some((error, results)) = self.shared.group.first_rejection(batches) else { return Ok(()) };
        let (group, _context) = (self.shared.group.clone(), self.runtime.enter());
        stoa_env::spawn("report checks", async move { group.report_checks(&results).await });
        Err(error.into())
    }
}

impl<T: Transport> Drop for BufferedWriter<T> {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl<T: Transport> Shared<T> {
    fn queues(&self) -> MutexGuard<'_, Queues> {
        self.queues.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn follow_map(&self, queues: &mut Queues) -> Result<(), WriteError> {
        queues.route(self.group.partition_ranges()?.into_iter());
        Ok(())
    }

    async fn send(self: Arc<Self>, deadline: Duration) {
        let (client, options) =
            (self.group.client(), WriteOptions { deadline, step: None, on_lost_answer: OnLostAnswer::Resend });
        let attempt = |request: Request| async move {
            if request.failures > 0 {
                stoa_env::sleep(RETRY_MAX.min(RETRY_STEP * request.failures)).await;
            }
            let permits = client.inner.shared.permits.of(request.partition());
            let _permit = permits.acquire().await;
            let result = client.write_as(request.partition(), &request.batch, &options, Resend::AfterLongTimeout).await;
            (request, result.map(|answer| answer.older.len()))
        };
        let mut in_flight = FuturesUnordered::new();
        loop {
            let answered = tokio::select! {
                biased;
                () = self.submitted.notified() => None,
                Some(answered) = in_flight.next() => Some(answered),
            };
            let mut queues = self.queues();
            if let Some((request, result)) = answered {
                queues.finish(&request, result);
            }
            // Without a partition set, the requests fail and report that.
            _ = self.follow_map(&mut queues);
            in_flight.extend(queues.start().into_iter().map(attempt));
            self.answered.notify_waiters();
        }
    }
}
