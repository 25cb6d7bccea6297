//! Shrinks an index, as part of the partition's memory compaction (`partition/compaction.rs`). Index memory is
//! allocated in units of `UNIT_BYTES`. A normal segment takes one unit, and a large segment takes several.
//!
//! 1. A walk visits the segments in hash order. Segments with a common prefix merge if their entries fill at most half
//!    a unit. This gives hysteresis: a merged segment can double its entries before it splits, and the halves of a
//!    split do not merge until half of their entries are gone.
//! 2. After the walk, the directory shrinks to one bit more than the deepest segment. It doubles again only when that
//!    segment has split twice.
//! 3. Vacated units are freed once no reader can access them. When many are free, the
//!    [allocator](crate::memory::slot_allocator) sets a boundary. Another walk copies the segments above it to units
//!    below, and the memory above is released.
//!
//! Segments and directories are replaced, never modified. As after a split, a reader that holds an old one finds
//! everything that existed when it started. While the directory is being updated, some entries still point at the old
//! segments, which have the same content.
//!
//! Large segments need no compaction. They are rebuilt whenever entries are removed, and are always at least half full.

use super::*;

/// The maximum number of segments merged in one step. Without it, any number of empty segments could merge at once.
const MERGED_MAX: usize = 64;

/// The cost of moving an entry, which reads and hashes its key, relative to examining one row.
const REHASH_COST: usize = 4;

/// The cost of filling a unit, relative to examining one row.
const FILL_COST: usize = 32;

impl IndexWriter {
    /// Whether a walk is worthwhile, because at least `bytes_min` are free or could be freed.
    pub fn should_compact(&self, bytes_min: usize) -> bool {
        self.units.should_compact(UNIT_BYTES, bytes_min) || self.is_sparse(bytes_min)
    }

    /// Whether merging could free more than a quarter of all units, and at least `bytes_min`. With uniform hashes, two
    /// neighbors that cannot merge hold more than half a segment together, so average occupancy stays above a quarter.
    /// With skewed hashes a walk may find nothing to merge, so the next one waits until something has changed.
    pub fn is_sparse(&self, bytes_min: usize) -> bool {
        let needed = (self.entries * 4).div_ceil(self.unit_entries_max).max(1);
        let spare = self.used_units.saturating_sub(needed);
        self.may_be_sparse && spare * 4 > self.units.end() as usize && spare * UNIT_BYTES >= bytes_min
    }

    /// Sets a compaction boundary if at least `bytes_min` can be reclaimed by moving segments.
    pub fn begin_compaction(&mut self, bytes_min: usize) {
        if self.units.should_compact(UNIT_BYTES, bytes_min) {
            self.units.begin_compaction();
        }
    }

    /// Whether some segments above the boundary have not been freed yet.
    pub fn is_compacting(&self) -> bool {
        self.units.is_compacting()
    }

    /// Starts a walk, in which the caller calls [`IndexWriter::compact`] for each segment.
    pub fn begin_walk(&mut self) {
        self.may_be_sparse = false;
    }

    /// Merges the segment of a hash with as many following ones as fit in half a unit, or else moves it if it is above
    /// the boundary. No snapshot may be in progress. See [`IndexWriter::insert`] for `rehash` and `generation`. Returns
    /// the cost, relative to examining one row.
    pub fn compact(&mut self, hash: u64, rehash: impl Rehash, generation: u64, garbage: &mut GarbageQueue) -> usize {
        let addr = self.addr(hash);
        let (depth, examined) = self.merged_depth(hash);
        if depth < self.depth(addr) {
            return examined + self.merge(hash, depth, rehash, generation, garbage);
        }
        if !self.units.must_move(addr.first()) {
            return examined;
        }
        self.copy(hash, generation, garbage);
        examined + FILL_COST
    }

    /// Ends a walk and shrinks the directory if possible, which takes as long as doubling it.
    pub fn end_walk(&mut self, garbage: &mut GarbageQueue) {
        let deepest = self.depths.iter().rposition(|segments| *segments > 0).expect("there is a segment") as u32;
        let old_depth = self.directory.depth;
        if deepest + 1 < old_depth {
            let width = 1 << (old_depth - (deepest + 1));
            let addrs = (0..self.directory.addrs.len()).step_by(width).map(|entry| self.directory.at(entry));
            self.replace_directory(Directory::new(deepest + 1, addrs), garbage);
        }
    }

