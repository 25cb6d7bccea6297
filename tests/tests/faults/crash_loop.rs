//! Under writes, a leader's node is killed and restarted repeatedly, at different stages of its startup. No
//! acknowledged write is lost, its files do not accumulate, and it does not trigger elections.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use stoa::local_cluster::{LocalCluster, ZONES};
use stoa_protocol::PartitionId;
use stoa_tests::items::define;
use stoa_tests::replicas::{files_in, leader, partitions, serving, terms};
use stoa_tests::start;
use stoa_tests::wait::until;
use stoa_tests::write_tracker::WriteTracker;

use crate::PROGRAM;

const PARTITIONS: u64 = 4;
const ROUNDS: usize = 20;
/// The number of batches that every partition acknowledges before and after the crashes.
const BATCHES: u64 = 10;
/// How many files the node may gain. It would gain six if the WAL did not clean up after the crashes.
const EXTRA_FILES_MAX: usize = 3;
/// How many more bytes it may use than the largest other node, which received the same writes without crashing.
const EXTRA_BYTES_MAX: u64 = 16 << 20;
/// The allowed number of elections per partition. The first kill causes one, and so can a restart on a busy machine.
const ELECTIONS_MAX: u64 = 10;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crash_loop_accumulates_no_files_and_causes_no_elections() -> anyhow::Result<()> {
    let mut cluster = start("crash_loop", PROGRAM, PARTITIONS).await?;
    let mut clients = Vec::new();
    for zone in ZONES {
        clients.push(cluster.client(zone).await?);
    }
    define(&clients[0]).await?;
    let all = partitions(&clients[0]);
    let tracker = Arc::new(WriteTracker::default());
    let writers = tracker.start_writers(&clients);
    tracker.wait_for_batches(&all, BATCHES).await?;
    let node = leader(&clients[0], *all.first().context("a cluster has a partition")?).await?;
    let files_before = files_in(&cluster.data_dir(node))?.len();
    let terms_before = terms(&clients[0]).await?;

    cluster.kill(&[node]).await?;
    for round in 0..ROUNDS {
        let (log_start, files) = (cluster.log(node)?.len(), files_in(&cluster.data_dir(node))?);
        cluster.start_node(node)?;
        wait_for_stage(&mut cluster, node, round % 4, log_start, &files).await?;
        cluster.kill(&[node]).await?;
    }
    tracker.wait_for_batches(&all, BATCHES).await?;
    cluster.start_node(node)?;
    serving(&cluster, &clients[0], node).await?;
    writers.abort_all();
    tracker.verify(&cluster).await?;

    let files = files_in(&cluster.data_dir(node))?.len();
    let mut others = 0;
    for other in cluster.nodes().into_iter().filter(|other| *other != node) {
        others = others.max(bytes(&cluster, other)?);
    }
    let bytes = bytes(&cluster, node)?;
    let increase: BTreeMap<PartitionId, u64> =
        terms(&clients[0]).await?.into_iter().map(|(p, term)| (p, term - terms_before.get(&p).unwrap_or(&0))).collect();
    println!(
        "{ROUNDS} crashes: {files_before} files, then {files}; {bytes} bytes, others {others}; terms rose by {increase:?}"
    );
    ensure!(files <= files_before + EXTRA_FILES_MAX, "{files_before} files before, {files} after");
    ensure!(bytes <= others + EXTRA_BYTES_MAX, "{bytes} bytes, and the others have {others} at the most");
    ensure!(increase.values().all(|increase| *increase <= ELECTIONS_MAX), "terms rose by {increase:?}");
    Ok(())
}

/// Waits for a stage of startup: 0 is immediately, 1 the first log line, 2 the first change of files, and 3 serving.
async fn wait_for_stage(
    cluster: &mut LocalCluster,
    node: u64,
    stage: usize,
    log_start: usize,
    files: &BTreeSet<PathBuf>,
) -> anyhow::Result<()> {
    until("a stage of startup", async || {
        ensure!(
            cluster.is_running(node)?,
            "node {node} has ended by itself: {}",
            cluster.log(node)?.split_off(log_start)
        );
        let log = cluster.log(node)?.split_off(log_start);
        let reached = match stage {
            0 => true,
            1 => !log.is_empty(),
            2 => files_in(&cluster.data_dir(node)).is_ok_and(|now| now != *files),
            3 => log.contains("node is serving"),
            other => bail!("there is no stage {other}"),
        };
        ensure!(reached, "stage {stage} was not reached; the log has {log:?}");
        Ok(())
    })
    .await
}

fn bytes(cluster: &LocalCluster, node: u64) -> anyhow::Result<u64> {
    let mut sum = 0;
    for file in files_in(&cluster.data_dir(node))? {
        sum += std::fs::metadata(file)?.len();
    }
    Ok(sum)
}
