//! All nodes are killed together during writes. Afterwards, every acknowledged row exists, no row exists that was never
//! sent, and all replicas are equal.

use std::sync::Arc;

use anyhow::ensure;
use stoa::local_cluster::ZONES;
use stoa_tests::items::define;
use stoa_tests::start;
use stoa_tests::wait::until;
use stoa_tests::write_tracker::WriteTracker;

use crate::PROGRAM;

const PARTITIONS: u64 = 4;
const WRITERS: usize = 6;
/// The number of batches that are acknowledged before each kill.
const BATCHES: u64 = 60;
const ROUNDS: u64 = 2;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killing_all_nodes_during_writes_loses_no_acknowledged_row() -> anyhow::Result<()> {
    let mut cluster = start("power_off", PROGRAM, PARTITIONS).await?;
    define(&cluster.client(ZONES[0]).await?).await?;
    let tracker = Arc::new(WriteTracker::default());
    for round in 1..=ROUNDS {
        let mut clients = Vec::new();
        for number in 0..WRITERS {
            clients.push(cluster.client(ZONES[number % ZONES.len()]).await?);
        }
        let writers = tracker.start_writers(&clients);
        until("acknowledged batches", async || {
            let batches = tracker.batches();
            ensure!(batches >= BATCHES * round, "{batches} batches are acknowledged");
            Ok(())
        })
        .await?;
        cluster.kill(&cluster.nodes()).await?;
        writers.abort_all();
        for node in cluster.nodes() {
            cluster.start_node(node)?;
        }
        for zone in ZONES {
            let client = until("a client", async || cluster.client(zone).await).await?;
            tracker.check_first(&client, &format!("zone {zone}, after the start")).await?;
        }
        tracker.verify(&cluster).await?;
    }
    Ok(())
}
