//! Requests between nodes: forming and joining a cluster, metadata sync, ReadIndex, disk rollback detection and clocks.

use crate::rows::read::ConfirmBy;
use crate::topology::map::{NodeInfo, ReplicaInfo};
use crate::wire::ids::{ClusterId, LogIndex, MapVersion, PartitionId};

/// Introduces a node to a peer before the cluster is formed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HelloRequest {
    /// The sender.
    pub node: NodeInfo,
}
crate::wire_struct!(HelloRequest { node });

/// The response to a [`HelloRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HelloAnswer {
    /// The responding node.
    pub node: NodeInfo,
    /// The replicas of the metadata group as far as the node knows, or empty if no cluster has been formed.
    pub formed: Vec<ReplicaInfo>,
}
crate::wire_struct!(HelloAnswer { node, formed: list });

/// A node's request to join the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinRequest {
    /// The cluster to join.
    pub cluster: ClusterId,
    /// The joining node.
    pub node: NodeInfo,
    /// The lowest and highest cluster version that it supports.
    pub versions: (u32, u32),
}
crate::wire_struct!(JoinRequest { cluster, node, versions });

/// Asks for the full cluster metadata, if it is newer than the sender's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WatchRequest {
    /// The sender's metadata version.
    pub known: MapVersion,
}
crate::wire_struct!(WatchRequest { known });

/// Asks for the changes to the cluster metadata since a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MetadataSyncRequest {
    /// The sender's metadata version.
    pub known: MapVersion,
    /// To continue a response that has several chunks: its target version, and the offset of the next byte.
    pub piece: Option<(MapVersion, u64)>,
}
crate::wire_struct!(MetadataSyncRequest { known, piece });

/// One chunk of a metadata delta. The delta's encoding is opaque to this crate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MetadataSyncAnswer {
    /// The version that the delta applies to. It is the sender's, or 0 (empty metadata) if the node no longer has that
    /// version.
    pub from: MapVersion,
    /// The version that results from the delta.
    pub to: MapVersion,
    /// The size of the whole delta.
    pub total: u64,
    /// The offset of this chunk. It is 0 when a transfer starts or restarts.
    pub at: u64,
    /// The chunk.
    pub bytes: Vec<u8>,
}
crate::wire_struct!(MetadataSyncAnswer { from, to, total, at, bytes });

/// A batched ReadIndex request. It asks a leader for commit indexes that cover every write acknowledged before the
/// request arrived.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadIndexRequest {
    /// How the leader must confirm its leadership.
    pub by: ConfirmBy,
    /// The partitions.
    pub partitions: Vec<PartitionId>,
}
crate::wire_struct!(ReadIndexRequest { by, partitions: list });

/// The response to a [`ReadIndexRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadIndexAnswer {
    /// The confirmed commit index of each partition, in request order. `None` if the node is not the leader or could
    /// not confirm it.
    pub committed: Vec<Option<LogIndex>>,
}
crate::wire_struct!(ReadIndexAnswer { committed: list });

/// The durable end of a data directory's write-ahead log. It never decreases, and it advances with every vote or entry
/// that the node acknowledges.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct WalPosition {
    /// The number of the newest segment.
    pub segment: u64,
    /// The byte offset in that segment.
    pub offset: u64,
}
crate::wire_struct!(WalPosition { segment, offset });

impl std::fmt::Display for WalPosition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}", self.segment, self.offset)
    }
}

/// Detects disk rollbacks. A node reports the durable end of its write-ahead log to a peer, and asks for the highest
/// position that the peer has seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RollbackCheckRequest {
    /// The ID of the sender's data directory.
    pub incarnation: u64,
    /// The durable end of the sender's write-ahead log.
    pub height: WalPosition,
}
crate::wire_struct!(RollbackCheckRequest { incarnation, height });

/// The response to a [`RollbackCheckRequest`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RollbackCheckAnswer {
    /// The highest position that the peer has seen for this data directory, including the one in the request.
    pub seen: WalPosition,
}
crate::wire_struct!(RollbackCheckAnswer { seen });

/// A node's wall clock time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockAnswer {
    /// Microseconds since 1970-01-01T00:00:00Z.
    pub wall_us: i64,
}
crate::wire_struct!(ClockAnswer { wall_us });
