//! Plans a recovery: a pure function of the metadata and of what the remaining nodes hold.

use std::collections::{BTreeMap, BTreeSet};

use stoa_catalog::{Principal, Visibility};
use stoa_protocol::map::{ReplicaInfo, find_partition};
use stoa_protocol::message::MoveStage;
use stoa_protocol::recovery::{Inventory, LostQuorum, NAMED_GROUPS_MAX, RecoveryPlan, Remedy, Survivor};
use stoa_protocol::{FeatureGroup, FeatureGroupId, METADATA_PARTITION, NodeId, PartitionId, Wire};

use super::{NewVoters, Recover};
use crate::ClusterMetadata;
use crate::command::{INITIAL_REPLICAS, Join};

/// The input of a plan.
#[derive(Debug, Clone, Copy)]
pub struct Situation<'a> {
    /// Metadata that is at least as new as that of every survivor.
    pub state: &'a ClusterMetadata,
    /// The nodes whose data is lost, sorted.
    pub lost: &'a [NodeId],
    /// All other members.
    pub survivors: &'a BTreeMap<NodeId, Inventory>,
    /// Empty nodes that are waiting to join.
    pub replacements: &'a [Inventory],
}

impl<'a> Situation<'a> {
    /// The plan as `who` may see it, and the command that applies it if it has no blockers.
    pub fn plan(&self, who: &Principal) -> (RecoveryPlan, Recover) {
        let state = self.state;
        let mut plan = RecoveryPlan {
            epoch: state.map.version.epoch() + 1,
            metadata_version: state.map.version,
            replacements: self.replacements.iter().map(|new| new.node.clone()).collect(),
            ..RecoveryPlan::default()
        };
        let join =
            |new: &Inventory| Join { node: new.node.clone(), version_min: new.versions.0, version_max: new.versions.1 };
        let mut command = Recover {
            base: state.map.version,
            lost: self.lost.to_vec(),
            replacements: self.replacements.iter().map(|new| (join(new), new.pool.clone())).collect(),
            groups: Vec::new(),
            switching: Vec::new(),
            schemas: self.newer_schemas().into_values().cloned().collect(),
        };
        let mut targets = Targets::new(self);
        let data = state.map.sets.iter().flat_map(|set| &set.partitions).map(|of| (of.id, &of.replicas));
        for (partition, replicas) in std::iter::once((METADATA_PARTITION, &state.map.root)).chain(data) {
            let survivor = self.survivor(partition, replicas);
            if !self.has_lost_quorum(partition, replicas) {
                let adding = state.move_of(partition).filter(|moved| moved.stage == MoveStage::Adding);
                let votes = adding.zip(survivor).is_some_and(|(moved, best)| best.voters.contains(&moved.to));
                command.switching.extend(votes.then_some(partition));
                continue;
            }
            let remedy = self.remedy(partition, replicas, survivor);
            let seed = survivor.map(|survivor| survivor.replica);
            let voters = replicas.iter().filter(|_| remedy != Remedy::Discard).map(|old| {
                match self.kept(partition, *old, seed) {
                    // The metadata group starts from a snapshot, with three new replicas.
                    Some(kept) => (kept.node, (partition != METADATA_PARTITION).then_some(kept.id)),
                    None => (targets.replacement_for(old.node), None),
                }
            });
            command.groups.push(NewVoters { partition, seed: seed.map(|seed| seed.id), voters: voters.collect() });
            plan.groups.push(LostQuorum { partition, survivor: survivor.cloned(), remedy });
        }
        plan.blockers = targets.missing.into_iter().collect();
        plan.fingerprint = self.fingerprint(&plan);
        self.name_feature_groups(&mut plan, who);
        (plan, command)
    }

    /// Whether the lost nodes leave a group without a quorum, now or at the next step of its move.
    pub fn has_lost_quorum(&self, partition: PartitionId, replicas: &[ReplicaInfo]) -> bool {
        let (moved, survivor) = (self.state.move_of(partition), self.survivor(partition, replicas));
        let logged = survivor.filter(|survivor| !survivor.voters.is_empty());
        let (voters, outgoing) = logged.map_or((replicas, &[][..]), |of| (&of.voters[..], &of.outgoing[..]));
        let next: Vec<ReplicaInfo> = match moved.filter(|moved| moved.stage == MoveStage::Switching) {
            Some(moved) => replicas.iter().map(|old| if *old == moved.from { moved.to } else { *old }).collect(),
            None => Vec::new(),
        };
        let configurations = [voters, outgoing, &next];
        if !configurations.into_iter().flatten().chain(replicas).any(|voter| self.lost.contains(&voter.node)) {
            return false;
        }
        let can_vote = |voter: &&ReplicaInfo| {
            self.running(partition, **voter).is_some() && !self.state.is_retired(partition, voter.id)
        };
        let lacks_majority =
            |all: &[ReplicaInfo]| !all.is_empty() && all.iter().filter(can_vote).count() * 2 <= all.len();
        // No move could ever replace a voter that the surviving metadata does not know.
        let is_unknown = |voter: &ReplicaInfo| !replicas.contains(voter) && moved.is_none_or(|of| of.to != *voter);
        // Only the initial replicas can form a group without a log.
        let cannot_form = logged.is_none() && replicas.iter().any(|replica| replica.id.0 > INITIAL_REPLICAS);
        configurations.into_iter().any(lacks_majority) || voters.iter().any(is_unknown) || cannot_form
    }

