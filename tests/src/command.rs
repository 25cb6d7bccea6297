//! Runs the CLI against a cluster.

use std::process::{Output, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use stoa::local_cluster::LocalCluster;
use tokio::process::{Child, Command};

use crate::wait::LIMIT;

/// The result of a command that has exited.
#[derive(Debug)]
pub struct Finished {
    /// The exit status, or `None` if a signal killed the command.
    pub code: Option<i32>,
    /// Its standard output.
    pub out: String,
    /// Its standard error.
    pub err: String,
}

impl Finished {
    /// Returns an error with the command's output unless its exit status is 0.
    pub fn succeeded(self) -> anyhow::Result<Self> {
        ensure!(self.code == Some(0), "it ended with {:?}\n{}\n{}", self.code, self.out, self.err);
        Ok(self)
    }

    /// Whether its standard output or standard error contains this text.
    pub fn printed(&self, text: &str) -> bool {
        self.out.contains(text) || self.err.contains(text)
    }

    /// Its standard output as JSON.
    pub fn json(&self) -> anyhow::Result<serde_json::Value> {
        serde_json::from_str(&self.out).with_context(|| format!("not JSON: {}\n{}", self.out, self.err))
    }
}

/// A CLI command that connects to the cluster from `zone`. Dropping its handle kills the process.
pub fn command(cluster: &LocalCluster, zone: &str, args: &[&str]) -> Command {
    let seeds: Vec<String> = cluster.seeds().iter().map(ToString::to_string).collect();
    let mut command = Command::new(&cluster.options().program);
    command
        .args(args)
        .current_dir(cluster.dir())
        .env("STOA_SEEDS", seeds.join(","))
        .env("STOA_CERTS", cluster.certs())
        .env("STOA_ZONE", zone)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true);
    command
}

/// Runs the CLI in zone `a` and waits for it to exit.
pub async fn run(cluster: &LocalCluster, args: &[&str]) -> anyhow::Result<Finished> {
    finish(command(cluster, "a", args)).await.with_context(|| format!("stoa {}", args.join(" ")))
}

/// Runs a command and waits up to [`LIMIT`] for it to exit.
pub async fn finish(command: Command) -> anyhow::Result<Finished> {
    finish_within(command, LIMIT).await
}

/// [`finish`] with another time limit.
pub async fn finish_within(mut command: Command, limit: Duration) -> anyhow::Result<Finished> {
    collect(command.output(), limit).await
}

/// Waits for a command that is already running.
pub async fn wait_for(child: Child) -> anyhow::Result<Finished> {
    collect(child.wait_with_output(), LIMIT).await
}

async fn collect(output: impl Future<Output = std::io::Result<Output>>, limit: Duration) -> anyhow::Result<Finished> {
    let output = tokio::time::timeout(limit, output).await;
    let output = output.with_context(|| format!("it did not end within {limit:?}"))??;
    Ok(Finished {
        code: output.status.code(),
        out: String::from_utf8(output.stdout)?,
        err: String::from_utf8(output.stderr)?,
    })
}
