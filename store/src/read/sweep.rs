//! Counts the rows that a sweep would remove, without changing anything.

use crate::memory::epochs::Guard;
use crate::table::Table;

/// The result of examining part of a feature group for removable rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SweepEstimate {
    /// The highest hash of the examined range, which starts at the requested hash.
    pub last_hash: u64,
    /// The number of rows and tombstones examined.
    pub examined: usize,
    /// How many of them a sweep would remove. A few of those may be below the requested hash.
    pub removable: usize,
}

/// Examines the rows in memory from `first_hash` on, segment by segment, until it has seen at least `rows_max`. `count`
/// returns how many rows of a segment would be removed.
pub(crate) fn estimate(
    table: &Table,
    guard: &Guard<'_>,
    first_hash: u64,
    rows_max: usize,
    count: impl Fn(&[u32]) -> usize,
) -> SweepEstimate {
    let index = table.index.view(guard);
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
            _ => return SweepEstimate { last_hash, examined, removable },
        }
    }
}
