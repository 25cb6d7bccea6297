//! `stoa-bench fanout`: the cost of a 100-row read as the nodes per zone increase.
//!
//! The nodes in the reader's zone share one core, so the results show the cost of fan-out and not the capacity it adds.

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, value_parser};
use serde_json::json;
use stoa_client::{Hedging, ReadOptions};
use stoa_runtime::config::BootstrapConfig;
use stoa_runtime::local_cluster::ZONES;

use crate::harness::fixture::{Fixture, FixtureOptions};
use crate::host::machine::{self, Cores, Place};
use crate::host::process::{interruptible, log_progress, print_line};
use crate::loadgen::Schedule;
use crate::loadgen::measure::{closed, open};
use crate::report::model::{Report, Run};
use crate::report::tables::runs_table;
use crate::scenarios::workloads::{CALLERS, peak_and_latency};
use crate::workload::dataset::Dataset;
use crate::workload::phases::read_options;
use crate::workload::{Keys, Workload};

const NODES: [u16; 3] = [1, 3, 10];
const RATE: u32 = 500;

/// Options of `stoa-bench fanout`.
#[derive(Debug, Args)]
pub struct FanoutBench {
    /// Nodes per zone of each cluster.
    #[arg(long, value_delimiter = ',', default_values_t = NODES, value_parser = value_parser!(u16).range(1..=32))]
    nodes: Vec<u16>,
    /// Number of rows, each with 48 features.
    #[arg(long, default_value_t = 1_000_000, value_parser = value_parser!(u64).range(5_000..=50_000_000))]
    rows: u64,
    /// Reads per second while latency is measured.
    #[arg(long, default_value_t = RATE, value_parser = value_parser!(u32).range(1..=100_000))]
    rate: u32,
    /// Seconds to measure peak throughput, and then latency.
    #[arg(long, default_value_t = 4, value_parser = value_parser!(u64).range(1..=3_600))]
    seconds: u64,
    /// Write the results to this JSON file.
    #[arg(long)]
    json: Option<PathBuf>,
}

impl FanoutBench {
    pub fn new(rows: u64, time: Duration) -> Self {
        Self { nodes: NODES.into(), rows, rate: RATE, seconds: time.as_secs().max(1), json: None }
    }

    /// Prints the results. Exit status 1 if one is void.
    pub fn run(&self) -> anyhow::Result<ExitCode> {
        let cores = Cores::of_this_process()?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let report = Report {
            run: "fanout".to_owned(),
            machine: machine::describe(&cores),
            options: json!({"rows": self.rows, "seconds": self.seconds, "optimised": !cfg!(debug_assertions)}),
            day: machine::today(),
            runs: runtime.block_on(interruptible(async { Ok(self.measure(&cores).await) }))?,
            ..Report::default()
        };
        print_line(&runs_table(&report).terminal());
        self.json.iter().try_for_each(|file| report.save(file))?;
        Ok(if report.runs.iter().any(|run| run.void.is_some()) { ExitCode::FAILURE } else { ExitCode::SUCCESS })
    }

    /// One result per cluster, which is void if the measurement failed.
    pub async fn measure(&self, cores: &Cores) -> Vec<Run> {
        let mut runs = Vec::new();
        for &nodes in &self.nodes {
            let partitions = BootstrapConfig::for_nodes(ZONES.len() * usize::from(nodes)).partitions as u64;
            let name = format!("fan-out, {nodes} per zone, {partitions} partitions, latency at {}/s", self.rate);
            log_progress(&name);
            let config = "partitions: {split: false}\n".to_owned();
            let options = FixtureOptions { nodes_per_zone: nodes.into(), config, ..FixtureOptions::new(partitions) };
            let read = async |fixture: &mut Fixture, dataset: &Dataset| self.read(&name, fixture, dataset, cores).await;
            let run = Dataset::with(options, cores, (Workload::Vectors.shape(0), self.rows), read).await;
            runs.push(run.unwrap_or_else(|error| Run { void: Some(format!("{error:#}")), ..Run::named(&name) }));
        }
        runs
    }

    async fn read(&self, name: &str, fixture: &Fixture, dataset: &Dataset, cores: &Cores) -> anyhow::Result<Run> {
        let mut serving = Vec::new();
        for node in fixture.cluster.nodes() {
            let process = fixture.cluster.process_id(node)?;
            match fixture.zone_index(node)? {
                0 => serving.push(process),
                _ => cores.place(process, Place::Second)?,
            }
        }
        // Hedged requests would go to nodes whose CPU time is not counted.
        let options = ReadOptions { hedging: Hedging::Off, ..read_options() };
        let reads = Arc::new(dataset.reads(0, Keys::Uniform(self.rows), options).await?.decoded());
        let time = Duration::from_secs(self.seconds);
        let peak = closed(reads.clone(), CALLERS, time, &serving).await?;
        let schedule = Schedule { rate: self.rate, warm_up: Duration::ZERO, measured: time };
        let paced = open(reads.clone(), schedule, &serving).await?;
        let more = [
            ("requests_per_read", reads.requests_per_read()),
            ("client_us_per_read", peak.client_us()),
            ("node_us_per_read", peak.server_us()),
            ("node_us_per_read_at_fixed_rate", paced.server_us()),
        ];
        let more = more.into_iter().filter(|(_, value)| value.is_finite()).map(|(name, value)| (name.into(), value));
        Ok(Run { more: more.collect(), ..peak_and_latency(name, &peak.summary, &paced.summary, dataset.shape.rows) })
    }
}
