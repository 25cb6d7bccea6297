//! Assesses the cluster from its metadata and one report per node.

use std::collections::{BTreeMap, BTreeSet};

use stoa_planted::planted;
use stoa_protocol::health::{Cause, ClusterHealth, Fault, NodeHealth, NodeReport};
use stoa_protocol::hydration::Hydration;
use stoa_protocol::map::{NodeInfo, ReplicaInfo};
use stoa_protocol::message::{MoveInfo, MoveStage};
use stoa_protocol::placement::{MoveProgress, MoveReason, NodeState};
use stoa_protocol::{METADATA_PARTITION, NodeId, PartitionId, ReplicaId};

use crate::ClusterMetadata;
use crate::lifecycle::Placement;

/// Each node's report, or why there is none.
pub type Reports = BTreeMap<NodeId, Result<NodeReport, String>>;

/// The hydration progress of the nodes that report it.
pub type Hydrations = BTreeMap<NodeId, Hydration>;

/// The maximum number of reasons that are reported for why a node cannot stop.
const BLOCKERS_MAX: usize = 8;

/// A Raft group: a partition, or the metadata group.
#[derive(Debug)]
pub(crate) struct Group<'a> {
    pub id: PartitionId,
    pub replicas: &'a [ReplicaInfo],
    pub moving: Option<MoveInfo>,
    /// False for partitions that a split or merge is filling or has replaced.
    pub in_use: bool,
    /// The size of the largest replica.
    pub bytes: u64,
    /// Summed over all replicas, so that it does not change when clients switch zones.
    pub keys_per_s: u64,
}

impl Group<'_> {
    /// The voters once the current move has finished.
    pub fn final_replicas(&self) -> impl Iterator<Item = ReplicaInfo> {
        self.replicas.iter().map(|old| self.moving.filter(|moved| moved.from == *old).map_or(*old, |moved| moved.to))
    }
}

/// Metadata and reports, indexed for health checks and planning.
#[derive(Debug)]
pub struct Survey<'a> {
    /// The metadata.
    pub state: &'a ClusterMetadata,
    /// Its placement section.
    pub placement: Placement,
    reports: &'a Reports,
    /// The metadata group first.
    pub(crate) groups: Vec<Group<'a>>,
    retired: BTreeSet<(PartitionId, ReplicaId)>,
}

