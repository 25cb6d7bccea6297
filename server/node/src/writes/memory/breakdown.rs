//! Breaks down a node's memory usage by feature group and partition.

use std::collections::{BTreeMap, BTreeSet};

use stoa_protocol::FeatureGroupId;
use stoa_protocol::message::{GroupMemory, MemoryUse, NodeMemory, PartitionMemory};
use stoa_store::MemoryReport;

use super::MemoryAdmission;

impl MemoryAdmission {
    /// The memory of each feature group over all replicas, of each partition, and of the structures that feature groups
    /// share.
    pub(crate) fn memory(&self) -> NodeMemory {
        let mut groups: BTreeMap<FeatureGroupId, (String, MemoryReport)> = BTreeMap::new();
        let mut shared = MemoryReport::default();
        let mut partitions = Vec::new();
        let state = self.ctx.state();
        let in_use: BTreeSet<_> = state.map.partitions_in_use().map(|of| of.id).collect();
        for hosted in self.table.all_hosted() {
            let reader = hosted.view.reader();
            let (whole, by_group) = reader.memory_by_group();
            shared.add(&whole);
            for (id, mut used) in by_group {
                shared.subtract(&used);
                if !in_use.contains(&hosted.replica.partition()) {
                    // During a split or merge, rows exist twice but count once.
                    (used.rows, used.tombstones) = (0, 0);
                }
                let name = || hosted.view.definition(id).map_or_else(String::new, |group| group.full_name());
                groups.entry(id).or_insert_with(|| (name(), MemoryReport::default())).1.add(&used);
            }
            partitions.push(PartitionMemory {
                partition: hosted.replica.partition(),
                total: whole.total,
                logical_bytes: whole.logical_bytes,
                logical_bytes_max: reader.logical_bytes_max(),
            });
        }
        partitions.sort_unstable_by_key(|memory| memory.partition);
        let groups = groups.into_iter().map(|(group, (name, used))| GroupMemory { group, name, used: used_of(&used) });
        NodeMemory { groups: groups.collect(), shared: used_of(&shared), partitions }
    }
}

fn used_of(report: &MemoryReport) -> MemoryUse {
    let MemoryReport { rows, tombstones, keys, index, lanes, arena, dictionaries, .. } = *report;
    let MemoryReport { dead, overhead, total, logical_bytes, .. } = *report;
    MemoryUse { rows, tombstones, keys, index, lanes, arena, dictionaries, dead, overhead, total, logical_bytes }
}
