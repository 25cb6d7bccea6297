//! The output of `--json` and of the HTTP API, and its one-line text forms. The comments appear in the OpenAPI document.

use std::fmt;

use serde::Serialize;
use stoa_client::AdminError;
use stoa_protocol::NodeId;
use stoa_protocol::health::{ClusterHealth, Fault, NodeHealth};
use stoa_protocol::hydration::Hydration;
use stoa_protocol::message::{MoveInfo, MoveStage};
use stoa_protocol::placement::{self, MoveProgress, NodeState, PlannerStatus};
use utoipa::ToSchema;

pub(super) const REMOVED: &str = "removed";
pub(super) const NO_PLANNER: &str =
    "the planner has not reported: the metadata leader is missing, newly elected or on an earlier release";

/// The nodes of the cluster.
#[derive(Debug, Serialize, ToSchema)]
pub struct NodeList {
    /// Whether no node in service has a fault, and any one node can stop.
    pub healthy: bool,
    /// Whether the cluster is healthy, with no replica left to move.
    pub settled: bool,
    /// Sorted by ID.
    pub nodes: Vec<NodeSummary>,
}

impl From<&ClusterHealth> for NodeList {
    fn from(health: &ClusterHealth) -> Self {
        let nodes = health.nodes.iter().map(NodeSummary::from).collect();
        Self { healthy: health.is_healthy(), settled: super::is_settled(health), nodes }
    }
}

/// The state and health of a node.
#[derive(Debug, Serialize, ToSchema)]
pub struct NodeSummary {
    /// The node ID.
    pub node: u64,
    /// Its zone.
    pub zone: String,
    /// Its pool.
    pub pool: String,
    /// The address for native clients.
    pub address: String,
    /// `active`, `draining`, `drained` or `lost`.
    pub state: &'static str,
    /// Root causes first; empty if the node is healthy.
    pub faults: Vec<NodeFault>,
    /// Why it cannot stop now; empty if it can.
    pub stop_blockers: Vec<String>,
    /// Assigned replicas, including the metadata replica and incoming replicas.
    pub replicas: u32,
    /// Whether it has a metadata replica.
    pub has_metadata: bool,
    /// Replicas that it leads.
    pub leaders: u32,
    /// The size of its assigned replicas.
    pub bytes: u64,
}

impl From<&NodeHealth> for NodeSummary {
    fn from(node: &NodeHealth) -> Self {
        Self {
            node: node.info.id.0,
            zone: node.info.zone.clone(),
            pool: node.pool.clone(),
            address: node.info.addr.to_string(),
            state: node.state.name(),
            faults: node.faults.iter().map(NodeFault::from).collect(),
            stop_blockers: node.stop_blockers.clone(),
            replicas: node.replicas,
            has_metadata: node.has_metadata,
            leaders: node.leaders,
            bytes: node.bytes,
        }
    }
}

/// One reason why a node is unhealthy.
#[derive(Debug, Serialize, ToSchema)]
pub struct NodeFault {
    /// A stable name, such as `unreachable` or `disk_full`.
    pub cause: &'static str,
    /// A description for operators.
    pub detail: String,
}

impl From<&Fault> for NodeFault {
    fn from(fault: &Fault) -> Self {
        Self { cause: fault.cause.name(), detail: fault.detail.clone() }
    }
}

/// The progress of a drain, undrain or removal.
#[derive(Debug, Serialize, ToSchema)]
pub struct NodeProgress {
    /// The node ID.
    pub node: u64,
    /// `active`, `draining`, `drained`, `lost` or `removed`.
    pub state: &'static str,
    /// Whether the operation has finished.
    pub done: bool,
    /// Replicas that still have to leave the node; null if unknown.
    pub replicas_left: Option<u32>,
    /// Their size.
    pub bytes_left: Option<u64>,
    /// The estimated time for all moves in the cluster, once nothing blocks them.
    pub seconds_left: Option<u64>,
    /// What delays the operation.
    pub waiting: Vec<String>,
}

impl NodeProgress {
    pub(super) fn finished(NodeId(node): NodeId, state: &'static str) -> Self {
        let (replicas_left, bytes_left, seconds_left) = (Some(0), Some(0), Some(0));
        Self { node, state, done: true, replicas_left, bytes_left, seconds_left, waiting: Vec::new() }
    }

