//! A small model of Kubernetes and Stoa that carries out the planner's actions and checks that each is safe. It refuses
//! no request, so nothing covers for a wrong decision.

use std::collections::{BTreeMap, BTreeSet};

use stoa_protocol::health::{Cause, ClusterHealth, Fault, Load, NodeHealth};
use stoa_protocol::hydration::Hydration;
use stoa_protocol::map::NodeInfo;
use stoa_protocol::placement::{CapacityReason, NodeState, PlannerStatus, ZoneCapacity};
use stoa_protocol::{MapVersion, NodeId};

use crate::plan::{self, Action, Decision, Effect};
use crate::settings::Settings;
use crate::state::State;
use crate::units::{Bytes, GIB};
use crate::world::{Claim, Cluster, Object, Pod, Set, World};

const TICK_S: i64 = 5;
/// A node catches up later than its pod has been ready for `minReady`.
const CATCH_UP_S: i64 = 45;

pub struct Model {
    pub world: World,
    pub members: BTreeMap<NodeId, NodeHealth>,
    pub wanted: u32,
    pub peak: u32,
    pub version: u32,
    pub faults: BTreeMap<NodeId, Cause>,
    /// Nodes whose pods have no machine.
    pub stuck: BTreeSet<NodeId>,
    /// Kills the controller between a request to Stoa and the write that follows it.
    pub crashes: bool,
    /// A node that the other zones wait for.
    pub hydrating: Option<NodeId>,
    pub log: Vec<Decision>,
    /// The incarnation of each node's data directory.
    disks: BTreeMap<NodeId, u64>,
    removed: BTreeSet<u64>,
    /// The pin that node 1 was started with.
    pin: u32,
}

pub fn settings() -> Settings {
    serde_json::from_str(include_str!("../../../fixtures/settings.json")).unwrap()
}

fn object(name: String) -> Object {
    Object { name, ..Object::default() }
}

impl Model {
    /// Pods of a revision that starts with `crash` never start, and with `unready` never become ready.
    pub fn install(revision: &str, nodes_per_zone: u32) -> Self {
        let settings = settings();
        let sets = (1..).zip(["a", "b", "c"]).map(|(first_node, zone)| Set {
            object: object(zone.into()),
            pool: "shared".into(),
            zone: zone.into(),
            limits: settings.pools["shared"].clone(),
            first_node,
            replicas: 1,
            changed_at: 0,
            revision: Some(revision.into()),
            cluster_version: 11,
            certified: 4,
            pods: Vec::new(),
            claims: Vec::new(),
        });
        let world =
            World { now: 1, sets: sets.collect(), settings, state: State::default(), cluster: Err("down".into()) };
        let (members, faults, stuck, log, disks, removed) = Default::default();
        let wanted = nodes_per_zone;
        let mut model = Self {
            world,
            members,
            wanted,
            peak: 0,
            version: 1,
            faults,
            stuck,
            crashes: false,
            hydrating: None,
            log,
            disks,
            removed,
            pin: 0,
        };
        model.run(600);
        model.log.clear();
        model
    }

    pub fn deploy(&mut self, revision: &str, cluster_version: u32) {
        for set in &mut self.world.sets {
            (set.revision, set.cluster_version) = (Some(revision.into()), cluster_version);
        }
    }

    /// The objects of all decisions with this reason.
    pub fn decided(&self, reason: &str) -> Vec<&str> {
        let decisions = self.log.iter().filter(|decision| decision.reason == reason);
        decisions.map(|decision| decision.object.as_ref().map_or("", |object| &object.name)).collect()
    }

    #[track_caller]
    pub fn assert_settled(&self, nodes_per_zone: usize) {
        assert_eq!(plan::cluster(&self.world), []);
        assert!(self.world.is_rolled_out() && self.members.values().all(|node| node.state == NodeState::Active));
        assert_eq!((self.members.len(), self.world.pods().count()), (3 * nodes_per_zone, 3 * nodes_per_zone));
    }

    pub fn run(&mut self, seconds: i64) {
        for _ in 0..seconds / TICK_S {
            self.world.now += TICK_S;
            let mut sets = std::mem::take(&mut self.world.sets);
            sets.iter_mut().for_each(|set| self.run_pods(set));
            self.world.sets = sets;
            self.assess();
            let (acts, notices): (Vec<_>, Vec<_>) =
                plan::cluster(&self.world).into_iter().partition(|decision| matches!(decision.effect, Effect::Act(_)));
            self.log.extend(notices);
            // Any of them may be the one that has not just failed.
            if let Some(decision) = acts.get((self.world.now / TICK_S) as usize % acts.len().max(1)) {
                self.apply(decision);
                self.log.push(decision.clone());
            }
        }
    }

