//! `stoa compare`: compares the online or logged values of a view with its history.

use clap::Args;
use serde::Serialize;
use stoa_runtime::cli::Connect;

use crate::common::logged::LogArgs;
use crate::common::python::{execute, job};

#[derive(Debug, Args, Serialize)]
pub struct CompareCommand {
    /// Feature view, as PROJECT/NAME@VERSION.
    view: String,
    /// Number of keys to sample, or of logged rows.
    #[arg(long, value_name = "COUNT", default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..))]
    keys: u32,
    #[command(flatten)]
    #[serde(flatten)]
    logged: LogArgs,
    /// Print JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    #[serde(skip)]
    connect: Connect,
}

impl CompareCommand {
    pub fn run(self) -> anyhow::Result<u8> {
        let name = if self.logged.check()? { "compare_log" } else { "compare" };
        execute(&self.connect, job(name, &self)?)
    }
}
