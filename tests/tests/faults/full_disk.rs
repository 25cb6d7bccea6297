//! Full disks. A node with a full disk transfers its leaderships, and every partition keeps accepting writes. The node
//! is reported as unhealthy, loses its readers, and still applies revocations.
//!
//! When all disks are full, writes fail with `DiskFull` and reads continue. Once there is free space, writes resume
//! without a restart.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use stoa::local_cluster::{LocalCluster, LocalClusterOptions};
use stoa_protocol::ErrorCode;
use stoa_protocol::health::Cause;
use stoa_tests::direct::{DirectClient, DirectError};
use stoa_tests::items::{GROUP, partition_of};
use stoa_tests::replicas::{leader, partitions};
use stoa_tests::small_disk::{SmallDisk, unavailable_reason};
use stoa_tests::wait::{LIMIT, until};
use stoa_tests::write_tracker::WriteTracker;

use crate::PROGRAM;
use crate::faults::reporting::{self, ApiKey};

const PARTITIONS: u64 = 4;
/// Enough for the WAL's reserve of 80 MiB and a short log.
const DISK_MIB: u32 = 128;
/// Batches that every partition acknowledges in each stage.
const BATCHES: u64 = 5;
/// The search for an item of the full node's partition starts here. The background writers use lower items.
const FIRST_DIRECT: i64 = 1_000;
/// The deadline of a write that is sent directly to a full node.
const DEADLINE: Duration = Duration::from_secs(5);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_full_disk_moves_leaders_and_three_block_writes_until_space_is_freed() -> anyhow::Result<()> {
    if let Some(why) = unavailable_reason() {
        return stoa_tests::skip_setup(&["mount"], &why);
    }
    let mut options = LocalClusterOptions { partitions: PARTITIONS, ..LocalClusterOptions::new("full_disk", PROGRAM) };
    options.config += reporting::HTTP;
    let mut cluster = LocalCluster::prepare(options)?;
    // Every node gets a small disk, because the leader is not known yet.
    let disks = cluster.nodes().into_iter().map(|node| SmallDisk::mount(&cluster.data_dir(node), DISK_MIB));
    let disks = disks.collect::<anyhow::Result<Vec<_>>>()?;
    cluster.start_all(LIMIT).await?;
    let (clients, tracker, writers) = WriteTracker::start(&cluster, BATCHES).await?;
    let all = partitions(&clients[0]);
    let key = ApiKey::create(&cluster, "app").await?;

    let partition = *all.first().context("a cluster has a partition")?;
    let group = clients[0].group(GROUP).await?.definition().clone();
    let mut item = FIRST_DIRECT;
    while partition_of(&clients[0], &group, item)? != partition {
        item += 1;
    }

    // One disk is full. Its node transfers its leaderships, and every partition accepts writes.
    let full = leader(&clients[0], partition).await?;
    disks[at(&cluster, full)?].fill()?;
    until("another leader", async || {
        let now = leader(&clients[0], partition).await?;
        ensure!(now != full, "node {full} leads partition {partition}, and its disk is full");
        Ok(())
    })
    .await?;
    tracker.wait_for_batches(&all, BATCHES).await?;
    reporting::reported(&cluster, full, Cause::DiskFull, "the disk is full").await?;
    reporting::only_it_can_stop(&cluster, full).await?;
    reporting::readiness(&cluster, full, 503, "the disk is full").await?;
    tracker.check_fresh(&clients[at(&cluster, full)?]).await?;
    key.delete(&cluster).await?;
    key.rejected_by(&cluster, full).await?;

    // All disks are full. No write is accepted, and the leader reports why.
    for node in cluster.nodes().into_iter().filter(|node| *node != full) {
        disks[at(&cluster, node)?].fill()?;
    }
    until("a refusal", async || {
        let leads = leader(&clients[0], partition).await?;
        tracker.attempt(item, 1);
        match DirectClient::to(&cluster, &clients[0], leads)?.write(&group, partition, item, 1, DEADLINE).await {
            Err(DirectError::Refused(error)) if error.code == ErrorCode::DiskFull => Ok(()),
            other => bail!("node {leads}, whose disk is full, says {other:?}"),
        }
    })
    .await?;
    for client in &clients {
        let found = tracker.read_all(client).await?;
        ensure!(found.values().any(|units| *units > 0), "nothing is read any more: {found:?}");
        if let Some(invented) = tracker.find_unsent(&found) {
            bail!(invented);
        }
    }
    // A fault of all nodes must not empty the load balancer.
    for node in cluster.nodes() {
        reporting::readiness(&cluster, node, 200, "").await?;
    }

    disks.iter().try_for_each(SmallDisk::empty)?;
    tracker.wait_for_batches(&all, BATCHES).await?;
    writers.abort_all();
    for node in cluster.nodes() {
        ensure!(cluster.is_running(node)?, "node {node} ended: {}", cluster.log(node)?);
    }
    reporting::recovered(&cluster).await?;
    key.rejected_by(&cluster, full).await?;
    revoke_while_down(&mut cluster, full).await?;
    let verified = tracker.verify(&cluster).await;
    cluster.stop().await;
    verified
}

async fn revoke_while_down(cluster: &mut LocalCluster, node: u64) -> anyhow::Result<()> {
    let key = ApiKey::create(cluster, "other").await?;
    cluster.kill(&[node]).await?;
    let deleted = key.delete(cluster).await?;
    ensure!(deleted.printed(&format!("node {node}")), "node {node} is down and is not named: {deleted:?}");
    cluster.start_node(node)?;
    key.rejected_by(cluster, node).await
}

fn at(cluster: &LocalCluster, node: u64) -> anyhow::Result<usize> {
    cluster.nodes().iter().position(|other| *other == node).context("it is a node of the cluster")
}