    fn run_pods(&mut self, set: &mut Set) {
        let (now, state) = (self.world.now, &self.world.state);
        for ordinal in (0..set.replicas).filter(|ordinal| set.pod(*ordinal).is_none()).collect::<Vec<_>>() {
            let (object, revision) = (object(format!("{}-{ordinal}", set.zone)), set.revision.clone().unwrap());
            if !set.claims.iter().any(|claim| claim.ordinal == ordinal && !claim.deleted) {
                set.claims.retain(|claim| claim.ordinal != ordinal);
                set.claims.push(Claim {
                    object: object.clone(),
                    ordinal,
                    capacity: Some(Bytes(20 * GIB)),
                    ..Claim::default()
                });
                self.disks.remove(&set.node_id(ordinal));
            }
            set.pods.push(Pod { object, ordinal, revision, created_at: now, since: now, ..Pod::default() });
        }
        let mut pods = std::mem::take(&mut set.pods);
        pods.retain(|pod| pod.deleted_at.is_none_or(|since| now - since < 10));
        pods.sort_by_key(|pod| pod.ordinal);
        for pod in &mut pods {
            let id = set.node_id(pod.ordinal);
            pod.deleted_at = pod.deleted_at.or((pod.ordinal >= set.replicas).then_some(now));
            let is_lost = set.claims.iter().any(|claim| claim.ordinal == pod.ordinal && claim.lost.is_some());
            let runs = now - pod.created_at >= 10
                && !(is_lost || pod.revision.starts_with("crash") || self.stuck.contains(&id));
            if runs && !pod.started {
                if self.disks.get(&id).is_none_or(|disk| state.removed.get(&id.0) == Some(disk)) {
                    self.disks.insert(id, now as u64 * 100 + id.0);
                }
                self.pin = if id.0 == 1 { state.version_pin } else { self.pin };
            }
            pod.machine = (!self.stuck.contains(&id)).then(|| format!("m{id}"));
            pod.failing = pod.machine.is_some() && pod.revision.starts_with("crash");
            let joins = runs && pod.deleted_at.is_none() && !self.removed.contains(&self.disks[&id]);
            let ready = joins && !pod.revision.starts_with("unready");
            if ready {
                self.members.entry(id).or_insert_with(|| member(set, id)).info.incarnation = self.disks[&id];
            }
            (pod.since, pod.started, pod.ready) = (if ready == pod.ready { pod.since } else { now }, runs, ready);
        }
        set.pods = pods;
    }

    /// The zones in which a replica cannot vote.
    fn zones_down(&self) -> BTreeSet<String> {
        let is_down =
            |node: &&NodeHealth| node.replicas > 0 && node.faults.iter().any(|of| of.cause != Cause::MemoryFull);
        self.members.values().filter(is_down).map(|node| node.info.zone.clone()).collect()
    }

    fn assess(&mut self) {
        for (id, node) in &mut self.members {
            let pod = self.world.pods().find(|(set, pod)| set.node_id(pod.ordinal) == *id && pod.ready);
            let cause = match pod {
                None => Some(Cause::Unreachable),
                Some((_, pod)) if self.world.now - pod.since < CATCH_UP_S => Some(Cause::Lagging),
                Some(_) => self.faults.get(id).copied(),
            };
            node.faults = Vec::from_iter(cause.map(|cause| Fault::new(cause, cause.name())));
            (node.state, node.replicas) = match (node.state, node.replicas) {
                (NodeState::Active, _) if cause.is_none() => (NodeState::Active, 12),
                (NodeState::Draining, 0) => (NodeState::Drained, 0),
                (NodeState::Draining, replicas) => (NodeState::Draining, replicas - 1),
                other => other,
            };
        }
        let down = self.zones_down();
        let hydrating = self.hydrating.map(|id| self.members[&id].info.clone());
        for node in self.members.values_mut() {
            node.stop_blockers =
                down.iter().filter(|zone| node.replicas > 0 && **zone != node.info.zone).cloned().collect();
            let awaited = hydrating.as_ref().filter(|other| other.zone != node.info.zone);
            node.stop_blockers.extend(awaited.map(|other| Hydration::default().stop_blocker(other.id)));
        }
        self.version = self.version.max(self.pin);
        let capacity = self.world.sets.iter().map(|set| ZoneCapacity {
            pool: set.pool.clone(),
            zone: set.zone.clone(),
            nodes: 0,
            wanted: self.wanted.max(self.peak),
            reasons: [("recent_peak", self.peak), ("cpu", self.wanted)]
                .map(|(signal, nodes)| CapacityReason { signal: signal.into(), nodes, detail: String::new() })
                .into(),
        });
        let health = ClusterHealth {
            map_version: MapVersion(1),
            nodes: self.members.values().cloned().collect(),
            moves: Vec::new(),
            paused: false,
            planner: (down.len() < 3)
                .then(|| PlannerStatus { capacity: capacity.collect(), ..PlannerStatus::default() }),
        };
        let cluster = Cluster { id: "17".into(), formed: true, version: self.version, health };
        self.world.cluster = if self.world.pods().any(|(_, pod)| pod.ready) { Ok(cluster) } else { Err("down".into()) };
    }

