//! Each node in turn is shut down gracefully and restarted, under writes and under reads in every zone. No request
//! fails, and every read at a position sees the writes up to it.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use anyhow::{Context, ensure};
use stoa::local_cluster::ZONES;
use stoa_client::Client;
use stoa_env::{QuicTransport, spawn};
use stoa_protocol::Position;
use stoa_tests::items::{define, position, read, rows, writer};
use stoa_tests::replicas::{equal_digests, serving};
use stoa_tests::start;
use stoa_tests::wait::{LIMIT, until};
use tokio::task::JoinHandle;

use crate::PROGRAM;

const PARTITIONS: u64 = 4;
const ITEMS: std::ops::Range<i64> = 0..100;
/// The number of requests that each stream must complete before the next step.
const REQUESTS_PER_STEP: u64 = 10;

/// A sequence of reads or writes, with one request in flight.
struct Stream {
    name: String,
    completed: Arc<AtomicU64>,
    task: JoinHandle<Option<anyhow::Result<()>>>,
}

/// The state that all streams share.
#[derive(Default)]
struct Shared {
    /// The number of acknowledged writes of all items, and the position of the last one.
    acknowledged: Mutex<(i64, Position)>,
    stop: AtomicBool,
}

impl Shared {
    fn acknowledged(&self) -> (i64, Position) {
        self.acknowledged.lock().expect("nobody panics while holding it").clone()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolling_restart_fails_no_read_and_no_write() -> anyhow::Result<()> {
    let mut cluster = start("rolling_restart", PROGRAM, PARTITIONS).await?;
    let admin = cluster.client(ZONES[0]).await?;
    define(&admin).await?;
    for node in cluster.nodes() {
        serving(&cluster, &admin, node).await?;
    }
    let shared = Arc::new(Shared::default());
    let completed = Arc::new(AtomicU64::new(0));
    let task = spawn("writer", keep_writing(admin.clone(), shared.clone(), completed.clone()));
    let mut streams = vec![Stream { name: "writes".into(), completed, task }];
    progress(&mut streams).await?;
    for zone in ZONES {
        let completed = Arc::new(AtomicU64::new(0));
        let task = spawn("reader", keep_reading(cluster.client(zone).await?, shared.clone(), completed.clone()));
        streams.push(Stream { name: format!("reads in zone {zone}"), completed, task });
    }
    for node in cluster.nodes() {
        progress(&mut streams).await?;
        let status = cluster.terminate(node, LIMIT).await?;
        ensure!(status.success(), "node {node} was asked to end, and ended with {status}");
        progress(&mut streams).await?;
        cluster.start_node(node)?;
        serving(&cluster, &admin, node).await?;
    }
    progress(&mut streams).await?;
    shared.stop.store(true, Ordering::Relaxed);
    for Stream { name, task, .. } in streams {
        task.await?.with_context(|| format!("{name}: a panic"))?.context(name)?;
    }
    equal_digests(&admin).await?;
    let logs = cluster.nodes().into_iter().map(|node| cluster.log(node)).collect::<anyhow::Result<String>>()?;
    ensure!(logs.contains("leadership transfer started"), "each node ended with what it led: {logs}");
    Ok(())
}

async fn keep_writing(
    client: Client<QuicTransport>,
    shared: Arc<Shared>,
    completed: Arc<AtomicU64>,
) -> anyhow::Result<()> {
    let writer = writer(&client).await?;
    let mut units = 0;
    while !shared.stop.load(Ordering::Relaxed) {
        units += 1;
        let results = writer.write_rows(&rows(ITEMS, units)).await?;
        let written = position(&client, &results)?;
        *shared.acknowledged.lock().expect("nobody panics while holding it") = (units, written);
        completed.fetch_add(1, Ordering::Relaxed);
    }
    Ok(())
}

/// Alternates between reads at the last acknowledged position and local reads.
async fn keep_reading(
    client: Client<QuicTransport>,
    shared: Arc<Shared>,
    completed: Arc<AtomicU64>,
) -> anyhow::Result<()> {
    let items: Vec<i64> = ITEMS.collect();
    while !shared.stop.load(Ordering::Relaxed) {
        let (units, written) = shared.acknowledged();
        let found = read(&client, &items, Some(&written)).await?;
        let older: Vec<_> = found.iter().filter(|(_, found)| **found < units).collect();
        ensure!(older.is_empty(), "all items were written {units} times, and these are older: {older:?}");
        let found = read(&client, &items, None).await?;
        ensure!(found.values().all(|units| *units > 0), "rows are missing: {found:?}");
        completed.fetch_add(1, Ordering::Relaxed);
    }
    Ok(())
}

/// Waits until every stream has made progress, or returns the error of one that has failed.
async fn progress(streams: &mut [Stream]) -> anyhow::Result<()> {
    for Stream { name, completed, task } in streams {
        let before = completed.load(Ordering::Relaxed);
        let wanted = before + REQUESTS_PER_STEP;
        let progressed = until("progress", async || {
            let now = completed.load(Ordering::Relaxed);
            ensure!(now >= wanted || task.is_finished(), "{name}: {} completed", now - before);
            Ok(())
        });
        progressed.await?;
        if task.is_finished() {
            return task.await?.with_context(|| format!("{name}: a panic"))?.context(name.clone());
        }
    }
    Ok(())
}
