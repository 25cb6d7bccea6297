//! `stoa restore`: restores everything, one project or one feature group from a backup.

mod abandon;
mod confirm;

use anyhow::{anyhow, ensure};
use clap::Args;
use serde_json::json;
use stoa_backup::{
    Action, Error, GroupOutcome, InPlace, OnExisting, PlannedTakeover, Replay, RestoreOptions, RestoreReport,
    Selection, SourceOutcome, TakeoverDecision, has_version, restore,
};
use stoa_definitions::ConsequenceJson;
use stoa_erasure::count;
use stoa_protocol::about::FullName;
use stoa_protocol::consequence::ConsequenceKind;
use stoa_protocol::text::timestamp;
use stoa_protocol::versions::UNDECIDED_TAKEOVERS_VERSION;
use stoa_runtime::cli::Connect;

use self::confirm::Answers;
use crate::cluster::init::{Reached, reach};
use crate::common::accept::AcceptArgs;
use crate::common::format::{duration, time};
use crate::common::terminal::{is_interactive, print_line, print_text};
use crate::common::time::parse_time;
use crate::recovery::backup::explain;
use crate::recovery::backup::options::{Access, select_project, take_project};

const MORE: &str = "Examples:
  stoa restore /mnt/backups/stoa
  stoa restore s3://backups/stoa --key-file backup.key --only shop --dry-run
  stoa restore s3://backups/stoa --before 2026-12-01T14:30 --group shop/prices@1 --overwrite
  stoa restore s3://backups/stoa --group shop/prices@1 --as prices_before

Every file is verified before anything is written. If a restore is interrupted, run the same command again.";

const UNDECIDED: &str = "History may have newer values than the backup, so `stoa health` fails until you decide. For a \
    staging copy, run `stoa history takeover --decline`. If this cluster replaces the original, run \
    `stoa history takeover --confirm`. The archiver would then:";

const NOT_CONFIRMED: &str = "History is not taken over, which is right for a staging copy. If this cluster replaces the \
    original, repeat the restore with --merge --continue-history. The archiver would then:";

const NOT_MERGED: &str = "skipped for keys that have other aggregates, which cannot be merged (those may lack \
    events of the backup; --overwrite would instead lose the events that the backup lacks)";

#[derive(Debug, Args)]
#[command(after_help = MORE, mut_arg("project", select_project("Restore only this project")))]
pub struct RestoreCommand {
    /// Directory or s3://BUCKET/PATH that `stoa backup` wrote to.
    #[arg(required_unless_present = "abandon")]
    source: Option<String>,
    /// Number of the backup. [default: the newest]
    #[arg(long, value_name = "NUMBER")]
    backup: Option<u64>,
    /// Use the newest backup that had finished by this time, such as "2026-12-01 14:30". Without an offset, it is UTC.
    #[arg(long, value_name = "TIME", value_parser = time_us, conflicts_with = "backup")]
    before: Option<i64>,
    /// Restore only this feature group, as PROJECT/NAME@VERSION.
    #[arg(long, conflicts_with = "project")]
    group: Option<String>,
    /// Restore that feature group under another name in its project, without its grants, sources and history.
    #[arg(long = "as", value_name = "NAME[@VERSION]", requires = "group", conflicts_with = "restore_access")]
    rename: Option<String>,
    /// Leave out a project or a feature group (PROJECT/NAME@VERSION), and the views that read it. Can be repeated.
    #[arg(long, value_name = "NAME", value_delimiter = ',', conflicts_with = "group")]
    exclude: Vec<String>,
    /// Replace existing definitions and rows. If both fit, the current rows serve until the new ones are complete, and
    /// `stoa rollback` brings them back.
    #[arg(long)]
    overwrite: bool,
    /// Accept delete-rows, and delete the current rows first without a memory check. They are unavailable until the restore finishes.
    #[arg(long, requires = "overwrite")]
    in_place: bool,
    /// Refuse if the current rows would have to be deleted first, even in a terminal or a dry run.
    #[arg(long, requires = "overwrite", conflicts_with = "in_place")]
    no_in_place: bool,
    /// Keep existing definitions and rows, and add the backup's rows. For each value, the newer event wins.
    #[arg(long, conflicts_with = "overwrite")]
    merge: bool,
    /// Put restored projects into the shared node pool instead of their original pool.
    #[arg(long)]
    ignore_pools: bool,
    /// Also reset API keys, roles, grants and personal marks to the backup's, which undoes later revocations.
    #[arg(long, conflicts_with = "merge")]
    restore_access: bool,
    /// Also apply the erasures recorded at this history destination. Those that the backup knows are read without it.
    /// Can be repeated.
    #[arg(long, value_name = "DEST")]
    history: Vec<String>,
    /// Verify the backup and show what would be restored, without writing anything.
    #[arg(long)]
    dry_run: bool,
    /// Do not ask. Empty nodes then form a cluster.
    #[arg(long)]
    yes: bool,
    /// Let the archiver take over the history tables of the backup's cluster, accept their gap, and bring back the writes
    /// that they have. Do not pass it for a copy of a cluster that is still in use.
    #[arg(long)]
    continue_history: bool,
    /// Decline that takeover and keep the backup's values, as for a staging copy. Without either flag or an answer in a
    /// terminal, `stoa health` fails until you run `stoa history takeover`.
    #[arg(long, conflicts_with = "continue_history")]
    no_continue_history: bool,
    #[command(flatten)]
    accept: AcceptArgs,
    /// Give up the interrupted restore of a feature group, and serve the rows that it has.
    #[arg(long, value_name = "GROUP", conflicts_with_all = ["source", "dry_run", "json"])]
    abandon: Option<String>,
    #[command(flatten)]
    access: Access,
    #[command(flatten)]
    connect: Connect,
}

