//! Enforces memory quotas at the leader, before a write is proposed. Replicas measure different sizes, so they would
//! diverge if they checked quotas when they apply a write.
//!
//! In a *round*, a leader fetches each project's usage from the nodes of its partitions. It then admits only a fraction
//! of what is free on a partition's fullest node before it measures again. Rounds are therefore rare far from the
//! limit, and precede every batch close to it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use stoa_env::{BootTime, Channel, JoinSet};
use stoa_protocol::aggregate::Layout;
use stoa_protocol::memory_quota::{ProjectMemory, USAGE, WANTS_USAGE};
use stoa_protocol::message::{Empty, Kind, MemoryUsageAnswer};
use stoa_protocol::tagged::Tagged;
use stoa_protocol::versions::QUALITY_VERSION;
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroup, MapVersion, NodeId, RowBatch, RowOp, Width, Wire};
use stoa_store::KeyStatus;

use super::MemoryAdmission;
use super::node_limit::{POLL_TIMEOUT, READING_VALID, nodes_of};
use crate::context::{join_each, lock};
use crate::replicas::HostedReplica;

/// A leader admits one of this many parts of the free memory per round. The rest covers other leaders, and copies to a
/// staged generation.
const CREDIT_PARTS: u64 = 8;
/// A write is refused only on measurements newer than this, so that freeing memory takes effect at once.
const REFUSAL_AGE_MAX: Duration = Duration::from_millis(200);
/// A write is admitted only on measurements newer than this. While writes keep coming, rounds run more often in the
/// background.
const ADMISSION_AGE_MAX: Duration = Duration::from_secs(2);
/// How often a waiting write is considered again, and the shortest pause between rounds.
const POLL: Duration = Duration::from_millis(5);
/// The index entry and header of a row.
const ROW_OVERHEAD_BYTES: usize = 32;
/// Tombstones of keys without a row may exceed a quota by this percentage, so that ordinary deletes continue.
const TOMBSTONE_PERCENT: u64 = 25;

#[derive(Default)]
pub(crate) struct Admission(Mutex<Ledger>);

#[derive(Default)]
struct Ledger {
    accounts: BTreeMap<String, Account>,
    reports: BTreeMap<NodeId, (BTreeMap<String, ProjectMemory>, BootTime)>,
    /// Nodes that failed to respond. Only background rounds wait for them.
    silent: BTreeSet<NodeId>,
    /// The end of the last round, and the catalog version at its start.
    measured: Option<(BootTime, MapVersion)>,
    /// When a write may start the next round.
    next_round: Option<BootTime>,
    has_writes: bool,
}

/// Running totals of the growth that this leader has admitted for a project.
#[derive(Default)]
struct Account {
    admitted: u64,
    finished: Arc<AtomicU64>,
    /// The value of `finished` when the last round began. That round has measured these bytes.
    measured: u64,
}

/// Held until a write has been applied or has failed.
pub(crate) struct Reservation {
    bytes: u64,
    finished: Arc<AtomicU64>,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.finished.fetch_add(self.bytes, Relaxed);
    }
}

impl Ledger {
    /// Admits or rejects a write of `bytes`. Returns `None` if the decision needs another round of measurements.
    fn decide(
        &mut self,
        (project, quota): (&str, Option<u64>),
        nodes: &[NodeId],
        bytes: u64,
        (now, version): (BootTime, MapVersion),
    ) -> Option<Result<Reservation, ErrorBody>> {
        self.has_writes = true;
        let age = now.since(self.measured.filter(|(_, measured)| *measured >= version)?.0);
        let reports = nodes.iter().filter_map(|node| self.reports.get(node)?.0.get(project));
        // Ignore reports with another quota, because that node's catalog may be behind.
        let reports = Vec::from_iter(reports.filter(|of| of.quota == quota));
        if let Some(full) = reports.iter().find(|of| of.blocked) {
            return (age < REFUSAL_AGE_MAX).then(|| Err(full.refusal()));
        }
        // A node that is still loading rows does not know its usage. One node that does is enough, so that writes
        // continue in a rolling restart.
        let is_unknown = !reports.is_empty() && reports.iter().all(|of| of.may_be_full);
        let free = reports.iter().filter_map(|of| of.free()).min().unwrap_or(u64::MAX);
        let account = self.accounts.entry(project.to_owned()).or_default();
        if is_unknown || age > ADMISSION_AGE_MAX || account.admitted - account.measured > free / CREDIT_PARTS {
            return None;
        }
        account.admitted += bytes;
        Some(Ok(Reservation { bytes, finished: account.finished.clone() }))
    }
}

