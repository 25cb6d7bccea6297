//! Registered change stream consumers, and the log entries that this node retains for them.
//!
//! The metadata lists the consumers (as `followers`), so every replica retains its log, whichever leads. Consumers
//! acknowledge their positions to each node, which keeps them only in memory. A node that has missed an acknowledgement
//! or has restarted retains more than necessary, but never less.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use stoa_catalog::Principal;
use stoa_cluster::history_starts::LogMarks;
use stoa_env::{BootTime, Bounds, Gauge, Reservation, planted};
use stoa_protocol::change_position::ChangePosition;
use stoa_protocol::change_stream::{
    AcknowledgeRequest, Consumer, ConsumersAnswer, RETAINED_BYTES_MAX, RegisterRequest,
};
use stoa_protocol::codec::{Wire, check_name};
use stoa_protocol::federation::mirror_consumer;
use stoa_protocol::history::HISTORY_CONSUMER;
use stoa_protocol::message::MemoryUsageAnswer;
use stoa_protocol::offline::Unserved;
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroupId, LogIndex, PartitionId};
use stoa_raft::metadata::consumers::Register;
use stoa_raft::metadata::{ClusterMetadata, MetadataCommand};

use super::ChangeStreams;
use super::kept_drops::{defined_or_kept, placeholder_id, placeholders};
use crate::access::{group_to_consume, known_group};
use crate::context::lock;
use crate::context::request_limits::STREAM_REQUESTS_MAX;
use crate::metadata::Attempt;
use crate::replicas::HostedReplica;

/// All consumers together retain at most one of this many parts of the log's size limit, and of the memory limit.
const RETAINED_SHARE: u64 = 8;

/// This node's state for change stream consumers.
#[derive(Debug)]
pub(crate) struct Consumers {
    requests: Gauge,
    /// The acknowledged position of each consumer, by ID.
    acknowledged: Mutex<BTreeMap<u64, Arc<ChangePosition>>>,
    /// When each archiver's backlog was first reported as full since its last acknowledgement.
    pub(super) stalled_since: Mutex<BTreeMap<u64, BootTime>>,
    /// Whether there were any consumers at the last check.
    were_any: AtomicBool,
    /// The ID of the newest consumer at startup, and the size of the write-ahead log then. Consumers up to that ID may
    /// already have acknowledged any of those bytes.
    at_start: (Option<u64>, u64),
}

/// Replicas, each with the index after which its log is retained.
pub(super) type Retention = BTreeMap<PartitionId, (Arc<HostedReplica>, LogIndex)>;

impl Consumers {
    pub(crate) fn new(bounds: &Bounds, state: &ClusterMetadata, log_bytes: u64) -> Self {
        let requests = bounds.node_gauge("requests for changes", STREAM_REQUESTS_MAX);
        Self {
            requests,
            acknowledged: Mutex::default(),
            stalled_since: Mutex::default(),
            were_any: AtomicBool::new(false),
            at_start: (state.followers.last().map(|of| of.id), log_bytes),
        }
    }

    pub(crate) fn reserve_request(&self) -> Result<Reservation<'_>, ErrorBody> {
        let full = || {
            ErrorBody::new(
                ErrorCode::Overloaded,
                format!("this node has reached its limit of {STREAM_REQUESTS_MAX} concurrent change stream requests"),
            )
        };
        self.requests.try_reserve(1).ok_or_else(full)
    }
}

