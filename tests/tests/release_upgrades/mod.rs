//! Upgrades from the binary of the previous release, which `STOA_TEST_RELEASED` names. `.ci/run` skips this module by
//! its name, and `.ci/release upgrades` builds that binary and runs it.

mod federation;
mod rolling_upgrade;

use anyhow::ensure;
use stoa::local_cluster::{LocalCluster, ZONES};
use stoa_tests::operator::{complete, healthy, node_command};
use stoa_tests::wait::{LIMIT, until};

/// The highest cluster version of the previous release. That of this release may be the same.
const RELEASED_VERSION: u32 = 24;

/// Restarts a node with another binary, as the upgrade page describes. Later commands use that binary too.
async fn restart(cluster: &mut LocalCluster, node: u64, program: &str) -> anyhow::Result<()> {
    at_released_version(cluster).await?;
    complete(cluster, "can-stop", node).await?;
    cluster.set_program(program);
    ensure!(cluster.terminate(node, LIMIT).await?.success(), "{}", cluster.log_tails());
    let other = node % 3 + 1;
    let refused = node_command(cluster, "can-stop", other).await?;
    ensure!(refused.code == Some(1), "node {other} may stop while node {node} is down: {refused:?}");
    cluster.start_node(node)?;
    healthy(cluster).await
}

/// Waits until all nodes are at [`RELEASED_VERSION`] and serve their replicas.
async fn at_released_version(cluster: &LocalCluster) -> anyhow::Result<()> {
    let client = cluster.client(ZONES[0]).await?;
    until("serving nodes at the released cluster version", async || {
        for node in cluster.nodes() {
            let status = client.status_at(cluster.addr(node)?, LIMIT).await?;
            let is_serving = status.replicas.iter().all(|replica| replica.trouble.is_empty());
            ensure!(status.cluster_version == RELEASED_VERSION && is_serving, "{status:?}");
        }
        Ok(())
    })
    .await
}
