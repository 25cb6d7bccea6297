//! P8: the CPU and memory cost of idle partitions, the latency of the first write to one, and the time until all accept
//! writes after a node fails.

#![allow(clippy::disallowed_methods)] // benchmarks use the real clock

use std::time::{Duration, Instant};

use stoa_runtime::local_cluster::ZONES;

use super::failover::{WRITABLE_LIMIT, all_writable};
use super::large_cluster::{node_a, shape};
use super::plan::Plan;
use crate::harness::fixture::FixtureOptions;
use crate::harness::health::wait_until_healthy;
use crate::host::machine::Cores;
use crate::host::memory::resident_bytes;
use crate::host::profile::profile;
use crate::host::usage;
use crate::loadgen::histogram;
use crate::workload::dataset::Dataset;
use crate::workload::preload::write_one;
use crate::workload::writes::versions;

/// The number of idle partitions that are written to, one at a time.
const FIRST_WRITES: usize = 100;
/// The time limit for all of those writes together.
const FIRST_WRITES_LIMIT: Duration = Duration::from_secs(60);
/// The pause before a measurement, which lets earlier activity finish.
pub const SETTLE: Duration = Duration::from_secs(5);
/// How long to wait for the Raft groups to form, which is not idle cost.
const FORM_LIMIT: Duration = Duration::from_secs(60);
/// How long an idle node is profiled.
const PROFILED: Duration = Duration::from_secs(5);
/// The number of partitions in the baseline cluster for memory.
pub const FEW_PARTITIONS: u64 = 4;

#[derive(Debug)]
pub struct IdlePartitionResults {
    pub partitions: u64,
    /// The highest CPU use of a node, as a fraction of a core.
    pub core: f64,
    /// The resident bytes of a node, and of a node in the baseline cluster. Neither has rows.
    pub bytes: (u64, u64),
    /// The number of partitions in the baseline cluster.
    pub few: u64,
    /// The p99 latency of the first write to an idle partition.
    pub first_write_p99: Duration,
    /// The time until every partition accepted a write after a node was killed, or [`WRITABLE_LIMIT`] on timeout.
    pub writable: Duration,
    /// The CPU profile of an idle node.
    pub profile: Vec<String>,
}

pub async fn measure(plan: Plan, cores: &Cores) -> anyhow::Result<IdlePartitionResults> {
    let (partitions, time) = plan.idle_partitions();
    let rows = (shape(), plan.small_rows());
    let few = Dataset::with_empty(FixtureOptions::new(FEW_PARTITIONS), cores, rows, async |fixture, _| {
        tokio::time::sleep(SETTLE).await;
        resident_bytes(fixture.cluster.process_id(node_a(fixture)?)?)
    })
    .await?;
    // Do not require a healthy cluster. If this many Raft groups fail to form, the results should show it.
    Dataset::with_empty(FixtureOptions::new(partitions), cores, rows, async |fixture, dataset| {
        let _measured_anyway = wait_until_healthy(fixture, FORM_LIMIT).await;
        dataset.wait_until_idle(fixture).await?;
        tokio::time::sleep(SETTLE).await;
        let node = node_a(fixture)?;
        let processes = fixture.processes()?;
        let cpu_of = || processes.iter().map(|id| usage::cpu_time(*id)).collect::<anyhow::Result<Vec<_>>>();
        let before = cpu_of()?;
        tokio::time::sleep(time).await;
        let after = cpu_of()?;
        let bytes = (resident_bytes(fixture.cluster.process_id(node)?)?, few);
        let profile = plan.profile(profile(fixture.cluster.process_id(node)?, PROFILED)).await;
        let most = after.iter().zip(&before).map(|(after, before)| *after - *before).max().unwrap_or_default();
        let mut first = histogram();
        let versions = versions();
        let writing = Instant::now();
        for (_, ids) in dataset.by_partition.parts().iter().take(FIRST_WRITES) {
            if writing.elapsed() > FIRST_WRITES_LIMIT {
                break;
            }
            let start = Instant::now();
            let version = versions.fetch_add(1, std::sync::atomic::Ordering::Relaxed) as i64;
            let write = write_one(&dataset.clients[0], &dataset.by_partition, dataset.shape, ids[0].into(), version);
            // A failed write counts with the time that it took to fail.
            let _not_taken = write.await;
            first.saturating_record(start.elapsed().as_nanos() as u64);
        }
        tokio::time::sleep(SETTLE).await;
        let lost = Instant::now();
        fixture.cluster.kill(&[node]).await?;
        let client = &dataset.clients[1 % ZONES.len()];
        let writable = all_writable(client, &dataset.by_partition, dataset, &versions, lost).await;
        Ok(IdlePartitionResults {
            partitions,
            core: most.as_secs_f64() / time.as_secs_f64(),
            bytes,
            few: FEW_PARTITIONS,
            profile,
            first_write_p99: Duration::from_nanos(first.value_at_quantile(0.99)),
            writable: writable.unwrap_or(WRITABLE_LIMIT),
        })
    })
    .await
}
