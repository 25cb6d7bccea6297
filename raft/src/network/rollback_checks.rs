//! Tracks the peers that have checked this node for a disk rollback.
//!
//! If a data directory is restored from an old image, its replicas forget votes and entries that they acknowledged.
//! Their own files cannot reveal that, but peers remember how far this node's WAL had reached. So no Raft message is
//! exchanged with a peer until it has confirmed that it has seen no later position. Until then, the two nodes cannot be
//! in a quorum together.

use std::collections::BTreeSet;
use std::sync::{Arc, RwLock};

use stoa_protocol::NodeId;

/// The peers whose check this node has passed since it started, at most one entry per node. Clones share the set.
#[derive(Debug, Clone, Default)]
pub struct RollbackChecks(Arc<RwLock<BTreeSet<NodeId>>>);

impl RollbackChecks {
    /// Records that `node` has found no rollback. Returns whether that is new.
    pub fn record_pass(&self, node: NodeId) -> bool {
        self.0.write().unwrap_or_else(|e| e.into_inner()).insert(node)
    }

    /// Whether `node` has found no rollback.
    pub fn has_passed(&self, node: NodeId) -> bool {
        self.0.read().unwrap_or_else(|e| e.into_inner()).contains(&node)
    }

    /// The number of peers that have found no rollback.
    pub fn count(&self) -> usize {
        self.0.read().unwrap_or_else(|e| e.into_inner()).len()
    }

    /// Forgets all results. Call it when a rollback was detected and the node is about to exit.
    pub fn clear(&self) {
        self.0.write().unwrap_or_else(|e| e.into_inner()).clear();
    }
}
