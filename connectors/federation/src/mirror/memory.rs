//! A mirror at its memory limit. It keeps its checkpoint, and applies only deletes, which may free the memory it needs.

use std::time::Duration;

use anyhow::ensure;
use stoa_client::{After, Change};
use stoa_env::Transport;
use stoa_protocol::RowOp;

use super::stream::Stream;
use crate::PAUSE;

/// How often the nodes are asked for their usage, and how long they have to respond.
const CHECK_EVERY: Duration = Duration::from_secs(2);

impl<T: Transport> Stream<'_, T> {
    /// Returns once upserts are accepted again. The next attempt repeats these deletes in their place in the stream.
    pub async fn wait_for_memory(&mut self) -> anyhow::Result<()> {
        let position = self.checkpoint.position.clone();
        self.changes = self.source.changes(&self.job.name, After::Position(position.clone())).await?;
        loop {
            let until = self.agent.clock.boot().plus(CHECK_EVERY);
            while self.agent.clock.boot() < until {
                let change = self.changes.next(PAUSE).await?;
                ensure!(self.changes.position().timeline() == position.timeline(), "the source has restarted");
                let Some(Change::Batch { batch, .. }) = change else { continue };
                let rows = batch.rows;
                let deletes =
                    Vec::from_iter((0..rows.rows() as u32).filter(|at| rows.op(*at as usize) == RowOp::Delete));
                if let Some(deletes) = rows.select(&deletes) {
                    self.check_source(self.changes.definition(), rows.schema_version())?;
                    self.write(&[deletes]).await?;
                }
            }
            let usage = self.agent.control.project_memory(CHECK_EVERY).await;
            if !usage.projects.iter().any(|of| of.project == self.group.project && of.blocked) {
                return Ok(());
            }
        }
    }
}
