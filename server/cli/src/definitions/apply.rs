//! `stoa apply`: applies definition files to the catalog.

use clap::Args;
use stoa_client::Client;
use stoa_definitions::{Applied, Changes, ConsequenceJson, Delete, plan_rebuilds};
use stoa_env::QuicTransport;
use stoa_protocol::catalog::Definition;
use stoa_protocol::consequence::Accepted;
use stoa_protocol::extension::Extended;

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
        let accepted = self.rebuild_first(&client, &definitions).await?;
        let apply = async |accepted| {
            stoa_definitions::apply(&client.accepting(accepted), definitions.clone(), self.files.deletes()).await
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

    /// Runs the rebuilds that the definitions need, if all their consequences are accepted. Returns what is accepted.
    async fn rebuild_first(
        &self,
        client: &Client<QuicTransport>,
        definitions: &Extended<Vec<Definition>>,
    ) -> anyhow::Result<Accepted> {
        let accepted = self.accept.accepted().and(self.files.accepted());
        let mut aggregated = definitions.clone();
        aggregated.base.retain(Definition::has_aggregates);
        if aggregated.base.is_empty() {
            return Ok(accepted);
        }
        let mut changes = Changes::find_extended(client, aggregated, Delete::Nothing).await?;
        plan_rebuilds(client, &mut changes).await?;
        if changes.rebuilds().is_empty() {
            return Ok(accepted);
        }
        let planned = stoa_definitions::plan(client, definitions.clone(), self.files.deletes()).await?;
        let accepted = accepted.check(&planned.consequences).map_or_else(accept::ask, |()| Ok(accepted))?;
        for group in planned.changes.rebuilds() {
            RebuildCommand::run_before_apply((client, &self.options.connect), group, definitions.clone()).await?;
        }
        Ok(accepted)
    }
}
