//! What an operator does to machines after a fault: replace a disk, or complete an upgrade.

use stoa_protocol::versions::SPOKEN_VERSIONS;

use super::machine::Crash;
use super::world::World;

/// Powers the machine off, replaces its damaged disk with an empty one, and tells the operator.
pub(crate) fn take_disk(world: &mut World, at: usize) {
    let Some(incarnation) = world.machines[at].damage().map(|damage| damage.incarnation) else { return };
    replace_disk(world, at);
    world.desk.lose(world.machines[at].id(), incarnation);
}

/// Gives a machine with a damaged disk an empty one, and has the operator rebuild its replicas. Does nothing if the run
/// has already lost a disk.
pub(crate) fn rebuild(world: &mut World, at: usize) {
    if world.desk.has_lost() {
        return;
    }
    take_disk(world, at);
    world.machines[at].start_if_down();
}

/// Powers the machine off and replaces its disk with an empty one.
pub(crate) fn replace_disk(world: &mut World, at: usize) {
    let seeds = world.seeds_for(world.machines[at].id());
    let machine = &mut world.machines[at];
    machine.crash(Crash::Power);
    machine.empty();
    machine.set_seeds(seeds);
    world.observer.watch(machine.id(), machine.disk.clone());
}

/// Completes an interrupted upgrade, as an operator would.
pub(crate) fn finish_upgrade(world: &mut World) {
    for machine in world.machines.iter_mut().filter(|machine| machine.speaks() < SPOKEN_VERSIONS.1) {
        machine.crash(Crash::Process);
        machine.set_speaks(SPOKEN_VERSIONS.1);
        machine.start();
    }
}
