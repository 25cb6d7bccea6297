//! The leader's clock is as slow as the drift bound allows, and the voters' clocks are as fast. The lease therefore
//! lasts longer on the leader than on the voters, and the margin of lease reads must cover the difference.
//!
//! As in `restarted_voter`, the successor campaigns continuously. It can win as soon as the lease has expired on the
//! voter's clock, which is before it expires on the leader's.

use std::time::Duration;

use stoa_env::Clock;

use super::harness::{BY_LEASE, long_lease, play as play_on};
use crate::checkers::Broken;
use crate::cluster::world::World;

/// The largest drift bound that can be configured. The clocks use nearly all of it, so their rates differ by a fifth.
const DECLARED_PPM: u32 = 100_000;
const RATE_PPM: i64 = 99_000;

/// Runs the scenario and returns its violations.
pub fn play(seed: u64) -> Vec<Broken> {
    let timing = long_lease(DECLARED_PPM);
    play_on(seed, timing, set_clocks, async |stage| {
        let cast = stage.cast(Some(slow(seed))).await?;
        stage.write_at_last(cast.leader).await?;
        let clocks = |world: &World| [cast.heir, cast.leader].map(|place| world.machines[place].clock().boot());
        let before = clocks(&stage.world);
        stage.world.pass(Duration::from_millis(500)).await;
        let after = clocks(&stage.world);
        let ratio = after[0].since(before[0]).div_duration_f64(after[1].since(before[1]));
        if !(1.219..1.221).contains(&ratio) {
            return Err(format!("the clocks are not a fifth apart: their ratio is {ratio}"));
        }
        stage.cut(cast.leader, cast.heir);
        stage.keep_lease(cast.leader, timing.lease() * 2 + timing.election_max).await?;
        if !stage.leads(cast.leader) {
            return Err("the leader was deposed before the script came to it".into());
        }
        stage.cut(cast.leader, cast.voter);
        stage.until_one_leads(&[cast.heir, cast.voter], timing.lease() * 10).await?;
        stage.write_at_last(cast.heir).await?;
        for _ in 0..5 {
            stage.read(cast.leader, BY_LEASE, Duration::from_secs(2)).await;
        }
        Ok(())
    })
}

/// The index of the machine with the slow clock. It is never the first one, which is the successor.
fn slow(seed: u64) -> usize {
    1 + (seed % 2) as usize
}

fn set_clocks(world: &mut World) {
    let slow = slow(world.plan.seed);
    for (place, machine) in world.machines.iter_mut().enumerate() {
        machine.set_clock_rate(if place == slow { -RATE_PPM } else { RATE_PPM });
    }
}
