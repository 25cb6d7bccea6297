//! One partition's replica on this node.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use stoa_env::{BootTime, planted};
use stoa_protocol::{ErrorBody, ErrorCode, LogIndex};
use stoa_raft::{PartitionView, Replica};
use stoa_store::PartitionReader;

use super::freshness::Freshness;
use crate::context::NodeGauges;

/// What a replica has to reach before it serves.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Barrier {
    /// An index that the leader has confirmed, once known.
    pub index: Option<LogIndex>,
    /// When the replica first reached such an index while partition time was still unknown.
    pub time_awaited_since: Option<BootTime>,
}

/// One partition's replica on this node.
pub(crate) struct HostedReplica {
    pub replica: Arc<Replica>,
    pub view: PartitionView,
    pub(crate) barrier: Mutex<Barrier>,
    /// When it last heard from a leader, or else when it started, in boot time.
    pub(crate) leader_seen_at: AtomicU64,
    /// The bound on its staleness.
    pub(crate) freshness: Freshness,
    /// Whether it started as the target of a split or merge. It can then be caught up without having its rows yet.
    pub(crate) is_repartition_target: bool,
    /// The incarnation of its partition set when it started. A quorum recovery raises that number.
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
            leader_seen_at: AtomicU64::new(now.0),
            freshness: Freshness::new(gauges.awaited.clone()),
            is_repartition_target: false,
            incarnation: 0,
            behind: AtomicBool::new(false),
            keys_read: AtomicU64::new(0),
            filtered_writes: tokio::sync::RwLock::new(()),
        }
    }

    /// False while it is the target of a split or merge, and has not received all rows from the sources.
    #[inline]
    pub(crate) fn is_open(&self, reader: &PartitionReader) -> bool {
        !self.is_repartition_target || reader.opened().is_some()
    }

    /// Fails once the partition is retired, because acknowledged writes to its keys may then be in other partitions.
    pub(crate) fn check_not_retired(&self) -> Result<(), ErrorBody> {
        let message = || {
            format!(
                "partition {} has been split or merged: its keys now belong to other partitions",
                self.replica.partition()
            )
        };
        self.view.reader().retired().map_or(Ok(()), |_| Err(ErrorBody::new(ErrorCode::Sealed, message())))
    }

    /// Like [`Freshness::reached`], but stops advancing at retirement, after which writes go to other partitions.
    #[inline]
    pub(crate) fn reached(&self, reader: &PartitionReader, applied: LogIndex) -> Option<BootTime> {
        let retired = reader.retired().filter(|_| !planted!(RetiredStaysFresh));
        self.freshness.reached(retired.map_or(applied, |retired| applied.min(LogIndex(retired.0 - 1))))
    }

    /// Whether it has applied what its leader has confirmed since it started.
    #[cfg(test)]
    pub(crate) fn has_reached_barrier(&self) -> bool {
        self.replica.is_caught_up() || crate::context::tasks::lock(&self.barrier).time_awaited_since.is_some()
    }

    /// The time since it last heard from a leader, or zero if it is the leader.
    pub(crate) fn leaderless_for(&self, now: BootTime) -> Duration {
        if self.replica.is_leader() {
            Duration::ZERO
        } else {
            now.since(BootTime(self.leader_seen_at.load(Ordering::Relaxed)))
        }
    }
}
