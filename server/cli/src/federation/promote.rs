//! `stoa federation promote`.

use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Args;
use stoa_client::Client;
use stoa_definitions::ConsequenceJson;
use stoa_env::{Clock, QuicTransport, RealClock};
use stoa_federation::{hand_over_histories, supports_failover};
use stoa_protocol::about::DefinitionId;
use stoa_protocol::consequence::Consequence;
use stoa_protocol::federation::{FederationCommand, Location};
use stoa_protocol::federation_status::{DISCONNECTED_AFTER_US, MirrorState, MirrorStatus};
use stoa_runtime::operator::Wait;

use super::force::{ForceOptions, Tables};
use super::move_consequences::{lost_rows, lost_undos};
use crate::common::accept::{self, AcceptArgs};
use crate::common::confirm::confirm;
use crate::common::options::Options;
use crate::common::terminal::note;

/// Writes are paused only once every mirror is at most this far behind, in microseconds.
const LAG_US_MAX: i64 = 3_000_000;
const POLL_PAUSE: Duration = Duration::from_millis(20);

const MORE: &str = "Example:
  stoa federation promote shop --to-cluster ranking

First add the cluster to the project's `mirrors`. Writes pause during the move, and reads go on. The old cluster becomes \
a mirror. If the command is interrupted, the move completes or is cancelled within a minute.

If the old cluster is lost, use --force. If the home cluster is lost, run that in the mirror's cluster.";

#[derive(Debug, Args)]
#[command(after_help = MORE)]
pub struct PromoteCommand {
    /// The project to move.
    #[arg(value_name = "PROJECT")]
    name: String,
    /// The cluster that takes over its writes.
    #[arg(long = "to-cluster", alias = "to", value_name = "CLUSTER")]
    to: String,
    /// Wait up to this many seconds for the mirrors to catch up.
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    wait: u64,
    /// Cancel the move if it has paused writes for this many seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=60))]
    max_pause: u64,
    /// Start new history tables in the new cluster instead of continuing the old ones.
    #[arg(long)]
    restart_history: bool,
    #[command(flatten)]
    accept: AcceptArgs,
    #[command(flatten)]
    forced: ForceOptions,
    #[command(flatten)]
    options: Options,
}

impl PromoteCommand {
    pub async fn run(self) -> anyhow::Result<u8> {
        let (home, project, to) = (self.options.connect.client().await?, &self.name, &self.to);
        if self.forced.force {
            let tables = if self.restart_history { Tables::Restart } else { Tables::Continue };
            let (copy, losses) = self.forced.promote(&home, project, to, tables).await?;
            return self.report(&copy.location, Duration::ZERO, &losses, &[]);
        }
        let mut location = self.location(&home).await?;
        let (old, mut paused) = (location.definition.cluster.clone(), Duration::ZERO);
        let mut consequences = Vec::new();
        if old != *to {
            ensure!(location.definition.mirrors.contains(to), "first add {to} to `mirrors` of project {project}");
            let target = self.wait_for_mirrors(&home, &old).await?;
            consequences = lost_undos(&home, project).await?;
            let confirmed = if self.forced.yes { consequences.len() } else { 0 };
            consequences.extend(lost_rows(&home, project).await?);
            match self.accept.accepted().check(&consequences[confirmed..]) {
                Err(refusal) if self.forced.yes || self.options.json => return Err(refusal.into()),
                Err(refusal) => _ = accept::ask(refusal)?,
                Ok(()) => {}
            }
            self.continue_history([&home, &target]).await?;
            let started = RealClock.boot();
            location = self.promote(&home).await?;
            paused = RealClock.boot().since(started);
        }
        confirm(&home).await;
        accept::report(&consequences);
        let losses = Vec::from_iter(consequences.iter().map(ToString::to_string));
        self.report(&location, paused, &losses, &consequences)
    }

    fn report(
        &self,
        location: &Location,
        paused: Duration,
        losses: &[String],
        consequences: &[Consequence],
    ) -> anyhow::Result<u8> {
        let (project, to, mirrors) = (&self.name, &self.to, &location.definition.mirrors);
        let took = if paused.is_zero() { String::new() } else { format!("; the move took {} ms", paused.as_millis()) };
        let text = format!(
            "project {project} is in cluster {to}{took}\nSet `cluster: {to}` and `mirrors: [{}]` in its \
             definition. Remove a mirror once nothing reads from it.",
            mirrors.join(", ")
        );
        let json = serde_json::json!({
            "project": project, "cluster": to, "mirrors": mirrors, "move_ms": paused.as_millis(), "losses": losses,
            "consequences": ConsequenceJson::all(consequences),
        });
        self.options.print(&json, &text).map(|()| 0)
    }

