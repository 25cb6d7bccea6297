//! P4 and `stoa-bench writes`: durable writes of random keys, alternating between Stoa and Redis on the same core.

#![allow(clippy::disallowed_methods)] // measures real time

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::Context;
use clap::{Args, value_parser};
use serde_json::json;
use stoa_runtime::local_cluster::ZONES;

use super::evaluate::client_was_bottleneck;
use super::large_cluster::shape;
use super::results::{Bound, ratio, row, void_if};
use crate::baselines::reads::RedisLayout;
use crate::baselines::redis::{Durability, Redis};
use crate::baselines::writes::RedisWrites;
use crate::harness::fixture::{BenchClient, Fixture, FixtureOptions, default_partitions};
use crate::harness::health::CommitIndexes;
use crate::host::machine::{self, Cores};
use crate::host::process::{interruptible, log_progress, print_line};
use crate::loadgen::measure::{CpuUsage, Measurement, Repetitions};
use crate::loadgen::{Service, closed_loop_drained};
use crate::report::model::{Part, Report, Run, Side};
use crate::report::tables::parts_table;
use crate::workload::Keys;
use crate::workload::dataset::{Dataset, wait_for_idle_sampled};
use crate::workload::writes::{BufferedWrites, Ledger, OPTIONS, Writes};

pub const TITLE: &str = "durable writes of random keys, 48 Float32 per row";
/// Rows per write, concurrent callers, and the writers to compare.
const CASES: [(usize, usize, [Writer; 4]); 3] = [
    (1, 64, [Writer::OneClient, Writer::RedisSet, Writer::Buffered, Writer::IndependentClients]),
    (100, 32, [Writer::OneClient, Writer::RedisSet, Writer::IndependentClients, Writer::RedisMset]),
    (1_000, 16, [Writer::OneClient, Writer::RedisSet, Writer::IndependentClients, Writer::RedisMset]),
];
/// The minimum rates, relative to [`Writer::RedisSet`] with as many rows per write.
const TARGETS: [(usize, Writer, f64); 3] =
    [(1, Writer::Buffered, 3.0), (100, Writer::OneClient, 0.5), (1_000, Writer::OneClient, 1.0)];
/// Servers must be idle for this long before the next measurement, so that their deferred work does not slow it.
const IDLE: Duration = Duration::from_millis(200);
/// A new client writes this many rows first, to connect to the leaders.
const WARM_UP_ROWS: usize = 20;

/// Options of `stoa-bench writes`.
#[derive(Debug, Args)]
pub struct WritesBench {
    /// Number of rows to load into both systems, and to choose keys from.
    #[arg(long, default_value_t = 200_000, value_parser = value_parser!(u64).range(5_000..=50_000_000))]
    rows: u64,
    /// Number of partitions.
    #[arg(long, default_value_t = default_partitions(), value_parser = value_parser!(u64).range(1..=256))]
    partitions: u64,
    /// Seconds to measure each writer in each repetition.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Number of interleaved repetitions.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u16).range(1..=100))]
    repetitions: u16,
    /// Write the results to this JSON file.
    #[arg(long)]
    json: Option<PathBuf>,
}