    /// Releases up to `bytes_max` of the units above the boundary, once all are free. Returns the number of bytes
    /// released.
    pub fn release(&mut self, bytes_max: usize) -> usize {
        if !self.units.drained() {
            return 0;
        }
        let units = self.units.release((bytes_max / UNIT_BYTES).max(1) as u32);
        let count = units.len();
        self.metas.truncate(units.start as usize);
        if self.metas.len() < self.metas.capacity() / 4 {
            self.metas.shrink_to(self.metas.len() * 2);
        }
        self.shared.segments.release(units);
        count * UNIT_BYTES
    }

    /// Finds the shortest prefix that starts at the segment of `hash` and whose segments fit in half a unit. Returns
    /// its length, or the segment's own depth if there is none, and the number of segments examined.
    fn merged_depth(&self, hash: u64) -> (u32, usize) {
        let mut depth = self.depth(self.addr(hash));
        let first = first_hash(hash, depth);
        let (mut from, mut entries, mut examined) = (first, 0, 0);
        while examined < MERGED_MAX {
            examined += 1;
            let (addr, next) = self.addr_and_next(from);
            entries += self.meta(addr).used as usize;
            if 2 * entries > self.unit_entries_max {
                break;
            }
            // The segments so far cover `first..=first + span`. That is a prefix if its size is a power of two and
            // `first` is aligned to it.
            let span = next.unwrap_or(0).wrapping_sub(1) - first;
            if span & span.wrapping_add(1) == 0 && first & span == 0 {
                depth = span.leading_zeros();
            }
            let Some(next) = next else { break };
            from = next;
        }
        (depth, examined)
    }

