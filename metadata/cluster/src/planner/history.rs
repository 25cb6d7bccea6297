//! What the planner remembers between surveys: how long each node has been in its condition, and average load.

use std::collections::BTreeMap;
use std::time::Duration;

use stoa_protocol::{NodeId, PartitionId};

use crate::health::Survey;

/// The time constant of the load average. Shorter bursts do not move replicas.
const LOAD_WINDOW: Duration = Duration::from_secs(300);

/// Kept in the memory of the metadata leader. A new leader starts again from zero, which can only delay a decision.
#[derive(Debug, Clone, Default)]
pub struct History {
    absent: BTreeMap<NodeId, Duration>,
    usable: BTreeMap<NodeId, Duration>,
    unusable: BTreeMap<NodeId, Duration>,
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
        advance(&mut self.unusable, &|node| !survey.is_usable(node));
    }

    pub(super) fn absent_for(&self, node: NodeId) -> Option<Duration> {
        self.absent.get(&node).copied()
    }

    pub(super) fn usable_for(&self, node: NodeId) -> Option<Duration> {
        self.usable.get(&node).copied()
    }

    pub(super) fn unusable_for(&self, node: NodeId) -> Option<Duration> {
        self.unusable.get(&node).copied()
    }
}
