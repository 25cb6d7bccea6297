//! `stoa rollback`: returns a feature group to its previous generation or to a time in its history, undoes a drop, or
//! discards what is kept for those.

pub(crate) mod drops;
pub(crate) mod status;
pub(crate) mod target;

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::{Args, ValueEnum};
use serde_json::{Value, json};
use stoa_client::{AdminError, FencedGeneration};
use stoa_env::QuicTransport;
use stoa_erasure::count;
use stoa_load::details;
use stoa_protocol::about::{FullName, Subject};
use stoa_protocol::consequence::{Accepted, ConsequenceKind};
use stoa_protocol::generation::{GenerationCommand, Generations, in_effect};
use stoa_protocol::search::LineageRequest;
use stoa_protocol::text::timestamp;
use stoa_protocol::{ErrorCode, FeatureGroupId};

use self::drops::{Dropped, Drops};
use self::target::Target;
use crate::common::accept::{self, AcceptArgs};
use crate::common::format::{duration, time};
use crate::common::options::Options;
use crate::common::terminal::{note, print_line, print_text, require_confirmation};
use crate::common::{locate, python};

type Client = stoa_client::Client<QuicTransport>;

const REQUEST_LIMIT: Duration = Duration::from_secs(30);

const MORE: &str = "Examples:
  stoa rollback shop/prices@1 --dry-run
  stoa rollback shop/prices@1 --yes
  stoa rollback shop/prices@1 --to 2027-03-01T02:00Z
  stoa rollback shop/prices@1 --discard previous --yes
  stoa rollback shop/prices@1 --dropped group
  stoa rollback shop/prices@1 --discard dropped --yes

Replaced and dropped rows are kept for a day, or until their memory is needed. Any other rollback needs history.";

#[derive(Debug, Args)]
#[command(after_help = MORE)]
pub struct RollbackCommand {
    /// Feature group or dropped view, as PROJECT/NAME@VERSION.
    group: String,
    /// Undo the last drop of this name, or the first one after the time of --to. This is the default if no feature
    /// group has the name.
    #[arg(long, value_name = "KIND")]
    dropped: Option<Dropped>,
    /// Return to the rows of this time, such as 2027-03-01T02:00Z or "2h ago". `previous` undoes the last replacement,
    /// restore or rollback.
    #[arg(long, value_name = "TIME", value_parser = Target::parse, conflicts_with = "discard")]
    to: Option<Target>,
    /// Keep the current rows, and delete a hidden generation or a kept drop instead.
    #[arg(long, value_name = "GENERATION")]
    discard: Option<Hidden>,
    /// Do not ask for confirmation. Without --to, writes from long after the last load must also be accepted.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    accept: AcceptArgs,
    /// Show what would be undone, without changing anything.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    options: Options,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Hidden {
    /// The rows that an interrupted restore or replacement has written.
    Staged,
    /// The rows that a rollback would bring back.
    Previous,
    /// The dropped feature groups and views of this name.
    Dropped,
}

impl RollbackCommand {
    pub async fn run(self) -> anyhow::Result<u8> {
        let client = locate::client_for(&self.options.connect, &self.group).await?;
        match (self.discard, self.dropped) {
            (Some(Hidden::Dropped), _) => {
                return self.discard_drops(&client, &Drops::find(&client, &self.group).await?).await;
            }
            (Some(_), Some(_)) => bail!("with --dropped, only --discard dropped applies"),
            (None, Some(kind)) => {
                return self.undo_drop(&client, &Drops::find(&client, &self.group).await?, kind).await;
            }
            (_, None) => {}
        }
        let error = match client.generations(&self.group).await {
            Ok(generations) => return self.roll_back(client, generations).await,
            Err(error) => error,
        };
        let is_missing =
            matches!(&error, AdminError::Rejected { error, .. } if error.to_body().code == ErrorCode::NotFound);
        if is_missing && self.discard.is_none() && self.to.is_none() {
            let drops = Drops::find(&client, &self.group).await?;
            if let Some(kind) = drops.default_kind() {
                return self.undo_drop(&client, &drops, kind).await;
            }
        }
        Err(error.into())
    }

