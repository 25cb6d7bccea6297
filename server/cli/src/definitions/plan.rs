//! `stoa plan`: shows what definition files would change.

use clap::Args;
use stoa_definitions::Planned;

use crate::common::options::Options;
use crate::common::terminal::{note, print_line, print_text};
use crate::definitions::files::Files;

/// The exit status of `--check` if something would change.
const WOULD_CHANGE: u8 = 3;

const EXAMPLES: &str = "Examples:
  stoa plan definitions/
  stoa plan definitions/ --delete --check";

/// Show what `stoa apply` would change, without applying it.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct PlanCommand {
    #[command(flatten)]
    files: Files,
    /// Exit with status 3 if there are changes, or 0 if there are none.
    #[arg(long)]
    check: bool,
    #[command(flatten)]
    options: Options,
}

impl PlanCommand {
    pub async fn run(self) -> anyhow::Result<u8> {
        let wanted = self.files.load()?;
        let client = self.options.connect.client().await?;
        let Planned { changes, consequences, warnings, .. } =
            stoa_definitions::plan(&client, wanted, self.files.deletes()).await?;
        warnings.iter().for_each(|warning| note(&format!("warning: {warning}")));
        match self.options.json {
            true => print_line(&serde_json::json!(changes.list()).to_string())?,
            false => {
                let [created, changed, deleted, unchanged] = changes.counts();
                let summary =
                    format!("{created} to create, {changed} to change, {deleted} to delete; {unchanged} unchanged");
                print_text(&format!("{}{summary}", changes.text()))?;
                if let Err(refusal) = self.files.accepted().check(&consequences) {
                    print_line(&format!("To apply the changes marked with !, pass --accept {}", refusal.accept))?;
                }
            }
        }
        Ok(if self.check && !changes.is_empty() { WOULD_CHANGE } else { 0 })
    }
}
