//! `stoa rollback` for a dropped feature group or view, and the lines that say how to undo a drop.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;
use clap::ValueEnum;
use serde_json::json;
use stoa_definitions::{ConsequenceJson, KeptDropJson};
use stoa_erasure::count;
use stoa_protocol::about::{FullName, Subject};
use stoa_protocol::generation::PREVIOUS_KEPT_US;
use stoa_protocol::kept_drop::KeptDrop;
use stoa_protocol::text::timestamp;

use super::{Client, REQUEST_LIMIT, RollbackCommand};
use crate::common::accept;
use crate::common::confirm::confirm_clusters;
use crate::common::format::time;
use crate::common::terminal::{note, print_line, require_confirmation};

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Dropped {
    /// The feature group, with its rows.
    Group,
    /// The view, with its named training sets.
    View,
}

/// The kept drops of one name in one cluster, newest first.
pub(super) struct Drops {
    name: FullName,
    own: Vec<KeptDrop>,
}

impl Drops {
    pub(super) async fn find(client: &Client, name: &str) -> anyhow::Result<Self> {
        let name = FullName::parse("the name of a feature group or view", name)?;
        let mut own = client.kept_drops(Some(&name.project), REQUEST_LIMIT).await?;
        own.retain(|kept| matches!(&kept.subject, Subject::Group(of) | Subject::View(of) if *of == name));
        Ok(Self { name, own })
    }

    /// If `client` is of a member of a federation, the same drops at its home, which keeps the definitions.
    async fn at_home(&self, client: &Client) -> anyhow::Result<Option<(Client, Vec<KeptDrop>)>> {
        let home = client.home().await?;
        if home.map().cluster == client.map().cluster {
            return Ok(None);
        }
        let found = Self::find(&home, &self.name.to_string()).await?;
        Ok(Some((home, found.own)))
    }

    /// What to bring back unless the user says so. A view needs its feature groups, so those come first.
    pub(super) fn default_kind(&self) -> Option<Dropped> {
        [Dropped::Group, Dropped::View].into_iter().find(|kind| self.own.iter().any(|of| kind_of(&of.subject) == *kind))
    }
}

impl RollbackCommand {
    pub(super) async fn undo_drop(&self, client: &Client, drops: &Drops, kind: Dropped) -> anyhow::Result<u8> {
        let now_us = client.cluster_time_us().await;
        let after_us = self.to.map(|to| to.time_us(now_us)).transpose()?.flatten();
        let home = client.home().await.context("an undo changes definitions, so it needs the home cluster")?;
        let name = drops.name.clone();
        let subject = if kind == Dropped::Group { Subject::Group(name) } else { Subject::View(name) };
        let plan = client.plan_undo(&subject, after_us).await?.with_context(|| {
            format!("no such drop of {} is kept; `stoa status --json` lists those of the last day", drops.name)
        })?;
        let (kept, consequences) = (&plan.kept, &plan.consequences);
        let accepted = match self.accept.accepted().check(consequences) {
            Err(refusal) if self.yes || self.dry_run => return Err(refusal.into()),
            Err(refusal) => accept::ask(refusal)?,
            Ok(()) => self.accept.accepted(),
        };
        let mut summary = format!("This undoes the drop of {} at {}", kept.subject, time(kept.dropped_us));
        summary += &match kind {
            Dropped::View => format!(", with {}.", count(kept.training_sets.into(), "named training set")),
            _ if kept.undo.replaces.is_some() => ", with its rows, and drops the one that has its name now.".to_owned(),
            _ => ", with its rows. Apply its grants and sources again, and rewind a source to before that time unless it \
                  has `start: earliest`."
                .to_owned(),
        };
        if !self.dry_run {
            plan.run(accepted).await?;
            confirm_clusters(&home).await;
        }
        accept::report(consequences);
        let report = json!({
            "undoes": "drop", "definition": kept.subject.to_string(), "dropped": timestamp(kept.dropped_us),
            "training_sets": kept.training_sets, "consequences": ConsequenceJson::all(consequences),
            "dry_run": self.dry_run, "summary": summary,
        });
        let outcome = if self.dry_run { "Nothing was changed." } else { "Rolled back." };
        self.options.print(&report, &format!("{summary}\n{outcome}")).map(|()| 0)
    }

    pub(super) async fn discard_drops(&self, client: &Client, drops: &Drops) -> anyhow::Result<u8> {
        let is_meant = |kept: &&KeptDrop| self.dropped.is_none_or(|kind| kind == kind_of(&kept.subject));
        let own = Vec::from_iter(drops.own.iter().filter(is_meant));
        anyhow::ensure!(!own.is_empty(), "no drop of {} is kept", drops.name);
        let lines = own.iter().map(|kept| {
            format!("This deletes {}, which was dropped at {}, for good.", kept.subject, time(kept.dropped_us))
        });
        let summary = Vec::from_iter(lines).join("\n");
        if !self.options.json {
            summary.lines().try_for_each(print_line)?;
        }
        if !self.dry_run {
            if !self.yes {
                require_confirmation(&drops.name.name)?;
            }
            // The home has no rows, so a member can free its memory without it.
            let home = drops.at_home(client).await.unwrap_or_default();
            let at_home = home.iter().flat_map(|(home, all)| all.iter().filter(is_meant).map(move |of| (home, of)));
            for (client, kept) in own.iter().map(|kept| (client, *kept)).chain(at_home) {
                client.discard_drop(kept).await?;
            }
        }
        let report = json!({"discarded": "dropped", "drops": own.len(), "dry_run": self.dry_run, "summary": summary});
        let outcome = if self.dry_run { "Nothing was changed." } else { "Deleted." };
        self.options.print(&report, &outcome).map(|()| 0)
    }
}

/// Says how to undo the drop of each of these that its cluster has kept. The drops stand even if this fails.
pub(crate) async fn report_kept(client: &Client, dropped: &[Subject]) {
    let mut kept = BTreeMap::new();
    for project in BTreeSet::from_iter(dropped.iter().filter_map(Subject::project)) {
        let list = async { client.for_project(project).await?.kept_drops(Some(project), REQUEST_LIMIT).await };
        let oldest_first = list.await.unwrap_or_default().into_iter().rev();
        kept.extend(oldest_first.map(|of| ((kind_of(&of.subject) == Dropped::View, of.subject.clone()), of)));
    }
    for of in kept.values().filter(|of| dropped.contains(&of.subject)) {
        note(&line(of));
    }
}

/// The commands for a kept drop.
pub(crate) fn line(kept: &KeptDrop) -> String {
    let (subject, until) = (&kept.subject, time(kept.dropped_us + PREVIOUS_KEPT_US));
    match subject {
        Subject::Group(name) => format!(
            "{subject} was dropped, and is kept until {until}: `stoa rollback {name} --dropped group` undoes that, and \
             `stoa rollback {name} --discard dropped` deletes all drops of that name for good"
        ),
        Subject::View(name) => {
            format!(
                "{subject} was dropped, and is kept until {until}: `stoa rollback {name} --dropped view` undoes that"
            )
        }
        _ => format!("{subject} was dropped, and is kept until {until}"),
    }
}

pub(crate) fn json(kept: &KeptDrop) -> serde_json::Value {
    json!(KeptDropJson::from(kept))
}

fn kind_of(subject: &Subject) -> Dropped {
    if matches!(subject, Subject::View(_)) { Dropped::View } else { Dropped::Group }
}
