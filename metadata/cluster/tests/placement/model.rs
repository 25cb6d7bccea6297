//! A cluster whose nodes report what the metadata assigns to them. Node N is in zone `(N - 1) % 3`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use stoa_cluster::command::{CreateSet, Form, Join};
use stoa_cluster::health::{Reports, Survey};
use stoa_cluster::lifecycle::{Action, Actions};
use stoa_cluster::planner::{History, Plan, Policy, plan};
use stoa_cluster::{ClusterMetadata, MetadataCommand};
use stoa_protocol::health::{ClusterHealth, NodeReport, ReplicaReport};
use stoa_protocol::map::{NodeInfo, ReplicaInfo};
use stoa_protocol::message::{MoveReport, MoveStep};
use stoa_protocol::placement::LifecycleRequest;
use stoa_protocol::versions::{PACKING_VERSION, PLACEMENT_VERSION};
use stoa_protocol::{ClusterId, ErrorBody, METADATA_PARTITION, NodeId, PartitionId, ReplicaId, Wire};

pub const STEP: Duration = Duration::from_secs(10);
pub const MIB: u64 = 1 << 20;

pub struct Model {
    pub state: ClusterMetadata,
    pub policy: Policy,
    pub history: History,
    pub down: BTreeSet<u64>,
    /// The faults and load that nodes report.
    pub templates: BTreeMap<u64, NodeReport>,
    /// Bytes, and keys per second at each replica.
    pub sizes: BTreeMap<PartitionId, (u64, u64)>,
}

pub fn info(node: u64, disk: u64) -> NodeInfo {
    NodeInfo {
        id: NodeId(node),
        zone: ["a", "b", "c"][(node as usize - 1) % 3].into(),
        addr: ([127, 0, 0, 1], 7_000 + node as u16).into(),
        incarnation: 1 << 63 | disk << 32 | node,
    }
}

pub fn join(node: u64, disk: u64) -> MetadataCommand {
    MetadataCommand::Join(Join { node: info(node, disk), version_min: 1, version_max: PACKING_VERSION })
}

impl Model {
    pub fn new(nodes: u64, partitions: u32) -> Self {
        Self::created_at(PLACEMENT_VERSION, nodes, partitions)
    }

    pub fn created_at(version: u32, nodes: u64, partitions: u32) -> Self {
        let mut state = ClusterMetadata::new(ClusterId(1));
        let replicas =
            (1..=3).map(|n| ReplicaInfo { id: ReplicaId(info(n, 0).incarnation), node: NodeId(n) }).collect();
        for command in (1..=nodes).map(|node| join(node, 0)).chain([
            MetadataCommand::Form(Form { replicas, nodes: vec![] }),
            MetadataCommand::RaiseVersion(version),
            MetadataCommand::CreateSet(CreateSet { name: "shared".into(), partitions, seed: 7 }),
        ]) {
            state.apply(&command).unwrap();
        }
        let sizes = state.map.partitions_in_use().map(|partition| (partition.id, (100 * MIB, 0))).collect();
        let (policy, history, down, templates) = Default::default();
        Self { state, policy, history, down, templates, sizes }
    }

    /// Applies a command as a replica does: from its bytes, and completely or not at all.
    pub fn apply(&mut self, command: MetadataCommand) -> Result<Vec<u8>, ErrorBody> {
        let mut next = self.state.clone();
        let response = next.apply(&MetadataCommand::from_bytes(&command.to_bytes())?)?;
        next.check();
        self.state = ClusterMetadata::from_bytes(&next.to_bytes())?;
        Ok(response)
    }

    pub fn add(&mut self, nodes: impl IntoIterator<Item = u64>) {
        for node in nodes {
            self.state.apply(&join(node, 0)).unwrap();
        }
    }

    pub fn request(&mut self, request: fn(NodeId) -> LifecycleRequest, node: u64) -> Result<(), ErrorBody> {
        self.apply(MetadataCommand::Lifecycle(request(NodeId(node)))).map(drop)
    }

    pub fn node(&mut self, node: u64) -> &mut NodeReport {
        self.templates.entry(node).or_default()
    }