    fn running(&self, partition: PartitionId, replica: ReplicaInfo) -> Option<&'a Survivor> {
        find_partition(&self.survivors.get(&replica.node)?.replicas, partition).filter(|of| of.replica == replica)
    }

    /// The replica with the most recent log, by Raft's rule. It may be the target of a move.
    fn survivor(&self, partition: PartitionId, replicas: &[ReplicaInfo]) -> Option<&'a Survivor> {
        let incoming = self.state.move_of(partition).map(|moved| moved.to);
        let running = incoming.iter().chain(replicas).filter_map(|replica| self.running(partition, *replica));
        running.filter(|of| of.last.is_some()).max_by_key(|of| of.last)
    }

    /// The existing replica that will vote in the zone of `old`, if any.
    fn kept(&self, partition: PartitionId, old: ReplicaInfo, seed: Option<ReplicaInfo>) -> Option<ReplicaInfo> {
        let seed = seed?;
        if seed == old || self.state.move_of(partition).is_some_and(|moved| (moved.from, moved.to) == (old, seed)) {
            return Some(seed);
        }
        self.running(partition, old).filter(|_| !self.state.is_retired(partition, old.id)).map(|_| old)
    }

    /// Whether a running replica has ever caught up. A new one has only the start of the log until it becomes a voter.
    fn has_filled_replica(&self, partition: PartitionId, replicas: &[ReplicaInfo]) -> bool {
        let moved = self.state.move_of(partition);
        let placed = replicas.iter().copied().chain(moved.map(|moved| moved.to));
        placed.filter_map(|replica| self.running(partition, replica)).any(|of| {
            let is_switching = moved.is_some_and(|moved| moved.stage == MoveStage::Switching);
            is_switching || of.voters.contains(&of.replica) || of.outgoing.contains(&of.replica)
        })
    }

    fn remedy(&self, partition: PartitionId, replicas: &[ReplicaInfo], survivor: Option<&Survivor>) -> Remedy {
        let state = self.state;
        let awaits_rows = || {
            state.repartitions.iter().any(|of| of.has_target(partition))
                && state.recoveries().seeds.iter().all(|seed| seed.partition != partition)
        };
        match survivor {
            _ if partition == METADATA_PARTITION => Remedy::Continue,
            _ if state.map.partitions_in_use().all(|of| of.id != partition) => Remedy::Discard,
            None => Remedy::RecreateEmpty,
            Some(survivor) if !survivor.opened && awaits_rows() => Remedy::Incomplete,
            Some(_) if !self.has_filled_replica(partition, replicas) => Remedy::Incomplete,
            Some(_) => Remedy::Continue,
        }
    }

    fn newer_schemas(&self) -> BTreeMap<FeatureGroupId, &'a FeatureGroup> {
        let mut all: Vec<_> = self.survivors.values().flat_map(|node| &node.newer_schemas).collect();
        all.sort_by_key(|group| group.schema_version);
        all.into_iter().map(|group| (group.id, group)).collect()
    }

    fn fingerprint(&self, plan: &RecoveryPlan) -> u64 {
        let mut bytes = plan.epoch.to_bytes();
        let lost = self.lost.iter().filter_map(|node| self.state.map.node(*node));
        lost.chain(&plan.replacements).for_each(|node| (node.id, node.incarnation).put(&mut bytes));
        plan.groups.iter().for_each(|group| (group.partition, group.remedy).put(&mut bytes));
        xxhash_rust::xxh3::xxh3_64(&bytes)
    }

    fn name_feature_groups(&self, plan: &mut RecoveryPlan, who: &Principal) {
        let ClusterMetadata { map, catalog, .. } = self.state;
        let partitions: BTreeSet<_> = plan.groups.iter().map(|group| group.partition).collect();
        let sets = map.sets.iter().filter(|set| set.partitions.iter().any(|of| partitions.contains(&of.id)));
        let sets: BTreeSet<_> = sets.map(|set| set.id).collect();
        let newer = self.newer_schemas();
        for group in catalog.groups().map(|known| &known.group) {
            let name = || match catalog.visibility(who, group) {
                Visibility::Nothing => format!("group {}", group.id),
                _ => group.full_name(),
            };
            if sets.contains(&group.set) && plan.feature_groups.len() < NAMED_GROUPS_MAX {
                plan.feature_groups.push(name());
            }
            if newer.contains_key(&group.id) {
                plan.adopted_schemas.push(name());
            }
        }
    }
}

/// Chooses the nodes for new replicas.
struct Targets<'a> {
    state: &'a ClusterMetadata,
    /// Running nodes and their numbers of replicas.
    nodes: Vec<(&'a Inventory, usize)>,
    draining: Vec<NodeId>,
    missing: BTreeSet<String>,
}

impl<'a> Targets<'a> {
    fn new(situation: &Situation<'a>) -> Self {
        let (state, running) = (situation.state, situation.survivors.values().chain(situation.replacements));
        let nodes = running.map(|of| (of, state.replica_count(of.node.id))).collect();
        Self { state, nodes, draining: state.placement().draining, missing: BTreeSet::new() }
    }

    /// The same node if it runs, otherwise the emptiest one of its pool and zone.
    fn replacement_for(&mut self, old: NodeId) -> NodeId {
        let (pool, zone) = (self.state.pool_of(old), self.state.map.node(old).map_or("", |node| &node.zone));
        let eligible = self.nodes.iter_mut().filter(|(of, _)| of.pool == pool && of.node.zone == zone);
        let best = eligible.min_by_key(|(of, count)| (of.node.id != old, self.draining.contains(&of.node.id), *count));
        let Some((chosen, count)) = best else {
            self.missing.insert(format!("start a node with an empty data directory in zone {zone} of pool {pool}"));
            return old;
        };
        *count += usize::from(chosen.node.id != old);
        chosen.node.id
    }
}
