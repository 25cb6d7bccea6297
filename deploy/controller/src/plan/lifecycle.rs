//! The cluster as a whole: its creation, its version and its health.

use std::collections::BTreeMap;

use stoa_protocol::hydration::Hydration;

use super::{Action, Decision};
use crate::state::State;
use crate::units::Seconds;
use crate::world::{Pod, Set, World};

pub fn create(world: &World, supported: u32) -> Decision {
    let (name, sizes) = (world.settings.object("state"), sizes_for_a_leader(world));
    match &world.cluster {
        Ok(cluster) => {
            let (cluster_id, formed) = (cluster.id.clone(), cluster.formed);
            let state = State { cluster_id, formed, version_pin: cluster.version, sizes, ..State::default() };
            Decision::act("StateRestored", format!("Restoring {name} from the running cluster"), Action::Save(state))
        }
        Err(why) if world.pods().any(|(_, pod)| pod.started) => {
            Decision::warn("ClusterUnreachable", format!("Cannot restore {name} from the running cluster: {why}"))
        }
        Err(_) => {
            let state = State { version_pin: supported, sizes, ..State::default() };
            let (verb, action) = match world.settings.cluster_id.clone() {
                Some(cluster_id) => ("Saving the configured", Action::Save(State { cluster_id, ..state })),
                None => ("Generating a", Action::CreateCluster(state)),
            };
            Decision::act("ClusterCreated", format!("{verb} cluster ID in {name}"), action)
        }
    }
}

/// Only the metadata leader knows the members, and its voters can be on any volume. So without a leader, each volume
/// gets a pod. Those of removed nodes do not join, and scaling stops them again.
fn sizes_for_a_leader(world: &World) -> BTreeMap<String, u32> {
    let size = |set: &Set| {
        let last = set.claims.iter().filter(|claim| !claim.deleted).map(|claim| claim.ordinal).max()?;
        (last > 0 && world.health().is_none()).then(|| (set.object.name.clone(), last + 1))
    };
    world.sets.iter().filter_map(size).collect()
}

pub fn check_id(world: &World) -> Option<Decision> {
    let (configured, actual) = (world.settings.cluster_id.as_ref()?, &world.state.cluster_id);
    let message = format!("clusterId is {configured}, but this cluster was created with {actual} and keeps that ID");
    (!configured.eq_ignore_ascii_case(actual)).then(|| Decision::warn("ClusterIdMismatch", message))
}

pub fn form(world: &World) -> Option<Decision> {
    let message = "The cluster has formed. Bootstrap is now disabled, so empty volumes cannot form a second one";
    (world.cluster.as_ref().ok()?.formed && !world.state.formed)
        .then(|| Decision::act("ClusterFormed", message, Action::Save(world.state.with(|state| state.formed = true))))
}

/// Keeps the pin between the cluster's version and the image's, and raises it when an upgrade is finalized.
pub fn pin_version(world: &World, supported: u32) -> Option<Decision> {
    let state = &world.state;
    let version = match &world.cluster {
        Ok(cluster) => cluster.version,
        Err(_) if state.formed => return None,
        Err(_) => 0,
    };
    let pin = state.version_pin.min(supported).max(version);
    if pin != state.version_pin {
        let message = format!("Pinning cluster version {pin}; the image supports {supported}");
        return Some(Decision::act("VersionPinned", message, Action::Save(state.with(|new| new.version_pin = pin))));
    }
    let is_upgraded = supported > pin && world.pods().all(|(set, pod)| set.revision.is_none() || set.is_current(pod));
    let is_healthy = world.is_rolled_out() && world.health().is_some_and(|health| health.is_healthy());
    let upgrade = &world.settings.upgrade;
    let is_stable = is_healthy && world.pods().all(|(_, pod)| world.elapsed(pod.since, upgrade.min_ready));
    match state.upgraded_at {
        Some(_) if !is_upgraded => {
            let message = format!("The pod template has changed; the cluster stays at version {pin}");
            let state = state.with(|new| new.upgraded_at = None);
            Some(Decision::act("FinalizationCancelled", message, Action::Save(state)))
        }
        None if is_upgraded && is_healthy => {
            let when = match upgrade.finalize_after {
                Seconds::NEVER => "you set upgrade.finalizeAfter".into(),
                Seconds(seconds) => format!("it is finalized in {seconds} s"),
            };
            let message = format!("All pods are upgraded. The upgrade can be rolled back until {when}");
            let state = state.with(|new| new.upgraded_at = Some(world.now));
            Some(Decision::act("UpgradeComplete", message, Action::Save(state)))
        }
        Some(since) if is_stable && world.elapsed(since, upgrade.finalize_after) => {
            let message = format!("Raising the cluster version from {pin} to {supported}. This cannot be undone");
            let state = State { version_pin: supported, upgraded_at: None, finalized_at: world.now, ..state.clone() };
            Some(Decision::act("UpgradeFinalized", message, Action::Save(state)))
        }
        _ => None,
    }
}

