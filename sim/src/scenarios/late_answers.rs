//! A voter's responses reach the leader up to almost a heartbeat interval late. The voter's lease starts when it gets
//! the request, so the leader must count its lease from the request too.
//!
//! As in `clocks_apart`, the successor campaigns continuously and wins as soon as the voter's lease expires. The
//! election does not always fall within the delay of a response, so the script repeats.

use std::time::Duration;

use stoa_raft::RaftTiming;

use super::harness::{BY_LEASE, run_script};
use crate::checkers::Violation;
use crate::environment::links::Links;

/// The maximum delay of a response.
const LATE: Duration = Duration::from_millis(450);
/// The number of repetitions per seed.
const ROUNDS: u32 = 4;

/// A lease of 2 s, and a heartbeat interval that tolerates the delay.
fn timing() -> RaftTiming {
    RaftTiming {
        heartbeat: Duration::from_millis(600),
        election_min: Duration::from_millis(1_800),
        election_max: Duration::from_secs(2),
        clock_drift_ppm: 0,
        ..RaftTiming::default()
    }
}

/// Runs the scenario and returns its violations.
pub fn run(seed: u64) -> Vec<Violation> {
    let timing = timing();
    run_script(
        seed,
        timing,
        |_| {},
        async |cluster| {
            for _ in 0..ROUNDS {
                let roles = cluster.assign_roles(None).await?;
                cluster.write_with_retries(roles.leader).await?;
                cluster.cut(roles.leader, roles.successor);
                cluster.delay(roles.voter, roles.leader, LATE);
                cluster.world.pass(timing.lease() * 2 + timing.election_max).await;
                if !cluster.leads(roles.leader) {
                    return Err("the leader was deposed before the script came to it".into());
                }
                cluster.cut(roles.leader, roles.voter);
                cluster.until_one_leads(&[roles.successor, roles.voter], timing.lease() * 10).await?;
                cluster.write_with_retries(roles.successor).await?;
                for _ in 0..5 {
                    cluster.read(roles.leader, BY_LEASE, Duration::from_millis(500)).await;
                }
                cluster.world.net.links(Links::heal);
                cluster.world.pass(Duration::from_secs(5)).await;
            }
            Ok(())
        },
    )
}
