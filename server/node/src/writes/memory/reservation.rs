//! Reserves memory for a write on its leader, before the write is proposed. Replicas measure different sizes, so they
//! would diverge if they checked limits when they apply a write.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Mutex;
use std::time::Duration;

use stoa_env::BootTime;
use stoa_protocol::memory_quota::{ProjectMemory, mib};
use stoa_protocol::versions::QUALITY_VERSION;
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroup, LogIndex, NodeId};
use stoa_raft::metadata::ClusterMetadata;
use stoa_store::Growth;

use super::MemoryAdmission;
use super::ledger::{Decision, Demand, Hold, ORDINARY_BYTES_MAX, ProjectDemand, Rule, Stage};
use super::node_limit::{RETRY_AFTER_MS, nodes_of};
use super::rounds::{POLL, POLL_TIMEOUT};
use crate::context::lock;
use crate::replicas::HostedReplica;

/// Tombstones of keys without a row may exceed a quota by this percentage, so that ordinary deletes continue.
const TOMBSTONE_PERCENT: u64 = 25;
/// How long a write that has ended stays pending, if this node or a follower may still apply it.
const UNCONFIRMED_FOR: Duration = Duration::from_secs(2);
/// After a withdrawn claim, a write waits for a random time up to this long, so that one of the rival claims succeeds.
const CLAIM_BACKOFF_MAX: Duration = Duration::from_millis(50);

/// Rows that need memory on the nodes of a partition.
#[derive(Clone, Copy)]
pub(crate) struct Incoming<'a> {
    pub hosted: &'a HostedReplica,
    pub group: &'a FeatureGroup,
    pub kind: WriteKind,
    pub rows: usize,
}

/// Selects the rules by which rows are admitted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriteKind {
    /// At least one row is an upsert.
    Upserts,
    Deletes,
    /// Rows from a backup.
    Restore,
}

/// The memory of an admitted write. It counts as pending until this is dropped.
pub(crate) struct Reservation<'a> {
    memory: &'a MemoryAdmission,
    holds: [Option<Hold>; 2],
    is_claimed: bool,
    may_be_applied: bool,
}

/// The holds of writes whose outcome is unknown, each with its expiry. They use up credit, which bounds their number.
#[derive(Default)]
pub(super) struct Unconfirmed(Mutex<VecDeque<(BootTime, Hold)>>);

impl Unconfirmed {
    pub fn release_expired(&self, now: BootTime) {
        let mut holds = lock(&self.0);
        while holds.pop_front_if(|(until, _)| *until <= now).is_some() {}
    }
}

impl Reservation<'_> {
    /// Call this before the write is proposed.
    pub fn begin_proposal(&mut self) {
        self.may_be_applied = true;
    }

    /// Releases the memory, unless the proposal has timed out. A claim on the memory of nodes lasts until the followers
    /// have applied the entry too, because one of them may have the lowest limit.
    pub fn end_proposal(mut self, hosted: &HostedReplica, applied: Result<LogIndex, &ErrorBody>) {
        self.may_be_applied = applied.is_err_and(|error| error.code == ErrorCode::OutcomeUnknown);
        let [of_node, _] = &mut self.holds;
        if let Ok(index) = applied
            && let Some(hold) = of_node.take_if(|_| self.is_claimed)
        {
            let followers = self.memory.await_followers(hosted, index);
            self.memory.ctx.spawn_critical("release claimed memory", async move {
                _ = stoa_env::timeout(UNCONFIRMED_FOR, followers).await;
                drop(hold);
            });
        }
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        if self.may_be_applied {
            let until = self.memory.ctx.now().plus(UNCONFIRMED_FOR);
            let holds = self.holds.iter_mut().filter_map(Option::take);
            lock(&self.memory.unconfirmed.0).extend(holds.map(|hold| (until, hold)));
        }
    }
}