    async fn roll_back(&self, client: Client, generations: Generations) -> anyhow::Result<u8> {
        if self.discard.is_some() {
            return self.change(&client, &generations).await;
        }
        let to_us = self.to.unwrap_or(Target::Previous).time_us(client.cluster_time_us().await)?;
        if client.is_offline(&self.group).await? {
            return self.run_job(json!({"offline": true, "to_us": to_us, "undoes": null}));
        }
        if let Some(to_us) = to_us {
            return self.return_to(&client, &generations, to_us).await;
        }
        if self.to.is_none()
            && let Some(load) = target::last_load(&generations, &client.loads(&self.group).await?.loads)?
        {
            let undoes = format!("the load of {} by {}", load.input, load.principal);
            check_history(&client, &generations, &undoes).await?;
            let is_exact = details::get(load, details::EXACT_START);
            return self
                .run_job(json!({"offline": false, "to_us": load.started_us, "undoes": undoes, "exact": is_exact}));
        }
        let switches = if self.to.is_none() { in_effect(&generations.switches) } else { generations.switches.clone() };
        let is_displaced = !target::previous_undoes_last(&generations, &switches);
        match target::before_last_switch(&switches).zip(switches.last()) {
            Some((to_us, last))
                if (is_displaced || generations.previous.is_none())
                    && has_history(&client, &generations.name).await? =>
            {
                let undoes = format!("the last {}", target::noun(last));
                self.run_job(json!({"offline": false, "to_us": to_us, "undoes": undoes}))
            }
            _ if is_displaced => bail!("{} has no load to undo; pass --to with the time to return to", self.group),
            _ => self.change(&client, &generations).await,
        }
    }

    /// Needs no history if the generation of that time is still stored, and has not changed since.
    async fn return_to(&self, client: &Client, generations: &Generations, to_us: i64) -> anyhow::Result<u8> {
        let Generations { current, previous, switches, .. } = generations;
        let served = switches.iter().find(|switch| switch.at_us > to_us).map(|switch| switch.from);
        if let Some(id) = served.filter(|id| previous.iter().chain([current]).any(|stored| stored.id == *id)) {
            let found = client.fence_generation(&self.group, id).await?;
            if found.knows_last_write && found.written_us.is_some_and(|us| us <= to_us) {
                if id != current.id {
                    return self.change(client, generations).await;
                }
                let summary = format!("{} already has the rows that it had at {}.", self.group, time(to_us));
                let report = json!({
                    "group": self.group, "dry_run": self.dry_run, "summary": summary,
                    "undoes_writes_since": timestamp(to_us), "replaced_rows": 0, "rows": found.rows,
                });
                self.options.print(&report, &summary)?;
                return Ok(0);
            }
        }
        check_history(client, generations, &format!("the writes since {}", time(to_us))).await?;
        self.run_job(json!({"offline": false, "to_us": to_us, "undoes": null}))
    }

    /// Continues in python/package/stoa/offline/_repair/rollback.py.
    fn run_job(&self, mut job: Value) -> anyhow::Result<u8> {
        (job["group"], job["previous"]) = (self.group.as_str().into(), (self.to == Some(Target::Previous)).into());
        (job["yes"], job["dry_run"], job["json"]) = (self.yes.into(), self.dry_run.into(), self.options.json.into());
        job["accept"] = serde_json::to_value(&self.accept)?["accept"].take();
        python::execute(&self.options.connect, python::job("rollback", &job)?)
    }

    /// Switches to the previous generation, or discards a hidden one.
    async fn change(&self, client: &Client, generations: &Generations) -> anyhow::Result<u8> {
        let name = &generations.name;
        let (role, hidden) = match self.discard {
            Some(Hidden::Staged) => ("staged", &generations.staged),
            _ => ("previous", &generations.previous),
        };
        let id = hidden.as_ref().map(|hidden| hidden.id).with_context(|| {
            let hint = "; a replacement or restore keeps one for a day, or until its memory is needed. With history, \
                --to returns to any time. To undo a drop, pass --dropped";
            format!("{name} has no {role} generation{}", if self.discard.is_none() { hint } else { "" })
        })?;
        let hidden = client.fence_generation(&self.group, id).await?;
        let (text, mut report) = match self.discard {
            Some(_) => {
                let text = format!("This deletes the {role} generation of {name}, with {}.", count(hidden.rows, "row"));
                (text, json!({"discarded": role, "deleted_rows": hidden.rows}))
            }
            None => {
                let current = client.fence_generation(&self.group, generations.current.id).await?;
                plan(client, generations, &current, &hidden).await?
            }
        };
        let client = &client.accepting(self.accepted(client, id).await?);
        if !self.options.json {
            print_text(&text)?;
        }
        if !self.dry_run {
            if !self.yes {
                require_confirmation(&name.name)?;
            }
            client.holding(vec![name.clone()], self.apply(client, &hidden)).await??;
        }
        (report["group"], report["dry_run"]) = (self.group.as_str().into(), self.dry_run.into());
        report["summary"] = text.into();
        match (self.options.json, self.dry_run, self.discard) {
            (true, ..) => print_line(&report.to_string())?,
            (_, true, _) => print_line("Nothing was changed.")?,
            (.., None) => print_line(&format!("Rolled back. To undo this, run `stoa rollback {name} --to previous`."))?,
            (.., Some(_)) => print_line("Deleted.")?,
        }
        Ok(0)
    }