impl RestoreCommand {
    pub async fn run(mut self) -> anyhow::Result<u8> {
        if let Some(group) = &self.abandon {
            return abandon::run(&self.connect, group).await;
        }
        let selection = match (&self.group, take_project(&mut self.connect)) {
            (Some(group), _) => Selection::Group(FullName::parse("the name of a feature group", group)?),
            (None, None) => Selection::All,
            (None, Some(project)) => Selection::Project(project),
        };
        let on_existing = match (self.overwrite, self.merge) {
            (true, _) => OnExisting::Overwrite,
            (_, true) => OnExisting::Merge,
            _ => OnExisting::Refuse,
        };
        let rename = match (&self.rename, &selection) {
            (Some(name), Selection::Group(old)) => Some(new_name(name, old)?),
            _ => None,
        };
        let exclude = self.exclude.iter().map(|name| match name.contains('/') {
            true => FullName::parse("the excluded feature group", name).map(Selection::Group),
            false => Ok(Selection::Project(name.clone())),
        });
        let options = RestoreOptions {
            selection,
            exclude: exclude.collect::<Result<_, _>>()?,
            rename,
            in_place: match (self.in_place, self.no_in_place) {
                (true, _) => InPlace::Always,
                (_, true) => InPlace::Never,
                _ => InPlace::IfNeeded,
            },
            on_existing,
            ignore_pools: self.ignore_pools,
            restore_access: self.restore_access,
            history: self.history.clone(),
            dry_run: self.dry_run,
        };
        let repository = self.access.open(self.source.as_ref().expect("it is required without --abandon"))?;
        let found = match self.before {
            Some(time_us) => repository.find_before(time_us).await,
            None => repository.find(self.backup).await,
        };
        let manifest = found.map_err(with_remedy)?;
        let answers = match self.yes {
            true => Answers::Yes,
            false if is_interactive() && !self.access.json => Answers::Terminal,
            false => Answers::Defaults,
        };
        let accepted = match options.in_place {
            InPlace::Always => self.accept.accepted().and(ConsequenceKind::DeleteRows),
            _ => self.accept.accepted(),
        };
        let ask = |plan: &RestoreReport| {
            confirm::deletion(plan, accepted, answers)?;
            match (self.continue_history, self.no_continue_history) {
                (true, _) => Ok(TakeoverDecision::Confirmed),
                (_, true) => Ok(TakeoverDecision::Declined),
                _ => confirm::takeover(plan, &manifest, answers),
            }
        };
        let reached = reach(&self.connect).await?;
        let forms_cluster = matches!(reached, Reached::Empty(_));
        let client = match reached {
            Reached::Cluster(client) => client,
            Reached::Empty(nodes) => {
                ensure!(!self.dry_run, "the nodes are empty, and a dry run needs a cluster; form it with `stoa init`");
                confirm::new_cluster(&nodes.plan(), answers)?;
                nodes.form().await?
            }
        };
        let report = restore(&client, &repository, &manifest, &options, &ask).await.map_err(with_remedy)?;
        drop(repository);
        if !self.dry_run {
            crate::recovery::rollback::confirm_switch(&client).await;
            if !report.access.changes.is_empty() {
                crate::common::confirm::confirm_clusters(&client).await;
            }
        }

        if self.access.json {
            let entry = |(id, action): &(_, Action)| {
                let reason = if let Action::Skip(why) = action { Some(why) } else { None };
                json!({"definition": format!("{id}"), "action": verb(action), "reason": reason})
            };
            let json = json!({
                "backup": manifest.number,
                "started": timestamp(manifest.started_us),
                "dry_run": self.dry_run,
                "definitions": report.actions.iter().map(entry).collect::<Vec<_>>(),
                "groups": report.groups.iter().map(group_json).collect::<Vec<_>>(),
                "sources": report.sources.iter().map(source_json).collect::<Vec<_>>(),
                "histories": report.takeovers.iter().map(takeover_json).collect::<Vec<_>>(),
                "histories_confirmed": report.decision == TakeoverDecision::Confirmed && !report.takeovers.is_empty(),
                "access_changes": report.access.changes,
                "access_changes_skipped": report.access.skipped,
                "consequences": ConsequenceJson::all(&confirm::consequences(&report)),
                "warnings": report.warnings,
                "rows": report.rows,
                "tombstones": report.tombstones,
            });
            return print_line(&json.to_string()).map(|()| 0);
        }
        for (id, action) in &report.actions {
            let reason = if let Action::Skip(why) = action { format!(": {why}") } else { String::new() };
            print_line(&format!("{:7} {id}{reason}", verb(action)))?;
        }
        for (title, changes) in [
            ("Access changes:", &report.access.changes),
            (
                "Access changes that are skipped, because they would undo later ones (see --restore-access):",
                &report.access.skipped,
            ),
        ] {
            if !changes.is_empty() {
                print_line(title)?;
                changes.iter().try_for_each(|change| print_line(&format!("  {change}")))?;
            }
        }
        let done = if self.dry_run { "Would restore" } else { "Restored" };
        let effective =
            |group: &GroupOutcome| group.counts.map_or(group.rows, |counts| counts.written + counts.unchanged);
        let rows = match report.groups.iter().map(effective).sum::<u64>() {
            rows if rows == report.rows => rows.to_string(),
            rows => format!("{rows} of {}", report.rows),
        };
        print_line(&format!("{done} {rows} rows from backup {} of {}.", manifest.number, time(manifest.started_us)))?;
        for line in report.groups.iter().filter_map(describe_group) {
            print_line(&line)?;
        }
        for (view, sets) in &report.deleted_training_sets {
            print_line(&format!("{view}: deletes {}.", count(*sets, "named training set")))?;
        }
        if self.dry_run
            && let Err(refusal) = accepted.check(&confirm::consequences(&report))
        {
            print_line(&format!("This restore needs --accept {}.", refusal.accept))?;
        }
        for source in &report.sources {
            print_line(&describe_source(source))?;
        }
        if let Some(steps) = confirm::describe_takeover(&report, &manifest) {
            let title = match report.decision {
                _ if self.dry_run => Some("If you confirm it, or pass --continue-history, the archiver will:"),
                TakeoverDecision::Confirmed => Some("The archiver will:"),
                _ if !report.takeovers.iter().any(|of| of.needs_decision) => None,
                TakeoverDecision::Undecided if has_version(&client, UNDECIDED_TAKEOVERS_VERSION).await => {
                    Some(UNDECIDED)
                }
                TakeoverDecision::Undecided | TakeoverDecision::Declined => Some(NOT_CONFIRMED),
            };
            title.map_or(Ok(()), |title| print_text(&format!("{title}\n{steps}")))?;
        }
        if forms_cluster {
            print_line("Take a backup of the new cluster, and replace the API keys that are newer than this backup.")?;
        }
        Ok(0)
    }
}

