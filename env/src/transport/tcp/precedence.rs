//! A thread for reads goes before the others of its core. Both are wishes: without them everything works, and reads wait longer.

use std::sync::Once;
use std::time::Duration;

use rustix::process::{getpriority_process, setpriority_process};

use crate::BootTime;
#[cfg(target_os = "linux")]
use crate::priority::shorten_slice;

/// How much less nice than the others the thread is, where the process may do that. While it is busy it gets nine tenths of a core that both
/// want, so that replication goes on under overload. While it leaves them time anyhow it has more: whenever it has had its share, it waits for
/// the kernel's next tick, some milliseconds, and at 99 hundredths that happens a tenth as often.
const BUSY: i32 = 10;
const AT_EASE: i32 = 20;

/// It is at ease if it has slept for a fifth of this time.
const LOOK_BACK: Duration = Duration::from_millis(100);

/// That of one thread.
pub(super) struct Precedence {
    /// The niceness of the others.
    usual: i32,
    since: BootTime,
    slept: Duration,
    /// What was asked for last.
    ahead: i32,
}

impl Precedence {
    /// For the thread that calls it: on Linux niceness is a thread's own.
    pub fn take(now: BootTime) -> Self {
        let taken = Self::new(getpriority_process(None).unwrap_or(0), now);
        taken.ask();
        #[cfg(target_os = "linux")]
        shorten_slice();
        taken
    }

    /// After each look at the sockets, in which the thread has slept for so long.
    pub fn note(&mut self, slept: Duration, now: BootTime) {
        if self.changes(slept, now) {
            self.ask();
        }
    }

    fn new(usual: i32, now: BootTime) -> Self {
        Self { usual, since: now, slept: Duration::ZERO, ahead: BUSY }
    }

    fn changes(&mut self, slept: Duration, now: BootTime) -> bool {
        self.slept += slept;
        let passed = now.since(self.since);
        if passed < LOOK_BACK {
            return false;
        }
        let ahead = if self.slept < passed / 5 { BUSY } else { AT_EASE };
        (self.since, self.slept) = (now, Duration::ZERO);
        std::mem::replace(&mut self.ahead, ahead) != ahead
    }

    fn ask(&self) {
        static SAID: Once = Once::new();
        let nice = self.usual - self.ahead;
        if let Err(error) = setpriority_process(None, nice) {
            SAID.call_once(|| {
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

    /// What the kernel says of this thread, if it does.
    fn told(name: &str) -> Option<u64> {
        let all = std::fs::read_to_string("/proc/thread-self/sched").ok()?;
        all.lines().find_map(|line| line.strip_prefix(name)?.trim_start().strip_prefix(':')?.trim().parse().ok())
    }

    #[test]
    fn a_thread_that_hardly_sleeps_gives_way_until_it_does_again() {
        let (mut precedence, mut now) = (Precedence::new(0, BootTime(0)), BootTime(0));
        let after_sleeping = |percent: u64| {
            let changes = (0..300).filter(|_| {
                now = now.plus(Duration::from_millis(1));
                precedence.changes(Duration::from_micros(percent * 10), now)
            });
            (changes.count(), precedence.ahead)
        };
        assert_eq!(
            [50, 21, 19, 0, 99].map(after_sleeping),
            [(1, AT_EASE), (0, AT_EASE), (1, BUSY), (0, BUSY), (1, AT_EASE)]
        );
    }

    #[test]
    fn a_thread_gets_a_short_slice_and_keeps_its_policy_and_niceness() {
        let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap();
        let version: Vec<u32> = release.split(['.', '-']).take(2).map_while(|part| part.parse().ok()).collect();
        let check = move || {
            rustix::process::nice(1).unwrap();
            let state = || (rustix::process::getpriority_process(None).unwrap(), told("policy"));
            let before = state();
            shorten_slice();
            assert_eq!(state(), before);
            let has_slices = version >= vec![6, 12] && before.1 == Some(libc::SCHED_OTHER as u64);
            assert!(!has_slices || told("se.slice") == Some(SLICE_NS), "{:?}", told("se.slice"));
        };
        std::thread::spawn(check).join().unwrap();
    }
}
