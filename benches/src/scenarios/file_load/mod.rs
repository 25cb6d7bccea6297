//! `stoa-bench load`: measures how fast feature files are parsed.
//!
//! It runs the code of `stoa load` up to the point where rows would be sent. That covers opening and hashing the file,
//! inferring column formats, converting and validating rows, encoding keys and building per-partition batches. The
//! baseline is DuckDB, which reads every value of the same file and discards it.

mod duckdb;
mod pass;
mod sample;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::ensure;
use clap::Args;
use serde_json::{Value, json};

pub use self::pass::LoadOnce;

use self::duckdb::DuckDb;
use self::sample::Kind;
use crate::host::machine::{self, Cores};
use crate::host::process::log_progress;
use crate::loadgen::median_and_spread;

/// Rows per batch, as in `stoa load` by default.
const ROWS_PER_BATCH: usize = 1_000;
/// The number of partitions that rows are batched for.
const PARTITIONS: usize = 64;
/// The target throughput, relative to DuckDB.
const TARGET: f64 = 0.5;

/// Compare the file reader of `stoa load` with DuckDB.
#[derive(Debug, Args)]
pub struct LoadBench {
    /// Rows per file. Memory is also measured with a tenth as many.
    #[arg(long, default_value_t = 10_000_000, value_parser = clap::value_parser!(u64).range(10_000..=1_000_000_000))]
    pub rows: u64,
    /// Number of interleaved repetitions per file and reader. Reports medians.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=100))]
    pub repetitions: u64,
    /// Create and keep the files in this directory (1.9 GB at the default size). Default: a temporary directory.
    #[arg(long)]
    pub dir: Option<PathBuf>,
    /// Print one JSON object instead of lines.
    #[arg(long)]
    pub json: bool,
}

impl LoadBench {
    /// Prints the results. A missed target does not affect the exit status.
    pub fn run(&self) -> anyhow::Result<ExitCode> {
        let temporary = tempfile::tempdir()?;
        let dir = self.dir.as_deref().unwrap_or(temporary.path());
        std::fs::create_dir_all(dir)?;
        let (cores, duckdb) = (Cores::of_this_process()?, DuckDb::find());
        let files = Kind::ALL.into_iter().map(|kind| self.measure(dir, kind, duckdb.as_ref().ok()));
        let files = files.collect::<anyhow::Result<Vec<Value>>>()?;
        if self.json {
            let missing = duckdb.err();
            let result =
                json!({ "machine": machine::describe(&cores), "rows": self.rows, "files": files, "no_peer": missing });
            println!("{}", serde_json::to_string_pretty(&result)?);
            return Ok(ExitCode::SUCCESS);
        }
        files.iter().for_each(|file| println!("{}", line(file)));
        if let Err(why) = duckdb {
            println!("DuckDB is left out: {why}");
        }
        Ok(ExitCode::SUCCESS)
    }

    fn measure(&self, dir: &Path, kind: Kind, duckdb: Option<&DuckDb>) -> anyhow::Result<Value> {
        let threads = std::thread::available_parallelism()?.get();
        log_progress(&format!("{}: {} rows are written, if they are not there", kind.name(), self.rows));
        let (file, tenth) = (sample::file(dir, kind, self.rows)?, sample::file(dir, kind, self.rows / 10)?);
        let small = pass::run_in_child(&tenth, PARTITIONS, true)?;
        let (mut passes, mut duckdb_passes) = (Vec::new(), Vec::new());
        for _ in 0..self.repetitions {
            let one = pass::run_in_child(&file, PARTITIONS, passes.is_empty())?;
            ensure!(one.rows == self.rows, "{} rows of {} were read", one.rows, self.rows);
            log_progress(&format!(
                "{}: {:.2} s, of which {:.2} s to open it",
                kind.name(),
                one.seconds,
                one.open_seconds
            ));
            passes.push(one);
            if let Some(duckdb) = duckdb {
                let one = duckdb.read(&file, threads)?;
                ensure!(one.rows == self.rows, "DuckDB read {} rows of {}", one.rows, self.rows);
                log_progress(&format!("{}: DuckDB {:.2} s", kind.name(), one.seconds));
                duckdb_passes.push(one);
            }
        }
        let bytes = std::fs::metadata(&file)?.len();
        let (seconds, spread) = median_and_spread(&passes.iter().map(|one| one.seconds).collect::<Vec<_>>());
        let mut result = json!({
            "kind": kind.name(),
            "bytes": bytes,
            "threads": threads,
            "seconds": seconds,
            "spread": spread,
            "rows_per_s": self.rows as f64 / seconds,
            "bytes_per_s": bytes as f64 / seconds,
            "check_seconds": passes[0].check_seconds,
            "peak_bytes": passes.iter().map(|one| one.peak_bytes).max(),
            "peak_bytes_of_a_tenth": small.peak_bytes,
            "readings": passes,
        });
        if let Some(one) = duckdb_passes.first() {
            let (duckdb_seconds, spread) =
                median_and_spread(&duckdb_passes.iter().map(|one| one.seconds).collect::<Vec<_>>());
            result["duckdb"] = json!({
                "version": one.version,
                "seconds": duckdb_seconds,
                "spread": spread,
                "rows_per_s": self.rows as f64 / duckdb_seconds,
                "peak_bytes": duckdb_passes.iter().map(|one| one.peak_bytes).max(),
            });
            result["ratio"] = json!(duckdb_seconds / seconds);
            result["holds"] = json!(duckdb_seconds / seconds >= TARGET);
        }
        Ok(result)
    }
}

fn line(file: &Value) -> String {
    let number = |value: &Value| value.as_f64().unwrap_or(f64::NAN);
    let mib = |value: &Value| number(value) / (1 << 20) as f64;
    let mut line = format!(
        "{}: {:.0} rows/s, {:.0} MiB/s, {:.2} s (spread {:.0} %); peak memory {:.0} MiB, at a tenth of the rows {:.0} MiB; a check before takes {:.2} s",
        file["kind"].as_str().unwrap_or_default(),
        number(&file["rows_per_s"]),
        mib(&file["bytes_per_s"]),
        number(&file["seconds"]),
        number(&file["spread"]) * 100.0,
        mib(&file["peak_bytes"]),
        mib(&file["peak_bytes_of_a_tenth"]),
        number(&file["check_seconds"]),
    );
    if let Some(ratio) = file["ratio"].as_f64() {
        let duckdb = &file["duckdb"];
        line += &format!(
            "\n{:.2} x DuckDB {} (bar: {TARGET} x), which takes {:.2} s and {:.0} MiB",
            ratio,
            duckdb["version"].as_str().unwrap_or_default(),
            number(&duckdb["seconds"]),
            mib(&duckdb["peak_bytes"]),
        );
    }
    line
}