fn with_remedy(error: Error) -> anyhow::Error {
    match error {
        Error::Damaged { .. } => anyhow!(
            "{error}; see `stoa backup list`, and choose one with --backup. `stoa backup verify` checks all of its files"
        ),
        other => explain(other),
    }
}

fn time_us(text: &str) -> Result<i64, &'static str> {
    parse_time(text.trim()).ok_or("expected a time such as \"2026-12-01 14:30\" or 2026-12-01T14:30:00+01:00")
}

/// The project and version default to those of the old name.
fn new_name(name: &str, old: &FullName) -> anyhow::Result<FullName> {
    let name = if name.contains('/') { name.to_owned() } else { format!("{}/{name}", old.project) };
    let name = if name.contains('@') { name } else { format!("{name}@{}", old.version) };
    Ok(FullName::parse("the new name", &name)?)
}

fn takeover_json(PlannedTakeover { takeover, has_aggregates, .. }: &PlannedTakeover) -> serde_json::Value {
    json!({"group": takeover.group.to_string(), "cluster": takeover.cluster.to_string(), "aggregates": has_aggregates})
}

fn group_json(group: &GroupOutcome) -> serde_json::Value {
    let counts = group.counts.map(|of| {
        json!({
            "written": of.written, "unchanged": of.unchanged, "superseded": of.superseded, "expired": of.expired,
            "erased": of.erased,
        })
    });
    json!({
        "name": group.name.to_string(), "rows": group.rows, "counts": counts, "staged": group.is_staged,
        "replaced_rows": group.replaced.map(|(rows, _)| rows),
        "replaced_rows_exact": group.replaced.map(|(_, is_exact)| is_exact),
        "discarded_previous_rows": group.discarded, "keeps_aggregates": group.keeps_aggregates,
        "removed_features": group.removed_features,
        "ttl_change": group.ttl_change.map(|[from, to]| json!({"from_us": from, "to_us": to})),
    })
}

