//! `stoa training-set`: joins labels with the history of a view.

use clap::Args;
use serde::Serialize;
use stoa_runtime::cli::Connect;

use crate::common::accept::AcceptArgs;
use crate::common::file_format::FileFormatArgs;
use crate::common::python::{check_installed, execute, job};

const EXAMPLES: &str = "Examples:
  stoa training-set shop/rank_products@1 labels.parquet --time ordered_at --output train.parquet --name march
  stoa training-set --name shop/march --output again.parquet";

#[derive(Debug, Args, Serialize)]
#[command(after_help = EXAMPLES)]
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
    #[arg(long = "output", alias = "to", value_name = "FILE")]
    to: String,
    /// Save the training set under this name, so that it can be reproduced.
    #[arg(long)]
    name: Option<String>,
    /// Use only the values that had arrived by each label's time, as an online read would have.
    #[arg(long, requires = "view")]
    as_served: bool,
    /// Leave out events at exactly a label's time, such as the label's own row. Feature groups with aggregates always
    /// do, except with --as-served.
    #[arg(long, requires = "view")]
    strictly_before: bool,
    /// Use events only after this pipeline latency, such as 5m, for all feature groups or for one; may be repeated.
    #[arg(long, value_name = "[GROUP=]DURATION", requires = "view")]
    delay: Vec<String>,
    /// Give all labels the current values of the feature groups without an event time, or of the listed ones.
    #[arg(long, value_name = "GROUP,...", num_args = 0..=1, require_equals = true, value_delimiter = ',')]
    #[arg(requires = "view")]
    current_values: Option<Vec<String>>,
    #[command(flatten)]
    #[serde(flatten)]
    accept: AcceptArgs,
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
    reading: FileFormatArgs,
}

impl TrainingSetCommand {
    pub fn run(self) -> anyhow::Result<u8> {
        if let Some(flag) = self.reading.flags().first() {
            anyhow::ensure!(self.labels.is_some(), "{flag} needs a file of labels");
        }
        // An older package would return leaks, and ignore options.
        check_installed("offline/_training/leaks.py")?;
        execute(&self.connect, job("training_set", &self)?)
    }
}
