//! P6: kills or pauses a node that leads many partitions. Measures the time until every partition accepts writes again,
//! and local reads in the other zones during the failover.

#![allow(clippy::disallowed_methods)] // benchmarks use the real clock

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use stoa_client::{OnLostAnswer, ReadOptions, WriteOptions};
use stoa_env::JoinSet;
use stoa_protocol::PartitionId;
use stoa_runtime::local_cluster::ZONES;

use super::large_cluster::shape;
use super::plan::Plan;
use crate::data::rows::RandomIds;
use crate::harness::fixture::{BenchClient, BenchTransport, Fixture, FixtureOptions};
use crate::harness::health::{leaders, wait_until_healthy};
use crate::host::machine::Cores;
use crate::host::profile::profile;
use crate::workload::dataset::Dataset;
use crate::workload::preload::RowsByPartition;
use crate::workload::writes::versions;
use crate::workload::{Keys, Reads, Shape};

/// Each node leads a third of the partitions, or half after another node has failed.
const PARTITIONS: u64 = 64;
/// The minimum number of partitions that the failed node must lead.
pub const LED_MIN: usize = 16;
/// The timeout for finding such a node, and for the cluster to become healthy again.
const LIMIT: Duration = Duration::from_secs(90);
/// The timeout for all partitions to accept writes. A slower failover is recorded with this value.
pub const WRITABLE_LIMIT: Duration = Duration::from_secs(20);
/// How long a failover is profiled.
const PROFILED: Duration = Duration::from_secs(2);
/// The pause between reads in each surviving zone.
const READ_PAUSE: Duration = Duration::from_millis(5);
/// Rows per read.
const READ_ROWS: usize = 20;

/// How a node fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeFault {
    /// The process receives SIGKILL.
    Kill,
    /// The process is paused, while its sockets keep accepting data.
    Pause,
}

/// One node failure.
#[derive(Debug, Clone, Copy)]
pub struct Failover {
    pub fault: NodeFault,
    /// The number of partitions that the node led.
    pub led: usize,
    /// The time until every partition had acknowledged a write.
    pub writable: Duration,
}

#[derive(Debug, Default)]
pub struct FailoverResults {
    pub failovers: Vec<Failover>,
    /// The number of local reads in the surviving zones.
    pub reads: u64,
    /// The number of those that were incomplete, wrong or failed.
    pub reads_failed: u64,
    /// The error of the first failed read.
    pub first_failure: Option<String>,
    /// The highest staleness of a response.
    pub age_max: Duration,
    /// The CPU profile of a surviving node, from an additional failover that is not counted.
    pub profile: Vec<String>,
}

pub async fn measure(plan: Plan, cores: &Cores) -> anyhow::Result<FailoverResults> {
    let rows = (shape(), plan.small_rows());
    Dataset::with(FixtureOptions::new(PARTITIONS), cores, rows, async |fixture, dataset| {
        let (mut results, versions) = (FailoverResults::default(), versions());
        for n in 0..plan.failovers() {
            let fault = if n % 2 == 0 { NodeFault::Kill } else { NodeFault::Pause };
            fail_node(fixture, dataset, fault, &versions, &mut results).await.with_context(|| format!("kill {n}"))?;
        }
        if plan.profiles {
            results.profile =
                profile_failover(fixture, dataset, &versions).await.context("the loss for the profile")?;
        }
        Ok(results)
    })
    .await
}

async fn profile_failover(
    fixture: &mut Fixture,
    dataset: &Dataset,
    versions: &Arc<AtomicU64>,
) -> anyhow::Result<Vec<String>> {
    let (node, _) = find_leader(fixture, dataset).await?;
    let surviving_zone = (fixture.zone_index(node)? + 1) % ZONES.len();
    let survivor =
        fixture.cluster.nodes().into_iter().find(|node| fixture.zone_index(*node).ok() == Some(surviving_zone));
    let process = fixture.cluster.process_id(survivor.context("no node is left")?)?;
    let lost = Instant::now();
    fixture.cluster.kill(&[node]).await?;
    let writes = all_writable(&dataset.clients[surviving_zone], &dataset.by_partition, dataset, versions, lost);
    let (profile, writable) = tokio::join!(profile(process, PROFILED), writes);
    writable?;
    Ok(profile)
}

