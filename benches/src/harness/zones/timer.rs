//! A timer with microsecond resolution. It sleeps on a dedicated thread, because Tokio's timer resolves only
//! milliseconds.

#![allow(clippy::disallowed_methods)] // benchmarks use the real clock

use std::collections::BinaryHeap;
use std::num::NonZeroU64;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

/// The thread's timer slack in nanoseconds. The kernel's default is 50,000.
const SLACK_NS: NonZeroU64 = NonZeroU64::new(1_000).expect("it is not 0");

/// The minimum sleep after waking tasks. Waking separately for each of thousands of delays per second would use a large
/// part of the core.
const SLEEP_MIN: Duration = Duration::from_micros(200);

/// Serves many concurrent delays from one thread, which exits on drop.
pub struct DelayLine {
    shared: Arc<Shared>,
}

struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    waiting: BinaryHeap<Waiting>,
    ended: bool,
}

/// Ordered in reverse, so that the max-heap returns the earliest deadline first.
struct Waiting {
    due: Instant,
    wake: oneshot::Sender<()>,
}

impl Ord for Waiting {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        other.due.cmp(&self.due)
    }
}

impl PartialOrd for Waiting {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Waiting {
    fn eq(&self, other: &Self) -> bool {
        self.due == other.due
    }
}

impl Eq for Waiting {}

impl DelayLine {
    /// Starts the timer thread.
    pub fn start() -> std::io::Result<Self> {
        let shared = Arc::new(Shared { state: Mutex::default(), changed: Condvar::new() });
        let of_thread = shared.clone();
        std::thread::Builder::new().name("delay line".into()).spawn(move || of_thread.run())?;
        Ok(Self { shared })
    }

    pub async fn wait(&self, delay: Duration) {
        let (wake, woken) = oneshot::channel();
        let due = Instant::now() + delay;
        let first = {
            let mut state = self.shared.lock();
            let first = state.waiting.peek().is_none_or(|next| due < next.due);
            state.waiting.push(Waiting { due, wake });
            first
        };
        if first {
            self.shared.changed.notify_one();
        }
        // The sender is only dropped with the delay line itself, which this call borrows.
        let _line_has_ended = woken.await;
    }
}

impl Drop for DelayLine {
    fn drop(&mut self) {
        self.shared.lock().ended = true;
        self.shared.changed.notify_one();
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(|e| e.into_inner())
    }

    fn run(&self) {
        // If this fails, delays are merely up to 50 µs longer.
        let _refused = crate::host::os::set_timer_slack(SLACK_NS);
        let (mut state, mut next_wake_min) = (self.lock(), Instant::now());
        while !state.ended {
            let now = Instant::now();
            while state.waiting.peek().is_some_and(|next| next.due <= now) {
                next_wake_min = now + SLEEP_MIN;
                let next = state.waiting.pop().expect("it is the first");
                let _gave_up = next.wake.send(());
            }
            state = match state.waiting.peek().map(|next| next.due) {
                None => self.changed.wait(state).unwrap_or_else(|e| e.into_inner()),
                Some(due) => {
                    let left = due.max(next_wake_min).saturating_duration_since(Instant::now());
                    self.changed.wait_timeout(state, left).unwrap_or_else(|e| e.into_inner()).0
                }
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn waits_end_in_the_order_of_their_times_and_none_too_early() {
        let line = DelayLine::start().unwrap();
        let start = Instant::now();
        let wait = async |ms: u64| {
            line.wait(Duration::from_millis(ms)).await;
            assert!(start.elapsed() >= Duration::from_millis(ms));
            ms
        };
        let mut ended = Vec::new();
        let (long, short) = (wait(60), wait(20));
        tokio::pin!(long, short);
        while ended.len() < 2 {
            tokio::select! {
                biased;
                ms = &mut long, if !ended.contains(&60) => ended.push(ms),
                ms = &mut short, if !ended.contains(&20) => ended.push(ms),
            }
        }
        assert_eq!(ended, [20, 60]);
    }
}