impl<'a> Survey<'a> {
    /// `state` should be at least as new as the metadata of every report.
    pub fn new(state: &'a ClusterMetadata, reports: &'a Reports) -> Self {
        let moves: BTreeMap<_, _> = state.moves.iter().map(|moved| (moved.partition, *moved)).collect();
        let group = |id, replicas: &'a [ReplicaInfo], in_use| {
            let reported = replicas.iter().filter_map(|replica| reports.get(&replica.node)?.as_ref().ok()?.replica(id));
            let bytes = reported.clone().map(|replica| replica.bytes).max().unwrap_or(0);
            let keys_per_s = reported.map(|replica| replica.keys_per_s).sum();
            Group { id, replicas, moving: moves.get(&id).copied(), in_use, bytes, keys_per_s }
        };
        let mut groups = vec![group(METADATA_PARTITION, &state.map.root, true)];
        for set in &state.map.sets {
            groups.extend(set.partitions.iter().map(|of| group(of.id, &of.replicas, !set.is_aside())));
        }
        let mut retired: BTreeSet<_> = state.retired.iter().copied().collect();
        retired
            .extend(state.map.root.iter().filter(|of| state.has_lost_disk(of)).map(|of| (METADATA_PARTITION, of.id)));
        Self { state, placement: state.placement(), reports, groups, retired }
    }

    /// A node's report, if it responded and runs on its registered data directory.
    pub fn report(&self, node: NodeId) -> Option<&'a NodeReport> {
        let report = self.reports.get(&node)?.as_ref().ok()?;
        (self.state.map.node(node)?.incarnation == report.incarnation).then_some(report)
    }

    /// The report of a node that can append to its log.
    fn writable(&self, node: NodeId) -> Option<&'a NodeReport> {
        let stops_writes = |fault: &Fault| {
            matches!(
                fault.cause,
                Cause::ShuttingDown | Cause::DataMissing | Cause::DiskFull | Cause::DiskStalled | Cause::LogFull
            )
        };
        self.report(node).filter(|report| !report.faults.iter().any(stops_writes))
    }

    /// Whether a node is in a condition to receive replicas.
    pub fn is_usable(&self, node: NodeId) -> bool {
        let excludes =
            |fault: &Fault| matches!(fault.cause, Cause::NotJoined | Cause::MemoryFull | Cause::MetadataStale);
        self.writable(node).is_some_and(|report| !report.faults.iter().any(excludes))
    }

    pub(crate) fn is_retired(&self, group: &Group<'_>, replica: &ReplicaInfo) -> bool {
        self.retired.contains(&(group.id, replica.id))
    }

    /// Whether a replica can be counted on for a quorum.
    pub(crate) fn is_healthy(&self, group: &Group<'_>, replica: &ReplicaInfo) -> bool {
        let running = self.writable(replica.node).and_then(|report| report.replica(group.id));
        running.is_some_and(|running| running.id == replica.id && running.in_sync) && !self.is_retired(group, replica)
    }

    /// A node that keeps these voters from forming a quorum without the replica on `without`.
    pub(crate) fn blocker(&self, group: &Group<'_>, voters: &[ReplicaInfo], without: NodeId) -> Option<NodeId> {
        let others = || voters.iter().filter(|voter| voter.node != without);
        let is_disconnected = |voter: &&ReplicaInfo| {
            self.report(voter.node).is_some_and(|report| others().any(|other| report.unreachable.contains(&other.node)))
        };
        others()
            .find(|voter| !self.is_healthy(group, voter))
            .or_else(|| others().find(is_disconnected))
            .map(|voter| voter.node)
    }

    fn faults(&self, node: NodeId) -> Vec<Fault> {
        let report = match self.reports.get(&node) {
            Some(Ok(report)) => report,
            Some(Err(why)) => return vec![Fault::new(Cause::Unreachable, format!("unreachable: {why}"))],
            None => return vec![Fault::new(Cause::NotJoined, "it has only just joined")],
        };
        let mut faults = report.faults.clone();
        // A node that is down is not a fault of the nodes that cannot reach it.
        if let Some(peer) = report.unreachable.iter().find(|peer| self.report(**peer).is_some()) {
            faults.push(Fault::new(Cause::Network, format!("it cannot reach node {peer}, which is running")));
        }
        if faults.is_empty() && self.report(node).is_none() {
            faults.push(Fault::new(Cause::DataMissing, "its data directory is not the registered one"));
        }
        faults.sort_by_key(|fault| fault.cause);
        faults
    }

    /// For each node that cannot stop: the nodes that prevent it, and the groups affected.
    fn blockers(&self) -> BTreeMap<NodeId, BTreeMap<NodeId, BTreeSet<PartitionId>>> {
        let mut blockers: BTreeMap<_, BTreeMap<_, BTreeSet<_>>> = BTreeMap::new();
        for group in self.groups.iter().filter(|group| group.in_use && !planted!(AnyNodeCanStop)) {
            // While the voters change, both configurations need a quorum.
            let switching = group.moving.is_some_and(|moved| moved.stage == MoveStage::Switching);
            let next: Vec<_> = group.final_replicas().filter(|_| switching).collect();
            for voters in [group.replicas, &next] {
                for voter in voters {
                    if let Some(blocker) = self.blocker(group, voters, voter.node) {
                        blockers.entry(voter.node).or_default().entry(blocker).or_default().insert(group.id);
                    }
                }
            }
        }
        blockers
    }

    /// For each node: the other nodes that are still hydrating a partition that it serves.
    fn awaited(&self, hydrations: &Hydrations) -> BTreeMap<NodeId, BTreeSet<NodeId>> {
        // Restarting the nodes with more memory or another release may be the fix, so these must not block it.
        let will_finish = |node: &NodeId| {
            !hydrations[node].stalled && self.faults(*node).iter().all(|fault| fault.cause != Cause::MemoryFull)
        };
        let mut awaited: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for group in self.groups.iter().filter(|group| group.in_use) {
            let is_hydrating =
                |node: &NodeId| hydrations.get(node).is_some_and(|of| of.partitions.binary_search(&group.id).is_ok());
            let healthy = || group.replicas.iter().filter(|of| self.is_healthy(group, of)).map(|of| of.node);
            for hydrating in healthy().filter(is_hydrating).filter(will_finish) {
                for node in healthy().filter(|node| *node != hydrating) {
                    awaited.entry(node).or_default().insert(hydrating);
                }
            }
        }
        awaited
    }

    fn describe_blocker(&self, node: NodeId, groups: &BTreeSet<PartitionId>) -> String {
        let metadata = groups.contains(&METADATA_PARTITION);
        let partitions = match groups.len() - usize::from(metadata) {
            0 => None,
            1 => groups.last().map(|partition| format!("partition {partition}")),
            count => Some(format!("{count} partitions")),
        };
        let what: Vec<_> = partitions.into_iter().chain(metadata.then(|| "the metadata group".into())).collect();
        let why = self.faults(node).first().map_or_else(|| "a replica is not in sync".into(), Fault::to_string);
        format!("{} would have no quorum because of node {node} ({why})", what.join(" and "))
    }

    fn progress(&self, group: &Group<'_>) -> Option<MoveProgress> {
        let info = group.moving?;
        let unplanned = if self.is_retired(group, &info.from) { MoveReason::Repair } else { MoveReason::Manual };
        Some(MoveProgress { info, reason: self.placement.reason(info.to.id).unwrap_or(unplanned), bytes: group.bytes })
    }

    /// [`Self::assess`] for planned restarts, which also wait for hydration. Repairs and alerts do not.
    pub fn assess_with(&self, hydrations: &Hydrations) -> ClusterHealth {
        let (mut health, awaited) = (self.assess(), self.awaited(hydrations));
        for node in &mut health.nodes {
            let others = awaited.get(&node.info.id).into_iter().flatten();
            node.stop_blockers.extend(others.map(|other| hydrations[other].stop_blocker(*other)));
            node.stop_blockers.truncate(BLOCKERS_MAX);
        }
        health
    }

    /// The health of every node, and the moves in progress.
    pub fn assess(&self) -> ClusterHealth {
        let mut assigned: BTreeMap<NodeId, (u32, u64)> = BTreeMap::new();
        for group in &self.groups {
            let incoming = group.moving.filter(|moved| moved.to.node != moved.from.node).map(|moved| moved.to);
            for replica in group.replicas.iter().chain(&incoming) {
                let (count, bytes) = assigned.entry(replica.node).or_default();
                (*count, *bytes) = (*count + 1, *bytes + group.bytes);
            }
        }
        let blockers = self.blockers();
        let node = |info: &NodeInfo| {
            let ((replicas, bytes), report) =
                (assigned.get(&info.id).copied().unwrap_or_default(), self.report(info.id));
            let blockers = blockers.get(&info.id).into_iter().flatten().take(BLOCKERS_MAX);
            NodeHealth {
                info: info.clone(),
                pool: self.state.pool_of(info.id).to_owned(),
                state: match self.placement.draining.contains(&info.id) {
                    true if replicas == 0 => NodeState::Drained,
                    true => NodeState::Draining,
                    false if self.placement.lost.contains(&info.id) => NodeState::Lost,
                    false => NodeState::Active,
                },
                faults: self.faults(info.id),
                stop_blockers: blockers.map(|(node, groups)| self.describe_blocker(*node, groups)).collect(),
                replicas,
                has_metadata: self.state.map.root.iter().any(|replica| replica.node == info.id),
                leaders: report.map_or(0, |report| report.replicas.iter().filter(|of| of.leads).count() as u32),
                bytes,
                load: report.map(|report| report.load).unwrap_or_default(),
            }
        };
        ClusterHealth {
            map_version: self.state.map.version,
            nodes: self.state.map.nodes.iter().map(node).collect(),
            moves: self.groups.iter().filter_map(|group| self.progress(group)).collect(),
            paused: self.placement.paused,
            planner: self.reports.values().flatten().find_map(|report| report.planner.clone()),
        }
    }
}
