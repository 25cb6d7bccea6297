//! The health model: what a node reports about itself, and the cluster-wide assessment of those reports. Status,
//! readiness, metrics, the console and the placement planner all use these types.

use std::fmt;

use crate::control::cluster::placement::{MoveProgress, NodeState, PlannerStatus};
use crate::topology::map::NodeInfo;
use crate::wire::codec::{DecodeError, Reader, Wire};
use crate::wire::ids::{MapVersion, NodeId, PartitionId, ReplicaId};

macro_rules! causes {
    ($(#[doc = $doc:literal] $variant:ident = $name:literal,)*) => {
        /// Why a node is unhealthy. Root causes sort before their symptoms.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Cause {
            $(#[doc = $doc] $variant,)*
        }

        impl Cause {
            /// Every cause.
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// The stable name used on the wire, in JSON and in metric labels.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }
        }
    };
}

causes! {
    /// The node did not answer.
    Unreachable = "unreachable",
    /// The node was removed from the cluster.
    Removed = "removed",
    /// The data directory is not the registered one, or was lost while the node was running.
    DataMissing = "data_missing",
    /// The cluster is not formed, or the node has not joined it.
    NotJoined = "not_joined",
    /// The node is shutting down.
    ShuttingDown = "shutting_down",
    /// The log disk is full.
    DiskFull = "disk_full",
    /// Writes to the log disk do not complete.
    DiskStalled = "disk_stalled",
    /// The write-ahead log has reached its size limit, and rejects writes.
    LogFull = "log_full",
    /// The node has reached its memory limit.
    MemoryFull = "memory_full",
    /// The node cannot reach a running node that it shares a partition with.
    Network = "network",
    /// A replica has halted or cannot start.
    ReplicaFailed = "replica_failed",
    /// A replica is starting or being rebuilt.
    CatchingUp = "catching_up",
    /// A replica has no leader, or leads without a quorum.
    NoQuorum = "no_quorum",
    /// A replica is behind another replica of its partition.
    Lagging = "lagging",
    /// The node's copy of the metadata, including permissions, may be out of date.
    MetadataStale = "metadata_stale",
    /// The node's clock differs from cluster time, or is behind its data.
    ClockSkew = "clock_skew",
    /// The node's certificate files cannot be read or used, so it keeps earlier certificates and could not restart.
    CertificatesUnusable = "certificates_unusable",
    /// A cause reported by a different release.
    Other = "other",
}

impl Wire for Cause {
    fn put(&self, out: &mut Vec<u8>) {
        self.name().to_owned().put(out);
    }

    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let name = String::get(input)?;
        Ok(Self::ALL.iter().copied().find(|cause| cause.name() == name).unwrap_or(Self::Other))
    }
}

/// One reason why a node is unhealthy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    /// The kind of fault.
    pub cause: Cause,
    /// A description for operators.
    pub detail: String,
}
crate::wire_struct!(Fault { cause, detail });

impl Fault {
    /// A fault with a description.
    pub fn new(cause: Cause, detail: impl Into<String>) -> Self {
        Self { cause, detail: detail.into() }
    }

    /// The node's clock is `ahead_us` ahead of what `reference` describes, or behind it if that is negative.
    pub fn clock_skew(ahead_us: i64, reference: &str) -> Self {
        let seconds = (ahead_us.unsigned_abs() + 500_000) / 1_000_000;
        let direction = if ahead_us < 0 { "behind" } else { "ahead of" };
        Self::new(Cause::ClockSkew, format!("its clock is {seconds} s {direction} {reference}"))
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.detail)
    }
}

/// A node's report about itself.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeReport {
    /// The ID of its data directory.
    pub incarnation: u64,
    /// The version of its metadata.
    pub map_version: MapVersion,
    /// Sorted by cause; empty if the node is healthy.
    pub faults: Vec<Fault>,
    /// Nodes that it shares a partition with and cannot reach.
    pub unreachable: Vec<NodeId>,
    /// Its running replicas, sorted by partition.
    pub replicas: Vec<ReplicaReport>,
    /// Its recent load.
    pub load: Load,
    /// Present on the metadata leader, which runs the planner.
    pub planner: Option<PlannerStatus>,
}
crate::wire_struct!(NodeReport {
    incarnation,
    map_version,
    faults: list,
    unreachable: list,
    replicas: list,
    load,
    planner
});

impl NodeReport {
    /// Its replica of a partition.
    pub fn replica(&self, partition: PartitionId) -> Option<&ReplicaReport> {
        self.replicas.binary_search_by_key(&partition, |replica| replica.partition).ok().map(|at| &self.replicas[at])
    }
}

/// A running replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ReplicaReport {
    /// Its partition.
    pub partition: PartitionId,
    /// Its ID.
    pub id: ReplicaId,
    /// Whether it is serving, in contact with a quorum and not lagging.
    pub in_sync: bool,
    /// Whether it is the leader.
    pub leads: bool,
    /// The size of its rows.
    pub bytes: u64,
    /// Keys read per second since the previous health check.
    pub keys_per_s: u64,
}
crate::wire_struct!(ReplicaReport { partition, id, in_sync, leads, bytes, keys_per_s });

