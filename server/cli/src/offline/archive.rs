//! `stoa archive`: archives the changes of feature groups to history tables.

use clap::Args;
use serde::Serialize;
use stoa_runtime::cli::Connect;

use crate::common::python::{execute, job};

const EXAMPLES: &str = "Examples:
  stoa archive --history /var/lib/stoa-history
  stoa archive --history s3://features/history --group shop/baskets@1";

#[derive(Debug, Args, Serialize)]
#[command(after_help = EXAMPLES)]
pub struct ArchiveCommand {
    /// Directory or s3://BUCKET/PATH for the tables.
    #[arg(long = "history", alias = "to", value_name = "DEST")]
    to: String,
    /// Archive only this feature group, as PROJECT/NAME@VERSION; may be repeated. [default: every feature group with history that you may
    /// archive]
    #[arg(long = "group", value_name = "GROUP")]
    groups: Vec<String>,
    /// Continue the table of an earlier feature group with this name, for example after a restore; may be repeated.
    #[arg(long, value_name = "GROUP")]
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
