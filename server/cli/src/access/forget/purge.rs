//! `stoa forget purge`.

use std::time::Duration;

use anyhow::bail;
use clap::Args;
use serde_json::{Value, json};
use stoa_env::Transport;
use stoa_erasure::{ErasureError, Purge, Status};
use stoa_protocol::erasure_status::ErasureId;

use super::status::{NONE_PENDING, report};
use super::{Client, Common};
use crate::common::python;
use crate::common::terminal::note;

pub(super) const TIMEOUT_S: u32 = 600;
const SWEEP_POLL: Duration = Duration::from_millis(50);

#[derive(Debug, Args)]
pub(super) struct PurgeCommand {
    /// Wait only for this erasure.
    pub id: Option<ErasureId>,
    /// Confirm that another entity with the same key columns identifies the same people. Can be repeated.
    #[arg(long, value_name = "ENTITY")]
    pub include: Vec<String>,
    /// Leave the history tables of an entity alone, and its rows that have restored keys. Can be repeated.
    #[arg(long, value_name = "ENTITY")]
    pub exclude_history: Vec<String>,
    /// Also erase the history tables under this destination. Those that the cluster has archived to are found
    /// without it. Can be repeated.
    #[arg(long, value_name = "DEST")]
    pub history: Vec<String>,
    /// Wait up to this many seconds, and then exit with status 3. The purge continues afterwards.
    #[arg(long, value_name = "SECONDS", default_value_t = TIMEOUT_S)]
    pub wait: u32,
    #[command(flatten)]
    pub common: Common,
}

impl PurgeCommand {
    pub async fn run(self) -> anyhow::Result<u8> {
        let statuses = self.purge(self.common.connect.client().await?).await?;
        report(&statuses, self.id, self.common.access.json, NONE_PENDING)
    }

    pub async fn purge(&self, client: Client) -> Result<Vec<Status>, ErasureError> {
        stoa_erasure::decide(&client, self.id, &self.include, &self.exclude_history).await?;
        let mut purge = Purge::start(client, self.id, Duration::from_secs(self.wait.into())).await?;
        note(&format!("purging for up to {} s; `stoa forget status --pending` shows the progress", self.wait));
        loop {
            if let Some(statuses) = purge.wait().await? {
                return Ok(statuses);
            }
            let job = json!({
                "command": "sweep", "include": self.include, "exclude_history": self.exclude_history, "history": self.history,
            });
            // Python prints its own errors, and an archiver may still do the work.
            if let Err(error) = self.sweep(job, &purge).await {
                note(&format!("warning: leaving the history tables to the archivers: {error:#}"));
            }
        }
    }

    async fn sweep(&self, job: Value, purge: &Purge<impl Transport>) -> anyhow::Result<()> {
        let mut python = python::command(&self.common.connect, job)?.spawn()?;
        while python.try_wait()?.is_none() {
            if purge.time_left().is_zero() {
                python.kill()?;
                python.wait()?;
                bail!("the time is up. If no archiver is running, repeat the purge with a longer --wait");
            }
            stoa_env::sleep(SWEEP_POLL).await;
        }
        Ok(())
    }
}
