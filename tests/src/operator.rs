//! What an operator does with a cluster: checking its health, and draining and removing nodes.

use std::time::Duration;

use anyhow::{Context, ensure};
use stoa::local_cluster::{LocalCluster, ZONES};
use stoa_protocol::NodeId;
use stoa_protocol::health::{ClusterHealth, NodeHealth};

use crate::command::{Finished, command, finish_within, run};
use crate::wait::{LIMIT, until, until_within};

/// The time limit for operations that move many replicas.
const MOVES_LIMIT: Duration = Duration::from_secs(240);

/// The health of a node that must be a member.
pub fn member(health: &ClusterHealth, node: u64) -> anyhow::Result<&NodeHealth> {
    health.node(NodeId(node)).with_context(|| format!("node {node} is not a member"))
}

/// Waits until `stoa status` exits with 0.
pub async fn healthy(cluster: &LocalCluster) -> anyhow::Result<()> {
    run(cluster, &["status", "--wait", "50"]).await?.succeeded().map(drop).context("the cluster is not healthy")
}

/// Waits until the cluster is healthy, the planner has nothing left to do, and `check` passes.
pub async fn settled(
    cluster: &LocalCluster,
    what: &str,
    check: impl Fn(&ClusterHealth) -> anyhow::Result<()>,
) -> anyhow::Result<ClusterHealth> {
    let client = until("a client", async || cluster.client(ZONES[0]).await).await?;
    let health = until_within(what, MOVES_LIMIT, async || {
        let health = client.health(LIMIT).await?;
        check(&health).with_context(|| format!("{health:?}"))?;
        let is_idle = health.moves.is_empty() && health.planner.as_ref().is_some_and(|plan| plan.moves_left == 0);
        ensure!(health.is_healthy() && is_idle, "{health:?}");
        Ok(health)
    });
    let health = health.await.with_context(|| cluster.log_tails())?;
    healthy(cluster).await?;
    Ok(health)
}

/// Runs `stoa node ACTION NODE`.
pub async fn node_command(cluster: &LocalCluster, action: &str, node: u64) -> anyhow::Result<Finished> {
    run(cluster, &["node", action, &node.to_string()]).await
}

/// Runs `stoa node ACTION NODE --wait`, which must succeed.
pub async fn complete(cluster: &LocalCluster, action: &str, node: u64) -> anyhow::Result<()> {
    let args = ["node", action, &node.to_string(), "--wait", &MOVES_LIMIT.as_secs().to_string()];
    let finished = finish_within(command(cluster, ZONES[0], &args), MOVES_LIMIT + LIMIT).await;
    let context = || format!("stoa {}\n{}", args.join(" "), cluster.log_tails());
    finished.and_then(Finished::succeeded).map(drop).with_context(context)
}

/// Starts a drain. It is retried, because a busy machine can make the receiving nodes look unhealthy for a moment.
pub async fn start_drain(cluster: &LocalCluster, node: u64) -> anyhow::Result<()> {
    until("an accepted drain", async || node_command(cluster, "drain", node).await?.succeeded().map(drop)).await
}

/// Drains nodes, all at once. Removes and kills each as soon as its drain has finished.
pub async fn decommission(cluster: &mut LocalCluster, nodes: &[u64]) -> anyhow::Result<()> {
    for &node in nodes {
        start_drain(cluster, node).await?;
    }
    for &node in nodes {
        complete(cluster, "drain", node).await?;
        complete(cluster, "remove", node).await?;
        cluster.retire(node).await?;
    }
    Ok(())
}
