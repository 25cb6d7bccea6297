//! Loss of a whole disk or node. It happens at most once per run, and never in runs with in-place rebuilds:
//! acknowledged data is on at least two disks, so the guarantees cover the loss of one.

use std::time::Duration;

use stoa_protocol::versions::PLACEMENT_VERSION;

use super::Step;
use super::process::random_machine;
use crate::cluster::machine::Machine;
use crate::cluster::repair::{replace_damaged_disk, replace_disk};
use crate::cluster::world::World;
use crate::plan::{FaultKind, Moves};
use crate::rng::Rng;

pub fn lose(world: &mut World, _: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    let index = machine_to_damage(world, rng)?;
    let incarnation = world.machines[index].node()?.info().incarnation;
    world.machines[index].set_damage("all of its disk is gone".into(), incarnation);
    replace_damaged_disk(world, index);
    Some(vec![Step::new(duration, move |world| world.machines[index].start_if_down())])
}

/// Empties a disk without telling the operator. The node must request its own rebuild.
pub fn empty(world: &mut World, _: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    let index = lose_unattended(world, rng)?;
    world.placement_counts.emptied_disks += 1;
    Some(vec![Step::new(duration, move |world| world.machines[index].start_if_down())])
}

/// The planner must rebuild the node's replicas elsewhere, which it does only once an upgrade is complete.
pub fn lose_node(world: &mut World, _: FaultKind, rng: &Rng, _: Duration) -> Option<Vec<Step>> {
    world.newest_metadata().filter(|state| state.cluster_version >= PLACEMENT_VERSION)?;
    let index = lose_unattended(world, rng)?;
    world.machines[index].set_lost();
    world.placement_counts.losses += 1;
    Some(Vec::new())
}

fn lose_unattended(world: &mut World, rng: &Rng) -> Option<usize> {
    let index = machine_to_damage(world, rng).filter(|_| world.plan.placement)?;
    let incarnation = world.machines[index].node()?.info().incarnation;
    world.machines[index].set_damage("all of its disk is gone".into(), incarnation);
    replace_disk(world, index);
    world.operator_state.lose_unattended();
    Some(index)
}

/// Picks a machine whose disk may be damaged or lost. Returns `None` if this run allows no further loss.
pub(super) fn machine_to_damage(world: &World, rng: &Rng) -> Option<usize> {
    let damaged = world.operator_state.has_lost() || world.machines.iter().any(|machine| machine.damage().is_some());
    if world.plan.moves == Moves::InPlaceToo || damaged {
        return None;
    }
    // A node that has not registered yet has no data to lose.
    let known = |machine: &Machine| {
        machine.runs() && machine.node().is_some_and(|n| n.state().map.node(n.info().id) == Some(n.info()))
    };
    // With an empty disk, a removed node would be allowed to rejoin.
    let stays =
        |machine: &Machine| world.placement.as_ref().is_none_or(|placement| !placement.may_remove(machine.id()));
    random_machine(world, rng, |machine| known(machine) && stays(machine))
}