impl MemoryAdmission {
    /// Admits a write. A delete of a key without a row adds a tombstone, which is as wide as a row.
    pub(crate) async fn reserve_for_batch(
        &self,
        hosted: &HostedReplica,
        group: &FeatureGroup,
        batch: &RowBatch,
        deadline: BootTime,
    ) -> Result<Option<Reservation>, ErrorBody> {
        let only_deletes = (0..batch.rows()).all(|row| batch.op(row) == RowOp::Delete);
        let new_rows = || match only_deletes {
            true => count_unknown(hosted, group, (0..batch.rows()).map(|row| batch.key(row))),
            false => batch.rows(),
        };
        // Only the primary needs the allowance for tombstones. A mirror repeats refused deletes for the rows that it
        // has.
        if only_deletes && self.ctx.state().catalog.is_primary(&group.project) {
            return self.check_tombstones(group, new_rows).map(|()| None);
        }
        self.reserve_memory(hosted, group, || (new_rows(), batch.bytes().len()), deadline).await
    }

    /// Rejects deletes whose new tombstones would exceed the quota's allowance. It uses only this node's usage, so that
    /// a delete never waits for another node.
    fn check_tombstones(&self, group: &FeatureGroup, count: impl FnOnce() -> usize) -> Result<(), ErrorBody> {
        let Some(quota) = self.ctx.state().catalog.memory_quota(&group.project) else { return Ok(()) };
        let keys @ 1.. = count() else { return Ok(()) };
        let (measured, allowance) = (self.measure_projects(), quota / 100 * TOMBSTONE_PERCENT);
        let growth = (keys * fixed_bytes(group)) as u64;
        let tombstones = measured.tombstones.get(&group.project).unwrap_or(&0) + growth;
        match measured.projects.get(&group.project) {
            Some(of) if tombstones > allowance && of.used + growth > quota + allowance => {
                Err(of.tombstone_refusal(keys, growth))
            }
            _ => Ok(()),
        }
    }

    /// Admits rows to a feature group. `size` returns their number and encoded bytes.
    pub(crate) async fn reserve_memory(
        &self,
        hosted: &HostedReplica,
        group: &FeatureGroup,
        size: impl FnOnce() -> (usize, usize),
        deadline: BootTime,
    ) -> Result<Option<Reservation>, ErrorBody> {
        let (state, project) = (self.ctx.state(), group.project.as_str());
        let quota = state.catalog.memory_quota(project);
        if quota.is_none() && (state.catalog.is_primary(project) || state.cluster_version < QUALITY_VERSION) {
            return Ok(None);
        }
        let (rows @ 1.., bytes) = size() else { return Ok(None) };
        let (growth, nodes) = ((rows * row_bytes(group) + bytes) as u64, nodes_of(hosted));
        let until = self.ctx.now().plus(deadline.since(self.ctx.now()) / 2);
        loop {
            let now = self.ctx.now();
            let skipped = {
                let mut ledger = lock(&self.admission.0);
                if let Some(decision) = ledger.decide((project, quota), &nodes, growth, (now, state.map.version)) {
                    return decision.map(Some);
                }
                if now >= until {
                    let message = format!("the memory usage of project {project} is still being measured");
                    let error = ErrorBody::new(ErrorCode::NotReady, message);
                    return Err(ErrorBody { leader: Some(self.ctx.info.id), ..error });
                }
                (ledger.next_round <= Some(now)).then(|| {
                    ledger.next_round = Some(now.plus(POLL_TIMEOUT));
                    ledger.silent.clone()
                })
            };
            match skipped {
                Some(skipped) => Box::pin(self.measure_round(&skipped)).await,
                None => stoa_env::sleep(POLL).await,
            }
        }
    }

