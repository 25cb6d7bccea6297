//! One task for the many small requests that wait most of their time, such as writes.
//!
//! They begin in the order in which they came. Those that end together are handed back together, so that the thread which has their
//! connections wakes once, and writes to each socket once.
//!
//! All of them may be ready at one moment, and nothing else runs on that worker until they wait again. So the task has [room](Room) for a few
//! milliseconds of work, and what does not fit gets a task of its own.

use std::panic::AssertUnwindSafe;
use std::sync::{Mutex, MutexGuard, PoisonError};

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::sync::Notify;

use crate::task::{Gatherer, let_others_run};
use crate::transport::limits::SMALL_REQUEST_BYTES;

/// Bytes of the errands that are open: some milliseconds of checks.
const ROOM_BYTES: usize = 2 << 20;
/// What a request costs beside its bytes, in bytes.
const REQUEST_BYTES: usize = 4 << 10;

/// Counts the errands that are open.
#[derive(Default)]
pub(super) struct Room {
    taken: usize,
}

/// An errand's part of the room.
pub(super) struct Seat(usize);

impl Room {
    /// None for a large request either: beside its checks a task costs nothing, and with one they are made on any core.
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

/// Whose it is, and the work for one request.
pub(super) type Errand<K, V> = (K, BoxFuture<'static, V>);

/// Errands that have not begun.
pub(super) struct Errands<K, V> {
    waiting: Mutex<Vec<Errand<K, V>>>,
    posted: Notify,
}

impl<K, V> Errands<K, V> {
    pub fn new() -> Self {
        Self { waiting: Mutex::default(), posted: Notify::new() }
    }

    /// Takes all of them.
    pub fn post(&self, errands: &mut Vec<Errand<K, V>>) {
        if !errands.is_empty() {
            self.lock().append(errands);
            self.posted.notify_one();
        }
    }

    /// Runs them for ever, and gives their results to `hand_back`: `None` for one that has panicked.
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
                // Whoever has ended the first may be about to end more.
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
        // Else tokio would stop it after some dozens, and have it ask all the others in vain.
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

    /// The results as they are handed back, of errands that take so many milliseconds. One of 13 ms panics.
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
