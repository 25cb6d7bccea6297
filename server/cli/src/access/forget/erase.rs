//! `stoa forget ENTITY KEYS`.

use std::path::PathBuf;

use clap::Args;
use stoa_erasure::{Erasure, ReceiptFile};
use stoa_protocol::erasure_status::ErasureId;

use super::purge::{PurgeCommand, TIMEOUT_S};
use super::selection::{Selection, Wording};
use super::{Common, INCOMPLETE, history};
use crate::common::terminal::print_text;

const WORDING: Wording = Wording { action: "Erases", warning: "This cannot be undone" };

#[derive(Debug, Args)]
pub(super) struct EraseCommand {
    #[command(flatten)]
    pub selection: Selection,
    /// Leave the history tables of an entity alone, such as one that was dropped. With --purge, also its rows that have
    /// restored keys. Can be repeated.
    #[arg(long, value_name = "ENTITY")]
    pub exclude_history: Vec<String>,
    /// Also erase the history tables under this destination. Those that the cluster has archived to are found
    /// without it. Can be repeated.
    #[arg(long, value_name = "DEST")]
    pub history: Vec<String>,
    /// Record the erasure at this backup destination, and list its backups in the receipt. Can be repeated.
    #[arg(long, value_name = "DEST")]
    pub backups: Vec<String>,
    /// Write the receipt to this file. [default: erasure-TIME.json]
    #[arg(long, value_name = "FILE")]
    pub receipt: Option<PathBuf>,
    /// Also remove the values from the files of all nodes now, and wait until the erasure is complete.
    #[arg(long)]
    pub purge: bool,
    /// How long --purge waits once the keys are erased. The purge continues afterwards.
    #[arg(long = "wait", alias = "purge-timeout", value_name = "SECONDS", default_value_t = TIMEOUT_S, requires = "purge")]
    pub purge_timeout: u32,
    #[command(flatten)]
    pub common: Common,
}

impl EraseCommand {
    pub async fn run(self) -> anyhow::Result<u8> {
        let (connect, json) = (&self.common.connect, self.common.access.json);
        let mut request = self.selection.request(&self.common);
        request.exclude_history = self.exclude_history.clone();
        request.history = self.history.clone();
        request.backups = self.backups.clone();
        let erasure = Erasure::prepare(connect.client().await?, request).await?;
        let Some(keys) = self.selection.confirmed_keys(&erasure, &WORDING, json).await? else { return Ok(0) };

        let file = ReceiptFile::create(self.receipt.as_deref())?;
        let mut receipt = erasure.run(&keys, |job| std::future::ready(history::erase(connect, &job))).await?;
        // It is saved before the purge too, in case the wait is interrupted.
        let mut saved = file.save(&receipt);
        if self.purge {
            receipt.add_purge(self.purge_of(receipt.id).purge(erasure.client().clone()).await);
            saved = saved.and_then(|path| ReceiptFile::create(Some(&path))?.save(&receipt));
        }
        print_text(&if json { serde_json::to_string(&receipt)? } else { receipt.to_string() })?;
        let path = saved?;
        if !json {
            print_text(&format!("\nReceipt: {}", path.display()))?;
        }
        Ok(if receipt.problems.is_empty() { 0 } else { INCOMPLETE })
    }

    /// The purge that `--purge` asks for.
    pub fn purge_of(&self, id: Option<ErasureId>) -> PurgeCommand {
        PurgeCommand {
            id,
            include: self.selection.include.clone(),
            exclude_history: self.exclude_history.clone(),
            history: self.history.clone(),
            wait: self.purge_timeout,
            common: self.common.clone(),
        }
    }
}
