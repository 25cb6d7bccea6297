//! Old names that other crates still use.

use stoa_protocol::FeatureGroupId;
use stoa_protocol::key::KeyBlock;
use stoa_protocol::statistics::RowStatistics;

pub use crate::{
    CacheGuards as Stay, CacheSource as Newcomer, ColumnOrders as LaneOrders, KeyStatus as Fate, ReaderCache as Shelf,
    RepartitionStep as Transfer, SubRequestSource as SectionSource, SweepEstimate as SweepLook,
    read_sub_requests as read_sections,
};
use crate::{Partition, PartitionReader, RestoreError};

#[doc(hidden)]
impl Partition {
    pub fn thaw(&mut self, rows_max: usize) -> Result<bool, RestoreError> {
        self.hydrate(rows_max)
    }

    pub fn tidy(&mut self, rows_max: usize) -> bool {
        self.compact_memory(rows_max)
    }

    pub fn is_cold(&self) -> bool {
        self.is_hydrating()
    }
}

#[doc(hidden)]
impl PartitionReader {
    pub fn fate(&self, group: FeatureGroupId, key: &[u8]) -> Fate {
        self.key_status(group, key)
    }

    pub fn try_fate(&self, group: FeatureGroupId, key: &[u8]) -> Option<Fate> {
        self.try_key_status(group, key)
    }

    pub fn facts(&self, id: FeatureGroupId, sample: usize) -> RowStatistics {
        self.statistics(id, sample)
    }

    pub fn examples(&self, id: FeatureGroupId, count: usize, keys: &mut KeyBlock) {
        self.sample_keys(id, count, keys);
    }

    pub fn look_for_sweep(&self, group: FeatureGroupId, from: u64, rows_max: usize, time_us: i64) -> Option<SweepLook> {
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
