//! Logs of partitions that were erased after a split or merge.
//!
//! A suspended leader can acknowledge an entry long after a quorum stored it. By then the rows may be in new partitions
//! and the old logs erased, so the durability check must look at what the logs held last.

use std::collections::BTreeMap;
use std::sync::Arc;

use stoa_protocol::METADATA_PARTITION;
use stoa_raft::metadata::ClusterMetadata;

use crate::storage::disk_log::GroupLog;

#[derive(Default)]
pub(super) struct ErasedLogs {
    /// By partition and node.
    logs: BTreeMap<u64, BTreeMap<u64, GroupLog>>,
    newest: Option<Arc<ClusterMetadata>>,
}

impl ErasedLogs {
    /// Records what was durable when a node erased its replica.
    pub fn note_erased(&mut self, partition: u64, node: u64, log: &GroupLog) {
        // The snapshot may be deleted first. The `purged` checker has verified that it covered the purged entries.
        let snapshot = log.snapshot.max(log.purged.map(|purged| purged.index));
        if snapshot.is_some() || !log.entries.is_empty() {
            self.logs.entry(partition).or_default().insert(node, GroupLog { snapshot, ..log.clone() });
        }
    }

    pub fn note_metadata(&mut self, state: Arc<ClusterMetadata>) {
        if self.newest.as_ref().is_none_or(|newest| newest.map.version < state.map.version) {
            self.newest = Some(state);
        }
    }

    /// The erased logs by node, but only once the partition has left the map: erased replicas of a live partition are
    /// no part of a quorum.
    pub fn of_removed(&self, partition: u64) -> impl Iterator<Item = (u64, &GroupLog)> {
        let is_removed = self.newest.as_ref().is_some_and(|state| {
            let mut live = state.map.sets.iter().flat_map(|set| &set.partitions);
            (METADATA_PARTITION.0 + 1..state.next_id).contains(&partition) && live.all(|live| live.id.0 != partition)
        });
        self.logs.get(&partition).filter(|_| is_removed).into_iter().flatten().map(|(node, log)| (*node, log))
    }
}

#[cfg(test)]
mod tests {
    use stoa_protocol::map::{PartitionInfo, PartitionSet};
    use stoa_protocol::{ClusterId, PartitionId, PartitionSetId};

    use super::*;

    fn metadata(partition: u64) -> Arc<ClusterMetadata> {
        let mut state = ClusterMetadata { next_id: partition + 1, ..ClusterMetadata::new(ClusterId(1)) };
        let partitions = vec![PartitionInfo { id: PartitionId(partition), first_hash: 0, replicas: vec![] }];
        state.map.sets.push(PartitionSet { id: PartitionSetId(1), name: "a".into(), incarnation: 0, partitions });
        state.map.version.0 = partition;
        Arc::new(state)
    }

    #[test]
    fn an_erased_log_counts_only_after_its_partition_has_left_the_map() {
        let mut erased = ErasedLogs::default();
        erased.note_erased(7, 1, &GroupLog { snapshot: Some(9), ..GroupLog::default() });
        let counted = [6, 7, 8, 7].map(|live| {
            erased.note_metadata(metadata(live));
            erased.of_removed(7).count()
        });
        assert_eq!(counted, [0, 0, 1, 1]);
    }
}
