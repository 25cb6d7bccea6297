//! `stoa forget --reapply`.

use serde_json::json;
use stoa_erasure::Search;

use super::{ForgetCommand, INCOMPLETE};
use crate::common::terminal::{note, print_line, require_confirmation};

impl ForgetCommand {
    pub(super) async fn reapply(&self) -> anyhow::Result<u8> {
        let client = self.connect.client().await?;
        let Search { recorded, searched, problems, .. } = Search::run(&client, &self.request()).await?;
        problems.iter().for_each(|problem| note(&format!("warning: {problem}")));
        searched.iter().for_each(|place| note(&format!("searched {place}")));
        let lost = recorded.lost(&client, |_| true).await?;
        let applies = !(lost.is_empty() || self.dry_run);
        if !self.access.json {
            print_line(&if lost.is_empty() { "found no lost erasures".to_owned() } else { lost.to_string() })?;
        }
        if applies {
            if !self.yes {
                require_confirmation("reapply")?;
            }
            lost.reapply(&client).await?;
            note("they have been applied again");
        }
        if self.access.json {
            let report = json!({
                "erased": lost.erased, "lifted": lost.lifted, "groups": lost.groups(), "dry_run": self.dry_run,
                "searched": searched, "problems": problems,
            });
            print_line(&report.to_string())?;
        }
        Ok(if problems.is_empty() { 0 } else { INCOMPLETE })
    }
}
