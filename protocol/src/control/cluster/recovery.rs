//! Recovery from the permanent loss of a quorum: the request, the plan, and what nodes report for it.
//!
//! Each recovery starts a new **epoch**. The epoch is the upper part of the map version, so every frame carries it, and
//! no version that the lost nodes issued can equal or exceed one of the recovered cluster.

use crate::model::catalog::FeatureGroup;
use crate::topology::map::{NodeInfo, ReplicaInfo};
use crate::wire::ids::{LogIndex, MapVersion, NodeId, PartitionId};

/// The map versions, and the Raft terms, of one epoch. The versions of 9,000 epochs are exact as JSON numbers.
pub const EPOCH_LENGTH: u64 = 1_000_000_000_000;

/// Maximum number of feature groups that a plan lists by name.
pub const NAMED_GROUPS_MAX: usize = 10_000;

impl MapVersion {
    /// The number of recoveries before this version.
    #[inline]
    pub fn epoch(self) -> u64 {
        self.0 / EPOCH_LENGTH
    }

    /// The lowest version of an epoch.
    pub fn of_epoch(epoch: u64) -> Self {
        Self(epoch.saturating_mul(EPOCH_LENGTH))
    }
}

/// Asks for a recovery plan, or applies one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoverRequest {
    /// The nodes whose data is permanently lost.
    pub lost: Vec<NodeId>,
    /// The [`RecoveryPlan::fingerprint`] of the plan to apply. Without it, nothing changes.
    pub confirm: Option<u64>,
    /// Whether to proceed although some partitions have no complete replica left.
    pub accept_missing_rows: bool,
}
crate::wire_struct!(RecoverRequest { lost: list, confirm, accept_missing_rows });

/// What a recovery does, and what it may lose.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RecoveryPlan {
    /// Whether it has been applied. If an earlier request applied it, only `epoch` is filled in.
    pub applied: bool,
    /// The epoch that it starts.
    pub epoch: u64,
    /// Changes if other data would be given up, or other nodes would join.
    pub fingerprint: u64,
    /// The version of the metadata that the cluster continues from.
    pub metadata_version: MapVersion,
    /// The Raft groups that have lost their quorum, with the metadata group first if it has.
    pub groups: Vec<LostQuorum>,
    /// The feature groups with rows in those partitions, up to [`NAMED_GROUPS_MAX`].
    pub feature_groups: Vec<String>,
    /// Feature groups whose schema is taken from a partition, because the surviving catalog has an older one.
    pub adopted_schemas: Vec<String>,
    /// Empty nodes that join the cluster.
    pub replacements: Vec<NodeInfo>,
    /// What the operator must do before it can be applied.
    pub blockers: Vec<String>,
}
crate::wire_struct!(RecoveryPlan {
    applied,
    epoch,
    fingerprint,
    metadata_version,
    groups: list,
    feature_groups: list,
    adopted_schemas: list,
    replacements: list,
    blockers: list
});

/// A Raft group that cannot continue without the lost nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LostQuorum {
    /// The group.
    pub partition: PartitionId,
    /// Its most recent remaining replica.
    pub survivor: Option<Survivor>,
    /// How the recovery treats the group.
    pub remedy: Remedy,
}
crate::wire_struct!(LostQuorum { partition, survivor, remedy });

/// What a recovery does with a Raft group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Remedy {
    /// It continues from the survivor. The metadata group can also continue from any node's copy.
    Continue,
    /// It continues from a survivor that had not received all rows of a move, rebuild, split or merge.
    Incomplete,
    /// It has no survivor, and is recreated without rows.
    RecreateEmpty,
    /// It only served a split or merge, which is aborted or has already completed.
    Discard,
}
crate::wire_enum!(Remedy { 1 => Continue, 2 => Incomplete, 3 => RecreateEmpty, 4 => Discard });

impl Remedy {
    /// Whether rows of any age may be lost, and not only recent writes.
    pub fn misses_rows(self) -> bool {
        matches!(self, Self::Incomplete | Self::RecreateEmpty)
    }
}

/// A running replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Survivor {
    /// The replica and its node.
    pub replica: ReplicaInfo,
    /// The term and index of its last log entry, if it has any.
    pub last: Option<(u64, LogIndex)>,
    /// How far it has applied its log.
    pub applied: LogIndex,
    /// Its rows.
    pub rows: u64,
    /// The time of its last applied write, in microseconds since 1970.
    pub written_us: Option<i64>,
    /// It has every write that was acknowledged before this time. Unknown after a restart.
    pub complete_until_us: Option<i64>,
    /// Whether it has received all rows of the split or merge that created its partition.
    pub opened: bool,
    /// The voters in its log.
    pub voters: Vec<ReplicaInfo>,
    /// The previous voters, during a joint configuration.
    pub outgoing: Vec<ReplicaInfo>,
}
crate::wire_struct!(Survivor {
    replica,
    last,
    applied,
    rows,
    written_us,
    complete_until_us,
    opened,
    voters: list,
    outgoing: list
});

/// A node's replicas and metadata, as input for a recovery plan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Inventory {
    /// The node and its data directory.
    pub node: NodeInfo,
    /// Its pool.
    pub pool: String,
    /// The cluster versions that it supports.
    pub versions: (u32, u32),
    /// The version of its metadata.
    pub map_version: MapVersion,
    /// Whether its data directory is unused.
    pub is_empty: bool,
    /// A Raft group whose replica has neither started nor failed yet.
    pub starting: Option<PartitionId>,
    /// Its running replicas, sorted by group.
    pub replicas: Vec<(PartitionId, Survivor)>,
    /// Schemas that its partitions have and its catalog lacks.
    pub newer_schemas: Vec<FeatureGroup>,
}
crate::wire_struct!(Inventory {
    node,
    pool,
    versions,
    map_version,
    is_empty,
    starting,
    replicas: list,
    newer_schemas: list
});
