//! Loss of a whole disk or node. It happens at most once per run, and never in runs with in-place rebuilds:
//! acknowledged data is on at least two disks, so the guarantees cover the loss of one.

use std::time::Duration;

use stoa_protocol::versions::PLACEMENT_VERSION;

use super::Step;
use super::process::some_machine;
use crate::cluster::machine::Machine;
use crate::cluster::repair::{replace_disk, take_disk};
use crate::cluster::world::World;
use crate::plan::{FaultKind, Moves};
use crate::rng::Chance;

pub fn lose(world: &mut World, _: FaultKind, chance: &Chance, lasts: Duration) -> Option<Vec<Step>> {
    let at = may_damage(world, chance)?;
    let incarnation = world.machines[at].node()?.info().incarnation;
    world.machines[at].set_damage("all of its disk is gone".into(), incarnation);
    take_disk(world, at);
    Some(vec![Step::new(lasts, move |world| world.machines[at].start_if_down())])
}

/// Empties a disk without telling the operator. The node must request its own rebuild.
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

/// Picks a machine whose disk may be damaged or lost. Returns `None` if this run allows no further loss.
pub(super) fn may_damage(world: &World, chance: &Chance) -> Option<usize> {
    let damaged = world.desk.has_lost() || world.machines.iter().any(|machine| machine.damage().is_some());
    if world.plan.moves == Moves::InPlaceToo || damaged {
        return None;
    }
    // A node that has not registered yet has no data to lose.
    let known = |machine: &Machine| {
        machine.runs() && machine.node().is_some_and(|n| n.state().map.node(n.info().id) == Some(n.info()))
    };
    // With an empty disk, a removed node would be allowed to rejoin.
    let stays = |machine: &Machine| world.placement.as_ref().is_none_or(|of| !of.may_remove(machine.id()));
    some_machine(world, chance, |machine| known(machine) && stays(machine))
}
