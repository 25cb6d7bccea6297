//! `stoa-bench backup`: the rate, size and memory of `stoa backup` and `stoa restore`, and read latency while they run.
//!
//! The nodes share the first core. The commands share the second with the reader, at the lowest priority, so that the
//! reader measures the nodes and not its own wait for a core. For `--alone`, see [`crate::workload::isolation`].

#![allow(clippy::disallowed_methods)] // measures real time

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{ExitCode, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use arrow_array::{ArrayRef, Float32Array, Int64Array, RecordBatch};
use clap::{Args, value_parser};
use parquet::arrow::ArrowWriter;
use parquet::basic::Compression;
use parquet::file::properties::WriterProperties;
use serde_json::Value;
use stoa_client::ReadOptions;
use stoa_protocol::read::ReadLevel;

use crate::data::rows::{mix, value};
use crate::harness::fixture::{Fixture, FixtureOptions, default_partitions};
use crate::harness::health::{Lag, wait_until};
use crate::host::machine::{self, Cores, Place};
use crate::host::process::{interruptible, log_progress, stoa_program};
use crate::host::usage;
use crate::report::targets::{Target, print_targets};
use crate::workload::dataset::{Dataset, wait_for_idle};
use crate::workload::isolation::{Isolation, isolate, reads_of};
use crate::workload::phases::{Phases, read_options};
use crate::workload::{KEY, Keys, NAME, PROJECT, Reads, Shape, VERSION};

const SHAPE: Shape = Shape { rows: 100, floats: 8, array: false };
/// The feature group that is read during the restore. It is not in the backup.
const LIVE: &str = "live_rows";
const LIVE_ROWS: u64 = 100_000;
const FILE_BATCH_ROWS: usize = 65_536;
const CHECK_BATCH_ROWS: usize = 1_000;
const WAIT_LIMIT: Duration = Duration::from_secs(60);
const MEMORY_POLL: Duration = Duration::from_millis(10);

/// Measures backup and restore.
#[derive(Debug, Args)]
pub struct BackupBench {
    /// Number of rows, each with 8 features. With --alone, the default is 5 million.
    #[arg(long, default_value_t = 10_000_000, value_parser = value_parser!(u64).range(10_000..=100_000_000))]
    #[arg(default_value_if("alone", "true", "5000000"))]
    rows: u64,
    /// Passed to `stoa backup --max-rate`, in MiB per second.
    #[arg(long, value_parser = value_parser!(u32).range(1..))]
    max_rate: Option<u32>,
    /// Reads of 100 rows per second. With --alone, the default is 1,000.
    #[arg(long, default_value_t = 200, value_parser = value_parser!(u32).range(1..=100_000))]
    #[arg(default_value_if("alone", "true", "1000"))]
    rate: u32,
    /// Seconds to measure reads before the backup and before the restore. With --alone, backups repeat for as long.
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u64).range(1..=3_600))]
    seconds: u64,
    /// Number of partitions in each cluster.
    #[arg(long, default_value_t = default_partitions(), value_parser = value_parser!(u64).range(1..=256))]
    partitions: u64,
    /// Let the nodes, the commands and the reader use all cores.
    #[arg(long)]
    all_cores: bool,
    #[command(flatten)]
    isolation: Isolation,
    /// Path to the stoa binary. Default: next to this binary.
    #[arg(long)]
    program: Option<PathBuf>,
}

