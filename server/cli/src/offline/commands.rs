//! The commands that work on history tables. They run the Python package, so that this program does not link Delta Lake
//! or DuckDB.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, bail};
use clap::Args;
use serde::Serialize;

use crate::Connect;
use crate::common::file_format::ReadingArgs;

const INSTALL: &str = "install it from a Stoa checkout with `pip install \"./python[offline]\"` or from its wheel \
    (`stoa` on PyPI is an unrelated package), or set STOA_PYTHON to an interpreter that has it";
/// Exits with status 1 unless the package has the file that its argument names. It imports nothing, to be quick.
const HAS_PACKAGE: &str = "import importlib.util as u, os, sys; s = u.find_spec('stoa'); \
    sys.exit(not (s and s.origin and os.path.exists(os.path.join(os.path.dirname(s.origin), sys.argv[1]))))";

const ARCHIVE_EXAMPLES: &str = "Examples:
  stoa archive --to /var/lib/stoa-history
  stoa archive --to s3://features/history --group shop/baskets@1";

const TRAINING_EXAMPLES: &str = "Examples:
  stoa training-set shop/rank_products@1 labels.parquet --time ordered_at --to train.parquet --name march
  stoa training-set --name shop/march --to again.parquet";

#[derive(Debug, Args, Serialize)]
#[command(after_help = ARCHIVE_EXAMPLES)]
pub struct ArchiveCommand {
    /// Directory or s3://BUCKET/PATH for the tables.
    #[arg(long, value_name = "DEST")]
    to: String,
    /// Archive only this feature group; may be repeated. [default: every feature group with history that you may
    /// archive]
    #[arg(long = "group", value_name = "PROJECT/NAME@VERSION")]
    groups: Vec<String>,
    /// Continue the table of an earlier feature group with this name, for example after a restore; may be repeated.
    #[arg(long, value_name = "PROJECT/NAME@VERSION")]
    adopt: Vec<String>,
    /// Commit at least this often.
    #[arg(long, value_name = "SECONDS", default_value_t = 60.0, value_parser = parse_interval)]
    interval: f64,
    /// Archive the writes acknowledged so far, and exit.
    #[arg(long)]
    once: bool,
    /// This archiver's name in `stoa history status`. [default: HOST-PID]
    #[arg(long)]
    name: Option<String>,
    #[command(flatten)]
    #[serde(skip)]
    connect: Connect,
}

impl ArchiveCommand {
    pub fn run(self) -> anyhow::Result<u8> {
        execute(&self.connect, job("archive", &self)?)
    }
}

fn parse_interval(text: &str) -> Result<f64, &'static str> {
    let seconds = text.parse().ok().filter(|seconds| *seconds > 0.0 && *seconds <= 86_400.0);
    seconds.ok_or("expected a number of seconds above 0 and up to 86400")
}

#[derive(Debug, Args, Serialize)]
#[command(after_help = TRAINING_EXAMPLES)]
pub struct TrainingSetCommand {
    /// Feature view, as PROJECT/NAME@VERSION. Omit it to reproduce the training set that --name refers to.
    #[arg(required_unless_present = "name", requires_all = ["labels", "time"])]
    view: Option<String>,
    /// Parquet file, CSV file or Delta table with the view's keys, a time column and any other columns.
    labels: Option<String>,
    /// The time column of the labels.
    #[arg(long, value_name = "COLUMN", requires = "view")]
    time: Option<String>,
    /// The Parquet file to write.
    #[arg(long, value_name = "FILE")]
    to: String,
    /// Save the training set under this name, so that it can be reproduced.
    #[arg(long)]
    name: Option<String>,
    /// Use only the values that had arrived by each label's time, as an online read would have.
    #[arg(long, requires = "view")]
    as_served: bool,
    /// Leave out events at exactly a label's time, such as the label's own event.
    #[arg(long, requires = "view")]
    strictly_before: bool,
    /// Use events only after this pipeline latency, such as 5m, for all feature groups or for one; may be repeated.
    #[arg(long, value_name = "[GROUP=]DURATION", requires = "view")]
    delay: Vec<String>,
    /// Give all labels the current values of the feature groups without an event time, or of the listed ones.
    #[arg(long, value_name = "GROUP,...", num_args = 0..=1, require_equals = true, value_delimiter = ',')]
    #[arg(requires = "view")]
    current_values: Option<Vec<String>>,
    /// Continue even if a history has open gaps.
    #[arg(long)]
    accept_gaps: bool,
    /// Use the history as it is, without waiting for an archiver to add the latest writes.
    #[arg(long)]
    no_wait: bool,
    /// Replace the output file if it exists.
    #[arg(long)]
    overwrite: bool,
    /// Memory for the join, such as 4GB. Beyond it, the join uses temporary files.
    #[arg(long, value_name = "SIZE")]
    memory_limit: Option<String>,
    /// Print the report as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    #[serde(skip)]
    connect: Connect,
    #[command(flatten)]
    reading: ReadingArgs,
}

