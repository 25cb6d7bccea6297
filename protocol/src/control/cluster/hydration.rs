//! The progress of hydration: loading rows from snapshots into memory after a restart or a snapshot transfer.

use std::fmt;

use crate::wire::ids::{NodeId, PartitionId};
use crate::wire::tagged::Tag;

/// In a `Report` or `Room` request, asks for [`HYDRATION`].
pub const WANTS_HYDRATION: Tag<bool> = Tag::new(117);
/// In a `Report` or `Room` response, the node's progress. Earlier releases omit it.
pub const HYDRATION: Tag<Hydration> = Tag::new(117);

/// Stop blockers are plain text, so this prefix identifies those that hydration causes. It must never change.
const BLOCKER_PREFIX: &str = "waiting for hydration: ";

/// The rows that a node has yet to load. Failed replicas do not count.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Hydration {
    /// The partitions with rows left, sorted.
    pub partitions: Vec<PartitionId>,
    /// Rows left, including tombstones.
    pub rows_left: u64,
    /// Whether it has stopped making progress.
    pub stalled: bool,
}
crate::wire_struct!(Hydration { partitions: list, rows_left, stalled });

impl Hydration {
    /// The entry in the [stop blockers](crate::health::NodeHealth::stop_blockers) of the nodes that wait for `node`.
    pub fn stop_blocker(&self, node: NodeId) -> String {
        format!("{BLOCKER_PREFIX}node {node} {self}")
    }

    /// Whether a reason came from [`Self::stop_blocker`], and will therefore clear without intervention.
    pub fn is_stop_blocker(reason: &str) -> bool {
        reason.starts_with(BLOCKER_PREFIX)
    }
}

/// A predicate whose subject is the node.
impl fmt::Display for Hydration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let stalled = if self.stalled { ", and is making no progress" } else { "" };
        write!(f, "has {} rows left to load into memory{stalled}", self.rows_left)
    }
}