impl BackupBench {
    /// Prints the results. Exit status 1 if a read fails, a restored row is wrong or a target is missed.
    pub fn run(&self) -> anyhow::Result<ExitCode> {
        let cores = Cores::of_this_process()?;
        println!("machine  {}\noptions  {self:?}", machine::describe(&cores));
        let dir = tempfile::tempdir()?;
        let run = Run { options: self, cores, program: stoa_program(self.program.as_deref())?, dir: dir.path() };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let is_met = runtime.block_on(interruptible(run.measure()))?;
        Ok(if is_met { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }
}

struct Run<'a> {
    options: &'a BackupBench,
    cores: Cores,
    program: PathBuf,
    /// The commands' working directory, with the Parquet file and the backups.
    dir: &'a Path,
}

/// A command that succeeded.
struct Finished {
    seconds: f64,
    peak_mib: f64,
    report: Value,
}

impl Run<'_> {
    async fn measure(&self) -> anyhow::Result<bool> {
        let config = "partitions: {split: false}\n".to_owned();
        let cluster =
            FixtureOptions { config, ..self.options.isolation.cluster(self.options.partitions, &self.cores)? };
        if self.options.isolation.alone {
            let measure = async |fixture: &mut Fixture, _: &Dataset| self.back_up_isolated(fixture).await;
            return Dataset::with(cluster, &self.cores, (SHAPE, self.options.rows), measure).await;
        }
        let ([load, full, incremental], source) =
            Fixture::with(cluster.clone(), &self.cores, async |fixture| self.back_up(fixture).await).await?;
        let (restore, target) =
            Fixture::with(cluster, &self.cores, async |fixture| self.restore(fixture).await).await?;

        source.print();
        target.print();
        println!("command        seconds     rows/s  peak MiB");
        for (name, of) in [("load", &load), ("backup", &full), ("incremental", &incremental), ("restore", &restore)] {
            let rate = self.options.rows as f64 / of.seconds;
            println!("{name:<13} {:>8.1} {rate:>10.0} {:>9.0}", of.seconds, of.peak_mib);
        }
        let added = |of: &Finished| of.report["added_bytes"].as_f64().context("the report has no added_bytes");
        let (size, increment) = (added(&full)?, added(&incremental)?);
        println!("size     {size} bytes ({:.1} per row), then {increment} more", size / self.options.rows as f64);
        Ok(print_targets(&[
            ("backup rate / load rate", load.seconds / full.seconds, Target::AtLeast(3.0)),
            ("restore rate / load rate", load.seconds / restore.seconds, Target::AtLeast(1.0)),
            ("incremental size, % of full", 100.0 * increment / size, Target::AtMost(5.0)),
            ("backup peak MiB", full.peak_mib, Target::AtMost(512.0)),
            ("incremental peak MiB", incremental.peak_mib, Target::AtMost(512.0)),
            ("restore peak MiB", restore.peak_mib, Target::AtMost(512.0)),
            ("backup read p99 ratio", source.ratio("backup"), Target::AtMost(2.0)),
            ("incremental read p99 ratio", source.ratio("incremental"), Target::AtMost(2.0)),
            ("restore read p99 ratio", target.ratio("restore"), Target::AtMost(2.0)),
            ("failed reads", (source.failed() + target.failed()) as f64, Target::AtMost(0.0)),
        ]))
    }

    /// Repeats full backups from the isolated node, because one may be too short for a p99.
    async fn back_up_isolated(&self, fixture: &Fixture) -> anyhow::Result<bool> {
        let (node, time) = (fixture.node_in("a")?, Duration::from_secs(self.options.seconds));
        isolate(fixture, node, &self.cores)?;
        let reads = reads_of(fixture, node, SHAPE, self.options.rows).await?;
        let process = fixture.cluster.process_id(node)?;
        let mut phases = Phases::start_isolated(reads, process, self.options.rate, time).await?;
        let backups = async {
            let (start, mut count) = (Instant::now(), 0);
            while start.elapsed() < time {
                count += 1;
                self.back_up_to(fixture, &format!("backups-{count}")).await?;
            }
            anyhow::Ok((count * self.options.rows) as f64 / start.elapsed().as_secs_f64())
        };
        let rate = phases.during("backup", backups).await?;
        phases.during("after", tokio::time::sleep(time)).await;
        phases.print();
        println!("backup   {rate:.0} rows/s");
        Ok(print_targets(&[
            ("backup read p99 ratio", phases.ratio("backup"), Target::AtMost(2.0)),
            ("failed reads", phases.failed() as f64, Target::AtMost(0.0)),
        ]))
    }

    async fn back_up_to(&self, fixture: &Fixture, directory: &str) -> anyhow::Result<Finished> {
        let limit = self.options.max_rate.map(|mib| format!("--max-rate={mib}"));
        self.stoa(fixture, &Vec::from_iter(["backup", directory].into_iter().chain(limit.as_deref()))).await
    }

    /// The load, the full backup and the incremental one.
    async fn back_up(&self, fixture: &Fixture) -> anyhow::Result<([Finished; 3], Phases)> {
        let rows = self.options.rows;
        let (load, mut phases) = self.prepare(fixture, "source", NAME, rows).await?;
        let full = phases.during("backup", self.back_up_to(fixture, "backups")).await?;
        self.load(fixture, NAME, (0..rows).filter(|id| is_changed(*id)), VERSION + 1).await?;
        let incremental = phases.during("incremental", self.back_up_to(fixture, "backups")).await?;
        Ok(([load, full, incremental], phases))
    }

    async fn restore(&self, fixture: &Fixture) -> anyhow::Result<(Finished, Phases)> {
        let rows = self.options.rows;
        let (_, mut phases) = self.prepare(fixture, "target", LIVE, LIVE_ROWS.min(rows)).await?;
        let restore = phases.during("restore", self.stoa(fixture, &["restore", "backups"])).await?;
        ensure!(restore.report["rows"] == rows, "{} rows of {rows} were restored", restore.report["rows"]);
        check_restored(fixture, rows).await?;
        Ok((restore, phases))
    }

    /// Defines and loads a feature group, and measures reads of it on the idle cluster.
    async fn prepare(
        &self,
        fixture: &Fixture,
        label: &'static str,
        name: &str,
        rows: u64,
    ) -> anyhow::Result<(Finished, Phases)> {
        if self.options.all_cores {
            let mut processes = fixture.processes()?.into_iter().chain([std::process::id()]);
            processes.try_for_each(|id| self.cores.place(id, Place::All))?;
        }
        let client = fixture.client("a").await?;
        SHAPE.define_as(&client, name).await?;
        let load = self.load(fixture, name, 0..rows, VERSION).await?;
        let reads = Reads::of(&client, name, SHAPE, Keys::Uniform(rows), read_options()).await?;
        let before = Duration::from_secs(self.options.seconds);
        Ok((load, Phases::start([(label, reads)], self.options.rate, before).await))
    }

