//! The state that a partition's writer shares with its readers.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard};

use stoa_protocol::{FeatureGroupId, LogIndex};

use super::list::{TableEntry, TableList};
use crate::command::purge::PurgeMark;
use crate::layout::column_order::ColumnOrders;
use crate::memory::arena::Arena;
use crate::memory::epoch_cell::EpochCell;
use crate::memory::epochs::Epochs;
use crate::memory::report::{ARC_BYTES, MemoryReport, map_bytes};
use crate::memory::sync;
use crate::options::StoreOptions;

pub(crate) struct SharedState {
    pub incarnation: u32,
    pub seed: u64,
    pub logical_bytes_max: Option<u64>,
    pub column_group_bytes_max: usize,
    /// The column orders. Many partitions share them, so they are in no memory report.
    pub column_orders: Arc<ColumnOrders>,
    pub segment_entries_max: usize,
    pub compaction_bytes_min: usize,
    pub epochs: Arc<Epochs>,
    pub arena: Arc<Arena>,
    pub tables: EpochCell<TableList>,
    /// The index of the last command that readers can rely on. It is stored with release after the command's rows.
    pub applied: sync::AtomicU64,
    pub logical_bytes: AtomicU64,
    /// The partition time according to the log.
    pub time_us: AtomicI64,
    pub needs_compaction: AtomicBool,
    /// Whether any table is hydrating.
    pub has_mapped_rows: AtomicBool,
    /// Whether another instance has replaced this partition.
    pub superseded: AtomicBool,
    /// The log indexes of the split or merge steps that `PartitionReader` reports under these names, or 0. They are
    /// stored before `applied`.
    pub sealed: AtomicU64,
    pub retired: AtomicU64,
    pub opened: AtomicU64,
    published: Mutex<Published>,
}

impl SharedState {
    pub fn new(options: &StoreOptions, epochs: Arc<Epochs>, arena: Arc<Arena>) -> Self {
        Self {
            incarnation: options.incarnation,
            seed: options.index_seed,
            logical_bytes_max: options.logical_bytes_max,
            column_group_bytes_max: options.column_group_bytes_max,
            column_orders: options.column_orders.clone(),
            segment_entries_max: options.segment_entries_max,
            compaction_bytes_min: options.compaction_bytes_min,
            epochs,
            arena,
            tables: EpochCell::new(Arc::new(TableList::default())),
            applied: sync::AtomicU64::new(0),
            logical_bytes: AtomicU64::new(0),
            time_us: AtomicI64::new(i64::MIN),
            needs_compaction: AtomicBool::new(false),
            has_mapped_rows: AtomicBool::new(false),
            superseded: AtomicBool::new(false),
            sealed: AtomicU64::new(0),
            retired: AtomicU64::new(0),
            opened: AtomicU64::new(0),
            published: Mutex::new(Published::default()),
        }
    }

    /// The memory of this structure behind an `Arc`, in bytes.
    pub const BYTES: usize = ARC_BYTES + size_of::<Self>();

    /// The memory of the collections that have one entry per feature group, in bytes.
    pub fn maps_bytes(groups: usize) -> usize {
        Self::table_bytes(groups) + map_bytes(groups, size_of::<(FeatureGroupId, PublishedGroup)>())
    }

    /// The memory of a table list with `groups` entries, in bytes.
    pub fn table_bytes(groups: usize) -> usize {
        ARC_BYTES + size_of::<TableList>() + groups * size_of::<TableEntry>()
    }

    /// Locks the figures for status reports and digest comparisons. Row reads never take this lock.
    pub fn published(&self) -> MutexGuard<'_, Published> {
        self.published.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }
}

/// The latest writes to a feature group that this replica has seen since it started.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct LatestWrites {
    pub written_us: Option<i64>,
    pub event_us: Option<i64>,
    /// The newest event time among rows that were only logged, each capped at the time of its write.
    pub appended_us: Option<i64>,
    /// The key hashes of recently written rows. A batch's first feature selects the element, so writers of different
    /// features usually do not overwrite each other's hash.
    pub hashes: [u64; 3],
}

/// A partition's figures at one point between two commands.
#[derive(Debug, Clone, Default)]
pub(crate) struct Published {
    pub applied: LogIndex,
    pub state_digest: u128,
    pub groups: BTreeMap<FeatureGroupId, PublishedGroup>,
    /// For the feature groups in which a key has forgotten an event ID too early: until when it is needed.
    pub forgotten_ids: BTreeMap<FeatureGroupId, i64>,
    /// Covers all feature groups and the memory that they share.
    pub memory: MemoryReport,
    pub sessions: usize,
    pub separates_sessions: bool,
    pub rows_to_hydrate: u64,
    pub source_of: Option<u64>,
    pub purge: PurgeMark,
}

/// The figures of one feature group.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct PublishedGroup {
    pub digest: u128,
    pub latest: LatestWrites,
    /// In rows without per-value times, the features from this number on were never written.
    pub known_features: u16,
    pub memory: MemoryReport,
}
