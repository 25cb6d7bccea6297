//! Keeps a retried load from counting events twice after a partition has evicted its session.
//!
//! A partition reports an evicted session like one that never reached it. A retry therefore starts a session in a
//! partition only if one of these rules out an eviction:
//!
//! - The feature group has not been written since the first run began.
//! - The partition has logged too few entries since then to evict a session.
//! - It reports that it has evicted no session of the project that was used since then.
//! - It still has a session that ended earlier, which it would have evicted first.

use std::sync::atomic::Ordering;

use futures_util::{StreamExt, stream};
use stoa_client::{Client, FencedGeneration, Group, WriteError};
use stoa_env::Transport;
use stoa_protocol::limits::WRITER_SESSIONS_MAX;
use stoa_protocol::loads::{Load, LoadMode, LoadOutcome};
use stoa_protocol::text::timestamp;
use stoa_protocol::{LogIndex, PartitionId};

use super::agreement::is_forbidden;
use super::details::{self, IS_PREPARING, LOG_ENDS, LogEnds, SESSION_PREFIX};
use super::identity::{CONCURRENT_QUERIES_MAX, Found};
use super::job::{RECORD_LIMIT, failed, refused};
use super::repeat::{counts_repeats, generations_of};
use super::session_writer::BATCH_DEADLINE;
use super::{Job, LoadFailure, ReadyBatch};

/// The log indexes that fit into a record.
const LOG_ENDS_MAX: usize = 120;
/// The sessions of a load in parts. They differ in their lowest byte.
const PARTS_MAX: u64 = 256;
/// Well above the difference between the cluster times of two nodes.
const SKEW_US_MAX: i64 = 1_000_000;

/// Checks the first batch that a session sends to each partition. The default accepts all.
#[derive(Debug, Clone, Default)]
pub(super) struct EvictionCheck {
    /// The partitions that may have evicted a session of the load.
    partitions: Vec<PartitionId>,
    /// The upper halves of sessions that ended before the load's began.
    older: Vec<u64>,
    remedy: String,
    /// Whether no partition's session can be relied on, so that only event IDs prevent double counting.
    pub needs_ids: bool,
    /// Where the partitions' logs ended before the first run.
    log_ends: Vec<(PartitionId, LogIndex)>,
}
stoa_protocol::wire_struct!(EvictionCheck { partitions: list, older: list, remedy, needs_ids, log_ends: list });

impl EvictionCheck {
    /// `None` if the batch can be sent.
    pub async fn refusal<T: Transport>(
        &self,
        group: &Group<T>,
        session: u128,
        &ReadyBatch { partition, sequence, .. }: &ReadyBatch,
    ) -> Result<Option<LoadFailure>, WriteError> {
        let client = group.client();
        if sequence > 1 || !self.partitions.contains(&partition) || batches(client, partition, session).await? > 0 {
            return Ok(None);
        }
        // This is asked for each new session, because the load's own earlier ones can cause an eviction.
        if let Some((_, before)) = self.log_ends.iter().find(|(of, _)| *of == partition)
            && group.sessions_evicted_through(partition).await.is_some_and(|through| through <= *before)
        {
            return Ok(None);
        }
        // Sessions that were inherited in a split have no batches, and are evicted in any order.
        if let Some(older) = client.newest_session_of(partition, &self.older, BATCH_DEADLINE).await?.session
            && batches(client, partition, older).await? > 0
        {
            return Ok(None);
        }
        let why = format!(
            "this load has run before, and partition {partition} may have evicted its writer session since, so its \
             aggregates could count events twice. {}",
            self.remedy
        );
        Ok(Some(refused(group.definition(), why)))
    }
}

impl<T: Transport> Job<T> {
    /// Records a session that is about to be written, and returns its check. `earlier_inputs` are the upper session
    /// halves of the job's completed inputs.
    pub(super) async fn begin_session(
        &self,
        found: &Found,
        earlier_inputs: &[u64],
    ) -> Result<EvictionCheck, LoadFailure> {
        let (target, session, name) = (self.target(), found.session, self.group.definition().full_name());
        self.check_row_filter(found).await?;
        self.first_session_us.fetch_min(session.at_us(), Ordering::Relaxed);
        if !target.definition().has_aggregates() || !self.needs_rows() {
            return Ok(EvictionCheck::default());
        }
        let loads = target.client().loads(&name).await.unwrap_or_default().loads;
        let first = self.first_run(&loads).await?;
        // A load that is refused here must not look as if it had written, because its retry would skip the overlap check.
        if earlier_inputs.is_empty() {
            self.check_exclusion().await?;
        }
        self.record.update(|load| details::set(load, SESSION_PREFIX, &session.prefix()));
        // Other runs conclude from a record without a session that its run has written nothing.
        if earlier_inputs.is_empty()
            && let Err(error) = self.record.save().await
            && counts_repeats(target.definition())
            && !is_forbidden(&error)
        {
            return Err(failed(target.definition())(error));
        }
        if found.is_incomplete || (first.is_none() && !session.is_known) {
            return Ok(EvictionCheck { needs_ids: found.is_incomplete, ..EvictionCheck::default() });
        }
        let mut check = EvictionCheck {
            partitions: found.set.partitions.iter().map(|partition| partition.id).collect(),
            older: Vec::new(),
            needs_ids: false,
            log_ends: Vec::new(),
            remedy: "If events are missing, load all events with --replace".into(),
        };
        // A concurrent run that was recorded later may have been the first to write.
        let own = loads.iter().find(|load| load.id == self.record_id());
        let first = first.map(|first| own.filter(|own| own.started_us < first.started_us).unwrap_or(first));
        // A session that is older than every record began in a run about which nothing is known.
        if let Some(first) = first.filter(|first| first.started_us - SKEW_US_MAX <= session.at_us()) {
            let intact = intact_partitions(target, first, found).await;
            check.partitions.retain(|partition| !intact.contains(partition));
            check.log_ends = details::get(first, LOG_ENDS).unwrap_or_default().indexes;
            let older =
                loads.iter().filter(|of| of.outcome == LoadOutcome::Finished && of.updated_us < first.started_us);
            check.older.extend(older.filter_map(|load| details::get(load, SESSION_PREFIX)));
            check.older.extend(earlier_inputs.iter().rev().take(WRITER_SESSIONS_MAX));
            if target.client().has_history(self.group.definition().id).await {
                check.remedy += &format!(
                    ". Or undo it and all later writes with `stoa rollback {name} --to {}`, and run it again",
                    timestamp(first.started_us)
                );
            }
        }
        if self.replacement.is_some() {
            check.remedy = "Nothing was replaced; run it again to start over".into();
        }
        Ok(check)
    }

