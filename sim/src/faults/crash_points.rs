//! Crashes at moments that random timing rarely hits: at a sync, at a rename, or during a snapshot. The disk operation
//! that triggers the crash point is never performed.

use std::time::Duration;

use super::Step;
use super::process::random_machine;
use crate::cluster::machine::{Crash, CrashPoint, Machine};
use crate::cluster::world::World;
use crate::plan::FaultKind;
use crate::rng::Rng;

/// A process crashes within this many disk operations of the start of a snapshot. A simulated snapshot takes a few
/// dozen.
const OPERATIONS_MAX: u64 = 30;

pub fn at_snapshot(world: &mut World, kind: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    let crash_point = CrashPoint { operation: "create", on: "snapshots", after: rng.below(OPERATIONS_MAX) };
    set(world, kind, rng, duration, crash_point)
}

pub fn at_sync(world: &mut World, kind: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    // Crash either just before the sync or just after it.
    let crash_point = CrashPoint { operation: "sync", on: "", after: rng.below(2) };
    set(world, kind, rng, duration, crash_point)
}

pub fn at_rename(world: &mut World, kind: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    let crash_point = CrashPoint { operation: "rename", on: "", after: rng.below(2) };
    set(world, kind, rng, duration, crash_point)
}

fn set(
    world: &mut World,
    kind: FaultKind,
    rng: &Rng,
    duration: Duration,
    crash_point: CrashPoint,
) -> Option<Vec<Step>> {
    let index = random_machine(world, rng, |machine| machine.runs() && !machine.has_crash_point())?;
    let crash_kind = *rng.pick(&[Crash::Process, Crash::Power]);
    world.set_crash_point(index, kind, crash_point, crash_kind);
    let recover = move |world: &mut World| {
        world.machines[index].set_crash_point(None);
        Machine::start_if_down(&mut world.machines[index]);
    };
    Some(vec![Step::new(duration, recover)])
}

/// How many crash points of this kind have triggered.
pub fn triggered(world: &World, kind: FaultKind) -> u64 {
    world.triggered.get(&kind).copied().unwrap_or_default()
}
