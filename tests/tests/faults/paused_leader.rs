//! A leader is paused for longer than its lease, as by CPU steal or a suspended machine, while requests queue in its
//! socket. Other nodes take over, and writes continue. When it resumes, it briefly believes that it still leads. Its
//! responses must still be correct, especially to linearizable reads.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, ensure};
use stoa_client::{Client, ConfirmBy, ReadLevel};
use stoa_env::{JoinSet, QuicTransport, TransportError};
use stoa_protocol::{FeatureGroup, PartitionId};
use stoa_tests::direct::{DirectClient, DirectError};
use stoa_tests::items::{GROUP, partition_of, rows, writer};
use stoa_tests::replicas::{leader, partitions, serving};
use stoa_tests::start;
use stoa_tests::write_tracker::WriteTracker;

use crate::PROGRAM;

const PARTITIONS: u64 = 4;
const ROUNDS: i64 = 3;
/// Batches that every partition acknowledges during the pause. Several show that the new leader works.
const BATCHES: u64 = 3;
/// How long the whole cluster is paused. This is several times longer than leases and connection timeouts.
const PAUSE: Duration = Duration::from_secs(8);
/// The number of requests queued in the paused node's socket. Each is one packet, so they easily fit its buffer.
const QUEUED: i64 = 24;
/// The first item of the queued requests. The background writers use lower ones.
const FIRST_QUEUED: i64 = 1_000;
/// The deadline of a queued request.
const DEADLINE: Duration = Duration::from_secs(10);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_paused_beyond_its_lease_returns_no_wrong_result() -> anyhow::Result<()> {
    let cluster = start("paused_leader", PROGRAM, PARTITIONS).await?;
    let (clients, tracker, writers) = WriteTracker::start(&cluster, BATCHES).await?;
    let group = clients[0].group(GROUP).await?.definition().clone();
    let (mut answers, mut reads) = (BTreeMap::new(), BTreeMap::new());
    for round in 0..ROUNDS {
        let partition = *partitions(&clients[0]).iter().nth(round as usize).context("there are more partitions")?;
        let paused = leader(&clients[0], partition).await?;
        let direct = DirectClient::to(&cluster, &clients[0], paused)?;
        direct.connect().await?;
        let mut items = items_of(&clients[0], &group, partition, round)?;
        let read = items.pop().context("there are items")?;
        write(&clients[0], &tracker, read, 1).await?;

        cluster.pause(paused)?;
        let queued = queue_writes(&direct, &group, partition, &items, &tracker);
        tracker.wait_for_batches(&partitions(&clients[0]), BATCHES).await?;
        write(&clients[0], &tracker, read, 2).await?;
        // Any read that starts now must see the write that the new leader has just acknowledged.
        let asked = queue_reads(&direct, &group, partition, read);
        cluster.resume(paused)?;
        for (level, outcome) in join_all(asked).await? {
            if let Ok(units) = outcome {
                ensure!(units >= 2, "a read by {level:?} is stale: item {read} was written twice, and says {units}");
            }
            *reads.entry(describe(&outcome.map(drop))).or_insert(0) += 1;
        }
        for (item, outcome) in join_all(queued).await? {
            record(&tracker, item, &outcome);
            *answers.entry(describe(&outcome)).or_insert(0) += 1;
        }
        serving(&cluster, &clients[0], paused).await?;
        tracker.wait_for_batches(&partitions(&clients[0]), BATCHES).await?;
    }
    println!("writes that waited at the paused leaders: {answers:?}; linearizable reads: {reads:?}");
    writers.abort_all();
    tracker.verify(&cluster).await
}

