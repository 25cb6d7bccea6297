//! The node's rate limit for moving replicas.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::replica::ReplicaEnvironment;

#[derive(Clone, Default)]
pub(crate) struct Throttle(Arc<AtomicU64>);

impl<D, T> ReplicaEnvironment<D, T> {
    /// Limits the replica transfers of all groups of this node. Zero, the initial value, means no limit.
    pub fn limit_transfers(&self, bytes_per_s: u64) {
        self.budget.throttle.0.store(bytes_per_s, Ordering::Relaxed);
    }
}
