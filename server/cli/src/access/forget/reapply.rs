//! `stoa forget reapply`.

use clap::Args;
use serde_json::json;
use stoa_erasure::{Request, Search};

use super::{Common, INCOMPLETE};
use crate::common::terminal::{note, print_line, require_confirmation};

#[derive(Debug, Args)]
pub(super) struct ReapplyCommand {
    /// Also read the record at this backup destination, besides those that the cluster knows. Can be repeated.
    #[arg(long, value_name = "DEST")]
    pub backups: Vec<String>,
    /// Also read the record at this history destination. Can be repeated.
    #[arg(long, value_name = "DEST")]
    pub history: Vec<String>,
    /// List what the cluster has lost, and change nothing.
    #[arg(long, conflicts_with = "yes")]
    pub dry_run: bool,
    /// Do not ask. Otherwise nothing changes unless you confirm it in a terminal.
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    pub common: Common,
}

impl ReapplyCommand {
    pub async fn run(self) -> anyhow::Result<u8> {
        let (client, json) = (self.common.connect.client().await?, self.common.access.json);
        let mut request = Request::new("");
        (request.backups, request.history) = (self.backups, self.history);
        request.backup_key_file = self.common.access.key_file;
        let Search { recorded, searched, problems, .. } = Search::run(&client, &request).await?;
        problems.iter().for_each(|problem| note(&format!("warning: {problem}")));
        searched.iter().for_each(|place| note(&format!("searched {place}")));
        let lost = recorded.lost(&client, |_| true).await?;
        let applies = !(lost.is_empty() || self.dry_run);
        if !json {
            print_line(&if lost.is_empty() { "found no lost erasures".to_owned() } else { lost.to_string() })?;
        }
        if applies {
            if !self.yes {
                require_confirmation("reapply")?;
            }
            lost.reapply(&client).await?;
            note("they have been applied again");
        }
        if json {
            let report = json!({
                "erased": lost.erased, "lifted": lost.lifted, "groups": lost.groups(), "dry_run": self.dry_run,
                "searched": searched, "problems": problems,
            });
            print_line(&report.to_string())?;
        }
        Ok(if problems.is_empty() { 0 } else { INCOMPLETE })
    }
}
