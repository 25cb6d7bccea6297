//! Computes the budget's limits and waits. It reads no clock: callers pass the time in.

use std::time::Duration;

use crate::BootTime;

/// The share of the cores that background work may use while the node serves reads.
pub const CPU_PERCENT_DEFAULT: u64 = 50;
/// The default disk rate while the node serves reads. Its minimum is above the default rate of replica moves.
const DISK_BYTES_PER_CORE_S: u64 = 64 << 20;
const DISK_BYTES_PER_S_MIN: u64 = 128 << 20;

/// A node is idle after this long without a read.
const IDLE_AFTER: Duration = Duration::from_secs(1);
/// The budget halves after each period with a delayed read, and doubles after each period without one.
pub(super) const PERIOD: Duration = Duration::from_millis(100);
/// A quarter of the budget always remains, so that a permanently overloaded node can still receive replicas.
const HALVINGS_MAX: u32 = 2;

/// The longest wait for CPU, well within the timeouts of scans and change streams.
pub(super) const CPU_WAIT_MAX: Duration = Duration::from_millis(250);
/// The longest wait for the disk: ten of the largest chunks at the lowest rate.
const DISK_WAIT_MAX: Duration = Duration::from_secs(10);
/// Unused time that carries over, to make up for timers that fire late.
const BURST: Duration = Duration::from_millis(2);
/// As [`BURST`], for the disk, where it also makes up for a slow sync.
const DISK_BURST: Duration = Duration::from_millis(20);

/// The resources that background work has used since the node started, and its current limits.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
#[non_exhaustive]
pub struct Usage {
    /// CPU time.
    pub cpu: Duration,
    /// Bytes read from and written to the disk.
    pub disk_bytes: u64,
    /// Time spent waiting for the budget, summed over jobs.
    pub throttled: Duration,
    /// The CPU limit in cores.
    pub cpu_limit: Option<f64>,
    /// The disk limit in bytes per second.
    pub disk_limit: Option<f64>,
    /// Bytes of bulk responses that bulk threads have sent.
    pub sent_by_bulk_threads: u64,
    /// Bytes of bulk responses that read threads have sent, because their connections also carry reads.
    pub sent_by_read_threads: u64,
}

pub(super) struct Reads {
    pub since_last: Duration,
    pub since_delayed: Duration,
}

#[derive(Default)]
pub(super) struct Budget {
    pub cpu_percent: u64,
    pub disk_bytes_per_s: Option<u64>,
    pub usage: Usage,
    cores: u64,
    halvings: u32,
    adjusted_at: BootTime,
    /// When the budget will have covered all charges so far.
    cpu_paid_at: BootTime,
    disk_paid_at: BootTime,
}

impl Budget {
    pub fn new(cores: usize) -> Self {
        Self { cores: cores as u64, cpu_percent: CPU_PERCENT_DEFAULT, ..Self::default() }
    }

    /// Updates the limits.
    pub fn adjust(&mut self, reads: Reads, now: BootTime) {
        let elapsed = now.since(self.adjusted_at);
        if elapsed >= PERIOD {
            self.adjusted_at = now;
            self.halvings = match reads.since_delayed.min(elapsed).div_duration_f64(PERIOD) as u32 {
                0 => HALVINGS_MAX.min(self.halvings + 1),
                quiet_periods => self.halvings.saturating_sub(quiet_periods),
            };
        }
        let (is_serving, divisor) = (reads.since_last < IDLE_AFTER, f64::from(1 << self.halvings));
        let default_rate = is_serving.then_some(DISK_BYTES_PER_S_MIN.max(self.cores * DISK_BYTES_PER_CORE_S));
        self.usage.cpu_limit = is_serving.then_some((self.cores * self.cpu_percent) as f64 / 100.0 / divisor);
        self.usage.disk_limit = self.disk_bytes_per_s.or(default_rate).map(|rate| rate as f64 / divisor);
    }

    /// Returns how long to wait. The part of the cost that would make that longer than `wait_max` is forgiven.
    pub fn charge_cpu(&mut self, cost: Duration, wait_max: Duration, now: BootTime) -> Duration {
        self.usage.cpu += cost;
        let Some(cores) = self.usage.cpu_limit else { return Duration::ZERO };
        advance(&mut self.cpu_paid_at, cost.div_f64(cores), (BURST + cost, wait_max), now)
    }

    /// Returns how long to wait, and how much of that is for these bytes.
    pub fn charge_disk(&mut self, bytes: u64, now: BootTime) -> (Duration, Duration) {
        self.usage.disk_bytes += bytes;
        let Some(rate) = self.usage.disk_limit else { return (Duration::ZERO, Duration::ZERO) };
        let (earlier, cost) = (self.disk_paid_at.since(now), Duration::from_secs_f64(bytes as f64 / rate));
        let wait = advance(&mut self.disk_paid_at, cost, (DISK_BURST, DISK_WAIT_MAX), now);
        (wait, wait.saturating_sub(earlier))
    }

    pub fn refund_disk(&mut self, time: Duration) {
        self.disk_paid_at = BootTime(self.disk_paid_at.0.saturating_sub(time.as_nanos() as u64));
    }
}

fn advance(paid_at: &mut BootTime, by: Duration, (burst, wait_max): (Duration, Duration), now: BootTime) -> Duration {
    let unused = now.since(*paid_at).saturating_sub(burst);
    *paid_at = paid_at.plus(unused + by).min(now.plus(wait_max)).max(*paid_at);
    paid_at.since(now)
}
