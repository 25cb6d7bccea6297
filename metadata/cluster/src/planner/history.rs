//! What the planner remembers between surveys: how long each node has been in its condition, and average load.

use std::collections::BTreeMap;
use std::time::Duration;

use stoa_protocol::message::{MoveInfo, MoveStage};
use stoa_protocol::{NodeId, PartitionId, ReplicaId};

use crate::health::Survey;

/// The time constant of the load average. Shorter bursts do not move replicas.
const LOAD_WINDOW: Duration = Duration::from_secs(300);
/// How long a planned move may be unable to progress before it is aborted.
const STUCK_AFTER: Duration = Duration::from_secs(30);
const BACKOFF_MAX: Duration = Duration::from_secs(3_600);

/// Kept in the memory of the metadata leader. A new leader starts again from zero, which can only delay a decision.
#[derive(Debug, Clone, Default)]
pub struct History {
    absent: BTreeMap<NodeId, Duration>,
    usable: BTreeMap<NodeId, Duration>,
    /// Planned moves that cannot progress, by the ID of the new replica.
    stalled: BTreeMap<ReplicaId, Duration>,
    /// Running nodes on which moves got stuck: the time since, and how long they are avoided.
    backoff: BTreeMap<NodeId, (Duration, Duration)>,
    /// Draining nodes: the replicas left, and the time since one last moved away.
    drains: BTreeMap<NodeId, (usize, Duration)>,
    /// Keys per second, and the time that the average covers.
    load: BTreeMap<PartitionId, (f64, Duration)>,
}

impl History {
    /// Records a survey taken `elapsed` after the previous one, and replaces its read rates with their averages.
    pub fn observe(&mut self, survey: &mut Survey<'_>, elapsed: Duration) {
        let before = std::mem::take(&mut self.load);
        for group in &mut survey.groups {
            let (average, covered) = before.get(&group.id).copied().unwrap_or_default();
            let covered = (covered + elapsed).min(LOAD_WINDOW);
            let weight = if covered <= elapsed { 1.0 } else { elapsed.div_duration_f64(covered) };
            let average = average + weight * (group.keys_per_s as f64 - average);
            self.load.insert(group.id, (average, covered));
            group.keys_per_s = average as u64;
        }
        let advance = |timers: &mut BTreeMap<NodeId, Duration>, holds: &dyn Fn(NodeId) -> bool| {
            let nodes = survey.state.map.nodes.iter().map(|node| node.id).filter(|node| holds(*node));
            *timers =
                nodes.map(|node| (node, timers.get(&node).map_or(Duration::ZERO, |age| *age + elapsed))).collect();
        };
        advance(&mut self.absent, &|node| survey.report(node).is_none());
        advance(&mut self.usable, &|node| survey.is_usable(node));
        self.observe_moves(survey, elapsed);
        self.observe_drains(survey, elapsed);
    }

    fn observe_drains(&mut self, survey: &Survey<'_>, elapsed: Duration) {
        let before = std::mem::take(&mut self.drains);
        for node in &survey.placement.draining {
            let left = survey.state.replica_count(*node);
            if left > 0 {
                let stalled = before.get(node).filter(|(earlier, _)| left >= *earlier);
                self.drains.insert(*node, (left, stalled.map_or(Duration::ZERO, |(_, idle)| *idle + elapsed)));
            }
        }
    }

    fn observe_moves(&mut self, survey: &Survey<'_>, elapsed: Duration) {
        self.backoff.values_mut().for_each(|(since, _)| *since += elapsed);
        self.backoff.retain(|_, (since, _)| *since < BACKOFF_MAX * 2);
        let before = std::mem::take(&mut self.stalled);
        for group in &survey.groups {
            let planned =
                |moved: &MoveInfo| moved.stage == MoveStage::Adding && survey.placement.reason(moved.to.id).is_some();
            let Some(MoveInfo { to, .. }) = group.moving.filter(planned) else { continue };
            let report = survey.report(to.node);
            let progresses = report.is_some_and(|report| {
                let mut senders = group.replicas.iter().filter(|sender| survey.report(sender.node).is_some());
                report.replica(group.id).is_some_and(|replica| replica.id == to.id)
                    && !senders.any(|sender| report.unreachable.contains(&sender.node))
            });
            if progresses && survey.is_usable(to.node) {
                continue;
            }
            self.stalled.insert(to.id, before.get(&to.id).map_or(Duration::ZERO, |age| *age + elapsed));
            // Aborting frees a full disk, which would make the node the best target again at once.
            if self.is_stuck(to.id) && report.is_some() && !self.avoids(to.node) {
                let delay = self.backoff.get(&to.node).map_or(STUCK_AFTER, |(_, delay)| (*delay * 2).min(BACKOFF_MAX));
                self.backoff.insert(to.node, (Duration::ZERO, delay));
            }
        }
    }

    pub(super) fn absent_for(&self, node: NodeId) -> Option<Duration> {
        self.absent.get(&node).copied()
    }

    pub(super) fn usable_for(&self, node: NodeId) -> Option<Duration> {
        self.usable.get(&node).copied()
    }

    /// The draining nodes, each with the time since a replica last left it.
    pub(super) fn drains(&self) -> impl Iterator<Item = (NodeId, Duration)> {
        self.drains.iter().map(|(node, (_, idle))| (*node, *idle))
    }

    pub(super) fn is_stuck(&self, replica: ReplicaId) -> bool {
        self.stalled.get(&replica).is_some_and(|stalled| *stalled >= STUCK_AFTER)
    }

    pub(super) fn avoids(&self, node: NodeId) -> bool {
        self.backoff.get(&node).is_some_and(|(since, delay)| since < delay)
    }
}
