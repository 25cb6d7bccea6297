//! `stoa-bench cluster`: reads or writes through the public client, on a local cluster with one node process in each of
//! three zones.
//!
//! 1. The nodes start on the first core.
//! 2. The rows are loaded through the client.
//! 3. The load generator runs on the second core, and the medians of its repetitions are printed.
//!
//! An open loop (`--rate`) measures latency from each request's scheduled send time. A closed loop (`--closed`)
//! measures the peak rate.

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use serde_json::{Value, json};
use stoa_client::{Hedging, ReadOptions};
use stoa_env::ClientProtocol;
use stoa_runtime::local_cluster::ZONES;

use crate::data::rows::Zipf;
use crate::harness::fixture::{BenchClient, Fixture, FixtureOptions, default_partitions};
use crate::harness::health::CommitIndexes;
use crate::host::machine::{self, Cores};
use crate::host::process::interruptible;
use crate::loadgen::measure::{CpuUsage, Measurement, Repetitions, closed, micros, open};
use crate::loadgen::{Schedule, closed_loop_drained};
use crate::workload::dataset::{Dataset, parse_time};
use crate::workload::writes::{Ledger, OPTIONS, Writes};
use crate::workload::{Keys, Reads, RoundRobin, Workload};

/// Measures reads from a cluster of local processes.
#[derive(Debug, Args)]
pub struct ClusterBench {
    /// What a request reads.
    #[arg(long, value_enum, default_value = "vectors")]
    workload: Workload,
    /// Number of rows in the feature group.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(2..=100_000_000))]
    rows: u64,
    /// Rows per request for the `batch` workload.
    #[arg(long, default_value_t = 250, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    batch: u16,
    /// Requests per second (open loop).
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    rate: u32,
    /// Use a closed loop with this many concurrent callers instead.
    #[arg(long, conflicts_with = "rate", value_parser = clap::value_parser!(u16).range(1..=4_096))]
    closed: Option<u16>,
    /// Write batches of this many random keys in a closed loop instead. Server results then cover all three nodes.
    #[arg(long, requires = "closed", value_parser = clap::value_parser!(u16).range(1..=4_000))]
    write: Option<u16>,
    /// Seconds to measure each repetition. Warm-up adds 20%.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    seconds: u64,
    /// Number of repetitions. Reports the median and the spread.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=100))]
    repetitions: u16,
    /// Zipf exponent of the key distribution, between 0 and 1 exclusive. Default: uniform.
    #[arg(long, value_parser = parse_theta)]
    zipf: Option<f64>,
    /// Request deadline in milliseconds. Later responses count as failures.
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(1..=60_000))]
    deadline_ms: u64,
    /// Emulated one-way latency between zones. 0us disables it.
    #[arg(long, default_value = "0.5ms", value_parser = parse_time)]
    one_way: Duration,
    /// Maximum deviation from the one-way latency.
    #[arg(long, default_value = "0.05ms", value_parser = parse_time)]
    jitter: Duration,
    /// The zone of the client; nodes are in a, b and c.
    #[arg(long, default_value = "a")]
    zone: String,
    /// Add ten on-demand features to each read. Not for the `embeddings` workload.
    #[arg(long, conflicts_with = "write")]
    expressions: bool,
    /// Disable hedged reads.
    #[arg(long)]
    no_hedging: bool,
    /// Transport for reads: tcp, quic, or either.
    #[arg(long, default_value = "either", value_parser = parse_over)]
    over: ClientProtocol,
    /// Number of clients, used round-robin. Each has its own connections.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=3_000))]
    clients: u16,
    /// Number of partitions.
    #[arg(long, default_value_t = default_partitions(), value_parser = clap::value_parser!(u64).range(1..=256))]
    partitions: u64,
    /// Print one JSON object instead of a table.
    #[arg(long)]
    json: bool,
}

fn parse_over(text: &str) -> Result<ClientProtocol, &'static str> {
    let is_meant = |over: &ClientProtocol| format!("{over:?}").eq_ignore_ascii_case(text);
    [ClientProtocol::Tcp, ClientProtocol::Quic, ClientProtocol::Either]
        .into_iter()
        .find(is_meant)
        .ok_or("it may be tcp, quic or either")
}

