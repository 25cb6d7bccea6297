//! Crashes at moments that random timing rarely hits: at a sync, at a rename, or during a snapshot. The disk operation
//! that triggers the crash point is never performed.

use std::time::Duration;

use super::Step;
use super::process::some_machine;
use crate::cluster::machine::{Crash, Machine, Trap};
use crate::cluster::world::World;
use crate::plan::FaultKind;
use crate::rng::Chance;

/// A process crashes within this many disk operations of the start of a snapshot. A simulated snapshot takes a few
/// dozen.
const OPERATIONS_MAX: u64 = 30;

pub fn at_snapshot(world: &mut World, kind: FaultKind, chance: &Chance, lasts: Duration) -> Option<Vec<Step>> {
    let trap = Trap { operation: "create", on: "snapshots", after: chance.below(OPERATIONS_MAX) };
    set(world, kind, chance, lasts, trap)
}

pub fn at_sync(world: &mut World, kind: FaultKind, chance: &Chance, lasts: Duration) -> Option<Vec<Step>> {
    // Crash either just before the sync or just after it.
    let trap = Trap { operation: "sync", on: "", after: chance.below(2) };
    set(world, kind, chance, lasts, trap)
}

pub fn at_rename(world: &mut World, kind: FaultKind, chance: &Chance, lasts: Duration) -> Option<Vec<Step>> {
    let trap = Trap { operation: "rename", on: "", after: chance.below(2) };
    set(world, kind, chance, lasts, trap)
}

fn set(world: &mut World, kind: FaultKind, chance: &Chance, lasts: Duration, trap: Trap) -> Option<Vec<Step>> {
    let at = some_machine(world, chance, |machine| machine.runs() && !machine.is_trapped())?;
    let how = *chance.pick(&[Crash::Process, Crash::Power]);
    world.set_trap(at, kind, trap, how);
    let back = move |world: &mut World| {
        world.machines[at].set_trap(None);
        Machine::start_if_down(&mut world.machines[at]);
    };
    Some(vec![Step::new(lasts, back)])
}

/// How many crash points of this kind have triggered.
pub fn sprung(world: &World, kind: FaultKind) -> u64 {
    world.sprung.get(&kind).copied().unwrap_or_default()
}