impl ChangeStreams {
    /// Registers or removes a consumer.
    pub(crate) async fn register(
        &self,
        (who, request): (Principal, RegisterRequest),
        attempt: Attempt,
    ) -> Result<Vec<u8>, ErrorBody> {
        let state = self.ctx.state();
        let owns_project = may_manage(&state, &who, request.group)?;
        check_name("the consumer name", &request.name)?;
        if let Principal::Cluster(name) = &who {
            state.catalog.check_primary(&known_group(&state, request.group)?.project)?;
            if request.name != mirror_consumer(name) {
                return Err(ErrorBody::new(ErrorCode::Forbidden, format!("{who} may only register its own consumer")));
            }
            // A mirror registers again at each attempt. Return early, so that this does not fill the audit log.
            if state.consumers_of(request.group).any(|known| known.name == request.name) {
                return self.list_consumers((who, request.group));
            }
        }
        let group = known_group(&state, request.group)?.full_name();
        let details = serde_json::json!({"group": group, "name": request.name, "hold_bytes": request.hold_bytes});

        let command = MetadataCommand::Register(Register { request, by: who.to_string(), owns_project });
        self.metadata.change_audited(&who, "follower", details, command, attempt).await
    }

    pub(crate) fn list_consumers(&self, (who, group): (Principal, FeatureGroupId)) -> Result<Vec<u8>, ErrorBody> {
        let state = self.ctx.state();
        may_manage(&state, &who, group)?;
        let followers = state.consumers_of(group).cloned().collect();
        Ok(ConsumersAnswer { version: state.map.version, followers }.to_bytes())
    }

    /// Records the position up to which a consumer no longer needs the log.
    pub(crate) fn acknowledge(&self, (who, request): (Principal, AcknowledgeRequest)) -> Result<Vec<u8>, ErrorBody> {
        let (state, AcknowledgeRequest { name, position }) = (self.ctx.state(), request);
        let owns_project = may_manage(&state, &who, position.group)?;
        check_name("the consumer name", &name)?;
        let consumer = state.consumers_of(position.group).find(|known| known.name == name);
        let Some((consumer, start)) = consumer.zip(start_of(&state, position.group)) else {
            return Err(ErrorBody::new(ErrorCode::NotFound, format!("the feature group has no consumer {name}")));
        };
        if name == HISTORY_CONSUMER && state.catalog.history(position.group).is_some() {
            state.catalog.may_archive(&who, position.group)?;
        } else if !owns_project && consumer.owner != who.to_string() {
            return Err(ErrorBody::new(ErrorCode::Forbidden, format!("consumer {name} belongs to {}", consumer.owner)));
        }
        let was_recovered = predates_recovery(&state, &position);
        if !was_recovered {
            position.check_leads_to(&start, &state.repartitions)?;
        }
        if was_recovered || !self.metadata.keeps_position(&position) {
            // After a recovery or a rollback, its indexes may refer to entries that the consumer has not seen.
            return Ok(Vec::new());
        }
        let position = Arc::new(position);
        let placeholder = is_archiver(&state, consumer).then(|| placeholder_id(consumer.group));
        lock(&self.consumers.acknowledged)
            .extend(placeholder.into_iter().chain([consumer.id]).map(|id| (id, position.clone())));
        lock(&self.consumers.stalled_since).remove(&consumer.id);
        if state.catalog.group(consumer.group).is_some_and(|known| state.catalog.is_offline(&known.group)) {
            self.measure_room(&state);
        }
        Ok(Vec::new())
    }