    fn apply(&mut self, decision: &Decision) {
        let Effect::Act(action) = decision.effect.clone() else { return };
        let name = decision.object.as_ref().map_or("a", |object| &object.name);
        let (zone, ordinal) =
            name.split_once('-').map_or((name, 0), |(zone, ordinal)| (zone, ordinal.parse().unwrap()));
        let others_are_up = self.zones_down().iter().all(|down| down == zone);
        let has_budget = self.world.pods().all(|(_, pod)| pod.ready);
        assert!(action != Action::EvictPod || has_budget, "the budget would refuse {decision:?}");
        let set = self.world.sets.iter_mut().find(|set| set.zone == zone).unwrap();
        let id = set.node_id(ordinal);
        let is_empty = self.members.get(&id).is_none_or(|node| node.replicas == 0);
        let claim = set.claims.iter_mut().find(|claim| claim.ordinal == ordinal).unwrap();
        match &action {
            Action::CreateCluster(state) => self.world.state = state.with(|state| state.cluster_id = "17".into()),
            Action::Save(state) => self.world.state = state.clone(),
            Action::Drain(node) => self.members.get_mut(node).unwrap().state = NodeState::Draining,
            Action::Undrain(node, _) => self.members.get_mut(node).unwrap().state = NodeState::Active,
            Action::Remove(node, _) => {
                if let Some(node) = self.members.remove(node) {
                    assert_eq!(node.replicas, 0, "{decision:?}");
                    self.removed.insert(node.info.incarnation);
                }
            }
            Action::SetReplicas(replicas) => {
                let mut stopped = (*replicas..set.replicas).map(|ordinal| set.node_id(ordinal));
                assert!(stopped.all(|node| !self.members.contains_key(&node)), "a member is stopped: {decision:?}");
                (set.replicas, set.changed_at) = (*replicas, self.world.now);
            }
            Action::EvictPod | Action::DeletePod => {
                let pod = set.pods.iter_mut().find(|pod| pod.ordinal == ordinal).unwrap();
                assert!(!pod.ready || is_empty || others_are_up, "two zones are down: {decision:?}");
                pod.deleted_at = Some(self.world.now);
                self.faults.remove(&id);
            }
            Action::DeleteClaim => {
                assert!(claim.lost.is_some() && (is_empty || others_are_up), "{decision:?}");
                claim.deleted = true;
            }
            Action::ResizeClaim(size) => {
                assert!(Some(*size) > claim.capacity, "{decision:?}");
                (claim.requested, claim.changed_at) = (*size, self.world.now);
            }
            other => panic!("{other:?}"),
        }
        if let (Action::Undrain(_, state) | Action::Remove(_, state), false) = (action, self.crashes) {
            self.world.state = state;
        }
    }
}

fn member(set: &Set, id: NodeId) -> NodeHealth {
    NodeHealth {
        info: NodeInfo { id, zone: set.zone.clone(), addr: ([127, 0, 0, 1], 1).into(), incarnation: 0 },
        pool: set.pool.clone(),
        state: NodeState::Active,
        faults: Vec::new(),
        stop_blockers: Vec::new(),
        replicas: 0,
        has_metadata: false,
        leaders: 0,
        bytes: 0,
        load: Load::default(),
    }
}
