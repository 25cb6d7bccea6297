//! Runs with automatic placement: the planner is on, an [`admin`] adds, drains and removes nodes, and health reports
//! are compared with the [`truth`].

mod admin;
mod counts;
mod truth;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use stoa_env::task::spawn_unwatched;
use stoa_node::{PlacementOptions, PlannerPolicy};
use stoa_protocol::NodeId;
use stoa_protocol::health::ClusterHealth;
use stoa_raft::metadata::ClusterMetadata;
use tokio::time::Instant;

pub use counts::PlacementCounts;

use crate::checkers::can_stop::{self, CanStop};
use crate::checkers::{node_removal, placement_convergence};
use crate::cluster::machine::Machine;
use crate::cluster::world::{SimClient, World};
use crate::environment::clock::now;
use crate::rng::Rng;
use admin::Admin;
use truth::Truth;

/// How long placement may take to converge after the faults have ended.
const CONVERGENCE_LIMIT: Duration = Duration::from_secs(45);
const HEALTH_EVERY: Duration = Duration::from_millis(700);
const HEALTH_LIMIT: Duration = Duration::from_secs(5);
const MAP_EVERY: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(200);

/// The planner's settings for a seed. Temporary faults often outlast these timers.
pub(crate) fn options(seed: u64) -> PlacementOptions {
    let rng = Rng::new(seed, "planner");
    let planner = PlannerPolicy {
        lost_after: Duration::from_secs(*rng.pick(&[2, 5, 10])),
        settle: Duration::from_secs(*rng.pick(&[1, 3])),
        moves_per_node: *rng.pick(&[1, 4]),
        ..PlannerPolicy::default()
    };
    PlacementOptions { planner, rebuild_empty_disk: true, ..PlacementOptions::default() }
}

/// A health report, with the name of its source and the time of the request.
type Answer = (String, Instant, ClusterHealth);

/// The administrator and the placement checkers of a run.
pub(crate) struct Placement {
    client: SimClient,
    rng: Rng,
    admin: Admin,
    /// The newest metadata that any node has had.
    state: Arc<ClusterMetadata>,
    truth: Truth,
    can_stop: CanStop,
    answers: (Sender<Answer>, Receiver<Answer>),
    next_health: Instant,
    /// Nodes that have given up a metadata replica.
    had_metadata: BTreeSet<NodeId>,
}

impl Placement {
    /// Starts in a cluster that has formed.
    pub fn new(world: &World, client: SimClient) -> Self {
        Self {
            admin: Admin::new(client.clone(), world.plan.seed),
            client,
            rng: Rng::new(world.plan.seed, "health requests"),
            state: world.newest_metadata().expect("the cluster has formed"),
            truth: Truth::default(),
            can_stop: CanStop::default(),
            answers: channel(),
            next_health: now(),
            had_metadata: BTreeSet::new(),
        }
    }

    /// Called at least every 200 ms, and before every step of a fault.
    pub fn tick(&mut self, world: &mut World) {
        if let Some(state) = world.newest_metadata().filter(|state| state.map.version > self.state.map.version) {
            let before = std::mem::replace(&mut self.state, state);
            self.count_changes(&before, &mut world.placement_counts);
            let violation = self.admin.removals.check(&before, &self.state);
            world.report(node_removal::NAME, violation);
        }
        self.check_health(world);
        self.admin.tick(world, &self.state);
    }

    /// The faults are over. The administrator only completes what is needed for convergence.
    pub fn finish(&mut self) {
        self.admin.finishing = true;
    }

    /// Whether a request to remove this node was ever sent. It may still take effect.
    pub fn may_remove(&self, node: u64) -> bool {
        self.admin.removals.was_requested(NodeId(node))
    }

    fn count_changes(&mut self, before: &ClusterMetadata, counts: &mut PlacementCounts) {
        let holders =
            |state: &ClusterMetadata| state.map.root.iter().map(|replica| replica.node).collect::<BTreeSet<_>>();
        let (old, new) = (holders(before), holders(&self.state));
        self.had_metadata.extend(old.difference(&new));
        for node in new.difference(&old) {
            counts.metadata_moves += 1;
            counts.metadata_returns += u64::from(self.had_metadata.contains(node));
        }
        let (was, is) = (before.placement(), self.state.placement());
        let emptied = |node: &&NodeId| before.replica_count(**node) > 0 && self.state.replica_count(**node) == 0;
        counts.drains += is.draining.iter().filter(emptied).count() as u64;
        counts.repairs += is.lost.iter().filter(emptied).count() as u64;
        counts.all_initial_removed = u64::from(self.state.map.nodes.iter().all(|node| node.id.0 > 3));
        counts.pauses += u64::from(is.paused && !was.paused);
    }

