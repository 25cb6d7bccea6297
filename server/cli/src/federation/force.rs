//! `stoa federation promote --force`.
//!
//! The target becomes the primary first, and the home cluster is notified afterward. If the two were disconnected, the
//! target's agent notifies it. Otherwise the home cluster accepts the promotion only from one of its own operators.

use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Args;
use stoa_backup::{PlannedTakeover, TakeoverDecision, decide_takeovers};
use stoa_client::{AdminError, Client};
use stoa_env::{Clock, QuicTransport, RealClock};
use stoa_protocol::ClusterId;
use stoa_protocol::about::{DefinitionId, Subject};
use stoa_protocol::catalog::Definition;
use stoa_protocol::failover::{FailoverCommand, ProjectCopy, Takeover};
use stoa_protocol::federation::Location;
use stoa_protocol::federation_status::{DISCONNECTED_AFTER_US, FederationStatus};
use stoa_protocol::restore_step::{HistoryTakeover, RestoreStep};
use stoa_protocol::versions::RECOVERY_VERSION;

use crate::common::confirm::confirm;
use crate::common::takeover;
use crate::common::terminal::{note, require_confirmation};

const POLL_PAUSE: Duration = Duration::from_millis(100);
/// A mirror that was first copied after a TTL was shortened lacks the rows that its source keeps for the grace period.
pub(super) const EXPIRED_ROWS: &str =
    "was shortened within the last hour, and restoring it after the move may not bring the expired rows back";

#[derive(Debug, Args)]
pub(super) struct ForceOptions {
    /// Promote without the old cluster, giving up the writes that were not mirrored. Shows what may be lost first.
    #[arg(long)]
    pub force: bool,
    /// With --force, also accept feature groups that were never copied completely.
    #[arg(long, requires = "force")]
    accept_incomplete: bool,
    /// Do not ask, and accept all consequences. Otherwise --force changes nothing unless you confirm it in a terminal.
    #[arg(long)]
    pub yes: bool,
    /// With --yes, also confirm that the archiver takes over the history tables, accepts their gap, and brings
    /// back the writes that they have. The confirmation in a terminal includes this.
    #[arg(long, requires = "force", conflicts_with = "restart_history")]
    continue_history: bool,
}

/// What becomes of the project's history tables.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Tables {
    Continue,
    Restart,
}

impl ForceOptions {
    /// Returns the project's state in the target afterwards, and what may have been lost.
    pub async fn promote(
        &self,
        client: &Client<QuicTransport>,
        project: &str,
        to: &str,
        tables: Tables,
    ) -> anyhow::Result<(ProjectCopy, Vec<String>)> {
        let status = client.federation().await?;
        ensure!(status.is_home() || status.name == to, "run this command in the home cluster, or in cluster {to}");
        let cluster = status.clusters.iter().find(|cluster| cluster.name == to);
        let target = client.for_cluster(cluster.with_context(|| format!("there is no cluster {to}"))?).await;
        let target = target.with_context(|| format!("cannot reach cluster {to}"))?;
        let (copy, known) = (target.project_copy(project).await?, client.project_copy(project).await?.location);
        let location = &copy.location;
        // Only home and the project's mirrors have all of its definitions.
        ensure!(
            to == status.home || location.definition.clusters().any(|name| name == to),
            "cluster {to} is not in `mirrors` of project {project}"
        );
        let (mut term, mut losses, mut takeovers) = (location.term, Vec::new(), Vec::new());
        if !status.is_home() && location.definition.cluster != to {
            ensure!(
                is_cut_off(client).await?,
                "nothing was changed: cluster {} is reachable, so run this command there",
                status.home
            );
        }
        let decision = match tables {
            Tables::Restart => TakeoverDecision::Declined,
            // Scripts passed --yes before it could mean more than the promotion.
            Tables::Continue if self.yes && !self.continue_history => TakeoverDecision::Undecided,
            Tables::Continue => TakeoverDecision::Confirmed,
        };
        let highest = highest_term(client, &status, &known).await;
        if location.definition.cluster != to || location.promotion.is_some() || highest > term {
            let old = status.clusters.iter().find(|cluster| cluster.name == location.definition.cluster);
            if let Some(old) = old.filter(|old| old.name != to) {
                takeovers = plan_takeovers(&target, (project, &copy), old.id).await?;
            }
            ensure!(
                !self.continue_history || supports_takeovers(&target).await,
                "nothing was changed: --continue-history needs cluster version {RECOVERY_VERSION} in cluster {to}"
            );
            let confirmed = if decision == TakeoverDecision::Confirmed { &takeovers[..] } else { &[] };
            losses = self.review(client, &target, (&copy, confirmed), to).await?;
            // The time orders promotions in clusters that cannot reach each other. An ordinary move adds one.
            term = u64::try_from(target.cluster_time_us().await)?.max(term.max(highest).saturating_add(2));
        }
        let command = FailoverCommand::TakeOver(Takeover::new(project, to, term));
        promote_with_takeovers(&target, &command, &takeovers, decision).await?;
        confirm(&target).await;
        if status.name != to {
            client.failover(&command).await?;
            confirm(client).await;
        }
        let copy = client.project_copy(project).await?;
        let primary = &copy.location.definition.cluster;
        ensure!(primary == to, "project {project} was moved to cluster {primary} meanwhile");
        Ok((copy, losses))
    }

