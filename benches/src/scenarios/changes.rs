//! `stoa-bench changes`: measures the effect of a change stream on the reads of the node that serves it. The write load
//! is the same with and without the stream.

use std::cell::Cell;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{bail, ensure};
use clap::Args;
use serde_json::{Value, json};
use stoa::local_cluster::ZONES;
use stoa_client::{After, Change, Changes, Hedging, ReadOptions};

use crate::harness::fixture::{BenchTransport, Fixture, FixtureOptions};
use crate::host::machine::{self, Cores};
use crate::host::process::{interruptible, on_thread, say};
use crate::host::usage;
use crate::loadgen::measure::micros;
use crate::loadgen::{Pace, Schedule, Summary, median_and_spread, open_loop};
use crate::scenarios::workloads::reason;
use crate::workload::dataset::Scene;
use crate::workload::writes::Writes;
use crate::workload::{Keys, Reads, Workload};

const ROWS: u64 = 200_000;
const BATCH_ROWS: usize = 1_000;
const FOLLOWER: &str = "bench";
const HELD_BYTES: u64 = 256 << 20;
const TURN: Duration = Duration::from_secs(2);
/// The timeout for operations that are not measured.
const LIMIT: Duration = Duration::from_secs(10);
/// The stream counts as drained after this long without a change, once the writes have ended.
const SILENCE: Duration = Duration::from_secs(1);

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

struct Turn {
    reads: Summary,
    writes: Summary,
    node_cpu: Duration,
}

impl ChangesBench {
    /// Prints the results as JSON.
    pub fn run(&self) -> anyhow::Result<ExitCode> {
        let (cores, rows) = (Cores::of_this_process()?, (Workload::Vectors.shape(0), ROWS));
        let measure = async |fixture: &mut Fixture, scene: &Scene| self.measure(fixture, scene, &cores).await;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let turns = runtime.block_on(interruptible(Scene::with(FixtureOptions::default(), &cores, rows, measure)))?;
        let longest = |side: usize| turns.iter().map(|pair| pair[side].writes.max).max().map(micros);
        let found = json!({
            "machine": machine::describe(&cores),
            "p50_us": compare(&turns, |turn| micros(turn.reads.p50)),
            "p99_us": compare(&turns, |turn| micros(turn.reads.p99)),
            "longest_write_us": {"alone": longest(0), "followed": longest(1)},
            "node_share_of_core": compare(&turns, |turn| turn.node_cpu.div_duration_f64(TURN)),
        });
        say(&format!("{found:#}"));
        Ok(ExitCode::SUCCESS)
    }

    /// Returns pairs of rounds: one without a stream, and one with.
    async fn measure(&self, fixture: &Fixture, scene: &Scene, cores: &Cores) -> anyhow::Result<Vec<[Turn; 2]>> {
        let node = fixture.node_in(ZONES[0])?;
        let (process, reader) = (fixture.cluster.process_id(node)?, fixture.client_of_node(node).await?);
        let options = ReadOptions { deadline: TURN, hedging: Hedging::Off, ..ReadOptions::default() };
        let reads = Arc::new(Reads::new(&reader, scene.shape, Keys::Uniform(ROWS), options).await?);
        let (client, rows) = (&scene.clients[0], &scene.by_partition);
        let schedule = |rate| Schedule { rate, warm_up: Duration::ZERO, measured: TURN };
        let is_writing = Cell::new(false);
        let turn = async || {
            is_writing.set(true);
            let writes = Writes::uniform(&fixture.client(ZONES[0]).await?, scene, BATCH_ROWS).await?;
            let (writing, cores) = (open_loop(writes, schedule(self.writes), Pace::Timer), cores.clone());
            let before = usage::of_process(process)?;
            let (reads, writes) = tokio::join!(
                open_loop(reads.clone(), schedule(self.reads), Pace::Exact),
                on_thread(async move {
                    cores.go_to_servers()?;
                    Ok(writing.await)
                })
            );
            let writes = writes?;
            is_writing.set(false);
            if let Some(why) = reason(&reads).or(reason(&writes)) {
                bail!(why);
            }
            Ok(Turn { reads, writes, node_cpu: usage::of_process(process)? - before })
        };
        let (group, mut turns) = (rows.group.full_name(), Vec::new());
        for _ in 0..self.repetitions {
            let alone = turn().await?;
            client.register_follower(&group, FOLLOWER, HELD_BYTES, LIMIT).await?;
            // Both rounds of a pair start after an idle period.
            tokio::time::sleep(SILENCE).await;
            let mut changes = client.changes(&group, After::Now).await?;
            let (followed, mut came) = tokio::try_join!(turn(), count_rows(&mut changes, &is_writing))?;
            let written = followed.writes.answered * BATCH_ROWS as u64;
            // The node may lag behind the quorum.
            while came < written
                && let Some(Change::Batch { batch, .. }) = changes.next(LIMIT).await?
            {
                came += batch.rows.rows() as u64;
            }
            ensure!(came == written, "{written} rows were written, and the stream gave {came}");
            client.remove_follower(&group, FOLLOWER, LIMIT).await?;
            turns.push([alone, followed]);
        }
        Ok(turns)
    }
}

async fn count_rows(changes: &mut Changes<BenchTransport>, is_writing: &Cell<bool>) -> anyhow::Result<u64> {
    let mut rows = 0;
    loop {
        let was_writing = is_writing.get();
        match changes.next(SILENCE).await? {
            Some(Change::Batch { batch, .. }) => rows += batch.rows.rows() as u64,
            Some(gap) => bail!("the stream has missed entries: {gap:?}"),
            None if was_writing => {}
            None => return Ok(rows),
        }
    }
}

/// Returns the medians of a metric with and without the stream, and the median of the per-pair ratios.
fn compare(turns: &[[Turn; 2]], figure: impl Fn(&Turn) -> f64) -> Value {
    let over = |of: &dyn Fn(&[Turn; 2]) -> f64| median_and_spread(&turns.iter().map(of).collect::<Vec<_>>());
    let [alone, followed] = [0, 1].map(|side| over(&|pair| figure(&pair[side])).0);
    let (ratio, spread) = over(&|[alone, followed]| figure(followed) / figure(alone));
    json!({"alone": alone, "followed": followed, "ratio": ratio, "spread": spread})
}