    /// Sets how much of its log each replica retains. Call it before log compaction.
    pub(crate) async fn retain_logs(&self, hosted: &[Arc<HostedReplica>]) {
        let state = self.ctx.state();
        if let Err(error) = self.trim_spool(&state).await {
            tracing::debug!(%error, "cannot remove archived rows from the spool");
        }
        let placeholders = Vec::from_iter(placeholders(&state).map(|(consumer, _)| consumer));
        let are_any = !(state.followers.is_empty() && placeholders.is_empty() || planted!(HoldNothing));
        if !self.consumers.were_any.swap(are_any, Ordering::Relaxed) && !are_any {
            return;
        }
        lock(&self.consumers.acknowledged).retain(|id, position| match *id == placeholder_id(position.group) {
            true => defined_or_kept(&state, position.group).is_some(),
            false => state.followers.binary_search_by_key(id, |of| of.id).is_ok(),
        });
        let (marks, bytes_max) = (state.log_marks(), self.retained_bytes_max());
        let (mut retention, mut preferred) = (Retention::new(), Retention::new());
        for consumer in state.followers.iter().chain(&placeholders) {
            let own = self.retention_for(&state, &marks, consumer);
            // Loads wait for an archiver that keeps up, so a stopped consumer must not displace the archiver's entries.
            let limit = consumer.hold_bytes.min(bytes_max);
            if is_archiver(&state, consumer) && retained_bytes(&own) < limit / 4 * 3 + allowance(&own, limit) {
                merge(&mut preferred, own.clone());
            }
            merge(&mut retention, own);
        }
        let bytes_max = bytes_max + allowance(&retention, bytes_max);
        trim(&mut preferred, bytes_max, &Retention::new());
        trim(&mut retention, bytes_max, &preferred);
        // A damaged segment stops all cleaning until its entries are purged. Consumers find them on other replicas.
        for (partition, last) in self.ctx.env.wal.stats().to_purge {
            retention.entry(PartitionId(partition)).and_modify(|(_, after)| *after = LogIndex(last).max(*after));
        }
        let retained_after = |partition| retention.get(&partition).map(|(_, after)| *after);
        let unsaved = self.spool_before(retained_after).await;
        // Rows that are only in the log stay there, unless the node needs all of its space.
        for (partition, after) in unsaved.into_iter().filter(|_| bytes_max > 0) {
            retention.entry(partition).and_modify(|(_, retained)| *retained = after);
        }
        let retained_after = |partition| retention.get(&partition).map(|(_, after)| *after);
        hosted.iter().for_each(|hosted| hosted.replica.retain_log(retained_after(hosted.replica.partition())));
        self.measure_room(&state);
    }

    /// Whether the last position that a consumer has told this process is of this generation.
    pub(super) fn is_at_generation(&self, consumer: &Consumer, id: FeatureGroupId) -> bool {
        lock(&self.consumers.acknowledged).get(&consumer.id).is_some_and(|position| position.group == id)
    }

    /// Whether a consumer has told this process that it has a partition's changes through an index.
    pub(super) fn has_acknowledged(
        &self,
        state: &ClusterMetadata,
        consumer: &Consumer,
        partition: PartitionId,
        through: LogIndex,
    ) -> bool {
        let position = lock(&self.consumers.acknowledged).get(&consumer.id).cloned();
        let position = position.filter(|position| !predates_recovery(state, position));
        position.is_some_and(|of| logs_ahead(&of, state).get(&partition).is_none_or(|after| *after >= through))
    }

    /// Whether a consumer still needs entries before `until` from a partition that was split or merged. Keeping the
    /// partition also keeps its rows, so this is false once memory or log space runs out.
    pub(crate) fn is_needed_by_consumer(
        &self,
        state: &ClusterMetadata,
        hosted: &HostedReplica,
        until: LogIndex,
    ) -> bool {
        let (partition, marks) = (hosted.replica.partition(), state.log_marks());
        let needs = |consumer| {
            self.retention_for(state, &marks, consumer).get(&partition).is_some_and(|(_, after)| *after < until)
        };
        state.followers.iter().any(needs)
            && self.retained_bytes_max() > 0
            && self.memory.check_memory_for_rows(hosted).is_ok()
    }

    /// For each partition, the IDs of its consumers, each with the index after which the log is retained for it.
    pub(crate) fn consumer_positions(&self, state: &ClusterMetadata) -> BTreeMap<PartitionId, Vec<(u64, LogIndex)>> {
        let (marks, mut positions) = (state.log_marks(), BTreeMap::<_, Vec<_>>::new());
        for consumer in &state.followers {
            for (partition, (_, after)) in self.retention_for(state, &marks, consumer) {
                positions.entry(partition).or_default().push((consumer.id, after));
            }
        }
        positions
    }

