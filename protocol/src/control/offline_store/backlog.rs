//! How much of the log that a node retains for archivers is in use.

use crate::wire::ids::{FeatureGroupId, PartitionSetId};

/// The backlogs of all archivers on one node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct BacklogAnswer {
    /// One for each feature group with history, even if the node has none of its partitions.
    pub backlogs: Vec<Backlog>,
}
crate::wire_struct!(BacklogAnswer { backlogs: list });

/// The log entries on one node that the archiver of a feature group has not acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backlog {
    /// The feature group.
    pub group: FeatureGroupId,
    /// Its partition set. Writes to any feature group in that set add to the backlog.
    pub set: PartitionSetId,
    /// The size of the entries.
    pub bytes: u64,
    /// How many bytes the node is currently willing to retain. Never 0.
    pub bytes_max: u64,
    /// How long the node has reported no [bytes left](Self::bulk_bytes_left) without receiving an acknowledgement.
    pub stalled_ms: u64,
}
crate::wire_struct!(Backlog { group, set, bytes, bytes_max, stalled_ms });

impl Backlog {
    /// The bytes that bulk loads may still add. They stop at half of the limit; the rest is for online writes.
    pub fn bulk_bytes_left(&self) -> u64 {
        (self.bytes_max / 2).saturating_sub(self.bytes)
    }
}
