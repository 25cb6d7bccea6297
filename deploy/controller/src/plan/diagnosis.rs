//! Problems that only an operator can fix. These warnings block no action.

use std::collections::BTreeMap;

use super::Decision;
use crate::settings::Separation;
use crate::world::World;

/// Nodes report these two conditions as text, because the types of the health report cannot gain variants.
const UDP_BLOCKED: &str = "on TCP but not on UDP";
const DRAIN_STALLED: &str = "has made no progress";

pub fn blocked_udp(world: &World) -> Option<Decision> {
    let faults = world.cluster.iter().flat_map(|cluster| &cluster.health.nodes).flat_map(|node| &node.faults);
    let mut problems = faults.map(|fault| &fault.detail).chain(world.cluster.as_ref().err());
    problems.find(|problem| problem.contains(UDP_BLOCKED)).map(|problem| Decision::warn("UdpBlocked", problem))
}

/// Also covers the drains that an operator has started.
pub fn stalled_drain(world: &World) -> Option<Decision> {
    let waiting = &world.health()?.planner.as_ref()?.waiting;
    waiting.iter().any(|why| why.contains(DRAIN_STALLED)).then(|| Decision::warn("DrainStalled", waiting.join("; ")))
}

/// A pod that the controller will not move off a machine that is being removed.
pub fn stranded_pod(world: &World) -> Option<Decision> {
    let paused = world.settings.paused;
    let (_, pod) = world.pods().find(|(_, pod)| pod.must_move && (paused || pod.tolerates_removal))?;
    let why = if paused { "controller.paused is set" } else { "it tolerates the taint karpenter.sh/disrupted" };
    let message = format!("Not moving {} off its machine, which is being removed: {why}", pod.object.name);
    Some(Decision::warn("MachineDrainStalled", message).on(&pod.object))
}

/// Pools share no partitions, so each is checked alone.
pub fn shared_failure_domain(world: &World) -> Option<Decision> {
    let levels = match world.settings.zone_separation {
        Separation::None => return None,
        Separation::Machine => 1,
        Separation::AvailabilityZone => 2,
    };
    let mut occupants = BTreeMap::new();
    for (set, pod) in world.pods() {
        let domains = [("machine", &pod.machine), ("availability zone", &pod.availability_zone)];
        for (kind, domain) in domains.into_iter().take(levels) {
            let Some(domain) = domain else { continue };
            let (zone, other) = *occupants.entry((&set.pool, kind, domain)).or_insert((&set.zone, &pod.object.name));
            if *zone != set.zone {
                let message = format!(
                    "{other} and {} share the {kind} {domain}, so losing it can stop writes. Separate them with \
                     zones[].nodeSelector, or accept this with zoneSeparation",
                    pod.object.name
                );
                return Some(Decision::warn("ZonesNotSeparated", message).on(&pod.object));
            }
        }
    }
    None
}
