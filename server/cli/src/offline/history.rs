//! `stoa history`: shows, reads and repairs the history of feature groups.

pub mod status;
mod takeover;

use clap::{Args, Subcommand};
use serde::Serialize;
use stoa_runtime::cli::Connect;

use crate::common::accept::AcceptArgs;
use crate::common::block_on;
use crate::common::file_format::FileFormatArgs;
use crate::common::python::{check_installed, execute, job};

#[derive(Debug, Subcommand)]
pub enum HistoryCommand {
    /// Show the location, archiver, stored rows and open gaps of histories. Stored rows include deletes and repeated
    /// writes, so reads can return fewer. Exit with status 1 if one has no archiver, a problem or open gaps.
    Status(status::StatusCommand),
    /// Write the rows of a period to a Parquet file, for example to use them as labels.
    Read(ReadCommand),
    /// List the periods in which a history may lack writes, or accept them.
    Gaps(GapsCommand),
    /// Add old rows from a file or an earlier version to a history, without writing them to the cluster.
    Backfill(BackfillCommand),
    /// Withdraw a backfill of events that has not been refilled.
    UndoBackfill(UndoBackfillCommand),
    /// Write the newest values in a history to the feature group.
    Refill(RefillCommand),
    /// Decide whether the archiver takes over the history tables after a restore or a forced promotion.
    Takeover(takeover::TakeoverCommand),
}

impl HistoryCommand {
    pub fn run(self) -> anyhow::Result<u8> {
        match self {
            Self::Status(command) => block_on(Box::pin(command.run())),
            Self::Takeover(command) => block_on(Box::pin(command.run())),
            Self::Read(command) => {
                check_installed("offline/_history_read.py")?;
                execute(&command.connect, job("history_read", &command)?)
            }
            Self::Gaps(command) => execute(&command.connect, job("gaps", &command)?),
            Self::Backfill(command) => execute(&command.connect, job("backfill", &command)?),
            Self::UndoBackfill(command) => execute(&command.connect, job("undo_backfill", &command)?),
            Self::Refill(command) => execute(&command.connect, job("refill", &command)?),
        }
    }
}

#[derive(Debug, Args, Serialize)]
pub struct ReadCommand {
    /// Feature group, as PROJECT/NAME@VERSION.
    group: String,
    /// The first event time to include, such as 2027-03-01, 2027-03-01T02:00:00Z or "30d ago".
    #[arg(long, value_name = "TIME")]
    start: Option<String>,
    /// The first event time to exclude.
    #[arg(long, value_name = "TIME")]
    end: Option<String>,
    /// Read only this feature, with the keys and the event time; may be repeated.
    #[arg(long, value_name = "NAME")]
    column: Vec<String>,
    /// Rename a column; may be repeated.
    #[arg(long, value_name = "OLD=NEW")]
    rename: Vec<String>,
    /// The Parquet file to write.
    #[arg(long = "output", alias = "to", value_name = "FILE")]
    to: String,
    #[command(flatten)]
    #[serde(flatten)]
    accept: AcceptArgs,
    /// Continue even if the history has open gaps.
    #[arg(long)]
    accept_gaps: bool,
    /// Use the history as it is, without waiting for an archiver to add the latest writes.
    #[arg(long)]
    no_wait: bool,
    /// Replace the output file if it exists.
    #[arg(long)]
    overwrite: bool,
    /// Memory for the query, such as 4GB. Beyond it, the query uses temporary files.
    #[arg(long, value_name = "SIZE")]
    memory_limit: Option<String>,
    /// Print the report as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    #[serde(skip)]
    connect: Connect,
}

#[derive(Debug, Args, Serialize)]
pub struct GapsCommand {
    /// Feature group, as PROJECT/NAME@VERSION.
    group: String,
    /// Accept the open gaps, so that training sets can be built despite them.
    #[arg(long)]
    accept: bool,
    /// Print JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    #[serde(skip)]
    connect: Connect,
}

#[derive(Debug, Args, Serialize)]
pub struct BackfillCommand {
    /// Feature group, as PROJECT/NAME@VERSION.
    group: String,
    /// A Parquet or CSV file, a directory of them, or a Delta table, as a local path or s3://BUCKET/PATH. To inherit a
    /// history: its feature group, or the location of its table.
    file: String,
    /// Name of the backfill. Each name is backfilled only once. [default: a hash of the file and the options]
    #[arg(long)]
    name: Option<String>,
    /// Backfill this version of a Delta table instead of the newest.
    #[arg(long, value_name = "VERSION")]
    table_version: Option<u64>,
    /// Inherit only the rows with event times before this one, such as 2027-03-01T02:00:00Z.
    #[arg(long, value_name = "TIME")]
    before: Option<String>,
    /// For aggregates, add the events even if they overlap existing ones or lack a field.
    #[arg(long)]
    force: bool,
    /// Check the file without adding its rows.
    #[arg(long)]
    dry_run: bool,
    /// Write every invalid row's file, line and reason to FILE as JSON Lines.
    #[arg(long, value_name = "FILE")]
    bad_rows: Option<String>,
    /// How to handle invalid rows: write nothing, or skip them.
    #[arg(long, default_value = "abort", value_parser = ["abort", "skip"])]
    on_bad: String,
    /// Ignore columns that are not in the feature group even if the file lacks some features.
    #[arg(long)]
    ignore_unknown: bool,
    /// Event time for a feature group with `event_time: none`, such as 2027-03-01T02:00:00Z. It does not fill in empty
    /// times. Required for such a feature group.
    #[arg(long, value_name = "TIME", value_parser = crate::common::time::parse_event_time)]
    at: Option<i64>,
    /// Print the report as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    #[serde(skip)]
    connect: Connect,
    #[command(flatten)]
    #[serde(flatten)]
    reading: FileFormatArgs,
}

#[derive(Debug, Args, Serialize)]
pub struct UndoBackfillCommand {
    /// Feature group, as PROJECT/NAME@VERSION.
    group: String,
    /// Number of the backfill, as shown by a refused refill. An unknown number lists them all.
    number: u64,
    #[command(flatten)]
    #[serde(skip)]
    connect: Connect,
}

#[derive(Debug, Args, Serialize)]
pub struct RefillCommand {
    /// Feature group, as PROJECT/NAME@VERSION.
    group: String,
    /// The history table to read. [default: the feature group's own]
    #[arg(long, value_name = "TABLE")]
    from: Option<String>,
    /// For aggregates, send only the events before this time, such as 2027-03-01T02:00:00Z.
    #[arg(long, value_name = "TIME")]
    before: Option<String>,
    /// For aggregates, add the events even if they overlap existing ones or lack a field.
    #[arg(long)]
    force: bool,
    /// Use the history as it is, without waiting for an archiver to add the latest writes.
    #[arg(long)]
    no_wait: bool,
    /// Print the report as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    #[serde(skip)]
    connect: Connect,
}
