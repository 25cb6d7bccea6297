//! The disk of a leader hangs, so that no write to it completes. Leadership moves to other nodes, every partition keeps
//! accepting writes, and reads continue. The node is reported as unhealthy, loses its readers, and still applies
//! revocations. When the disk recovers, so does the node, and leaders are rebalanced.

use anyhow::{Context, bail, ensure};
use stoa::local_cluster::{LocalCluster, LocalClusterOptions};
use stoa_client::{WriteRow, WriterOptions};
use stoa_protocol::health::Cause;
use stoa_tests::freezing_disk::{FreezingDisk, unavailable_reason};
use stoa_tests::items::{GROUP, position, rows};
use stoa_tests::replicas::{leader, partitions, serving};
use stoa_tests::wait::{LIMIT, until};
use stoa_tests::write_tracker::WriteTracker;

use crate::PROGRAM;
use crate::faults::reporting::{self, ApiKey};

const PARTITIONS: u64 = 4;
/// Batches that every partition acknowledges in each stage.
const BATCHES: u64 = 5;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_disk_hangs_blocks_no_writes() -> anyhow::Result<()> {
    if let Some(why) = unavailable_reason() {
        return stoa_tests::skip_setup(&["mount", "mkfs.ext4", "fsfreeze"], &why);
    }
    let mut options =
        LocalClusterOptions { partitions: PARTITIONS, ..LocalClusterOptions::new("hanging_disk", PROGRAM) };
    options.config += reporting::HTTP;
    let mut cluster = LocalCluster::prepare(options)?;
    // Every node gets such a disk, because the leader is not known yet.
    let nodes = cluster.nodes();
    let disks = nodes.iter().map(|node| FreezingDisk::mount(&cluster.data_dir(*node)));
    let disks = disks.collect::<anyhow::Result<Vec<_>>>()?;
    cluster.start_all(LIMIT).await?;
    let (clients, tracker, writers) = WriteTracker::start(&cluster, BATCHES).await?;
    let all = partitions(&clients[0]);
    let key = ApiKey::create(&cluster, "app").await?;

    let leads = leader(&clients[0], *all.first().context("a cluster has a partition")?).await?;
    let disk = &disks[nodes.iter().position(|node| *node == leads).context("it is a node of the cluster")?];
    disk.freeze()?;
    tracker.wait_for_batches(&all, BATCHES).await?;
    for client in &clients {
        if let Some(invented) = tracker.find_unsent(&tracker.read_all(client).await?) {
            bail!(invented);
        }
    }
    let led_by = async |node| {
        let mut count = 0;
        for partition in &all {
            count += u64::from(leader(&clients[0], *partition).await? == node);
        }
        anyhow::Ok(count)
    };
    let none = async || {
        ensure!(led_by(leads).await? == 0, "it leads still");
        Ok(())
    };
    until("the node leads nothing", none).await?;
    ensure!(cluster.log(leads)?.contains("the disk is unresponsive"), "it has not given them up by itself");
    // A new client starts with the first replica in the map. It does not resend, so the write fails if that replica
    // accepts the batch and never responds.
    let new = cluster.client("a").await?;
    let group = new.group(GROUP).await?;
    let once = group.writer(&[], WriterOptions { deadline: LIMIT / 4, ..WriterOptions::default() })?;
    let deletes: Vec<_> = rows(-50..0, 1).into_iter().map(|row| WriteRow { values: None, ..row }).collect();
    position(&new, &once.write_rows(&deletes).await?)?;
    disk.unfreeze()?;
    if !cluster.is_running(leads)? {
        cluster.start_node(leads)?;
    }
    serving(&cluster, &clients[0], leads).await?;
    tracker.wait_for_batches(&all, BATCHES).await?;
    for node in nodes {
        let even = async || {
            ensure!(led_by(node).await? >= PARTITIONS / 3, "node {node} leads too few");
            Ok(())
        };
        until("leaders are even", even).await?;
    }

    // A node exits once its disk has hung for 30 s, so these checks get a freeze of their own.
    disk.freeze()?;
    reporting::reported(&cluster, leads, Cause::DiskStalled, "the disk is unresponsive").await?;
    reporting::only_it_can_stop(&cluster, leads).await?;
    reporting::readiness(&cluster, leads, 503, "the disk is unresponsive").await?;
    tracker.check_fresh(&cluster.client(cluster.zone(leads)?).await?).await?;
    key.delete(&cluster).await?;
    key.rejected_by(&cluster, leads).await?;
    disk.unfreeze()?;
    writers.abort_all();
    reporting::recovered(&cluster).await?;
    let verified = tracker.verify(&cluster).await;
    cluster.stop().await;
    verified
}
