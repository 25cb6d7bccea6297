//! A quiescent partition meets a series of events: a write that one voter misses, the restart of a voter, leadership
//! transfers, and a paused leader. Only the last two may change its leader.

use std::time::Duration;

use stoa_client::{After, ReadLevel};
use stoa_raft::RaftTiming;

use super::harness::{BY_HEARTBEAT, BY_LEASE, ScenarioCluster, run_script};
use crate::checkers::Violation;
use crate::cluster::machine::Crash;
use crate::environment::links::Links;

/// Long enough for a partition to become quiescent, even after a restart, and for its leases to expire.
const QUIESCE_TIME: Duration = Duration::from_secs(5);

/// Runs the scenario and returns its violations.
pub fn run(seed: u64) -> Vec<Violation> {
    let timing = RaftTiming::default();
    run_script(
        seed,
        timing,
        |_| {},
        async |cluster| {
            let roles = cluster.assign_roles(None).await?;
            cluster.write_with_retries(roles.leader).await?;
            let term = await_quiescence(cluster, &[0, 1, 2]).await?;
            check_idle_consumer(cluster).await?;

            cluster.cut(roles.leader, roles.voter);
            cluster.write(roles.leader).await?;
            // The voter is still quiescent, and asks the other follower how fresh its data is.
            cluster.world.pass(timing.tick() * 2).await;
            cluster.read(roles.voter, ReadLevel::default(), QUIESCE_TIME).await;
            await_quiescence(cluster, &[roles.leader, roles.successor]).await?;
            cluster.world.net.links(Links::heal);
            await_quiescence(cluster, &[0, 1, 2]).await?;

            // The voter's log is complete now, so it would win an election if the others did not support their leader.
            cluster.cut(roles.leader, roles.voter);
            cluster.world.machines[roles.voter].crash(Crash::Process);
            cluster.world.machines[roles.voter].start();
            await_quiescence(cluster, &[roles.leader, roles.successor]).await?;
            cluster.world.net.links(Links::heal);
            for level in [BY_HEARTBEAT, BY_LEASE] {
                if await_quiescence(cluster, &[0, 1, 2]).await? != term {
                    return Err("there was an election, though the leader never lacked a quorum".into());
                }
                if !cluster.read(roles.leader, level, timing.lease()).await {
                    return Err(format!("a group that rests was not read: {level:?}"));
                }
            }

            for to in [roles.voter, roles.leader] {
                await_quiescence(cluster, &[0, 1, 2]).await?;
                cluster.assign_roles(Some(to)).await?;
            }
            if await_quiescence(cluster, &[0, 1, 2]).await? != term + 2 {
                return Err("a hand-over took more than one election".into());
            }
            cluster.world.machines[roles.leader].pause();
            cluster.until_one_leads(&[roles.successor, roles.voter], Duration::from_millis(1_500)).await?;
            cluster.write_with_retries(roles.successor).await?;
            await_quiescence(cluster, &[roles.successor, roles.voter]).await?;
            cluster.world.machines[roles.leader].resume();
            cluster.read(roles.leader, ReadLevel::default(), QUIESCE_TIME).await;
            cluster.read(roles.leader, BY_LEASE, QUIESCE_TIME).await;
            await_quiescence(cluster, &[0, 1, 2]).await.map(drop)
        },
    )
}

/// Waits, and checks that the replicas on these machines are quiescent. Returns their term.
async fn await_quiescence(cluster: &mut ScenarioCluster, indexes: &[usize]) -> Result<u64, String> {
    cluster.world.pass(QUIESCE_TIME).await;
    let mut term = 0;
    for index in indexes {
        let hosted = cluster.world.machines[*index].node().and_then(|node| node.all_hosted().pop());
        let quiescent = hosted.filter(|hosted| hosted.replica.is_quiescent());
        term =
            quiescent.ok_or(format!("of the machines {indexes:?}, {index} does not rest"))?.replica.raft_status().term;
    }
    Ok(term)
}

/// Checks that a consumer that waits for changes does not wake the partition.
async fn check_idle_consumer(cluster: &mut ScenarioCluster) -> Result<(), String> {
    let client = crate::run::connect(&mut cluster.world, 0).await?;
    let opened = cluster.world.pass_while(client.changes("shop/row@1", After::Now)).await;
    let mut changes = opened.map_err(|error| error.to_string())?;
    for _ in 0..10 {
        let change = cluster.world.pass_while(changes.next(QUIESCE_TIME / 10)).await;
        let mut hosted =
            cluster.world.machines.iter().filter_map(|machine| machine.node()).flat_map(|node| node.all_hosted());
        if !matches!(change, Ok(None)) || !hosted.all(|hosted| hosted.replica.is_quiescent()) {
            return Err(format!("a group that is followed does not rest: {change:?}"));
        }
    }
    Ok(())
}