async fn fail_node(
    fixture: &mut Fixture,
    dataset: &Dataset,
    fault: NodeFault,
    versions: &Arc<AtomicU64>,
    results: &mut FailoverResults,
) -> anyhow::Result<()> {
    let (node, led) = find_leader(fixture, dataset).await?;
    let readers = BackgroundReaders::start(fixture, dataset, node).await?;
    let lost = Instant::now();
    match fault {
        NodeFault::Kill => fixture.cluster.kill(&[node]).await?,
        NodeFault::Pause => fixture.cluster.pause(node)?,
    }
    let failed_zone = fixture.zone_index(node)?;
    let client = &dataset.clients[(failed_zone + 1) % ZONES.len()];
    let writable = all_writable(client, &dataset.by_partition, dataset, versions, lost).await;
    readers.finish(results).await;
    match fault {
        NodeFault::Kill => fixture.start_node(node)?,
        NodeFault::Pause => fixture.cluster.resume(node)?,
    }
    wait_until_healthy(fixture, LIMIT).await?;
    results.failovers.push(Failover { fault, led, writable: writable.unwrap_or(WRITABLE_LIMIT) });
    Ok(())
}

async fn find_leader(fixture: &Fixture, dataset: &Dataset) -> anyhow::Result<(u64, usize)> {
    let start = Instant::now();
    loop {
        let leaders = leaders(fixture, &dataset.clients[0]).await;
        let led = |node: u64| leaders.values().filter(|leader| leader.0 == node).count();
        let most = fixture.cluster.nodes().into_iter().map(|node| (node, led(node))).max_by_key(|(_, led)| *led);
        if let Some((node, led)) = most.filter(|(_, led)| *led >= LED_MIN) {
            return Ok((node, led));
        }
        ensure!(start.elapsed() < LIMIT, "no node leads {LED_MIN} partitions within {LIMIT:?}: {most:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Writes to every partition concurrently, and returns the time from `since` to the last acknowledgment.
pub async fn all_writable(
    client: &BenchClient,
    rows: &Arc<RowsByPartition>,
    dataset: &Dataset,
    versions: &Arc<AtomicU64>,
    since: Instant,
) -> anyhow::Result<Duration> {
    let mut writes = JoinSet::new();
    for (partition, ids) in rows.parts() {
        let version = versions.fetch_add(1, Ordering::Relaxed) as i64;
        let batch = rows.batch(dataset.shape, ids[..1].iter().copied(), version);
        let (client, partition): (BenchClient, PartitionId) = (client.clone(), *partition);
        writes.spawn(async move {
            let options = WriteOptions { deadline: WRITABLE_LIMIT, step: None, on_lost_answer: OnLostAnswer::Resend };
            let answer = client.write(partition, &batch, &options).await;
            answer.map(|_| since.elapsed())
        });
    }
    let mut last = Duration::ZERO;
    while let Some(ended) = writes.join_next().await {
        last = last.max(ended??);
    }
    Ok(last)
}

/// Background readers in the surviving zones.
struct BackgroundReaders {
    stop: Arc<AtomicBool>,
    tasks: JoinSet<FailoverResults>,
}

impl BackgroundReaders {
    async fn start(fixture: &Fixture, dataset: &Dataset, without: u64) -> anyhow::Result<Self> {
        let (stop, mut tasks) = (Arc::new(AtomicBool::new(false)), JoinSet::new());
        for zone in (0..ZONES.len()).filter(|zone| Some(*zone) != fixture.zone_index(without).ok()) {
            let reads = dataset.reads(zone, Keys::Uniform(dataset.rows), ReadOptions::default()).await?;
            tasks.spawn(read_until(reads, dataset.shape, dataset.rows, stop.clone()));
        }
        Ok(Self { stop, tasks })
    }

    async fn finish(mut self, into: &mut FailoverResults) {
        self.stop.store(true, Ordering::Relaxed);
        while let Some(ended) = self.tasks.join_next().await {
            match ended {
                Ok(result) => {
                    into.reads += result.reads;
                    into.reads_failed += result.reads_failed;
                    into.age_max = into.age_max.max(result.age_max);
                    into.first_failure = into.first_failure.take().or(result.first_failure);
                }
                Err(error) => {
                    into.reads_failed += 1;
                    into.first_failure.get_or_insert(format!("a reader's task ended: {error}"));
                }
            }
        }
    }
}

async fn read_until(reads: Reads<BenchTransport>, shape: Shape, rows: u64, stop: Arc<AtomicBool>) -> FailoverResults {
    let mut result = FailoverResults::default();
    while !stop.load(Ordering::Relaxed) {
        let ids: Vec<u64> = RandomIds::new(result.reads * READ_ROWS as u64, rows).take(READ_ROWS).collect();
        result.reads += 1;
        let failure = match reads.get(&ids).await {
            Ok(answer) if !answer.is_complete() => Some("incomplete".to_owned()),
            Ok(answer) => {
                result.age_max = result.age_max.max(answer.age_max().unwrap_or_default());
                shape.compare(&ids, &answer).err()
            }
            Err(error) => Some(error.to_string()),
        };
        if let Some(why) = failure {
            result.reads_failed += 1;
            result.first_failure.get_or_insert(why);
        }
        tokio::time::sleep(READ_PAUSE).await;
    }
    result
}
