//! Grows volumes before they fill, and replaces those that are gone.

use stoa_protocol::placement::NodeState;

use super::{Action, Decision};
use crate::units::{Bytes, GIB, MIB, Seconds};
use crate::world::{Claim, Set, World};

/// Nodes measure free space every 5 s. A measurement from before a resize would cause another.
const MEASURE_DELAY: Seconds = Seconds(15);
/// A node needs this many times the size of its rows for snapshots. Stoa moves no replicas to a node without room for
/// them, so a small volume may never reach `growAtPercent`.
const SNAPSHOT_FACTOR: u64 = 3;

pub fn plan(world: &World) -> impl Iterator<Item = Decision> {
    world.sets.iter().flat_map(move |set| {
        let in_use = set.claims.iter().filter(move |claim| claim.ordinal < world.size(set));
        in_use.filter_map(move |claim| match claim.lost.is_some() || claim.deleted {
            true => replace(world, set, claim),
            false => Some(grow(world, set, claim)?.on(&claim.object)),
        })
    })
}

fn replace(world: &World, set: &Set, claim: &Claim) -> Option<Decision> {
    let pod = set.pod(claim.ordinal).filter(|pod| !pod.started && pod.deleted_at.is_none())?;
    let (name, evidence) = (&pod.object.name, claim.lost.as_deref().unwrap_or("its claim was deleted"));
    let is_due = claim.deleted || world.elapsed(pod.since, set.limits.storage.replace_after);
    let blocker = world.stop_blocker(set, claim.ordinal);
    if let Some(why) = blocker.or((!is_due).then(|| "storage.replaceAfter has not passed".into())) {
        let message = format!("{name} has lost its volume ({evidence}). It is not replaced yet: {why}");
        return Some(Decision::warn("VolumeLost", message).on(&claim.object));
    }
    if claim.deleted {
        let message = format!("Deleting {name}, so that it gets a new volume");
        return Some(Decision::act("ReleasingClaim", message, Action::DeletePod).on(&pod.object));
    }
    let message = format!("Replacing the volume of {name} ({evidence}); both other zones have its data");
    Some(Decision::act("ReplacingVolume", message, Action::DeleteClaim).on(&claim.object))
}

fn grow(world: &World, set: &Set, claim: &Claim) -> Option<Decision> {
    let (storage, capacity, name) = (&set.limits.storage, claim.capacity?, &claim.object.name);
    if claim.requested > capacity {
        let message = format!("The storage driver has not yet grown {name} to {}", claim.requested);
        return Some(match world.elapsed(claim.changed_at, world.settings.upgrade.stalled_after) {
            true => Decision::warn("ResizeStalled", message),
            false => Decision::wait("ResizeWaiting", message),
        });
    }
    let free = world.node(set, claim.ordinal).and_then(|node| node.load.disk_free_bytes);
    // Directories on a machine's own disk have no size to change.
    if free.is_some_and(|free| free > capacity.0) {
        return None;
    }
    let used = free.filter(|_| world.elapsed(claim.changed_at, MEASURE_DELAY)).map_or(0, |free| capacity.0 - free);
    let percent = used / (capacity.0 / 100).max(1);
    let share = share(world, set);
    let (needed, why) = match share.saturating_mul(SNAPSHOT_FACTOR) {
        needed if percent >= storage.grow_at_percent.into() => (needed, format!("it is {percent}% full")),
        needed if needed > capacity.0 => (needed, format!("it must hold snapshots of {} MiB of rows", share / MIB)),
        _ if capacity < storage.min_size => {
            let message = format!("Growing {name} from {capacity} to storage.minSize ({})", storage.min_size);
            return Some(Decision::act("GrowingVolume", message, Action::ResizeClaim(storage.min_size)));
        }
        _ => return None,
    };
    // Always a full step, because cloud providers limit how often a volume can be resized.
    let step = (capacity.0 / 100).saturating_mul(100 + u64::from(storage.grow_by_percent));
    let size = step.max(needed).min(storage.max_size.0).next_multiple_of(if capacity.0 < GIB { MIB } else { GIB });
    let size = Bytes(size).max(storage.min_size).min(storage.max_size);
    Some(match size > capacity {
        true => {
            let message = format!("Growing {name} from {capacity} to {size}: {why}");
            Decision::act("GrowingVolume", message, Action::ResizeClaim(size))
        }
        false => Decision::warn("VolumeLimitReached", format!("{name} has reached storage.maxSize, and {why}")),
    })
}

/// The size of a node's rows once its zone is balanced, and any drain has finished.
fn share(world: &World, set: &Set) -> u64 {
    let ordinals = 0..world.size(set);
    let bytes: u64 = ordinals.clone().filter_map(|ordinal| world.node(set, ordinal)).map(|node| node.bytes).sum();
    let staying = ordinals.filter(|ordinal| {
        let is_active = world.node(set, *ordinal).is_none_or(|node| node.state == NodeState::Active);
        is_active && !world.state.draining.contains_key(&set.node_id(*ordinal).0)
    });
    bytes / staying.count().max(1) as u64
}
