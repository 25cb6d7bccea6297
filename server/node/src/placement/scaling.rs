//! Selects the placement settings that are derived from the node's cores and memory instead of being fixed.

use super::Placement;
use crate::context::lock;

/// Selects the fixed settings that are replaced by values derived from the size of the node. By default, none are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Scaling {
    /// Replaces [`CapacityPolicy::keys_per_s`](crate::CapacityPolicy::keys_per_s) for nodes that report their cores.
    pub keys_per_core_per_s: Option<u64>,
    /// Derives the split size from the node's memory, and also splits busy partitions. It applies only to clusters
    /// created at version 20 or later.
    pub default_split_size: bool,
    /// Stops merges at the default number of partitions, if the configured minimum is lower. It applies only to
    /// clusters created at version 20 or later.
    pub default_minimum: bool,
}

impl Placement {
    /// Applies these settings. Call it right after the node has started.
    pub(crate) fn set_scaling(&self, scaling: Scaling) {
        *lock(&self.scaling) = scaling;
    }

    pub(crate) fn scaling(&self) -> Scaling {
        *lock(&self.scaling)
    }
}
