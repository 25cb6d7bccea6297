//! A leader falls silent just after a write that one follower has missed. That one cannot be elected, and if it is its turn to campaign first, the
//! other does not wait for Raft's timers.

use stoa_client::ReadLevel;
use stoa_raft::RaftTiming;

use super::stage::play as play_on;
use crate::judges::Broken;
use crate::links::Links;

/// Plays it.
pub fn play(seed: u64) -> Vec<Broken> {
    let timing = RaftTiming::default();
    // No timer of Raft runs out before.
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
