//! Node lifecycle requests, and the status of the placement planner.

use crate::control::cluster::moves::MoveInfo;
use crate::wire::ids::{MapVersion, NodeId};

/// An operator's change to a node or to the planner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LifecycleRequest {
    /// Moves all replicas off a node, and places no new ones on it.
    Drain(NodeId),
    /// Lets a node receive replicas again.
    Undrain(NodeId),
    /// Removes a node that has no replicas.
    Remove(NodeId),
    /// Stops the planner from starting moves. Moves in progress finish.
    Pause,
    /// Ends a pause.
    Resume,
}
crate::wire_enum!(LifecycleRequest { 1 => Drain(x), 2 => Undrain(x), 3 => Remove(x), 4 => Pause, 5 => Resume });

/// The lifecycle state of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeState {
    /// It may hold replicas.
    Active,
    /// Its replicas are moving to other nodes.
    Draining,
    /// It was drained and has no replicas.
    Drained,
    /// It has been unreachable for `placement.lost_after_s`, and its replicas are rebuilt on other nodes.
    Lost,
}
crate::wire_enum!(NodeState { 1 => Active, 2 => Draining, 3 => Drained, 4 => Lost });

impl NodeState {
    /// The stable name used in JSON and in metric labels.
    pub fn name(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Draining => "draining",
            Self::Drained => "drained",
            Self::Lost => "lost",
        }
    }
}

/// Why a replica moves, in order of priority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MoveReason {
    /// Its node or its data was lost.
    Repair,
    /// Its node is draining.
    Drain,
    /// Its node has more than its share of data or load.
    Balance,
    /// An operator requested the move.
    Manual,
}
crate::wire_enum!(MoveReason { 1 => Repair, 2 => Drain, 3 => Balance, 4 => Manual });

impl MoveReason {
    /// The stable name used in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Repair => "repair",
            Self::Drain => "drain",
            Self::Balance => "balance",
            Self::Manual => "manual",
        }
    }
}

/// A replica move in progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MoveProgress {
    /// The partition, and its outgoing and incoming replicas.
    pub info: MoveInfo,
    /// Why it moves.
    pub reason: MoveReason,
    /// The size of the replica.
    pub bytes: u64,
}
crate::wire_struct!(MoveProgress { info, reason, bytes });

/// The result of the planner's last run.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PlannerStatus {
    /// The version of the metadata that it planned from.
    pub map_version: MapVersion,
    /// Estimated number of moves left, including those in progress.
    pub moves_left: u32,
    /// The estimated size of those moves.
    pub bytes_left: u64,
    /// The estimated time they will take once nothing blocks them.
    pub seconds_left: u64,
    /// What the planner is waiting for.
    pub waiting: Vec<String>,
    /// The recommended size of each pool in each zone.
    pub capacity: Vec<ZoneCapacity>,
}
crate::wire_struct!(PlannerStatus { map_version, moves_left, bytes_left, seconds_left, waiting: list, capacity: list });

/// [`PlannerStatus`] cannot gain fields, so these words identify a stalled drain. They must never change.
const NO_PROGRESS: &str = "has made no progress";

impl PlannerStatus {
    /// Reports that no replica has left a draining node for this many minutes.
    pub fn note_stalled_drain(&mut self, node: NodeId, minutes: u64) {
        self.waiting.push(format!("the drain of node {node} {NO_PROGRESS} for {minutes} min"));
    }

    /// The entries of `waiting` that report a stalled drain.
    pub fn stalled_drains(&self) -> impl Iterator<Item = &String> {
        self.waiting.iter().filter(|entry| entry.contains(NO_PROGRESS))
    }
}

/// The recommended size of a pool in one zone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ZoneCapacity {
    /// The pool.
    pub pool: String,
    /// The zone.
    pub zone: String,
    /// Its active nodes.
    pub nodes: u32,
    /// The recommended number of nodes.
    pub wanted: u32,
    /// The size that each signal requires, starting with the deciding one.
    pub reasons: Vec<CapacityReason>,
}
crate::wire_struct!(ZoneCapacity { pool, zone, nodes, wanted, reasons: list });

/// The number of nodes that one signal calls for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CapacityReason {
    /// The stable name of the signal, such as `cpu`.
    pub signal: String,
    /// The number of nodes.
    pub nodes: u32,
    /// The measurement and its target.
    pub detail: String,
}
crate::wire_struct!(CapacityReason { signal, nodes, detail });
