//! A machine loses its disk, and comes back with an empty one. Once in a run, and in no run in which replicas give their
//! data up for other reasons: what was acknowledged lies on two disks at the least, and promises hold for the loss of one.

use std::time::Duration;

use stoa_protocol::versions::PLACEMENT_VERSION;

use super::process::some_machine;
use super::{FaultKind, Step};
use crate::chance::Chance;
use crate::machine::{Crash, Machine};
use crate::plan::Moves;
use crate::world::World;

pub fn lose(world: &mut World, _: FaultKind, chance: &Chance, lasts: Duration) -> Option<Vec<Step>> {
    let at = may_damage(world, chance)?;
    let incarnation = world.machines[at].node()?.info().incarnation;
    world.machines[at].set_damage("all of its disk is gone".into(), incarnation);
    take_disk(world, at);
    Some(vec![Step::new(lasts, move |world| world.machines[at].start_if_down())])
}

/// The node must ask for its own rebuild.
pub fn empty(world: &mut World, _: FaultKind, chance: &Chance, lasts: Duration) -> Option<Vec<Step>> {
    let at = lose_unattended(world, chance)?;
    world.placement_counts.emptied_disks += 1;
    Some(vec![Step::new(lasts, move |world| world.machines[at].start_if_down())])
}

/// The planner must rebuild the node's replicas elsewhere, which it does only once an upgrade is complete.
pub fn lose_node(world: &mut World, _: FaultKind, chance: &Chance, _: Duration) -> Option<Vec<Step>> {
    world.newest_metadata().filter(|state| state.cluster_version >= PLACEMENT_VERSION)?;
    let at = lose_unattended(world, chance)?;
    world.machines[at].set_lost();
    world.placement_counts.losses += 1;
    Some(Vec::new())
}

fn lose_unattended(world: &mut World, chance: &Chance) -> Option<usize> {
    let at = may_damage(world, chance).filter(|_| world.plan.placement)?;
    let incarnation = world.machines[at].node()?.info().incarnation;
    world.machines[at].set_damage("all of its disk is gone".into(), incarnation);
    replace_disk(world, at);
    world.desk.lose_unattended();
    Some(at)
}

fn replace_disk(world: &mut World, at: usize) {
    let seeds = world.seeds_for(world.machines[at].id());
    let machine = &mut world.machines[at];
    machine.crash(Crash::Power);
    machine.empty();
    machine.set_seeds(seeds);
    world.observer.watch(machine.id(), machine.disk.clone());
}

/// A machine whose disk may be damaged or lost: none has been in this run.
pub(super) fn may_damage(world: &World, chance: &Chance) -> Option<usize> {
    let damaged = world.desk.has_lost() || world.machines.iter().any(|machine| machine.damage().is_some());
    if world.plan.moves == Moves::InPlaceToo || damaged {
        return None;
    }
    // A node that nobody knows yet has nothing to lose.
    let known = |machine: &Machine| {
        machine.runs() && machine.node().is_some_and(|n| n.state().map.node(n.info().id) == Some(n.info()))
    };
    // With an empty disk, a removed node would be allowed to rejoin.
    let stays = |machine: &Machine| world.placement.as_ref().is_none_or(|of| !of.may_remove(machine.id()));
    some_machine(world, chance, |machine| known(machine) && stays(machine))
}

/// The machine stands without power and with an empty disk, and the operator knows it.
fn take_disk(world: &mut World, at: usize) {
    let Some(incarnation) = world.machines[at].damage().map(|damage| damage.incarnation) else { return };
    replace_disk(world, at);
    world.desk.lose(world.machines[at].id(), incarnation);
}

/// What an operator does with a machine whose disk is damaged: it gets an empty one, and its replicas are built anew.
pub fn rebuild(world: &mut World, at: usize) {
    if world.desk.has_lost() {
        return;
    }
    take_disk(world, at);
    world.machines[at].start_if_down();
}
