//! Starts a cluster and loads rows into it, which is the setup of most benchmarks.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use stoa_client::ReadOptions;
use stoa_runtime::local_cluster::ZONES;

use crate::data::rows::RandomIds;
use crate::harness::fixture::{BenchClient, BenchTransport, Fixture, FixtureOptions};
use crate::harness::health::{Lag, wait_until};
use crate::host::machine::{Cores, Place};
use crate::host::usage;
use crate::workload::preload::{RowsByPartition, load};
use crate::workload::writes::versions;
use crate::workload::{Keys, Reads, Shape, VERSION};

/// The timeout for all zones to have the loaded rows.
const SETTLE_LIMIT: Duration = Duration::from_secs(60);
/// The number of rows that are verified in each zone after the load.
const VERIFIED_ROWS: usize = 1_000;
/// After writes, CPU use is sampled up to this many times, until it falls below `IDLE_CORE_SHARE`.
// An unoptimized node may never get that idle, and its results are void anyway.
const IDLE_SAMPLES_MAX: usize = if cfg!(debug_assertions) { 2 } else { 40 };
const IDLE_SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_CORE_SHARE: f64 = 0.1;
/// The deadline of reads that are not measured.
const READ_DEADLINE: Duration = Duration::from_secs(10);

/// The rows of a benchmark in a running cluster, with clients to access them.
pub struct Dataset {
    pub shape: Shape,
    /// The number of rows.
    pub rows: u64,
    pub by_partition: Arc<RowsByPartition>,
    /// A client in each zone, in the order of [`ZONES`].
    pub clients: Vec<BenchClient>,
    /// The version of the next write.
    pub versions: Arc<AtomicU64>,
    /// The duration of the initial load.
    pub load_time: Duration,
}

impl Dataset {
    /// Starts a cluster, loads the rows, waits until it is healthy and idle, and runs `measure`. The nodes use all
    /// cores during the load.
    pub async fn with<R>(
        options: FixtureOptions,
        cores: &Cores,
        (shape, rows): (Shape, u64),
        measure: impl AsyncFnOnce(&mut Fixture, &Dataset) -> anyhow::Result<R>,
    ) -> anyhow::Result<R> {
        let measure = async |fixture: &mut Fixture| {
            let mut dataset = Self::open(fixture, shape, rows).await?;
            dataset.load(fixture, cores).await?;
            wait_until(fixture, Lag::Zero, SETTLE_LIMIT).await.context("after the load")?;
            dataset.wait_until_idle(fixture).await?;
            dataset.settle().await?;
            measure(fixture, &dataset).await
        };
        Fixture::with(options, cores, measure).await
    }

    /// Like [`Self::with`], but loads no rows and does not wait for a healthy cluster.
    pub async fn with_empty<R>(
        options: FixtureOptions,
        cores: &Cores,
        (shape, rows): (Shape, u64),
        measure: impl AsyncFnOnce(&mut Fixture, &Dataset) -> anyhow::Result<R>,
    ) -> anyhow::Result<R> {
        let measure = async |fixture: &mut Fixture| {
            let dataset = Self::open(fixture, shape, rows).await?;
            measure(fixture, &dataset).await
        };
        Fixture::with(options, cores, measure).await
    }

    /// Waits, for a limited time, until the nodes have finished the background work of earlier writes, such as
    /// snapshots.
    pub async fn wait_until_idle(&self, fixture: &Fixture) -> anyhow::Result<()> {
        wait_for_idle(&fixture.processes()?).await
    }

    /// Connects the clients and applies the definitions.
    async fn open(fixture: &Fixture, shape: Shape, rows: u64) -> anyhow::Result<Self> {
        let mut clients = Vec::new();
        for zone in ZONES {
            clients.push(fixture.client(zone).await?);
        }
        shape.define(&clients[0]).await?;
        let by_partition = Arc::new(RowsByPartition::of(&clients[0], rows).await?);
        Ok(Self { shape, rows, by_partition, clients, versions: versions(), load_time: Duration::ZERO })
    }

