//! The leader is paused just after a write that one follower has missed. That follower cannot win an election. If it
//! campaigns first, the other follower must be elected without waiting for Raft's timers.

use stoa_client::ReadLevel;
use stoa_raft::RaftTiming;

use super::harness::play as play_on;
use crate::checkers::Broken;
use crate::environment::links::Links;

/// Runs the scenario and returns its violations.
pub fn play(seed: u64) -> Vec<Broken> {
    let timing = RaftTiming::default();
    // No Raft timer fires earlier than this.
    let limit = timing.lease() + timing.election_min;
    play_on(
        seed,
        timing,
        |_| {},
        async |stage| {
            let cast = stage.cast(None).await?;
            for (ahead, behind) in [(cast.heir, cast.voter), (cast.voter, cast.heir)] {
                stage.cast(Some(cast.leader)).await?;
                stage.write_at_last(cast.leader).await?;
                stage.world.pass(timing.lease()).await;
                stage.cut(cast.leader, behind);
                stage.write(cast.leader).await?;
                stage.world.machines[cast.leader].hold();
                stage.until_one_leads(&[ahead], limit).await?;
                stage.world.net.links(Links::heal);
                stage.world.machines[cast.leader].go_on();
                stage.world.pass(limit * 3).await;
                stage.read(behind, ReadLevel::default(), limit).await;
            }
            Ok(())
        },
    )
}
