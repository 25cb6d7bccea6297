//! Makes Raft groups take turns to apply large entries, and yields to other tasks between turns.
//!
//! Applying a batch takes one or two milliseconds, and Tokio polls its sockets only once per 61 tasks. Without turns,
//! dozens of groups that apply at once would delay heartbeats and appends beyond their timeouts.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::{Semaphore, SemaphorePermit};

/// The bytes that a group may apply before it needs a turn, so that a small write does not wait behind other groups'
/// batches.
const FREE_BYTES: usize = 8 << 10;
/// The bytes applied in one turn, which take about a millisecond. Other tasks run after each turn.
const TURN_BYTES: usize = 128 << 10;
/// The fixed cost of an entry, expressed in bytes of rows.
const ENTRY_BYTES: usize = 1 << 10;

/// Grants turns to the groups of a node. Clones share it.
#[derive(Clone)]
pub struct ApplyScheduler(Arc<Shared>);

struct Shared {
    permits: Semaphore,
    /// The bytes applied since the last yield.
    bytes: AtomicUsize,
}

impl ApplyScheduler {
    pub(crate) fn begin(&self) -> Turn<'_> {
        Turn { shared: &self.0, left: FREE_BYTES, permit: None }
    }
}

impl Default for ApplyScheduler {
    /// Allows one concurrent turn per worker thread of the current Tokio runtime.
    fn default() -> Self {
        let threads = tokio::runtime::Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers());
        Self(Arc::new(Shared { permits: Semaphore::new(threads), bytes: AtomicUsize::new(0) }))
    }
}

/// One group's state while it applies a sequence of entries.
pub(crate) struct Turn<'a> {
    shared: &'a Shared,
    /// The bytes that it may apply before it needs another turn.
    left: usize,
    permit: Option<SemaphorePermit<'a>>,
}

impl Turn<'_> {
    /// Waits until an entry of this size may be applied.
    pub async fn take(&mut self, bytes: usize) {
        let (bytes, Shared { permits, bytes: applied }) = (bytes + ENTRY_BYTES, self.shared);
        if bytes > self.left {
            self.permit = None;
            (self.permit, self.left) = (permits.acquire().await.ok(), TURN_BYTES);
            if applied.load(Ordering::Relaxed) + bytes > TURN_BYTES {
                applied.store(0, Ordering::Relaxed);
                // Yield while holding the permit. If it were released, the next group would apply before other tasks
                // run.
                tokio::task::yield_now().await;
            }
        }
        self.left = self.left.saturating_sub(bytes);
        applied.fetch_add(bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use stoa_env::JoinSet;

    use super::*;

    /// The order in which groups apply. Each group is a number of entries and their size.
    async fn order(groups: &[(usize, usize)]) -> Vec<usize> {
        let (scheduler, order, mut tasks) =
            (ApplyScheduler::default(), Arc::new(Mutex::new(Vec::new())), JoinSet::new());
        for (group, &(entries, bytes)) in groups.iter().enumerate() {
            let (scheduler, order) = (scheduler.clone(), order.clone());
            tasks.spawn(async move {
                let mut turn = scheduler.begin();
                for _ in 0..entries {
                    turn.take(bytes).await;
                    order.lock().unwrap().push(group);
                }
            });
        }
        while let Some(ended) = tasks.join_next().await {
            ended.unwrap();
        }
        order.lock().unwrap().clone()
    }

    #[tokio::test]
    async fn groups_apply_large_entries_in_turn_and_a_small_one_goes_between() {
        assert_eq!(order(&[(3, TURN_BYTES), (3, TURN_BYTES), (2, 100)]).await, [2, 2, 0, 1, 0, 1, 0, 1]);
    }

    #[tokio::test]
    async fn a_turn_is_as_long_with_small_entries_as_with_a_large_one() {
        let order = order(&[(3, TURN_BYTES), (300, 0)]).await;
        let turns: Vec<_> = order.chunk_by(|one, next| one == next).map(|turn| (turn[0], turn.len())).collect();
        assert_eq!(turns, [(1, 8), (0, 1), (1, 128), (0, 1), (1, 128), (0, 1), (1, 36)]);
    }
}
