//! Under writes, leadership moves to the preferred leader by itself. A leader that is asked to shut down then skips a
//! voter that has just crashed. Neither transfer may delay a write by as long as an election.

use std::time::Duration;

use stoa_raft::RaftTiming;

use super::harness::{BY_READ_INDEX, Stage, play as play_on};
use crate::checkers::Broken;
use crate::cluster::machine::Crash;
use crate::cluster::world::World;
use crate::environment::clock::now;

/// The name of this scenario's checker.
pub const UNNOTICED: &str = "a hand-over holds no write up";
const STEADY: Duration = Duration::from_secs(3);

/// Runs the scenario and returns its violations.
pub fn play(seed: u64) -> Vec<Broken> {
    let evens_out = |world: &mut World| world.machines.iter_mut().for_each(|of| of.set_lead_after(Some(STEADY)));
    play_on(seed, RaftTiming::default(), evens_out, async |stage| {
        stage.write_at_last(0).await?;
        let home = stage.cast(None).await?.heir;
        write_until(stage, home, |stage| stage.leader() == Some(home)).await?;

        stage.world.pass(STEADY).await;
        let node = stage.world.machines[home].node().ok_or("the leader does not run")?;
        let replica = node.all_hosted().pop().ok_or("it has no replica")?.replica.clone();
        let first = replica.successors(node.info().id)[0];
        let (_, dead) = replica.voters().into_iter().find(|(id, _)| *id == first).ok_or("a successor is no voter")?;
        stage.world.machines[dead.0 as usize - 1].crash(Crash::Process);
        stage.world.machines[home].spawn("hand over", async move { node.hand_over_all(STEADY).await });
        write_until(stage, home, |stage| stage.leader().is_some_and(|leader| leader != home)).await?;
        stage.read(home, BY_READ_INDEX, STEADY).await;
        Ok(())
    })
}

async fn write_until(stage: &mut Stage, client: usize, is_done: impl Fn(&Stage) -> bool) -> Result<(), String> {
    let end = now() + STEADY * 3;
    while !is_done(stage) {
        let began = now();
        if began > end {
            return Err("leadership stays where it is".into());
        }
        stage.write_at_last(client).await?;
        if now() - began >= stage.world.plan.timing.election_min {
            stage.world.broken.push(Broken { judge: UNNOTICED, what: format!("a write took {:?}", now() - began) });
        }
    }
    Ok(())
}
