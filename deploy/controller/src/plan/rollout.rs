//! Replaces pods that are outdated, or whose machine is being removed: one at a time, zone by zone, and only when Stoa
//! says that the node can stop.

use stoa_protocol::NodeId;
use stoa_protocol::health::{Cause, Fault};
use stoa_protocol::hydration::Hydration;

use super::lifecycle::pod_problem;
use super::{Action, Decision};
use crate::world::{Pod, Set, World};

/// The node that `start-node.sh` gives the version pin.
const PINNED: NodeId = NodeId(1);

pub fn plan(world: &World) -> Option<Decision> {
    if let Some(set) = world.sets.iter().find(|set| set.revision.is_none()) {
        return Some(Decision::wait("RolloutWaiting", "Kubernetes is processing the StatefulSet").on(&set.object));
    }
    if let Some((set, why)) = world.sets.iter().find_map(|set| Some((set, too_old(world, set)?))) {
        return Some(Decision::warn("RollbackRefused", why).on(&set.object));
    }
    let mut outdated = world.pods().filter(|(set, pod)| {
        let stays = pod.deleted_at.is_none() && pod.ordinal < world.size(set);
        stays && (!set.is_current(pod) || has_old_pin(world, set, pod) || is_moving(pod))
    });
    // A failed pod may recover on its old template, so at first it is not traded for one that may be bad.
    let is_replaceable = |set, pod: &Pod| {
        is_viable(world, set) || (pod.failing && world.elapsed(pod.since, world.settings.upgrade.stalled_after))
    };
    if let Some((_, pod)) = outdated.clone().find(|(set, pod)| has_failed(world, set, pod) && is_replaceable(set, pod))
    {
        let why = pod.problem.as_deref().unwrap_or("not ready");
        let message = format!("Replacing {}, which is due for a restart and has failed: {why}", pod.object.name);
        return Some(Decision::act("ReplacingFailedPod", message, Action::DeletePod).on(&pod.object));
    }

    let (set, pod) = outdated.clone().find(|(set, pod)| !world.is_idle(set, pod))?;
    let last_created = world.pods().map(|(_, pod)| pod.created_at).max()?;
    let is_stalled = world.elapsed(last_created, world.settings.upgrade.stalled_after);
    let Some(why) = blocker(world, set, pod).or_else(|| upgraded_fault(world)) else {
        return Some(restart(world, set, pod));
    };
    // A pod can be ready and still be what blocks the others. The new template may be its fix.
    let is_culprit = |(set, pod): &(&Set, &Pod)| {
        let is_faulty = world.node(set, pod.ordinal).is_some_and(|node| !node.faults.is_empty());
        let is_last = world.pods().all(|(of, other)| of.is_current(other) || of.zone == set.zone);
        is_stalled && is_faulty && blocker(world, set, pod).is_none() && (is_last || upgraded_fault(world).is_none())
    };
    if let Some((set, pod)) = outdated.find(is_culprit) {
        return Some(restart(world, set, pod));
    }
    let message = format!("Not restarting {} yet: {why}", pod.object.name);
    // A large node may hydrate for longer than `stalled_after`. It blocks others only while it makes progress.
    let is_stuck = is_stalled && !Hydration::is_stop_blocker(&why);
    // A pod is briefly absent between its deletion and its replacement.
    let all_exist = world.sets.iter().all(|set| set.pods.len() >= world.size(set) as usize);
    let decision = match is_stuck && all_exist && world.pods().all(|(_, pod)| !is_stopping(world, pod)) {
        true if world.pods().any(|(_, pod)| is_moving(pod)) => Decision::warn("MachineDrainStalled", message),
        true => Decision::warn("RolloutStalled", message),
        false => Decision::wait("RolloutWaiting", message),
    };
    Some(decision.on(&set.object))
}

/// Whether more pods may be created from a pool's template: it has worked, or has not been tried yet.
pub fn is_viable(world: &World, set: &Set) -> bool {
    // A pod without a volume says nothing about its template.
    let has_volume = |set: &Set, pod: &Pod| !set.claims.iter().any(|of| of.ordinal == pod.ordinal && of.lost.is_some());
    let pods = world.pods().filter(|(other, pod)| other.pool == set.pool && has_volume(other, pod));
    let mut current = pods.clone().filter(|(set, pod)| set.is_current(pod)).peekable();
    let is_untried = current.peek().is_none()
        && pods.clone().all(|(_, pod)| !is_stopping(world, pod))
        && world.pool(set).all(|set| set.pods.len() >= world.size(set) as usize);
    // The first pod of a pool that is down cannot become ready alone.
    let is_down = is_pool_down(world, set);
    let works = |(set, pod): (&Set, &Pod)| {
        let is_stable = pod.ready && world.elapsed(pod.since, world.settings.upgrade.min_ready);
        // These are caused by the absence of other nodes.
        let is_sound = own_fault(world, set, pod)
            .is_none_or(|fault| matches!(fault.cause, Cause::NoQuorum | Cause::MetadataStale));
        (is_stable && is_sound) || (pod.started && is_down)
    };
    let is_everywhere = pods.clone().all(|(set, pod)| set.is_current(pod));
    too_old(world, set).is_none() && (is_untried || is_everywhere || current.any(works))
}

