//! `stoa-bench start`: measures a new user's wait for the first read.
//!
//! It starts `stoa dev` in an empty directory, and applies, loads and reads its example as the README does. It then
//! restarts on the same data and reads again.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Args;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use stoa_env::{Clock, RealClock};

use crate::host::machine::{self, Cores};
use crate::host::process::stoa_program;
use crate::loadgen::median_and_spread;

/// The target time from startup to the first response.
const TARGET: Duration = Duration::from_secs(3);

/// Options of `stoa-bench start`.
#[derive(Debug, Args)]
pub struct StartBench {
    /// Path to the stoa binary. Default: next to this binary.
    #[arg(long)]
    program: Option<PathBuf>,
    /// Number of repetitions. Each starts in an empty directory, then restarts with the data.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=100))]
    repetitions: u64,
    /// Print one JSON object instead of lines.
    #[arg(long)]
    json: bool,
}

impl StartBench {
    /// Prints the results. Exit status 1 if the target is missed.
    pub fn run(&self) -> anyhow::Result<ExitCode> {
        let program = stoa_program(self.program.as_deref())?;
        let (mut first, mut again) = (Vec::new(), Vec::new());
        for _ in 0..self.repetitions {
            let dir = tempfile::tempdir()?;
            first.push(to_first_read(&program, dir.path(), true)?.as_secs_f64());
            again.push(to_first_read(&program, dir.path(), false)?.as_secs_f64());
        }
        let ((first, first_spread), (again, again_spread)) = (median_and_spread(&first), median_and_spread(&again));
        let holds = first.max(again) <= TARGET.as_secs_f64();
        if self.json {
            let result = json!({
                "machine": machine::describe(&Cores::of_this_process()?), "bar_seconds": TARGET.as_secs(), "holds": holds,
                "new": { "seconds": first, "spread": first_spread }, "again": { "seconds": again, "spread": again_spread },
            });
            println!("{}", serde_json::to_string_pretty(&result)?);
        } else {
            println!(
                "`stoa dev` in an empty directory, then apply, load and get: {first:.2} s (spread {:.0} %)",
                first_spread * 100.0
            );
            println!("`stoa dev` on its data, then get: {again:.2} s (spread {:.0} %)", again_spread * 100.0);
            println!("bar: {} s, which {}", TARGET.as_secs(), if holds { "holds" } else { "is missed" });
        }
        Ok(if holds { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }
}

/// A running `stoa dev`, which is shut down gracefully on drop.
struct Dev(Child);

impl Drop for Dev {
    fn drop(&mut self) {
        let id = i32::try_from(self.0.id()).ok().and_then(Pid::from_raw);
        // The process may have exited already.
        let _gone = id.map(|id| kill_process(id, Signal::INT));
        let _gone = self.0.wait();
    }
}

fn to_first_read(program: &Path, dir: &Path, is_new: bool) -> anyhow::Result<Duration> {
    let start = RealClock.boot();
    let mut dev = Dev(command(program, dir, &["dev"]).stdout(Stdio::piped()).spawn()?);
    let stdout = dev.0.stdout.take().context("its output is piped")?;
    // It prints its first line once it serves requests.
    let first_line = BufReader::new(stdout).lines().next().context("`stoa dev` ended")??;
    ensure!(first_line.starts_with("Three nodes"), "`stoa dev` says {first_line:?}");
    if is_new {
        run(program, dir, &["apply", "-f", "stoa-data/example/shop.yaml"])?;
        run(program, dir, &["load", "shop/products@1", "stoa-data/example/products.csv"])?;
    }
    let read = run(program, dir, &["get", "shop/rank@1", "product_id=1", "--json"])?;
    let took = RealClock.boot().since(start);
    ensure!(read.contains("title"), "the first read says {read}");
    Ok(took)
}

fn run(program: &Path, dir: &Path, args: &[&str]) -> anyhow::Result<String> {
    let output = command(program, dir, args).output()?;
    ensure!(output.status.success(), "stoa {}: {}", args.join(" "), String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

/// Builds a command without the connection settings in the environment, which a new user would not have.
fn command(program: &Path, dir: &Path, args: &[&str]) -> Command {
    let mut command = Command::new(program);
    command.args(args).current_dir(dir).stdin(Stdio::null());
    for name in ["STOA_SEEDS", "STOA_CERTS", "STOA_ZONE", "STOA_PROJECT", "STOA_PRINCIPAL"] {
        command.env_remove(name);
    }
    command
}
