//! A restarted voter has forgotten the lease that it granted. If it voted immediately, a second leader could be elected
//! while the first still trusts its lease and serves stale lease reads.
//!
//! 1. Cut the successor off from the leader until it campaigns. Its log is complete, but it loses because the voter
//!    honors the leader's lease.
//! 2. Cut the voter off from the leader and restart it. It gets the successor's next vote request.
//! 3. Once one of the two leads, write to it. Then make lease reads on the old leader.

use std::time::Duration;

use super::harness::{BY_LEASE, long_lease, run_script};
use crate::checkers::Violation;
use crate::cluster::machine::Crash;

/// Runs the scenario and returns its violations.
pub fn run(seed: u64) -> Vec<Violation> {
    let timing = long_lease(10_000);
    run_script(
        seed,
        timing,
        |_| {},
        async |cluster| {
            let roles = cluster.assign_roles(None).await?;
            // The reader is in the old leader's zone and knows that it leads. The writer knows no leader.
            cluster.write_with_retries(roles.leader).await?;
            cluster.world.pass(Duration::from_millis(500)).await;
            cluster.cut(roles.leader, roles.successor);
            cluster.keep_lease(roles.leader, timing.lease() * 2 + timing.election_max).await?;
            if !cluster.leads(roles.leader) {
                return Err("the leader was deposed before the script came to it".into());
            }
            cluster.cut(roles.leader, roles.voter);
            cluster.world.machines[roles.voter].crash(Crash::Process);
            cluster.world.machines[roles.voter].start();
            cluster.until_one_leads(&[roles.successor, roles.voter], timing.lease() * 10).await?;
            cluster.write_with_retries(roles.successor).await?;
            for _ in 0..5 {
                cluster.read(roles.leader, BY_LEASE, Duration::from_secs(2)).await;
            }
            Ok(())
        },
    )
}
