//! Decides which of a leader's messages wait for the [rate limit](super::throttle).
//!
//! Only messages to learners wait. A voter that is behind reduces fault tolerance and may be needed for the next
//! commit.
//!
//! The leader retains a bounded amount of log for a learner. A transfer that is too slow for the group's writes would
//! end with the log purged, and start over forever. So each transfer has a [`Schedule`] that follows the growth of the
//! log, and does not wait while it is behind that schedule.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use openraft::RaftMetrics;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::type_config::alias::WatchReceiverOf;
use stoa_env::Clock;
use stoa_protocol::ReplicaId;

use crate::log::group_log::GroupLog;
use crate::log::types::StoaTypes;
use crate::network::throttle::Throttle;

/// A transfer may always run this many times as fast as the log grows.
const SPEEDUP_MIN: u64 = 2;
/// This many snapshot transfers must fit in the time that writes take to fill the retained log: one that started too
/// late, its repetition, and a margin.
const TRANSFERS_RETAINED: u64 = 3;

type Metrics = WatchReceiverOf<StoaTypes, RaftMetrics<StoaTypes>>;

/// Shared by a replica and its links.
pub(crate) struct Pacing {
    pub throttle: Throttle,
    pub clock: Arc<dyn Clock>,
    log: GroupLog,
    metrics: OnceLock<Metrics>,
    retained_bytes: AtomicU64,
}

/// The minimum progress of one transfer.
#[derive(Clone, Copy)]
pub(crate) struct Schedule {
    /// The size of the snapshot, or zero for a transfer of log entries.
    snapshot_bytes: u64,
    log_start: u64,
    pub sent: u64,
}

impl Pacing {
    pub fn new(throttle: Throttle, clock: Arc<dyn Clock>, log: GroupLog) -> Self {
        Self { throttle, clock, log, metrics: OnceLock::new(), retained_bytes: AtomicU64::new(u64::MAX) }
    }

    /// Raft is created after its network, so the metrics come later.
    pub fn attach(&self, metrics: Metrics) {
        self.metrics.get_or_init(|| metrics);
    }

    /// Sets how much log is retained for a replica that lags.
    pub fn set_retained(&self, bytes: u64) {
        self.retained_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Whether messages to this replica are subject to the limit. A new learner may not be in the metrics yet.
    pub fn applies_to(&self, replica: ReplicaId) -> bool {
        self.metrics.get().is_some_and(|metrics| {
            let metrics = metrics.borrow_watched();
            let configs = metrics.membership_config.membership().get_joint_config();
            metrics.state.is_leader() && !configs.iter().any(|voters| voters.contains(&replica.0))
        })
    }

    pub fn schedule(&self, snapshot_bytes: u64) -> Schedule {
        Schedule { snapshot_bytes, log_start: self.log.end_offset(), sent: 0 }
    }

    /// How many bytes the transfer is behind its schedule.
    pub fn overdue(&self, schedule: Schedule) -> usize {
        let retained = self.retained_bytes.load(Ordering::Relaxed).max(1);
        let speedup = (schedule.snapshot_bytes * TRANSFERS_RETAINED).div_ceil(retained).max(SPEEDUP_MIN);
        let grown = self.log.end_offset().saturating_sub(schedule.log_start);
        grown.saturating_mul(speedup).saturating_sub(schedule.sent) as usize
    }

    /// Waits for `quota`, but only while the replica is a learner and its transfer is on schedule.
    pub async fn wait(&self, replica: ReplicaId, schedule: Schedule, quota: impl Future<Output = ()>) {
        let Some(mut metrics) = self.metrics.get().cloned() else { return };
        let exempt = async {
            while self.applies_to(replica) && self.overdue(schedule) == 0 && metrics.changed().await.is_ok() {}
        };
        tokio::select! {
            biased;
            () = exempt => {}
            () = quota => {}
        }
    }
}
