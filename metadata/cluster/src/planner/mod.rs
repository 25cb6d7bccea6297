//! The placement planner: a pure function from metadata and node reports to moves.
//!
//! It repairs first, then drains, then balances. A replica stays in its pool and zone, so each zone is planned on its
//! own. A move starts only while the other two replicas of its partition are in sync.

mod history;
mod zone;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use stoa_planted::planted;
use stoa_protocol::health::Cause;
use stoa_protocol::map::ReplicaInfo;
use stoa_protocol::message::{AbortMove, MoveInfo, MoveStage, ReplaceReplica};
use stoa_protocol::placement::{MoveReason, PlannerStatus};
use stoa_protocol::{ErrorBody, ErrorCode, METADATA_PARTITION, NodeId, PartitionId};

pub use history::History;
use zone::Zone;

use crate::health::{Group, Survey};
use crate::lifecycle::Action;
use crate::moves::MOVES_PER_NODE_MAX;
use crate::reject;

/// No more moves start while this many are in progress. Each move updates the metadata three times.
const MOVES_MAX: usize = 128;
/// The maximum number of entries in [`PlannerStatus::waiting`].
const WAITING_MAX: usize = 32;
/// How long a drain may go without finishing a move, in addition to the time for its transfers.
const DRAIN_IDLE_MAX: Duration = Duration::from_secs(300);

/// The planner's settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Policy {
    /// How long a node must be unreachable before its replicas are rebuilt elsewhere.
    pub lost_after: Duration,
    /// How long a node must be usable before balancing gives it replicas, or it stops counting as lost.
    pub settle: Duration,
    /// Whether to balance. Repair and drain always run.
    pub balance: bool,
    /// Replicas that one node receives at a time, from 1 to [`MOVES_PER_NODE_MAX`].
    pub moves_per_node: usize,
    /// The transfer rate limit of each node.
    pub transfer_bytes_per_s: u64,
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            lost_after: Duration::from_secs(600),
            settle: Duration::from_secs(10),
            balance: true,
            moves_per_node: MOVES_PER_NODE_MAX,
            transfer_bytes_per_s: 100 << 20,
        }
    }
}

/// The result of one run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// What to do now.
    pub actions: Vec<Action>,
    /// What is left to do. `capacity` is empty.
    pub status: PlannerStatus,
}

/// Decides which moves to start or abort.
pub fn plan(survey: &Survey<'_>, history: &History, policy: &Policy) -> Plan {
    let busy = survey.state.moves.iter().map(|moved| moved.partition).collect();
    let mut run = Run { survey, history, policy, busy, started: 0, actions: Vec::new(), waiting: BTreeSet::new() };
    let mut zones = Zone::all(survey, history);
    // Rebuilds in place are all queued at once; only those being executed count towards the limit.
    run.started = zones.iter().map(Zone::active_moves).sum();
    run.review_nodes();
    run.abort_stuck_moves();
    for reason in [MoveReason::Repair, MoveReason::Drain] {
        zones.iter_mut().for_each(|zone| run.evacuate(zone, reason));
    }
    zones.iter_mut().filter(|_| policy.balance).for_each(|zone| run.balance(zone));

    let mut status = PlannerStatus { map_version: survey.state.map.version, ..PlannerStatus::default() };
    for zone in &zones {
        status.moves_left += zone.moves_left;
        status.bytes_left += zone.bytes_left;
        status.seconds_left = status.seconds_left.max(zone.seconds_left(policy));
    }
    for (node, idle) in history.drains().filter(|(node, idle)| *idle >= run.drain_idle_max(*node)).take(WAITING_MAX) {
        status.note_stalled_drain(node, idle.as_secs() / 60);
    }
    if survey.placement.paused {
        run.actions.clear();
        status.waiting.push("placement is paused; run `stoa placement resume`".into());
    }
    status.waiting.extend(run.waiting.into_iter().take(WAITING_MAX));
    Plan { actions: run.actions, status }
}