    /// The request is committed, but the health check failed.
    pub(super) fn unknown(NodeId(node): NodeId, state: NodeState, error: &AdminError) -> Self {
        let (state, waiting) = (state.name(), vec![error.to_string()]);
        Self { node, state, done: false, replicas_left: None, bytes_left: None, seconds_left: None, waiting }
    }

    /// The progress of moving all replicas off a node.
    pub fn emptying(health: &ClusterHealth, id: NodeId) -> Self {
        let Some(node) = health.node(id) else { return Self::finished(id, REMOVED) };
        let finished = Self::finished(id, node.state.name());
        if node.replicas == 0 {
            return finished;
        }
        let Placement { moves_left, seconds_left, waiting, .. } = health.into();
        // The planner's last run may predate the request.
        let seconds_left = seconds_left.filter(|_| moves_left != Some(0));
        let (replicas_left, bytes_left) = (Some(node.replicas), Some(node.bytes));
        Self { done: false, replicas_left, bytes_left, seconds_left, waiting, ..finished }
    }

    pub(super) fn returning(node: &NodeHealth) -> Self {
        Self {
            done: node.state == NodeState::Active && node.faults.is_empty(),
            waiting: node.faults.iter().map(Fault::to_string).collect(),
            ..Self::finished(node.info.id, node.state.name())
        }
    }
}

impl fmt::Display for NodeProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {} is {}", self.node, self.state)?;
        write_remaining(f, self.replicas_left.zip(self.bytes_left), self.seconds_left, &self.waiting)
    }
}

/// What a node has yet to load from snapshots into memory. It serves those rows from disk meanwhile.
#[derive(Debug, Serialize, ToSchema)]
#[non_exhaustive]
pub struct HydrationProgress {
    /// Rows left, including tombstones.
    pub rows_left: u64,
    /// Replicas with rows left.
    pub replicas_left: usize,
    /// Whether it has made no progress for a minute.
    pub stalled: bool,
}

impl From<&Hydration> for HydrationProgress {
    fn from(of: &Hydration) -> Self {
        Self { rows_left: of.rows_left, replicas_left: of.partitions.len(), stalled: of.stalled }
    }
}

/// Whether a node can stop now.
#[derive(Debug, Serialize, ToSchema)]
pub struct StopCheck {
    /// The node ID.
    pub node: u64,
    /// Whether every partition would keep its quorum without the node, and its other replicas are hydrated.
    pub can_stop: bool,
    /// Why it cannot stop.
    pub reasons: Vec<String>,
}

impl fmt::Display for StopCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.can_stop {
            true => write!(f, "node {} can stop", self.node),
            false => write!(f, "node {} cannot stop: {}", self.node, self.reasons.join("; ")),
        }
    }
}

/// Replica moves and the planner's estimates. Estimates are null until the planner has reported.
#[derive(Debug, Serialize, ToSchema)]
pub struct Placement {
    /// Whether automatic placement is paused.
    pub paused: bool,
    /// Moves in progress.
    pub moves: Vec<Move>,
    /// The estimated number of moves left, including those in progress.
    pub moves_left: Option<u32>,
    /// Their estimated size.
    pub bytes_left: Option<u64>,
    /// The estimated time they will take once nothing blocks them.
    pub seconds_left: Option<u64>,
    /// What the planner is waiting for.
    pub waiting: Vec<String>,
}

impl From<&ClusterHealth> for Placement {
    fn from(health: &ClusterHealth) -> Self {
        let planner = health.planner.as_ref();
        Self {
            paused: health.paused,
            moves: health.moves.iter().map(Move::from).collect(),
            moves_left: planner.map(|planner| planner.moves_left),
            bytes_left: planner.map(|planner| planner.bytes_left),
            seconds_left: planner.map(|planner| planner.seconds_left),
            waiting: planner.map_or_else(|| vec![NO_PLANNER.into()], |planner| planner.waiting.clone()),
        }
    }
}

impl fmt::Display for Placement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        PlacementState { paused: self.paused }.fmt(f)?;
        if self.moves.is_empty() && self.moves_left == Some(0) {
            f.write_str(": nothing to move")?;
        }
        write_remaining(f, self.moves_left.zip(self.bytes_left), self.seconds_left, &self.waiting)
    }
}

