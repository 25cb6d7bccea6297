//! `stoa backup`: takes, lists, verifies and prunes backups.

pub(crate) mod options;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::{Args, Subcommand, value_parser};
use indicatif::HumanBytes;
use serde_json::{Value, json};
use stoa_backup::{BackupOptions, Listed, Manifest, Pruned, Retention, back_up};
use stoa_protocol::escape;
use stoa_protocol::federation_status::FederationStatus;
use stoa_protocol::text::timestamp;
use stoa_runtime::cli::Connect;

use self::options::{Access, select_project, take_project};
use crate::common::format::{new_table, time};
use crate::common::options::hint_upgrade;
use crate::common::terminal::{note, print_line, print_text};

/// The exit status when the backup is complete, but old ones could not be deleted.
const NOT_PRUNED: u8 = 3;

const MORE: &str = "Examples:
  stoa backup /mnt/backups/stoa
  stoa backup s3://backups/stoa --key-file backup.key --keep-days 30
  stoa backup list s3://backups/stoa --key-file backup.key

Each backup stores only the rows that changed. If one is interrupted, run the command again.

Exit status: 0 on success; 1 on failure or if a file is damaged; 3 if the backup is complete but pruning failed.";

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true, after_help = MORE)]
#[command(mut_arg("project", select_project("Back up only this project. Its owners may do this")))]
pub struct BackupCommand {
    #[command(subcommand)]
    action: Option<Action>,
    /// Directory or s3://BUCKET/PATH.
    #[arg(required = true)]
    dest: Option<String>,
    /// Write every row again instead of sharing files with earlier backups.
    #[arg(long)]
    full: bool,
    /// Complete the backup even if it has less than a tenth of the previous one's rows.
    #[arg(long)]
    allow_shrink: bool,
    /// With --only, read the mirror or fenced copy in the cluster of --seeds, which may lack writes.
    #[arg(long, requires = "project")]
    mirror: bool,
    /// Read at most this many MiB of rows per second from the cluster.
    #[arg(long, value_name = "MIB", value_parser = value_parser!(u32).range(1..))]
    max_rate: Option<u32>,
    #[command(flatten)]
    keep: Keep,
    #[command(flatten)]
    access: Access,
    #[command(flatten)]
    connect: Connect,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the complete backups.
    List(Location),
    /// Read and check every file of a backup.
    Verify {
        #[command(flatten)]
        location: Location,
        /// Number of the backup. [default: the newest]
        #[arg(long, value_name = "NUMBER")]
        backup: Option<u64>,
    },
    /// Delete old backups and unused files. The newest backup is verified first, and always kept.
    Prune {
        #[command(flatten)]
        location: Location,
        #[command(flatten)]
        keep: Keep,
    },
}

#[derive(Debug, Args)]
struct Location {
    /// Directory or s3://BUCKET/PATH.
    dest: String,
    #[command(flatten)]
    access: Access,
}

#[derive(Debug, Args)]
struct Keep {
    /// Keep this many of the newest backups, and delete the others unless --keep-days keeps them.
    #[arg(long, value_name = "COUNT", value_parser = value_parser!(u32).range(1..))]
    keep: Option<u32>,
    /// Keep the backups of this many days, and delete the others unless --keep keeps them.
    #[arg(long, value_name = "DAYS", value_parser = value_parser!(u16).range(1..))]
    keep_days: Option<u16>,
}

impl Keep {
    fn retention(&self) -> Retention {
        let within = self.keep_days.map(|days| Duration::from_hours(24) * days.into());
        Retention { last: self.keep.map(|count| count as usize), within }
    }
}

impl BackupCommand {
    pub async fn run(mut self) -> anyhow::Result<u8> {
        if let Some(action) = self.action {
            return action.run().await;
        }
        let dest = self.dest.context("specify a destination")?;
        let repository = self.access.open(&dest)?;
        let options = BackupOptions {
            project: take_project(&mut self.connect),
            full: self.full,
            mirror: self.mirror,
            allow_shrink: self.allow_shrink,
            bytes_per_s: self.max_rate.map(|mib| u64::from(mib) << 20),
        };
        let (client, elsewhere) = match &options.project {
            Some(_) if self.mirror => (self.connect.client().await?, BTreeMap::new()),
            Some(project) => (crate::common::locate::primary_for(&self.connect, project).await?, BTreeMap::new()),
            None => {
                let client = self.connect.client().await?;
                let elsewhere = projects_elsewhere(&client.federation().await?);
                (client, elsewhere)
            }
        };
        let manifest = back_up(&client, &repository, &options).await.map_err(explain)?;
        let pruned = repository.prune(self.keep.retention()).await;
        drop(repository);
        let status = if pruned.is_ok() { 0 } else { NOT_PRUNED };
        let pruned = pruned.inspect_err(|error| note(&format!("warning: pruning failed: {error}"))).unwrap_or_default();
        if self.access.json {
            let mut report = to_json(&manifest);
            report["pruned"] = json!(pruned.backups);
            if !elsewhere.is_empty() {
                report["projects_in_other_clusters"] = json!(elsewhere);
            }
            return print_line(&report.to_string()).map(|()| status);
        }
        let totals = manifest.totals();
        print_line(&format!(
            "Backup {} in {dest} is complete: {}. It added {} and needs {} in total.",
            manifest.number,
            contents(&manifest),
            HumanBytes(totals.added_bytes),
            HumanBytes(totals.bytes)
        ))?;
        for (cluster, projects) in elsewhere {
            print_line(&format!("Not included: the rows of {}, which are in cluster {cluster}.", projects.join(", ")))?;
        }
        if !pruned.backups.is_empty() {
            print_line(&pruned_text(&pruned))?;
        }
        Ok(status)
    }
}

