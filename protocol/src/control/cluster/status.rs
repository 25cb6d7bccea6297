//! What a node reports about its replicas: their status, memory and digests.

use crate::control::cluster::moves::MoveInfo;
use crate::topology::map::NodeInfo;
use crate::wire::ids::{FeatureGroupId, LogIndex, MapVersion, NodeId, PartitionId};

/// A node's status, as the node itself sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeStatus {
    /// Its ID, zone and address.
    pub node: NodeInfo,
    /// The version of its binary.
    pub build: String,
    /// Its metadata version.
    pub map_version: MapVersion,
    /// The cluster version, which determines the protocol and log features that all nodes support.
    pub cluster_version: u32,
    /// Its replicas, starting with the metadata replica.
    pub replicas: Vec<ReplicaStatus>,
    /// The replica moves in progress, according to this node's metadata.
    pub moves: Vec<MoveInfo>,
}
crate::wire_struct!(NodeStatus { node, build, map_version, cluster_version, replicas: list, moves: list });

/// The status of one replica, as its node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaStatus {
    /// The partition.
    pub partition: PartitionId,
    /// The leader, as far as this replica knows.
    pub leader: Option<NodeId>,
    /// The term of the leader that it follows.
    pub term: u64,
    /// The last index in its log.
    pub last: LogIndex,
    /// The last index that it knows to be committed.
    pub committed: LogIndex,
    /// The last index applied.
    pub applied: LogIndex,
    /// Rows in memory.
    pub rows: u64,
    /// Bytes in memory.
    pub bytes: u64,
    /// A description of why it is not serving, or of what is wrong with the data that it serves. Empty if it is
    /// healthy.
    pub trouble: String,
}
crate::wire_struct!(ReplicaStatus { partition, leader, term, last, committed, applied, rows, bytes, trouble });

/// A breakdown of replica memory. `rows` and `tombstones` are counts, and the other fields are bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MemoryUse {
    /// The number of rows, excluding tombstones.
    pub rows: u64,
    /// The number of tombstones.
    pub tombstones: u64,
    /// Inline keys, and references to keys in arenas.
    pub keys: u64,
    /// Index segments and directories.
    pub index: u64,
    /// Event times, validity bits and values in column groups.
    pub lanes: u64,
    /// Values and keys of variable length in arenas.
    pub arena: u64,
    /// Dictionaries of repeated strings. The strings themselves are in the arena.
    pub dictionaries: u64,
    /// Rows and slots that are free, or that await reclamation after readers and snapshots finish.
    pub dead: u64,
    /// Everything other than rows: definitions, sessions, lists and the unused ends of slabs.
    pub overhead: u64,
    /// The sum of the fields from `keys` to `overhead`.
    pub total: u64,
    /// The size that counts toward the partition size limit. It is the same on all replicas of a partition.
    pub logical_bytes: u64,
}
crate::wire_struct!(MemoryUse {
    rows,
    tombstones,
    keys,
    index,
    lanes,
    arena,
    dictionaries,
    dead,
    overhead,
    total,
    logical_bytes,
});

/// The memory that a node uses for rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeMemory {
    /// The memory of each feature group across the node's replicas, sorted by ID.
    pub groups: Vec<GroupMemory>,
    /// The memory that feature groups share within a partition, across the node's replicas: free arena slots and those
    /// that await reclamation, sessions and lists.
    pub shared: MemoryUse,
    /// The memory of each replica, sorted by partition.
    pub partitions: Vec<PartitionMemory>,
}
crate::wire_struct!(NodeMemory { groups: list, shared, partitions: list });

/// The memory of one feature group on a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupMemory {
    /// The feature group.
    pub group: FeatureGroupId,
    /// `project/name@version`.
    pub name: String,
    /// The breakdown, excluding shared memory.
    pub used: MemoryUse,
}
crate::wire_struct!(GroupMemory { group, name, used });

/// The memory of one replica, and its size limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartitionMemory {
    /// The partition.
    pub partition: PartitionId,
    /// Bytes in memory.
    pub total: u64,
    /// The size that counts toward the partition size limit.
    pub logical_bytes: u64,
    /// The partition size limit, if there is one.
    pub logical_bytes_max: Option<u64>,
}
crate::wire_struct!(PartitionMemory { partition, total, logical_bytes, logical_bytes_max });

/// A node's memory usage and limit, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MemoryUsageAnswer {
    /// The limit above which the node rejects writes, or 0 if there is none.
    pub max: u64,
    /// The usage that counts toward the limit.
    pub used: u64,
    /// The private memory of the process: `used`, plus free memory that it keeps for new rows.
    pub own: u64,
    /// Pages of mapped files, which the operating system can reclaim.
    pub mapped: u64,
    /// The part of `own` that holds rows, across all replicas.
    pub rows: u64,
    /// The log entries that the node keeps in memory for followers and change stream consumers.
    pub log: u64,
}
crate::wire_struct!(MemoryUsageAnswer { max, used, own, mapped, rows, log });

/// Asks a replica for its digests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DigestRequest {
    /// The partition.
    pub partition: PartitionId,
}
crate::wire_struct!(DigestRequest { partition });

/// The digests of one replica at one log index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DigestAnswer {
    /// The applied index at which they were computed.
    pub applied: LogIndex,
    /// The logical digest of each feature group, sorted by ID.
    pub groups: Vec<(FeatureGroupId, u128)>,
    /// The number of rows in all feature groups.
    pub rows: u64,
}
crate::wire_struct!(DigestAnswer { applied, groups: list, rows });
