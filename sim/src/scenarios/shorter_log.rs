//! The leader is paused just after a write that one follower has missed. That follower cannot win an election. If it
//! campaigns first, the other follower must be elected without waiting for Raft's timers.

use stoa_client::ReadLevel;
use stoa_raft::RaftTiming;

use super::harness::run_script;
use crate::checkers::Violation;
use crate::environment::links::Links;

/// Runs the scenario and returns its violations.
pub fn run(seed: u64) -> Vec<Violation> {
    let timing = RaftTiming::default();
    // No Raft timer fires earlier than this.
    let limit = timing.lease() + timing.election_min;
    run_script(
        seed,
        timing,
        |_| {},
        async |cluster| {
            let roles = cluster.assign_roles(None).await?;
            for (ahead, behind) in [(roles.successor, roles.voter), (roles.voter, roles.successor)] {
                cluster.assign_roles(Some(roles.leader)).await?;
                cluster.write_with_retries(roles.leader).await?;
                cluster.world.pass(timing.lease()).await;
                cluster.cut(roles.leader, behind);
                cluster.write(roles.leader).await?;
                cluster.world.machines[roles.leader].pause();
                cluster.until_one_leads(&[ahead], limit).await?;
                cluster.world.net.links(Links::heal);
                cluster.world.machines[roles.leader].resume();
                cluster.world.pass(limit * 3).await;
                cluster.read(behind, ReadLevel::default(), limit).await;
            }
            Ok(())
        },
    )
}