    async fn location(&self, home: &Client<QuicTransport>) -> anyhow::Result<Location> {
        let status = home.federation().await?;
        ensure!(status.is_home(), "run this command in the home cluster of a federation");
        let found = status.projects.into_iter().find(|location| location.definition.project == self.name);
        found.with_context(|| format!("there is no project {} with `mirrors`", self.name))
    }

    async fn continue_history(&self, [home, target]: [&Client<QuicTransport>; 2]) -> anyhow::Result<()> {
        let entries = home.export_catalog(Some(&self.name)).await?.entries;
        let history = entries.iter().map(|entry| entry.definition.id()).find(DefinitionId::is_history);
        let Some(history) = history.filter(|_| !self.restart_history) else { return Ok(()) };
        let old = crate::common::locate::route(home, &self.name).await?;
        ensure!(
            supports_failover(&old).await && supports_failover(target).await,
            "the {history} moves only between clusters of version 15; pass --restart-history to start a new one, and \
             from then on name the old destination in `stoa forget --history`"
        );
        hand_over_histories(&self.name, [&old, target]).await
    }

    /// Returns a client of the target.
    async fn wait_for_mirrors(&self, home: &Client<QuicTransport>, old: &str) -> anyhow::Result<Client<QuicTransport>> {
        let cluster = home.federation().await?.clusters.into_iter().find(|cluster| cluster.name == self.to);
        let target = home.for_cluster(&cluster.context("the cluster has not joined")?).await;
        let target = target.with_context(|| format!("cannot reach cluster {}", self.to))?;
        let (mut wait, version) = (Wait::new(Duration::from_secs(self.wait), note), home.federation().await?.version);
        loop {
            let status = home.federation().await?;
            let is_behind = |name: &&str| {
                *name != status.home
                    && status.member(name).is_none_or(|of| of.revision < version || !of.problems.is_empty())
            };
            let behind = [old, &self.to]
                .into_iter()
                .find(is_behind)
                .map(|name| format!("cluster {name} is not up to date; see `stoa federation status`"));
            let mirrors = target.federation().await?.mirrors;
            let Some(why) = behind.or_else(|| mirrors.iter().find_map(|mirror| self.why_not_ready(mirror))) else {
                return Ok(target);
            };
            let age_us = status.member(old).and_then(|member| member.age_us);
            let hint = match old == status.home || age_us.is_some_and(|us| us < DISCONNECTED_AFTER_US) {
                true => "To wait longer, use --wait".to_owned(),
                false => format!("If cluster {old} is lost, use --force"),
            };
            ensure!(wait.again(why.clone()).await, "nothing was changed: {why}. {hint}");
        }
    }

    /// The project's views may also read other mirrors, which must have been filled.
    fn why_not_ready(&self, mirror: &MirrorStatus) -> Option<String> {
        let is_own = mirror.group.project == self.name;
        let why = match (mirror.state, &mirror.problem) {
            (MirrorState::Copying, _) if is_own || mirror.lag_us.is_none() => {
                format!("{}% copied", mirror.scanned_percent)
            }
            (_, Some(problem)) if is_own => format!("stalled: {problem}"),
            _ if is_own && mirror.lag_us.is_none_or(|us| us > LAG_US_MAX) => "catching up".to_owned(),
            _ => return None,
        };
        Some(format!("the mirror of {} is {why}", mirror.group))
    }

    async fn promote(&self, home: &Client<QuicTransport>) -> anyhow::Result<Location> {
        let id = match home.federate(&FederationCommand::Promote((self.name.clone(), self.to.clone()))).await {
            Ok(started) => started.id,
            // The move of an interrupted command may have finished while this one waited for the mirrors.
            Err(error) => {
                let moved = self.location(home).await.ok().filter(|found| found.definition.cluster == self.to);
                return Ok(moved.ok_or(error)?);
            }
        };
        let end = RealClock.boot().plus(Duration::from_secs(self.max_pause));
        loop {
            if RealClock.boot() >= end {
                home.federate(&FederationCommand::AbortPromotion((self.name.clone(), id))).await?;
            }
            let location = match self.location(home).await {
                Err(_) if RealClock.boot() < end => {
                    tokio::time::sleep(POLL_PAUSE).await;
                    continue;
                }
                found => found.context("the outcome of the move is unknown; see `stoa federation status`")?,
            };
            if location.promotion.as_ref().is_none_or(|promotion| promotion.id != id) {
                let cluster = &location.definition.cluster;
                ensure!(
                    *cluster == self.to,
                    "the move timed out, and the project stays in cluster {cluster}; see `stoa federation status`"
                );
                return Ok(location);
            }
            tokio::time::sleep(POLL_PAUSE).await;
        }
    }
}