    #[allow(clippy::disallowed_methods)] // benchmarks use the real clock
    async fn load(&mut self, fixture: &Fixture, cores: &Cores) -> anyhow::Result<()> {
        let nodes = fixture.processes()?;
        nodes.iter().try_for_each(|node| cores.place(*node, Place::All))?;
        let start = Instant::now();
        load(&self.clients[0], self.shape, self.by_partition.batches(self.shape), VERSION).await?;
        self.load_time = start.elapsed();
        nodes.iter().try_for_each(|node| cores.place(*node, Place::First))
    }

    /// Reads through the client of the zone with this index.
    pub async fn reads(&self, zone: usize, keys: Keys, options: ReadOptions) -> anyhow::Result<Reads<BenchTransport>> {
        Reads::new(&self.clients[zone], self.shape, keys, options).await
    }

    /// Waits until a sample of the rows can be read in every zone, from its own replicas or those of another zone.
    #[allow(clippy::disallowed_methods)] // benchmarks use the real clock
    async fn settle(&self) -> anyhow::Result<()> {
        let start = Instant::now();
        let options = ReadOptions { deadline: READ_DEADLINE, ..ReadOptions::default() };
        let ids: Vec<u64> = RandomIds::new(11, self.rows).take(VERIFIED_ROWS).collect();
        for (zone, name) in ZONES.iter().enumerate() {
            let reads = self.reads(zone, Keys::Uniform(self.rows), options.clone()).await?;
            loop {
                let answer = reads.get(&ids).await.map_err(|error| anyhow::anyhow!("{error}"))?;
                match self.shape.compare(&ids, &answer) {
                    Ok(()) => break,
                    Err(what) => ensure!(start.elapsed() < SETTLE_LIMIT, "zone {name} has not all rows: {what}"),
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
        Ok(())
    }

    /// Rows per second of the initial load.
    pub fn load_rate(&self) -> f64 {
        self.rows as f64 / self.load_time.as_secs_f64()
    }
}

/// Waits, for a limited time, until these processes are nearly idle.
pub async fn wait_for_idle(nodes: &[u32]) -> anyhow::Result<()> {
    wait_for_idle_sampled(nodes, IDLE_SAMPLE_INTERVAL).await
}

/// Like [`wait_for_idle`], with a custom sampling interval.
pub async fn wait_for_idle_sampled(nodes: &[u32], interval: Duration) -> anyhow::Result<()> {
    // A larger cluster uses more CPU when idle.
    let share = IDLE_CORE_SHARE * nodes.len().div_ceil(ZONES.len()).isqrt() as f64;
    let all = || nodes.iter().map(|node| usage::cpu_time(*node)).sum::<anyhow::Result<Duration>>();
    for _ in 0..IDLE_SAMPLES_MAX {
        let before = all()?;
        tokio::time::sleep(interval).await;
        if all()? - before <= interval.mul_f64(share) {
            break;
        }
    }
    Ok(())
}

/// Parses times such as `500us` or `0.5ms`.
pub fn parse_time(text: &str) -> Result<Duration, String> {
    let units = [("us", 1e-6), ("ms", 1e-3), ("s", 1.0)];
    let split = units.iter().find_map(|(unit, s)| Some((text.strip_suffix(unit)?, s)));
    let parsed = split.context("no unit").and_then(|(number, s)| Ok(number.trim().parse::<f64>()? * s));
    match parsed {
        Ok(seconds) if (0.0..60.0).contains(&seconds) => Ok(Duration::from_secs_f64(seconds)),
        _ => Err(format!("{text:?} is no time below a minute; write it as 500us, 0.5ms or 1s")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_need_a_unit_and_the_error_shows_examples() {
        assert_eq!(parse_time("500us"), Ok(Duration::from_micros(500)));
        assert_eq!(parse_time("0.5ms"), Ok(Duration::from_micros(500)));
        assert_eq!(parse_time("1s"), Ok(Duration::from_secs(1)));
        for bad in ["5", "ms", "-1ms", "99s", "NaNs"] {
            assert!(parse_time(bad).is_err_and(|why| why.contains("write it as")), "{bad}");
        }
    }
}
