//! Rolling upgrades. Nodes start with a release that supports only the first cluster version, and restart one by one
//! with the current release. The old release is the same code, restricted so that it cannot decode anything newer.

use std::time::Duration;

use stoa_protocol::versions::SUPPORTED_VERSIONS;

use super::Step;
use crate::cluster::machine::Crash;
use crate::cluster::world::World;
use crate::plan::FaultKind;
use crate::rng::Rng;

/// The downtime between the old process and the new one.
const DOWN: Duration = Duration::from_millis(200);

/// Restarts all nodes in order with the new release. In half of the upgrades, some nodes are first upgraded and rolled
/// back. The last node is never among them, so the cluster version cannot rise before a rollback.
pub fn upgrade(world: &mut World, _: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    let (low, high) = SUPPORTED_VERSIONS;
    if world.machines.iter().all(|machine| machine.max_version() == high) {
        return None;
    }
    let restart = |index: usize, max_version: u32| {
        let down = Step::new(duration, move |world: &mut World| world.machines[index].crash(Crash::Process));
        let up = Step::new(DOWN, move |world: &mut World| {
            // Another fault may have restarted the old release.
            world.machines[index].crash(Crash::Process);
            world.machines[index].set_max_version(max_version);
            world.machines[index].start();
        });
        [down, up]
    };
    let all = world.machines.len();
    let rolled_back = if rng.bernoulli_ppm(500_000) { 1 + rng.below(all as u64 - 1) as usize } else { 0 };
    let upgrade_and_rollback =
        (0..rolled_back).map(|index| (index, high)).chain((0..rolled_back).map(|index| (index, low)));
    Some(
        upgrade_and_rollback
            .chain((0..all).map(|index| (index, high)))
            .flat_map(|(index, max_version)| restart(index, max_version))
            .collect(),
    )
}
