//! Copies a member's share of the home cluster's catalog, and applies it.

use std::time::Duration;

use anyhow::{Context, ensure};
use stoa_catalog::federation::Replacements;
use stoa_catalog::{Catalog, Change};
use stoa_client::AdminError;
use stoa_env::Transport;
use stoa_protocol::extension::Extended;
use stoa_protocol::federation::{FederationCommand, MemberReport, ProgressRequest, Step, Steps, SyncRequest};
use stoa_protocol::revocation::Effect;
use stoa_protocol::versions::{GENERATIONS_VERSION, ISOLATION_VERSION};
use stoa_protocol::{MapVersion, Reader, Wire};
use tokio::sync::watch;

use crate::erasures::{Missed, RecentErasures};
use crate::failover::withhold_forgotten_moves;
use crate::schema_conflicts::{SchemaConflict, schema_conflicts};
use crate::{Agent, Client, PAUSE};

/// The steps of one command take some milliseconds to apply.
const COMMAND_BYTES: usize = 256 << 10;
/// Rounds for one revision: deletions, the rest, and steps that had to wait for later ones.
const ROUNDS_MAX: usize = 4;
/// How often the time of the last synchronization is stored, in microseconds.
const SAVE_EVERY_US: i64 = 10_000_000;
/// How long nodes get to confirm a change. One that is down delays the next change by this much.
const CONFIRM_LIMIT: Duration = Duration::from_millis(500);
/// The deadline for sending revoked certificates to the home cluster.
const REPORT_LIMIT: Duration = Duration::from_secs(5);
/// The pause after a failure. Each attempt fetches the whole share.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Tells the mirrors which definitions to switch to. `None` until the first synchronization.
type Replacing = watch::Sender<Option<Replacements>>;

/// A copy of another cluster's catalog, or of a share of it.
#[derive(Default)]
pub(crate) struct Share {
    pub catalog: Catalog,
    pub revision: MapVersion,
}

impl Share {
    /// Waits up to a second for a newer revision. Discard the share after an error.
    pub async fn update<T: Transport>(&mut self, from: &Client<T>, report: Option<MemberReport>) -> anyhow::Result<()> {
        let mut page = from.sync_page(&SyncRequest { known: self.revision, page: None, report }).await?;
        let known = page.from;
        if known != self.revision {
            self.catalog = Catalog::default();
        }
        loop {
            ensure!(page.from == known, "the catalog changed too often while it was read");
            let mut changes = Reader::new(&page.changes);
            while changes.left() > 0 {
                self.catalog.apply_difference(
                    Change::get(&mut changes).context("reading the catalog; this cluster may need an upgrade")?,
                );
            }
            self.revision = page.to;
            let Some(next) = page.next else { return Ok(()) };
            page = from.sync_page(&SyncRequest { known, page: Some((page.to, next)), report: None }).await?;
        }
    }
}

/// Divides steps that copy from `source` into `target` among commands, and adds the extensions of their definitions.
pub(crate) fn commands(
    steps: Vec<Step>,
    [source, target]: [&Catalog; 2],
    federation: u128,
    revision: MapVersion,
) -> Vec<Extended<Steps>> {
    let (mut commands, mut bytes) = (Vec::<Extended<Steps>>::new(), 0);
    for step in steps {
        let extensions = target.extensions_for(&step, source);
        let size = step.to_bytes().len() + extensions.to_bytes().len();
        bytes += size;
        match commands.last_mut() {
            Some(last) if bytes <= COMMAND_BYTES => {
                last.base.steps.push(step);
                last.extensions.extend(extensions);
            }
            _ => {
                commands.push(Extended::new(Steps { federation, revision, steps: vec![step] }, extensions));
                bytes = size;
            }
        }
    }
    commands
}

impl<T: Transport> Agent<T> {
    pub(crate) async fn synchronize(&self, replacing: &Replacing, missed: &watch::Sender<Missed>) {
        let mut failures = 0_u64;
        loop {
            let home = self.state().catalog.federation().map(|federation| federation.home.clone()).unwrap_or_default();
            let synced_us = self.report().synced_us;
            let Err(error) = self.with_cluster(&self.control, &home, |home| self.follow(home, replacing, missed)).await;
            self.report().problems = vec![format!("{error:#}")];
            failures = if self.report().synced_us == synced_us { failures + 1 } else { 1 };
            // One failure is normal during an election, and during a join until home trusts this cluster's CA.
            if failures == 2 {
                tracing::warn!("cannot synchronize with the home cluster: {error:#}");
            }
            stoa_env::sleep(RETRY_PAUSE).await;
        }
    }

