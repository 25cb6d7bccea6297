//! `stoa apply`: applies definition files to the catalog.

use clap::Args;
use stoa_definitions::{Applied, ConsequenceJson};

use crate::common::accept::{self, AcceptArgs};
use crate::common::confirm::{confirm, confirm_clusters};
use crate::common::options::Options;
use crate::common::terminal::{note, print_line};
use crate::definitions::files::Files;
use crate::definitions::require_confirmation::RequireConfirmation;

const EXAMPLES: &str = "Examples:
  stoa apply shop.yaml
  stoa apply definitions/ --delete
  stoa apply definitions/ --delete --accept delete-rows";

/// Apply all definitions in the files atomically. Unchanged definitions are skipped. Use `stoa plan` to preview the
/// changes.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct ApplyCommand {
    #[command(flatten)]
    files: Files,
    #[command(flatten)]
    accept: AcceptArgs,
    #[command(flatten)]
    confirmation: RequireConfirmation,
    #[command(flatten)]
    options: Options,
}

impl ApplyCommand {
    pub async fn run(self) -> anyhow::Result<u8> {
        let definitions = self.files.load()?;
        let client = self.options.connect.client().await?;
        let apply = async |accepted| {
            stoa_definitions::apply(&client.accepting(accepted), definitions.clone(), self.files.deletes()).await
        };
        let Applied { defined, unchanged, deleted, losses, consequences, version, warnings, .. } =
            accept::asking(self.accept.accepted().and(self.files.accepted()), apply).await?;
        warnings.iter().for_each(|warning| note(&format!("warning: {warning}")));
        accept::report(&consequences);
        // Confirm even if nothing changed, so that repeating the command repeats the check.
        let (unconfirmed, clusters) = (confirm(&client).await, confirm_clusters(&client).await);
        let status = self.confirmation.exit_status(&unconfirmed, clusters.as_deref());
        if self.options.json {
            let version = version.0;
            let json = serde_json::json!({
                "defined": defined, "unchanged": unchanged, "deleted": deleted, "version": version,
                "unconfirmed_nodes": unconfirmed, "unconfirmed_clusters": clusters, "losses": losses,
                "consequences": ConsequenceJson::all(&consequences), "warnings": warnings,
            });
            print_line(&json.to_string())?;
            return Ok(status);
        }
        let deleted = if deleted > 0 { format!(", {deleted} deleted") } else { String::new() };
        print_line(&format!("{defined} defined, {unchanged} unchanged{deleted}; catalog version {version}"))?;
        Ok(status)
    }
}
