//! A restarted voter has forgotten the lease that it granted. If it voted immediately, a second leader could be elected
//! while the first still trusts its lease and serves stale lease reads.
//!
//! 1. Cut the successor off from the leader until it campaigns. Its log is complete, but it loses because the voter
//!    honors the leader's lease.
//! 2. Cut the voter off from the leader and restart it. It gets the successor's next vote request.
//! 3. Once one of the two leads, write to it. Then make lease reads on the old leader.

use std::time::Duration;

use super::harness::{BY_LEASE, long_lease, play as play_on};
use crate::checkers::Broken;
use crate::cluster::machine::Crash;

/// Runs the scenario and returns its violations.
pub fn play(seed: u64) -> Vec<Broken> {
    let timing = long_lease(10_000);
    play_on(
        seed,
        timing,
        |_| {},
        async |stage| {
            let cast = stage.cast(None).await?;
            // The reader is in the old leader's zone and knows that it leads. The writer knows no leader.
            stage.write_at_last(cast.leader).await?;
            stage.world.pass(Duration::from_millis(500)).await;
            stage.cut(cast.leader, cast.heir);
            stage.keep_lease(cast.leader, timing.lease() * 2 + timing.election_max).await?;
            if !stage.leads(cast.leader) {
                return Err("the leader was deposed before the script came to it".into());
            }
            stage.cut(cast.leader, cast.voter);
            stage.world.machines[cast.voter].crash(Crash::Process);
            stage.world.machines[cast.voter].start();
            stage.until_one_leads(&[cast.heir, cast.voter], timing.lease() * 10).await?;
            stage.write_at_last(cast.heir).await?;
            for _ in 0..5 {
                stage.read(cast.leader, BY_LEASE, Duration::from_secs(2)).await;
            }
            Ok(())
        },
    )
}
