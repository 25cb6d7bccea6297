//! Simulated clocks on top of Tokio's paused time. Each machine has its own rate and offset, its wall clock can jump,
//! and all its clocks can stop during a suspension.

use std::sync::{Mutex, MutexGuard};

use stoa_env::{BootTime, Clock, WallTime};
use tokio::time::Instant;

/// Boot time at the start of a run. It is large because openraft subtracts timeouts from it.
const BOOT_BASE_NS: u64 = 1_000_000_000_000_000;
/// Wall-clock time at the start of a run, in microseconds: 2026-01-01T00:00:00Z.
pub const WALL_BASE_US: i64 = 1_767_225_600_000_000;

/// The current true time of the simulation.
#[allow(clippy::disallowed_methods)] // simulated time itself
pub fn now() -> Instant {
    Instant::now()
}

/// A machine's boot clock and wall clock. They outlive the machine's processes.
#[derive(Debug)]
pub struct SimClock {
    start: Instant,
    boot_offset_ns: u64,
    /// The initial rate (ppm) and wall-clock offset (microseconds).
    initial: (i64, i64),
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// A point in true time. `counted_ns` is the time that the clock had counted by then.
    since: Instant,
    counted_ns: i128,
    /// Deviation from true time, in parts per million.
    rate_ppm: i64,
    stopped: bool,
    wall_offset_us: i64,
}

impl State {
    fn counted_ns(&self) -> i128 {
        if self.stopped {
            return self.counted_ns;
        }
        let true_ns = self.since.elapsed().as_nanos() as i128;
        self.counted_ns + true_ns + true_ns * i128::from(self.rate_ppm) / 1_000_000
    }

    /// Fixes the time counted so far, so that a change of rate affects only the future.
    fn accumulate(&mut self) {
        self.counted_ns = self.counted_ns();
        self.since = now();
    }
}

impl SimClock {
    /// A clock that starts counting at `start`.
    pub fn new(start: Instant, rate_ppm: i64, boot_offset_ns: u64, wall_offset_us: i64) -> Self {
        let state = State { since: start, counted_ns: 0, rate_ppm, stopped: false, wall_offset_us };
        Self { start, boot_offset_ns, initial: (rate_ppm, wall_offset_us), state: Mutex::new(state) }
    }

    /// The deviation from true time, in parts per million.
    pub fn rate_ppm(&self) -> i64 {
        self.lock().rate_ppm
    }

    /// Changes the deviation from now on.
    pub fn set_rate_ppm(&self, rate_ppm: i64) {
        let mut state = self.lock();
        state.accumulate();
        state.rate_ppm = rate_ppm;
    }

    /// Moves the wall clock forward, or back if `by_us` is negative.
    pub fn jump_wall(&self, by_us: i64) {
        self.lock().wall_offset_us += by_us;
    }

    /// Stops both clocks, as in a paused virtual machine.
    pub fn stop(&self) {
        let mut state = self.lock();
        state.accumulate();
        state.stopped = true;
    }

    /// Lets the clocks continue from where they stopped.
    pub fn resume(&self) {
        let mut state = self.lock();
        state.accumulate();
        state.stopped = false;
    }

    /// Restarts the clocks and restores the initial rate and offset. The wall clock loses its accumulated error, as it
    /// would with NTP.
    pub fn heal(&self) {
        let mut state = self.lock();
        state.accumulate();
        state.stopped = false;
        (state.rate_ppm, state.wall_offset_us) = self.initial;
        state.wall_offset_us += ((self.start.elapsed().as_nanos() as i128 - state.counted_ns) / 1_000) as i64;
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(|e| e.into_inner())
    }
}

impl Clock for SimClock {
    fn boot(&self) -> BootTime {
        BootTime(BOOT_BASE_NS + self.boot_offset_ns + self.lock().counted_ns() as u64)
    }

    fn wall(&self) -> WallTime {
        let state = self.lock();
        WallTime(WALL_BASE_US + state.wall_offset_us + (state.counted_ns() / 1_000) as i64)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(flavor = "current_thread", start_paused = true)]
    async fn a_clock_keeps_its_rate_stops_and_jumps_and_boot_time_never_goes_back() {
        let clock = SimClock::new(now(), 100_000, 0, 0);
        let start = clock.boot();
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(clock.boot().since(start), Duration::from_millis(1_100));
        clock.set_rate_ppm(-100_000);
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(clock.boot().since(start), Duration::from_millis(2_000));
        clock.stop();
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert_eq!(clock.boot().since(start), Duration::from_millis(2_000));
        clock.resume();
        let wall = clock.wall();
        clock.jump_wall(-3_600_000_000);
        assert_eq!(clock.wall(), WallTime(wall.0 - 3_600_000_000));
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(clock.boot().since(start), Duration::from_millis(2_900));
    }
}