    /// Checks the consequences of returning to a generation. Without a target, the user may not know of later writes.
    async fn accepted(&self, client: &Client, id: FeatureGroupId) -> anyhow::Result<Accepted> {
        let accepted = self.accept.accepted();
        if self.to.is_some() || self.discard.is_some() {
            return Ok(accepted.and(ConsequenceKind::UndoWrites));
        }
        match accepted.check(&client.assess_generation(GenerationCommand::Rollback(id)).await?) {
            Ok(()) => Ok(accepted),
            Err(refusal) if self.yes || self.dry_run => Err(refusal.into()),
            Err(refusal) => accept::ask(refusal),
        }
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

async fn check_history(client: &Client, generations: &Generations, undoes: &str) -> anyhow::Result<()> {
    let name = &generations.name;
    let previous = generations.retired_us().map(|us| {
        format!(". To return to the rows from before {}, run `stoa rollback {name} --to previous`", time(us))
    });
    ensure!(
        has_history(client, name).await?,
        "{name} has no history, which is needed to undo {undoes}; load the right rows with --replace, or restore a backup{}",
        previous.unwrap_or_default()
    );
    Ok(())
}

async fn has_history(client: &Client, name: &FullName) -> anyhow::Result<bool> {
    Ok(client.histories(REQUEST_LIMIT).await?.iter().any(|history| history.group == *name))
}

async fn plan(
    client: &Client,
    generations: &Generations,
    current: &FencedGeneration,
    previous: &FencedGeneration,
) -> anyhow::Result<(String, Value)> {
    let name = &generations.name;
    ensure!(
        generations.staged.is_none(),
        "a restore or replacement of {name} has not finished; run it again, or cancel it with \
         `stoa rollback {name} --discard staged`"
    );
    let switch = generations.switches.iter().find(|switch| Some(switch.at_us) == generations.retired_us());
    let switch = switch.expect("a switch has retired the previous generation");
    let last_write_us = current.written_us.filter(|us| *us > switch.at_us);
    let names =
        |of: &FencedGeneration| Vec::from_iter(of.definition.live_features().map(|(_, feature)| feature.name.clone()));
    let (mut removed, kept) = (names(current), names(previous));
    removed.retain(|name| !kept.contains(name));
    let mut text = format!(
        "This undoes the {} of {} at {}, and all writes since then{}.\nIt replaces {} with {}.",
        target::noun(switch),
        generations.name,
        time(switch.at_us),
        last_write_us.map(|us| format!(" (the last was at {})", time(us))).unwrap_or_default(),
        count(current.rows, "current row"),
        count(previous.rows, "earlier row"),
    );
    let (ttl, earlier_ttl) = (current.definition.ttl, previous.definition.ttl);
    // A member gets its definitions from the home cluster.
    let is_member = client.federation().await.is_ok_and(|status| !status.name.is_empty() && !status.is_home());
    if is_member && stoa_federation::rollback_keeps_definitions(client).await {
        // The cluster checks this too, but not in a dry run.
        let (old, new) = (&previous.definition.features, &current.definition.features);
        ensure!(
            old == new || stoa_federation::extends(new, old),
            "the previous generation of {name} does not fit the current schema, which only the home cluster can change. \
             Load the right rows with --replace instead"
        );
    } else {
        check_unused(client, name, &removed).await?;
    }
    if !removed.is_empty() {
        let what = if is_member { "all values of " } else { "" };
        text += &format!("\nIt removes {what}these features: {}.", removed.join(", "));
    }
    if is_member {
        removed.clear();
    } else if ttl != earlier_ttl {
        let [from, to] = [ttl, earlier_ttl].map(|ttl| ttl.map_or("none".to_owned(), |ttl| duration(ttl.after_us)));
        text += &format!("\nThe TTL returns from {from} to {to}, with its earlier on_expired.");
    }
    let report = json!({
        "undoes": switch.fill.cause.name(), "undoes_writes_since": timestamp(switch.at_us),
        "last_write": last_write_us.map(timestamp), "replaced_rows": current.rows, "rows": previous.rows,
        "removed_features": removed,
    });
    Ok((text, report))
}

/// The cluster checks this too, but not in a dry run.
async fn check_unused(client: &Client, name: &FullName, features: &[String]) -> anyhow::Result<()> {
    for feature in features {
        let request = LineageRequest { of: Subject::Group(name.clone()), feature: Some(feature.clone()) };
        let readers = client.lineage(&request).await.map(|lineage| lineage.below).unwrap_or_default();
        if let Some(link) = readers.iter().find(|link| link.to.starts_with("view ")) {
            bail!("{} does not fit the previous generation, which lacks {feature}; drop the view first", link.to);
        }
    }
    Ok(())
}

/// Waits for all nodes, and warns about those that have not confirmed.
pub(crate) async fn confirm_switch(client: &Client) {
    for (node, reason) in stoa_definitions::confirm_nodes(client).await {
        note(&format!("warning: node {node} may serve the earlier rows until it catches up ({reason})"));
    }
}