    fn retention_for(&self, state: &ClusterMetadata, marks: &LogMarks, consumer: &Consumer) -> Retention {
        // A mirror gets no rows of an offline-only feature group.
        let unserved = state.catalog.group(consumer.group).and_then(|known| state.unserved(&known.group));
        if unserved == Some(Unserved::Offline) && consumer.name.starts_with(&mirror_consumer("")) {
            return Retention::new();
        }
        let (newest, log_bytes) = self.consumers.at_start;
        let has_acknowledged = lock(&self.consumers.acknowledged).contains_key(&consumer.id);
        let forgotten = if !has_acknowledged && Some(consumer.id) <= newest { log_bytes } else { 0 };
        let mut retention = self.unacknowledged(state, marks, consumer);
        let bytes_max = consumer.hold_bytes + forgotten + allowance(&retention, consumer.hold_bytes);
        trim(&mut retention, bytes_max, &Retention::new());
        retention
    }

    /// The entries that a consumer may still request, regardless of any limit.
    pub(super) fn unacknowledged(&self, state: &ClusterMetadata, marks: &LogMarks, consumer: &Consumer) -> Retention {
        let acknowledged = lock(&self.consumers.acknowledged).get(&consumer.id).cloned();
        let acknowledged = acknowledged.filter(|position| !predates_recovery(state, position));
        let from_start = || {
            let mut start = start_of(state, consumer.group)?;
            let created = marks.start_of(consumer.group).filter(|created| {
                is_archiver(state, consumer) && created.check_leads_to(&start, &state.repartitions).is_ok()
            });
            start.rewind(&state.unfinished_repartitions().cloned().collect::<Vec<_>>());
            Some(Arc::new(created.unwrap_or(start)))
        };
        let ahead = acknowledged.or_else(from_start).map(|position| logs_ahead(&position, state)).unwrap_or_default();
        let hold = |(partition, after): (PartitionId, LogIndex)| {
            let hosted = self.table.hosted(partition)?;
            // The rows that a split or merge has copied into its target are not changes, so their entries are not
            // retained.
            let reader = hosted.view.reader();
            let filled = reader.opened().or_else(|| state.is_pending_target(partition).then(|| reader.applied()));
            Some((partition, (hosted, after.max(filled.unwrap_or_default()))))
        };
        ahead.into_iter().filter_map(hold).collect()
    }

    /// The most log bytes that all consumers together may retain. Writes have priority, so this is 0 when the log or
    /// its disk is nearly full.
    pub(super) fn retained_bytes_max(&self) -> u64 {
        let (log, log_max) = (self.ctx.env.wal.stats(), self.ctx.options.wal.max_live_bytes);
        if log.full || log.live_bytes > log_max / 4 * 3 {
            return 0;
        }
        (log_max / RETAINED_SHARE).min(RETAINED_BYTES_MAX).min(spare_memory(&self.memory.memory_usage()))
    }
}

/// The consumers' share of the memory, but at most half of what rows leave free, so that retained logs never cause
/// writes to be rejected.
fn spare_memory(usage: &MemoryUsageAnswer) -> u64 {
    let left = usage.max.saturating_sub(usage.used.saturating_sub(usage.log));
    if usage.max == 0 { u64::MAX } else { (usage.max / RETAINED_SHARE).min(left / 2) }
}

/// Checks that the caller may manage its own consumers of a feature group. Returns whether it may also manage those of
/// others.
fn may_manage(state: &ClusterMetadata, who: &Principal, group: FeatureGroupId) -> Result<bool, ErrorBody> {
    match state.catalog.may_define(who, &known_group(state, group)?.project) {
        Ok(()) => Ok(true),
        Err(_) if state.catalog.may_mirror(who, known_group(state, group)?) => Ok(false),
        Err(_) => group_to_consume(state, who, group).map(|_| false),
    }
}

fn start_of(state: &ClusterMetadata, group: FeatureGroupId) -> Option<ChangePosition> {
    let set = state.map.set(defined_or_kept(state, group)?.set)?;
    Some(ChangePosition::start(state.map.cluster, group, set))
}

