//! Disks that fail a sync, fill up, slow down or hang, without corrupting data. Some of these faults can make a node
//! exit, and the simulated supervisor then restarts it.

use std::time::Duration;

use super::Step;
use super::process::random_machine;
use crate::cluster::machine::{FULL_DISK_MESSAGE, Machine};
use crate::cluster::world::World;
use crate::plan::FaultKind;
use crate::rng::Rng;

/// The extra latency of each operation on a slow disk. A sync normally takes 0.2 to 3 ms.
const SLOW: [Duration; 3] = [Duration::from_millis(10), Duration::from_millis(100), Duration::from_secs(1)];

// Parts of the exit messages that these faults can cause.
const IO_ERROR_MESSAGE: &str = "Input/output error";
const HUNG_DISK_MESSAGE: &str = "did not respond within";

pub fn failed_sync(world: &mut World, _: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    let index = random_machine(world, rng, Machine::runs)?;
    world.machines[index].expect_exit(IO_ERROR_MESSAGE);
    world.machines[index].disk.fail_sync(1 + rng.below(20));
    let heal = move |world: &mut World| {
        world.machines[index].disk.heal_syncs();
        world.machines[index].stop_expecting_exit(IO_ERROR_MESSAGE);
    };
    Some(vec![Step::new(duration, heal)])
}

pub fn failed_syncs(world: &World, _: FaultKind) -> u64 {
    world.machines.iter().map(|machine| machine.disk.stats().failed_syncs).sum()
}

pub fn full(world: &mut World, _: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    let index = random_machine(world, rng, Machine::runs)?;
    let capacity = world.machines[index].disk.used() + rng.below(64 << 10);
    Some(limit(world, index, capacity, duration))
}

/// So full that cleaning the log is unlikely to help: half of the reserve is gone as soon as it is released.
pub fn overfull(world: &mut World, _: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    let index = random_machine(world, rng, |machine| machine.node().is_some_and(|node| !node.all_hosted().is_empty()))?;
    let capacity = world.machines[index].disk.used() - world.machines[index].reserved_bytes() / 2;
    Some(limit(world, index, capacity, duration))
}

fn limit(world: &mut World, index: usize, capacity: u64, duration: Duration) -> Vec<Step> {
    world.machines[index].expect_exit(FULL_DISK_MESSAGE);
    world.machines[index].disk.set_capacity(Some(capacity));
    let heal = move |world: &mut World| {
        world.machines[index].disk.set_capacity(None);
        world.machines[index].stop_expecting_exit(FULL_DISK_MESSAGE);
    };
    vec![Step::new(duration, heal)]
}

pub fn full_appends(world: &World, _: FaultKind) -> u64 {
    world.machines.iter().map(|machine| machine.disk.stats().full).sum()
}

pub fn slow(world: &mut World, _: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    let index = random_machine(world, rng, Machine::is_up)?;
    world.machines[index].disk.set_delay(*rng.pick(&SLOW));
    Some(vec![Step::new(duration, move |world| world.machines[index].disk.set_delay(Duration::ZERO))])
}

pub fn hung(world: &mut World, _: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    let index = random_machine(world, rng, Machine::is_up)?;
    world.machines[index].expect_exit(HUNG_DISK_MESSAGE);
    world.machines[index].disk.set_hung(true);
    let heal = move |world: &mut World| {
        world.machines[index].disk.set_hung(false);
        world.machines[index].stop_expecting_exit(HUNG_DISK_MESSAGE);
    };
    Some(vec![Step::new(duration, heal)])
}