    /// Shows what may be lost, and asks for confirmation.
    async fn review(
        &self,
        client: &Client<QuicTransport>,
        target: &Client<QuicTransport>,
        (copy, takeovers): (&ProjectCopy, &[PlannedTakeover]),
        to: &str,
    ) -> anyhow::Result<Vec<String>> {
        let (project, old) = (&copy.location.definition.project, &copy.location.definition.cluster);
        let mut losses = Vec::from_iter(copy.groups.iter().map(ToString::to_string));
        let partial = copy.groups.iter().filter(|group| !group.features.all && !group.features.is_empty());
        losses.extend(partial.map(|group| format!("the mirror of {} has only the granted features", group.name)));
        let mut is_complete = copy.groups.iter().all(|group| group.features.all);
        let there = target.export_catalog(Some(project)).await?.entries;
        for entry in client.export_catalog(Some(project)).await?.entries.iter().filter(|_| old != to) {
            let id = entry.definition.id();
            match entry.definition {
                Definition::Group(_) if there.iter().all(|known| known.definition.id() != id) => {
                    is_complete = false;
                    losses.push(format!("{id} has not been copied, and starts empty"));
                }
                Definition::Source(_) => {
                    losses.push(format!("{id} loses its checkpoints, and stops until you rewind it"))
                }
                Definition::History(_) if !takeovers.is_empty() => losses.push(format!(
                    "the {id} gets a gap, and the records of its training sets stay in cluster {old} and its backups"
                )),
                Definition::History(_) => losses.push(format!(
                    "the {id} may start a new table without a takeover of the old one, and the records of its training \
                     sets stay in cluster {old} and its backups"
                )),
                _ => {}
            }
        }
        // A cluster that rejects the request is too old to have grace periods, or stops the move anyway.
        let shortened = client.shortened_ttls(project).await.unwrap_or_default();
        losses.extend(shortened.iter().map(|group| format!("the TTL of {group} {EXPIRED_ROWS}")));
        for other in copy.location.definition.mirrors.iter().filter(|name| *name != to) {
            losses.push(format!("the mirror in cluster {other} will follow cluster {to}, even where it is newer"));
        }
        if old != to {
            losses.push(format!("if cluster {old} is running, it accepts writes until it learns of this promotion"));
        }
        note(&format!("Cluster {to} will take over project {project}. What may be lost:\n  {}", losses.join("\n  ")));
        if !takeovers.is_empty() {
            let groups = Vec::from_iter(takeovers.iter().map(|of| (&of.takeover.group, of.has_aggregates)));
            note(&format!("The archiver of cluster {to} will:\n{}", takeover::describe(&groups, old, "up to now")));
        }
        ensure!(
            is_complete || self.accept_incomplete,
            "nothing was changed: cluster {to} has no complete copy. To continue anyway, and restore a backup into it \
             afterwards, run `stoa federation promote {project} --to-cluster {to} --force --accept-incomplete`"
        );
        if !self.yes {
            require_confirmation(to)?;
        }
        Ok(losses)
    }
}