/// Checks that the replicas of a node can move elsewhere before it is drained.
///
/// # Errors
/// If no other node of its zone is usable, or those nodes lack the memory or disk space.
pub fn check_drain(survey: &Survey<'_>, node: NodeId) -> Result<(), ErrorBody> {
    let zones = Zone::all(survey, &History::default());
    let zone = zones.iter().find(|zone| zone.members.contains_key(&node));
    match zone.filter(|_| !survey.placement.draining.contains(&node)).and_then(|zone| zone.shortage(survey, node)) {
        Some(why) => reject(ErrorCode::Conflict, format!("cannot drain node {node}: {why}; add a node there first")),
        None => Ok(()),
    }
}

struct Run<'a> {
    survey: &'a Survey<'a>,
    history: &'a History,
    policy: &'a Policy,
    /// Partitions with a move in progress or planned.
    busy: BTreeSet<PartitionId>,
    started: usize,
    actions: Vec<Action>,
    waiting: BTreeSet<String>,
}

impl<'a> Run<'a> {
    fn is_lost(&self, node: NodeId) -> bool {
        let overdue = self.history.absent_for(node).is_some_and(|absent| absent >= self.policy.lost_after);
        self.survey.report(node).is_none()
            && (overdue || self.survey.placement.lost.contains(&node))
            && !planted!(NeverRepair)
    }

    fn is_settled(&self, node: NodeId) -> bool {
        self.history.usable_for(node).is_some_and(|usable| usable >= self.policy.settle)
    }

    /// Allows for transfers at half of the rate limit.
    fn drain_idle_max(&self, node: NodeId) -> Duration {
        let leaving = self.survey.groups.iter().filter(|group| group.moving.is_some_and(|of| of.from.node == node));
        let bytes: u64 = leaving.map(|group| group.bytes).sum();
        DRAIN_IDLE_MAX + Duration::from_secs(2 * bytes / self.policy.transfer_bytes_per_s.max(1))
    }

    fn review_nodes(&mut self) {
        let Survey { state, placement, .. } = self.survey;
        let holders: BTreeSet<NodeId> = state.assigned_replicas().map(|replica| replica.node).collect();
        for node in state.map.nodes.iter().map(|node| node.id) {
            match (placement.lost.contains(&node), self.history.absent_for(node)) {
                (true, None) if self.is_settled(node) => self.actions.push(Action::Returned(node)),
                (false, _) if self.is_lost(node) => self.actions.push(Action::Lost(node)),
                (false, Some(absent)) if holders.contains(&node) && placement.is_active(node) => {
                    let left = self.policy.lost_after.saturating_sub(absent).as_secs();
                    self.waiting.insert(format!("node {node} is down and will be declared lost in {left} s"));
                }
                _ => {}
            }
        }
    }

    /// Why the replicas of a node must leave it, if they must.
    fn eviction(&self, node: NodeId) -> Option<MoveReason> {
        match (self.is_lost(node), self.survey.placement.draining.contains(&node)) {
            (false, false) => None,
            (false, true) if self.survey.report(node).is_some() => Some(MoveReason::Drain),
            _ => Some(MoveReason::Repair),
        }
    }

    fn is_stuck(&self, moved: &MoveInfo) -> bool {
        moved.stage == MoveStage::Adding
            && (self.eviction(moved.to.node).is_some() || self.history.is_stuck(moved.to.id))
    }

    /// A move whose source has no data cannot be aborted. [`Self::evacuate`] redirects it.
    fn abort_stuck_moves(&mut self) {
        for group in &self.survey.groups {
            if let Some(moved) = group.moving.filter(|of| self.is_stuck(of) && !self.survey.is_retired(group, &of.from))
            {
                self.actions.push(Action::Abort(AbortMove { partition: group.id, replica: moved.to.id }));
            }
        }
    }

    /// A failed data replica is rebuilt in place by its node. A failed metadata replica needs another node.
    fn has_failed(&self, group: &Group<'_>, node: NodeId) -> bool {
        let report = self.survey.report(node).filter(|_| group.id == METADATA_PARTITION && self.is_settled(node));
        report.is_some_and(|report| {
            report.replica(group.id).is_none() && report.faults.iter().any(|of| of.cause == Cause::ReplicaFailed)
        })
    }

    /// Whether a split or merge is copying from or to this partition.
    fn is_repartitioning(&self, group: &Group<'_>) -> bool {
        let mut copying = self.survey.state.unfinished_repartitions().filter(|of| !of.has_switched());
        copying.any(|of| of.source(group.id).is_some() || of.has_target(group.id))
    }

