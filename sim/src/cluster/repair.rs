//! What an operator does to machines after a fault: replace a disk, or complete an upgrade.

use stoa_protocol::versions::SUPPORTED_VERSIONS;

use super::machine::Crash;
use super::world::World;

/// Powers the machine off, replaces its damaged disk with an empty one, and tells the operator.
pub(crate) fn replace_damaged_disk(world: &mut World, index: usize) {
    let Some(incarnation) = world.machines[index].damage().map(|damage| damage.incarnation) else { return };
    replace_disk(world, index);
    world.operator_state.lose(world.machines[index].id(), incarnation);
}

/// Gives a machine with a damaged disk an empty one, and has the operator rebuild its replicas. Does nothing if the run
/// has already lost a disk.
pub(crate) fn rebuild(world: &mut World, index: usize) {
    if world.operator_state.has_lost() {
        return;
    }
    replace_damaged_disk(world, index);
    world.machines[index].start_if_down();
}

/// Powers the machine off and replaces its disk with an empty one.
pub(crate) fn replace_disk(world: &mut World, index: usize) {
    let seeds = world.seeds_for(world.machines[index].id());
    let machine = &mut world.machines[index];
    machine.crash(Crash::Power);
    machine.install_empty_disk();
    machine.set_seeds(seeds);
    world.observer.watch(machine.id(), machine.disk.clone());
}

/// Completes an interrupted upgrade, as an operator would.
pub(crate) fn finish_upgrade(world: &mut World) {
    for machine in world.machines.iter_mut().filter(|machine| machine.max_version() < SUPPORTED_VERSIONS.1) {
        machine.crash(Crash::Process);
        machine.set_max_version(SUPPORTED_VERSIONS.1);
        machine.start();
    }
}
