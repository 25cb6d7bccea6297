//! The former names of methods that applications can reach through `stoa::node::Node`. New code must not use them.

use stoa_protocol::FeatureGroupId;
use stoa_protocol::key::KeyBlock;
use stoa_protocol::statistics::RowStatistics;

use crate::{KeyStatus, PartitionReader, SweepEstimate};

#[doc(hidden)]
impl PartitionReader {
    pub fn fate(&self, group: FeatureGroupId, key: &[u8]) -> KeyStatus {
        self.key_status(group, key)
    }

    pub fn try_fate(&self, group: FeatureGroupId, key: &[u8]) -> Option<KeyStatus> {
        self.try_key_status(group, key)
    }

    pub fn facts(&self, id: FeatureGroupId, sample: usize) -> RowStatistics {
        self.statistics(id, sample)
    }

    pub fn examples(&self, id: FeatureGroupId, count: usize, keys: &mut KeyBlock) {
        self.sample_keys(id, count, keys);
    }

    pub fn look_for_sweep(
        &self,
        group: FeatureGroupId,
        from: u64,
        rows_max: usize,
        time_us: i64,
    ) -> Option<SweepEstimate> {
        self.estimate_sweep(group, from, rows_max, time_us)
    }

    pub fn is_cold(&self, group: FeatureGroupId) -> bool {
        self.is_hydrating(group)
    }

    pub fn is_untidy(&self) -> bool {
        self.needs_compaction()
    }

    pub fn leaving(&self) -> Option<u64> {
        self.repartition_id()
    }
}
