//! `stoa-bench rebuild`: read latency while the node in zone a is rebuilt from an empty disk.
//!
//! One client reads in that zone and one in zone b, whose node sends snapshots. The rebuild is timed from the node's first
//! new replica until it serves all rows: including the idle grace period before it would flatter the percentiles.

#![allow(clippy::disallowed_methods)] // measures real time

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use clap::Args;
use stoa_protocol::message::ReplicaStatus;
use stoa_protocol::{NodeId, ROOT_PARTITION};

use crate::fixture::{Fixture, FixtureOptions};
use crate::health::{Behind, wait_until};
use crate::machine::{self, Cores, Place};
use crate::phases::{PHASE_LIMIT, Phases, read_options};
use crate::process::interruptible;
use crate::scene::Scene;
use crate::workload::{Keys, Shape};

const SHAPE: Shape = Shape { rows: 100, floats: 8, array: false };
/// The target for p99 during the rebuild, relative to p99 before it.
const RATIO_MAX: f64 = 3.0;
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
    /// Reads of 100 rows per second, for each of the two clients.
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    rate: u32,
    /// Seconds to measure before and after the rebuild.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    seconds: u64,
    /// Number of partitions.
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u64).range(1..=256))]
    partitions: u64,
    /// Let the nodes use all cores, as during the load. By default all three share one.
    #[arg(long)]
    all_cores: bool,
}

impl RebuildBench {
    /// Prints the results. Exit status 1 if a read fails or a target is missed.
    pub fn run(&self) -> anyhow::Result<ExitCode> {
        let cores = Cores::of_this_process()?;
        println!("machine  {}\noptions  {self:?}", machine::describe(&cores));
        let limit = self.transfer_mib_per_s.map(|mib| format!(", transfer_mib_per_s: {mib}")).unwrap_or_default();
        let config = format!("placement: {{split_by_size: false{limit}}}\n");
        let options = FixtureOptions { config, ..FixtureOptions::new(self.partitions) };
        let measured = Scene::with(options, &cores, (SHAPE, self.rows), async |fixture, scene| {
            self.measure(fixture, scene, &cores).await
        });
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let is_met = runtime.block_on(interruptible(measured))?;
        let verdict = if is_met { "met" } else { "MISSED" };
        println!("target (p99 ratio <= {RATIO_MAX}, rebuild rate >= load rate, no failed read): {verdict}");
        Ok(if is_met { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }

    async fn measure(&self, fixture: &mut Fixture, scene: &Scene, cores: &Cores) -> anyhow::Result<bool> {
        let place = if self.all_cores { Place::All } else { Place::First };
        let pin = |fixture: &Fixture| fixture.processes()?.into_iter().try_for_each(|id| cores.place(id, place));
        let reads = |zone| scene.reads(zone, Keys::Uniform(self.rows), read_options());
        let clients = [("rebuilt zone", reads(0).await?), ("other zone", reads(1).await?)];
        let idle = Duration::from_secs(self.seconds);
        pin(fixture)?;
        let mut phases = Phases::start(clients, self.rate, idle).await;

        let node = fixture.node_in("a")?;
        fixture.cluster.kill(&[node]).await?;
        std::fs::remove_dir_all(fixture.cluster.data_dir(node))?;
        fixture.start_node(node)?;
        let started = until(scene, node, START_LIMIT, |replicas| !replicas.is_empty());
        phases.during("waiting", started).await.context("the rebuild did not start")?;
        pin(fixture)?;
        let start = Instant::now();
        let rebuilt = until(scene, node, PHASE_LIMIT, |replicas| {
            replicas.iter().filter(|of| of.trouble.is_empty()).map(|of| of.rows).sum::<u64>() >= self.rows
        });
        phases.during("during", rebuilt).await.context("the rebuild did not finish")?;
        let seconds = start.elapsed().as_secs_f64();
        phases.during("after", tokio::time::sleep(idle)).await;
        wait_until(fixture, Behind::Nothing, START_LIMIT).await?;

        phases.print();
        let (rate, load_rate) = (self.rows as f64 / seconds, scene.load_rate());
        println!("load     {load_rate:.0} rows/s ({:.1} s)", scene.load_time.as_secs_f64());
        println!("rebuild  {rate:.0} rows/s ({seconds:.1} s), {:.2} x the load rate", rate / load_rate);
        Ok(phases.failed() == 0 && phases.ratio("during") <= RATIO_MAX && rate >= load_rate)
    }
}

/// Waits for a condition on the data replicas of a node.
async fn until(
    scene: &Scene,
    node: u64,
    limit: Duration,
    holds: impl Fn(&[ReplicaStatus]) -> bool,
) -> anyhow::Result<()> {
    let start = Instant::now();
    while start.elapsed() < limit {
        tokio::time::sleep(POLL).await;
        if let Ok(mut status) = scene.clients[2].status(NodeId(node), CALL_LIMIT).await {
            status.replicas.retain(|replica| replica.partition != ROOT_PARTITION);
            if holds(&status.replicas) {
                return Ok(());
            }
        }
    }
    bail!("timed out after {limit:?}")
}
