//! `stoa-bench ingest`: a worker's CPU cost against two other consumers, its memory, and produce-to-readable latency.
//!
//! All processes share all cores, so the comparisons use the CPU time of each consumer process.

#![allow(clippy::disallowed_methods)] // measures real time

mod streams;

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{ExitCode, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use clap::{Args, value_parser};
use futures_util::FutureExt;
use stoa_client::{ReadOptions, Rows};
use stoa_env::{Clock, RealClock};
use stoa_protocol::about::FullName;
use stoa_protocol::catalog::Definition;
use stoa_protocol::source::{RecordFormat, SourceDefinition};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

use crate::harness::fixture::{BenchClient, Fixture, FixtureOptions};
use crate::host::machine::{self, Cores, Place};
use crate::host::process::{interruptible, log_progress, stoa_program};
use crate::host::usage;
use crate::report::targets::{Target, print_targets};
use crate::workload::{KEY, NAME, PROJECT, Shape};

const SHAPE: Shape = Shape { rows: 100, floats: 8, array: false };
const TOPIC: &str = "bench";
const PEERS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/ingest_peers.py");
const KAFKA: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/kafka.sh");
const WAIT_LIMIT: Duration = Duration::from_secs(60);
const STATUS_POLL: Duration = Duration::from_millis(50);
const READ_POLL: Duration = Duration::from_millis(2);
const PROBES_PER_READ: usize = 1_000;
/// The Python consumer is slow, and its cost per record does not depend on the number.
const PYTHON_RECORDS_MAX: u64 = 500_000;

/// Measures Kafka ingestion.
#[derive(Debug, Args)]
pub struct IngestBench {
    /// Records in the backlog, each with a new key and 8 features.
    #[arg(long, default_value_t = 2_000_000, value_parser = value_parser!(u64).range(100_000..=50_000_000))]
    records: u64,
    /// Instead, compare the peak rate into twelve aggregates with that into plain rows, over this many keys. The
    /// records' times cover a week and fill the windows.
    #[arg(long, value_name = "KEYS", value_parser = value_parser!(u64).range(1..))]
    aggregates: Option<u64>,
    /// Instead, take these measurements, separated by commas.
    #[arg(long, value_delimiter = ',')]
    streams: Vec<streams::Measurement>,
    /// Seconds to measure latency.
    #[arg(long, default_value_t = 20, value_parser = value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Records per second while measuring latency. Default: half of the peak rate.
    #[arg(long, value_parser = value_parser!(u64).range(1..))]
    rate: Option<u64>,
    /// A Python with the packages confluent-kafka and redis[hiredis].
    #[arg(long, default_value = "python3")]
    python: PathBuf,
    /// Path to the stoa binary, with stoa-ingest and examples/bare_consumer next to it. Default: next to this binary.
    #[arg(long)]
    program: Option<PathBuf>,
}

impl IngestBench {
    /// Prints the results. Exit status 1 if a target is missed.
    pub fn run(&self) -> anyhow::Result<ExitCode> {
        let cores = Cores::of_this_process()?;
        println!("machine  {}\noptions  {self:?}", machine::describe(&cores));
        let (dir, program) = (tempfile::tempdir()?, stoa_program(self.program.as_deref())?);
        let broker = Broker::start(dir.path())?;
        let run = Run { options: self, program, brokers: format!("127.0.0.1:{}", broker.ports[0]), dir: dir.path() };
        let config = "partitions: {split: false}\n".to_owned();
        let measure = Fixture::with(FixtureOptions { config, ..FixtureOptions::default() }, &cores, async |fixture| {
            let mut processes = fixture.processes()?.into_iter().chain([std::process::id()]);
            processes.try_for_each(|id| cores.place(id, Place::All))?;
            match self.aggregates {
                _ if !self.streams.is_empty() => run.measure_streams(fixture).await,
                Some(keys) => run.compare_aggregates(fixture, keys).await,
                None => run.measure(fixture).await,
            }
        });
        let is_met =
            tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(interruptible(measure))?;
        Ok(if is_met { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }
}

struct Run<'a> {
    options: &'a IngestBench,
    program: PathBuf,
    brokers: String,
    dir: &'a Path,
}

impl Run<'_> {
    async fn measure(&self, fixture: &Fixture) -> anyhow::Result<bool> {
        let (records, client) = (self.options.records, fixture.client("a").await?);
        SHAPE.define(&client).await?;
        let group = FullName { project: PROJECT.into(), name: NAME.into(), version: 1 };
        let source = SourceDefinition::new(NAME, TOPIC, RecordFormat::Json, group);
        client.apply(vec![Definition::Source(source)], WAIT_LIMIT).await?;
        log_progress("producing the backlog");
        ensure!(self.produce(0, records, 0)?.wait().await?.success(), "the producer failed");

        log_progress("bare consumer");
        let mut command = Command::new(self.program.with_file_name("examples").join("bare_consumer"));
        let bare = per_cpu_second(command.args([&self.brokers, TOPIC, &records.to_string()]), records).await?;
        log_progress("Python consumer into Redis");
        let python = self.python_into_redis(records.min(PYTHON_RECORDS_MAX)).await?;

        log_progress("stoa ingest");
        let worker = self.start_worker(fixture, &[])?;
        let id = worker.id().context("the worker has no process ID")?;
        let peak = records as f64 / catch_up(&client, NAME, records).await?.as_secs_f64();
        let stoa = records as f64 / usage::cpu_time(id)?.as_secs_f64();
        let peak_mib = usage::peak_bytes(id)? as f64 / f64::from(1 << 20);

        let rate = self.options.rate.unwrap_or(peak as u64 / 2);
        log_progress(&format!("latency at {rate} records/s"));
        let latencies = latencies_ms(&client, self.produce(records, rate * self.options.seconds, rate)?).await?;
        let quantile = |q: f64| latencies[((latencies.len() - 1) as f64 * q) as usize];

        println!("records per CPU second: worker {stoa:.0}, bare consumer {bare:.0}, Python into Redis {python:.0}");
        println!("peak     {peak:.0} records/s");
        let (p50, max, probes) = (quantile(0.5), quantile(1.0), latencies.len());
        println!("latency  at {rate} records/s: p50 {p50:.0} ms, max {max:.0} ms, {probes} probes");
        Ok(print_targets(&[
            ("worker / bare consumer", stoa / bare, Target::AtLeast(0.5)),
            ("worker / Python into Redis", stoa / python, Target::AtLeast(5.0)),
            ("produce-to-readable p99, ms", quantile(0.99), Target::AtMost(250.0)),
            ("worker peak MiB", peak_mib, Target::AtMost(256.0)),
        ]))
    }

    async fn compare_aggregates(&self, fixture: &Fixture, keys: u64) -> anyhow::Result<bool> {
        let (records, client) = (self.options.records, fixture.client("a").await?);
        SHAPE.define(&client).await?;
        let group = |definition| if let Definition::Group(group) = definition { Some(group) } else { None };
        let mut aggregated = client.definitions(&[]).await?.into_iter().find_map(group).context("no feature group")?;
        aggregated.version = 2;
        aggregated.ttl = crate::scenarios::aggregates::add_aggregates(&mut aggregated.features)?;
        client.apply(vec![Definition::Group(aggregated)], WAIT_LIMIT).await?;
        log_progress("producing the backlog");
        let mut command = Command::new(&self.options.python);
        command.args([PEERS, "events", &self.brokers, TOPIC, &records.to_string(), &keys.to_string()]);
        ensure!(spawn(&mut command)?.wait().await?.success(), "the producer failed");

        let mut rates = Vec::new();
        for (version, name) in [(1, "plain"), (2, "with_aggregates")] {
            log_progress(name);
            let group = FullName { project: PROJECT.into(), name: NAME.into(), version };
            client
                .apply(
                    vec![Definition::Source(SourceDefinition::new(name, TOPIC, RecordFormat::Json, group))],
                    WAIT_LIMIT,
                )
                .await?;
            let _worker = self.start_worker(fixture, &[])?;
            rates.push(records as f64 / catch_up(&client, name, records).await?.as_secs_f64());
        }
        println!("records/s: plain {:.0}, aggregates {:.0}", rates[0], rates[1]);
        Ok(print_targets(&[("aggregates / plain rows", rates[1] / rates[0], Target::AtLeast(0.5))]))
    }

    fn start_worker(&self, fixture: &Fixture, sources: &[String]) -> anyhow::Result<Child> {
        let mut command = Command::new(&self.program);
        command.args(["ingest", "--zone=a", "--brokers", &self.brokers, "--certs"]).arg(fixture.cluster.certs());
        command.args(sources.iter().map(|name| format!("--source={name}")));
        spawn(command.args(fixture.cluster.seeds().iter().map(|seed| format!("--seeds={seed}"))))
    }

    fn produce(&self, first: u64, records: u64, rate: u64) -> anyhow::Result<Child> {
        let mut command = Command::new(&self.options.python);
        spawn(
            command.args([PEERS, "produce", &self.brokers, TOPIC]).args([first, records, rate].map(|n| n.to_string())),
        )
    }

    async fn python_into_redis(&self, records: u64) -> anyhow::Result<f64> {
        let socket = self.dir.join("redis.sock");
        let _redis =
            spawn(Command::new("redis-server").args(["--port", "0", "--save", "", "--unixsocket"]).arg(&socket))?;
        let mut command = Command::new(&self.options.python);
        per_cpu_second(command.args([PEERS, "redis", &self.brokers, TOPIC, &records.to_string()]).arg(&socket), records)
            .await
    }
}

fn spawn(command: &mut Command) -> anyhow::Result<Child> {
    let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn();
    child.with_context(|| format!("starting {}", command.as_std().get_program().display()))
}

/// Runs a consumer until it prints a line.
async fn per_cpu_second(command: &mut Command, records: u64) -> anyhow::Result<f64> {
    let mut child = spawn(command)?;
    BufReader::new(child.stdout.take().context("no output")?)
        .lines()
        .next_line()
        .await?
        .context("the consumer failed")?;
    Ok(records as f64 / usage::cpu_time(child.id().context("the consumer has exited")?)?.as_secs_f64())
}

/// The time from storing the starting offsets to storing the last checkpoint.
async fn catch_up(client: &BenchClient, name: &str, records: u64) -> anyhow::Result<Duration> {
    let (mut started, mut last_change) = (None, (0, Instant::now()));
    loop {
        let source = client
            .sources(Some(&format!("{PROJECT}/{name}")), WAIT_LIMIT)
            .await?
            .sources
            .pop()
            .context("the source is gone")?;
        ensure!(source.dead_letters() == 0, "some records were unusable");
        if !source.partitions.is_empty() {
            let started = started.get_or_insert_with(Instant::now);
            if source.records() == records {
                return Ok(started.elapsed());
            }
        }
        if source.records() != last_change.0 {
            last_change = (source.records(), Instant::now());
        }
        ensure!(last_change.1.elapsed() < WAIT_LIMIT, "the worker makes no progress: {:?}", source.problem());
        tokio::time::sleep(STATUS_POLL).await;
    }
}

/// For each probe that the producer prints, the time until a read finds its row. Sorted.
async fn latencies_ms(client: &BenchClient, mut producer: Child) -> anyhow::Result<Vec<f64>> {
    let view = client.view(&format!("{PROJECT}/{NAME}@1")).await?;
    let options = ReadOptions { deadline: WAIT_LIMIT, ..ReadOptions::default() };
    let mut lines = BufReader::new(producer.stdout.take().context("no output")?).lines();
    let (mut waiting, mut latencies, mut has_ended) = (Vec::<(i64, i64)>::new(), Vec::new(), false);
    while !(has_ended && waiting.is_empty()) {
        tokio::time::sleep(READ_POLL).await;
        while !has_ended && let Some(line) = lines.next_line().now_or_never() {
            match line?.as_deref().and_then(|line| line.split_once(' ')) {
                Some((id, due_us)) => waiting.push((id.parse()?, due_us.parse()?)),
                None => has_ended = true,
            }
        }
        let probes = Vec::from_iter(waiting.drain(..waiting.len().min(PROBES_PER_READ)));
        if probes.is_empty() {
            continue;
        }
        let mut rows = Rows::new(&[KEY]);
        probes.iter().try_for_each(|(id, _)| rows.push(&[(*id).into()]))?;
        let answer = view.get(&rows, &options).await.map_err(|error| anyhow!("{error}"))?;
        let now_us = RealClock.wall().0;
        for (row, (id, due_us)) in probes.into_iter().enumerate() {
            ensure!(now_us - due_us < WAIT_LIMIT.as_micros() as i64, "row {id} did not arrive");
            match answer.event_time(row, 0) {
                Some(_) => latencies.push((now_us - due_us) as f64 / 1e3),
                None => waiting.push((id, due_us)),
            }
        }
    }
    ensure!(producer.wait().await?.success() && !latencies.is_empty(), "the producer failed");
    latencies.sort_by(f64::total_cmp);
    Ok(latencies)
}

/// A Kafka broker, stopped when dropped.
struct Broker {
    dir: PathBuf,
    ports: [u16; 2],
}

impl Broker {
    fn start(dir: &Path) -> anyhow::Result<Self> {
        log_progress("starting Kafka");
        let listeners = [TcpListener::bind("127.0.0.1:0")?, TcpListener::bind("127.0.0.1:0")?];
        let broker = Self {
            dir: dir.join("kafka"),
            ports: [listeners[0].local_addr()?.port(), listeners[1].local_addr()?.port()],
        };
        drop(listeners);
        broker.control("start")?;
        Ok(broker)
    }

    fn control(&self, action: &str) -> anyhow::Result<()> {
        let mut command = std::process::Command::new(KAFKA);
        command.arg(action).env("STOA_KAFKA_DIR", &self.dir).env("STOA_KAFKA_PROPERTIES", "num.partitions=4");
        command.envs(
            ["STOA_KAFKA_PORT", "STOA_KAFKA_CONTROLLER_PORT"].into_iter().zip(self.ports.map(|port| port.to_string())),
        );
        ensure!(command.stdout(Stdio::null()).status()?.success(), "deploy/kafka.sh {action} failed");
        Ok(())
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        _ = self.control("stop");
    }
}
