//! A node's snapshots are corrupted. Its replicas report that once, and are rebuilt automatically from the other nodes.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use stoa::local_cluster::{LocalCluster, LocalClusterOptions, ZONES};
use stoa_protocol::METADATA_PARTITION;
use stoa_tests::command::run;
use stoa_tests::items::{define, position, rows, writer};
use stoa_tests::replicas::{equal_digests, files_in};
use stoa_tests::wait::{LIMIT, until};

use crate::PROGRAM;

const PARTITIONS: u64 = 2;
/// Snapshots are taken early, and the rebuild waits long enough for repeated log messages to show.
const CONFIG: &str = "threads: 1\nlog: {segment_mib: 1, live_mib_max: 8}\nrebuild_after_s: 5\n";
const ITEMS: std::ops::Range<i64> = 0..2_000;
const NODE: u64 = 3;
/// What the node logs when it rebuilds a replica.
const REBUILDING: &str = "rebuilding a failed replica";
/// The allowed warnings and errors per partition until then. They report the damage, the failure and the rebuild.
const LINES_MAX: usize = 4;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_replica_is_reported_once_and_rebuilt() -> anyhow::Result<()> {
    let options = LocalClusterOptions {
        partitions: PARTITIONS,
        config: CONFIG.to_owned(),
        ..LocalClusterOptions::new("rebuilt_replica", PROGRAM)
    };
    let mut cluster = LocalCluster::start(options, LIMIT).await?;
    let client = cluster.client(ZONES[0]).await?;
    define(&client).await?;
    let writer = writer(&client).await?;
    let mut units = 0;
    until("a snapshot of each partition", async || {
        units += 1;
        position(&client, &writer.write_rows(&rows(ITEMS, units)).await?)?;
        let found = chunks(&cluster)?.len() as u64;
        ensure!(found == PARTITIONS, "{found} partitions have one after {units} times");
        Ok(())
    })
    .await?;
    ensure!(cluster.terminate(NODE, LIMIT).await?.success(), "{}", cluster.log_tails());
    for path in chunks(&cluster)?.into_values().flat_map(BTreeMap::into_values) {
        let mut bytes = std::fs::read(&path)?;
        let middle = bytes.len() / 2;
        *bytes.get_mut(middle).context("a chunk has bytes")? ^= 1;
        std::fs::write(path, bytes)?;
    }
    let before = cluster.log(NODE)?.len();
    cluster.start_node(NODE)?;
    let log = until("rebuilt replicas", async || {
        let log = cluster.log(NODE)?.split_off(before);
        let rebuilds = log.lines().filter(|line| line.contains(REBUILDING)).count() as u64;
        ensure!(rebuilds == PARTITIONS, "{rebuilds} of {PARTITIONS}: {log}");
        Ok(log)
    })
    .await?;
    let warnings = log.lines().filter(|line| line.contains(" ERROR ") || line.contains(" WARN ")).count();
    ensure!(warnings as u64 <= PARTITIONS * LINES_MAX as u64, "{warnings} lines: {log}");
    equal_digests(&client).await?;
    until("a cluster that serves", async || {
        run(&cluster, &["status"]).await?.succeeded()?;
        Ok(())
    })
    .await?;
    cluster.stop().await;
    Ok(())
}

/// The chunk files of the node's complete snapshots, by partition and inode. Unfinished snapshots are skipped, because
/// startup removes them. A chunk that two snapshots share is listed once, because flipping a bit twice would repair it.
fn chunks(cluster: &LocalCluster) -> anyhow::Result<BTreeMap<PathBuf, BTreeMap<u64, PathBuf>>> {
    let mut found: BTreeMap<PathBuf, BTreeMap<u64, PathBuf>> = BTreeMap::new();
    let snapshots = cluster.data_dir(NODE).join("snapshots");
    for path in files_in(&snapshots)? {
        let Some([partition, snapshot, _]) = parts(path.strip_prefix(&snapshots)?) else { continue };
        let is_complete = !snapshot.starts_with("new-") && !snapshot.starts_with("old-");
        if is_complete
            && partition != METADATA_PARTITION.to_string()
            && path.extension().is_some_and(|end| end == "chunk")
        {
            found.entry(partition.into()).or_default().insert(std::fs::metadata(&path)?.ino(), path);
        }
    }
    Ok(found)
}

/// Splits a path into the partition, the snapshot and the file name.
fn parts(path: &Path) -> Option<[String; 3]> {
    let parts: Vec<String> = path.iter().map(|part| part.to_string_lossy().into_owned()).collect();
    parts.try_into().ok()
}
