//! The load on the nodes of one pool and zone, and the choice of moves that even it out.
//!
//! Load has two dimensions, bytes and keys read, each scaled so that a node's fair share is 1. A balancing move must
//! lower the sum of squared node loads by a margin. With steady input, balancing therefore ends and never returns to an
//! earlier layout. Moves in progress count as finished.

use std::collections::BTreeMap;

use stoa_protocol::map::ReplicaInfo;
use stoa_protocol::{METADATA_PARTITION, NodeId};

use super::{History, Policy};
use crate::health::{Group, Survey};
use crate::moves::MOVES_PER_NODE_MAX;

/// Added to each partition, so that small or idle partitions are balanced by count and their noise is ignored.
const BASE_BYTES: u64 = 1 << 20;
const BASE_KEYS_PER_S: u64 = 1_000;
/// Nothing moves between two nodes that are both this close to their fair share.
const TOLERANCE: f64 = 0.05;
/// The gap between two nodes must exceed the load of the replica by this factor.
const MARGIN: f64 = 1.3;

type Weight = [f64; 2];

fn dot(a: Weight, b: Weight) -> f64 {
    a[0] * b[0] + a[1] * b[1]
}

fn add(a: Weight, b: Weight, factor: f64) -> Weight {
    [a[0] + factor * b[0], a[1] + factor * b[1]]
}

fn raw_weight(group: &Group<'_>) -> Weight {
    match group.in_use && group.id != METADATA_PARTITION {
        true => [(group.bytes + BASE_BYTES) as f64, (group.keys_per_s + BASE_KEYS_PER_S) as f64],
        false => [0.0; 2],
    }
}

#[derive(Default)]
pub(super) struct Member<'a> {
    /// The node's replicas once the moves that were in progress before this run have finished.
    pub replicas: Vec<(&'a Group<'a>, ReplicaInfo)>,
    pub incoming: usize,
    /// Whether it is expected to carry a fair share.
    pub shares_load: bool,
    accepts: bool,
    free_bytes: u64,
    /// Its load minus the fair share.
    excess: Weight,
}

impl Member<'_> {
    fn fits(&self, group: &Group<'_>) -> bool {
        self.accepts && group.bytes <= self.free_bytes
    }

    fn reserve(&mut self, group: &Group<'_>) {
        self.incoming += 1;
        self.free_bytes = self.free_bytes.saturating_sub(group.bytes);
    }
}

#[derive(Default)]
pub(super) struct Zone<'a> {
    pub name: String,
    pub members: BTreeMap<NodeId, Member<'a>>,
    /// Whether a repair or a drain has work left here.
    pub evacuating: bool,
    pub moves_left: u32,
    pub bytes_left: u64,
    fair_share: Weight,
}

impl<'a> Zone<'a> {
    pub fn all(survey: &'a Survey<'a>, history: &History) -> Vec<Self> {
        let mut replicas: BTreeMap<NodeId, Vec<_>> = BTreeMap::new();
        for group in &survey.groups {
            group.final_replicas().for_each(|replica| replicas.entry(replica.node).or_default().push((group, replica)));
        }
        let mut zones: BTreeMap<_, Self> = BTreeMap::new();
        for node in &survey.state.map.nodes {
            let (pool, report) = (survey.state.pool_of(node.id), survey.report(node.id));
            let new = || Self { name: format!("zone {} of pool {pool}", node.zone), ..Self::default() };
            let zone = zones.entry((pool, &node.zone)).or_insert_with(new);
            let active = survey.placement.is_active(node.id);
            let mut member = Member {
                shares_load: active && report.is_some(),
                accepts: active && survey.is_usable(node.id) && !history.avoids(node.id),
                free_bytes: report.map_or(0, |report| report.load.room()),
                ..Member::default()
            };
            for (group, replica) in replicas.remove(&node.id).unwrap_or_default() {
                member.replicas.push((group, replica));
                member.excess = add(member.excess, raw_weight(group), 1.0);
                if group.moving.is_some_and(|moved| moved.to == replica) {
                    member.reserve(group);
                    zone.count_move(group);
                }
            }
            zone.members.insert(node.id, member);
        }
        zones.into_values().map(Self::scaled).collect()
    }

    fn scaled(mut self) -> Self {
        let nodes = self.members.values().filter(|member| member.shares_load).count().max(1) as f64;
        let mean = self.members.values().fold([0.0; 2], |sum, member| add(sum, member.excess, 1.0 / nodes));
        self.fair_share = mean.map(|share| share.max(1.0));
        for member in self.members.values_mut() {
            member.excess = [0, 1].map(|at| member.excess[at] / self.fair_share[at] - 1.0);
        }
        self
    }

    fn weight(&self, group: &Group<'_>) -> Weight {
        let raw = raw_weight(group);
        [raw[0] / self.fair_share[0], raw[1] / self.fair_share[1]]
    }

    pub fn active_moves(&self) -> usize {
        self.members
            .values()
            .filter(|member| member.accepts)
            .map(|member| member.incoming.min(MOVES_PER_NODE_MAX))
            .sum()
    }

