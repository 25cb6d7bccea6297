//! The list of a partition's tables, as readers see it. A read over many partitions misses the cache on every pointer
//! that it follows, so each entry holds copies of the fields that reads need.

use std::sync::Arc;

use stoa_protocol::FeatureGroupId;

use super::Group;
use crate::index::Index;
use crate::memory::prefetch::prefetch;
use crate::memory::slab::Slab;

/// Sorted by feature group ID.
#[derive(Default)]
pub(crate) struct Groups(Box<[Listed]>);

/// A table, with copies of its frequently read fields.
pub(crate) struct Listed {
    id: FeatureGroupId,
    pub group: Arc<Group>,
    /// The table's first column group.
    pub heads: Arc<Slab>,
    pub index: Arc<Index>,
    pub fingerprint: u128,
    pub schema_version: u32,
    pub expires: bool,
    pub is_cold: bool,
}

impl Groups {
    /// `tables` must be sorted by feature group ID.
    pub fn new<'a>(groups: impl Iterator<Item = &'a Arc<Group>>) -> Self {
        let listed = |group: &Arc<Group>| Listed {
            id: group.definition.id,
            group: group.clone(),
            heads: group.lanes[0].clone(),
            index: group.index.clone(),
            fingerprint: group.plan.fingerprint,
            schema_version: group.definition.schema_version,
            expires: group.definition.depends_on_time(),
            is_cold: group.cold.is_some(),
        };
        Self(groups.map(listed).collect())
    }

    /// Prefetches the entry that a binary search examines first.
    #[inline]
    pub fn prefetch(&self) {
        self.0.get(self.0.len() / 2).into_iter().for_each(|listed| prefetch(&listed.id));
    }

    #[inline]
    pub fn listed(&self, id: &FeatureGroupId) -> Option<&Listed> {
        self.0.get(self.0.binary_search_by_key(id, |listed| listed.id).ok()?)
    }

    pub fn get(&self, id: &FeatureGroupId) -> Option<&Arc<Group>> {
        self.listed(id).map(|listed| &listed.group)
    }
}
