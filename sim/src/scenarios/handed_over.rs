//! Under writes, leadership moves to the preferred leader by itself. A leader that is asked to shut down then skips a
//! voter that has just crashed. Neither transfer may delay a write by as long as an election.

use std::time::Duration;

use stoa_raft::RaftTiming;

use super::harness::{BY_READ_INDEX, ScenarioCluster, run_script};
use crate::checkers::Violation;
use crate::cluster::machine::Crash;
use crate::cluster::world::World;
use crate::environment::clock::now;

/// The name of this scenario's checker.
pub const TRANSFER_LATENCY: &str = "a hand-over holds no write up";
const STEADY: Duration = Duration::from_secs(3);

/// Runs the scenario and returns its violations.
pub fn run(seed: u64) -> Vec<Violation> {
    let balances_leaders =
        |world: &mut World| world.machines.iter_mut().for_each(|machine| machine.set_lead_after(Some(STEADY)));
    run_script(seed, RaftTiming::default(), balances_leaders, async |cluster| {
        cluster.write_with_retries(0).await?;
        let preferred = cluster.assign_roles(None).await?.successor;
        write_until(cluster, preferred, |cluster| cluster.leader() == Some(preferred)).await?;

        cluster.world.pass(STEADY).await;
        let node = cluster.world.machines[preferred].node().ok_or("the leader does not run")?;
        let replica = node.all_hosted().pop().ok_or("it has no replica")?.replica.clone();
        let first = replica.successors(node.info().id)[0];
        let (_, dead) = replica.voters().into_iter().find(|(id, _)| *id == first).ok_or("a successor is no voter")?;
        cluster.world.machines[dead.0 as usize - 1].crash(Crash::Process);
        cluster.world.machines[preferred].spawn("hand over", async move { node.transfer_all_leadership(STEADY).await });
        write_until(cluster, preferred, |cluster| cluster.leader().is_some_and(|leader| leader != preferred)).await?;
        cluster.read(preferred, BY_READ_INDEX, STEADY).await;
        Ok(())
    })
}

async fn write_until(
    cluster: &mut ScenarioCluster,
    client: usize,
    is_done: impl Fn(&ScenarioCluster) -> bool,
) -> Result<(), String> {
    let end = now() + STEADY * 3;
    while !is_done(cluster) {
        let began = now();
        if began > end {
            return Err("leadership stays where it is".into());
        }
        cluster.write_with_retries(client).await?;
        if now() - began >= cluster.world.plan.timing.election_min {
            cluster
                .world
                .violations
                .push(Violation { checker: TRANSFER_LATENCY, message: format!("a write took {:?}", now() - began) });
        }
    }
    Ok(())
}