/// Describes what is deleted, and which rows had no effect. `None` if there is neither.
fn describe_group(group: &GroupOutcome) -> Option<String> {
    let (name, counts) = (&group.name, group.counts.unwrap_or_default());
    let replaced = group.replaced.map(|(rows, is_exact)| {
        let rows = format!("{}{}", if is_exact { "" } else { "at least " }, count(rows, "current row"));
        match group.is_staged {
            true => format!("replaces {rows}, which `stoa rollback {name}` brings back"),
            false => format!("deletes {rows} permanently"),
        }
    });
    let discarded = group.discarded.map(|rows| format!("deletes the previous generation of {}", count(rows, "row")));
    let removed = group.removed_features.iter().map(|name| format!("removes feature {name}"));
    let ttl = group.ttl_change.map(|ttls| {
        let [from, to] = ttls.map(|us| us.map_or("none".to_owned(), duration));
        format!("changes the TTL from {from} to {to}")
    });
    let skipped = [
        (counts.unchanged, "already there"),
        (counts.superseded, if group.keeps_aggregates { NOT_MERGED } else { "superseded by newer writes or deletes" }),
        (counts.expired, "expired"),
        (counts.erased, "erased"),
    ];
    let skipped =
        skipped.iter().filter(|(rows, _)| *rows > 0).map(|(rows, why)| format!("{} {why}", count(*rows, "row")));
    let parts = Vec::from_iter(replaced.into_iter().chain(discarded).chain(removed).chain(ttl).chain(skipped));
    (!parts.is_empty()).then(|| format!("{name}: {}.", parts.join("; ")))
}

fn source_json(SourceOutcome { name, replay, paused, replaced_checkpoints }: &SourceOutcome) -> serde_json::Value {
    let from = match replay {
        Replay::Checkpoints => Some("checkpoints".to_owned()),
        Replay::Start(start) => Some(start.to_string()),
        Replay::Unchanged => None,
    };
    json!({"name": name, "replay_from": from, "paused": paused, "replaced_checkpoints": replaced_checkpoints})
}

fn describe_source(SourceOutcome { name, replay, paused, replaced_checkpoints }: &SourceOutcome) -> String {
    let replay = match replay {
        Replay::Checkpoints => "replays from the backup's checkpoints".to_owned(),
        Replay::Start(start) => format!("replays from {start}, because the backup has no checkpoints for it"),
        Replay::Unchanged => "keeps its position".to_owned(),
    };
    let pause =
        if *paused { format!(" It is paused; continue with `stoa source resume {name}`.") } else { String::new() };
    let replaced = match *replaced_checkpoints as u64 {
        0 => String::new(),
        number => format!(" This replaces {}.", count(number, "checkpoint")),
    };
    format!("Source {name} {replay}.{pause}{replaced}")
}

fn verb(action: &Action) -> &'static str {
    match action {
        Action::Create => "create",
        Action::Replace => "replace",
        Action::Merge => "merge",
        Action::Resume => "resume",
        Action::Keep => "keep",
        Action::Skip(_) => "skip",
    }
}
