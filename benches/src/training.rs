//! `stoa-bench training`: runs the benchmarks of the offline store, which are in Python.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Context, ensure};
use clap::Args;

use crate::machine::{self, Cores};
use crate::process::say;

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/python");

/// Options of `stoa-bench training`.
#[derive(Debug, Args)]
pub struct TrainingBench {
    /// Python interpreter with a release build of the package, its `offline` extra, and Feast.
    #[arg(long, env = "STOA_FEAST_PYTHON", default_value = "python3")]
    python: PathBuf,
    /// Number of labels. The history has 10 times as many rows.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..))]
    labels: u64,
    /// A smaller number of labels for the comparison with Feast; 0 omits it.
    #[arg(long)]
    feast_labels: Option<u64>,
    /// Omit the run at 10 times the size.
    #[arg(long)]
    no_scale: bool,
    /// Number of rows that are loaded and archived; 0 omits that.
    #[arg(long, default_value_t = 5_000_000)]
    archiver_rows: u64,
    /// Number of interleaved repetitions.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=100))]
    repetitions: u64,
}

impl TrainingBench {
    /// Measures, and prints the figures beside their bars.
    pub fn run(&self) -> anyhow::Result<ExitCode> {
        say(&format!("{:<18}{}", "machine", machine::describe(&Cores::of_this_process()?)));
        let mut sizes = vec![format!("--labels={}", self.labels)];
        sizes.extend(self.feast_labels.map(|labels| format!("--feast-labels={labels}")));
        sizes.extend(self.no_scale.then(|| "--no-scale".to_owned()));
        self.run_script("training.py", &sizes)?;
        self.run_script("training_skew.py", &[format!("--events={}", self.labels)])?;
        if self.archiver_rows > 0 {
            self.run_script("archiver.py", &[format!("--rows={}", self.archiver_rows)])?;
        }
        Ok(ExitCode::SUCCESS)
    }

    fn run_script(&self, name: &str, options: &[String]) -> anyhow::Result<()> {
        let mut script = Command::new(&self.python);
        script.arg(Path::new(SCRIPTS).join(name)).args(options).arg(format!("--rounds={}", self.repetitions));
        let status = script.status().context("starting --python")?;
        ensure!(status.success(), "{name} failed ({status}); see --python");
        Ok(())
    }
}
