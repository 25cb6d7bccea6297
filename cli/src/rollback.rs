//! `stoa rollback`: switches a feature group back to its previous generation, or discards a hidden one.

pub(crate) mod status;

use anyhow::Context;
use clap::{Args, ValueEnum};
use serde_json::{Value, json};
use stoa_client::FencedGeneration;
use stoa_env::QuicTransport;
use stoa_erasure::count;
use stoa_protocol::about::FullName;
use stoa_protocol::generation::{GenerationCommand, Generations};
use stoa_protocol::text::timestamp;

use crate::backup::time;
use crate::federation::ask_for;
use crate::{Connect, locate, note, say};

type Client = stoa_client::Client<QuicTransport>;

const MORE: &str = "Examples:
  stoa rollback shop/prices@1 --dry-run
  stoa rollback shop/prices@1 --yes
  stoa rollback shop/prices@1 --discard previous --yes

The replaced rows are kept for a day, or until their memory is needed. A second rollback undoes the first.";

#[derive(Debug, Args)]
#[command(after_help = MORE)]
pub struct RollbackCommand {
    /// Feature group, as PROJECT/NAME@VERSION.
    group: String,
    /// Keep the current rows, and delete a hidden generation instead.
    #[arg(long, value_name = "GENERATION")]
    discard: Option<Hidden>,
    /// Do not ask for confirmation.
    #[arg(long)]
    yes: bool,
    /// Show what would be undone, without changing anything.
    #[arg(long)]
    dry_run: bool,
    /// Print JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Hidden {
    /// The rows that an interrupted restore has written.
    Staged,
    /// The rows that a rollback would bring back.
    Previous,
}

impl RollbackCommand {
    pub async fn run(self) -> anyhow::Result<u8> {
        let name = FullName::parse("the name of a feature group", &self.group)?;
        let client = locate::client_for(&self.connect, &self.group).await?;
        let generations = client.generations(&self.group).await?;
        let (role, hidden) = match self.discard {
            Some(Hidden::Staged) => ("staged", &generations.staged),
            _ => ("previous", &generations.previous),
        };
        let id = hidden.as_ref().map(|hidden| hidden.id).with_context(|| {
            let hint = "; `stoa restore --overwrite` keeps one for a day, or until its memory is needed";
            format!("{name} has no {role} generation{}", if self.discard.is_none() { hint } else { "" })
        })?;
        let hidden = client.fence_generation(&self.group, id).await?;
        let (text, mut report) = match self.discard {
            Some(_) => {
                let text = format!("This deletes the {role} generation of {name}, with {}.", count(hidden.rows, "row"));
                (text, json!({"discarded": role, "deleted_rows": hidden.rows}))
            }
            None => plan(&generations, &client.fence_generation(&self.group, generations.current.id).await?, &hidden),
        };
        if !self.json {
            say(&text)?;
        }
        if !self.dry_run {
            if !self.yes {
                ask_for(&name.name)?;
            }
            client.holding(vec![name], self.apply(&client, &hidden)).await??;
        }
        (report["group"], report["dry_run"]) = (self.group.into(), self.dry_run.into());
        match (self.json, self.dry_run, self.discard) {
            (true, ..) => say(&report.to_string())?,
            (_, true, _) => say("Nothing was changed.")?,
            (.., None) => say("Rolled back. Running the command again would undo this.")?,
            (.., Some(_)) => say("Deleted.")?,
        }
        Ok(0)
    }

    async fn apply(&self, client: &Client, hidden: &FencedGeneration) -> anyhow::Result<()> {
        if self.discard.is_some() {
            return Ok(client.change_generation(&GenerationCommand::Discard(hidden.definition.id)).await?);
        }
        client.wait_for_replicas(&hidden.position).await;
        client.change_generation(&GenerationCommand::Rollback(hidden.definition.id)).await?;
        // Until this fence, a leader that has missed the rollback can acknowledge writes to the retired generation.
        let fence = async {
            if let Some(retired) = client.generations(&self.group).await?.previous {
                client.fence_generation(&self.group, retired.id).await?;
            }
            anyhow::Ok(())
        };
        // Not an error: a script that retried the command would undo the rollback.
        if let Err(error) = fence.await {
            note(&format!(
                "warning: a partition has not confirmed the rollback, and may lose writes until it has: {error:#}"
            ));
        }
        confirm_switch(client).await;
        Ok(())
    }
}

fn plan(generations: &Generations, current: &FencedGeneration, previous: &FencedGeneration) -> (String, Value) {
    let switch = generations.switches.last().expect("a switch has retired the previous generation");
    let last_write_us = current.written_us.filter(|us| *us > switch.at_us);
    let names =
        |of: &FencedGeneration| Vec::from_iter(of.definition.live_features().map(|(_, feature)| feature.name.clone()));
    let (mut removed, kept) = (names(current), names(previous));
    removed.retain(|name| !kept.contains(name));
    let mut text = format!(
        "This undoes the {} of {} at {}, and all writes since then{}.\nIt replaces {} with {}.",
        switch.fill.cause.name(),
        generations.name,
        time(switch.at_us),
        last_write_us.map(|us| format!(" (the last was at {})", time(us))).unwrap_or_default(),
        count(current.rows, "current row"),
        count(previous.rows, "earlier row"),
    );
    if !removed.is_empty() {
        text += &format!("\nIt removes these features: {}.", removed.join(", "));
    }
    if current.definition.ttl != previous.definition.ttl {
        text += "\nThe TTL returns to its earlier value.";
    }
    let report = json!({
        "undoes": switch.fill.cause.name(), "undoes_writes_since": timestamp(switch.at_us),
        "last_write": last_write_us.map(timestamp), "replaced_rows": current.rows, "rows": previous.rows,
        "removed_features": removed,
    });
    (text, report)
}

/// Waits for all nodes, and warns about those that have not confirmed.
pub(crate) async fn confirm_switch(client: &Client) {
    for (node, reason) in stoa_definitions::confirm_nodes(client).await {
        note(&format!("warning: node {node} may serve the earlier rows until it catches up ({reason})"));
    }
}
