//! The inputs of a catalog change that come from the rest of the cluster metadata.

use std::collections::BTreeMap;

use stoa_protocol::PartitionSetId;

/// The cluster state that a catalog change depends on.
#[derive(Debug)]
pub struct ApplyContext<'a> {
    /// The cluster version, which every node supports.
    pub cluster_version: u32,
    /// The partition set for new feature groups, by pool name. Empty while the cluster has no partitions.
    pub sets: BTreeMap<&'a str, PartitionSetId>,
    /// The next ID to issue. All kinds of objects share one sequence, and IDs are never reused.
    pub next_id: &'a mut u64,
}

impl ApplyContext<'_> {
    pub(crate) fn issue_id(&mut self) -> u64 {
        let id = *self.next_id;
        *self.next_id += 1;
        id
    }
}
