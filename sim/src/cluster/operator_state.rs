//! Passes lost disks from the faults to the simulated operator, and collects what the operator did.

use std::sync::{Arc, Mutex, MutexGuard};

use stoa_protocol::NodeId;
use stoa_protocol::message::ReplaceNode;

use crate::checkers::Violation;

/// What the operator did.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MoveCounts {
    /// Moves that the metadata group accepted.
    pub begun: u64,
    /// Requests that it rejected.
    pub refused: u64,
    /// Moves that were aborted.
    pub aborted: u64,
    /// Nodes that lost their disks.
    pub lost: u64,
    /// Nodes whose rebuild the operator has started.
    pub rebuilds: u64,
}

impl std::ops::AddAssign for MoveCounts {
    fn add_assign(&mut self, more: Self) {
        let Self { begun, refused, aborted, lost, rebuilds } = more;
        self.begun += begun;
        self.refused += refused;
        self.aborted += aborted;
        self.lost += lost;
        self.rebuilds += rebuilds;
    }
}

/// The state that the operator and the world share. Clones refer to the same state.
#[derive(Clone, Default)]
pub struct OperatorState {
    inner: Arc<Mutex<Inner>>,
}

#[derive(Default)]
pub(crate) struct Inner {
    /// A node that awaits its rebuild, and the incarnation of its lost disk.
    pub lost: Option<ReplaceNode>,
    pub counts: MoveCounts,
    pub violations: Vec<Violation>,
}

impl OperatorState {
    /// Tells the operator that a node has lost its disk.
    pub fn lose(&self, node: u64, incarnation: u64) {
        let mut inner = self.lock();
        inner.lost = Some(ReplaceNode { node: NodeId(node), incarnation });
        inner.counts.lost += 1;
    }

    /// Counts a lost disk without telling the operator.
    pub fn lose_unattended(&self) {
        self.lock().counts.lost += 1;
    }

    /// Whether this run has lost a disk. It may lose only one, because acknowledged rows are on at least two.
    pub fn has_lost(&self) -> bool {
        self.lock().counts.lost > 0
    }

    /// The counts so far.
    pub fn counts(&self) -> MoveCounts {
        self.lock().counts
    }

    /// The violations that the operator has found.
    pub fn violations(&self) -> Vec<Violation> {
        self.lock().violations.clone()
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(|e| e.into_inner())
    }
}
