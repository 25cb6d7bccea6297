//! A node's clocks.
//!
//! - Boot time measures durations. It continues while the machine is suspended, so a lease expires even if its holder
//!   is suspended.
//! - Wall time can jump. It is used for event times, and to align the wakeups of different nodes.
//! - Monotonic time (`CLOCK_MONOTONIC`) drives Tokio's timers. It stops during suspend, so no decision may depend on
//!   it, and [`Clock`] does not expose it.

use std::time::Duration;

/// Nanoseconds since this machine booted, including time spent suspended. Only differences are meaningful.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BootTime(pub u64);

impl BootTime {
    /// The time from `earlier` to `self`, or zero if `earlier` is later.
    #[inline]
    pub fn since(self, earlier: BootTime) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }

    /// This time plus `by`, saturating at the largest representable time (584 years of uptime).
    #[inline]
    pub fn plus(self, by: Duration) -> BootTime {
        BootTime(self.0.saturating_add(u64::try_from(by.as_nanos()).unwrap_or(u64::MAX)))
    }
}

/// Microseconds since 1970-01-01T00:00:00Z according to the system clock, ignoring leap seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WallTime(pub i64);

impl WallTime {
    /// The time until the first multiple of `step` that is at least `least` away. The result is less than `least +
    /// step` for any clock reading.
    pub fn until_aligned(self, step: Duration, least: Duration) -> Duration {
        let then = i128::from(self.0) + least.as_micros() as i128;
        least + Duration::from_micros((-then).rem_euclid(step.as_micros().max(1) as i128) as u64)
    }
}

/// The clocks of one node. Readings of `boot` never go backward.
pub trait Clock: Send + Sync + 'static {
    /// Time since boot, including suspend. Use it for deadlines, leases, elections and staleness.
    fn boot(&self) -> BootTime;
    /// Wall time. Use it for event timestamps and aligned wakeups, and never to decide ordering or leases.
    fn wall(&self) -> WallTime;
}

/// The kernel's clocks: `CLOCK_BOOTTIME` (`CLOCK_MONOTONIC_RAW` on macOS) and `CLOCK_REALTIME`.
#[derive(Debug, Default, Clone, Copy)]
pub struct RealClock;

impl Clock for RealClock {
    fn boot(&self) -> BootTime {
        BootTime(crate::os::boot_time_ns())
    }

    fn wall(&self) -> WallTime {
        let t = rustix::time::clock_gettime(rustix::time::ClockId::Realtime);
        WallTime(t.tv_sec * 1_000_000 + t.tv_nsec / 1_000)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aligned_wakeups_coincide_and_are_near_for_any_wall_time() {
        let (step, least) = (Duration::from_micros(200), Duration::from_micros(25));
        let until = |now| WallTime(now).until_aligned(step, least).as_micros();
        assert_eq!([1_000, 1_003, 1_175, 1_176, -3, -100].map(until), [200, 197, 25, 224, 203, 100]);
        assert!([i64::MIN, i64::MAX].map(until).iter().all(|until| (25..225).contains(until)));
    }

    #[test]
    fn boot_time_never_goes_backward_and_differences_saturate() {
        let clock = RealClock;
        let mut last = clock.boot();
        for _ in 0..10_000 {
            let now = clock.boot();
            assert!(now >= last);
            last = now;
        }
        assert_eq!(BootTime(5).since(BootTime(9)), Duration::ZERO);
        assert_eq!(BootTime(u64::MAX).plus(Duration::from_secs(1)), BootTime(u64::MAX));
        assert!(clock.wall().0 > 1_600_000_000_000_000, "the calendar of this machine is before 2020");
    }
}