fn restart(world: &World, set: &Set, pod: &Pod) -> Decision {
    let (reason, purpose) = match (is_moving(pod), set.is_current(pod)) {
        (true, _) => ("MovingPod", "leave a machine that is being removed"),
        (false, true) => ("RestartingPod", "finalize the upgrade"),
        (false, false) => ("RestartingPod", "apply the new pod template"),
    };
    let (name, zone, node) = (&pod.object.name, &set.zone, set.node_id(pod.ordinal));
    let message = format!("Restarting {name} in zone {zone} to {purpose}; node {node} can stop");
    // An idle pod uses up the disruption budget. That also keeps everyone else from evicting a pod.
    let action =
        if world.pods().any(|(set, pod)| world.is_idle(set, pod)) { Action::DeletePod } else { Action::EvictPod };
    Decision::act(reason, message, action).on(&pod.object)
}

fn is_moving(pod: &Pod) -> bool {
    pod.must_move && !pod.tolerates_removal
}

fn too_old(world: &World, set: &Set) -> Option<String> {
    let version = match &world.cluster {
        Ok(cluster) => cluster.version,
        Err(_) => world.state.version_pin,
    };
    (world.state.formed && set.cluster_version < version).then(|| {
        format!(
            "The cluster was finalized at version {version}, but this release supports {}. Return to the newer release \
             before any pod is recreated",
            set.cluster_version
        )
    })
}

fn has_old_pin(world: &World, set: &Set, pod: &Pod) -> bool {
    let is_behind = world.cluster.as_ref().is_ok_and(|cluster| cluster.version < world.state.version_pin);
    is_behind && set.node_id(pod.ordinal) == PINNED && pod.created_at <= world.state.finalized_at
}

/// A pod on an unreachable machine stays terminating, and then counts as down.
fn is_stopping(world: &World, pod: &Pod) -> bool {
    pod.deleted_at.is_some_and(|since| !world.elapsed(since, world.settings.upgrade.stalled_after))
}

fn is_pool_down(world: &World, set: &Set) -> bool {
    world.pool(set).flat_map(|set| &set.pods).all(|pod| !pod.ready)
}

/// A running node may be voting even though its pod is not ready.
fn has_failed(world: &World, set: &Set, pod: &Pod) -> bool {
    let answers = world.node(set, pod.ordinal).map(|node| node.faults.iter().all(|of| of.cause != Cause::Unreachable));
    if !pod.started && answers != Some(true) {
        return true;
    }
    // Readiness alone does not show an outage: the kubelets may only have lost the API server.
    let is_outage = is_pool_down(world, set) && world.health().is_none();
    !pod.ready
        && world.elapsed(pod.since, world.settings.upgrade.min_ready)
        && world.pods().all(|(_, other)| !is_stopping(world, other))
        && (answers == Some(false) || is_outage || world.stop_blocker(set, pod.ordinal).is_none())
}

fn blocker(world: &World, set: &Set, pod: &Pod) -> Option<String> {
    let min_ready = world.settings.upgrade.min_ready;
    let recent = world.pods().find(|(_, other)| other.object != pod.object && !world.elapsed(other.since, min_ready));
    pod_problem(world, |set, pod| world.is_idle(set, pod))
        .or(recent.map(|(_, other)| format!("pod {} must stay ready for {} s", other.object.name, min_ready.0)))
        .or_else(|| world.stop_blocker(set, pod.ordinal))
}

/// Full memory and a wrong clock are not the template's fault.
fn own_fault<'a>(world: &'a World, set: &Set, pod: &Pod) -> Option<&'a Fault> {
    world
        .node(set, pod.ordinal)?
        .faults
        .iter()
        .find(|fault| !matches!(fault.cause, Cause::MemoryFull | Cause::ClockSkew))
}

/// `can-stop` would let a faulty release spread through the rest of its zone.
fn upgraded_fault(world: &World) -> Option<String> {
    world.pods().filter(|(set, pod)| set.is_current(pod)).find_map(|(set, pod)| {
        let fault = own_fault(world, set, pod)?;
        Some(format!("pod {} is unhealthy: {fault}", pod.object.name))
    })
}