    fn check_health(&mut self, world: &mut World) {
        let (voters, impairments) = self.truth.sample(world, &self.state);
        self.can_stop.observe(voters, impairments, now());
        for (who, asked, health) in self.answers.1.try_iter() {
            let stoppable = health.nodes.iter().filter(|node| node.stop_blockers.is_empty());
            let stoppable: Vec<NodeId> = stoppable.map(|node| node.info.id).collect();
            let (healthy, version) = (health.is_healthy(), health.map_version);
            world.trace.note(format_args!("health {who} at {version}: healthy {healthy}, can stop {stoppable:?}"));
            world.placement_counts.health_reports += 1;
            world.placement_counts.degraded_health_reports += u64::from(!self.can_stop.needed(asked).is_empty());
            let violation = self.can_stop.check(asked, healthy, &stoppable);
            world.report(
                can_stop::NAME,
                violation.map(|message| format!("{who} at metadata version {version} {message}")),
            );
        }
        if now() >= self.next_health && !self.admin.finishing {
            self.next_health = now() + HEALTH_EVERY;
            self.ask_health(world);
        }
    }

    /// Asks through the client, or asks any one node as its HTTP API would.
    fn ask_health(&self, world: &World) {
        let (answers, asked, client) = (self.answers.0.clone(), now(), self.client.clone());
        let members: Vec<&Machine> = world.members().collect();
        let machine = self.rng.pick(&members);
        match machine.node().filter(|_| self.rng.bernoulli_ppm(600_000)) {
            Some(node) => machine.spawn("health", async move {
                if let Ok(health) = node.cluster_health().await {
                    _ = answers.send((format!("node {}", node.info().id), asked, health));
                }
            }),
            None => drop(spawn_unwatched(async move {
                if let Ok(health) = client.health(HEALTH_LIMIT).await {
                    _ = answers.send(("the client".into(), asked, health));
                }
            })),
        }
    }
}

/// Keeps the map of a client that may be idle up to date. A run can replace every node within seconds, and there is
/// no DNS through which such a client could find the cluster again.
pub(crate) fn refresh_map(client: SimClient) {
    spawn_unwatched(async move {
        loop {
            tokio::time::sleep(MAP_EVERY).await;
            for node in client.map().nodes.iter().rev() {
                _ = client.fetch_map(node.id, POLL).await;
            }
        }
    });
}

/// Waits until placement has converged and every removed node has shown that it stays out.
pub(crate) async fn converge(world: &mut World, healed: Instant) -> Result<(), String> {
    while let Some((checker, reason)) = unconverged(world).await {
        if now() - healed > CONVERGENCE_LIMIT {
            world.report(checker, Some(format!("{CONVERGENCE_LIMIT:?} after the faults ended, {reason}")));
            return Err(format!("placement has not converged: {}", world.describe_replicas()));
        }
        world.pass(POLL).await;
    }
    Ok(())
}

async fn unconverged(world: &mut World) -> Option<(&'static str, String)> {
    let client = world.placement.as_ref()?.client.clone();
    let health = world.pass_while(client.health(HEALTH_LIMIT)).await;
    // If most machines were suspended, the correction of their clocks is a jump, and the operator follows the remedy.
    for node in health.iter().flat_map(|health| &health.nodes) {
        if node.faults.iter().any(|fault| fault.detail.contains("`stoa clock accept`")) {
            _ = world.pass_while(client.accept_clocks(node.info.id, None)).await;
        }
    }
    let Placement { state, admin, .. } = world.placement.as_ref()?;
    let removed = world.machines.iter().filter(|machine| admin.removals.is_removed(NodeId(machine.id())));
    let still_in = removed.filter(|machine| !machine.is_lost()).find_map(|machine| still_participates(world, machine));
    if let Some(reason) = admin.removals.check_final(state).or(still_in) {
        return Some((node_removal::NAME, reason));
    }
    let lost: Vec<NodeId> =
        world.machines.iter().filter(|machine| machine.is_lost()).map(|machine| NodeId(machine.id())).collect();
    let reason = match health {
        Ok(health) => placement_convergence::check(state, &lost, &health),
        Err(error) => Some(format!("health is not available: {error}")),
    };
    let busy = || admin.is_busy().then(|| "a lifecycle request is still pending".into());
    reason.or_else(|| world.unfinished_move()).or_else(busy).map(|reason| (placement_convergence::NAME, reason))
}

/// How a removed node still acts as a member, if it does.
fn still_participates(world: &World, machine: &Machine) -> Option<String> {
    let id = machine.id();
    let Some(node) = machine.node() else { return Some(format!("removed node {id} has not restarted")) };
    // If every node that it knows is gone too, nobody can tell it.
    world.members().find(|member| node.state().map.node(NodeId(member.id())).is_some())?;
    let (replicas, ready) =
        (node.all_hosted().len() + node.metadata_replica().iter().len(), node.unready_reason().is_none());
    (replicas > 0 || ready).then(|| format!("removed node {id} runs {replicas} replicas; ready: {ready}"))
}
