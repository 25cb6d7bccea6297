//! One task that multiplexes many small requests which spend most of their time waiting, such as writes.
//!
//! Jobs start in arrival order. Those that finish together are returned together, so that the connection thread wakes
//! once and writes to each socket once.
//!
//! All jobs may become ready at the same time, and then block the runtime's worker until they are pending again. The
//! task's [`Capacity`] is therefore limited to a few milliseconds of work. A request that does not fit gets its own
//! task.

use std::panic::AssertUnwindSafe;
use std::sync::{Mutex, MutexGuard, PoisonError};

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::sync::Notify;

use crate::task::{BatchWaiter, yield_to_ready_tasks};
use crate::transport::limits::SMALL_REQUEST_BYTES;

/// The total size of unfinished jobs. Validating this many bytes takes a few milliseconds.
const CAPACITY_BYTES: usize = 2 << 20;
/// The fixed cost of a request, expressed in bytes.
const REQUEST_OVERHEAD_BYTES: usize = 4 << 10;

/// Tracks the total size of unfinished jobs.
#[derive(Default)]
pub(super) struct Capacity {
    used: usize,
}

/// One job's share of the [`Capacity`], in bytes.
pub(super) struct Slot(usize);

impl Capacity {
    /// Returns `None` if the task is full or the request is large. For a large request, a separate task costs little
    /// compared with validation, and lets the validation run on any core.
    pub fn try_reserve(&mut self, bytes: usize) -> Option<Slot> {
        let slot = Slot(bytes + REQUEST_OVERHEAD_BYTES);
        (bytes <= SMALL_REQUEST_BYTES && self.used + slot.0 <= CAPACITY_BYTES).then(|| {
            self.used += slot.0;
            slot
        })
    }

    pub fn release(&mut self, slot: Slot) {
        self.used -= slot.0;
    }
}

/// A key that identifies the request, and the future that handles it.
pub(super) type Job<K, V> = (K, BoxFuture<'static, V>);

/// The queue of jobs that the task has not started yet.
pub(super) struct SharedTask<K, V> {
    queued: Mutex<Vec<Job<K, V>>>,
    submitted: Notify,
}

impl<K, V> SharedTask<K, V> {
    pub fn new() -> Self {
        Self { queued: Mutex::default(), submitted: Notify::new() }
    }

    /// Moves all `jobs` into the queue.
    pub fn submit(&self, jobs: &mut Vec<Job<K, V>>) {
        if !jobs.is_empty() {
            self.lock().append(jobs);
            self.submitted.notify_one();
        }
    }

    /// Runs jobs forever, and passes batches of results to `deliver`. The result of a job that panicked is `None`.
    pub async fn run(&self, deliver: impl Fn(Vec<(K, Option<V>)>)) {
        let (mut running, mut batch_waiter) = (FuturesUnordered::new(), BatchWaiter::default());
        let run = async {
            loop {
                let first = tokio::select! {
                    biased;
                    () = self.submitted.notified() => {
                        running.extend(std::mem::take(&mut *self.lock()).into_iter().map(catch_panic));
                        continue;
                    }
                    Some(finished) = running.next() => finished,
                };
                // The task that completed the first job may be about to complete more.
                yield_to_ready_tasks().await;
                let mut finished = vec![first];
                let count = || {
                    running.extend(std::mem::take(&mut *self.lock()).into_iter().map(catch_panic));
                    finished.extend(std::iter::from_fn(|| running.next().now_or_never()?));
                    finished.len()
                };
                batch_waiter.wait_for_batch(count).await;
                deliver(finished);
            }
        };
        // Otherwise Tokio's cooperative budget would run out after a few dozen jobs, and the rest would be polled
        // without progress.
        tokio::task::coop::unconstrained(run).await
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Job<K, V>>> {
        self.queued.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn catch_panic<K, V>((key, work): Job<K, V>) -> (K, Option<V>) {
    let result = AssertUnwindSafe(work).catch_unwind().await;
    (key, result.inspect_err(|_| tracing::error!(task = "handler", "a task panicked")).ok())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use super::*;

    /// Runs jobs that take the given milliseconds, and returns the batches of results. A job of 13 ms panics.
    async fn run_jobs(jobs: &[u64]) -> Vec<Vec<(usize, Option<u64>)>> {
        let work = |ms| async move {
            if ms > 0 {
                crate::sleep(Duration::from_millis(ms)).await;
            }
            assert_ne!(ms, 13, "the job was asked to panic");
            ms
        };
        let (task, results) = (Arc::new(SharedTask::new()), Arc::new(Mutex::new(Vec::new())));
        task.submit(&mut jobs.iter().map(|ms| work(*ms).boxed()).enumerate().collect());
        let seen = results.clone();
        crate::spawn("shared task", async move { task.run(|finished| seen.lock().unwrap().push(finished)).await });
        crate::sleep(Duration::from_secs(1)).await;
        results.lock().unwrap().clone()
    }

    #[tokio::test(start_paused = true)]
    async fn jobs_that_finish_together_are_delivered_together_without_waiting_for_others() {
        let mut results = run_jobs(&[20, 5_000, 10, 20, 10]).await;
        results.iter_mut().for_each(|finished| finished.sort_unstable());
        assert_eq!(results, [[(2, Some(10)), (4, Some(10))], [(0, Some(20)), (3, Some(20))]]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_panic_does_not_affect_other_jobs() {
        assert_eq!(run_jobs(&[13, 20]).await, [[(0, None)], [(1, Some(20))]]);
    }

    #[tokio::test(start_paused = true)]
    async fn jobs_start_in_submission_order() {
        assert_eq!(run_jobs(&[0; 300]).await, [(0..300).map(|key| (key, Some(0))).collect::<Vec<_>>()]);
    }

    #[test]
    fn hundreds_of_small_requests_fit_but_no_large_one() {
        let mut capacity = Capacity::default();
        assert!(capacity.try_reserve(SMALL_REQUEST_BYTES + 1).is_none());
        for (bytes, fit) in [(0, 512), (SMALL_REQUEST_BYTES, 30), (0, 512)] {
            let slots: Vec<_> = (0..1_000).filter_map(|_| capacity.try_reserve(bytes)).collect();
            assert_eq!(slots.len(), fit);
            slots.into_iter().for_each(|slot| capacity.release(slot));
        }
    }
}
