//! The settings of a partition.

use std::sync::Arc;

use crate::index::segment::UNIT_ENTRIES_MAX;
use crate::layout::column_order::ColumnOrders;
use crate::layout::plan::COLUMN_GROUP_BYTES_MAX;

/// The settings that a partition is created or restored with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreOptions {
    /// The seed of the index hash. The caller draws it at random for a new partition, so that clients cannot compute
    /// colliding keys. It is replicated state: a restore uses the snapshot's seed instead. Default: 0.
    pub index_seed: u64,
    /// The incarnation of the partition set, which responses include. Restores and unsafe recoveries increase it.
    pub incarnation: u32,
    /// The logical size above which [`PartitionReader::admits`](crate::PartitionReader::admits) rejects rows, or `None`
    /// for no limit. Apply does not enforce it.
    pub logical_bytes_max: Option<u64>,
    /// The maximum bytes per row of a shared column group. Default: 256. Smaller values are for benchmarks: 8
    /// approximates a column store, and 64 is one cache line. It affects no query result, digest or snapshot.
    pub column_group_bytes_max: usize,
    /// The order in which columns are packed into column groups. Default: schema order. A feature group's order is
    /// fixed when the partition first sees it, in the log or in a snapshot. It affects no query result, digest or
    /// snapshot. Partitions share this value, so their memory reports omit its 2 bytes per feature.
    pub column_orders: Arc<ColumnOrders>,
    /// The number of entries at which an index segment splits, clamped to between 2 and the default of 576. Tests lower
    /// it to get many segments from few rows. It affects no query result, digest or snapshot.
    pub segment_entries_max: usize,
    /// The minimum number of free bytes that triggers memory compaction of a table's rows, its index or an arena size
    /// class. Default: 256 KiB. Tests lower it. It affects no query result, digest or snapshot.
    pub compaction_bytes_min: usize,
}

const COMPACTION_BYTES_MIN: usize = 256 << 10;

impl Default for StoreOptions {
    fn default() -> Self {
        Self {
            index_seed: 0,
            incarnation: 0,
            logical_bytes_max: None,
            column_group_bytes_max: COLUMN_GROUP_BYTES_MAX,
            column_orders: Arc::default(),
            segment_entries_max: UNIT_ENTRIES_MAX,
            compaction_bytes_min: COMPACTION_BYTES_MIN,
        }
    }
}
