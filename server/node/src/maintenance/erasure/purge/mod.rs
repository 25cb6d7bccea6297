//! A *purge* removes the log entries and snapshots that may still hold erased values, on every node and by a deadline.
//! It deletes no rows itself. `docs/internals/purge.md` explains why the steps suffice.
//!
//! - `schedule.rs`: the metadata leader starts and finishes purges.
//! - `files.rs`: each partition's leader logs a *mark*, an entry that divides the old data from the new.
//!   Each node then removes what it stores from before the marks.

pub(crate) mod files;
pub(crate) mod schedule;

use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use stoa_catalog::Principal;
use stoa_cluster::purges::PurgeCommand;
use stoa_protocol::added_operations::{AddedKind, AnyKind};
use stoa_protocol::erasure::Salt;
use stoa_protocol::message::{Caller, Empty, encode_request};
use stoa_protocol::purge::{PurgeProgress, PurgeStatus};
use stoa_protocol::versions::QUALITY_VERSION;
use stoa_protocol::{ErrorBody, MapVersion, NodeId, Wire};
use stoa_raft::metadata::{ClusterMetadata, MetadataCommand};

use super::Eraser;
use crate::context::{LOOP_INTERVAL, lock};
use crate::metadata::Attempt;
use crate::replicas::HostedReplica;

/// The default time from an erasure to the deadline of its purge.
pub const PURGE_PERIOD: Duration = Duration::from_secs(86_400);

const CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// The longest pause between two checks. A purge can wait for hours.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// What a node's purge task shares with its request handlers.
#[derive(Debug, Default)]
pub(crate) struct Purging {
    period: OnceLock<Duration>,
    progress: Mutex<PurgeProgress>,
}

impl Purging {
    /// Whether this node has work left in the running purge.
    pub fn is_waiting(&self) -> bool {
        lock(&self.progress).1.is_some()
    }

    pub fn period(&self) -> Duration {
        self.period.get().copied().unwrap_or(PURGE_PERIOD)
    }
}

impl Eraser {
    /// Sets the time from an erasure to the deadline of its purge. Call it once, right after the node has started.
    pub(crate) fn set_purge_period(&self, period: Duration) {
        self.purging.period.get_or_init(|| period);
    }

    /// The status of purges. Other nodes are asked only while a purge runs. The nodes' reasons for waiting name only
    /// definitions that every caller may see.
    async fn purge_status(&self) -> PurgeStatus {
        let (state, mut status) = (self.ctx.state(), PurgeStatus::default());
        status.purges = state.purges();
        if status.purges.running.is_some() {
            status.waiting = self.unpurged_nodes(&state, state.purge_check_version()).await;
        }
        status
    }

    pub(crate) async fn describe_purges(&self, who: &Principal, timeout: Duration) -> Result<Vec<u8>, ErrorBody> {
        self.ctx.wait_version(self.metadata.newest_version(timeout).await?.version, timeout).await?;
        let state = self.ctx.state();
        if !state.erasures.lists().any(|list| state.catalog.may_see_erasures(who, &list.id().scope)) {
            state.catalog.may_operate(who)?;
        }
        Ok(self.purge_status().await.to_bytes())
    }

    pub(crate) async fn start_purge(
        &self,
        (who, salt): (Principal, Salt),
        attempt: Attempt,
    ) -> Result<Vec<u8>, ErrorBody> {
        let state = self.ctx.state();
        match state.erasures.list(salt) {
            Ok(list) => state.catalog.may_erase(&who, &list.id().scope)?,
            Err(_) => state.catalog.may_operate(&who)?,
        }
        self.metadata.change_catalog(MetadataCommand::Purge(PurgeCommand::Request), attempt).await
    }

    pub(crate) fn purge_progress(&self, who: &Principal) -> Result<Vec<u8>, ErrorBody> {
        self.ctx.state().catalog.may_operate(who)?;
        Ok(lock(&self.purging.progress).to_bytes())
    }

    pub(crate) async fn repeat_purge(
        &self,
        (who, salt): (Principal, Salt),
        attempt: Attempt,
    ) -> Result<Vec<u8>, ErrorBody> {
        self.ctx.state().catalog.may_operate(&who)?;
        self.metadata.change_catalog(MetadataCommand::Purge(PurgeCommand::Repeat(salt)), attempt).await
    }

    /// Schedules another purge if the partition's mark may precede the deletion of erased rows. Call it after such a
    /// deletion.
    pub(crate) async fn ensure_later_purge(&self, hosted: &HostedReplica, salt: Salt) -> Result<(), ErrorBody> {
        let state = self.ctx.state();
        let is_behind = hosted.view.reader().purge_mark().round > state.map.version;
        if !is_behind && !state.purges().has_started(salt, state.erasures.list(salt)?.revision()) {
            return Ok(());
        }
        let (body, command) = (encode_request(&Caller::default(), &salt), PurgeCommand::Repeat(salt));
        Box::pin(self.metadata.submit(AnyKind::Added(AddedKind::RepeatPurge), &body, &MetadataCommand::Purge(command)))
            .await
    }

    /// Seconds since the earliest deadline that has been missed, or 0.
    pub(crate) fn purge_overdue_s(&self) -> u64 {
        let purges = self.ctx.state().purges();
        let deadline_us = purges.running.map(|round| round.deadline_us).or(purges.next_deadline_us);
        deadline_us.map_or(0, |us| between(us, self.clock.cluster_time_us()).as_secs())
    }

    /// Whether the running purge is so close to its deadline that nothing may delay it.
    pub(crate) fn is_purge_urgent(&self, state: &ClusterMetadata) -> bool {
        let left = state.purges().running.map(|round| between(self.clock.cluster_time_us(), round.deadline_us));
        left.is_some_and(|left| left <= self.purging.period() / 8)
    }

    /// The nodes that have not confirmed a finished purge as of metadata `version` or later, each with the reason.
    async fn unpurged_nodes(&self, state: &ClusterMetadata, version: MapVersion) -> Vec<(NodeId, String)> {
        let nodes = Vec::from_iter(state.map.nodes.iter().map(|node| node.id));
        let kind = AnyKind::Added(AddedKind::CheckPurge);
        let mut responses = self.ctx.broadcast::<PurgeProgress>(&nodes, kind, &Empty, CHECK_TIMEOUT).await;
        responses.insert(self.ctx.info.id, Ok(lock(&self.purging.progress).clone()));
        let waiting = responses.into_iter().filter_map(|(node, response)| match response {
            Ok((checked, reason)) if checked >= version => Some((node, reason?)),
            Ok(_) => Some((node, "the node has not started the purge yet".to_owned())),
            Err(error) => Some((node, format!("the node did not respond: {error}"))),
        });
        waiting.collect()
    }
}

fn has_work(state: &ClusterMetadata) -> bool {
    state.cluster_version >= QUALITY_VERSION && state.has_unpurged_erasures()
}

/// The duration between two timestamps, or zero if `to_us` is the earlier one.
fn between(from_us: i64, to_us: i64) -> Duration {
    Duration::from_micros(to_us.saturating_sub(from_us).try_into().unwrap_or(0))
}

fn pause_after(waited: Duration) -> Duration {
    (waited / 32).clamp(LOOP_INTERVAL, PAUSE_MAX)
}