impl TrainingSetCommand {
    pub fn run(self) -> anyhow::Result<u8> {
        if self.strictly_before || !self.delay.is_empty() || self.current_values.is_some() {
            // An older package would ignore these options.
            check_installed("offline/_visibility.py")?;
        }
        if let Some(flag) = self.reading.flags().first() {
            anyhow::ensure!(self.labels.is_some(), "{flag} needs a file of labels");
            check_installed("_file_options.py")?;
        }
        execute(&self.connect, job("training_set", &self)?)
    }
}

#[derive(Debug, Args, Serialize)]
pub struct CompareCommand {
    /// Feature view, as PROJECT/NAME@VERSION.
    view: String,
    /// Number of keys to sample.
    #[arg(long, value_name = "COUNT", default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..))]
    keys: u32,
    /// Print JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    #[serde(skip)]
    connect: Connect,
}

impl CompareCommand {
    pub fn run(self) -> anyhow::Result<u8> {
        execute(&self.connect, job("compare", &self)?)
    }
}

/// The options of a command with its name, as `python/package/stoa/offline/__main__.py` expects them.
pub fn job(name: &str, options: &impl Serialize) -> anyhow::Result<serde_json::Value> {
    let mut job = serde_json::to_value(options)?;
    job["command"] = name.into();
    Ok(job)
}

/// Replaces this process with the job, so that signals reach it.
pub fn execute(connect: &Connect, job: serde_json::Value) -> anyhow::Result<u8> {
    Err(command(connect, job)?.exec()).with_context(|| format!("starting {}", python().display()))
}

/// The process that runs a job, once it is known that Python and the package are installed. The job and the connection
/// settings are passed in the environment, because they contain secrets.
pub fn command(connect: &Connect, job: serde_json::Value) -> anyhow::Result<Command> {
    check_installed("offline")?;
    let found = connect.find(Path::new(stoa_runtime::dev::DIR))?;
    let seeds = Vec::from_iter(found.seeds.iter().map(ToString::to_string)).join(",");
    let mut command = interpreter();
    command.args(["-m", "stoa.offline"]).env("STOA_OFFLINE_JOB", job.to_string());
    command.env("STOA_SEEDS", seeds).env("STOA_CERTS", found.certs).env("STOA_ZONE", found.zone);
    command.env("STOA_PRINCIPAL", &connect.principal).env("STOA_PROJECT", &connect.project);
    for (name, secret) in [("STOA_API_KEY", &connect.api_key), ("STOA_TOKEN", &connect.token)] {
        match secret {
            Some(secret) => command.env(name, secret),
            None => command.env_remove(name),
        };
    }
    Ok(command)
}

/// Like [`command`], for a job that does not connect.
pub fn without_cluster(job: &serde_json::Value) -> anyhow::Result<Command> {
    check_installed("_infer.py")?;
    let mut command = interpreter();
    command.args(["-m", "stoa.offline"]).env("STOA_OFFLINE_JOB", job.to_string());
    Ok(command)
}

/// Fails unless the Python package has this file or directory.
pub fn check_installed(part: &str) -> anyhow::Result<()> {
    let python = python();
    let probe = interpreter().args(["-c", HAS_PACKAGE, part]).stdin(Stdio::null()).output();
    let python = python.display();
    match probe {
        Ok(probe) if probe.status.success() => Ok(()),
        Ok(_) => {
            bail!("this command needs the Python package stoa, but {python} lacks it or has an older one; {INSTALL}")
        }
        Err(error) => {
            bail!("this command needs Python and its package stoa, but {python} cannot be started ({error}); {INSTALL}")
        }
    }
}

/// Python would otherwise import modules from the current directory. Version 3.10 ignores the variable.
fn interpreter() -> Command {
    let mut command = Command::new(python());
    command.env("PYTHONSAFEPATH", "1");
    command
}

fn python() -> OsString {
    std::env::var_os("STOA_PYTHON").unwrap_or_else(|| "python3".into())
}