fn parse_theta(text: &str) -> Result<f64, String> {
    let theta: f64 = text.parse().map_err(|error| format!("{error}"))?;
    if theta > 0.0 && theta < 1.0 { Ok(theta) } else { Err("it must be above 0 and below 1".to_owned()) }
}

impl ClusterBench {
    /// Prints the results. Exit status 1 if they are void.
    pub fn run(&self) -> anyhow::Result<ExitCode> {
        anyhow::ensure!(
            self.jitter <= self.one_way,
            "--jitter {:?} is more than --one-way {:?}",
            self.jitter,
            self.one_way
        );
        anyhow::ensure!(ZONES.contains(&self.zone.as_str()), "--zone {} is none of {ZONES:?}", self.zone);
        let cores = Cores::of_this_process()?;
        // A single thread keeps all of the generator's work on the core that it is pinned to.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (repetitions, writes) = runtime.block_on(interruptible(self.measure(&cores)))?;
        let mut report = self.report(&repetitions, &cores);
        report["writes"] = writes;
        match self.json {
            true => println!("{report:#}"),
            false => print_table(&report),
        }
        Ok(if report["void"].is_null() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }

    /// The second value has the metrics that apply only to writes.
    async fn measure(&self, cores: &Cores) -> anyhow::Result<(Repetitions, Value)> {
        let options = FixtureOptions::new(self.partitions).with_zone_latency(self.one_way, self.jitter);
        let shape = self.workload.shape(usize::from(self.batch));
        Dataset::with(options, cores, (shape, self.rows), async |fixture, dataset| {
            let zone = ZONES.iter().position(|zone| *zone == self.zone).expect("it was looked for");
            let keys = match self.zipf {
                Some(theta) => Keys::Zipf(Zipf::new(self.rows, theta)),
                None => Keys::Uniform(self.rows),
            };
            let hedging = if self.no_hedging { Hedging::Off } else { Hedging::On };
            let deadline = Duration::from_millis(self.deadline_ms);
            let options = ReadOptions { deadline, hedging, ..ReadOptions::default() };
            fixture.over = self.over;
            let (mut clients, mut reads) = (Vec::new(), Vec::new());
            for _ in 0..self.clients {
                clients.push(fixture.client(&self.zone).await?);
            }
            if let Some(batch) = self.write {
                return self.write(fixture, &clients, Ledger::new(dataset, keys, batch.into())).await;
            }
            for client in clients {
                let plain = Reads::new(&client, dataset.shape, keys, options.clone()).await?;
                reads.push(if self.expressions { plain.with_expressions(&client).await? } else { plain });
            }
            let reads = Arc::new(RoundRobin(reads));
            let server = fixture.cluster.process_id(fixture.node_in(ZONES[zone])?)?;
            let measured = Duration::from_secs(self.seconds);
            let mut all = Vec::new();
            for _ in 0..self.repetitions {
                all.push(match self.closed {
                    Some(callers) => closed(reads.clone(), usize::from(callers), measured, &[server]).await?,
                    None => {
                        let schedule = Schedule { rate: self.rate, warm_up: measured / 5, measured };
                        open(reads.clone(), schedule, &[server]).await?
                    }
                });
            }
            Ok((Repetitions(all), Value::Null))
        })
        .await
    }

    async fn write(
        &self,
        fixture: &Fixture,
        clients: &[BenchClient],
        ledger: Ledger,
    ) -> anyhow::Result<(Repetitions, Value)> {
        let (batch, callers) = self.write.zip(self.closed).expect("--write requires --closed");
        let (writes, nodes) = (Writes::new(clients, ledger, OPTIONS).await?, fixture.processes()?);
        let (time, mut all) = (Duration::from_secs(self.seconds), Repetitions::default());
        let warm_up = closed_loop_drained(writes.clone(), callers.into(), time / 5).await;
        anyhow::ensure!(warm_up.wrong == 0, "{}", warm_up.void.unwrap_or_default());
        let indexes = CommitIndexes::read(fixture, &clients[0]).await?;
        for _ in 0..self.repetitions {
            let before = CpuUsage::now(&nodes)?;
            all.0.push(Measurement::new(
                closed_loop_drained(writes.clone(), callers.into(), time).await,
                before,
                &nodes,
            )?);
        }
        let entries = CommitIndexes::read(fixture, &clients[0]).await?.entries_since(&indexes);
        let acknowledged: u64 = all.0.iter().map(|one| one.summary.answered).sum();
        let figures = json!({
            "rows_per_s": all.median(|one| one.summary.rate) * f64::from(batch),
            "server_us_per_row": all.median(Measurement::server_us) / f64::from(batch),
            "raft_entries_per_write": entries as f64 / acknowledged as f64,
            "verified_rows": writes.ledger.verify(&clients[0]).await?,
        });
        Ok((all, figures))
    }

    fn report(&self, all: &Repetitions, cores: &Cores) -> Value {
        let figure = |of: fn(&Measurement) -> f64| {
            let (median, spread) = all.figure(of);
            json!({"median": median, "spread": spread})
        };
        let sum = |of: fn(&Measurement) -> u64| all.0.iter().map(of).sum::<u64>();
        let latencies = json!({
            "p50": figure(|m| micros(m.summary.p50)),
            "p99": figure(|m| micros(m.summary.p99)),
            "p999": figure(|m| micros(m.summary.p999)),
            "max": figure(|m| micros(m.summary.max)),
        });
        json!({
            "machine": machine::describe(cores),
            "options": {
                "workload": format!("{:?}", self.workload).to_lowercase(), "rows": self.rows, "batch": self.batch,
                "rate": self.closed.is_none().then_some(self.rate), "closed": self.closed, "seconds": self.seconds,
                "repetitions": self.repetitions, "zipf": self.zipf, "deadline_ms": self.deadline_ms,
                "expressions": self.expressions,
                "partitions": self.partitions, "one_way_us": self.one_way.as_micros() as u64,
                "jitter_us": self.jitter.as_micros() as u64, "zone": self.zone, "hedging": !self.no_hedging,
                "over": format!("{:?}", self.over).to_lowercase(), "clients": self.clients, "write": self.write, "optimised": !cfg!(debug_assertions),
            },
            "requests_per_s": figure(|m| m.summary.rate),
            "server_us_per_request": figure(Measurement::server_us),
            "server_share_of_core": figure(|m| m.server),
            "client_share_of_core": figure(|m| m.client),
            // A closed loop sends nothing while it waits, so its latencies would be misleading.
            "latency_us": if self.closed.is_none() { latencies } else { Value::Null },
            "answered": sum(|m| m.summary.answered),
            "checked": sum(|m| m.summary.checked),
            "failed": sum(|m| m.summary.failed),
            "dropped": sum(|m| m.summary.dropped),
            "wrong": sum(|m| m.summary.wrong),
            "first_failure": all.0.iter().find_map(|m| m.summary.first_failure.clone()),
            "void": all.0.iter().find_map(|m| m.summary.void.clone()),
        })
    }
}

fn print_table(report: &Value) {
    println!("machine  {}", report["machine"]);
    println!("options  {}", report["options"]);
    println!("{:<16} {:>12} {:>8}", "figure", "median", "spread");
    let line = |name: &str, of: &Value| {
        if let (Some(median), Some(spread)) = (of["median"].as_f64(), of["spread"].as_f64()) {
            println!("{name:<16} {median:>12.1} {:>6.1} %", spread * 100.0);
        }
    };
    line("requests/s", &report["requests_per_s"]);
    line("server us/req", &report["server_us_per_request"]);
    for (name, share) in [("server core %", "server_share_of_core"), ("client core %", "client_share_of_core")] {
        let of = &report[share];
        line(name, &json!({"median": of["median"].as_f64().map(|share| share * 100.0), "spread": of["spread"]}));
    }
    for (name, figure) in ["p50", "p99", "p999", "max"].map(|name| (name, &report["latency_us"][name])) {
        line(&format!("{name} us"), figure);
    }
    for (name, value) in report["writes"].as_object().into_iter().flatten() {
        println!("{name:<22} {:>6.2}", value.as_f64().unwrap_or(f64::NAN));
    }
    for count in ["answered", "checked", "failed", "dropped", "wrong"] {
        println!("{count:<16} {:>12}", report[count]);
    }
    for (name, why) in [("first failure", &report["first_failure"]), ("VOID", &report["void"])] {
        if let Some(why) = why.as_str() {
            println!("{name}: {why}");
        }
    }
}
