//! `stoa apply`: definitions from files into the catalog.

use std::time::Duration;

use clap::Args;
use stoa_client::Client;
use stoa_env::QuicTransport;
use stoa_protocol::catalog::Definition;
use stoa_protocol::versions::CATALOG_VERSION;

use super::confirm::{confirm, confirm_clusters};
use super::files::Files;
use super::{Connect, say};
use stoa_definitions::{Changes, Delete};

/// An election, and a machine that has much else to do, end earlier.
const APPLY_DEADLINE: Duration = Duration::from_secs(30);

const EXAMPLES: &str = "Examples:
  stoa apply shop.yaml
  stoa apply definitions/ --delete";

/// Apply all definitions in the files atomically. Unchanged definitions are skipped. Use `stoa plan` to preview the
/// changes.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct ApplyCommand {
    #[command(flatten)]
    files: Files,
    /// Print JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

impl ApplyCommand {
    /// Runs the command.
    pub async fn run(self) -> anyhow::Result<u8> {
        let definitions = self.files.load()?;
        let client = self.connect.client().await?;
        let (defined, unchanged, deleted, version) =
            match self.files.deletes() != Delete::Nothing || speaks_of_changes(&client).await? {
                true => change(&client, definitions, self.files.deletes()).await?,
                false => {
                    let answer = client.apply(definitions, APPLY_DEADLINE).await?;
                    (answer.created as usize, answer.unchanged as usize, 0, answer.version)
                }
            };
        // Also without changes, so that repeating the command checks again.
        let (unconfirmed, clusters) = (confirm(&client).await, confirm_clusters(&client).await);
        if self.json {
            let version = version.0;
            let json = serde_json::json!({
                "defined": defined, "unchanged": unchanged, "deleted": deleted, "version": version,
                "unconfirmed_nodes": unconfirmed, "unconfirmed_clusters": clusters,
            });
            say(&json.to_string())?;
            return Ok(0);
        }
        let deleted = if deleted > 0 { format!(", {deleted} deleted") } else { String::new() };
        say(&format!("{defined} defined, {unchanged} unchanged{deleted}; catalog version {version}"))?;
        Ok(0)
    }
}

type Done = (usize, usize, usize, stoa_protocol::MapVersion);

async fn change(client: &Client<QuicTransport>, wanted: Vec<Definition>, delete: Delete) -> anyhow::Result<Done> {
    let changes = Changes::find(client, wanted, delete).await?;
    let [new, differ, go, stay] = changes.counts();
    if changes.is_empty() {
        return Ok((0, stay, 0, client.map().version));
    }
    let request = changes.request();
    let answer = client.change(&request, APPLY_DEADLINE).await?;
    crate::forget::warn_of_erasures(client, &request.definitions).await;
    Ok((new + differ, stay, go, answer.version))
}

/// Whether all nodes know of changes; while a cluster is upgraded, or has just begun, they do not.
async fn speaks_of_changes(client: &Client<QuicTransport>) -> anyhow::Result<bool> {
    for node in client.map().nodes.iter().map(|node| node.id) {
        // Any of them knows what all have agreed on.
        if let Ok(status) = client.status(node, Duration::from_secs(1)).await {
            return Ok(status.cluster_version >= CATALOG_VERSION);
        }
    }
    Ok(false)
}
