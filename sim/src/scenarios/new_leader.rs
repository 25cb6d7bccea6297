//! A new leader may have entries that its predecessor acknowledged, without knowing yet that they are committed. A
//! linearizable read must wait until it has committed an entry of its own.
//!
//! The leader crashes right after acknowledging a write, before its followers learn of the commit. The script then
//! reads from the new leader immediately.

use std::time::Duration;

use stoa_raft::RaftTiming;

use super::harness::{BY_LEASE, BY_READ_INDEX, TIMER_RESOLUTION, run_script};
use crate::checkers::Violation;
use crate::cluster::machine::Crash;
use crate::environment::clock::now;

/// The number of leader crashes per seed.
const TIMES: usize = 4;

/// Runs the scenario and returns its violations.
pub fn run(seed: u64) -> Vec<Violation> {
    run_script(
        seed,
        RaftTiming::default(),
        |_| {},
        async |cluster| {
            for time in 0..TIMES {
                let roles = cluster.assign_roles(None).await?;
                cluster.write_with_retries(roles.leader).await?;
                cluster.world.machines[roles.leader].crash(Crash::Process);
                let end = now() + Duration::from_secs(10);
                let elected = loop {
                    if let Some(index) = cluster.leader() {
                        break index;
                    }
                    if now() > end {
                        return Err("nobody is elected".into());
                    }
                    tokio::time::sleep(TIMER_RESOLUTION).await;
                };
                // The client in the new leader's zone asks that node, because it knows no other live leader.
                let level = if time % 2 == 0 { BY_READ_INDEX } else { BY_LEASE };
                cluster.read(elected, level, Duration::from_secs(2)).await;
                cluster.world.machines[roles.leader].start();
                cluster.world.pass(Duration::from_secs(3)).await;
            }
            Ok(())
        },
    )
}