impl MemoryAdmission {
    /// Admits rows by an upper bound on their growth, if they are far from all limits. This is the common case, which
    /// looks up no key and never waits.
    pub(crate) fn try_reserve(&self, incoming: Incoming<'_>, bound: Growth) -> Option<Reservation<'_>> {
        let state = self.ctx.state();
        let demand = self.demand(&state, incoming, bound).ok()?;
        let mut ledger = lock(&self.ledger);
        let is_admitted = ledger.decide(demand, Stage::Bound, self.ctx.now()) == Decision::Admit;
        is_admitted.then(|| self.reservation(ledger.hold(demand)))
    }

    /// Admits rows with this growth. Waits for up to half of the remaining time if that needs new measurements, or if
    /// other writes must finish first.
    pub(crate) async fn reserve(
        &self,
        incoming: Incoming<'_>,
        growth: Growth,
        deadline: BootTime,
    ) -> Result<Reservation<'_>, ErrorBody> {
        let (state, nodes) = (self.ctx.state(), nodes_of(incoming.hosted));
        let until = self.ctx.now().plus(deadline.since(self.ctx.now()) / 2);
        let node_min = if incoming.kind == WriteKind::Deletes { growth.retained_min } else { growth.allocated_min };
        loop {
            let (demand, now) =
                (Demand { nodes: Some(&nodes), ..self.demand(&state, incoming, growth)? }, self.ctx.now());
            let (demand, decision, holds) = {
                let mut ledger = lock(&self.ledger);
                let demand = ledger.clamp(demand, [node_min, growth.retained_min]);
                let decision = ledger.decide(demand, Stage::Estimate, now);
                let holds = matches!(decision, Decision::Admit | Decision::Claim).then(|| ledger.hold(demand));
                (demand, decision, holds.unwrap_or_default())
            };
            match decision {
                Decision::Admit => return Ok(self.reservation(holds)),
                Decision::ExceedsQuota(usage) => return Err(self.quota_refusal(&state, incoming, growth, &usage)),
                Decision::ExceedsNode { node, free, max } => {
                    return Err(node_refusal(incoming.rows, [node_min, growth.retained_min], node, [free, max]));
                }
                _ if now >= until => return Err(self.still_measuring(demand)),
                Decision::Wait => self.await_round().await,
                Decision::Claim if self.confirm_claim(demand).await => {
                    let mut reservation = self.reservation(holds);
                    reservation.is_claimed = true;
                    return Ok(reservation);
                }
                Decision::Claim => {
                    drop(holds);
                    let random = self.ctx.env.context.entropy.next_u64();
                    stoa_env::sleep(Duration::from_micros(random % CLAIM_BACKOFF_MAX.as_micros() as u64)).await;
                }
            }
            if incoming.kind != WriteKind::Deletes {
                self.check_memory_for_rows(incoming.hosted)?;
            }
        }
    }