/// Whether `stoa recover` has replaced the logs of a position.
fn predates_recovery(state: &ClusterMetadata, position: &ChangePosition) -> bool {
    let set = defined_or_kept(state, position.group).and_then(|group| state.map.set(group.set));
    position.cluster == state.map.cluster && set.is_some_and(|set| position.set_incarnation() < set.incarnation)
}

/// The logs that a consumer reads from a position on, each with its start index. This includes the targets of later
/// splits and merges.
fn logs_ahead(position: &ChangePosition, state: &ClusterMetadata) -> BTreeMap<PartitionId, LogIndex> {
    let mut logs: BTreeMap<_, _> = position.ranges.iter().map(|range| (range.partition, range.index)).collect();
    for repartition in &state.repartitions {
        if repartition.source_parts().any(|source| logs.contains_key(&source.partition)) {
            logs.extend(repartition.targets.iter().map(|target| (target.partition, target.index)));
        }
    }
    logs
}

pub(crate) fn is_archiver(state: &ClusterMetadata, consumer: &Consumer) -> bool {
    consumer.name == HISTORY_CONSUMER && state.catalog.history(consumer.group).is_some()
}

pub(crate) fn retained_bytes(retention: &Retention) -> u64 {
    retention.values().map(|(hosted, after)| hosted.replica.log_bytes_after(*after)).sum()
}

/// The part of [`retained_bytes`] that has rows of offline-only feature groups.
pub(super) fn appended_bytes(retention: &Retention) -> u64 {
    retention.values().map(|(hosted, after)| hosted.replica.appended_bytes_after(*after)).sum()
}

/// How far a limit is raised for the rows of offline-only feature groups, so that logged rows displace no other entries.
fn allowance(retention: &Retention, bytes_max: u64) -> u64 {
    appended_bytes(retention).min(bytes_max / 2)
}

fn merge(retention: &mut Retention, more: Retention) {
    for (partition, (hosted, after)) in more {
        retention.entry(partition).and_modify(|(_, held)| *held = after.min(*held)).or_insert((hosted, after));
    }
}

/// Drops the oldest entries of the longest logs until the total is within `bytes_max`. The entries of `preferred`, a
/// subset, are kept, and the others share the rest.
fn trim(retention: &mut Retention, bytes_max: u64, preferred: &Retention) {
    let kept =
        |partition| preferred.get(&partition).map_or(0, |(hosted, after)| hosted.replica.log_bytes_after(*after));
    let lengths =
        retention.iter().map(|(id, (hosted, after))| hosted.replica.log_bytes_after(*after).saturating_sub(kept(*id)));
    let Some(each_max) = fair_limit(lengths.collect(), bytes_max.saturating_sub(retained_bytes(preferred))) else {
        return;
    };
    for (partition, (hosted, after)) in retention {
        let within = hosted.replica.log_within(*after, kept(*partition) + each_max);
        *after = preferred.get(partition).map_or(within, |(_, needed)| within.min(*needed));
    }
}

/// The largest per-log limit that keeps the sum within `left`, or `None` if no limit is needed.
fn fair_limit(mut lengths: Vec<u64>, mut left: u64) -> Option<u64> {
    lengths.sort_unstable();
    for (at, length) in lengths.iter().enumerate() {
        let share = left / (lengths.len() - at) as u64;
        if *length > share {
            return Some(share);
        }
        left -= length;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retained_logs_yield_memory_to_rows() {
        let spare =
            |used| spare_memory(&MemoryUsageAnswer { max: 800, used, log: 100, ..MemoryUsageAnswer::default() });
        assert_eq!([200, 800, 950].map(spare), [100, 50, 0]);
    }

    #[test]
    fn a_busy_partition_retains_what_idle_ones_leave() {
        assert_eq!(fair_limit(vec![90, 0, 10], 100), None);
        assert_eq!(fair_limit(vec![91, 0, 10], 100), Some(90));
        assert_eq!(fair_limit(vec![500, 60, 10], 100), Some(45));
        assert_eq!(fair_limit(vec![0, 1], 0), Some(0));
    }
}
