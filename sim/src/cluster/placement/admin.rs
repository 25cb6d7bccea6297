//! An administrator who keeps replacing nodes: adds one, drains another, and then removes or undrains it.

use std::collections::BTreeMap;
use std::time::Duration;

use stoa_client::AdminError;
use stoa_env::task::spawn_unwatched;
use stoa_protocol::placement::LifecycleRequest::{self, Drain, Pause, Remove, Resume, Undrain};
use stoa_protocol::versions::PLACEMENT_VERSION;
use stoa_protocol::{ErrorCode, NodeId};
use stoa_raft::metadata::ClusterMetadata;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::checkers::node_removal::Removals;
use crate::cluster::machine::{Crash, Machine};
use crate::cluster::world::{SimClient, World, ZONES, zone};
use crate::environment::clock::now;
use crate::rng::Rng;

const CALL_LIMIT: Duration = Duration::from_secs(3);
const PAUSE_MAX: Duration = Duration::from_millis(1_500);
/// How long a removed node keeps running, at most.
const LINGERS: Duration = Duration::from_secs(4);
/// How far the cluster grows beyond its initial size. Every node costs simulation time.
const SPARE_NODES: usize = 2;
/// A request may be unsafe, premature or based on outdated metadata.
const EXPECTED: [ErrorCode; 3] = [ErrorCode::NotFound, ErrorCode::Conflict, ErrorCode::MoveUnderWay];

pub(super) struct Admin {
    client: SimClient,
    rng: Rng,
    /// The probability, in parts per million, that a drained node is removed. The others are undrained, so that
    /// replicas move back.
    removes_ppm: u64,
    next: Instant,
    pending: Option<(LifecycleRequest, oneshot::Receiver<Result<(), AdminError>>)>,
    /// When each removed node is switched off.
    off_at: BTreeMap<u64, Instant>,
    pub removals: Removals,
    pub finishing: bool,
}

impl Admin {
    pub fn new(client: SimClient, seed: u64) -> Self {
        let rng = Rng::new(seed, "administrator");
        Self {
            client,
            removes_ppm: *rng.pick(&[200_000, 700_000, 1_000_000]),
            rng,
            next: now(),
            pending: None,
            off_at: BTreeMap::new(),
            removals: Removals::default(),
            finishing: false,
        }
    }

    pub fn is_busy(&self) -> bool {
        self.pending.is_some()
    }

    pub fn tick(&mut self, world: &mut World, state: &ClusterMetadata) {
        self.take_answer(world);
        self.handle_removed(world);
        if self.is_busy() || now() < self.next || state.cluster_version < PLACEMENT_VERSION {
            return;
        }
        self.next = now() + self.rng.between(Duration::ZERO, PAUSE_MAX);
        let Some(request) = self.decide(world, state) else { return };
        world.trace.note(format_args!("lifecycle {request:?}"));
        if let Remove(node) = request {
            self.removals.request(node);
        }
        let (client, (done, answer)) = (self.client.clone(), oneshot::channel());
        spawn_unwatched(async move { _ = done.send(client.lifecycle(request, CALL_LIMIT).await) });
        self.pending = Some((request, answer));
    }

    fn take_answer(&mut self, world: &mut World) {
        let Some((request, Ok(answer))) =
            self.pending.as_mut().map(|(request, receiver)| (*request, receiver.try_recv()))
        else {
            return;
        };
        self.pending = None;
        world.trace.note(format_args!("lifecycle {request:?}: {answer:?}"));
        match (request, answer) {
            (Remove(node), Ok(())) => self.removals.acknowledge(node),
            (Undrain(_), Ok(())) => world.placement_counts.undrains += 1,
            (_, Err(AdminError::Rejected { error, .. }))
                if !error.refusal().is_some_and(|body| EXPECTED.contains(&body.code)) =>
            {
                world.report("what fits is taken", Some(format!("{request:?} was rejected: {error}")));
            }
            _ => {}
        }
    }

    /// A removed node restarts or keeps running, is switched off, and starts once more when the faults are over.
    fn handle_removed(&mut self, world: &mut World) {
        for machine in world.machines.iter_mut().filter(|machine| self.removals.is_removed(NodeId(machine.id()))) {
            let off_at = self.off_at.entry(machine.id()).or_insert_with(|| {
                world.placement_counts.removals += 1;
                machine.set_removed();
                if self.rng.bernoulli_ppm(500_000) {
                    machine.crash(Crash::Process);
                    machine.start();
                }
                now() + self.rng.between(Duration::ZERO, LINGERS)
            });
            machine.set_off(now() >= *off_at && !self.finishing);
        }
    }

    /// Adds a node, or chooses the next request.
    fn decide(&self, world: &mut World, state: &ClusterMetadata) -> Option<LifecycleRequest> {
        let placement = state.placement();
        let staying = |world: &World, zone: &str| {
            world
                .members()
                .filter(|machine| machine.zone() == zone && !placement.draining.contains(&NodeId(machine.id())))
                .count()
        };
        if let Some(zone) = ZONES.into_iter().find(|zone| staying(world, zone) == 0) {
            world.add_machine(zone);
            return None;
        }
        if placement.paused && (self.finishing || self.rng.bernoulli_ppm(500_000)) {
            return Some(Resume);
        }
        if self.finishing {
            return None;
        }
        let any = self.rng.pick(&state.map.nodes).id;
        match self.rng.below(25) {
            0 => return Some(Pause),
            1 => return Some(Drain(any)),
            2 => return Some(Undrain(placement.draining.first().copied().unwrap_or(any))),
            3 if can_remove(world, state, any) => return Some(Remove(any)),
            _ => {}
        }
        let is_empty = |node: &&NodeId| state.replica_count(**node) == 0;
        if let Some(&node) = placement.draining.iter().chain(&placement.lost).find(is_empty) {
            if self.rng.bernoulli_ppm(self.removes_ppm) && can_remove(world, state, node) {
                return Some(Remove(node));
            } else if placement.draining.contains(&node) {
                return Some(Undrain(node));
            }
        }
        // Mostly the oldest node with a metadata replica, so that some runs retire all initial nodes.
        let holders: Vec<_> =
            state.map.root.iter().map(|replica| replica.node).filter(|node| placement.is_active(*node)).collect();
        let oldest = *holders.iter().min()?;
        let node = if self.rng.bernoulli_ppm(self.removes_ppm) { oldest } else { *self.rng.pick(&holders) };
        if staying(world, &zone(node.0)) > 1 {
            return Some(Drain(node));
        }
        if world.members().count() < world.plan.nodes as usize + SPARE_NODES {
            world.add_machine(&zone(node.0));
        }
        None
    }
}

/// A node that is still joining needs its seed nodes. A damaged one will get an empty disk, with which it may rejoin.
fn can_remove(world: &World, state: &ClusterMetadata, node: NodeId) -> bool {
    let is_settled = |machine: &Machine| {
        let registered = state.map.node(NodeId(machine.id())).map(|info| info.incarnation);
        let awaits_disk = machine.damage().is_some_and(|damage| match world.operator_state.has_lost() {
            true => registered.is_some_and(|disk| disk == damage.incarnation || disk == 0),
            false => machine.id() == node.0,
        });
        registered.is_some() && !awaits_disk
    };
    world.members().all(is_settled)
}