    /// Moves the replicas that must leave their nodes for this reason.
    fn evacuate(&mut self, zone: &mut Zone<'a>, reason: MoveReason) {
        let mut due = Vec::new();
        for (node, member) in &zone.members {
            let eviction = self.eviction(*node);
            for &(group, replica) in &member.replicas {
                let (from, why) = match group.moving.filter(|moved| moved.to == replica) {
                    Some(moved) if self.is_stuck(&moved) && self.survey.is_retired(group, &moved.from) => {
                        (moved.from, Some(MoveReason::Repair))
                    }
                    Some(_) => continue,
                    None => (replica, self.has_failed(group, *node).then_some(MoveReason::Repair).or(eviction)),
                };
                let skipped = group.id == METADATA_PARTITION && planted!(MetadataNeverMoves);
                due.extend((why == Some(reason) && !skipped).then_some((group, from, *node)));
            }
        }
        // Metadata first. Large replicas before small ones, which then even out the result.
        due.sort_by_key(|(group, ..)| (group.id != METADATA_PARTITION, std::cmp::Reverse(group.bytes)));
        for (group, from, node) in due {
            let redirects = node != from.node || group.moving.is_some_and(|moved| moved.from == from);
            if !redirects {
                zone.count_move(group);
            }
            let Some(to) = zone.best_target(group, node) else {
                let wanted = format!("a healthy node with enough free memory and disk in {}", zone.name);
                self.waiting.insert(format!("the replicas of node {node} need {wanted}"));
                continue;
            };
            zone.evacuating = true;
            if let Some(blocker) = self.survey.blocker(group, group.replicas, from.node) {
                self.waiting.insert(format!("replicas cannot leave node {node} until node {blocker} is healthy"));
            } else if reason == MoveReason::Drain && self.is_repartitioning(group) {
                self.waiting.insert(format!("replicas cannot leave node {node} until a split or merge has finished"));
            } else if (redirects || !self.busy.contains(&group.id)) && self.has_slot(zone, to) {
                zone.transfer(group, node, to);
                self.start(group, from, to, reason);
            }
        }
    }

    fn balance(&mut self, zone: &mut Zone<'a>) {
        // A node that is down may be declared lost soon, and its replicas will then need the free space.
        let is_down = |node: NodeId| self.survey.report(node).is_none();
        if zone.evacuating || zone.members.iter().any(|(id, member)| is_down(*id) && !member.replicas.is_empty()) {
            return;
        }
        let mut movable: BTreeMap<NodeId, Vec<_>> = BTreeMap::new();
        for (node, member) in zone.members.iter().filter(|(_, member)| member.shares_load) {
            let can_move = |(group, replica): &(&Group<'_>, ReplicaInfo)| {
                group.in_use
                    && group.replicas.contains(replica)
                    && !self.is_repartitioning(group)
                    && self.survey.blocker(group, group.replicas, *node).is_none()
            };
            movable.insert(*node, member.replicas.iter().copied().filter(can_move).collect());
        }
        let improves = |(node, replicas): (&NodeId, &Vec<_>)| zone.best_move(*node, replicas, |_| true).is_some();
        if !movable.iter().any(improves) {
            return;
        }
        zone.count_excess();
        while let Some(node) = zone.busiest(movable.keys().copied()).filter(|_| self.started < MOVES_MAX) {
            let replicas = movable.entry(node).or_default();
            replicas.retain(|(group, _)| !self.busy.contains(&group.id));
            match zone.best_move(node, replicas, |to| self.is_settled(to) && self.has_slot(zone, to)) {
                Some((group, from, to)) => {
                    zone.transfer(group, node, to);
                    self.start(group, from, to, MoveReason::Balance);
                }
                None => _ = movable.remove(&node),
            }
        }
    }

    fn has_slot(&self, zone: &Zone<'_>, node: NodeId) -> bool {
        self.started < MOVES_MAX && zone.members[&node].incoming < self.policy.moves_per_node
    }

    fn start(&mut self, group: &Group<'_>, from: ReplicaInfo, to: NodeId, reason: MoveReason) {
        self.busy.insert(group.id);
        self.started += 1;
        self.actions.push(Action::Move((ReplaceReplica { partition: group.id, replica: from.id, to }, reason)));
    }
}