    /// Runs a round if there have been writes since the last call.
    pub(super) async fn refresh_quotas(&self) {
        if std::mem::take(&mut lock(&self.admission.0).has_writes) {
            self.measure_round(&BTreeSet::new()).await;
        }
    }

    /// Measures this node, and those with replicas of the partitions that it leads.
    async fn measure_round(&self, skipped: &BTreeSet<NodeId>) {
        let (state, began) = (self.ctx.state(), self.ctx.now());
        let finished = |(name, of): (&String, &Account)| (name.clone(), of.finished.load(Relaxed));
        let finished = Vec::from_iter(lock(&self.admission.0).accounts.iter().map(finished));
        let nodes = self.table.all_leading().into_iter().flat_map(|hosted| nodes_of(&hosted));
        let responses = self.fetch_usage(nodes.filter(|node| !skipped.contains(node)).collect()).await;
        let valid_until = self.measure_projects().valid_until;

        let (mut ledger, now) = (lock(&self.admission.0), self.ctx.now());
        ledger.reports.retain(|_, (_, at)| now.since(*at) < READING_VALID);
        for (node, projects) in responses {
            let Some(projects) = projects else {
                ledger.silent.insert(node);
                continue;
            };
            ledger.silent.remove(&node);
            // Rounds can overlap, so keep a report from a round that began later.
            if ledger.reports.get(&node).is_none_or(|(_, at)| *at <= began) {
                ledger.reports.insert(node, (projects.into_iter().map(|of| (of.project.clone(), of)).collect(), began));
            }
        }
        for (name, finished) in finished {
            ledger.accounts.entry(name).and_modify(|of| of.measured = finished.clamp(of.measured, of.admitted));
        }
        ledger.accounts.retain(|name, _| state.catalog.project(name).is_some());
        ledger.measured = Some((now, state.map.version));
        ledger.next_round = Some(now.plus(POLL).max(valid_until));
    }

    /// The usage of the projects that have a limit, on this node and on `nodes`. `None` for an unresponsive node.
    pub(crate) async fn fetch_usage(&self, nodes: BTreeSet<NodeId>) -> Vec<(NodeId, Option<Vec<ProjectMemory>>)> {
        let (mut request, mut calls, mut responses) = (Tagged::from(Empty), JoinSet::new(), Vec::new());
        request.fields.set(WANTS_USAGE, Some(&false));
        for node in nodes.into_iter().filter(|node| *node != self.ctx.info.id) {
            let call = self.ctx.call(node, Channel::Liveness, Kind::Room, &request, POLL_TIMEOUT);
            calls.spawn(async move { (node, call.await) });
        }
        let decode = |bytes: &[u8]| Tagged::<MemoryUsageAnswer>::from_bytes(bytes).ok()?.fields.value(USAGE).ok()?;
        join_each(calls, |(node, response)| {
            responses.push((node, response.ok().and_then(|bytes| Some(decode(&bytes)?.projects))));
        })
        .await;
        responses.push((self.ctx.info.id, Some(self.usage_for(&stoa_catalog::Principal::Node, false).projects)));
        responses
    }
}

/// The number of keys that have neither a row nor a tombstone.
pub(crate) fn count_unknown<'k>(
    hosted: &HostedReplica,
    group: &FeatureGroup,
    keys: impl Iterator<Item = &'k [u8]>,
) -> usize {
    let reader = hosted.view.reader();
    keys.filter(|key| reader.key_status(group.id, key) == KeyStatus::None).count()
}

/// What a new row takes besides its encoding: features that it omits have their full width.
fn row_bytes(group: &FeatureGroup) -> usize {
    fixed_bytes(group) + Layout::new(&group.features).ok().flatten().map_or(0, |layout| layout.event_bytes_max())
}

fn fixed_bytes(group: &FeatureGroup) -> usize {
    let widths = group.features.iter().map(|of| if let Width::Fixed(bytes) = of.stored_width() { bytes } else { 8 });
    ROW_OVERHEAD_BYTES + widths.sum::<usize>()
}
