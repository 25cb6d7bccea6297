//! Backoff between retries.

use std::time::Duration;

use stoa_protocol::ErrorCode;
use stoa_protocol::limits::DEADLINE_US_MAX;

use crate::error::is_outcome_unknown;

/// The first pause. A leader election takes a few hundred milliseconds. Starting low costs a few requests, and avoids
/// waiting when only a redirect was needed.
pub const PAUSE_FIRST: Duration = Duration::from_millis(5);

/// The limit of the exponential backoff. A node can still ask for a longer pause.
pub const PAUSE_MAX: Duration = Duration::from_millis(500);

/// The most attempts of one write or administrative call. Normally the deadline ends a call first. With three replicas
/// that fail immediately, a call makes about this many attempts in 60 s, the longest deadline.
pub const CALL_ATTEMPTS_MAX: u32 = 512;

// Assumes three attempts per pause, one for each replica. With jitter, the average pause is 3/4 of the maximum.
const _: () = assert!(
    (CALL_ATTEMPTS_MAX as u64 / 3) * (PAUSE_MAX.as_micros() as u64 / 4 * 3) > DEADLINE_US_MAX,
    "a call must not run out of attempts before its deadline"
);

/// The backoff of one call: exponential, with jitter so that clients that failed together do not retry together.
#[derive(Debug, Clone, Default)]
pub struct Backoff {
    attempts: u32,
    pauses: u32,
}

impl Backoff {
    /// Counts an attempt; false once there have been [`CALL_ATTEMPTS_MAX`].
    #[must_use]
    pub fn attempt(&mut self) -> bool {
        self.attempts += 1;
        self.attempts <= CALL_ATTEMPTS_MAX
    }

    /// Attempts so far.
    pub fn attempts(&self) -> u32 {
        self.attempts.min(CALL_ATTEMPTS_MAX)
    }

    /// The next pause: between half and the whole of 5, 10, 20 … 500 ms, and at least what the node asked for.
    /// `random` is 64 random bits.
    pub fn pause(&mut self, retry_after: Duration, random: u64) -> Duration {
        let ceiling = PAUSE_FIRST.saturating_mul(1 << self.pauses.min(10)).min(PAUSE_MAX);
        self.pauses += 1;
        jittered(ceiling, random).max(retry_after)
    }
}

/// A random duration between half of `ceiling` and all of it.
pub(crate) fn jittered(ceiling: Duration, random: u64) -> Duration {
    let half = ceiling / 2;
    let span = u64::try_from(half.as_nanos()).unwrap_or(u64::MAX).saturating_add(1);
    half + Duration::from_nanos(random % span)
}

/// Whether a node that responds with this code may have executed the request. All other codes mean that it has not.
pub fn leaves_outcome_open(code: ErrorCode) -> bool {
    is_outcome_unknown(code)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_with_jitter_to_a_bound_and_obey_the_node() {
        let mut backoff = Backoff::default();
        for (at, random) in (0..20).zip([0, u64::MAX, 7, 1 << 40].into_iter().cycle()) {
            let ceiling = PAUSE_FIRST.saturating_mul(1 << at.min(10)).min(PAUSE_MAX);
            let pause = backoff.pause(Duration::ZERO, random);
            assert!(pause >= ceiling / 2 && pause <= ceiling, "{pause:?} of {ceiling:?}");
        }
        assert_eq!(backoff.pause(Duration::from_secs(2), 1), Duration::from_secs(2));
    }

    #[test]
    fn a_failed_replica_has_executed_nothing_but_a_halted_one_may_have() {
        assert!(!leaves_outcome_open(ErrorCode::ReplicaOut));
        assert!(leaves_outcome_open(ErrorCode::Halted));
    }

    #[test]
    fn attempts_end() {
        let mut backoff = Backoff::default();
        assert_eq!((0..1_000).filter(|_| backoff.attempt()).count() as u32, CALL_ATTEMPTS_MAX);
    }
}
