//! A quiescent partition meets a series of events: a write that one voter misses, the restart of a voter, leadership
//! transfers, and a paused leader. Only the last two may change its leader.

use std::time::Duration;

use stoa_client::{After, ReadLevel};
use stoa_raft::RaftTiming;

use super::harness::{BY_HEARTBEAT, BY_LEASE, Stage, play as play_on};
use crate::checkers::Broken;
use crate::cluster::machine::Crash;
use crate::environment::links::Links;

/// Long enough for a partition to become quiescent, even after a restart, and for its leases to expire.
const QUIET: Duration = Duration::from_secs(5);

/// Runs the scenario and returns its violations.
pub fn play(seed: u64) -> Vec<Broken> {
    let timing = RaftTiming::default();
    play_on(
        seed,
        timing,
        |_| {},
        async |stage| {
            let cast = stage.cast(None).await?;
            stage.write_at_last(cast.leader).await?;
            let term = rest(stage, &[0, 1, 2]).await?;
            follow(stage).await?;

            stage.cut(cast.leader, cast.voter);
            stage.write(cast.leader).await?;
            // The voter is still quiescent, and asks the other follower how fresh its data is.
            stage.world.pass(timing.pulse() * 2).await;
            stage.read(cast.voter, ReadLevel::default(), QUIET).await;
            rest(stage, &[cast.leader, cast.heir]).await?;
            stage.world.net.links(Links::heal);
            rest(stage, &[0, 1, 2]).await?;

            // The voter's log is complete now, so it would win an election if the others did not support their leader.
            stage.cut(cast.leader, cast.voter);
            stage.world.machines[cast.voter].crash(Crash::Process);
            stage.world.machines[cast.voter].start();
            rest(stage, &[cast.leader, cast.heir]).await?;
            stage.world.net.links(Links::heal);
            for level in [BY_HEARTBEAT, BY_LEASE] {
                if rest(stage, &[0, 1, 2]).await? != term {
                    return Err("there was an election, though the leader never lacked a quorum".into());
                }
                if !stage.read(cast.leader, level, timing.lease()).await {
                    return Err(format!("a group that rests was not read: {level:?}"));
                }
            }

            for to in [cast.voter, cast.leader] {
                rest(stage, &[0, 1, 2]).await?;
                stage.cast(Some(to)).await?;
            }
            if rest(stage, &[0, 1, 2]).await? != term + 2 {
                return Err("a hand-over took more than one election".into());
            }
            stage.world.machines[cast.leader].hold();
            stage.until_one_leads(&[cast.heir, cast.voter], Duration::from_millis(1_500)).await?;
            stage.write_at_last(cast.heir).await?;
            rest(stage, &[cast.heir, cast.voter]).await?;
            stage.world.machines[cast.leader].go_on();
            stage.read(cast.leader, ReadLevel::default(), QUIET).await;
            stage.read(cast.leader, BY_LEASE, QUIET).await;
            rest(stage, &[0, 1, 2]).await.map(drop)
        },
    )
}

/// Waits, and checks that the replicas on these machines are quiescent. Returns their term.
async fn rest(stage: &mut Stage, places: &[usize]) -> Result<u64, String> {
    stage.world.pass(QUIET).await;
    let mut term = 0;
    for place in places {
        let hosted = stage.world.machines[*place].node().and_then(|node| node.all_hosted().pop());
        let resting = hosted.filter(|hosted| hosted.replica.rests());
        term = resting.ok_or(format!("of the machines {places:?}, {place} does not rest"))?.replica.standing().term;
    }
    Ok(term)
}

/// Checks that a consumer that waits for changes does not wake the partition.
async fn follow(stage: &mut Stage) -> Result<(), String> {
    let client = crate::run::connect(&mut stage.world, 0).await?;
    let opened = stage.world.pass_while(client.changes("shop/row@1", After::Now)).await;
    let mut changes = opened.map_err(|error| error.to_string())?;
    for _ in 0..10 {
        let told = stage.world.pass_while(changes.next(QUIET / 10)).await;
        let mut hosted =
            stage.world.machines.iter().filter_map(|machine| machine.node()).flat_map(|node| node.all_hosted());
        if !matches!(told, Ok(None)) || !hosted.all(|hosted| hosted.replica.rests()) {
            return Err(format!("a group that is followed does not rest: {told:?}"));
        }
    }
    Ok(())
}
