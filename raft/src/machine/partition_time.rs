//! One replica's estimate of the partition time, against which rows expire.
//!
//! Leaders put timestamps into commands, and the log's time is the largest so far. Between timestamps, the replica's
//! boot clock advances the time from the moment when it applied the last one. So no replica reads a wall clock, an idle
//! partition still ages, and a lagging replica's time is as old as its rows.
//!
//! Only a rewind of the log's time decreases it. If a timestamp is behind the local estimate, either it was delayed or
//! the local clock runs fast. The estimate is then kept, minus the most that the clock can have gained since the
//! previous timestamp ([`RaftTiming::clock_drift_ppm`]).
//!
//! The time is published with release and read with acquire, so a reader that sees a timestamp also sees the rows of its
//! command. It would otherwise expire a row that the command has renewed.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use stoa_env::BootTime;

use crate::runtime::timing::RaftTiming;

/// A timestamp that advances the time by more than this follows a long downtime, or comes from wrong clocks.
const LEAP_US_MIN: i64 = 600_000_000;

/// No timestamp has been applied.
const UNKNOWN: i64 = i64::MIN;

/// The partition time, in microseconds since 1970.
#[derive(Debug)]
pub(crate) struct PartitionTime {
    expires: AtomicBool,
    /// How much faster than true time the clock may run, in parts per million.
    drift_ppm: AtomicI64,
    /// The partition time minus the boot time, as of the last timestamp.
    offset: AtomicI64,
    /// The boot time at which that timestamp was applied. Only the apply task accesses it.
    advanced_at: AtomicI64,
    /// The highest time returned so far, which keeps the result monotonic.
    returned_max: AtomicI64,
    /// The boot time of the last leap, which is a timestamp more than `LEAP_US_MIN` ahead of the estimate.
    leapt_at: AtomicI64,
    /// Whether the time was ever set back.
    rewound: AtomicBool,
}

impl Default for PartitionTime {
    fn default() -> Self {
        let [offset, returned_max, leapt_at] = [UNKNOWN; 3].map(AtomicI64::new);
        Self {
            expires: AtomicBool::new(false),
            drift_ppm: AtomicI64::new(RaftTiming::default().clock_drift_ppm.into()),
            offset,
            advanced_at: AtomicI64::new(0),
            returned_max,
            leapt_at,
            rewound: AtomicBool::new(false),
        }
    }
}

impl PartitionTime {
    /// Sets how much faster than true time the clock may run.
    pub fn set_drift(&self, ppm: u32) {
        self.drift_ppm.store(ppm.into(), Ordering::Relaxed);
    }

    /// Records that the log's time has advanced to `stamp_us`.
    pub fn advance(&self, stamp_us: i64, now: BootTime) {
        let (now_us, offset) = (micros(now), self.offset.load(Ordering::Relaxed));
        let elapsed_us = now_us.saturating_sub(self.advanced_at.load(Ordering::Relaxed));
        if self.would_leap(stamp_us, now) {
            self.leapt_at.store(now_us, Ordering::Relaxed);
        }
        // Round up, because timestamps may arrive in quick succession.
        let drift_us =
            elapsed_us.saturating_mul(self.drift_ppm.load(Ordering::Relaxed)).saturating_add(999_999) / 1_000_000;
        let estimate = if offset == UNKNOWN { UNKNOWN } else { offset.saturating_sub(drift_us) };
        self.offset.store(stamp_us.saturating_sub(now_us).max(estimate), Ordering::Release);
        self.advanced_at.store(now_us, Ordering::Relaxed);
        if self.rewound.load(Ordering::Relaxed) {
            // A read that raced with the rewind may have put the old time back.
            self.returned_max.fetch_min(stamp_us.max(offset.saturating_add(now_us)), Ordering::AcqRel);
        }
    }

    /// Records that the log's time was set back to `stamp_us`.
    pub fn rewind(&self, stamp_us: i64, now: BootTime) {
        self.rewound.store(true, Ordering::Relaxed);
        self.offset.store(stamp_us.saturating_sub(micros(now)), Ordering::Release);
        self.advance(stamp_us, now);
    }

