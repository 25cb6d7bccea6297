//! Rolling upgrades. Nodes start with a release that supports only the first cluster version, and restart one by one
//! with the current release. The old release is the same code, restricted so that it cannot decode anything newer.

use std::time::Duration;

use stoa_protocol::versions::SPOKEN_VERSIONS;

use super::Step;
use crate::cluster::machine::Crash;
use crate::cluster::world::World;
use crate::plan::FaultKind;
use crate::rng::Chance;

/// The downtime between the old process and the new one.
const DOWN: Duration = Duration::from_millis(200);

/// Restarts all nodes in order with the new release. In half of the upgrades, some nodes are first upgraded and rolled
/// back. The last node is never among them, so the cluster version cannot rise before a rollback.
pub fn upgrade(world: &mut World, _: FaultKind, chance: &Chance, lasts: Duration) -> Option<Vec<Step>> {
    let (low, high) = SPOKEN_VERSIONS;
    if world.machines.iter().all(|machine| machine.speaks() == high) {
        return None;
    }
    let restart = |at: usize, speaks: u32| {
        let down = Step::new(lasts, move |world: &mut World| world.machines[at].crash(Crash::Process));
        let up = Step::new(DOWN, move |world: &mut World| {
            // Another fault may have restarted the old release.
            world.machines[at].crash(Crash::Process);
            world.machines[at].set_speaks(speaks);
            world.machines[at].start();
        });
        [down, up]
    };
    let all = world.machines.len();
    let tried = if chance.hits(500_000) { 1 + chance.below(all as u64 - 1) as usize } else { 0 };
    let there_and_back = (0..tried).map(|at| (at, high)).chain((0..tried).map(|at| (at, low)));
    Some(there_and_back.chain((0..all).map(|at| (at, high))).flat_map(|(at, speaks)| restart(at, speaks)).collect())
}
