//! Sweeps physically remove tombstones past their retention, and rows that have been expired for that long.
//!
//! A sweep is a log command, so all replicas remove the same rows at the same index. It specifies a time and a range of
//! index hashes, which are equal on all replicas because they share the seed. The leader first
//! [estimates](crate::PartitionReader::estimate_sweep) what a sweep would remove, and proposes only those that have an
//! effect.

use stoa_protocol::FeatureGroupId;

use crate::group::Group;
use crate::lanes::Guard;

/// Removes up to `rows_max` rows and tombstones from one hash range of a feature group, in order of hash and key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sweep {
    /// The leader's time when it proposed the sweep, in microseconds since 1970.
    pub stamp_us: i64,
    /// The feature group.
    pub group: FeatureGroupId,
    /// The lowest hash of the range.
    pub first_hash: u64,
    /// The highest hash of the range.
    pub last_hash: u64,
    /// The maximum number of rows and tombstones to remove, from 1 to
    /// [`SWEEP_ROWS_MAX`](stoa_protocol::limits::SWEEP_ROWS_MAX).
    pub rows_max: u32,
}

stoa_protocol::wire_struct!(Sweep { stamp_us, group, first_hash, last_hash, rows_max });

/// The result of examining part of a feature group for removable rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SweepLook {
    /// The highest hash of the examined range, which starts at the requested hash.
    pub last_hash: u64,
    /// The number of rows and tombstones examined.
    pub examined: usize,
    /// How many of them a sweep would remove. A few of those may be below the requested hash.
    pub removable: usize,
}

/// Examines the rows in memory from `first_hash` on, segment by segment, until it has seen at least `rows_max`. `count`
/// returns how many rows of a segment would be removed.
pub(crate) fn look(
    group: &Group,
    guard: &Guard<'_>,
    first_hash: u64,
    rows_max: usize,
    count: impl Fn(&[u32]) -> usize,
) -> SweepLook {
    let index = group.index.view(guard);
    let (mut examined, mut removable) = (0, 0);
    let mut rows = Vec::new();
    let mut from = first_hash;
    loop {
        let (segment, last_hash) = index.segment_with_end(from);
        rows.clear();
        rows.extend(segment.rows());
        removable += count(&rows);
        examined += rows.len();
        match last_hash.checked_add(1) {
            Some(next) if examined < rows_max => from = next,
            _ => return SweepLook { last_hash, examined, removable },
        }
    }
}
