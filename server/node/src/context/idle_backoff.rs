//! Slows down the background loops, so that they use a small share of a core with any number of replicas, and cause no
//! bursts.
//!
//! - On an idle node, loops run once per [`IDLE_POLL_HEARTBEATS`]. They all run together, because waking up costs more
//!   than their work.
//! - Quiescent replicas are not in the CPU caches, so scanning a thousand takes milliseconds. Loops that scan all
//!   replicas are then staggered, or a write could wait behind a dozen scans. On an idle node they also skip some runs.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::sync::{Mutex, watch};

use super::NodeContext;

/// On an idle node, background loops run once per this many coalesced heartbeats.
const IDLE_POLL_HEARTBEATS: u64 = 8;
/// How much each replica adds to the interval of a loop that scans all replicas.
pub(crate) const SCAN_INTERVAL_PER_REPLICA: Duration = Duration::from_micros(200);
/// The gap between two staggered scans per quiescent replica, and its limit. Every loop runs within half a second.
const STAGGER_PER_REPLICA: Duration = Duration::from_micros(50);
const STAGGER_MAX: Duration = Duration::from_millis(50);
/// With fewer quiescent replicas, scans are neither staggered nor skipped.
const MANY_REPLICAS: u32 = 256;
/// The most consecutive runs that a scan skips. It skips one per [`MANY_REPLICAS`].
const SKIPPED_POLLS_MAX: u32 = 4;

/// The state of the node at the last coalesced heartbeat.
#[derive(Debug, Default)]
pub(crate) struct IdleBackoff {
    /// Whether all replicas are quiescent, and neither the log nor the metadata has changed.
    idle: watch::Sender<bool>,
    /// The number of serving replicas that are quiescent.
    quiescent: AtomicU32,
    turn: Arc<Mutex<()>>,
}

impl IdleBackoff {
    /// Records the state at the heartbeat with this sequence number.
    pub fn update(&self, heartbeat: u64, idle: bool, quiescent: u32) {
        self.quiescent.store(quiescent, Ordering::Relaxed);
        self.idle.send_if_modified(|was| {
            std::mem::replace(was, idle) != idle || heartbeat.is_multiple_of(IDLE_POLL_HEARTBEATS)
        });
    }

    pub fn is_idle(&self) -> bool {
        *self.idle.borrow()
    }

    /// Sleeps for `interval`. On an idle node, it instead sleeps for `skipped + 1` idle polls (one per
    /// `IDLE_POLL_HEARTBEATS`), or until the node becomes active or `state` changes.
    fn pause<S>(
        &self,
        interval: Duration,
        skipped: u32,
        mut state: watch::Receiver<S>,
    ) -> impl Future<Output = ()> + use<S> {
        let mut idle = self.idle.subscribe();
        async move {
            if !*idle.borrow_and_update() {
                return stoa_env::sleep(interval).await;
            }
            let due = async {
                for _ in 0..=skipped {
                    if idle.changed().await.is_err() || !*idle.borrow_and_update() {
                        break;
                    }
                }
            };
            tokio::select! {
                biased;
                () = due => {}
                _ = state.changed() => {}
            }
        }
    }

    fn scan_sleep<S>(&self, interval: Duration, state: watch::Receiver<S>) -> impl Future<Output = ()> + use<S> {
        let (quiescent, idle, turn) =
            (self.quiescent.load(Ordering::Relaxed), self.idle.subscribe(), self.turn.clone());
        let pause = self.pause(interval, (quiescent / MANY_REPLICAS).min(SKIPPED_POLLS_MAX), state);
        async move {
            pause.await;
            if quiescent >= MANY_REPLICAS && !*idle.borrow() {
                let _turn = turn.lock().await;
                stoa_env::sleep((STAGGER_PER_REPLICA * quiescent).min(STAGGER_MAX)).await;
            }
        }
    }
}

impl NodeContext {
    /// The sleep of a loop that has no work while all replicas are quiescent: `interval`, or longer on an idle node.
    pub(crate) fn idle_sleep(&self, interval: Duration) -> impl Future<Output = ()> + use<> {
        self.idle_backoff.pause(interval, 0, self.state.subscribe())
    }

    /// The longest duration of [`Self::idle_sleep`] on an idle node.
    pub(crate) fn idle_sleep_max(&self) -> Duration {
        self.options.timing.tick() * IDLE_POLL_HEARTBEATS as u32
    }

    /// Like [`Self::idle_sleep`], for a loop that scans all replicas and can be delayed if many are quiescent.
    pub(crate) fn scan_sleep(&self, interval: Duration) -> impl Future<Output = ()> + use<> {
        self.idle_backoff.scan_sleep(interval, self.state.subscribe())
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    /// The times in milliseconds at which three loops wake. The node is idle until one heartbeat, and its metadata
    /// changes at another.
    async fn polls(quiescent: u32, idle_until: u64, changes_at: u64) -> Vec<u64> {
        #[allow(clippy::disallowed_methods)] // paused time
        let start = tokio::time::Instant::now();
        let (idle_backoff, state) = (IdleBackoff::default(), watch::Sender::new(()));
        idle_backoff.update(0, idle_until > 0, quiescent);
        let heartbeats = async {
            for heartbeat in 1..100 {
                stoa_env::sleep(Duration::from_millis(200)).await;
                idle_backoff.update(heartbeat, heartbeat < idle_until, quiescent);
                state.send_if_modified(|()| heartbeat == changes_at);
            }
        };
        let poll = async |_| {
            idle_backoff.scan_sleep(Duration::from_millis(100), state.subscribe()).await;
            start.elapsed().as_millis() as u64
        };
        let (mut polls, ()) = tokio::join!(join_all((0..3).map(poll)), heartbeats);
        polls.sort_unstable();
        polls
    }

    #[tokio::test(start_paused = true)]
    async fn scans_are_staggered_on_an_active_node_with_many_quiescent_replicas() {
        assert_eq!(polls(64, 0, 0).await, [100; 3]);
        assert_eq!(polls(400, 0, 0).await, [120, 140, 160]);
        assert_eq!(polls(8_000, 0, 0).await, [150, 200, 250]);
        assert_eq!(polls(1_000, 10, 0).await, [2_050, 2_100, 2_150], "also when a calm ends");
    }

    #[tokio::test(start_paused = true)]
    async fn loops_on_an_idle_node_run_together_and_rarely_unless_the_metadata_changes() {
        assert_eq!(polls(64, 100, 0).await, [1_600; 3]);
        assert_eq!(polls(1_000, 100, 0).await, [6_400; 3]);
        assert_eq!(polls(8_000, 100, 0).await, [8_000; 3]);
        assert_eq!(polls(1_000, 100, 10).await, [2_000; 3]);
    }
}