    /// Keeps the home cluster's own entry current. Members send theirs with each request.
    pub(crate) async fn publish_contact(&self) {
        loop {
            let state = self.state();
            let contact = state.contact(self.report().authorities.clone());
            let entry = state.catalog.federation().and_then(|federation| federation.cluster(&federation.name));
            if let Some(entry) = entry.filter(|entry| entry.contact != contact) {
                let command = FederationCommand::Acknowledge((entry.name.clone(), (contact, MapVersion(0))));
                if let Err(error) = self.control.federate(&command).await {
                    tracing::warn!(%error, "cannot publish this cluster's addresses and CA");
                }
            }
            stoa_env::sleep(RETRY_PAUSE).await;
        }
    }

    async fn follow(
        &self,
        home: Client<T>,
        replacing: &Replacing,
        missed: &watch::Sender<Missed>,
    ) -> anyhow::Result<std::convert::Infallible> {
        let (mut share, mut saved_us) = (Share::default(), 0);
        // The two catalogs as they were last reconciled, with the steps that failed.
        let (mut reconciled, mut failures) = (None, Vec::new());
        let (mut unconfirmed, mut is_confirmed) = (Vec::new(), false);
        let mut erasures = RecentErasures::default();
        loop {
            let (report, before, applied) = (self.report().clone(), self.state(), share.revision);
            let (contact, applied_in) =
                (before.contact(report.authorities), share.catalog.federation().map(|of| of.id));
            let updated = share.update(&home, Some(MemberReport { applied, problems: report.problems, contact })).await;
            let synced_us = self.now_us();
            // Compared with the state before the request, because a newer agent may have got further since.
            let ours = before.catalog.federation().filter(|ours| !ours.has_diverged);
            let mut stored = ours.map(|ours| ours.revision).unwrap_or_default();
            // Also after a failed request, because home may have stopped right after an erasure.
            if erasures.observe(&self.state().erasures, synced_us)
                && let Some(ours) = ours.filter(|ours| Some(ours.id) == applied_in && applied > stored)
            {
                self.advance(ours.id, applied).await?;
                stored = applied;
            }
            updated?;
            if ours.zip(share.catalog.federation()).is_some_and(|(ours, theirs)| ours.id == theirs.id)
                && (share.revision < stored || home.has_skipped(stored))
            {
                // A home that was rolled back skips ahead, but what it has is older.
                let revision = share.revision.min(MapVersion(stored.0 - 1));
                self.control.federate(&FederationCommand::Diverge(revision)).await?;
            }
            self.exchange_terms(&home, &self.current_catalog().await?, &share.catalog).await?;
            // A step that has failed may succeed after an upgrade.
            let version = self.state().cluster_version;
            if reconciled != Some((self.state().catalog.clone(), share.catalog.clone(), version)) {
                let local;
                (local, failures) = self.reconcile(&share, replacing).await?;
                self.advance_if_fenced(&share).await?;
                self.copy_revocations(&share).await?;
                failures.extend(self.report_revoked_certificates(&home, &share).await?);
                (reconciled, is_confirmed) = (Some((local, share.catalog.clone(), version)), false);
            }
            if !is_confirmed {
                unconfirmed = match self.control.unconfirmed_nodes(CONFIRM_LIMIT).await {
                    Ok(nodes) => {
                        nodes.iter().map(|(node, _)| format!("node {node} has not confirmed the catalog")).collect()
                    }
                    Err(error) => vec![format!("the nodes have not confirmed the catalog: {error}")],
                };
                is_confirmed = unconfirmed.is_empty();
            }
            {
                let mut report = self.report();
                (report.revision, report.synced_us) = (share.revision, Some(synced_us));
                report.complete = if failures.is_empty() { share.revision } else { MapVersion(0) };
                report.problems = [&failures[..], &unconfirmed[..]].concat();
                if let Missed::Pending(problem) = &*missed.borrow() {
                    report.problems.push(problem.clone());
                }
            }
            if (synced_us - saved_us).abs() >= SAVE_EVERY_US && *missed.borrow() == Missed::None {
                self.control.agent_progress(&ProgressRequest::Synced(synced_us)).await?;
                saved_us = synced_us;
            }
        }
    }

    /// Applies steps until none is left or none succeeds. Returns the catalog that was compared last, and the failures.
    async fn reconcile(&self, share: &Share, replacing: &Replacing) -> anyhow::Result<(Catalog, Vec<String>)> {
        let theirs = share.catalog.federation().context("the home cluster is not part of a federation")?;
        let is_ours = theirs.cluster(&theirs.name).is_some_and(|cluster| cluster.id == self.state().map.cluster);
        ensure!(is_ours, "the home cluster takes this cluster for {}", theirs.name);
        let (mut local, mut failures) = (self.current_catalog().await?, Vec::new());
        local.check_revision(theirs.id, share.revision)?;
        for _ in 0..ROUNDS_MAX {
            failures.clear();
            let outdated = self.outdated_mirrors(local.losing_personal_marks(&share.catalog)).await?;
            let (mut steps, replacements) = local.plan_sync(&share.catalog, &outdated, self.state().cluster_version);
            replacing.send_replace(Some(replacements));
            if self.state().cluster_version >= GENERATIONS_VERSION {
                failures.extend(withhold_forgotten_moves(&local, &mut steps));
            }
            for steps in commands(steps, [&share.catalog, &local], theirs.id, share.revision) {
                failures.extend(self.propose(steps).await?);
            }
            let before = std::mem::replace(&mut local, self.current_catalog().await?);
            if before == local {
                if !failures.is_empty() {
                    failures.splice(..0, schema_conflicts(&local, &share.catalog).iter().map(SchemaConflict::problem));
                }
                return Ok((local, failures));
            }
        }
        // Something else keeps changing the catalog, so it is compared again after the next response.
        Ok((Catalog::default(), failures))
    }

