//! Clock faults: wall-clock jumps, and rate changes within the configured drift bound.

use std::time::Duration;

use super::Step;
use super::process::random_machine;
use crate::cluster::world::World;
use crate::plan::FaultKind;
use crate::rng::Rng;

const HOUR_US: i64 = 3_600_000_000;
/// Half a strobe period: the clock jumps away and back 200 times per second.
const STROBE: Duration = Duration::from_micros(2_500);

pub fn wall_jump(world: &mut World, _: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    let index = random_machine(world, rng, |_| true)?;
    let by_us = *rng.pick(&[-HOUR_US, HOUR_US]);
    world.machines[index].clock().jump_wall(by_us);
    Some(vec![Step::new(duration, move |world| world.machines[index].clock().jump_wall(-by_us))])
}

pub fn wall_strobe(world: &mut World, _: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    let index = random_machine(world, rng, |_| true)?;
    let by_us = *rng.pick(&[-HOUR_US, HOUR_US]);
    let rounds = duration.as_micros() / (2 * STROBE).as_micros();
    let jump = move |by_us: i64| Step::new(STROBE, move |world| world.machines[index].clock().jump_wall(by_us));
    Some((0..rounds).flat_map(|_| [jump(by_us), jump(-by_us)]).collect())
}

pub fn drift(world: &mut World, _: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    let index = random_machine(world, rng, |_| true)?;
    let machine = &world.machines[index];
    let before = machine.clock().rate_ppm();
    let most = machine.drift_ppm_max();
    machine.clock().set_rate_ppm(*rng.pick(&[-most, most]));
    Some(vec![Step::new(duration, move |world| world.machines[index].clock().set_rate_ppm(before))])
}
