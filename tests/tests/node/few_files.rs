//! Nodes with a low limit on open files can write logs and snapshots, and restart.

use std::collections::BTreeMap;

use anyhow::ensure;
use stoa::local_cluster::{LocalCluster, LocalClusterOptions, ZONES, ZoneHost};
use stoa_tests::items::{define, position, read, rows, writer};
use stoa_tests::replicas::files_in;
use stoa_tests::wait::{LIMIT, until};

use crate::PROGRAM;

const PARTITIONS: u64 = 16;
/// A tenth of Linux's default limit.
const FILES: u32 = 100;
const ITEMS: std::ops::Range<i64> = 0..2_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_needs_few_open_files() -> anyhow::Result<()> {
    let launch = ["sh", "-c", &format!("ulimit -n {FILES} && exec \"$@\""), "sh"].map(str::to_owned).to_vec();
    let place = ZoneHost { launch, ..ZoneHost::default() };
    let options = LocalClusterOptions {
        partitions: PARTITIONS,
        places: ZONES.map(|zone| (zone.to_owned(), place.clone())).into_iter().collect::<BTreeMap<_, _>>(),
        config: "threads: 1\nlog: {segment_mib: 1, live_mib_max: 8}\n".to_owned(),
        ..LocalClusterOptions::new("few_files", PROGRAM)
    };
    let mut cluster = LocalCluster::start(options, LIMIT).await?;
    let client = cluster.client(ZONES[0]).await?;
    define(&client).await?;
    let writer = writer(&client).await?;
    let mut units = 0;
    until("snapshots of all partitions", async || {
        units += 1;
        position(&client, &writer.write_rows(&rows(ITEMS, units)).await?)?;
        let manifests = files_in(&cluster.data_dir(1))?.into_iter().filter(|path| path.ends_with("manifest")).count();
        ensure!(manifests as u64 >= PARTITIONS, "{manifests} of {PARTITIONS} after {units} times");
        Ok(())
    })
    .await?;
    let nodes = cluster.nodes();
    cluster.kill(&nodes).await?;
    for node in nodes {
        cluster.start_node(node)?;
    }
    let found = read(&client, &ITEMS.collect::<Vec<_>>(), None).await?;
    ensure!(found.values().all(|found| *found == units), "written {units} times, and read {found:?}");
    for node in cluster.nodes() {
        ensure!(!cluster.log(node)?.contains("Too many open files"), "node {node}: {}", cluster.log(node)?);
    }
    cluster.stop().await;
    Ok(())
}
