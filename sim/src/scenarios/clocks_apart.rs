//! The leader's clock is as slow as the drift bound allows, and the voters' clocks are as fast. The lease therefore
//! lasts longer on the leader than on the voters, and the margin of lease reads must cover the difference.
//!
//! As in `restarted_voter`, the successor campaigns continuously. It can win as soon as the lease has expired on the
//! voter's clock, which is before it expires on the leader's.

use std::time::Duration;

use stoa_env::Clock;

use super::harness::{BY_LEASE, long_lease, run_script};
use crate::checkers::Violation;
use crate::cluster::world::World;

/// The largest drift bound that can be configured. The clocks use nearly all of it, so their rates differ by a fifth.
const DRIFT_BOUND_PPM: u32 = 100_000;
const RATE_PPM: i64 = 99_000;

/// Runs the scenario and returns its violations.
pub fn run(seed: u64) -> Vec<Violation> {
    let timing = long_lease(DRIFT_BOUND_PPM);
    run_script(seed, timing, set_clocks, async |cluster| {
        let roles = cluster.assign_roles(Some(slow(seed))).await?;
        cluster.write_with_retries(roles.leader).await?;
        let clocks = |world: &World| [roles.successor, roles.leader].map(|index| world.machines[index].clock().boot());
        let before = clocks(&cluster.world);
        cluster.world.pass(Duration::from_millis(500)).await;
        let after = clocks(&cluster.world);
        let ratio = after[0].since(before[0]).div_duration_f64(after[1].since(before[1]));
        if !(1.219..1.221).contains(&ratio) {
            return Err(format!("the clocks are not a fifth apart: their ratio is {ratio}"));
        }
        cluster.cut(roles.leader, roles.successor);
        cluster.keep_lease(roles.leader, timing.lease() * 2 + timing.election_max).await?;
        if !cluster.leads(roles.leader) {
            return Err("the leader was deposed before the script came to it".into());
        }
        cluster.cut(roles.leader, roles.voter);
        cluster.until_one_leads(&[roles.successor, roles.voter], timing.lease() * 10).await?;
        cluster.write_with_retries(roles.successor).await?;
        for _ in 0..5 {
            cluster.read(roles.leader, BY_LEASE, Duration::from_secs(2)).await;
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
    for (index, machine) in world.machines.iter_mut().enumerate() {
        machine.set_clock_rate(if index == slow { -RATE_PPM } else { RATE_PPM });
    }
}