impl WritesBench {
    /// Prints the results. Exit status 1 if a write fails or a value is wrong, but not if a target is missed.
    pub fn run(&self) -> anyhow::Result<ExitCode> {
        let (cores, start) = (Cores::of_this_process()?, Instant::now());
        Redis::find()?;
        let (time, repetitions) = (Duration::from_secs(self.seconds), self.repetitions.into());
        let compare = async |fixture: &mut Fixture, dataset: &Dataset| {
            Setup { fixture, dataset, keys: self.rows, time, repetitions }.compare(&cores).await
        };
        let work = Dataset::with(FixtureOptions::new(self.partitions), &cores, (shape(), self.rows), compare);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let result = runtime.block_on(interruptible(work))?;
        let report = Report {
            run: "writes".to_owned(),
            machine: machine::describe(&cores),
            options: json!({
                "rows": self.rows, "partitions": self.partitions, "seconds": self.seconds,
                "repetitions": self.repetitions, "optimised": !cfg!(debug_assertions),
            }),
            day: machine::today(),
            took_s: start.elapsed().as_secs_f64(),
            rows: vec![row("P4", TITLE, "", result.parts())],
            runs: result.runs(),
            ..Report::default()
        };
        print_line(&format!("machine  {}\noptions  {}\n{}", report.machine, report.options, result.notes().join("\n")));
        print_line(&parts_table(&report.rows[0]).terminal());
        self.json.iter().try_for_each(|file| report.save(file))?;
        let has_failed = result.0.iter().any(|series| series.rounds.void().is_some());
        Ok(if has_failed { ExitCode::FAILURE } else { ExitCode::SUCCESS })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Writer {
    /// All callers share a client, which combines their small batches.
    OneClient,
    IndependentClients,
    /// A single caller. The final flush is timed too.
    Buffered,
    RedisSet,
    RedisMset,
}

/// The measurements of one writer at one batch size.
struct Series {
    writer: Writer,
    batch: usize,
    callers: usize,
    rounds: Repetitions,
    /// Raft entries in all rounds. `None` for Redis.
    entries: Option<u64>,
    verified_rows: u64,
}

impl Series {
    fn name(&self) -> String {
        let Self { batch, callers, .. } = self;
        let writer = match self.writer {
            Writer::OneClient => format!("{callers} callers of one client"),
            Writer::IndependentClients => format!("{callers} independent clients"),
            Writer::Buffered => "buffered".to_owned(),
            Writer::RedisSet => format!("Redis SET on {callers} connections"),
            Writer::RedisMset => format!("Redis MSET on {callers} connections"),
        };
        format!("{batch}-row writes, {writer}")
    }

    fn rate(&self, name: &str) -> Side {
        self.rounds.side(name, "rows/s", |round| round.summary.rate * self.batch as f64)
    }

    fn writes(&self) -> u64 {
        self.rounds.0.iter().map(|round| round.summary.answered).sum()
    }

    fn entries_per_write(&self) -> Option<f64> {
        self.entries.map(|entries| entries as f64 / self.writes().max(1) as f64)
    }

    /// The mean, because only some rounds include a snapshot.
    fn server_us_per_row(&self) -> f64 {
        let total: f64 = self.rounds.0.iter().map(|round| round.server_us() * round.summary.answered as f64).sum();
        total / self.writes().max(1) as f64 / self.batch as f64
    }
}

/// The results of all writers.
pub struct Comparison(Vec<Series>);

impl Comparison {
    /// The results that have a target.
    pub fn parts(&self) -> Vec<Part> {
        let part = |(batch, writer, minimum)| {
            let (ours, redis) = (self.series(batch, writer), self.series(batch, Writer::RedisSet));
            let void = ours.rounds.wrong().or(redis.rounds.void()).or(client_was_bottleneck(&redis.rounds));
            let target = (Bound::AtLeast, minimum, "x Redis SET, appendfsync always, WAIT 1");
            void_if(ratio(&ours.name(), ours.rate("Stoa"), redis.rate("Redis SET"), target), void)
        };
        TARGETS.map(part).into()
    }

    /// A line for each writer.
    pub fn notes(&self) -> Vec<String> {
        let note = |of: &Series| {
            let (rate, redis) = (of.rate("").value, self.series(of.batch, Writer::RedisSet).rate("").value);
            let (name, ratio, cpu) = (of.name(), rate / redis, of.server_us_per_row());
            let mut note = format!("{name}: {rate:.0} rows/s ({ratio:.2} x SET), {cpu:.1} us of server CPU per row");
            note.extend(of.entries_per_write().map(|entries| format!(", {entries:.3} Raft entries per write")));
            note.extend(of.rounds.void().map(|why| format!("; {why}")));
            note
        };
        self.0.iter().map(note).collect()
    }

    pub fn runs(&self) -> Vec<Run> {
        let run = |of: &Series| {
            let more = [
                ("server_us_per_row", Some(of.server_us_per_row())),
                ("client_share_of_core", Some(of.rounds.median(|round| round.client))),
                ("raft_entries_per_write", of.entries_per_write()),
            ];
            Run {
                rate: of.rounds.median(|round| round.summary.rate),
                rows_per_s: of.rate("").value,
                answered: of.writes(),
                checked: of.verified_rows / of.batch as u64,
                failed: of.rounds.failures().map_or(0, |(count, _)| count),
                void: of.rounds.wrong(),
                more: more.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect(),
                ..Run::named(&of.name())
            }
        };
        self.0.iter().map(run).collect()
    }

    /// Stoa's rate with the largest batches.
    pub fn peak_rows_per_s(&self) -> f64 {
        self.series(1_000, Writer::OneClient).rate("").value
    }

    fn empty() -> Self {
        let case = |(batch, callers, writers): (_, _, [Writer; 4])| {
            let rounds = Repetitions::default;
            writers.map(|writer| Series { writer, batch, callers, rounds: rounds(), entries: None, verified_rows: 0 })
        };
        Self(CASES.into_iter().flat_map(case).collect())
    }

    fn series(&self, batch: usize, writer: Writer) -> &Series {
        self.0.iter().find(|of| (of.batch, of.writer) == (batch, writer)).expect("it is one of the cases")
    }
}

/// A loaded cluster, and the size of the comparison.
pub struct Setup<'a> {
    pub fixture: &'a Fixture,
    pub dataset: &'a Dataset,
    /// Both systems overwrite random rows among the first this many.
    pub keys: u64,
    /// How long each writer runs in each repetition.
    pub time: Duration,
    pub repetitions: usize,
}

impl Setup<'_> {
    pub async fn compare(&self, cores: &Cores) -> anyhow::Result<Comparison> {
        let clients = self.connect().await?;
        log_progress("loading durable Redis");
        let redis = cores.start_server(Redis::start(Durability::Replicated(2))).await?;
        RedisWrites::load(&redis, (self.keys, self.dataset.shape.floats)).await?;
        wait_for_idle_sampled(&redis.process_ids()?, IDLE).await?;
        let (mut all, mut first_version) = (Comparison::empty(), 0);
        for repetition in 1..=self.repetitions {
            log_progress(&format!("durable writes, repetition {repetition}"));
            for series in &mut all.0 {
                let round = match series.writer {
                    Writer::RedisSet | Writer::RedisMset => self.write_redis(&redis, series, first_version).await,
                    _ => {
                        first_version = self.dataset.versions.load(Ordering::Relaxed);
                        self.write_stoa(&clients, series).await
                    }
                };
                series.rounds.0.push(round.with_context(|| series.name())?);
            }
        }
        Ok(all)
    }

