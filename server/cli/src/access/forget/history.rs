//! Starts the Python package to erase keys from history tables.

use std::io::Write;
use std::process::Stdio;

use anyhow::{Context, ensure};
use serde_json::json;
use stoa_erasure::{HistoryJob, HistoryResult};
use stoa_runtime::cli::Connect;

use crate::common::python;

pub(super) fn erase(connect: &Connect, job: &HistoryJob) -> Vec<HistoryResult> {
    let mut results = Vec::new();
    if let Err(error) = run(connect, job, &mut results) {
        results.push(HistoryResult::aborted(error));
    }
    results
}

fn run(connect: &Connect, job: &HistoryJob, results: &mut Vec<HistoryResult>) -> anyhow::Result<()> {
    // The job goes to standard input, because keys are private and need not fit the environment.
    let input = serde_json::to_vec(job)?;
    let mut python = python::command(connect, json!({"command": "forget"}))?;
    let mut python = python.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().context("starting Python")?;
    // If Python fails early, its exit status says more than the broken pipe.
    let sent = python.stdin.take().expect("it was piped").write_all(&input);
    let output = python.wait_with_output()?;
    for line in String::from_utf8_lossy(&output.stdout).lines() {
        results.push(serde_json::from_str(line).context("reading the results from Python")?);
    }
    ensure!(output.status.success(), "Python ended with {}; it needs Stoa's `offline` extra", output.status);
    Ok(sent?)
}