impl Action {
    async fn run(self) -> anyhow::Result<u8> {
        let (Self::List(location) | Self::Verify { location, .. } | Self::Prune { location, .. }) = &self;
        let repository = location.access.open(&location.dest)?;
        let (json, text, is_damaged) = match &self {
            Self::List(_) => {
                let listed = repository.list().await?;
                let entry = |Listed { number, manifest }: &Listed| match manifest {
                    Ok(manifest) => to_json(manifest),
                    Err(error) => json!({"backup": number, "error": error.to_string()}),
                };
                let json = json!({"backups": listed.iter().map(entry).collect::<Vec<_>>()});
                (json, list_text(&listed, &location.dest), listed.iter().any(|of| of.manifest.is_err()))
            }
            Self::Verify { backup, .. } => {
                let manifest = repository.find(*backup).await?;
                let damage: Vec<String> = repository.verify(&manifest).await?.iter().map(ToString::to_string).collect();
                let text = match damage.is_empty() {
                    true => format!("Backup {} is intact: {}.", manifest.number, contents(&manifest)),
                    false => format!(
                        "Backup {} is damaged:\n  {}",
                        manifest.number,
                        escape::join_lines(&damage).replace('\n', "\n  ")
                    ),
                };
                let mut json = to_json(&manifest);
                json["damage"] = json!(damage);
                (json, text, !damage.is_empty())
            }
            Self::Prune { keep, .. } => {
                if let Some(damage) = repository.verify(&repository.find(None).await?).await?.first() {
                    bail!("nothing was deleted, because the newest backup cannot be restored: {damage}");
                }
                let pruned = repository.prune(keep.retention()).await?;
                (json!({"pruned": pruned.backups, "freed_bytes": pruned.bytes}), pruned_text(&pruned), false)
            }
        };
        drop(repository);
        print_text(&if location.access.json { json.to_string() } else { text })?;
        Ok(is_damaged.into())
    }
}

/// The projects whose primary is another cluster, by cluster.
fn projects_elsewhere(federation: &FederationStatus) -> BTreeMap<String, Vec<String>> {
    let mut projects = BTreeMap::<_, Vec<_>>::new();
    for location in federation.projects.iter().map(|of| &of.definition).filter(|of| of.cluster != federation.name) {
        projects.entry(location.cluster.clone()).or_default().push(location.project.clone());
    }
    projects
}

/// Adds a hint if the nodes do not know the request.
pub(crate) fn explain(error: stoa_backup::Error) -> anyhow::Error {
    match error {
        stoa_backup::Error::Catalog(error) => hint_upgrade(error.into()),
        stoa_backup::Error::Unaccepted(refusal) => refusal.into(),
        other => other.into(),
    }
}

fn contents(manifest: &Manifest) -> String {
    let totals = manifest.totals();
    let groups = if totals.groups == 1 { "feature group" } else { "feature groups" };
    let [started, finished] = [manifest.started_us, manifest.finished_us].map(time);
    format!(
        "{} rows in {} {groups}, as of {started}, with some of the writes until {finished}",
        totals.rows, totals.groups
    )
}

fn to_json(manifest: &Manifest) -> Value {
    let totals = manifest.totals();
    json!({
        "backup": manifest.number,
        "cluster": manifest.cluster.to_string(),
        "project": manifest.project,
        "started": timestamp(manifest.started_us),
        "finished": timestamp(manifest.finished_us),
        "feature_groups": totals.groups,
        "rows": totals.rows,
        "tombstones": totals.tombstones,
        "bytes": totals.bytes,
        "added_bytes": totals.added_bytes,
    })
}

fn list_text(listed: &[Listed], dest: &str) -> String {
    let header = ["backup", "started", "project", "feature groups", "rows", "size", "added"];
    let (mut table, mut damage) = (new_table(header), String::new());
    for Listed { number, manifest } in listed {
        match manifest.as_ref().map(|manifest| (manifest, manifest.totals())) {
            Err(error) => {
                damage += &format!("\nBackup {number} cannot be restored: {}", escape::line(&error.to_string()))
            }
            Ok((manifest, totals)) => {
                table.add_row([
                    number.to_string(),
                    time(manifest.started_us),
                    manifest.project.clone().unwrap_or_else(|| "(all)".into()),
                    totals.groups.to_string(),
                    totals.rows.to_string(),
                    HumanBytes(totals.bytes).to_string(),
                    HumanBytes(totals.added_bytes).to_string(),
                ]);
            }
        }
    }
    match listed {
        [] if !dest.contains("://") && !Path::new(dest).exists() => format!("The directory {dest} does not exist."),
        [] => format!("There is no complete backup in {dest}."),
        _ => format!("{table}{damage}"),
    }
}

fn pruned_text(pruned: &Pruned) -> String {
    let numbers: Vec<String> = pruned.backups.iter().map(u64::to_string).collect();
    let numbers = if numbers.is_empty() { "none".into() } else { numbers.join(", ") };
    format!("Deleted backups: {numbers}. Freed {}.", HumanBytes(pruned.bytes))
}
