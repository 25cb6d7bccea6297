//! The size and duration of each measurement.

use std::time::Duration;

use crate::harness::fixture::default_partitions;
use crate::host::profile::profile;
use crate::scenarios::workloads::Sizes;

/// The targets are defined for scale 1. At any other scale, every row is void.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Plan {
    /// 1 for a real run, or less for a smoke test.
    pub scale: f64,
    /// Whether to record profiles.
    pub profiles: bool,
}

impl Plan {
    fn scaled(self, of: u64, minimum: u64) -> u64 {
        ((of as f64 * self.scale).round() as u64).max(minimum)
    }

    /// Runs `record` only if profiles were requested.
    pub async fn profile(self, record: impl Future<Output = Vec<String>>) -> Vec<String> {
        if self.profiles { record.await } else { Vec::new() }
    }

    /// Profiles a process under a load, if profiles were requested.
    pub async fn profile_under(self, process: u32, load: impl Future) -> Vec<String> {
        self.profile(async { tokio::join!(profile(process, self.repetition()), load).0 }).await
    }

    /// The number of rows for P1, P4, P5 and P7.
    pub fn rows(self) -> u64 {
        self.scaled(10_000_000, 5_000)
    }

    /// The number of rows for P2, P6, P8, P10, P11 and the wide workloads.
    pub fn small_rows(self) -> u64 {
        self.scaled(200_000, 5_000)
    }

    /// The number of rows for P12, P13 and Redis hashes. It is a tenth of [`Self::rows`], because a hash takes 921
    /// bytes per row. If anything, fewer rows favor Redis.
    pub fn hash_rows(self) -> u64 {
        self.scaled(1_000_000, 5_000)
    }

    /// The final number of rows for P3, P9 and the in-process half of P5.
    pub fn growth_rows(self) -> u64 {
        self.scaled(20_000_000, 400_000)
    }

    /// The duration of one repetition.
    pub fn repetition(self) -> Duration {
        Duration::from_millis(self.scaled(4_000, 500))
    }

    pub fn repetitions(self) -> usize {
        if self.scale < 1.0 { 1 } else { 3 }
    }

    /// The duration of P2. A zone stops responding at the midpoint.
    pub fn loss_run(self) -> Duration {
        Duration::from_secs(self.scaled(60, 6))
    }

    /// The minimum number of calls in P11.
    pub fn rolling_calls(self) -> u32 {
        self.scaled(300_000, 1) as u32
    }

    /// The number of node failures in P6.
    pub fn failovers(self) -> usize {
        self.scaled(20, 2) as usize
    }

    /// The number of partitions in P8, and how long they are left idle.
    pub fn idle_partitions(self) -> (u64, Duration) {
        (self.scaled(1_000, 30), Duration::from_secs(self.scaled(60, 3)))
    }

    /// How long an idle node's CPU use is measured, and the age at which its memory is measured.
    pub fn idle(self) -> (Duration, Duration) {
        (Duration::from_secs(self.scaled(20, 10)), Duration::from_secs(self.scaled(900, 10)))
    }

    /// The sizes of the workloads that have no target.
    pub fn workloads(self) -> Sizes {
        Sizes {
            rows: self.small_rows(),
            seconds: 1,
            narrow_rows: Some(self.hash_rows()),
            partitions: default_partitions(),
            one_way: Duration::ZERO,
            rate_max: None,
        }
    }

    /// The number of writes in P10.
    pub fn visible_writes(self) -> usize {
        self.scaled(500, 20) as usize
    }
}