    /// Whether a timestamp would make the partition time leap far ahead of this replica's estimate.
    pub fn would_leap(&self, stamp_us: i64, now: BootTime) -> bool {
        let offset = self.offset.load(Ordering::Acquire);
        offset != UNKNOWN && stamp_us.saturating_sub(micros(now)).saturating_sub(offset) > LEAP_US_MIN
    }

    /// Microseconds since the last leap, or `i64::MAX` if there was none.
    pub fn since_leap_us(&self, now: BootTime) -> i64 {
        micros(now).saturating_sub(self.leapt_at.load(Ordering::Relaxed))
    }

    /// Records whether any feature group has rows that expire.
    pub fn set_expires(&self, expires: bool) {
        self.expires.store(expires, Ordering::Release);
    }

    /// Whether any feature group has rows that expire.
    #[inline]
    pub fn expires(&self) -> bool {
        self.expires.load(Ordering::Acquire)
    }

    /// The partition time at `now`, or `i64::MIN` before the first timestamp.
    pub fn now_us(&self, now: BootTime) -> i64 {
        let offset = self.offset.load(Ordering::Acquire);
        if offset == UNKNOWN {
            return UNKNOWN;
        }
        let time = offset.saturating_add(micros(now));
        self.returned_max.fetch_max(time, Ordering::AcqRel).max(time)
    }
}

fn micros(at: BootTime) -> i64 {
    (at.0 / 1_000) as i64
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: i64 = 60_000_000;

    fn at(minutes: i64) -> BootTime {
        BootTime((minutes * MINUTE) as u64 * 1_000)
    }

    #[test]
    fn time_advances_with_the_local_clock_from_the_newest_timestamp() {
        let time = PartitionTime::default();
        assert_eq!(time.now_us(at(5)), i64::MIN, "nobody has said what time it is");
        time.advance(1_000 * MINUTE, at(5));
        assert_eq!(time.now_us(at(5)), 1_000 * MINUTE);
        assert_eq!(time.now_us(at(65)), 1_060 * MINUTE, "an hour without a write");
        time.advance(1_100 * MINUTE, at(66));
        assert_eq!(time.now_us(at(67)), 1_101 * MINUTE, "the leader's word counts");
    }

    #[test]
    fn a_delayed_timestamp_does_not_set_the_time_back() {
        let time = PartitionTime::default();
        time.advance(0, at(0));
        time.advance(10 * MINUTE, at(15));
        assert_eq!(time.now_us(at(15)), 15 * MINUTE - 9 * MINUTE / 60, "less what the clock may have gained");
    }

    #[test]
    fn a_clock_that_is_as_fast_as_configured_does_not_run_away() {
        let ahead_after_100_minutes = |time: PartitionTime| {
            // The clock gains 5%.
            (0..=5).for_each(|step| time.advance(step * 20 * MINUTE, at(step * 21)));
            time.now_us(at(105)) - 100 * MINUTE
        };
        let configured = PartitionTime::default();
        configured.set_drift(50_000);
        assert_eq!(ahead_after_100_minutes(configured), 0);
        assert!(ahead_after_100_minutes(PartitionTime::default()) > 3 * MINUTE);
    }

    #[test]
    fn time_is_monotonic_while_a_fast_clock_is_corrected() {
        let time = PartitionTime::default();
        time.advance(0, at(0));
        assert_eq!(time.now_us(at(100)), 100 * MINUTE);
        time.advance(99 * MINUTE, at(100));
        assert_eq!(time.now_us(at(100)), 100 * MINUTE, "it stands");
        assert_eq!(time.now_us(at(101)), 100 * MINUTE, "and goes on when stamps have caught up");
        assert_eq!(time.now_us(at(103)), 102 * MINUTE);
        assert_eq!(time.now_us(at(102)), 102 * MINUTE, "also for a reader that looked at the clock earlier");
    }
}
