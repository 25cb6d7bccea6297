//! A voter becomes reachable again after a long time. Raft backs off between calls to an unresponsive voter, but the
//! voter must still catch up quickly.
//!
//! 1. Cut the voter off from the other two, which accept writes.
//! 2. Restore its links, and wait until it has applied everything that the leader has.

use std::time::Duration;

use stoa_raft::RaftTiming;

use super::harness::{BY_READ_INDEX, GRAIN, Stage, play as play_on};
use crate::checkers::Broken;
use crate::environment::clock::now;
use crate::environment::links::Links;

/// Long enough for hundreds of calls to be lost.
const AWAY: Duration = Duration::from_secs(20);
/// Covers Raft's backoff of 200 ms, the next heartbeats, and a few delays between zones.
const BACK_WITHIN: Duration = Duration::from_millis(600);

/// Runs the scenario and returns its violations.
pub fn play(seed: u64) -> Vec<Broken> {
    play_on(
        seed,
        RaftTiming::default(),
        |_| {},
        async |stage| {
            let cast = stage.cast(None).await?;
            stage.write_at_last(cast.leader).await?;
            stage.cut(cast.voter, cast.leader);
            stage.cut(cast.voter, cast.heir);
            // The leader keeps trying to send this write to the voter.
            stage.write_at_last(cast.leader).await?;
            stage.world.pass(AWAY).await;
            let leader = stage.leader().ok_or("nobody leads, or two do")?;
            let (wanted, before) = (applied(stage, leader), applied(stage, cast.voter));
            if before >= wanted {
                return Err("the voter has what it cannot have".into());
            }
            stage.world.net.links(Links::heal);
            let back = now();
            while applied(stage, cast.voter) < wanted {
                if now() - back > BACK_WITHIN {
                    return Err(format!("a voter that is reached again lacks entries after {BACK_WITHIN:?}"));
                }
                stage.world.pass(GRAIN).await;
            }
            stage.read(cast.voter, BY_READ_INDEX, Duration::from_secs(2)).await;
            Ok(())
        },
    )
}

/// The applied index of the machine's replica.
fn applied(stage: &Stage, place: usize) -> u64 {
    let node = stage.world.machines[place].node();
    node.and_then(|node| node.all_hosted().pop()).map_or(0, |hosted| hosted.view.reader().applied().0)
}
