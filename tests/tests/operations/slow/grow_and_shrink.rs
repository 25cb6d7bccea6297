//! Under steady traffic, a cluster grows from three nodes to nine, loses a node and a disk, and shrinks to three nodes
//! of which none is an initial one. The only commands that change anything are `drain` and `remove`.

use anyhow::{Context, ensure};
use stoa::local_cluster::{LocalCluster, LocalClusterOptions, ZONES};
use stoa_protocol::health::{ClusterHealth, NodeHealth};
use stoa_protocol::placement::NodeState;
use stoa_tests::operator::{complete, decommission, healthy, member, node_command, settled};
use stoa_tests::traffic::Traffic;
use stoa_tests::wait::LIMIT;

use crate::PROGRAM;

const PARTITIONS: u64 = 6;
const CONFIG: &str = "threads: 1\nplacement: {lost_after_s: 15, settle_s: 1}\n";
const INITIAL: [u64; 3] = [1, 2, 3];
const READS_PER_S: u32 = 200;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_grows_heals_and_replaces_all_its_initial_nodes_under_load() -> anyhow::Result<()> {
    let options = LocalClusterOptions::new("grow_and_shrink", PROGRAM);
    let options = LocalClusterOptions { partitions: PARTITIONS, config: CONFIG.to_owned(), ..options };
    let mut cluster = LocalCluster::start(options, LIMIT).await?;
    healthy(&cluster).await?;
    let mut traffic = Traffic::start(&cluster, READS_PER_S).await?;
    traffic.checkpoint("3 nodes").await?;

    for zone in ZONES.repeat(2) {
        cluster.add_node(zone, INITIAL)?;
    }
    let health = filled(&cluster).await?;
    traffic.checkpoint("grown to 9 nodes").await?;

    lose(&mut cluster, metadata_node(&health, ZONES[0])?).await?;
    let health = filled(&cluster).await?;
    traffic.checkpoint("one node lost").await?;

    empty_disk(&mut cluster, metadata_node(&health, ZONES[1])?).await?;
    let health = filled(&cluster).await?;
    traffic.checkpoint("one disk emptied").await?;

    let newest = |zone: &&str| health.nodes.iter().rfind(|node| node.info.zone == *zone).map(|node| node.info.id.0);
    let kept: Vec<u64> = ZONES.iter().filter_map(newest).collect();
    let surplus: Vec<u64> = cluster.nodes().into_iter().filter(|node| !kept.contains(node)).collect();
    decommission(&mut cluster, &surplus).await?;
    let refused = node_command(&cluster, "drain", kept[0]).await?;
    ensure!(refused.code == Some(1) && refused.err.contains("add a node"), "the last node of a zone: {refused:?}");
    for node in filled(&cluster).await?.nodes {
        ensure!(!INITIAL.contains(&node.info.id.0) && u64::from(node.replicas) == PARTITIONS + 1, "{node:?}");
    }
    traffic.checkpoint("shrunk to 3 new nodes").await?;
    traffic.stop().await?;
    traffic.verify(&cluster).await?;

    // Their configuration files list only nodes that no longer exist.
    cluster.kill(&kept).await?;
    kept.iter().try_for_each(|node| cluster.start_node(*node))?;
    filled(&cluster).await.context("after a restart")?;
    // One live node under `root` is enough to join.
    cluster.add_node(ZONES[0], [INITIAL[0], INITIAL[1], kept[2]])?;
    filled(&cluster).await.context("after a node joined")?;
    traffic.verify(&cluster).await
}

/// Waits until the members are exactly the running nodes, and each of them holds data.
async fn filled(cluster: &LocalCluster) -> anyhow::Result<ClusterHealth> {
    settled(cluster, "data on every node", |health| {
        let nodes = cluster.nodes();
        ensure!(health.nodes.len() == nodes.len(), "expected nodes {nodes:?}");
        for id in nodes {
            let node = member(health, id)?;
            ensure!(node.state == NodeState::Active && node.replicas > u32::from(node.has_metadata), "node {id}");
        }
        Ok(())
    })
    .await
}

/// The hardest node to lose in a zone: it has both data and a metadata replica.
fn metadata_node<'a>(health: &'a ClusterHealth, zone: &str) -> anyhow::Result<&'a NodeHealth> {
    let found = health.nodes.iter().find(|node| node.has_metadata && node.info.zone == zone);
    found.with_context(|| format!("zone {zone} has no metadata replica"))
}

async fn lose(cluster: &mut LocalCluster, node: &NodeHealth) -> anyhow::Result<()> {
    let id = node.info.id.0;
    cluster.retire(id).await?;
    settled(cluster, "the repair of a lost node", |health| {
        let node = member(health, id)?;
        ensure!(node.state == NodeState::Lost && node.replicas == 0, "node {id} is not repaired");
        Ok(())
    })
    .await?;
    complete(cluster, "remove", id).await
}

async fn empty_disk(cluster: &mut LocalCluster, node: &NodeHealth) -> anyhow::Result<()> {
    let id = node.info.id.0;
    cluster.kill(&[id]).await?;
    std::fs::remove_dir_all(cluster.data_dir(id))?;
    cluster.start_node(id)?;
    let rebuilt = settled(cluster, "the rebuild of an empty disk", |health| {
        ensure!(member(health, id)?.info.incarnation != node.info.incarnation, "node {id} has its old directory");
        Ok(())
    });
    rebuilt.await.map(drop)
}
