//! `stoa-bench rebuild`: read latency while the node in zone a is rebuilt from an empty disk.
//!
//! One client reads in that zone and one in zone b, whose node sends snapshots. The rebuild is timed from the node's first
//! new replica until it serves all rows: including the idle grace period before it would flatter the percentiles.
//! With `--alone`, only the node in zone b is read, and it is [isolated](crate::workload::isolation).

#![allow(clippy::disallowed_methods)] // measures real time

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use clap::Args;
use stoa_protocol::message::ReplicaStatus;
use stoa_protocol::{METADATA_PARTITION, NodeId};

use crate::harness::fixture::{Fixture, FixtureOptions, default_partitions};
use crate::harness::health::{Lag, leaders, wait_until};
use crate::host::machine::{self, Cores, Place};
use crate::host::process::interruptible;
use crate::report::targets::{Target, print_targets};
use crate::workload::dataset::Dataset;
use crate::workload::isolation::{Isolation, isolate, reads_of};
use crate::workload::phases::{PHASE_LIMIT, Phases, read_options};
use crate::workload::{Keys, Shape};

const SHAPE: Shape = Shape { rows: 100, floats: 8, array: false };
/// The target for p99 during the rebuild, relative to p99 before it.
const RATIO_MAX: f64 = 3.0;
const ISOLATED_RATIO_MAX: f64 = 2.0;
const START_LIMIT: Duration = Duration::from_secs(60);
const CALL_LIMIT: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(200);

/// Measures reads during a rebuild.
#[derive(Debug, Args)]
pub struct RebuildBench {
    /// Number of rows, each with 8 features.
    #[arg(long, default_value_t = 10_000_000, value_parser = clap::value_parser!(u64).range(1_000..=100_000_000))]
    rows: u64,
    /// The nodes' `placement.transfer_mib_per_s`. Default: the server's default.
    #[arg(long)]
    transfer_mib_per_s: Option<u64>,
    /// Reads of 100 rows per second, for each client. With --alone, the default is 1,000.
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    #[arg(default_value_if("alone", "true", "1000"))]
    rate: u32,
    /// Seconds to measure before and after the rebuild.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    seconds: u64,
    /// Number of partitions.
    #[arg(long, default_value_t = default_partitions(), value_parser = clap::value_parser!(u64).range(1..=256))]
    partitions: u64,
    /// Let the nodes use all cores, as during the load. By default all three share one.
    #[arg(long)]
    all_cores: bool,
    #[command(flatten)]
    isolation: Isolation,
}

impl RebuildBench {
    /// Prints the results. Exit status 1 if a read fails or a target is missed.
    pub fn run(&self) -> anyhow::Result<ExitCode> {
        let cores = Cores::of_this_process()?;
        println!("machine  {}\noptions  {self:?}", machine::describe(&cores));
        let limit = self.transfer_mib_per_s.map(|mib| format!(", transfer_mib_per_s: {mib}")).unwrap_or_default();
        let config = format!("placement: {{split_by_size: false{limit}}}\n");
        let options = FixtureOptions { config, ..self.isolation.cluster(self.partitions, &cores)? };
        let measured = Dataset::with(options, &cores, (SHAPE, self.rows), async |fixture, dataset| {
            self.measure(fixture, dataset, &cores).await
        });
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let is_met = runtime.block_on(interruptible(measured))?;
        Ok(if is_met { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }

    async fn measure(&self, fixture: &mut Fixture, dataset: &Dataset, cores: &Cores) -> anyhow::Result<bool> {
        let place = if self.all_cores { Place::All } else { Place::First };
        let source = fixture.node_in("b")?;
        let pin = |fixture: &Fixture| match self.isolation.alone {
            true => isolate(fixture, source, cores),
            false => fixture.processes()?.into_iter().try_for_each(|id| cores.place(id, place)),
        };
        let idle = Duration::from_secs(self.seconds);
        pin(fixture)?;
        let mut phases = if self.isolation.alone {
            let reads = reads_of(fixture, source, SHAPE, self.rows).await?;
            Phases::start_isolated(reads, fixture.cluster.process_id(source)?, self.rate, idle).await?
        } else {
            let reads = |zone| dataset.reads(zone, Keys::Uniform(self.rows), read_options());
            Phases::start([("rebuilt zone", reads(0).await?), ("other zone", reads(1).await?)], self.rate, idle).await
        };

        let node = fixture.node_in("a")?;
        fixture.cluster.kill(&[node]).await?;
        std::fs::remove_dir_all(fixture.cluster.data_dir(node))?;
        fixture.start_node(node)?;
        pin(fixture)?;
        let started = until(dataset, node, START_LIMIT, |replicas| !replicas.is_empty());
        phases.during("waiting", started).await.context("the rebuild did not start")?;
        pin(fixture)?;
        let start = Instant::now();
        let rebuilt = until(dataset, node, PHASE_LIMIT, |replicas| {
            replicas.iter().filter(|of| of.trouble.is_empty()).map(|of| of.rows).sum::<u64>() >= self.rows
        });
        let during = async { tokio::join!(rebuilt, leaders(fixture, &dataset.clients[2])) };
        let (rebuilt, leaders) = phases.during("during", during).await;
        rebuilt.context("the rebuild did not finish")?;
        let led = leaders.iter().filter(|(id, leader)| **id != METADATA_PARTITION && leader.0 == source).count();
        ensure!(led > 0 || !self.isolation.alone, "the isolated node led no partition, so it sent no snapshot");
        let seconds = start.elapsed().as_secs_f64();
        phases.during("after", tokio::time::sleep(idle)).await;
        wait_until(fixture, Lag::Zero, START_LIMIT).await?;

        phases.print();
        let (rate, load_rate) = (self.rows as f64 / seconds, dataset.load_rate());
        println!("load     {load_rate:.0} rows/s ({:.1} s)", dataset.load_time.as_secs_f64());
        println!("rebuild  {rate:.0} rows/s ({seconds:.1} s), {:.2} x the load rate", rate / load_rate);
        println!("source   zone b led {led} of {} partitions", self.partitions);
        let ratio_max = if self.isolation.alone { ISOLATED_RATIO_MAX } else { RATIO_MAX };
        Ok(print_targets(&[
            ("rebuild read p99 ratio", phases.ratio("during"), Target::AtMost(ratio_max)),
            ("rebuild rate / load rate", rate / load_rate, Target::AtLeast(1.0)),
            ("failed reads", phases.failed() as f64, Target::AtMost(0.0)),
        ]))
    }
}

/// Waits for a condition on the data replicas of a node.
async fn until(
    dataset: &Dataset,
    node: u64,
    limit: Duration,
    holds: impl Fn(&[ReplicaStatus]) -> bool,
) -> anyhow::Result<()> {
    let start = Instant::now();
    while start.elapsed() < limit {
        tokio::time::sleep(POLL).await;
        if let Ok(mut status) = dataset.clients[2].status(NodeId(node), CALL_LIMIT).await {
            status.replicas.retain(|replica| replica.partition != METADATA_PARTITION);
            if holds(&status.replicas) {
                return Ok(());
            }
        }
    }
    bail!("timed out after {limit:?}")
}
