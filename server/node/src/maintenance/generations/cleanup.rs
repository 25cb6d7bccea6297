//! Discards staged and previous [generations](super) and kept drops that are old or abandoned, or whose memory is
//! needed. It runs on the metadata leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use stoa_catalog::Principal;
use stoa_cluster::records::RecordChange;
use stoa_env::BootTime;
use stoa_protocol::generation::{ABANDONED_AFTER_US, Cause, EVICT_AT_PERCENT, GenerationCommand, PREVIOUS_KEPT_US};
use stoa_protocol::kept_drop::{DropId, KeptDropCommand};
use stoa_protocol::message::{Empty, Kind, MemoryUsageAnswer, NodeMemory};
use stoa_protocol::{FeatureGroupId, NodeId};
use stoa_raft::metadata::{ClusterMetadata, MetadataMachine};

use super::GenerationManager;
use crate::context::PEER_TIMEOUT;
use crate::metadata::Attempt;

const RUN_EVERY: Duration = Duration::from_secs(1);
/// The further pause while only drops are kept, which is most of the time in some clusters.
const DROPS_PAUSE: Duration = Duration::from_secs(4);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Reason {
    Expired,
    Abandoned,
    MemoryNeeded,
    MemoryFull,
}

impl Reason {
    /// How long this reason must hold continuously before the generation is discarded.
    fn delay(self) -> Duration {
        match self {
            // The delay is measured on the boot clock, so that a brief jump of the wall clock deletes nothing.
            Self::Expired => Duration::from_secs(3_600),
            Self::Abandoned => Duration::from_micros(ABANDONED_AFTER_US.unsigned_abs()),
            Self::MemoryNeeded => Duration::from_secs(5),
            // This delay is longer, so that previous generations are discarded before a staged one.
            Self::MemoryFull => Duration::from_secs(20),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kept {
    Generation(FeatureGroupId),
    Drop(DropId),
}

/// Since when each reason has applied to a generation or drop.
#[derive(Default)]
struct Timers(BTreeMap<(Kept, Reason), BootTime>);

impl Timers {
    /// Returns the first of the current candidates that is due.
    fn next(&mut self, candidates: &[(Kept, Reason)], now: BootTime) -> Option<(Kept, Reason)> {
        self.0 = candidates.iter().map(|key| (*key, self.0.get(key).copied().unwrap_or(now))).collect();
        let due = *candidates.iter().find(|key| now.since(self.0[*key]) >= key.1.delay())?;
        // Discarding this generation may free enough memory, so restart the timers of the memory-related reasons.
        self.0.retain(|(_, reason), _| *reason < Reason::MemoryNeeded);
        Some(due)
    }
}

pub(crate) async fn run(manager: Arc<GenerationManager>) {
    let mut states = manager.ctx.subscribe();
    let mut timers = Timers::default();
    while states
        .wait_for(|state| state.catalog.has_hidden() || state.catalog.kept_drops().next().is_some())
        .await
        .is_ok()
    {
        let candidates = if manager.metadata.table.leads_metadata() { manager.discardable().await } else { Vec::new() };
        let (state, attempt) = (manager.ctx.state(), Attempt { timeout: PEER_TIMEOUT, id: None });
        match timers.next(&candidates, manager.ctx.now()) {
            Some((Kept::Generation(id), reason)) => {
                let group = state.catalog.generations(id).map(|of| of.name.to_string());
                let command = (Principal::Node, GenerationCommand::Discard(id));
                if manager.change_generation(command, None, Default::default(), attempt).await.is_ok() {
                    tracing::warn!(group, generation = id.0, ?reason, "discarded a hidden generation");
                }
            }
            Some((Kept::Drop(id), reason)) => {
                let definition = state.catalog.kept_drop(id).map(|dropped| dropped.subject.to_string());
                if manager.change_kept_drop((Principal::Node, KeptDropCommand::Discard(id)), attempt).await.is_ok() {
                    tracing::warn!(definition, ?reason, "discarded a kept drop");
                }
            }
            None => {}
        }
        stoa_env::sleep(RUN_EVERY).await;
        if !state.catalog.has_hidden() {
            _ = stoa_env::timeout(DROPS_PAUSE, states.changed()).await;
        }
    }
}

impl GenerationManager {
    /// What could be discarded, with the reasons, starting with the feature group that switched generations longest
    /// ago. Drops come last.
    async fn discardable(&self) -> Vec<(Kept, Reason)> {
        let (state, now_us) = (self.ctx.state(), self.clock.cluster_time_us());
        let nodes = Vec::from_iter(state.map.nodes.iter().map(|node| node.id));
        let mut usages = self.ctx.broadcast::<MemoryUsageAnswer>(&nodes, Kind::Room, &Empty, RUN_EVERY).await;
        usages.insert(self.ctx.info.id, Ok(self.memory.memory_usage()));
        let nodes_over = |percent: u64| {
            let is_over = |of: &MemoryUsageAnswer| of.max > 0 && of.used >= of.max / 100 * percent;
            Vec::from_iter(usages.iter().filter(|(_, usage)| usage.as_ref().is_ok_and(is_over)).map(|(node, _)| *node))
        };
        let [nearly_full, full] = [EVICT_AT_PERCENT, 100].map(nodes_over).map(|over| {
            let sets = state.map.sets.iter().filter(|set| {
                set.partitions.iter().flat_map(|of| &of.replicas).any(|replica| over.contains(&replica.node))
            });
            BTreeSet::from_iter(sets.map(|set| set.id))
        });
        let (mut all, mut found) = (Vec::from_iter(state.catalog.all_generations()), Vec::new());
        all.sort_by_key(|of| of.switched_us());
        let has_quota =
            all.iter().any(|of| of.previous.is_some() && state.catalog.memory_quota(&of.name.project).is_some());
        let at_quota = match has_quota {
            true => self.memory.projects_at_quota(nodes.iter().copied().collect()).await,
            false => BTreeSet::new(),
        };
        for of in all {
            let Some(set) = state.catalog.group(of.current.id).map(|known| known.group.set) else { continue };
            if let Some(previous) = &of.previous {
                let is_old = of.switched_us() < Some(now_us.saturating_sub(PREVIOUS_KEPT_US));
                found.extend(is_old.then_some((previous.id, Reason::Expired)));
                let is_needed = nearly_full.contains(&set) || at_quota.contains(&of.name.project);
                found.extend(is_needed.then_some((previous.id, Reason::MemoryNeeded)));
            }
            if let Some(staged) = &of.staged {
                let is_running =
                    self.metadata.is_held(&of.name) || staged.fill.is_some_and(|fill| fill.cause == Cause::Mirror);
                found.extend((!is_running).then_some((staged.id, Reason::Abandoned)));
                // A loader from an older release leaves its rows behind when the quota refuses it.
                if !is_running
                    && staged.fill.is_some_and(|fill| fill.cause != Cause::Restore)
                    && state.catalog.memory_quota(&of.name.project).is_some()
                {
                    let lacks_memory =
                        self.memory.lacks_memory(&of.name.project, nodes.iter().copied().collect()).await;
                    found.extend(lacks_memory.then_some((staged.id, Reason::MemoryNeeded)));
                }
                found.extend(full.contains(&set).then_some((staged.id, Reason::MemoryFull)));
            }
        }
        let drops = self.discardable_drops(&nodes_over(EVICT_AT_PERCENT), now_us).await.into_iter().flatten();
        found.into_iter().map(|(id, reason)| (Kept::Generation(id), reason)).chain(drops).collect()
    }

    /// A drop gives way to a node's memory limit, the largest first, but never to a quota: that is its owner's choice.
    /// This also records the time of new drops.
    async fn discardable_drops(&self, nearly_full: &[NodeId], now_us: i64) -> Option<Vec<(Kept, Reason)>> {
        let replica = self.metadata.table.metadata_leader()?;
        let state = replica.query_machine(|machine: &MetadataMachine| machine.state().clone()).await.ok()?;
        let ClusterMetadata { catalog, drop_records, .. } = &state;
        if catalog.kept_drops().any(|dropped| drop_records.dropped_us(dropped.id).is_none()) {
            let attempt = Attempt { timeout: PEER_TIMEOUT, id: None };
            _ = Box::pin(self.metadata.propose_record(RecordChange::DateDrops, attempt)).await;
        }
        let is_old = |id: &DropId| drop_records.dropped_us(*id).is_some_and(|us| us < now_us - PREVIOUS_KEPT_US);
        let old = catalog.kept_drops().map(|dropped| dropped.id).filter(is_old);
        let mut found = Vec::from_iter(old.map(|id| (Kept::Drop(id), Reason::Expired)));
        if !nearly_full.is_empty() && catalog.kept_groups().next().is_some() {
            let mut memories = self.ctx.broadcast::<NodeMemory>(nearly_full, Kind::Memory, &Empty, RUN_EVERY).await;
            memories
                .extend(nearly_full.contains(&self.ctx.info.id).then(|| (self.ctx.info.id, Ok(self.memory.memory()))));
            let groups = memories.into_values().flatten().flat_map(|memory| memory.groups);
            let stored = Vec::from_iter(groups.filter(|of| of.used.rows > 0).map(|of| (of.group, of.used.total)));
            found.extend(largest_drop(&state, &stored).map(|id| (Kept::Drop(id), Reason::MemoryNeeded)));
        }
        Some(found)
    }
}

/// The kept feature group with the most bytes. A drop can be the only copy of its rows, so there is none while the rows of
/// an earlier discard are still being removed.
fn largest_drop(state: &ClusterMetadata, stored: &[(FeatureGroupId, u64)]) -> Option<DropId> {
    let kept = stored.iter().filter(|(id, _)| state.catalog.kept_group(*id).is_some());
    let is_freeing = stored.iter().any(|(id, _)| state.is_deleted(*id));
    kept.max_by_key(|(id, bytes)| (*bytes, *id)).filter(|_| !is_freeing).map(|(id, _)| (*id).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_must_last_and_memory_is_freed_one_generation_at_a_time() {
        let (mut timers, at) = (Timers::default(), |seconds| BootTime(0).plus(Duration::from_secs(seconds)));
        let old = (Kept::Generation(FeatureGroupId(1)), Reason::Expired);
        for (seconds, candidates) in [(0, &[old][..]), (10, &[]), (3_000, &[old]), (6_000, &[old])] {
            assert_eq!(timers.next(candidates, at(seconds)), None);
        }
        assert_eq!(timers.next(&[old], at(6_600)), Some(old));
        let both = [2, 3].map(|number| (Kept::Drop(DropId { number }), Reason::MemoryNeeded));
        assert_eq!([7_000, 7_005].map(|now| timers.next(&both, at(now))), [None, Some(both[0])]);
        assert_eq!([7_006, 7_011].map(|now| timers.next(&both[1..], at(now))), [None, Some(both[1])]);
    }
}
