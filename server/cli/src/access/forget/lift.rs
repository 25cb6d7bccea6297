//! `stoa forget lift`.

use clap::Args;
use serde_json::json;
use stoa_erasure::{Erasure, Lifted, count};

use super::selection::{Selection, Wording};
use super::{Common, INCOMPLETE};
use crate::common::terminal::{note, print_line};

const WORDING: Wording = Wording { action: "Lifts the erasure of", warning: "Replayed rows will be accepted" };

#[derive(Debug, Args)]
pub(super) struct LiftCommand {
    #[command(flatten)]
    pub selection: Selection,
    #[command(flatten)]
    pub common: Common,
}

impl LiftCommand {
    pub async fn run(self) -> anyhow::Result<u8> {
        let Self { selection, common } = self;
        let json = common.access.json;
        let erasure = Erasure::prepare(common.connect.client().await?, selection.request(&common)).await?;
        let Some(keys) = selection.confirmed_keys(&erasure, &WORDING, json).await? else { return Ok(0) };
        let Lifted { count: lifted, warnings, problems, .. } = erasure.lift(&keys).await?;
        warnings.iter().chain(&problems).for_each(|warning| note(&format!("warning: {warning}")));
        match json {
            true if problems.is_empty() => print_line(&json!({"lifted": lifted}).to_string())?,
            true => print_line(&json!({"lifted": lifted, "problems": problems}).to_string())?,
            false => print_line(&format!("{} lifted", count(lifted, "erasure")))?,
        }
        Ok(if problems.is_empty() { 0 } else { INCOMPLETE })
    }
}
