//! Turns Stoa's capacity recommendation into the size of a StatefulSet.

use stoa_protocol::NodeId;
use stoa_protocol::health::ClusterHealth;
use stoa_protocol::placement::{CapacityReason, NodeState};

use super::{Action, Decision};
use crate::units::Seconds;
use crate::world::{Set, World};

/// These signals come from one 5 s sample, which a restart or a drain can raise.
const SAMPLED: [&str; 2] = ["cpu", "request_rate"];
const SUSTAINED: Seconds = Seconds(20);
/// These keep nodes, but are no reason to add any.
const HOLDING: [&str; 2] = ["recent_peak", "maximum"];

pub struct Target {
    pub size: u32,
    /// Whether `maxNodes` lowered it.
    pub is_capped: bool,
    pub why: String,
    /// The sampled signal that calls for more nodes at this moment.
    overload: Option<String>,
}

/// The ordinal that the controller is draining.
pub fn draining(world: &World, set: &Set) -> Option<u32> {
    world.state.draining.keys().find_map(|node| set.ordinal_of(NodeId(*node)))
}

pub fn target(world: &World, set: &Set, health: &ClusterHealth) -> Target {
    let (min, max, draining) = (set.limits.min_nodes.max(1), set.limits.max_nodes.max(1), draining(world, set));
    // Lost nodes, and those that an operator has drained, have a pod but carry no load.
    let mut usable = (0..).filter(|ordinal| {
        draining == Some(*ordinal) || world.node(set, *ordinal).is_none_or(|node| node.state == NodeState::Active)
    });
    let current = usable.clone().take_while(|ordinal| *ordinal < draining.unwrap_or(world.size(set))).count() as u32;

    let mut advice = health.planner.iter().flat_map(|planner| &planner.capacity);
    let advice = advice.find(|advice| advice.pool == set.pool && advice.zone == set.zone);
    let reasons = advice.map_or(&[][..], |advice| &advice.reasons);
    let is_sampled = |reason: &CapacityReason| SAMPLED.contains(&reason.signal.as_str());
    let is_sustained =
        world.state.overloaded.get(&set.object.name).is_some_and(|since| world.elapsed(*since, SUSTAINED));
    let describe = |reason: &CapacityReason| format!("{}: {}", reason.signal, reason.detail);
    let needs = reasons.iter().rev().map(|reason| {
        let only_holds = HOLDING.contains(&reason.signal.as_str()) || (is_sampled(reason) && !is_sustained);
        (reason.nodes.min(if only_holds { current } else { max + 1 }), describe(reason))
    });
    let minimum = (if advice.is_some() { min } else { min.max(current) }, format!("minNodes is {min}"));
    let (wanted, mut why) = needs.fold(minimum, |most, need| if need.0 >= most.0 { need } else { most });

    let size = usable.nth(wanted as usize - 1).map_or(wanted, |last| last + 1);
    if size > wanted {
        why += &format!("; lost or drained nodes: {}", size - wanted);
    }
    if world.size(set) > max {
        why = format!("maxNodes is {max}");
    }
    let overload = reasons.iter().find(|reason| is_sampled(reason) && reason.nodes > current).map(describe);
    Target { size: size.min(max), is_capped: size > max, why, overload }
}

/// Records when an overload began, so that a restart of the controller does not delay the scale-out.
pub fn track_overload(world: &World, set: &Set, target: &Target) -> Option<Decision> {
    let (name, mut state) = (&set.object.name, world.state.clone());
    match (&target.overload, state.overloaded.remove(name)) {
        (Some(why), None) => {
            state.overloaded.insert(name.clone(), world.now);
            let message = format!("{name} needs more nodes if this lasts for {} s ({why})", SUSTAINED.0);
            Some(Decision::act("LoadRising", message, Action::Save(state)))
        }
        (None, Some(_)) => Some(Decision::act("LoadSettled", format!("{name} has enough nodes"), Action::Save(state))),
        _ => None,
    }
}
