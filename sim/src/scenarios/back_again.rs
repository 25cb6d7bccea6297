//! A voter becomes reachable again after a long time. Raft backs off between calls to an unresponsive voter, but the
//! voter must still catch up quickly.
//!
//! 1. Cut the voter off from the other two, which accept writes.
//! 2. Restore its links, and wait until it has applied everything that the leader has.

use std::time::Duration;

use stoa_raft::RaftTiming;

use super::harness::{BY_READ_INDEX, ScenarioCluster, TIMER_RESOLUTION, run_script};
use crate::checkers::Violation;
use crate::environment::clock::now;
use crate::environment::links::Links;

/// Long enough for hundreds of calls to be lost.
const OUTAGE: Duration = Duration::from_secs(20);
/// Covers Raft's backoff of 200 ms, the next heartbeats, and a few delays between zones.
const CATCH_UP_LIMIT: Duration = Duration::from_millis(600);

/// Runs the scenario and returns its violations.
pub fn run(seed: u64) -> Vec<Violation> {
    run_script(
        seed,
        RaftTiming::default(),
        |_| {},
        async |cluster| {
            let roles = cluster.assign_roles(None).await?;
            cluster.write_with_retries(roles.leader).await?;
            cluster.cut(roles.voter, roles.leader);
            cluster.cut(roles.voter, roles.successor);
            // The leader keeps trying to send this write to the voter.
            cluster.write_with_retries(roles.leader).await?;
            cluster.world.pass(OUTAGE).await;
            let leader = cluster.leader().ok_or("nobody leads, or two do")?;
            let (wanted, before) = (applied(cluster, leader), applied(cluster, roles.voter));
            if before >= wanted {
                return Err("the voter has what it cannot have".into());
            }
            cluster.world.net.links(Links::heal);
            let reconnected = now();
            while applied(cluster, roles.voter) < wanted {
                if now() - reconnected > CATCH_UP_LIMIT {
                    return Err(format!("a voter that is reached again lacks entries after {CATCH_UP_LIMIT:?}"));
                }
                cluster.world.pass(TIMER_RESOLUTION).await;
            }
            cluster.read(roles.voter, BY_READ_INDEX, Duration::from_secs(2)).await;
            Ok(())
        },
    )
}

/// The applied index of the machine's replica.
fn applied(cluster: &ScenarioCluster, index: usize) -> u64 {
    let node = cluster.world.machines[index].node();
    node.and_then(|node| node.all_hosted().pop()).map_or(0, |hosted| hosted.view.reader().applied().0)
}