/// A node's recent load. Values that are not known are 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Load {
    /// Read requests per second.
    pub reads_per_s: u64,
    /// Keys read per second.
    pub keys_per_s: u64,
    /// The 99th percentile of read latency, in microseconds.
    pub read_p99_us: u64,
    /// CPU in use, in thousandths of a core.
    pub cpu_millis: u64,
    /// CPU available, in thousandths of a core.
    pub cpu_limit_millis: u64,
    /// Memory in use, in bytes.
    pub memory_bytes: u64,
    /// The memory limit, in bytes.
    pub memory_limit_bytes: u64,
    /// Free space on the file system of the data directory, if known.
    pub disk_free_bytes: Option<u64>,
}
crate::wire_struct!(Load {
    reads_per_s,
    keys_per_s,
    read_p99_us,
    cpu_millis,
    cpu_limit_millis,
    memory_bytes,
    memory_limit_bytes,
    disk_free_bytes
});

/// The percentage of its memory limit that moves may fill a node to.
const FILL_PERCENT: u64 = 90;

impl Load {
    /// The size of the replicas that a node can still take. On disk, a new snapshot is written before the old one is
    /// deleted.
    pub fn free_bytes(&self) -> u64 {
        let limit = (self.memory_limit_bytes > 0).then_some(self.memory_limit_bytes / 100 * FILL_PERCENT);
        let memory = limit.map_or(u64::MAX, |limit| limit.saturating_sub(self.memory_bytes));
        self.disk_free_bytes.map_or(memory, |free| memory.min(free / 2))
    }
}

/// The health of the cluster, assessed from fresh reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterHealth {
    /// The version of the metadata that the assessment used.
    pub map_version: MapVersion,
    /// Every node, sorted by ID.
    pub nodes: Vec<NodeHealth>,
    /// Replica moves in progress.
    pub moves: Vec<MoveProgress>,
    /// Whether automatic placement is paused.
    pub paused: bool,
    /// Absent while there is no metadata leader, or it runs a release without a planner.
    pub planner: Option<PlannerStatus>,
}
crate::wire_struct!(ClusterHealth { map_version, nodes: list, moves: list, paused, planner });

impl ClusterHealth {
    /// Whether no node in service has a fault, and any one node can stop.
    pub fn is_healthy(&self) -> bool {
        self.nodes.iter().all(|node| node.stop_blockers.is_empty() && (node.faults.is_empty() || !node.is_in_service()))
    }

    /// A node by its ID.
    pub fn node(&self, id: NodeId) -> Option<&NodeHealth> {
        self.nodes.iter().find(|node| node.info.id == id)
    }
}

/// The health of one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeHealth {
    /// Its ID, zone and address.
    pub info: NodeInfo,
    /// Its pool.
    pub pool: String,
    /// Its lifecycle state.
    pub state: NodeState,
    /// Sorted by cause; empty if the node is healthy.
    pub faults: Vec<Fault>,
    /// Why it cannot stop now: a partition would lose its quorum, or another replica is hydrating. Empty if it can.
    pub stop_blockers: Vec<String>,
    /// Replicas assigned to it, including the metadata replica and incoming replicas.
    pub replicas: u32,
    /// Whether it has a metadata replica.
    pub has_metadata: bool,
    /// Replicas that it leads.
    pub leaders: u32,
    /// The size of its assigned replicas.
    pub bytes: u64,
    /// Its recent load.
    pub load: Load,
}
crate::wire_struct!(NodeHealth {
    info,
    pool,
    state,
    faults: list,
    stop_blockers: list,
    replicas,
    has_metadata,
    leaders,
    bytes,
    load
});

impl NodeHealth {
    /// False once a drained or lost node has no replicas. Its faults then no longer affect the cluster.
    pub fn is_in_service(&self) -> bool {
        self.state == NodeState::Active || self.replicas > 0
    }
}

/// The metadata leader's assessment, which it sends with its health checks so that every node can export it as metrics.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterSummary {
    /// See [`ClusterHealth::is_healthy`].
    pub healthy: bool,
    /// The result of the planner's last run.
    pub planner: PlannerStatus,
}
crate::wire_struct!(ClusterSummary { healthy, planner });

/// Asks a peer how far it has applied the logs of shared partitions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProbeRequest {
    /// Where the sender listens. A node that has lost its metadata, and whose seeds are gone, fetches it from there.
    pub sender: std::net::SocketAddr,
    /// The partitions.
    pub partitions: Vec<PartitionId>,
}
crate::wire_struct!(ProbeRequest { sender, partitions: list });

/// The response to a [`ProbeRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ProbeAnswer {
    /// Whether the peer had no faults at its last check.
    pub healthy: bool,
    /// The version of its metadata.
    pub map_version: MapVersion,
    /// The applied index of each requested partition; 0 if the peer has no replica.
    pub applied: Vec<u64>,
}
crate::wire_struct!(ProbeAnswer { healthy, map_version, applied: list });