/// All nodes are paused together, as when the machine that hosts a whole cluster is suspended.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_cluster_resumes() -> anyhow::Result<()> {
    let cluster = start("paused_cluster", PROGRAM, PARTITIONS).await?;
    let (clients, tracker, writers) = WriteTracker::start(&cluster, BATCHES).await?;
    let all = partitions(&clients[0]);
    let nodes = cluster.nodes();
    nodes.iter().try_for_each(|node| cluster.pause(*node))?;
    tokio::time::sleep(PAUSE).await;
    nodes.iter().try_for_each(|node| cluster.resume(*node))?;
    tracker.wait_for_batches(&all, BATCHES).await?;
    for node in nodes {
        serving(&cluster, &clients[0], node).await?;
    }
    writers.abort_all();
    tracker.verify(&cluster).await
}

/// Unused items that belong to this partition.
fn items_of(
    client: &Client<QuicTransport>,
    group: &FeatureGroup,
    partition: PartitionId,
    round: i64,
) -> anyhow::Result<Vec<i64>> {
    let mut items = Vec::new();
    let mut item = FIRST_QUEUED * (round + 1);
    while items.len() <= QUEUED as usize {
        if partition_of(client, group, item)? == partition {
            items.push(item);
        }
        item += 1;
    }
    Ok(items)
}

/// A short description of a request's outcome.
fn describe(outcome: &Result<(), DirectError>) -> String {
    match outcome {
        Ok(()) => "answered".to_owned(),
        Err(DirectError::Refused(error)) => format!("{:?}", error.code),
        Err(DirectError::Transport(TransportError::TimedOut { .. })) => "no answer in time".to_owned(),
        Err(DirectError::Transport(_)) => "no connection".to_owned(),
        Err(other) => other.to_string(),
    }
}

/// Writes an item through the normal client, which retries until it is acknowledged.
async fn write(client: &Client<QuicTransport>, tracker: &WriteTracker, item: i64, units: i64) -> anyhow::Result<()> {
    tracker.attempt(item, units);
    for batch in writer(client).await?.write_rows(&rows([item], units)).await? {
        batch.result?;
    }
    tracker.acknowledge(item, units);
    Ok(())
}

type Queued<K, A> = JoinSet<(K, Result<A, DirectError>)>;

/// Sends linearizable reads to the paused node.
fn queue_reads(
    direct: &DirectClient,
    group: &FeatureGroup,
    partition: PartitionId,
    item: i64,
) -> Queued<(ConfirmBy, i64), i64> {
    let mut asked = JoinSet::new();
    for number in 0..QUEUED {
        let by = [ConfirmBy::Lease, ConfirmBy::ReadIndex, ConfirmBy::Heartbeat][number as usize % 3];
        let (direct, group) = (direct.clone(), group.clone());
        asked.spawn(async move {
            let level = ReadLevel::Linearizable { by };
            ((by, number), direct.read(&group, partition, item, level, DEADLINE).await)
        });
    }
    asked
}

/// Sends writes to the paused node.
fn queue_writes(
    direct: &DirectClient,
    group: &FeatureGroup,
    partition: PartitionId,
    items: &[i64],
    tracker: &WriteTracker,
) -> Queued<i64, ()> {
    let mut queued = JoinSet::new();
    for &item in items {
        tracker.attempt(item, 1);
        let (direct, group) = (direct.clone(), group.clone());
        queued.spawn(async move {
            let written = direct.write(&group, partition, item, 1, DEADLINE).await;
            (item, written.map(drop))
        });
    }
    queued
}

async fn join_all<K: Ord + Send + 'static, A: Send + 'static>(
    mut queued: Queued<K, A>,
) -> anyhow::Result<BTreeMap<K, Result<A, DirectError>>> {
    let mut out = BTreeMap::new();
    while let Some(finished) = queued.join_next().await {
        let (asked, outcome) = finished?;
        out.insert(asked, outcome);
    }
    Ok(out)
}

/// Records an outcome. An acknowledged write must be readable at the end, and a definitely rejected one must not be.
fn record(tracker: &WriteTracker, item: i64, outcome: &Result<(), DirectError>) {
    match outcome {
        Ok(()) => tracker.acknowledge(item, 1),
        Err(error) if error.rules_out_write() => tracker.exclude(item),
        Err(_) => {}
    }
}