/// Says why the cluster is not healthy. That is expected for a while after a pod was created or stopped, and
/// during hydration, which also follows every replica move.
pub fn report(world: &World) -> Option<Decision> {
    let pod = pod_problem(world, |_, _| false);
    let (reason, message) = match &world.cluster {
        Err(why) if why.contains("bootstrap.nodes is 0") => {
            let message = format!("{why}. If all volumes are lost, run `stoa restore` in the toolbox");
            ("ClusterUnreachable", pod.map_or(message.clone(), |pod| format!("{message}; {pod}")))
        }
        Err(why) => ("ClusterUnreachable", pod.map_or(why.clone(), |pod| format!("{why}; {pod}"))),
        Ok(_) => ("ClusterUnhealthy", pod.or_else(|| node_problem(world))?),
    };
    let unready = world.pods().filter(|(_, pod)| !pod.ready).map(|(_, pod)| pod.since).min();
    let resized = world.sets.iter().map(|set| match set.revision.is_some() && set.replicas == world.size(set) {
        true => set.changed_at,
        false => world.now,
    });
    let since = unready.or(world.pods().map(|(_, pod)| pod.since).chain(resized).max()).unwrap_or(world.now);
    Some(match world.elapsed(since, world.settings.upgrade.stalled_after) && !Hydration::is_stop_blocker(&message) {
        true => Decision::warn(reason, message),
        false => Decision::wait("WaitingForNodes", message),
    })
}

/// Describes the first pod that is missing or not ready, other than those to skip.
pub fn pod_problem(world: &World, skip: impl Fn(&Set, &Pod) -> bool) -> Option<String> {
    let unready = world.pods().find(|(set, pod)| !pod.ready && !skip(set, pod)).map(|(set, pod)| {
        let why = pod.problem.as_deref().unwrap_or_else(|| match world.node(set, pod.ordinal) {
            None if pod.started && world.elapsed(pod.since, world.settings.upgrade.stalled_after) => {
                "it has not joined a cluster; if you removed its node, delete its claim and the pod"
            }
            node => node.and_then(|node| node.faults.first()).map_or("it is starting", |fault| &fault.detail),
        });
        format!("pod {} is not ready: {why}", pod.object.name)
    });
    unready.or_else(|| {
        world.sets.iter().find_map(|set| {
            let missing = (0..world.size(set)).find(|ordinal| set.pod(*ordinal).is_none())?;
            Some(format!("pod {}-{missing} does not exist", set.object.name))
        })
    })
}

fn node_problem(world: &World) -> Option<String> {
    let Some(health) = world.health() else { return Some("the metadata group has no leader".into()) };
    let fault = health.nodes.iter().find_map(|node| {
        let (id, fault) = (node.info.id, node.faults.first()?);
        Some(match world.sets.iter().any(|set| set.ordinal_of(id).is_some()) {
            true => format!("node {id}: {fault}"),
            false => format!("node {id} has no StatefulSet; restore pools.{} or remove the node", node.pool),
        })
    });
    // Hydration must not hide a blocker that needs an operator.
    let blockers = health.nodes.iter().flat_map(|node| &node.stop_blockers);
    fault.or_else(|| blockers.min_by_key(|why| Hydration::is_stop_blocker(why)).cloned())
}
