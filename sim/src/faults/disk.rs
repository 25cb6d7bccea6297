//! Disks that fail a sync, fill up, slow down or hang, without corrupting data. Some of these faults can make a node
//! exit, and the simulated supervisor then restarts it.

use std::time::Duration;

use super::Step;
use super::process::some_machine;
use crate::cluster::machine::{FULL, Machine};
use crate::cluster::world::World;
use crate::plan::FaultKind;
use crate::rng::Chance;

/// The extra latency of each operation on a slow disk. A sync normally takes 0.2 to 3 ms.
const SLOW: [Duration; 3] = [Duration::from_millis(10), Duration::from_millis(100), Duration::from_secs(1)];

// Parts of the exit messages that these faults can cause.
const IO_ERROR: &str = "Input/output error";
const HUNG: &str = "did not respond within";

pub fn failed_sync(world: &mut World, _: FaultKind, chance: &Chance, lasts: Duration) -> Option<Vec<Step>> {
    let at = some_machine(world, chance, Machine::runs)?;
    world.machines[at].excuse(IO_ERROR);
    world.machines[at].disk.fail_sync(1 + chance.below(20));
    let heal = move |world: &mut World| {
        world.machines[at].disk.heal_syncs();
        world.machines[at].end_excuse(IO_ERROR);
    };
    Some(vec![Step::new(lasts, heal)])
}

pub fn failed_syncs(world: &World, _: FaultKind) -> u64 {
    world.machines.iter().map(|machine| machine.disk.strikes().failed_syncs).sum()
}

pub fn full(world: &mut World, _: FaultKind, chance: &Chance, lasts: Duration) -> Option<Vec<Step>> {
    let at = some_machine(world, chance, Machine::runs)?;
    let capacity = world.machines[at].disk.used() + chance.below(64 << 10);
    Some(limit(world, at, capacity, lasts))
}

/// So full that cleaning the log is unlikely to help: half of the reserve is gone as soon as it is released.
pub fn overfull(world: &mut World, _: FaultKind, chance: &Chance, lasts: Duration) -> Option<Vec<Step>> {
    let at = some_machine(world, chance, |machine| machine.node().is_some_and(|node| !node.all_hosted().is_empty()))?;
    let capacity = world.machines[at].disk.used() - world.machines[at].reserved_bytes() / 2;
    Some(limit(world, at, capacity, lasts))
}

fn limit(world: &mut World, at: usize, capacity: u64, lasts: Duration) -> Vec<Step> {
    world.machines[at].excuse(FULL);
    world.machines[at].disk.set_capacity(Some(capacity));
    let heal = move |world: &mut World| {
        world.machines[at].disk.set_capacity(None);
        world.machines[at].end_excuse(FULL);
    };
    vec![Step::new(lasts, heal)]
}

pub fn full_appends(world: &World, _: FaultKind) -> u64 {
    world.machines.iter().map(|machine| machine.disk.strikes().full).sum()
}

pub fn slow(world: &mut World, _: FaultKind, chance: &Chance, lasts: Duration) -> Option<Vec<Step>> {
    let at = some_machine(world, chance, Machine::is_up)?;
    world.machines[at].disk.set_delay(*chance.pick(&SLOW));
    Some(vec![Step::new(lasts, move |world| world.machines[at].disk.set_delay(Duration::ZERO))])
}

pub fn hung(world: &mut World, _: FaultKind, chance: &Chance, lasts: Duration) -> Option<Vec<Step>> {
    let at = some_machine(world, chance, Machine::is_up)?;
    world.machines[at].excuse(HUNG);
    world.machines[at].disk.set_hung(true);
    let heal = move |world: &mut World| {
        world.machines[at].disk.set_hung(false);
        world.machines[at].end_excuse(HUNG);
    };
    Some(vec![Step::new(lasts, heal)])
}