    /// Loads rows from a Parquet file, and waits until the nodes are idle again.
    async fn load(
        &self,
        fixture: &Fixture,
        name: &str,
        ids: impl Iterator<Item = u64>,
        version: i64,
    ) -> anyhow::Result<Finished> {
        write_parquet(&self.dir.join("rows.parquet"), &ids.collect::<Vec<_>>(), version)?;
        let (group, at) = (format!("{PROJECT}/{name}@1"), format!("--at={}", stoa_protocol::text::timestamp(version)));
        let load = self.stoa(fixture, &["load", &group, "rows.parquet", &at]).await?;
        wait_until(fixture, Lag::Zero, WAIT_LIMIT).await.context("after the load")?;
        wait_for_idle(&fixture.processes()?).await?;
        Ok(load)
    }

    /// Runs a command in the reader's zone.
    async fn stoa(&self, fixture: &Fixture, args: &[&str]) -> anyhow::Result<Finished> {
        log_progress(&format!("stoa {}", args.join(" ")));
        let mut command = tokio::process::Command::new("nice");
        command.args(["-n", "19"]).arg(&self.program).args(args).args(["--json", "--zone=a"]);
        command.args(fixture.cluster.seeds().iter().map(|seed| format!("--seeds={seed}")));
        command.arg("--certs").arg(fixture.cluster.certs()).current_dir(self.dir);
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"STOA_")) {
            command.env_remove(name);
        }
        let start = Instant::now();
        let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
        let id = child.id().context("the command has no process ID")?;
        let (mut output, mut peak_bytes) = (std::pin::pin!(child.wait_with_output()), 0);
        let output = loop {
            match tokio::time::timeout(MEMORY_POLL, &mut output).await {
                Ok(output) => break output?,
                // The kernel no longer reports the peak once the process has exited.
                Err(_) => peak_bytes = usage::peak_bytes(id).unwrap_or(peak_bytes),
            }
        };
        let seconds = start.elapsed().as_secs_f64();
        ensure!(output.status.success(), "stoa {}: {}", args.join(" "), output.status);
        let report = serde_json::from_slice(&output.stdout)?;
        Ok(Finished { seconds, peak_mib: peak_bytes as f64 / f64::from(1 << 20), report })
    }
}

/// Selects a random 1% of the rows.
fn is_changed(id: u64) -> bool {
    mix(!id).is_multiple_of(100)
}

/// Keys have 64 random bits and values 24, like the mantissa of a computed feature.
fn write_parquet(path: &Path, ids: &[u64], version: i64) -> anyhow::Result<()> {
    let batch = |ids: &[u64]| {
        let keys: ArrayRef = Arc::new(Int64Array::from_iter_values(ids.iter().map(|id| mix(*id) as i64)));
        let feature = |at| -> (String, ArrayRef) {
            (format!("f{at}"), Arc::new(Float32Array::from_iter_values(ids.iter().map(|id| value(*id, at, version)))))
        };
        RecordBatch::try_from_iter([(KEY.to_owned(), keys)].into_iter().chain((0..SHAPE.floats).map(feature)))
    };
    let properties = WriterProperties::builder().set_compression(Compression::SNAPPY).build();
    let mut writer = ArrowWriter::try_new(File::create(path)?, batch(&[])?.schema(), Some(properties))?;
    for ids in ids.chunks(FILE_BATCH_ROWS) {
        writer.write(&batch(ids)?)?;
    }
    // Otherwise the nodes' fsync calls would wait for this file.
    Ok(writer.into_inner()?.sync_all()?)
}

/// Compares every value and event time with what was loaded last.
async fn check_restored(fixture: &Fixture, rows: u64) -> anyhow::Result<()> {
    log_progress("checking the restored rows");
    let options = ReadOptions {
        level: ReadLevel::Linearizable { by: Default::default() },
        deadline: WAIT_LIMIT,
        ..ReadOptions::default()
    };
    let reads = Reads::new(&fixture.client("a").await?, SHAPE, Keys::Uniform(rows), options).await?;
    for first in (0..rows).step_by(CHECK_BATCH_ROWS) {
        let ids: Vec<u64> = (first..rows).take(CHECK_BATCH_ROWS).collect();
        let answer = reads.get(&ids).await.map_err(|error| anyhow!("{error}"))?;
        SHAPE.compare(&ids, &answer).map_err(|what| anyhow!("after the restore: {what}"))?;
        for (row, &id) in ids.iter().enumerate() {
            let (found, wanted) = (answer.event_time(row, 0), VERSION + i64::from(is_changed(id)));
            ensure!(found == Some(wanted), "after the restore: row {id} has event time {found:?} instead of {wanted}");
        }
    }
    Ok(())
}
