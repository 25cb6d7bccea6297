//! Raises the scheduling priority of a read thread, with a lower niceness and a shorter time slice. Both are best
//! effort: without them, reads only wait longer.

use std::sync::Once;
use std::time::Duration;

use rustix::process::getpriority_process;

use crate::BootTime;
use crate::os::{set_thread_nice, shorten_slice};

/// How far the thread's niceness is below that of other threads, if the process has the privilege.
///
/// A busy read thread gets 90% of a contended core, so that replication continues under overload. A lightly loaded one
/// leaves time for other threads anyway, and gets 99%. A thread that has used up its share waits a few milliseconds for
/// the next scheduler tick, and at 99% that happens a tenth as often.
const BOOST_BUSY: i32 = 10;
const BOOST_LIGHT_LOAD: i32 = 20;

/// The thread is lightly loaded if it has slept for at least a fifth of this window.
const LOAD_WINDOW: Duration = Duration::from_millis(100);

/// Adapts the priority of one read thread to its load.
pub(super) struct ReadPriority {
    /// The niceness of the other threads.
    base_nice: i32,
    since: BootTime,
    slept: Duration,
    /// The boost that was last requested.
    boost: i32,
}

impl ReadPriority {
    /// Raises the priority of the calling thread.
    pub fn raise(now: BootTime) -> Self {
        let priority = Self::new(getpriority_process(None).unwrap_or(0), now);
        priority.apply();
        shorten_slice();
        priority
    }

    /// Call after each poll of the sockets, with the time that the thread slept in it.
    pub fn record_sleep(&mut self, slept: Duration, now: BootTime) {
        if self.update_boost(slept, now) {
            self.apply();
        }
    }

    fn new(base_nice: i32, now: BootTime) -> Self {
        Self { base_nice, since: now, slept: Duration::ZERO, boost: BOOST_BUSY }
    }

    fn update_boost(&mut self, slept: Duration, now: BootTime) -> bool {
        self.slept += slept;
        let elapsed = now.since(self.since);
        if elapsed < LOAD_WINDOW {
            return false;
        }
        let boost = if self.slept < elapsed / 5 { BOOST_BUSY } else { BOOST_LIGHT_LOAD };
        (self.since, self.slept) = (now, Duration::ZERO);
        std::mem::replace(&mut self.boost, boost) != boost
    }

    fn apply(&self) {
        static LOGGED: Once = Once::new();
        let nice = self.base_nice - self.boost;
        if let Err(error) = set_thread_nice(nice) {
            LOGGED.call_once(|| {
                tracing::debug!(
                    %error, nice,
                    "cannot fully raise the priority of read threads: requires CAP_SYS_NICE or LimitNICE=-20"
                )
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_thread_has_a_smaller_boost_until_it_sleeps_again() {
        let (mut priority, mut now) = (ReadPriority::new(0, BootTime(0)), BootTime(0));
        let after_sleeping = |percent: u64| {
            let changes = (0..300).filter(|_| {
                now = now.plus(Duration::from_millis(1));
                priority.update_boost(Duration::from_micros(percent * 10), now)
            });
            (changes.count(), priority.boost)
        };
        assert_eq!(
            [50, 21, 19, 0, 99].map(after_sleeping),
            [(1, BOOST_LIGHT_LOAD), (0, BOOST_LIGHT_LOAD), (1, BOOST_BUSY), (0, BOOST_BUSY), (1, BOOST_LIGHT_LOAD)]
        );
    }
}