    /// Writes the sequence of keys that Stoa has just written.
    async fn write_redis(&self, redis: &Redis, series: &Series, first_version: u64) -> anyhow::Result<Measurement> {
        let rows = (self.keys, self.dataset.shape.floats);
        let writes = RedisWrites::open(redis, RedisLayout::Packed, rows, series.batch, series.callers).await?;
        let writes = if series.writer == Writer::RedisMset { writes.with_mset() } else { writes };
        let writes = Arc::new(writes.starting_at(first_version));
        self.round(writes, series.callers, &redis.process_ids()?, async { Ok(()) }).await
    }

    async fn write_stoa(&self, clients: &[BenchClient], series: &mut Series) -> anyhow::Result<Measurement> {
        let (client, nodes) = (&self.dataset.clients[0], self.fixture.processes()?);
        let clients = &clients[..if series.writer == Writer::IndependentClients { series.callers } else { 1 }];
        let (ledger, before) = (self.ledger(series.batch), CommitIndexes::read(self.fixture, client).await?);
        let (round, verified_rows) = if series.writer == Writer::Buffered {
            let writes = BufferedWrites::new(self.dataset, ledger).await?;
            let round = self.round(writes.clone(), 1, &nodes, async { Ok(writes.writer.flush().await?) }).await?;
            (round, writes.ledger.verify(client).await?)
        } else {
            let writes = Writes::new(clients, ledger, OPTIONS).await?;
            let round = self.round(writes.clone(), series.callers, &nodes, async { Ok(()) }).await?;
            (round, writes.ledger.verify(client).await?)
        };
        *series.entries.get_or_insert(0) += CommitIndexes::read(self.fixture, client).await?.entries_since(&before);
        series.verified_rows += verified_rows;
        Ok(round)
    }

    /// A client for each caller, connected to the leaders.
    async fn connect(&self) -> anyhow::Result<Vec<BenchClient>> {
        let mut clients = Vec::new();
        while CASES.iter().any(|(_, callers, _)| clients.len() < *callers) {
            let client = self.fixture.client(ZONES[0]).await?;
            Writes::uniform(&client, self.dataset, WARM_UP_ROWS).await?.call(0).await;
            clients.push(client);
        }
        Ok(clients)
    }

    fn ledger(&self, batch: usize) -> Ledger {
        Ledger::new(self.dataset, Keys::Uniform(self.keys), batch)
    }

    /// Time counts until the last acknowledgment, and server CPU until the servers are idle again.
    async fn round<S: Service>(
        &self,
        service: Arc<S>,
        callers: usize,
        servers: &[u32],
        flush: impl Future<Output = anyhow::Result<()>>,
    ) -> anyhow::Result<Measurement> {
        let (start, before) = (Instant::now(), CpuUsage::now(servers)?);
        let mut summary = closed_loop_drained(service, callers, self.time).await;
        flush.await?;
        summary.rate = summary.answered as f64 / start.elapsed().as_secs_f64();
        let round = Measurement::new(summary.clone(), before, servers)?;
        wait_for_idle_sampled(servers, IDLE).await?;
        Ok(Measurement { server_per_request: Measurement::new(summary, before, servers)?.server_per_request, ..round })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::loadgen::measure::tests::repetitions;

    #[test]
    fn each_target_compares_its_own_writer_with_redis_set() {
        let mut all = Comparison::empty();
        for series in &mut all.0 {
            let rate = match series.writer {
                Writer::OneClient => 75.0,
                Writer::Buffered => 200.0,
                Writer::RedisSet => 100.0,
                Writer::IndependentClients | Writer::RedisMset => 1.0,
            };
            series.rounds = repetitions(rate, 1.0, 0.9, 0.5);
        }
        let parts = Vec::from_iter(all.parts().iter().map(|part| (part.value, part.holds)));
        assert_eq!(parts, [(2.0, Some(false)), (0.75, Some(true)), (0.75, Some(false))]);
        assert_eq!(all.peak_rows_per_s(), 75_000.0);
    }
}
