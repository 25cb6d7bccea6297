//! Replica moves: the requests that start and abort them, and the reports that advance them.

use crate::topology::map::ReplicaInfo;
use crate::wire::ids::{MapVersion, NodeId, PartitionId, ReplicaId};

/// The stage of a replica move. Stages only advance, and a move can be aborted only during [`MoveStage::Adding`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MoveStage {
    /// The new replica is added as a learner and catches up.
    Adding,
    /// The new replica replaces the old one as a voter.
    Switching,
}
crate::wire_enum!(MoveStage { 1 => Adding, 2 => Switching });

/// A replica move, which replaces one replica of a partition with another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MoveInfo {
    /// The partition.
    pub partition: PartitionId,
    /// The outgoing replica.
    pub from: ReplicaInfo,
    /// The incoming replica, in the same zone. It is on the same node if that node's data was lost or discarded.
    pub to: ReplicaInfo,
    /// The current stage.
    pub stage: MoveStage,
}
crate::wire_struct!(MoveInfo { partition, from, to, stage });

/// Replaces one replica of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplaceReplica {
    /// The partition.
    pub partition: PartitionId,
    /// The replica to replace. It is identified by ID, so that a retry cannot replace a second one.
    pub replica: ReplicaId,
    /// The destination node, in the same zone. Use the current node to rebuild the replica in place.
    pub to: NodeId,
}
crate::wire_struct!(ReplaceReplica { partition, replica, to });

/// Discards a node's data. The cluster accepts the next data directory that joins with this node ID, and rebuilds all
/// of the node's replicas there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplaceNode {
    /// The node.
    pub node: NodeId,
    /// The data directory to discard, as the cluster map has it. This keeps a retry from discarding the replacement.
    pub incarnation: u64,
}
crate::wire_struct!(ReplaceNode { node, incarnation });

/// Aborts a move that is still in [`MoveStage::Adding`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AbortMove {
    /// The partition.
    pub partition: PartitionId,
    /// The incoming replica.
    pub replica: ReplicaId,
}
crate::wire_struct!(AbortMove { partition, replica });

/// A change to replica placement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlacementRequest {
    /// Replaces one replica.
    Replica(ReplaceReplica),
    /// Replaces all replicas of a node that has lost its data.
    Node(ReplaceNode),
    /// Aborts a move.
    Abort(AbortMove),
}
crate::wire_enum!(PlacementRequest { 1 => Replica(x), 2 => Node(x), 3 => Abort(x) });

/// Confirms that the metadata group has accepted the change. Moves continue in the background.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlacementAnswer {
    /// The metadata version that includes the change.
    pub version: MapVersion,
    /// The moves that were started or aborted, or were already in progress.
    pub moves: Vec<MoveInfo>,
}
crate::wire_struct!(PlacementAnswer { version, moves: list });

/// A step of a move that the partition's leader has completed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MoveStep {
    /// The new replica is a learner and has caught up.
    CaughtUp,
    /// The membership change that replaces the old voter with the new replica is committed.
    Switched,
}
crate::wire_enum!(MoveStep { 1 => CaughtUp, 2 => Switched });

/// Reports the progress of a move to the metadata group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MoveReport {
    /// The partition.
    pub partition: PartitionId,
    /// The new replica.
    pub replica: ReplicaId,
    /// The completed step.
    pub step: MoveStep,
}
crate::wire_struct!(MoveReport { partition, replica, step });

/// Asks a partition's leader whether the other voters have all of the partition's data, so that the data of this
/// stopped voter can be discarded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RedundancyCheckRequest {
    /// The partition.
    pub partition: PartitionId,
    /// The stopped voter.
    pub replica: ReplicaId,
}
crate::wire_struct!(RedundancyCheckRequest { partition, replica });