    /// Whether the feature group may have events from an earlier run.
    pub(super) async fn has_written_events(&self) -> Result<bool, LoadFailure> {
        let group = self.group.definition();
        if !group.has_aggregates() {
            return Ok(false);
        }
        let loads = stoa_env::timeout(RECORD_LIMIT, self.group.client().loads(&group.full_name())).await;
        let mut loads = loads.ok().and_then(Result::ok).unwrap_or_default().loads;
        // A run that was killed during its checks has no session.
        loads.retain(|load| load.identity == self.identity && details::get(load, SESSION_PREFIX).is_some());
        Ok(!loads.is_empty() && self.first_run(&loads).await?.is_some())
    }

    /// The earliest other run whose events the target may have. `loads` are newest first.
    async fn first_run<'a>(&self, loads: &'a [Load]) -> Result<Option<&'a Load>, LoadFailure> {
        let (id, replaces) = (self.record_id(), self.replacement.is_some());
        let runs = Vec::from_iter(loads.iter().filter(|load| {
            load.identity == self.identity && load.id != id && (load.mode == LoadMode::Replace) == replaces
        }));
        if let Some(replacement) = &self.replacement {
            return Ok(runs.into_iter().find(|run| replacement.is_resumed && run.started_us <= replacement.started_us));
        }
        let generations = generations_of(self.group.client(), self.group.definition()).await?;
        Ok(runs.into_iter().rfind(|run| {
            // Earlier releases recorded the session only with their next heartbeat.
            let is_up_to_date = run.outcome == LoadOutcome::Failed || details::get(run, IS_PREPARING).is_some();
            let wrote_nothing =
                is_up_to_date && details::get(run, LOG_ENDS).is_some() && details::get(run, SESSION_PREFIX).is_none();
            let keeps = |time_us| generations.as_ref().is_none_or(|of| of.keeps(run.generation, time_us));
            !wrote_nothing && (keeps(run.started_us + 1) || keeps(run.updated_us + 1))
        }))
    }
}

/// Empty if a partition or the metadata group is unavailable.
pub(super) async fn log_ends<T: Transport>(group: &Group<T>) -> LogEnds {
    let fenced = stoa_env::timeout(RECORD_LIMIT, fence(group)).await.ok().flatten();
    let ranges = fenced.into_iter().flat_map(|fenced| fenced.position.ranges);
    LogEnds { indexes: ranges.take(LOG_ENDS_MAX).map(|range| (range.partition, range.index)).collect() }
}

/// The partitions that have evicted no session of a load since its first run began.
async fn intact_partitions<T: Transport>(group: &Group<T>, first: &Load, found: &Found) -> Vec<PartitionId> {
    let Some(now) = fence(group).await else { return Vec::new() };
    if now.knows_last_write && now.written_us < Some(first.started_us - SKEW_US_MAX) {
        return now.position.ranges.iter().map(|range| range.partition).collect();
    }
    // This leaves room for the sessions that the load has yet to start.
    let (entries_max, mut intact) = (WRITER_SESSIONS_MAX as u64 - PARTS_MAX, Vec::new());
    for (partition, before) in details::get(first, LOG_ENDS).unwrap_or_default().indexes {
        let Some(range) = now.position.ranges.iter().find(|range| range.partition == partition) else { continue };
        let entries = range.index.0.saturating_sub(before.0);
        if entries < entries_max || entries < entries_max + own_entries(group.client(), partition, found).await {
            intact.push(partition);
        }
    }
    intact
}

/// A lower bound for the batches that all parts of a load have written to a partition.
async fn own_entries<T: Transport>(client: &Client<T>, partition: PartitionId, found: &Found) -> u64 {
    let (first, parts) = (found.session.id & !0xff, if found.session.is_known { PARTS_MAX } else { 0 });
    let counts = stream::iter(0..parts).map(|part| batches(client, partition, first | u128::from(part)));
    counts.buffer_unordered(CONCURRENT_QUERIES_MAX).collect::<Vec<_>>().await.into_iter().flatten().sum()
}

async fn batches<T: Transport>(client: &Client<T>, partition: PartitionId, session: u128) -> Result<u64, WriteError> {
    Ok(client.session(partition, session, BATCH_DEADLINE).await?.last)
}

async fn fence<T: Transport>(group: &Group<T>) -> Option<FencedGeneration> {
    Box::pin(group.client().fence_generation(&group.definition().full_name(), group.definition().id)).await.ok()
}
