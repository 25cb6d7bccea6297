//! How long the node's loops pause. They are to take a small part of a core with any number of replicas, and never much of it at once.
//!
//! - While the node is calm, they look once in [`CALM_PULSES`]. All at once: to wake costs more than they do.
//! - A replica that rests is not in the processor's caches, so a look at a thousand takes milliseconds. Loops that look at all of them then
//!   take turns, or a write would wait for a dozen such looks; and while the node is calm they leave some out.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::sync::{Mutex, watch};

use super::NodeContext;

/// Pulses between two looks of a calm node.
const CALM_PULSES: u64 = 8;
/// What a loop that looks at every replica adds to its pause for each of them.
pub(crate) const PAUSE_EACH: Duration = Duration::from_micros(200);
/// What lies between two turns for each replica that rests, and at the most: a loop has its turn within half a second.
const TURN_EACH: Duration = Duration::from_micros(50);
const TURN_MAX: Duration = Duration::from_millis(50);
/// With fewer replicas at rest there are no turns, and no look is left out.
const MANY: u32 = 256;
/// Looks in a row that are left out at the most; one for each [`MANY`].
const LEFT_OUT_MAX: u32 = 4;

/// What the last pulse has found.
#[derive(Debug, Default)]
pub(crate) struct Lulls {
    /// Whether all replicas rest, and neither the log nor the root state has moved.
    calm: watch::Sender<bool>,
    /// Replicas that serve and rest.
    resting: AtomicU32,
    turn: Arc<Mutex<()>>,
}

impl Lulls {
    /// Takes what the pulse of this number has found.
    pub fn note(&self, pulse: u64, calm: bool, resting: u32) {
        self.resting.store(resting, Ordering::Relaxed);
        self.calm.send_if_modified(|was| std::mem::replace(was, calm) != calm || pulse.is_multiple_of(CALM_PULSES));
    }

    pub fn is_calm(&self) -> bool {
        *self.calm.borrow()
    }

    /// `usual`, or while the node is calm until a look is due after so many that are left out, or until `state` changes.
    fn pause<S>(
        &self,
        usual: Duration,
        left_out: u32,
        mut state: watch::Receiver<S>,
    ) -> impl Future<Output = ()> + use<S> {
        let mut calm = self.calm.subscribe();
        async move {
            if !*calm.borrow_and_update() {
                return stoa_env::sleep(usual).await;
            }
            let due = async {
                for _ in 0..=left_out {
                    if calm.changed().await.is_err() || !*calm.borrow_and_update() {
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

    fn pause_of_scan<S>(&self, usual: Duration, state: watch::Receiver<S>) -> impl Future<Output = ()> + use<S> {
        let (resting, calm, turn) = (self.resting.load(Ordering::Relaxed), self.calm.subscribe(), self.turn.clone());
        let pause = self.pause(usual, (resting / MANY).min(LEFT_OUT_MAX), state);
        async move {
            pause.await;
            if resting >= MANY && !*calm.borrow() {
                let _turn = turn.lock().await;
                stoa_env::sleep((TURN_EACH * resting).min(TURN_MAX)).await;
            }
        }
    }
}

impl NodeContext {
    /// The pause of a loop that has nothing to do while all groups rest: `usual`, or longer for as long as they do.
    pub(crate) fn lull(&self, usual: Duration) -> impl Future<Output = ()> + use<> {
        self.lulls.pause(usual, 0, self.state.subscribe())
    }

    /// The longest that a [`lull`](Self::lull) takes.
    pub(crate) fn lull_max(&self) -> Duration {
        self.options.timing.pulse() * CALM_PULSES as u32
    }

    /// The [`lull`](Self::lull) of a loop that looks at every replica, and can wait where many rest.
    pub(crate) fn lull_of_scan(&self, usual: Duration) -> impl Future<Output = ()> + use<> {
        self.lulls.pause_of_scan(usual, self.state.subscribe())
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    /// After how many milliseconds three loops look, on a node that is calm until a pulse, and whose root state changes at one.
    async fn looks(resting: u32, calm_until: u64, changes_at: u64) -> Vec<u64> {
        #[allow(clippy::disallowed_methods)] // paused time
        let start = tokio::time::Instant::now();
        let (lulls, state) = (Lulls::default(), watch::Sender::new(()));
        lulls.note(0, calm_until > 0, resting);
        let pulses = async {
            for pulse in 1..100 {
                stoa_env::sleep(Duration::from_millis(200)).await;
                lulls.note(pulse, pulse < calm_until, resting);
                state.send_if_modified(|()| pulse == changes_at);
            }
        };
        let look = async |_| {
            lulls.pause_of_scan(Duration::from_millis(100), state.subscribe()).await;
            start.elapsed().as_millis() as u64
        };
        let (mut looks, ()) = tokio::join!(join_all((0..3).map(look)), pulses);
        looks.sort_unstable();
        looks
    }

    #[tokio::test(start_paused = true)]
    async fn loops_take_turns_where_many_rest_and_some_do_not() {
        assert_eq!(looks(64, 0, 0).await, [100; 3]);
        assert_eq!(looks(400, 0, 0).await, [120, 140, 160]);
        assert_eq!(looks(8_000, 0, 0).await, [150, 200, 250]);
        assert_eq!(looks(1_000, 10, 0).await, [2_050, 2_100, 2_150], "also when a calm ends");
    }

    #[tokio::test(start_paused = true)]
    async fn loops_of_a_calm_node_look_together_more_seldom_where_many_rest_and_at_once_when_the_root_state_changes() {
        assert_eq!(looks(64, 100, 0).await, [1_600; 3]);
        assert_eq!(looks(1_000, 100, 0).await, [6_400; 3]);
        assert_eq!(looks(8_000, 100, 0).await, [8_000; 3]);
        assert_eq!(looks(1_000, 100, 10).await, [2_000; 3]);
    }
}
