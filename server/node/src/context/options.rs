//! The options and the environment that a node starts with.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use stoa_env::{Bounds, Clock, Entropy};
use stoa_protocol::{ClusterId, NodeId};
use stoa_raft::RaftTiming;
use stoa_raft::wal::WalOptions;

use crate::access::audit::AuditOptions;
use crate::placement::repartition::RepartitionOptions;

/// What a node is told at its start.
#[derive(Debug, Clone)]
pub struct NodeOptions {
    /// The cluster.
    pub cluster: ClusterId,
    /// This node's number.
    pub node: NodeId,
    /// Its zone.
    pub zone: String,
    /// Its pool.
    pub pool: String,
    /// Where others reach it.
    pub advertise: SocketAddr,
    /// The first members of the root group: three nodes in three zones.
    pub root: Vec<RootMember>,
    /// Partitions of the default set.
    pub partitions: u32,
    /// Nodes that must have joined before the default set is placed. With 0, this node never forms a cluster.
    pub nodes_expected: u32,
    /// The lowest and the highest cluster version that this node says it speaks: those of its program
    /// ([`stoa_protocol::versions::SPOKEN_VERSIONS`]), or fewer, to hold an upgrade back.
    pub versions: (u32, u32),
    /// Timing of replication.
    pub timing: RaftTiming,
    /// The log.
    pub wal: WalOptions,
    /// Bytes of one group's log after which a snapshot is taken.
    pub snapshot_log_bytes: u64,
    /// Bytes of all groups' logs together, that a start would have to apply, after which snapshots are taken.
    pub replay_log_bytes: u64,
    /// How long a batch of a heavy writer may wait for a node that lags.
    pub hold_max: Duration,
    /// Bytes of rows, as the rows count them, that one partition takes; writes beyond are refused, reads go on.
    pub partition_bytes_max: u64,
    /// How long a replica must have been out for good before it is built anew by itself; never, unless given.
    pub rebuild_after: Option<Duration>,
    /// How long it must have followed one leader, and been well, before it asks to lead its share; never, unless given.
    pub lead_after: Option<Duration>,
    /// How partitions split and merge.
    pub repartition: RepartitionOptions,
    /// How long it is known who did what.
    pub audit: AuditOptions,
}

/// A first member of the root group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RootMember {
    /// Its number.
    pub node: NodeId,
    /// Its zone.
    pub zone: String,
    /// Where it listens, as the configuration says; `None` if that is a name which nobody knows yet.
    pub addr: Option<SocketAddr>,
}

/// The outside world of a node.
pub struct World<D, T> {
    /// Its data directory.
    pub disk: D,
    /// The way to other processes.
    pub transport: T,
    /// Its clocks.
    pub clock: Arc<dyn Clock>,
    /// Its chance.
    pub entropy: Arc<dyn Entropy>,
    /// Where all that it bounds is counted, that of disk and transport among it.
    pub bounds: Bounds,
}
