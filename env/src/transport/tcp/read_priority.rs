//! Raises the scheduling priority of a read thread, with a lower niceness and a shorter time slice. Both are best
//! effort: without them, reads only wait longer.

use std::sync::Once;
use std::time::Duration;

use rustix::process::{getpriority_process, setpriority_process};

use crate::BootTime;
#[cfg(target_os = "linux")]
use crate::priority::shorten_slice;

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
    /// Raises the priority of the calling thread. On Linux, niceness applies per thread.
    pub fn raise(now: BootTime) -> Self {
        let priority = Self::new(getpriority_process(None).unwrap_or(0), now);
        priority.apply();
        #[cfg(target_os = "linux")]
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
        if let Err(error) = setpriority_process(None, nice) {
            LOGGED.call_once(|| {
                tracing::debug!(
                    %error, nice,
                    "cannot fully raise the priority of read threads: requires CAP_SYS_NICE or LimitNICE=-20"
                )
            });
        }
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use crate::priority::SLICE_NS;

    /// A scheduler statistic of this thread, if the kernel reports it.
    fn sched_stat(name: &str) -> Option<u64> {
        let all = std::fs::read_to_string("/proc/thread-self/sched").ok()?;
        all.lines().find_map(|line| line.strip_prefix(name)?.trim_start().strip_prefix(':')?.trim().parse().ok())
    }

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

    #[test]
    fn a_thread_gets_a_short_slice_and_keeps_its_policy_and_niceness() {
        let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap();
        let version: Vec<u32> = release.split(['.', '-']).take(2).map_while(|part| part.parse().ok()).collect();
        let check = move || {
            rustix::process::nice(1).unwrap();
            let state = || (rustix::process::getpriority_process(None).unwrap(), sched_stat("policy"));
            let before = state();
            shorten_slice();
            assert_eq!(state(), before);
            let has_slices = version >= vec![6, 12] && before.1 == Some(libc::SCHED_OTHER as u64);
            assert!(!has_slices || sched_stat("se.slice") == Some(SLICE_NS), "{:?}", sched_stat("se.slice"));
        };
        std::thread::spawn(check).join().unwrap();
    }
}
