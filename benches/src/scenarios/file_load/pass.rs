//! One pass over a file. It runs in a separate process, so that the peak resident memory is that of the pass alone.

#![allow(clippy::disallowed_methods)] // benchmarks use the real clock

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::sync::Arc;
use std::time::Instant;

use anyhow::ensure;
use clap::Args;
use serde::{Deserialize, Serialize};
use stoa_runtime::load::{Batcher, Item, LoadOptions, Silent, check_file, open_file, read_file};

use super::sample;
use crate::host::usage;

/// The result of one pass. The field names appear in the JSON output.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Pass {
    /// The number of rows in the batches.
    pub rows: u64,
    /// The time from opening the file to the last row, excluding validation.
    pub seconds: f64,
    /// The part of `seconds` until the columns were known and the first row could be read.
    pub open_seconds: f64,
    /// The time of the validation pass of `--on-bad abort`. It is not included in `seconds`.
    pub check_seconds: f64,
    /// The CPU time of all threads during `seconds`.
    pub cpu_seconds: f64,
    /// The total size of the batches.
    pub batch_bytes: u64,
    /// The peak resident memory.
    pub peak_bytes: u64,
}

/// Read a file like `stoa load`, without sending the batches, and print JSON.
#[derive(Debug, Args)]
pub struct LoadOnce {
    file: PathBuf,
    /// Number of destination partitions.
    #[arg(long)]
    partitions: usize,
    /// Check for invalid rows first.
    #[arg(long)]
    check: bool,
}

impl LoadOnce {
    pub fn run(&self) -> anyhow::Result<ExitCode> {
        println!("{}", serde_json::to_string(&self.read()?)?);
        Ok(ExitCode::SUCCESS)
    }

    fn read(&self) -> anyhow::Result<Pass> {
        let (group, set) = (sample::group(), sample::partitions(self.partitions));
        let (start, cpu_before) = (Instant::now(), usage::own_cpu_time());
        let (source, _digest) = open_file(&self.file, &group, LoadOptions::new(sample::LOADED_US))?;
        let (opened, cpu_opened) = (Instant::now(), usage::own_cpu_time());
        if self.check {
            ensure!(check_file(&source, &Silent)?.rows_bad == 0, "the file has bad rows");
        }
        let (checked, cpu_checked) = (Instant::now(), usage::own_cpu_time());
        let batcher = Batcher::new(&group, &source.features(), &set, super::ROWS_PER_BATCH)?;
        let mut items = read_file(Arc::new(source), batcher)?;
        let (mut rows, mut batch_bytes, mut rows_read) = (0, 0, 0);
        tokio::runtime::Builder::new_current_thread().build()?.block_on(async {
            loop {
                match items.next().await {
                    Item::Batch(ready) => {
                        rows += ready.batch.rows() as u64;
                        batch_bytes += ready.batch.bytes().len() as u64;
                    }
                    Item::Rows { read, .. } => rows_read += read,
                    Item::End => return Ok(()),
                    Item::Failed(error) => return Err(error),
                }
            }
        })?;
        let (ended, cpu_ended) = (Instant::now(), usage::own_cpu_time());
        ensure!(rows == rows_read, "{rows_read} rows were read, and {rows} are in batches");
        Ok(Pass {
            rows,
            seconds: ((ended - checked) + (opened - start)).as_secs_f64(),
            open_seconds: (opened - start).as_secs_f64(),
            check_seconds: (checked - opened).as_secs_f64(),
            cpu_seconds: ((cpu_ended - cpu_checked) + (cpu_opened - cpu_before)).as_secs_f64(),
            batch_bytes,
            peak_bytes: usage::peak_bytes(std::process::id())?,
        })
    }
}

/// Runs one pass in a child process.
pub fn run_in_child(file: &Path, partitions: usize, check: bool) -> anyhow::Result<Pass> {
    let mut command = Command::new(std::env::current_exe()?);
    command.arg("load-once").arg(file).args(["--partitions", &partitions.to_string()]);
    if check {
        command.arg("--check");
    }
    let out = command.output()?;
    ensure!(out.status.success(), "stoa-bench load-once: {}", String::from_utf8_lossy(&out.stderr));
    Ok(serde_json::from_slice(&out.stdout)?)
}