    /// Determines which limits apply. Fails for deletes whose new tombstones exceed their allowance.
    fn demand<'a>(
        &self,
        state: &ClusterMetadata,
        incoming: Incoming<'a>,
        growth: Growth,
    ) -> Result<Demand<'a>, ErrorBody> {
        let (name, bytes) = (incoming.group.project.as_str(), growth.retained);
        let quota = state.catalog.memory_quota(name);
        let rule = match (incoming.kind, quota) {
            _ if !has_limit(state, name) => None,
            (WriteKind::Deletes | WriteKind::Restore, _) if bytes == 0 => None,
            (WriteKind::Restore, _) => Some(Rule::Restore),
            // Only the primary needs the allowance. A mirror repeats refused deletes for the rows that it has.
            (WriteKind::Deletes, Some(quota)) if state.catalog.is_primary(name) => {
                Some(Rule::Tombstones(self.free_for_tombstones(name, quota, growth)?))
            }
            _ => Some(Rule::Upserts),
        };
        // Deletes must work on a full node, so only a batch with many new tombstones has to fit.
        let node_bytes = match incoming.kind {
            WriteKind::Deletes => Some(bytes).filter(|bytes| *bytes > ORDINARY_BYTES_MAX),
            _ => Some(growth.allocated),
        };
        let project = rule.map(|rule| ProjectDemand { name, quota, bytes, rule, version: state.map.version });
        Ok(Demand { nodes: None, node_bytes, project })
    }

    /// Uses only this node's usage, so that a few deletes never wait for another node.
    fn free_for_tombstones(&self, project: &str, quota: u64, growth: Growth) -> Result<u64, ErrorBody> {
        let (measured, allowance) = (self.measure_projects(), quota / 100 * TOMBSTONE_PERCENT);
        let Some(usage) = measured.projects.get(project) else { return Ok(quota + allowance) };
        let tombstones = measured.tombstones.get(project).copied().unwrap_or(0);
        let free = allowance.saturating_sub(tombstones).max((quota + allowance).saturating_sub(usage.used));
        if growth.retained <= free { Ok(free) } else { Err(usage.tombstone_refusal(growth.new_keys, growth.retained)) }
    }

    /// A node must miss two rounds in a row before a claim succeeds without its report.
    async fn confirm_claim(&self, demand: Demand<'_>) -> bool {
        let was_silent = lock(&self.ledger).silent.clone();
        self.run_round(&BTreeSet::new()).await;
        let mut ledger = lock(&self.ledger);
        ledger.silent.is_subset(&was_silent) && ledger.decide(demand, Stage::Claimed, self.ctx.now()) == Decision::Admit
    }

    /// Runs a round if one is due, and otherwise waits briefly for that of another write.
    async fn await_round(&self) {
        let silent = {
            let (mut ledger, now) = (lock(&self.ledger), self.ctx.now());
            (ledger.next_round <= Some(now)).then(|| {
                ledger.next_round = Some(now.plus(POLL_TIMEOUT));
                ledger.silent.clone()
            })
        };
        match silent {
            Some(silent) => self.run_round(&silent).await,
            None => stoa_env::sleep(POLL).await,
        }
    }

    fn reservation(&self, holds: [Option<Hold>; 2]) -> Reservation<'_> {
        Reservation { memory: self, holds, is_claimed: false, may_be_applied: false }
    }

    fn quota_refusal(
        &self,
        state: &ClusterMetadata,
        incoming: Incoming<'_>,
        growth: Growth,
        usage: &ProjectMemory,
    ) -> ErrorBody {
        let mut refusal = match incoming.kind {
            WriteKind::Restore => usage.restore_refusal(),
            _ if usage.blocked => usage.refusal(),
            _ => {
                let (bytes, now) = (growth.retained_min, self.ctx.now());
                match state.catalog.is_primary(&usage.project) {
                    true => self.meter.note_refused_batch(usage, bytes, now),
                    false => self.meter.note_refused_mirror(&usage.project, bytes, now),
                }
                usage.batch_refusal(incoming.rows, bytes)
            }
        };
        // `usage` may be another node's, which lists no feature groups.
        if let Some(own) = self.measure_projects().projects.get(&usage.project) {
            refusal.message += &own.discard_remedy(|id| Some(state.catalog.kept_group(id)?.known.group.full_name()));
        }
        refusal
    }

    fn still_measuring(&self, demand: Demand<'_>) -> ErrorBody {
        let whose = demand.project.map_or("the partition's nodes".to_owned(), |of| format!("project {}", of.name));
        let error = ErrorBody::new(ErrorCode::NotReady, format!("the memory usage of {whose} is still being measured"));
        ErrorBody { leader: Some(self.ctx.info.id), ..error }
    }
}

/// Whether a project has a quota, or is a mirror, for which nodes have a limit of their own.
pub(super) fn has_limit(state: &ClusterMetadata, project: &str) -> bool {
    state.catalog.memory_quota(project).is_some()
        || (!state.catalog.is_primary(project) && state.cluster_version >= QUALITY_VERSION)
}

/// Only what the rows retain makes a refusal final. The rest of `bytes` may be for a snapshot in progress.
fn node_refusal(rows: usize, [bytes, retained]: [u64; 2], node: NodeId, [free, max]: [u64; 2]) -> ErrorBody {
    let message = format!(
        "a batch of {rows} rows needs about {} of memory, because each row takes the width of all features, and node \
         {node} has {} free of {} MiB (memory.max_mib): send fewer rows per batch, or raise the limit",
        mib(bytes),
        mib(free),
        max >> 20
    );
    match retained > max {
        true => ErrorBody::new(ErrorCode::TooLarge, message),
        false => ErrorBody { retry_after_ms: RETRY_AFTER_MS, ..ErrorBody::new(ErrorCode::MemoryFull, message) },
    }
}
