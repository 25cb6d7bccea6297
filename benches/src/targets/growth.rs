//! Measures one in-memory partition as it grows: memory per row (P3), read cost (P9) and reads during writes (P5).
//!
//! It runs in a separate process, `stoa-bench growth`, because memory per row is derived from the process's resident
//! size.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use serde::{Deserialize, Serialize};
use stoa_protocol::LogIndex;
use stoa_store::{Command, Partition, PartitionReader, StoreOptions};

use super::plan::Plan;
use crate::data::rows::{FloatGroup, RandomIds};
use crate::host::machine::{Cores, Place};
use crate::host::profile::profile;
use crate::store::layouts::{Layout, Prefetch};
use crate::store::{FEATURES, StoreBench, fill, interleave, touch_pages};

/// The percentage of rows that are rewritten during the snapshot at each size.
const WRITTEN_PERCENT: u64 = 5;
/// Rows per write command.
const BATCH_ROWS: usize = 1_000;
/// Reads of 100 rows in each repetition.
const READS: u64 = 2_000;
/// How long reads are profiled.
const PROFILED: Duration = Duration::from_secs(3);
/// Repetitions of each timing.
const REPETITIONS: u64 = 21;
/// The partition grows in this many equal steps. Reads are timed at the sizes of the first and last step, and memory is
/// measured at the steps in `BYTES_AT`.
const PARTS: u64 = 20;
const BYTES_AT: std::ops::RangeInclusive<u64> = 8..=16;

/// Measures one partition as it grows, and prints JSON.
#[derive(Debug, Args)]
pub struct GrowthBench {
    /// Final number of rows.
    #[arg(long, default_value_t = 20_000_000, value_parser = clap::value_parser!(u64).range(200_000..=100_000_000))]
    rows: u64,
    /// Also profile the reads.
    #[arg(long)]
    profile: bool,
}

/// The results that the child process prints as JSON.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct GrowthResults {
    /// (rows, bytes per row) at each size: the peak resident memory during a snapshot with concurrent writes, minus
    /// that of the empty partition.
    pub bytes: Vec<(u64, f64)>,
    /// (rows, bytes per row) according to the store's own accounting, without a snapshot.
    pub accounted: Vec<(u64, f64)>,
    /// For the small partition: its rows, nanoseconds per row read, and nanoseconds per row copied from an array of the
    /// same size.
    pub small: (u64, f64, f64),
    /// The same for the large partition.
    pub large: (u64, f64, f64),
    /// Nanoseconds per row copied at the large size with L2 prefetches, as in the store. The other copies touch each
    /// cache line instead.
    pub large_copy_prefetched: f64,
    /// The p99 latency of a 100-row read without writes, in microseconds.
    pub p99_alone_us: f64,
    /// The same while another thread applies writes continuously.
    pub p99_writes_us: f64,
    /// Rows applied per second during those reads.
    pub applied_during_reads: f64,
    /// New rows applied per second, without reads.
    pub apply_rows_per_s: f64,
    /// The CPU profile of reads at the large size.
    pub reads_profile: Vec<String>,
}

impl GrowthBench {
    pub fn run(&self) -> anyhow::Result<ExitCode> {
        println!("{}", serde_json::to_string(&self.measure()?)?);
        Ok(ExitCode::SUCCESS)
    }

    fn measure(&self) -> anyhow::Result<GrowthResults> {
        let (floats, cores, part) = (FloatGroup::new(FEATURES), Cores::of_this_process()?, self.rows / PARTS);
        let new = || {
            let (mut partition, reader) = Partition::new(StoreOptions { index_seed: 7, ..StoreOptions::default() });
            partition.apply(LogIndex(1), &Command::Define(floats.group.clone()));
            (partition, reader)
        };
        let (mut partition, reader) = new();
        let (before, mut result) = (resident_bytes()?, GrowthResults::default());
        for at in 1..=PARTS {
            let (from, rows) = ((at - 1) * part, at * part);
            fill(&floats, &mut partition, from..rows, 1);
            if BYTES_AT.contains(&at) {
                result.accounted.push((rows, partition.memory().total as f64 / rows as f64));
                let most = snapshot_under_writes(&floats, &mut partition, rows)?;
                result.bytes.push((rows, most.saturating_sub(before) as f64 / rows as f64));
            }
        }
        // Use a second partition for the small size, so that reads of both sizes can be interleaved.
        let (mut small, small_reader) = new();
        result.apply_rows_per_s = fill(&floats, &mut small, 0..part, 1);
        let (small, large) = (bench(part), bench(PARTS * part));
        time(&floats, (&small, &small_reader), (&large, &reader), &mut result)?;
        if self.profile {
            result.reads_profile = profile_of_reads(&floats, &reader, &large)?;
        }
        let p99 = large.read_p99(&floats, &mut partition, &reader, &cores).map_err(anyhow::Error::msg)?;
        (result.p99_alone_us, result.p99_writes_us) = (p99.alone, p99.writes);
        result.applied_during_reads = p99.applied_rows_per_s;
        Ok(result)
    }
}

