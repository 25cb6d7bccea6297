//! Nodes are killed during heavy writes. A kill seldom interrupts an append, so the test also leaves the start of a frame
//! at the end of the log. Every node must go on cleaning its log, and no acknowledged write may be lost.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, ensure};
use stoa::definitions::parse_definitions;
use stoa::local_cluster::{LocalCluster, LocalClusterOptions};
use stoa_client::Client;
use stoa_env::QuicTransport;
use stoa_tests::items::{rows, writer};
use stoa_tests::operator::healthy;
use stoa_tests::replicas::{files_in, serving};
use stoa_tests::wait::{LIMIT, until};
use stoa_tests::write_tracker::WriteTracker;
use tokio::sync::Semaphore;

use crate::PROGRAM;

/// How full a segment is when it is torn. Recovery would copy a small one and delete it, and a full one could end first.
const TORN_AT_PERCENT: std::ops::Range<u64> = 55..85;
/// The items of each large write, about 100 KiB in total. The tracker's own writers use lower ones.
const ITEMS: std::ops::Range<i64> = 1_000..2_000;
/// Every so often, all nodes are killed at once.
const KILL_ALL_EVERY: usize = 8;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logs_with_torn_tails_are_cleaned() -> anyhow::Result<()> {
    kill_during_writes("torn_tails", 8, 1).await
}

mod slow {
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn two_hundred_kills_lose_no_write_and_stop_no_cleaning() -> anyhow::Result<()> {
        super::kill_during_writes("many_torn_tails", 1, 200).await
    }
}

async fn kill_during_writes(name: &str, segment_mib: u64, kills_min: usize) -> anyhow::Result<()> {
    let config =
        format!("threads: 1\nlog: {{segment_mib: {segment_mib}, live_mib_max: {}}}\n", (4 * segment_mib).max(8));
    let options = LocalClusterOptions { partitions: 2, config, ..LocalClusterOptions::new(name, PROGRAM) };
    let mut cluster = LocalCluster::start(options, LIMIT).await?;
    let (clients, tracker, writers) = WriteTracker::start(&cluster, 1).await?;
    let turn = Arc::new(Semaphore::new(1));
    writers.spawn("large writes", write_large(clients[0].clone(), tracker.clone(), turn.clone()));

    let (nodes, mut kills, mut torn) = (cluster.nodes(), 0, Vec::new());
    for round in 0.. {
        let victims = if round % KILL_ALL_EVERY == 0 { &nodes[..] } else { &nodes[round % nodes.len()..][..1] };
        let is_torn = round % 4 != 3;
        if is_torn {
            let _no_large_writes = until("a segment that recovery keeps", async || {
                let permit = turn.acquire().await?;
                let bytes = std::fs::metadata(last_segment(&cluster.data_dir(victims[0]))?)?.len();
                ensure!(TORN_AT_PERCENT.contains(&(bytes * 100 / (segment_mib << 20))), "{bytes} bytes");
                Ok(permit)
            })
            .await?;
            // The metadata group keeps this entry, so the segment must be read before it can be deleted.
            let project = parse_definitions("project", &format!("{{kind: project, name: round_{round}}}"))?;
            clients[0].apply(project, LIMIT).await?;
        }
        cluster.kill(victims).await?;
        for node in victims {
            let segment = last_segment(&cluster.data_dir(*node))?;
            if is_torn {
                std::fs::File::options().append(true).open(&segment)?.write_all(b"SWAL\x03\0\0\0torn")?;
            }
            torn.push(segment);
            cluster.start_node(*node)?;
        }
        for node in victims {
            serving(&cluster, &clients[0], *node).await?;
        }
        kills += victims.len();
        if kills >= kills_min {
            break;
        }
    }

    let cleaned = until("the deletion of every segment that a kill has ended", async || {
        let left = Vec::from_iter(torn.iter().filter(|segment| segment.exists()));
        ensure!(left.is_empty(), "{left:?}");
        Ok(())
    });
    cleaned.await.with_context(|| cluster.log_tails())?;
    writers.abort_all();
    healthy(&cluster).await?;
    tracker.verify(&cluster).await?;
    for node in nodes {
        ensure!(!cluster.log(node)?.contains("damaged"), "node {node}: {}", cluster.log_tails());
    }
    println!("{kills} kills, {} small batches acknowledged", tracker.batches());
    Ok(())
}

async fn write_large(
    client: Client<QuicTransport>,
    tracker: Arc<WriteTracker>,
    turn: Arc<Semaphore>,
) -> anyhow::Result<()> {
    let writer = writer(&client).await?;
    for units in 1.. {
        let _turn = turn.acquire().await?;
        ITEMS.for_each(|item| tracker.attempt(item, units));
        for batch in writer.write_rows(&rows(ITEMS, units)).await?.iter().filter(|batch| batch.result.is_ok()) {
            batch.rows.iter().for_each(|row| tracker.acknowledge(ITEMS.start + i64::from(*row), units));
        }
    }
    Ok(())
}

fn last_segment(data_dir: &Path) -> anyhow::Result<PathBuf> {
    let files = files_in(&data_dir.join("wal"))?;
    files.into_iter().rfind(|file| file.extension().is_some_and(|end| end == "wal")).context("the log has no segment")
}
