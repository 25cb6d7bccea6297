//! A node's heap uses small pages while it is small, and huge pages once it has grown.

use anyhow::{Context, ensure};
use stoa::local_cluster::{LocalCluster, LocalClusterOptions, ZONES};
use stoa_client::WriteRow;
use stoa_protocol::Value;
use stoa_tests::items::{FIRST_EVENT_US, define, position, writer};
use stoa_tests::wait::{LIMIT, until};

use crate::PROGRAM;

/// The maximum number of writes, of 1 MB each. The rows alone pass the threshold for huge pages before that.
const WRITES: i64 = 320;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_asks_for_huge_pages_only_when_it_has_grown() -> anyhow::Result<()> {
    if stoa_env::os::IS_PORTABLE {
        return stoa_tests::unsupported("the portable build uses no huge pages");
    }
    if !std::path::Path::new("/sys/kernel/mm/transparent_hugepage").exists() {
        return stoa_tests::unsupported("this kernel has no huge pages");
    }
    let mut options = LocalClusterOptions { partitions: 2, ..LocalClusterOptions::new("heap_pages", PROGRAM) };
    options.config += "memory: {max_mib: 2048}\n";
    let mut cluster = LocalCluster::start(options, LIMIT).await?;
    let (client, node) = (cluster.client(ZONES[0]).await?, cluster.process_id(1)?);
    define(&client).await?;
    ensure!(heap_has_flag(node, "nh")?, "an empty node may get huge pages");
    let writer = writer(&client).await?;
    for first in (0..WRITES).map(|write| write * 16).take_while(|_| matches!(heap_has_flag(node, "nh"), Ok(true))) {
        let values = |item| Some(vec![Value::Int(1), Value::String(format!("{item:65000}"))]);
        let row = |item: i64| WriteRow {
            key: vec![item.into()],
            event_time: FIRST_EVENT_US,
            sequence: 0,
            values: values(item),
        };
        position(&client, &writer.write_rows(&(first..first + 16).map(row).collect::<Vec<_>>()).await?)?;
    }
    until("huge pages", async || heap_has_flag(node, "hg")?.then_some(()).context("they are small")).await?;
    cluster.stop().await;
    Ok(())
}

/// Whether the heap, which is the only mapping of 1 GiB, has this `VmFlags` entry.
fn heap_has_flag(process: u32, flag: &str) -> anyhow::Result<bool> {
    let maps = std::fs::read_to_string(format!("/proc/{process}/smaps"))?;
    let mut lines = maps.lines().skip_while(|line| !line.split_ascii_whitespace().eq(["Size:", "1048576", "kB"]));
    Ok(lines.find(|line| line.starts_with("VmFlags:")).context("there is no heap")?.split(' ').any(|has| has == flag))
}
