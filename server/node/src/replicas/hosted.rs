//! One partition's replica on this node.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use stoa_env::{BootTime, planted};
use stoa_protocol::{ErrorBody, ErrorCode, LogIndex};
use stoa_raft::{PartitionView, Replica};
use stoa_store::PartitionReader;

use super::freshness::Freshness;
use crate::context::gauges::NodeGauges;

/// What a replica has to reach before it serves.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Barrier {
    /// An index that the leader has confirmed, once known.
    pub index: Option<LogIndex>,
    /// When such an index was reached for the first time, and the time of the partition was not known.
    pub timeless: Option<BootTime>,
}

/// One partition's replica on this node.
pub(crate) struct HostedReplica {
    /// The replica.
    pub replica: Arc<Replica>,
    /// The rows.
    pub view: PartitionView,
    /// What it has to reach before it serves.
    pub(crate) barrier: Mutex<Barrier>,
    /// When it last followed a leader, in boot time; when it started, if it has not.
    pub(crate) followed: AtomicU64,
    /// How old what it serves may be.
    pub(crate) freshness: Freshness,
    /// Whether it started as a target of a split or merge: to have caught up does not say then that it has its rows.
    pub(crate) is_repartition_target: bool,
    /// The incarnation of its partition set when it started.
    pub(crate) incarnation: u32,
    /// Whether the last health check found it lagging or without a quorum.
    pub(crate) behind: AtomicBool,
    /// An estimate of the keys read since the last health check.
    pub(crate) keys_read: AtomicU64,
    /// Held for reading from a write's check against the erasure lists until it is done, so that an erasure can wait.
    pub(crate) filtered_writes: tokio::sync::RwLock<()>,
}

impl HostedReplica {
    pub(crate) fn new(replica: Arc<Replica>, view: PartitionView, now: BootTime, gauges: &NodeGauges) -> Self {
        Self {
            replica,
            view,
            barrier: Mutex::default(),
            followed: AtomicU64::new(now.0),
            freshness: Freshness::new(gauges.awaited.clone()),
            is_repartition_target: false,
            incarnation: 0,
            behind: AtomicBool::new(false),
            keys_read: AtomicU64::new(0),
            filtered_writes: tokio::sync::RwLock::new(()),
        }
    }

    /// Whether it has all rows of those whose place it takes.
    #[inline]
    pub(crate) fn is_open(&self, reader: &PartitionReader) -> bool {
        !self.is_repartition_target || reader.opened().is_some()
    }

    /// Refuses what needs all that was acknowledged: once it is retired, that may lie in other partitions.
    pub(crate) fn check_not_retired(&self) -> Result<(), ErrorBody> {
        let message = || {
            format!(
                "partition {} has been split or merged: its keys now belong to other partitions",
                self.replica.partition()
            )
        };
        self.view.reader().retired().map_or(Ok(()), |_| Err(ErrorBody::new(ErrorCode::Sealed, message())))
    }

    /// As [`Freshness::reached`]. Once it is retired, writes may go to other partitions: its log then says nothing of how old its rows are.
    #[inline]
    pub(crate) fn reached(&self, reader: &PartitionReader, applied: LogIndex) -> Option<BootTime> {
        let retired = reader.retired().filter(|_| !planted!(RetiredStaysFresh));
        self.freshness.reached(retired.map_or(applied, |retired| applied.min(LogIndex(retired.0 - 1))))
    }

    /// Whether it has applied what its leader has confirmed since it started.
    #[cfg(test)]
    pub(crate) fn has_reached_barrier(&self) -> bool {
        self.replica.is_caught_up() || self.barrier.lock().unwrap_or_else(|e| e.into_inner()).timeless.is_some()
    }

    /// For how long it has followed no leader; zero if it leads.
    pub(crate) fn leaderless_for(&self, now: BootTime) -> Duration {
        if self.replica.leads() { Duration::ZERO } else { now.since(BootTime(self.followed.load(Ordering::Relaxed))) }
    }
}