/// Reads on this thread while another thread profiles the process.
fn profile_of_reads(floats: &FloatGroup, reader: &PartitionReader, bench: &StoreBench) -> anyhow::Result<Vec<String>> {
    std::thread::scope(|scope| {
        let profile = scope.spawn(|| -> anyhow::Result<Vec<String>> {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            Ok(runtime.block_on(profile(std::process::id(), PROFILED)))
        });
        let mut seeds = (0..).map(|number: u64| number << 40);
        while !profile.is_finished() {
            let seed = seeds.next().expect("numbers never end");
            bench.time(floats, reader, FEATURES, seed).map_err(anyhow::Error::msg)?;
        }
        profile.join().map_err(|_| anyhow::anyhow!("the profiling thread panicked"))?
    })
}

fn bench(rows: u64) -> StoreBench {
    StoreBench { rows, reads: READS, repetitions: REPETITIONS, json: true }
}

/// Interleaves reads of both partitions with copies from arrays of the same sizes.
fn time(
    floats: &FloatGroup,
    small: (&StoreBench, &PartitionReader),
    large: (&StoreBench, &PartitionReader),
    result: &mut GrowthResults,
) -> anyhow::Result<()> {
    let layout = Layout::of_rows(FEATURES);
    let arrays = [layout.plain(small.0.rows, FEATURES)?, layout.plain(large.0.rows, FEATURES)?];
    let touch_all = || {
        for (bench, reader) in [small, large] {
            touch_pages(floats, reader, bench.rows);
        }
        arrays.iter().for_each(|array| array.touch_pages());
    };
    let read = |(bench, reader): (&StoreBench, &PartitionReader), seed| bench.time(floats, reader, FEATURES, seed);
    let copy = |at: usize, prefetch, seed| arrays[at].time(FEATURES, prefetch, READS, seed);
    let [read_small, copy_small, read_large, copy_large, copy_prefetched] = interleave(
        REPETITIONS,
        touch_all,
        [
            &mut |seed| read(small, seed),
            &mut |seed| Ok(copy(0, Prefetch::Touched, seed)),
            &mut |seed| read(large, seed),
            &mut |seed| Ok(copy(1, Prefetch::Touched, seed)),
            &mut |seed| Ok(copy(1, Prefetch::Hinted, seed)),
        ],
    )
    .map_err(anyhow::Error::msg)?;
    result.small = (small.0.rows, read_small, copy_small);
    result.large = (large.0.rows, read_large, copy_large);
    result.large_copy_prefetched = copy_prefetched;
    Ok(())
}

/// Takes a snapshot and rewrites rows between its chunks. Returns the peak resident bytes of the process.
fn snapshot_under_writes(floats: &FloatGroup, partition: &mut Partition, rows: u64) -> anyhow::Result<u64> {
    let snapshot = partition.snapshot();
    let mut left = (rows * WRITTEN_PERCENT / 100).next_multiple_of(BATCH_ROWS as u64);
    let mut random_ids = RandomIds::new(rows, rows);
    let mut most = resident_bytes()?;
    for chunk in snapshot {
        drop(chunk);
        // Keep the version, so that later reads still verify. Each row is reallocated regardless.
        let ids = random_ids.distinct(BATCH_ROWS);
        let batch = floats.batch(ids.into_iter(), 1);
        let index = LogIndex(partition.applied().0 + 1);
        partition.apply(index, &Command::Write { stamp_us: 1, step: None, batch });
        left -= BATCH_ROWS as u64;
        most = most.max(resident_bytes()?);
        if left == 0 {
            // Only writes increase the memory that the snapshot retains, so the peak has been reached.
            return Ok(most);
        }
    }
    anyhow::bail!("the snapshot ended before the writes did: {left} rows were left")
}

/// The resident memory of this process, in bytes.
fn resident_bytes() -> anyhow::Result<u64> {
    let text = std::fs::read_to_string("/proc/self/statm")?;
    let pages: u64 = text.split_ascii_whitespace().nth(1).context("/proc/self/statm has a second field")?.parse()?;
    Ok(pages * rustix::param::page_size() as u64)
}

/// Runs the measurement in a child process.
pub async fn run_in_child(plan: Plan, cores: &Cores) -> anyhow::Result<GrowthResults> {
    // The child inherits this process's CPU affinity.
    cores.place(std::process::id(), Place::All)?;
    let mut command = tokio::process::Command::new(std::env::current_exe()?);
    command.args(["growth", "--rows", &plan.growth_rows().to_string()]).args(plan.profiles.then_some("--profile"));
    let out = command.kill_on_drop(true).output().await?;
    anyhow::ensure!(out.status.success(), "stoa-bench growth: {}", String::from_utf8_lossy(&out.stderr));
    Ok(serde_json::from_slice(&out.stdout)?)
}
