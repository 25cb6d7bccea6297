//! The groups of a partition as readers see them. A read of many partitions finds each of them cold, and waits for every pointer that it
//! follows; so what it needs of a group stands in the list itself.

use std::sync::Arc;

use stoa_protocol::FeatureGroupId;

use crate::group::Group;
use crate::index::Index;
use crate::lanes::{Slab, prefetch};

/// Ascending.
#[derive(Default)]
pub(crate) struct Groups(Box<[Listed]>);

/// A group, and copies of what it says.
pub(crate) struct Listed {
    id: FeatureGroupId,
    pub group: Arc<Group>,
    /// Its first lane.
    pub heads: Arc<Slab>,
    pub index: Arc<Index>,
    pub fingerprint: u128,
    pub schema_version: u32,
    pub expires: bool,
    pub is_cold: bool,
}

impl Groups {
    /// Of groups that ascend.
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

    /// Asks for the entry that a search looks at first.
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
