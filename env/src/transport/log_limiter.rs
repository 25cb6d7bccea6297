//! Rate limiting for log messages that any unauthenticated peer can trigger.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use crate::BootTime;

/// The minimum time between two messages of one kind: short enough to be noticed, but too long to fill a disk.
const INTERVAL: Duration = Duration::from_secs(1);

/// Allows at most one message per second, and counts the suppressed ones.
#[derive(Debug, Default)]
pub(super) struct LogLimiter(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    last: Option<BootTime>,
    suppressed: u64,
}

impl LogLimiter {
    /// If a message may be logged now, returns how many were suppressed since the last one.
    pub(super) fn should_log(&self, now: BootTime) -> Option<u64> {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if state.last.is_some_and(|last| now.since(last) < INTERVAL) {
            state.suppressed += 1;
            return None;
        }
        state.last = Some(now);
        Some(std::mem::take(&mut state.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_message_per_second_is_logged_and_the_others_are_counted() {
        let limiter = LogLimiter::default();
        let at = |ms: u64| limiter.should_log(BootTime(ms * 1_000_000));
        assert_eq!([at(5), at(6), at(1_004), at(1_005), at(1_006)], [Some(0), None, None, Some(2), None]);
        assert_eq!(at(9_000), Some(1));
    }
}