    pub fn count(&self, node: u64) -> usize {
        self.state.replica_count(NodeId(node))
    }

    pub fn reports(&self) -> Reports {
        let report = |node: &NodeInfo| match self.down.contains(&node.id.0) {
            true => Err("no response".to_owned()),
            false => Ok(NodeReport {
                incarnation: node.incarnation,
                ..self.templates.get(&node.id.0).cloned().unwrap_or_default()
            }),
        };
        let mut reports: Reports = self.state.map.nodes.iter().map(|node| (node.id, report(node))).collect();
        let data = self.state.map.sets.iter().flat_map(|set| &set.partitions).map(|of| (of.id, &of.replicas));
        for (partition, replicas) in [(METADATA_PARTITION, &self.state.map.root)].into_iter().chain(data) {
            let (bytes, keys_per_s) = self.sizes.get(&partition).copied().unwrap_or_default();
            let incoming = self.state.move_of(partition).map(|moved| moved.to);
            let staying = replicas.iter().filter(|replica| incoming.is_none_or(|new| new.node != replica.node));
            for &ReplicaInfo { id, node } in staying.chain(&incoming) {
                if let Some(Ok(report)) = reports.get_mut(&node) {
                    report.replicas.push(ReplicaReport {
                        partition,
                        id,
                        in_sync: true,
                        leads: false,
                        bytes,
                        keys_per_s,
                    });
                    report.load.memory_bytes += bytes;
                }
            }
        }
        reports.values_mut().flatten().for_each(|report| report.replicas.sort_by_key(|replica| replica.partition));
        reports
    }

    pub fn health(&self) -> ClusterHealth {
        Survey::new(&self.state, &self.reports()).assess()
    }

    /// Runs the planner one [`STEP`] later, and applies its actions.
    pub fn plan(&mut self) -> Plan {
        let reports = self.reports();
        let mut survey = Survey::new(&self.state, &reports);
        self.history.observe(&mut survey, STEP);
        let planned = plan(&survey, &self.history, &self.policy);
        self.apply(MetadataCommand::Plan(Actions { actions: planned.actions.clone() })).unwrap();
        planned
    }

    /// Advances the moves whose targets are up.
    pub fn advance(&mut self, steps: &[MoveStep]) {
        for moved in self.state.moves.clone().into_iter().filter(|moved| !self.down.contains(&moved.to.node.0)) {
            for &step in steps {
                let report = MoveReport { partition: moved.partition, replica: moved.to.id, step };
                self.state.apply(&MetadataCommand::ReportMove(report)).unwrap();
            }
        }
    }

    /// Plans and executes until the planner is idle; returns the number of moves.
    pub fn settle(&mut self) -> usize {
        let (mut moves, mut idle) = (0, 0);
        for _ in 0..500 {
            self.advance(&[MoveStep::CaughtUp, MoveStep::Switched]);
            let actions = self.plan().actions;
            moves += actions.iter().filter(|action| matches!(action, Action::Move(_))).count();
            idle = if actions.is_empty() { idle + 1 } else { 0 };
            if idle == 2 {
                return moves;
            }
        }
        panic!("the planner has not converged after {moves} moves");
    }

    /// The largest relative deviation of an active node from the mean of its zone, in bytes and in keys read.
    pub fn deviation(&self) -> [f64; 2] {
        let (reports, placement) = (self.reports(), self.state.placement());
        [|of: &ReplicaReport| of.bytes, |of: &ReplicaReport| of.keys_per_s].map(|value| {
            let of_zone = |zone| {
                let nodes = reports.iter().filter(|(node, _)| node.0 % 3 == zone && placement.is_active(**node));
                let sums: Vec<f64> =
                    nodes.map(|(_, of)| of.as_ref().unwrap().replicas.iter().map(value).sum::<u64>() as f64).collect();
                let mean = sums.iter().sum::<f64>() / sums.len() as f64;
                sums.into_iter().map(move |sum| (sum / mean - 1.0).abs())
            };
            (0..3).flat_map(of_zone).fold(0.0, f64::max)
        })
    }
}
