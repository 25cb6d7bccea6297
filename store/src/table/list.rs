//! The list of a partition's tables, as readers see it. A read over many partitions misses the cache on every pointer
//! that it follows, so each entry holds copies of the fields that reads need.

use std::sync::Arc;

use stoa_protocol::FeatureGroupId;

use super::Table;
use crate::index::Index;
use crate::memory::prefetch::prefetch;
use crate::memory::slab::Slab;

/// Sorted by feature group ID.
#[derive(Default)]
pub(crate) struct TableList(Box<[TableEntry]>);

/// A table, with copies of its frequently read fields.
pub(crate) struct TableEntry {
    id: FeatureGroupId,
    pub table: Arc<Table>,
    /// The table's first column group.
    pub heads: Arc<Slab>,
    pub index: Arc<Index>,
    pub fingerprint: u128,
    pub schema_version: u32,
    pub expires: bool,
    pub is_hydrating: bool,
}

impl TableList {
    /// `tables` must be sorted by feature group ID.
    pub fn new<'a>(tables: impl Iterator<Item = &'a Arc<Table>>) -> Self {
        let entry = |table: &Arc<Table>| TableEntry {
            id: table.definition.id,
            table: table.clone(),
            heads: table.column_groups[0].clone(),
            index: table.index.clone(),
            fingerprint: table.plan.fingerprint,
            schema_version: table.definition.schema_version,
            expires: table.definition.depends_on_time(),
            is_hydrating: table.mapped.is_some(),
        };
        Self(tables.map(entry).collect())
    }

    /// Prefetches the entry that a binary search examines first.
    #[inline]
    pub fn prefetch(&self) {
        self.0.get(self.0.len() / 2).into_iter().for_each(|entry| prefetch(&entry.id));
    }

    #[inline]
    pub fn entry(&self, id: &FeatureGroupId) -> Option<&TableEntry> {
        self.0.get(self.0.binary_search_by_key(id, |entry| entry.id).ok()?)
    }

    pub fn get(&self, id: &FeatureGroupId) -> Option<&Arc<Table>> {
        self.entry(id).map(|entry| &entry.table)
    }
}