async fn supports_takeovers(target: &Client<QuicTransport>) -> bool {
    stoa_backup::has_version(target, RECOVERY_VERSION).await
}

/// The project's histories. Empty if the target is too old to record takeovers.
async fn plan_takeovers(
    target: &Client<QuicTransport>,
    (project, copy): (&str, &ProjectCopy),
    old: ClusterId,
) -> anyhow::Result<Vec<PlannedTakeover>> {
    if !supports_takeovers(target).await {
        return Ok(Vec::new());
    }
    let catalog = target.export_catalog(Some(project)).await?;
    let definitions = || catalog.entries.iter().map(|entry| &entry.definition);
    let planned = definitions().filter_map(|definition| {
        let Definition::History(history) = definition else { return None };
        let id = DefinitionId::Of(Subject::Group(history.group.clone()));
        let has_aggregates = definitions().any(|of| of.has_aggregates() && of.id() == id);
        let mut takeover = HistoryTakeover::new(history.group.clone(), old, catalog.now_us);
        if let Some(rows) = copy.groups.iter().find(|of| of.name == history.group && !of.features.is_empty()) {
            takeover.as_of_us = rows.complete_us.unwrap_or(0);
        }
        Some(PlannedTakeover { takeover, has_aggregates, needs_decision: true })
    });
    Ok(planned.collect())
}

/// The takeovers are recorded first, because the archiver chooses its tables as soon as the project has moved.
async fn promote_with_takeovers(
    target: &Client<QuicTransport>,
    command: &FailoverCommand,
    takeovers: &[PlannedTakeover],
    decision: TakeoverDecision,
) -> anyhow::Result<()> {
    if decision == TakeoverDecision::Declined {
        target.failover(command).await?;
        return Ok(decide_takeovers(target, takeovers, decision).await?);
    }
    decide_takeovers(target, takeovers, decision).await?;
    let promoted = target.failover(command).await;
    // After any other error, the promotion may have happened.
    if let Err(AdminError::Rejected { .. }) = promoted {
        if decision == TakeoverDecision::Undecided {
            _ = decide_takeovers(target, takeovers, TakeoverDecision::Declined).await;
        } else {
            for planned in takeovers {
                _ = target.restore_step(RestoreStep::EndTakeover((planned.takeover.group.clone(), None))).await;
            }
        }
    }
    Ok(promoted?)
}

/// Waits until a member either synchronizes with its home or counts as disconnected.
async fn is_cut_off(client: &Client<QuicTransport>) -> anyhow::Result<bool> {
    let (started, mut last_us) = (RealClock.boot(), 0);
    loop {
        let waited_us = i64::try_from(RealClock.boot().since(started).as_micros())?;
        match client.federation().await?.members.pop().and_then(|own| own.age_us) {
            Some(age_us) if age_us < last_us.min(waited_us) => return Ok(false),
            Some(age_us) if age_us.max(waited_us) < DISCONNECTED_AFTER_US => last_us = age_us,
            _ => return Ok(true),
        }
        tokio::time::sleep(POLL_PAUSE).await;
    }
}

/// A project's term, or the higher one of a connected member whose takeover home has refused.
async fn highest_term(client: &Client<QuicTransport>, status: &FederationStatus, known: &Location) -> u64 {
    let mut term = known.term;
    for cluster in &status.clusters {
        if status
            .member(&cluster.name)
            .is_some_and(|of| !of.problems.is_empty() && of.age_us < Some(DISCONNECTED_AFTER_US))
            && let Ok(member) = client.for_cluster(cluster).await
            && let Ok(copy) = member.project_copy(&known.definition.project).await
        {
            term = term.max(copy.location.term);
        }
    }
    term
}