    /// Replaces all segments that share their first `depth` bits with `hash` by a single one. Returns the cost.
    fn merge(
        &mut self,
        hash: u64,
        depth: u32,
        rehash: impl Rehash,
        generation: u64,
        garbage: &mut GarbageQueue,
    ) -> usize {
        let old: Vec<SegmentAddr> = self.addrs_between(first_hash(hash, depth), last_hash(hash, depth)).collect();
        let rows = old.iter().flat_map(|addr| self.shared.rows(*addr));
        let entries = hashed(rows, &rehash);
        assert!(2 * entries.len() <= self.unit_entries_max, "{} entries are too many to merge", entries.len());
        let cost = FILL_COST + old.len() + entries.len() * REHASH_COST;
        let merged = self.build_segment(0, SegmentMeta { generation, depth, used: 0 }, entries.into_iter());
        self.put(hash, merged);
        self.segment_count -= old.len() - 1;
        old.into_iter().for_each(|addr| self.retire(addr, garbage));
        self.may_be_sparse = true;
        cost
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{GROUP, collect, fill};
    use super::*;
    use crate::index::{IndexView, index_hash};
    use crate::memory::epochs::Epochs;

    fn hash_of(row: u32) -> u64 {
        index_hash(7, &row.to_le_bytes())
    }

    fn remove(
        index: &mut IndexWriter,
        rows: impl Iterator<Item = u32>,
        hash_of: impl Fn(u32) -> u64,
        garbage: &mut GarbageQueue,
    ) {
        let mut removed: Vec<(u64, u32)> = rows.map(|row| (hash_of(row), row)).collect();
        removed.sort_unstable();
        index.remove(&removed, hash_of, 0, garbage);
    }

    /// Compacts every segment, and calls `between` after each.
    fn walk(
        index: &mut IndexWriter,
        hash_of: impl Fn(u32) -> u64 + Copy,
        garbage: &mut GarbageQueue,
        mut between: impl FnMut(&mut IndexWriter, &mut GarbageQueue),
    ) {
        index.begin_walk();
        let mut from = Some(0);
        while let Some(hash) = from {
            index.compact(hash, hash_of, 0, garbage);
            between(index, garbage);
            from = index.addr_and_next(hash).1;
        }
        index.end_walk(garbage);
        index.check(hash_of, garbage);
    }

    /// Walks and releases until nothing is left to compact. Returns the number of walks.
    fn compact_fully(
        index: &mut IndexWriter,
        hash_of: impl Fn(u32) -> u64 + Copy,
        garbage: &mut GarbageQueue,
    ) -> usize {
        let mut walks = 0;
        while index.should_compact(1) {
            walks += 1;
            assert!(walks < 20, "there is no end to it");
            index.begin_compaction(1);
            walk(index, hash_of, garbage, |_, _| {});
            collect(index, garbage);
            while index.release(10 * UNIT_BYTES) > 0 {
                index.check(hash_of, garbage);
            }
            assert!(!index.is_compacting(), "nothing is left above the boundary");
        }
        walks
    }

    fn assert_found(view: IndexView<'_>, mut rows: impl Iterator<Item = u32>) {
        let lost = rows.find(|row| view.segment(hash_of(*row)).find(hash_of(*row), |found| found == *row).is_none());
        assert_eq!(lost, None, "a row that was there when the reader came");
    }

    const ROWS: u32 = 40_000;

    fn left() -> impl Iterator<Item = u32> {
        (0..ROWS).filter(|row| row % 20 == 3)
    }

    /// Builds an index and removes 95% of its entries.
    fn thinned(garbage: &mut GarbageQueue) -> IndexWriter {
        let mut index = fill(ROWS, hash_of);
        remove(&mut index, (0..ROWS).filter(|row| row % 20 != 3), hash_of, garbage);
        collect(&mut index, garbage);
        index
    }

    #[test]
    fn sparse_segments_merge_and_old_readers_still_find_every_row() {
        let (epochs, mut garbage) = Epochs::new();
        let mut index = thinned(&mut garbage);
        let (segments, depth) = (index.segment_count, index.directory.depth);
        let shared = index.shared().clone();
        let early = epochs.pin(0);
        let before = shared.view(&early);
        assert!(index.is_sparse(1));
        walk(&mut index, hash_of, &mut garbage, |index, garbage| {
            collect(index, garbage);
            index.check(hash_of, garbage);
            assert_found(before, left());
            assert_found(shared.view(&epochs.pin(1)), left());
        });
        assert!(index.segment_count * 8 <= segments, "{} of {segments}", index.segment_count);
        assert!(index.directory.depth + 2 < depth, "{} of {depth} bits", index.directory.depth);
        assert_found(before, left());
        assert_found(shared.view(&epochs.pin(1)), left());
        drop(early);
        collect(&mut index, &mut garbage);
        index.check(hash_of, &garbage);
        assert!(!index.is_sparse(1) && index.units.free() as usize > segments);
    }

    #[test]
    fn merges_and_splits_have_hysteresis() {
        let (_epochs, mut garbage) = Epochs::new();
        let mut index = fill(ROWS, hash_of);
        let full: Vec<SegmentAddr> = index.addrs().collect();
        walk(&mut index, hash_of, &mut garbage, |_, _| {});
        assert!(index.addrs().eq(full.iter().copied()) && !index.is_sparse(1));
        let mut index = thinned(&mut garbage);
        compact_fully(&mut index, hash_of, &mut garbage);
        let merged = index.segment_count;
        let some = || (0..ROWS).filter(|row| row % 40 == 4);
        for row in some() {
            index.insert(hash_of(row), row, hash_of, 0, 0, &mut garbage);
            collect(&mut index, &mut garbage);
        }
        assert!(index.segment_count <= merged + 1, "{} of {merged}", index.segment_count);
        remove(&mut index, some(), hash_of, &mut garbage);
        collect(&mut index, &mut garbage);
        assert!(!index.is_sparse(1));
        // Reinsert all the original rows, right after a walk.
        for row in (0..ROWS).filter(|row| row % 20 != 3) {
            index.insert(hash_of(row), row, hash_of, 0, 0, &mut garbage);
            collect(&mut index, &mut garbage);
        }
        index.check(hash_of, &garbage);
        assert_eq!(index.segment_count, full.len(), "the same splits as before");
    }

    #[test]
    fn units_are_released_after_their_last_reader_and_can_be_reused() {
        let (epochs, mut garbage) = Epochs::new();
        let mut index = thinned(&mut garbage);
        walk(&mut index, hash_of, &mut garbage, |_, _| {});
        collect(&mut index, &mut garbage);
        let (units, bytes) = (index.units.end(), index.bytes());
        let shared = index.shared().clone();
        let early = epochs.pin(0);
        let before = shared.view(&early);
        assert!(index.should_compact(1));
        index.begin_compaction(1);
        walk(&mut index, hash_of, &mut garbage, |index, garbage| {
            collect(index, garbage);
            assert_eq!(index.release(usize::MAX), 0, "the first reader may be looking at the highest units");
            assert_found(before, left());
        });
        assert!(index.is_compacting());
        drop(early);
        collect(&mut index, &mut garbage);
        let (mut released, mut steps) = (0, 0);
        while index.release(10 * UNIT_BYTES) > 0 {
            index.check(hash_of, &garbage);
            assert_found(shared.view(&epochs.pin(1)), left());
            (released, steps) = (units - index.units.end(), steps + 1);
        }
        assert_eq!(steps, released.div_ceil(10));
        assert!(index.units.end() as usize <= 2 * index.segment_count, "{} units", index.units.end());
        // Slab segments under 128 KiB are never released. They hold 31 units in total.
        assert!(index.bytes() <= bytes / 4 + 31 * UNIT_BYTES, "{} of {bytes} bytes", index.bytes());
        for row in (0..ROWS).filter(|row| row % 20 != 3) {
            index.insert(hash_of(row), row, hash_of, 0, 0, &mut garbage);
            collect(&mut index, &mut garbage);
        }
        index.check(hash_of, &garbage);
        assert_found(shared.view(&epochs.pin(1)), 0..ROWS);
    }

    #[test]
    fn an_index_without_entries_becomes_one_segment() {
        let (_epochs, mut garbage) = Epochs::new();
        let mut index = fill(ROWS, hash_of);
        remove(&mut index, 0..ROWS, hash_of, &mut garbage);
        collect(&mut index, &mut garbage);
        let walks = compact_fully(&mut index, hash_of, &mut garbage);
        assert!(walks <= 4, "{walks} walks");
        assert_eq!((index.segment_count, index.directory.depth), (1, 1));
    }

    #[test]
    fn a_large_segment_is_not_moved_and_units_above_it_are_released() {
        let (_epochs, mut garbage) = Epochs::new();
        // The first rows have equal hashes and so form a large segment. The others grow around it.
        let hash_of = |row: u32| if row < 3_000 { 0xdead_beef_dead_beef } else { hash_of(row) };
        let mut index = fill(ROWS, hash_of);
        let large = *index.large.last().expect("one has as many entries");
        let addrs: Vec<SegmentAddr> = (0..ROWS).map(|row| index.addr(hash_of(row))).collect();
        // Removing entries from a large segment would replace it, so leave those.
        let small = (0..ROWS).filter(|row| addrs[*row as usize] != large);
        remove(&mut index, small.skip(100), hash_of, &mut garbage);
        collect(&mut index, &mut garbage);
        compact_fully(&mut index, hash_of, &mut garbage);
        assert_eq!(index.large.last(), Some(&large));
        assert!(index.units.end() <= large.units().end.max(2 * index.used_units as u32));
        remove(&mut index, (0..ROWS).filter(|row| addrs[*row as usize] == large), hash_of, &mut garbage);
        collect(&mut index, &mut garbage);
        compact_fully(&mut index, hash_of, &mut garbage);
        assert!(index.large.is_empty() && index.units.end() <= 4, "{} units", index.units.end());
    }

    #[test]
    fn a_new_large_segment_cancels_compaction() {
        let (_epochs, mut garbage) = Epochs::new();
        let hash_of = |row: u32| if row >= ROWS { 0xdead_beef_dead_beef } else { hash_of(row) };
        let mut index = thinned(&mut garbage);
        walk(&mut index, hash_of, &mut garbage, |_, _| {});
        collect(&mut index, &mut garbage);
        index.begin_compaction(1);
        assert!(index.is_compacting());
        let mut next = ROWS;
        walk(&mut index, hash_of, &mut garbage, |index, garbage| {
            for row in next..next + 500 {
                index.insert(hash_of(row), row, hash_of, 0, 0, garbage);
                collect(index, garbage);
            }
            next += 500;
            index.check(hash_of, garbage);
        });
        assert!(!index.large.is_empty() && !index.is_compacting());
        compact_fully(&mut index, hash_of, &mut garbage);
    }

    #[test]
    fn segments_that_cannot_merge_are_walked_over_once() {
        let (_epochs, mut garbage) = Epochs::new();
        // Skewed hashes: every segment but the last two has a deeper neighbor.
        const LAST: u32 = 6;
        let class = |row: u32| row % (LAST + 1);
        let hash_of = |row: u32| !(u64::MAX >> class(row)) | u64::from(row) << 7;
        let mut index = IndexWriter::new(GROUP, 4);
        for row in 0..4 * (LAST + 1) {
            index.insert(hash_of(row), row, hash_of, 0, 0, &mut garbage);
            collect(&mut index, &mut garbage);
        }
        let segments = index.segment_count;
        for removed in 0..LAST {
            remove(&mut index, (0..4 * (LAST + 1)).filter(|row| class(*row) == removed), hash_of, &mut garbage);
            collect(&mut index, &mut garbage);
        }
        assert!(index.is_sparse(1));
        compact_fully(&mut index, hash_of, &mut garbage);
        assert_eq!(index.segment_count, segments);
        assert!(!index.is_sparse(1), "it waits until more is taken out");
    }
}
