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

use crate::task::{Gatherer, let_others_run};
use crate::transport::limits::SMALL_REQUEST_BYTES;

/// The total size of unfinished jobs. Validating this many bytes takes a few milliseconds.
const ROOM_BYTES: usize = 2 << 20;
/// The fixed cost of a request, expressed in bytes.
const REQUEST_BYTES: usize = 4 << 10;

/// Tracks the total size of unfinished jobs.
#[derive(Default)]
pub(super) struct Room {
    taken: usize,
}

/// One job's share of the [`Capacity`], in bytes.
pub(super) struct Seat(usize);

impl Room {
    /// Returns `None` if the task is full or the request is large. For a large request, a separate task costs little
    /// compared with validation, and lets the validation run on any core.
    pub fn take(&mut self, bytes: usize) -> Option<Seat> {
        let seat = Seat(bytes + REQUEST_BYTES);
        (bytes <= SMALL_REQUEST_BYTES && self.taken + seat.0 <= ROOM_BYTES).then(|| {
            self.taken += seat.0;
            seat
        })
    }

    pub fn give_back(&mut self, seat: Seat) {
        self.taken -= seat.0;
    }
}

/// A key that identifies the request, and the future that handles it.
pub(super) type Errand<K, V> = (K, BoxFuture<'static, V>);

/// The queue of jobs that the task has not started yet.
pub(super) struct Errands<K, V> {
    waiting: Mutex<Vec<Errand<K, V>>>,
    posted: Notify,
}

impl<K, V> Errands<K, V> {
    pub fn new() -> Self {
        Self { waiting: Mutex::default(), posted: Notify::new() }
    }

    /// Moves all `jobs` into the queue.
    pub fn post(&self, errands: &mut Vec<Errand<K, V>>) {
        if !errands.is_empty() {
            self.lock().append(errands);
            self.posted.notify_one();
        }
    }

    /// Runs jobs forever, and passes batches of results to `deliver`. The result of a job that panicked is `None`.
    pub async fn run(&self, hand_back: impl Fn(Vec<(K, Option<V>)>)) {
        let (mut open, mut gatherer) = (FuturesUnordered::new(), Gatherer::default());
        let run = async {
            loop {
                let first = tokio::select! {
                    biased;
                    () = self.posted.notified() => {
                        open.extend(std::mem::take(&mut *self.lock()).into_iter().map(guarded));
                        continue;
                    }
                    Some(ended) = open.next() => ended,
                };
                // The task that completed the first job may be about to complete more.
                let_others_run().await;
                let mut ended = vec![first];
                let count = || {
                    open.extend(std::mem::take(&mut *self.lock()).into_iter().map(guarded));
                    ended.extend(std::iter::from_fn(|| open.next().now_or_never()?));
                    ended.len()
                };
                gatherer.gather(count).await;
                hand_back(ended);
            }
        };
        // Otherwise Tokio's cooperative budget would run out after a few dozen jobs, and the rest would be polled
        // without progress.
        tokio::task::coop::unconstrained(run).await
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Errand<K, V>>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn guarded<K, V>((key, work): Errand<K, V>) -> (K, Option<V>) {
    let end = AssertUnwindSafe(work).catch_unwind().await;
    (key, end.inspect_err(|_| tracing::error!(task = "handler", "a task panicked")).ok())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use super::*;

    /// Runs jobs that take the given milliseconds, and returns the batches of results. A job of 13 ms panics.
    async fn handed_back(errands: &[u64]) -> Vec<Vec<(usize, Option<u64>)>> {
        let work = |ms| async move {
            if ms > 0 {
                crate::sleep(Duration::from_millis(ms)).await;
            }
            assert_ne!(ms, 13, "the errand was asked to panic");
            ms
        };
        let (all, results) = (Arc::new(Errands::new()), Arc::new(Mutex::new(Vec::new())));
        all.post(&mut errands.iter().map(|ms| work(*ms).boxed()).enumerate().collect());
        let seen = results.clone();
        crate::spawn("errands", async move { all.run(|ended| seen.lock().unwrap().push(ended)).await });
        crate::sleep(Duration::from_secs(1)).await;
        results.lock().unwrap().clone()
    }

    #[tokio::test(start_paused = true)]
    async fn errands_that_end_together_are_handed_back_together_and_wait_for_no_other() {
        let mut results = handed_back(&[20, 5_000, 10, 20, 10]).await;
        results.iter_mut().for_each(|ended| ended.sort_unstable());
        assert_eq!(results, [[(2, Some(10)), (4, Some(10))], [(0, Some(20)), (3, Some(20))]]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_panic_ends_no_other_errand() {
        assert_eq!(handed_back(&[13, 20]).await, [[(0, None)], [(1, Some(20))]]);
    }

    #[tokio::test(start_paused = true)]
    async fn errands_begin_in_their_order() {
        assert_eq!(handed_back(&[0; 300]).await, [(0..300).map(|key| (key, Some(0))).collect::<Vec<_>>()]);
    }

    #[test]
    fn there_is_room_for_hundreds_of_small_requests_and_for_no_large_one() {
        let mut room = Room::default();
        assert!(room.take(SMALL_REQUEST_BYTES + 1).is_none());
        for (bytes, fit) in [(0, 512), (SMALL_REQUEST_BYTES, 30), (0, 512)] {
            let seats: Vec<_> = (0..1_000).filter_map(|_| room.take(bytes)).collect();
            assert_eq!(seats.len(), fit);
            seats.into_iter().for_each(|seat| room.give_back(seat));
        }
    }
}
