//! `stoa federation`: several clusters under one catalog.

mod discard;
mod force;
mod join;
mod leave;
mod move_consequences;
mod promote;
pub mod status;

use clap::{Args, Subcommand};
use stoa_protocol::federation::FederationCommand as Change;

use crate::common::confirm::confirm;
use crate::common::options::Options;

#[derive(Debug, Subcommand)]
pub enum FederationCommand {
    /// Make this cluster a member of a home cluster's federation. Shows a plan first.
    Join(join::JoinCommand),
    /// Show the clusters, the age of their catalogs, and their mirrors.
    Status(status::StatusCommand),
    /// Make a member a standalone cluster again. It keeps its projects and their rows.
    Leave(leave::LeaveCommand),
    /// Move a project to a cluster that mirrors it.
    Promote(promote::PromoteCommand),
    /// Give up the rows that this cluster kept when it lost a project to a forced promotion.
    Discard(discard::DiscardCommand),
    /// Reject a caller in this cluster, even while the home cluster is down.
    Deny(Principal),
    /// Undo `deny`.
    Allow(Principal),
}

#[derive(Debug, Args)]
pub struct Principal {
    /// A certificate's principal, user:NAME, group:NAME, key:PROJECT/NAME or cluster:NAME.
    name: String,
    #[command(flatten)]
    options: Options,
}

impl FederationCommand {
    pub async fn run(self) -> anyhow::Result<u8> {
        match self {
            Self::Join(command) => command.run().await,
            Self::Status(command) => command.run().await,
            Self::Leave(command) => command.run().await,
            Self::Promote(command) => command.run().await,
            Self::Discard(command) => command.run().await,
            Self::Deny(principal) => principal.change(Change::Deny).await,
            Self::Allow(principal) => principal.change(Change::Allow).await,
        }
    }
}

impl Principal {
    async fn change(self, change: fn(String) -> Change) -> anyhow::Result<u8> {
        let client = self.options.connect.client().await?;
        client.federate(&change(self.name)).await?;
        let (unconfirmed, status) = (confirm(&client).await, client.federation().await?);
        let denied = if status.denied.is_empty() { "nobody".to_owned() } else { status.denied.join(", ") };
        let json =
            serde_json::json!({"cluster": status.name, "denied": status.denied, "unconfirmed_nodes": unconfirmed});
        self.options.print(&json, &format!("cluster {} denies {denied}", status.name)).map(|()| 0)
    }
}