    /// The least loaded node that has enough free space for a replica.
    pub fn best_target(&self, group: &Group<'_>, from: NodeId) -> Option<NodeId> {
        let weight = self.weight(group);
        let candidates = self.members.iter().filter(|(id, member)| **id != from && member.fits(group));
        candidates.min_by(|(_, a), (_, b)| dot(a.excess, weight).total_cmp(&dot(b.excess, weight))).map(|(id, _)| *id)
    }

    pub fn busiest(&self, nodes: impl Iterator<Item = NodeId>) -> Option<NodeId> {
        let peak = |node| self.members[&node].excess.into_iter().fold(f64::MIN, f64::max);
        nodes.map(|node| (peak(node), node)).max_by(|a, b| a.0.total_cmp(&b.0)).map(|(_, node)| node)
    }

    /// The most useful move of one of these replicas to an available node. There is none if waiting for an unavailable
    /// node is much better.
    pub fn best_move(
        &self,
        from: NodeId,
        replicas: &[(&'a Group<'a>, ReplicaInfo)],
        available: impl Fn(NodeId) -> bool,
    ) -> Option<(&'a Group<'a>, ReplicaInfo, NodeId)> {
        let source = self.members[&from].excess;
        let (mut best, mut best_gain, mut possible_gain) = (None, 0.0, 0.0_f64);
        for (to, target) in &self.members {
            if !(0..2).any(|at| source[at] > TOLERANCE || target.excess[at] < -TOLERANCE) {
                continue;
            }
            let (gap, available) = (add(source, target.excess, -1.0), available(*to));
            for &(group, replica) in replicas.iter().filter(|(group, _)| target.fits(group)) {
                let weight = self.weight(group);
                let gain = dot(weight, add(gap, weight, -MARGIN));
                possible_gain = possible_gain.max(gain);
                if available && gain > best_gain {
                    (best, best_gain) = (Some((group, replica, *to)), gain);
                }
            }
        }
        best.filter(|_| best_gain >= possible_gain * 0.75)
    }

    pub fn transfer(&mut self, group: &Group<'_>, from: NodeId, to: NodeId) {
        let weight = self.weight(group);
        self.members.entry(from).and_modify(|source| source.excess = add(source.excess, weight, -1.0));
        self.members.entry(to).and_modify(|target| {
            target.excess = add(target.excess, weight, 1.0);
            target.reserve(group);
        });
    }

    /// Why the other nodes cannot take the replicas of this one and of those that are already leaving, if they cannot.
    pub fn shortage(&self, survey: &Survey<'_>, node: NodeId) -> Option<String> {
        let leaving = self.members.iter().filter(|(id, _)| **id == node || !survey.placement.is_active(**id));
        let needed =
            leaving.flat_map(|(_, member)| &member.replicas).map(|(group, _)| group.bytes).reduce(|a, b| a + b)?;
        let targets = self.members.iter().filter(|(id, member)| **id != node && member.accepts);
        let own = &self.members[&node];
        match targets.map(|(_, member)| member.free_bytes).reduce(u64::saturating_add) {
            _ if own.replicas.is_empty() && !own.accepts => None,
            None => Some(format!("there is no other healthy, active node in {}", self.name)),
            Some(free) => (free < needed).then(|| {
                let (needed, free) = (needed.div_ceil(1 << 20), free >> 20);
                format!(
                    "{needed} MiB must move, but the other nodes in {} have memory and disk for {free} MiB",
                    self.name
                )
            }),
        }
    }

    pub fn count_move(&mut self, group: &Group<'_>) {
        self.moves_left += 1;
        self.bytes_left += group.bytes;
    }

    /// Estimates the balancing left to do as everything above each node's fair share.
    pub fn count_excess(&mut self) {
        let (mut moves, mut bytes) = (0.0, 0.0);
        for member in self.members.values().filter(|member| member.shares_load) {
            let excess = member.excess.into_iter().fold(0.0, f64::max);
            for (group, _) in member.replicas.iter().filter(|(group, _)| raw_weight(group)[0] > 0.0) {
                moves += excess / (1.0 + excess);
                bytes += excess / (1.0 + excess) * group.bytes as f64;
            }
        }
        self.moves_left += (moves.round() as u32).max(1);
        self.bytes_left += bytes as u64;
    }

    /// Assumes that receivers work in parallel at the rate limit, and that a membership change takes a second.
    pub fn seconds_left(&self, policy: &Policy) -> u64 {
        let receives = |of: &&Member<'_>| of.incoming > 0 || of.accepts && of.excess[0] < -TOLERANCE;
        let receivers = self.members.values().filter(receives).count().max(1) as u64;
        self.bytes_left.div_ceil(policy.transfer_bytes_per_s.saturating_mul(receivers).max(1))
            + u64::from(self.moves_left).div_ceil(receivers * policy.moves_per_node.max(1) as u64)
    }
}
