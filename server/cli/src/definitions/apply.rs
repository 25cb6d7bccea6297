//! `stoa apply`: applies definition files to the catalog.

use clap::Args;
use stoa_definitions::{Applied, ConsequenceJson, rebuilds_before_apply};

use crate::common::accept::{self, AcceptArgs};
use crate::common::confirm::{confirm, confirm_clusters};
use crate::common::options::Options;
use crate::common::terminal::{note, print_line};
use crate::definitions::files::Files;
use crate::definitions::require_confirmation::RequireConfirmation;
use crate::recovery::rebuild::RebuildCommand;
use crate::recovery::rollback::drops::report_kept;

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
        let (accepted, delete) = (self.accept.accepted().and(self.files.accepted()), self.files.deletes());
        let apply = async |accepted| {
            for rebuild in rebuilds_before_apply(&client, &definitions, delete, accepted).await? {
                RebuildCommand::run_before_apply(&self.options.connect, rebuild)?;
            }
            stoa_definitions::apply(&client.accepting(accepted), definitions.clone(), delete).await
        };
        let Applied { defined, unchanged, deleted, dropped, losses, consequences, version, warnings, .. } =
            accept::asking(accepted, apply).await?;
        warnings.iter().for_each(|warning| note(&format!("warning: {warning}")));
        accept::report(&consequences);
        // Confirm even if nothing changed, so that repeating the command repeats the check.
        let (unconfirmed, clusters) = (confirm(&client).await, confirm_clusters(&client).await);
        report_kept(&client, &dropped).await;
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
