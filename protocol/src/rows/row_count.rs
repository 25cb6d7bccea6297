//! Counts the rows that a change would delete, expire or clear.

use crate::wire::ids::{FeatureGroupId, PartitionId};
use crate::wire::tagged::Tag;

/// On a request with a TTL: counts only the rows that have a value for one of these features. A node that ignores it
/// counts too many, which is safe.
pub const WITH_VALUES: Tag<FeaturePositions> = Tag::new(3);

/// Some features of a feature group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FeaturePositions {
    /// Their positions in its definition.
    pub all: Vec<u16>,
}
crate::wire_struct!(FeaturePositions { all: list });

/// Asks a partition's leader for a count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct CountRequest {
    /// The partition.
    pub partition: PartitionId,
    /// The feature group.
    pub group: FeatureGroupId,
    /// Counts only the rows that are served now and are older than this TTL. `None` counts all stored rows.
    pub ttl_us: Option<i64>,
    /// The index hash to continue from.
    pub first_hash: u64,
}
crate::wire_struct!(CountRequest { partition, group, ttl_us, first_hash });

impl CountRequest {
    /// The request for the first page.
    pub fn new(partition: PartitionId, group: FeatureGroupId, ttl_us: Option<i64>) -> Self {
        Self { partition, group, ttl_us, first_hash: 0 }
    }
}

/// A number of rows, and the hash to continue from if the partition has more.
pub type CountPage = (u64, Option<u64>);
