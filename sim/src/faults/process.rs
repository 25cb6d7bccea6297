//! Process and machine faults: crashes, power losses, pauses and CPU starvation.

use std::time::Duration;

use super::Step;
use crate::cluster::machine::{Crash, Machine};
use crate::cluster::world::World;
use crate::plan::FaultKind;
use crate::rng::Rng;

/// How many times a process in a crash loop starts and crashes.
const LOOPS: u32 = 10;
/// A starved process runs for this long at a time.
const SLICE: Duration = Duration::from_millis(2);

pub fn crash(world: &mut World, _: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    crash_one(world, rng, duration, Crash::Process)
}

pub fn power_loss(world: &mut World, _: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    crash_one(world, rng, duration, Crash::Power)
}

fn crash_one(world: &mut World, rng: &Rng, duration: Duration, crash_kind: Crash) -> Option<Vec<Step>> {
    let index = random_machine(world, rng, Machine::is_up)?;
    world.machines[index].crash(crash_kind);
    Some(vec![Step::new(duration, move |world| world.machines[index].start_if_down())])
}

pub fn power_loss_of_all(world: &mut World, _: FaultKind, _: &Rng, duration: Duration) -> Option<Vec<Step>> {
    world.machines.iter_mut().for_each(|machine| machine.crash(Crash::Power));
    let recover = |world: &mut World| world.machines.iter_mut().for_each(Machine::start_if_down);
    Some(vec![Step::new(duration, recover)])
}

pub fn zone_down(world: &mut World, _: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    let down = zone_of(world, random_machine(world, rng, Machine::is_up)?);
    let crash_kind = *rng.pick(&[Crash::Process, Crash::Power]);
    down.iter().for_each(|index| world.machines[*index].crash(crash_kind));
    let recover = move |world: &mut World| down.iter().for_each(|index| world.machines[*index].start_if_down());
    Some(vec![Step::new(duration, recover)])
}

pub fn pause(world: &mut World, _: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    let paused = some_running_machines(world, rng)?;
    paused.iter().for_each(|index| world.machines[*index].pause());
    let recover = move |world: &mut World| paused.iter().for_each(|index| world.machines[*index].resume());
    Some(vec![Step::new(duration, recover)])
}

pub fn crash_loop(world: &mut World, _: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    let index = random_machine(world, rng, Machine::is_up)?;
    let crash_kind = *rng.pick(&[Crash::Process, Crash::Power]);
    world.machines[index].crash(crash_kind);
    let round = |_| {
        let down = Step::new(Duration::from_millis(50), move |world: &mut World| world.machines[index].start_if_down());
        let up = Step::new(rng.between(Duration::ZERO, duration), move |world: &mut World| {
            world.machines[index].crash(crash_kind)
        });
        [down, up]
    };
    let mut steps: Vec<Step> = (0..LOOPS).flat_map(round).collect();
    steps.push(Step::new(Duration::from_millis(50), move |world| world.machines[index].start_if_down()));
    Some(steps)
}

pub fn rolling_restart(world: &mut World, _: FaultKind, _: &Rng, duration: Duration) -> Option<Vec<Step>> {
    let restart = |index: usize| {
        let down = Step::new(duration, move |world: &mut World| world.machines[index].crash(Crash::Process));
        let up = Step::new(Duration::from_millis(200), move |world: &mut World| world.machines[index].start_if_down());
        [down, up]
    };
    Some((0..world.machines.len()).flat_map(restart).collect())
}

pub fn slow_node(world: &mut World, _: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    let index = random_machine(world, rng, Machine::runs)?;
    let wait = *rng.pick(&[Duration::from_millis(18), Duration::from_millis(100), Duration::from_millis(400)]);
    world.machines[index].pause();
    let rounds = (duration.as_millis() / (wait + SLICE).as_millis()).max(1);
    let round = |_| {
        let run = Step::new(wait, move |world: &mut World| world.machines[index].resume());
        let stall = Step::new(SLICE, move |world: &mut World| world.machines[index].pause());
        [run, stall]
    };
    let mut steps: Vec<Step> = (0..rounds).flat_map(round).collect();
    steps.push(Step::new(wait, move |world| world.machines[index].resume()));
    Some(steps)
}

/// Stops machines and all their clocks, like a paused virtual machine.
pub fn suspend(world: &mut World, _: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    let paused = some_running_machines(world, rng)?;
    for index in &paused {
        world.machines[*index].suspend();
        world.machines[*index].clock().stop();
    }
    let recover = move |world: &mut World| {
        for index in &paused {
            world.machines[*index].clock().resume();
            world.machines[*index].resume();
        }
    };
    Some(vec![Step::new(duration, recover)])
}

/// Stops machines and their monotonic clocks. Their boot and wall clocks continue.
pub fn kernel_suspend(world: &mut World, _: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    let paused = some_running_machines(world, rng)?;
    paused.iter().for_each(|index| world.machines[*index].suspend());
    let recover = move |world: &mut World| paused.iter().for_each(|index| world.machines[*index].resume());
    Some(vec![Step::new(duration, recover)])
}

/// Picks running machines to pause together: usually one, sometimes its whole zone, or all the others.
fn some_running_machines(world: &World, rng: &Rng) -> Option<Vec<usize>> {
    let index = random_machine(world, rng, Machine::runs)?;
    let mut some = match rng.below(8) {
        0..=4 => vec![index],
        5 | 6 => zone_of(world, index),
        _ => (0..world.machines.len()).filter(|other| *other != index).collect(),
    };
    some.retain(|index| world.machines[*index].runs());
    (!some.is_empty()).then_some(some)
}

/// The indexes of all machines in the same zone as the given one.
fn zone_of(world: &World, index: usize) -> Vec<usize> {
    let zone = world.machines[index].zone();
    (0..world.machines.len()).filter(|other| world.machines[*other].zone() == zone).collect()
}

/// The index of a random machine that satisfies the predicate.
pub(super) fn random_machine(world: &World, rng: &Rng, predicate: impl Fn(&Machine) -> bool) -> Option<usize> {
    let candidates: Vec<usize> = (0..world.machines.len()).filter(|index| predicate(&world.machines[*index])).collect();
    (!candidates.is_empty()).then(|| *rng.pick(&candidates))
}