/// The result of pausing or resuming placement.
#[derive(Debug, Serialize, ToSchema)]
pub struct PlacementState {
    /// Whether automatic placement is paused.
    pub paused: bool,
}

impl fmt::Display for PlacementState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.paused { "placement is paused" } else { "placement is running" })
    }
}

/// A replica being moved between nodes.
#[derive(Debug, Serialize, ToSchema)]
pub struct Move {
    /// The partition ID; 1 is the metadata group.
    pub partition: u64,
    /// The source node.
    pub from: u64,
    /// The destination node.
    pub to: u64,
    /// `catching up` or `changing voters`.
    pub stage: &'static str,
    /// `repair`, `drain`, `balance` or `manual`; null if unknown.
    pub reason: Option<&'static str>,
    /// The size of the replica; null if unknown.
    pub bytes: Option<u64>,
}

impl From<&MoveInfo> for Move {
    fn from(info: &MoveInfo) -> Self {
        let (partition, from, to) = (info.partition.0, info.from.node.0, info.to.node.0);
        Self { partition, from, to, stage: stage_name(info.stage), reason: None, bytes: None }
    }
}

impl From<&MoveProgress> for Move {
    fn from(progress: &MoveProgress) -> Self {
        Self { reason: Some(progress.reason.name()), bytes: Some(progress.bytes), ..Self::from(&progress.info) }
    }
}

/// The recommended size of the cluster.
#[derive(Debug, Serialize, ToSchema)]
pub struct Capacity {
    /// One entry per pool and zone.
    pub zones: Vec<ZoneCapacity>,
}

/// The recommended size of a pool in one zone.
#[derive(Debug, Serialize, ToSchema)]
pub struct ZoneCapacity {
    /// The pool.
    pub pool: String,
    /// The zone.
    pub zone: String,
    /// The number of active nodes.
    pub nodes: u32,
    /// The recommended number of nodes.
    pub wanted: u32,
    /// What each signal calls for, the deciding one first.
    pub reasons: Vec<CapacityReason>,
}

/// The number of nodes that one signal calls for.
#[derive(Debug, Serialize, ToSchema)]
pub struct CapacityReason {
    /// A stable name, such as `cpu`.
    pub signal: String,
    /// The number of nodes.
    pub nodes: u32,
    /// The measurement and its target.
    pub detail: String,
}

impl From<&PlannerStatus> for Capacity {
    fn from(planner: &PlannerStatus) -> Self {
        let reason = |placement::CapacityReason { signal, nodes, detail }| CapacityReason { signal, nodes, detail };
        let zone = |placement::ZoneCapacity { pool, zone, nodes, wanted, reasons }| ZoneCapacity {
            pool,
            zone,
            nodes,
            wanted,
            reasons: reasons.into_iter().map(reason).collect(),
        };
        Self { zones: planner.capacity.iter().cloned().map(zone).collect() }
    }
}

/// A node that may still use the previous permissions.
#[derive(Debug, Serialize)]
pub struct UnconfirmedNode {
    /// The node ID.
    pub node: u64,
    /// Why it has not confirmed the change.
    pub reason: String,
}

/// The name of a move's stage.
pub fn stage_name(stage: MoveStage) -> &'static str {
    match stage {
        MoveStage::Adding => "catching up",
        MoveStage::Switching => "changing voters",
    }
}

/// A size in MiB, without the unit.
pub fn mib(bytes: u64) -> String {
    format!("{:.1}", bytes as f64 / f64::from(1 << 20))
}

fn write_remaining(
    f: &mut fmt::Formatter<'_>,
    left: Option<(u32, u64)>,
    seconds: Option<u64>,
    waiting: &[String],
) -> fmt::Result {
    if let Some((count @ 1.., bytes)) = left {
        write!(f, ": {count} replica{} ({} MiB) left to move", if count == 1 { "" } else { "s" }, mib(bytes))?;
        match seconds {
            Some(seconds @ 120..) => write!(f, ", about {} min", seconds.div_ceil(60))?,
            Some(seconds) => write!(f, ", about {} s", seconds.max(1))?,
            None => {}
        }
    }
    if waiting.is_empty() { Ok(()) } else { write!(f, "; waiting: {}", waiting.join("; ")) }
}
