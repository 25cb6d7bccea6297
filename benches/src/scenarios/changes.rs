//! `stoa-bench changes`: measures the effect of a change stream on the reads of the node that serves it. The write load
//! is the same with and without the stream.

use std::cell::Cell;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{bail, ensure};
use clap::Args;
use serde_json::{Value, json};
use stoa_client::{After, Change, Changes, Hedging, ReadOptions};
use stoa_runtime::local_cluster::ZONES;

use crate::harness::fixture::{BenchTransport, Fixture, FixtureOptions};
use crate::host::machine::{self, Cores};
use crate::host::process::{interruptible, on_thread, print_line};
use crate::host::usage;
use crate::loadgen::measure::micros;
use crate::loadgen::{Pace, Schedule, Summary, median_and_spread, open_loop};
use crate::scenarios::workloads::void_reason;
use crate::workload::dataset::Dataset;
use crate::workload::writes::Writes;
use crate::workload::{Keys, Reads, Workload};

const ROWS: u64 = 200_000;
const BATCH_ROWS: usize = 1_000;
const CONSUMER: &str = "bench";
const RETAINED_BYTES: u64 = 256 << 20;
const ROUND: Duration = Duration::from_secs(2);
/// The timeout for operations that are not measured.
const LIMIT: Duration = Duration::from_secs(10);
/// The stream counts as drained after this long without a change, once the writes have ended.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Options of `stoa-bench changes`.
#[derive(Debug, Args)]
pub struct ChangesBench {
    /// Reads per second, of 100 rows each.
    #[arg(long, default_value_t = 5_000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    reads: u32,
    /// Writes per second, of 1,000 rows each.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    writes: u32,
    /// Number of interleaved repetitions.
    #[arg(long, default_value_t = 15, value_parser = clap::value_parser!(u64).range(1..=100))]
    repetitions: u64,
}

struct Round {
    reads: Summary,
    writes: Summary,
    node_cpu: Duration,
}

impl ChangesBench {
    /// Prints the results as JSON.
    pub fn run(&self) -> anyhow::Result<ExitCode> {
        let (cores, rows) = (Cores::of_this_process()?, (Workload::Vectors.shape(0), ROWS));
        let measure = async |fixture: &mut Fixture, dataset: &Dataset| self.measure(fixture, dataset, &cores).await;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let rounds =
            runtime.block_on(interruptible(Dataset::with(FixtureOptions::default(), &cores, rows, measure)))?;
        let longest = |side: usize| rounds.iter().map(|pair| pair[side].writes.max).max().map(micros);
        let result = json!({
            "machine": machine::describe(&cores),
            "p50_us": compare(&rounds, |round| micros(round.reads.p50)),
            "p99_us": compare(&rounds, |round| micros(round.reads.p99)),
            "longest_write_us": {"alone": longest(0), "followed": longest(1)},
            "node_share_of_core": compare(&rounds, |round| round.node_cpu.div_duration_f64(ROUND)),
        });
        print_line(&format!("{result:#}"));
        Ok(ExitCode::SUCCESS)
    }

    /// Returns pairs of rounds: one without a stream, and one with.
    async fn measure(&self, fixture: &Fixture, dataset: &Dataset, cores: &Cores) -> anyhow::Result<Vec<[Round; 2]>> {
        let node = fixture.node_in(ZONES[0])?;
        let (process, reader) = (fixture.cluster.process_id(node)?, fixture.client_of_node(node).await?);
        let options = ReadOptions { deadline: ROUND, hedging: Hedging::Off, ..ReadOptions::default() };
        let reads = Arc::new(Reads::new(&reader, dataset.shape, Keys::Uniform(ROWS), options).await?);
        let (client, rows) = (&dataset.clients[0], &dataset.by_partition);
        let schedule = |rate| Schedule { rate, warm_up: Duration::ZERO, measured: ROUND };
        let is_writing = Cell::new(false);
        let round = async || {
            is_writing.set(true);
            let writes = Writes::uniform(&fixture.client(ZONES[0]).await?, dataset, BATCH_ROWS).await?;
            let (writing, cores) = (open_loop(writes, schedule(self.writes), Pace::Timer), cores.clone());
            let before = usage::cpu_time(process)?;
            let (reads, writes) = tokio::join!(
                open_loop(reads.clone(), schedule(self.reads), Pace::Exact),
                on_thread(async move {
                    cores.pin_to_server_core()?;
                    Ok(writing.await)
                })
            );
            let writes = writes?;
            is_writing.set(false);
            if let Some(why) = void_reason(&reads).or(void_reason(&writes)) {
                bail!(why);
            }
            Ok(Round { reads, writes, node_cpu: usage::cpu_time(process)? - before })
        };
        let (group, mut rounds) = (rows.group.full_name(), Vec::new());
        for _ in 0..self.repetitions {
            let alone = round().await?;
            client.register_consumer(&group, CONSUMER, RETAINED_BYTES, LIMIT).await?;
            // Both rounds of a pair start after an idle period.
            tokio::time::sleep(DRAIN_TIMEOUT).await;
            let mut changes = client.changes(&group, After::Now).await?;
            let (followed, mut received) = tokio::try_join!(round(), count_rows(&mut changes, &is_writing))?;
            let written = followed.writes.answered * BATCH_ROWS as u64;
            // The node may lag behind the quorum.
            while received < written
                && let Some(Change::Batch { batch, .. }) = changes.next(LIMIT).await?
            {
                received += batch.rows.rows() as u64;
            }
            ensure!(received == written, "{written} rows were written, and the stream gave {received}");
            client.remove_consumer(&group, CONSUMER, LIMIT).await?;
            rounds.push([alone, followed]);
        }
        Ok(rounds)
    }
}

async fn count_rows(changes: &mut Changes<BenchTransport>, is_writing: &Cell<bool>) -> anyhow::Result<u64> {
    let mut rows = 0;
    loop {
        let was_writing = is_writing.get();
        match changes.next(DRAIN_TIMEOUT).await? {
            Some(Change::Batch { batch, .. }) => rows += batch.rows.rows() as u64,
            Some(gap) => bail!("the stream has missed entries: {gap:?}"),
            None if was_writing => {}
            None => return Ok(rows),
        }
    }
}

/// Returns the medians of a metric with and without the stream, and the median of the per-pair ratios.
fn compare(rounds: &[[Round; 2]], figure: impl Fn(&Round) -> f64) -> Value {
    let over = |of: &dyn Fn(&[Round; 2]) -> f64| median_and_spread(&rounds.iter().map(of).collect::<Vec<_>>());
    let [alone, followed] = [0, 1].map(|side| over(&|pair| figure(&pair[side])).0);
    let (ratio, spread) = over(&|[alone, followed]| figure(followed) / figure(alone));
    json!({"alone": alone, "followed": followed, "ratio": ratio, "spread": spread})
}