    /// Being fenced is not a step, but this cluster must notice if a rollback of home loses the promotion. Call it after
    /// the steps, because advancing skips the deletions up to that revision.
    async fn advance_if_fenced(&self, share: &Share) -> anyhow::Result<()> {
        let catalog = self.state().catalog.clone();
        if let Some(ours) = catalog.federation().filter(|ours| ours.revision < share.revision)
            && catalog.fenced_groups().next().is_some()
        {
            self.advance(ours.id, share.revision).await?;
        }
        Ok(())
    }

    async fn advance(&self, federation: u128, revision: MapVersion) -> Result<(), AdminError> {
        let steps = Steps { federation, revision, steps: vec![Step::Advance] };
        self.control.federate(&FederationCommand::Sync(steps)).await.map(drop)
    }

    /// Keeps the home cluster's records, to give them back if it is ever restored from an older backup.
    async fn copy_revocations(&self, share: &Share) -> anyhow::Result<()> {
        let state = self.state();
        if state.cluster_version >= GENERATIONS_VERSION {
            let records = Vec::from_iter(share.catalog.revocations_since(&state.catalog).cloned());
            // Revoked certificates are not steps, but this cluster must notice if a rollback of home loses them.
            if let Some(federation) = share.catalog.federation()
                && state.cluster_version >= ISOLATION_VERSION
                && records.iter().any(|record| record.rule.certificates().is_some())
            {
                self.advance(federation.id, share.revision).await?;
            }
            self.control.merge_revocations(&records, Effect::Record).await?;
        }
        Ok(())
    }

    /// Sends home the revocations of this cluster's own certificates, because home and the other members accept those
    /// too. Returns the problem if either cluster cannot enforce the other's.
    async fn report_revoked_certificates(&self, home: &Client<T>, share: &Share) -> anyhow::Result<Option<String>> {
        let state = self.state();
        if state.cluster_version < ISOLATION_VERSION {
            let problem = format!("it accepts revoked certificates until it has cluster version {ISOLATION_VERSION}");
            return Ok(share.catalog.revoked_certificates().next().map(|_| problem));
        }
        let missing = Vec::from_iter(
            state.catalog.revoked_certificates().filter(|record| !share.catalog.has_revoked(record)).cloned(),
        );
        match home.merge_revoked_certificates(&missing, REPORT_LIMIT).await {
            Err(error @ AdminError::Rejected { .. }) => {
                Ok(Some(format!("the home cluster accepts certificates that are revoked here: {error}")))
            }
            outcome => Ok(outcome.map(|_of_other_clusters| None)?),
        }
    }

    /// If the combined result is rejected, the steps are sent one by one. Returns their failures.
    async fn propose(&self, all: Extended<Steps>) -> anyhow::Result<Vec<String>> {
        let has_deletions = all.base.steps.iter().any(|step| matches!(step, Step::Delete(_)));
        match self.control.federate_extended(&all.clone().map(FederationCommand::Sync)).await {
            Err(AdminError::Rejected { .. }) if !has_deletions => {}
            outcome => return Ok(outcome?.failures),
        }
        let mut failures = Vec::new();
        for step in &all.base.steps {
            let command = FederationCommand::Sync(Steps { steps: vec![step.clone()], ..all.base });
            let subjects = step.definitions().iter().filter_map(|definition| definition.subject());
            let extensions =
                subjects.filter_map(|subject| all.extensions.get(&subject).map(|of| (subject, of.clone())));
            let command = Extended::new(command, extensions.collect());
            match self.control.federate_extended(&command).await {
                Err(error @ AdminError::Rejected { .. }) => failures.push(format!("cannot {step}: {error}")),
                outcome => failures.extend(outcome?.failures),
            }
        }
        Ok(failures)
    }

    /// The node's catalog, once it has the agent's own changes.
    async fn current_catalog(&self) -> anyhow::Result<Catalog> {
        let (version, mut states) = (self.control.catalog_version(), self.states.clone());
        let state = stoa_env::timeout(10 * PAUSE, states.wait_for(|state| state.map.version >= version)).await;
        Ok(state.ok().context("this node's catalog is behind")??.catalog.clone())
    }
}
