//! The writer's side of an index: inserts, replaces and removes entries, and splits segments.
//!
//! Segments are allocated in *units* of [`UNIT_BYTES`]. Almost all have one unit; a *large* segment has a higher power
//! of two. A *generation* here is a count of snapshots, and is unrelated to the generations of a feature group.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use stoa_planted::planted;
use stoa_protocol::FeatureGroupId;

use super::segment::{Segment, Segments, UNIT_BYTES, UNIT_ENTRIES_MAX};
use super::{Directory, Index, first_hash, last_hash, prefix};
use crate::memory::epoch_cell::EpochCell;
use crate::memory::garbage::{Garbage, GarbageQueue};
use crate::memory::report::{ARC_BYTES, map_bytes, vec_bytes};
use crate::memory::segment_addr::SegmentAddr;
use crate::memory::slot_allocator::SlotAllocator;
use crate::memory::sync::Ordering;

mod compaction;

/// The approximate limit on directory entries per segment. Without it, hashes with a long common prefix could double
/// the directory once per key.
const DIRECTORY_SLACK: usize = 8;

/// Recomputes the hash of a row's key, which the index does not store.
pub(crate) trait Rehash {
    fn hash(&self, row: u32) -> u64;

    /// Prefetches the memory that [`Self::hash`] reads.
    fn prefetch(&self, _row: u32) {}
}

impl<F: Fn(u32) -> u64> Rehash for F {
    fn hash(&self, row: u32) -> u64 {
        self(row)
    }
}

/// Pairs each row with its key's hash. The rows are scattered in memory, so all are prefetched first. For a key in the
/// arena, only its reference is prefetched.
fn hashed(rows: impl Iterator<Item = u32>, rehash: &impl Rehash) -> Vec<(u64, u32)> {
    let rows: Vec<u32> = rows.collect();
    rows.iter().for_each(|row| rehash.prefetch(*row));
    rows.into_iter().map(|row| (rehash.hash(row), row)).collect()
}

/// A segment's prefix has 0 to 64 bits.
const DEPTHS: usize = u64::BITS as usize + 1;

const UNITS: &str = "units of an index";

/// The entry of a key. It is valid until the next insertion.
#[derive(Debug, Clone, Copy)]
pub(crate) struct IndexEntry {
    /// The slot within the segment.
    pub slot: usize,
    /// The key's current row.
    pub row: u32,
}

/// The writer's metadata about a segment, indexed by the segment's first unit.
#[derive(Debug, Clone, Copy, Default)]
struct SegmentMeta {
    /// The number of snapshots started before the segment was created. A segment that a snapshot shares is copied on
    /// write.
    generation: u64,
    /// Number of entries.
    used: u32,
    /// The length in bits of the hash prefix that all its keys share.
    depth: u32,
}

pub(crate) struct IndexWriter {
    /// The owning feature group, which identifies retired segments in the garbage queue.
    group: FeatureGroupId,
    shared: Arc<Index>,
    directory: Arc<Directory>,
    metas: Vec<SegmentMeta>,
    /// The number of entries at which a one-unit segment is full.
    unit_entries_max: usize,
    /// Allocates units. Those of a retired segment stay allocated until no reader can access them.
    units: SlotAllocator,
    segment_count: usize,
    /// The number of units in live segments.
    used_units: usize,
    /// The live segments with more than one unit.
    large: BTreeSet<SegmentAddr>,
    /// Freed multi-unit ranges, kept for the next segment of the same size. There are at most as many as large
    /// segments.
    free_runs: VecDeque<SegmentAddr>,
    /// The number of segments at each depth.
    depths: Box<[u32; DEPTHS]>,
    /// The total number of entries.
    entries: usize,
    /// Whether entries were removed or segments merged since the last compaction walk began.
    may_be_sparse: bool,
}

impl IndexWriter {
    /// Creates an empty index. `unit_entries_max` is clamped to between 2 and [`UNIT_ENTRIES_MAX`].
    pub fn new(group: FeatureGroupId, unit_entries_max: usize) -> Self {
        let segments = Segments::new();
        let mut units = SlotAllocator::default();
        let addr = SegmentAddr::new(units.grow(UNITS), 0);
        segments.reserve(addr);
        let directory = Arc::new(Directory::new(0, [addr].into_iter()));
        let shared = Arc::new(Index { segments, directory: EpochCell::new(directory.clone()) });
        let mut depths = Box::new([0; DEPTHS]);
        depths[0] = 1;
        Self {
            group,
            shared,
            directory,
            metas: vec![SegmentMeta::default()],
            unit_entries_max: unit_entries_max.clamp(2, UNIT_ENTRIES_MAX),
            units,
            segment_count: 1,
            used_units: 1,
            large: BTreeSet::new(),
            free_runs: VecDeque::new(),
            depths,
            entries: 0,
            may_be_sparse: false,
        }
    }

    /// Sizes the directory of an empty index for `keys` keys that will arrive in hash order, as they do from a
    /// snapshot. While all hashes share a prefix, a split cannot separate them. The segment would double instead of the
    /// directory, and end up with half of all keys. The directory gets room for twice as many keys, so that random
    /// variation does not overfill a segment.
    pub fn presize(&mut self, keys: u64, garbage: &mut GarbageQueue) {
        assert_eq!((self.entries, self.segment_count), (0, 1), "keys are expected before the first has come");
        let depth = (keys * 2).div_ceil(self.unit_entries_max as u64).max(1).next_power_of_two().ilog2();
        let addr = self.addr(0);
        self.replace_directory(Directory::new(depth, std::iter::repeat_n(addr, 1 << depth)), garbage);
    }

    /// The part that readers access.
    pub fn shared(&self) -> &Arc<Index> {
        &self.shared
    }

    /// Memory in bytes, including free and retired segments.
    pub fn bytes(&self) -> usize {
        let units = self.shared.segments.bytes(self.metas.len() as u32);
        let lists =
            vec_bytes(&self.metas) + self.units.list_bytes() + self.free_runs.capacity() * size_of::<SegmentAddr>();
        let large = map_bytes(self.large.len(), size_of::<SegmentAddr>());
        units + lists + large + size_of_val(&*self.depths) + self.directory.bytes() + ARC_BYTES + size_of::<Index>()
    }

    /// The part of [`Self::bytes`] in free and retired segments.
    pub fn dead_bytes(&self) -> usize {
        (self.metas.len() - self.used_units) * UNIT_BYTES
    }

    /// Finds the entry of a key. `matches` tells whether a candidate row has that key.
    pub fn find(&self, hash: u64, matches: impl FnMut(u32) -> bool) -> Option<IndexEntry> {
        self.segment(hash).find(hash, matches).map(|(slot, row)| IndexEntry { slot, row })
    }

    /// Prefetches the first index line of a hash.
    pub fn prefetch(&self, hash: u64) {
        self.segment(hash).prefetch(hash);
    }

    /// Publishes the row of a new key. See [`IndexWriter::replace`] for `generation` and `shared_before`.
    pub fn insert(
        &mut self,
        hash: u64,
        row: u32,
        rehash: impl Rehash,
        generation: u64,
        shared_before: u64,
        garbage: &mut GarbageQueue,
    ) {
        while self.is_full(self.addr(hash)) {
            self.grow(hash, &rehash, generation, garbage);
        }
        let addr = self.make_writable(hash, generation, shared_before, garbage);
        self.shared.segments.at(addr).insert(hash, row);
        self.meta_mut(addr).used += 1;
        self.entries += 1;
    }

    /// Publishes a new row for an existing key. A segment from before generation `shared_before` is shared with a
    /// snapshot, so it is first replaced by a copy of generation `generation`.
    pub fn replace(
        &mut self,
        hash: u64,
        found: IndexEntry,
        row: u32,
        generation: u64,
        shared_before: u64,
        garbage: &mut GarbageQueue,
    ) {
        let addr = self.make_writable(hash, generation, shared_before, garbage);
        self.shared.segments.at(addr).replace(found.slot, row);
    }

    /// Removes entries, which must be sorted by hash, by replacing each affected segment. Entries cannot be removed in
    /// place, because a probe ends at the first empty slot. Snapshots and readers that hold an old segment keep using
    /// it.
    pub fn remove(&mut self, entries: &[(u64, u32)], rehash: impl Rehash, generation: u64, garbage: &mut GarbageQueue) {
        debug_assert!(entries.is_sorted_by_key(|(hash, _)| *hash));
        let mut rest = entries;
        while let Some(&(hash, _)) = rest.first() {
            let old = self.addr(hash);
            let SegmentMeta { used, depth, .. } = self.meta(old);
            let here = rest.partition_point(|(other, _)| *other <= last_hash(hash, depth));
            let mut removed: Vec<u32> = rest[..here].iter().map(|(_, row)| *row).collect();
            removed.sort_unstable();
            let is_kept = |row: &u32| removed.binary_search(row).is_err();
            let kept: Vec<(u64, u32)> = hashed(self.shared.rows(old).filter(is_kept), &rehash);
            assert_eq!(kept.len() + removed.len(), used as usize, "every entry that is taken out was there");
            let units_log2 = self.units_log2_for(kept.len(), old);
            let new = self.build_segment(units_log2, SegmentMeta { generation, depth, used: 0 }, kept.into_iter());
            self.put(hash, new);
            self.retire(old, garbage);
            rest = &rest[here..];
        }
        self.entries -= entries.len();
        self.may_be_sparse |= !entries.is_empty();
    }

    /// Frees a segment that no reader can still access.
    pub fn free(&mut self, addr: SegmentAddr) {
        match addr.units_log2() {
            0 => self.units.deallocate(addr.first()),
            _ => self.free_runs.push_back(addr),
        }
        self.trim_free_runs();
    }

    /// Breaks up free multi-unit ranges until there are no more of them than large segments.
    fn trim_free_runs(&mut self) {
        while self.free_runs.len() > self.large.len() {
            // The oldest go first, because they come from segments that have grown since.
            let run = self.free_runs.pop_front().expect("there are more than none");
            run.units().for_each(|unit| self.units.deallocate(unit));
        }
        if self.free_runs.is_empty() {
            self.free_runs = VecDeque::new();
        }
    }

    /// For loom models: overwrites all entries of a segment with a row number that no reader may see.
    #[cfg(all(test, loom))]
    pub fn poison(&self, addr: SegmentAddr, row: u32) {
        (0..self.meta(addr).used as usize).for_each(|slot| self.shared.segments.at(addr).replace(slot, row));
    }

    /// All segments in hash order, each once.
    pub fn addrs(&self) -> impl Iterator<Item = SegmentAddr> {
        self.addrs_and_entries().map(|(addr, _)| addr)
    }

    /// Like [`Self::addrs`], with each segment's first directory entry.
    fn addrs_and_entries(&self) -> impl Iterator<Item = (SegmentAddr, usize)> {
        let mut at = 0;
        std::iter::from_fn(move || {
            let addr = SegmentAddr::of_number(self.directory.addrs.get(at)?.load(Ordering::Relaxed));
            let first = at;
            at += 1 << (self.directory.depth - self.meta(addr).depth);
            Some((addr, first))
        })
    }

    /// The segments that overlap an inclusive hash range, in hash order, each once.
    pub fn addrs_between(&self, first: u64, last: u64) -> impl Iterator<Item = SegmentAddr> {
        let mut next = Some(first).filter(|first| *first <= last);
        std::iter::from_fn(move || {
            let from = next?;
            let addr = self.addr(from);
            let end = last_hash(from, self.depth(addr));
            next = end.checked_add(1).filter(|next| *next <= last);
            Some(addr)
        })
    }

    /// Returns the segment of a hash, and the first hash of the next segment, if any.
    pub fn addr_and_next(&self, hash: u64) -> (SegmentAddr, Option<u64>) {
        let addr = self.addr(hash);
        (addr, last_hash(hash, self.depth(addr)).checked_add(1))
    }

    /// The length in bits of the hash prefix that all keys of a segment share.
    pub fn depth(&self, addr: SegmentAddr) -> u32 {
        self.meta(addr).depth
    }

    /// The rows of all segments.
    pub fn rows(&self) -> impl Iterator<Item = u32> {
        self.addrs().flat_map(move |addr| self.shared.rows(addr))
    }

    fn addr(&self, hash: u64) -> SegmentAddr {
        self.directory.addr(hash)
    }

    fn segment(&self, hash: u64) -> Segment<'_> {
        self.shared.segments.at(self.addr(hash))
    }

    fn meta(&self, addr: SegmentAddr) -> SegmentMeta {
        self.metas[addr.first() as usize]
    }

    fn meta_mut(&mut self, addr: SegmentAddr) -> &mut SegmentMeta {
        &mut self.metas[addr.first() as usize]
    }

    /// The capacity of a segment with `1 << units_log2` units.
    fn entries_max(&self, units_log2: u32) -> usize {
        self.unit_entries_max << units_log2
    }

    fn is_full(&self, addr: SegmentAddr) -> bool {
        self.meta(addr).used as usize >= self.entries_max(addr.units_log2())
    }

    /// The smallest segment size that holds `entries` entries and one more, but at most the size of `old`. The
    /// remainder of a large segment may fit in a smaller one.
    fn units_log2_for(&self, entries: usize, old: SegmentAddr) -> u32 {
        let fits = |size: &u32| entries < self.entries_max(*size);
        (0..old.units_log2()).find(fits).unwrap_or(old.units_log2())
    }

    /// Allocates an empty segment.
    fn allocate(&mut self, units_log2: u32, meta: SegmentMeta) -> SegmentAddr {
        // Almost all segments have one unit.
        let free = match units_log2 {
            0 => self.units.take(),
            _ => self.take_free_run(units_log2).map(SegmentAddr::first),
        };
        let first = free.unwrap_or_else(|| self.units.grow_by(1 << units_log2, UNITS).start);
        let addr = SegmentAddr::new(first, units_log2);
        if free.is_none() {
            self.shared.segments.reserve(addr);
            self.metas.resize(self.units.end() as usize, SegmentMeta::default());
        }
        // Always clear the units: even memory that was released may have kept its content.
        addr.units().for_each(|unit| self.shared.segments.clear(unit));
        if units_log2 > 0 {
            self.large.insert(addr);
            self.pin_large();
        }
        self.depths[meta.depth as usize] += 1;
        *self.meta_mut(addr) = meta;
        self.used_units += addr.units().len();
        addr
    }

    /// Takes the lowest free multi-unit range of this size.
    fn take_free_run(&mut self, units_log2: u32) -> Option<SegmentAddr> {
        let fits = self.free_runs.iter().enumerate().filter(|(_, run)| run.units_log2() == units_log2);
        let (at, _) = fits.min_by_key(|(_, run)| **run)?;
        self.free_runs.remove(at)
    }

    /// Retires a segment that new readers can no longer reach.
    fn retire(&mut self, addr: SegmentAddr, garbage: &mut GarbageQueue) {
        self.depths[self.meta(addr).depth as usize] -= 1;
        self.used_units -= addr.units().len();
        if self.large.remove(&addr) {
            self.pin_large();
            self.trim_free_runs();
        }
        garbage.push(Garbage::Segment(self.group, addr));
    }

    /// Compaction does not move large segments, because contiguous units are rarely free. Its boundary must stay above
    /// them.
    fn pin_large(&mut self) {
        self.units.pin_below(self.large.last().map_or(0, |addr| addr.units().end));
    }

    fn build_segment(
        &mut self,
        units_log2: u32,
        meta: SegmentMeta,
        entries: impl Iterator<Item = (u64, u32)>,
    ) -> SegmentAddr {
        let addr = self.allocate(units_log2, meta);
        for (hash, row) in entries {
            self.shared.segments.at(addr).insert(hash, row);
            self.meta_mut(addr).used += 1;
        }
        addr
    }

    /// Returns the segment of a hash, after copying it if a snapshot shares it.
    fn make_writable(
        &mut self,
        hash: u64,
        generation: u64,
        shared_before: u64,
        garbage: &mut GarbageQueue,
    ) -> SegmentAddr {
        let addr = self.addr(hash);
        let meta = self.meta(addr);
        if meta.generation >= shared_before || planted!(ChangeHeldSegment) {
            return addr;
        }
        self.copy(hash, generation, garbage)
    }

    /// Replaces the segment of a hash by a copy.
    fn copy(&mut self, hash: u64, generation: u64, garbage: &mut GarbageQueue) -> SegmentAddr {
        let addr = self.addr(hash);
        let copy = self.allocate(addr.units_log2(), SegmentMeta { generation, ..self.meta(addr) });
        let segments = &self.shared.segments;
        segments.at(copy).copy_from(segments.at(addr));
        self.put(hash, copy);
        self.retire(addr, garbage);
        copy
    }

    /// Makes room for `hash` by splitting its segment. If that needs a larger directory, and either the split would not
    /// separate the keys or the directory is at its limit, the segment doubles instead.
    fn grow(&mut self, hash: u64, rehash: &impl Rehash, generation: u64, garbage: &mut GarbageQueue) {
        let old = self.addr(hash);
        let depth = self.meta(old).depth;
        let entries: Vec<(u64, u32)> = hashed(self.shared.rows(old), rehash);
        let half = |at: usize| entries.iter().copied().filter(move |(h, _)| prefix(*h, depth + 1) & 1 == at);
        let counts = [0, 1].map(|at| half(at).count());
        let needs_doubling = depth == self.directory.depth;
        let may_double = self.directory.addrs.len() * 2 <= (self.segment_count + 8) * DIRECTORY_SLACK;
        if needs_doubling && (counts.contains(&0) || !may_double) {
            let meta = SegmentMeta { generation, depth, used: 0 };
            let larger = self.build_segment(old.units_log2() + 1, meta, entries.iter().copied());
            self.put(hash, larger);
        } else {
            if needs_doubling {
                self.double(garbage);
            }
            let meta = SegmentMeta { generation, depth: depth + 1, used: 0 };
            let halves = [0, 1].map(|at| self.build_segment(self.units_log2_for(counts[at], old), meta, half(at)));
            let shift = 63 - depth;
            for (at, addr) in halves.into_iter().enumerate() {
                self.put(hash & !(1 << shift) | (at as u64) << shift, addr);
            }
            self.segment_count += 1;
        }
        self.retire(old, garbage);
    }

    /// Points all directory entries for the segment's prefix of `hash` at the segment.
    fn put(&self, hash: u64, addr: SegmentAddr) {
        let depth = self.meta(addr).depth;
        let width = 1 << (self.directory.depth - depth);
        let first = prefix(hash, depth) * width;
        let entries = &self.directory.addrs[first..first + width];
        // Release: readers that see the address also see the segment's entries.
        entries.iter().for_each(|entry| entry.store(addr.number(), Ordering::Release));
    }

    fn double(&mut self, garbage: &mut GarbageQueue) {
        let addrs = self.directory.addrs.iter().map(|entry| SegmentAddr::of_number(entry.load(Ordering::Relaxed)));
        self.replace_directory(Directory::new(self.directory.depth + 1, addrs.flat_map(|addr| [addr; 2])), garbage);
    }

    fn replace_directory(&mut self, new: Directory, garbage: &mut GarbageQueue) {
        let old = std::mem::replace(&mut self.directory, Arc::new(new));
        self.shared.directory.replace(self.directory.clone(), old.bytes(), garbage);
    }

    /// Asserts that every row is found by its hash, and that every unit is live, free or retired exactly once.
    /// `hash_of` returns the hash of a row's key.
    pub fn check(&self, hash_of: impl Fn(u32) -> u64, garbage: &GarbageQueue) {
        assert_eq!(self.directory.addrs.len(), 1 << self.directory.depth);
        assert_eq!(self.addrs().count(), self.segment_count);
        let used = |addr: SegmentAddr| self.meta(addr).used as usize;
        assert_eq!(self.addrs().map(used).sum::<usize>(), self.entries);
        for (addr, first) in self.addrs_and_entries() {
            let SegmentMeta { depth, .. } = self.meta(addr);
            assert!(depth <= self.directory.depth, "the directory tells the segments apart");
            let width = 1 << (self.directory.depth - depth);
            assert_eq!(first % width, 0, "a segment begins where its prefix does");
            assert!(
                (first..first + width).all(|entry| self.directory.at(entry) == addr),
                "all that begins with its prefix leads to a segment"
            );
            assert_eq!(self.shared.rows(addr).count(), used(addr));
            assert!(used(addr) <= self.entries_max(addr.units_log2()));
            if let Some(smaller) = addr.units_log2().checked_sub(1) {
                assert!(used(addr) >= self.entries_max(smaller), "a large segment would not fit half of its units");
            }
            for row in self.shared.rows(addr) {
                let hash = hash_of(row);
                assert_eq!(self.addr(hash), addr, "row {row} lies in the segment of its hash");
                assert!(
                    self.segment(hash).find(hash, |found| found == row).is_some(),
                    "row {row} is found by its hash"
                );
            }
        }
        let waiting = garbage.iter().filter_map(|item| match item {
            Garbage::Segment(group, addr) if *group == self.group => Some(*addr),
            _ => None,
        });
        assert_eq!(self.addrs().map(|addr| addr.units().len()).sum::<usize>(), self.used_units);
        assert_eq!(self.addrs().filter(|addr| addr.units_log2() > 0).collect::<BTreeSet<_>>(), self.large);
        assert_eq!(self.metas.len(), self.units.end() as usize);
        assert!(self.free_runs.len() <= self.large.len() && self.free_runs.iter().all(|run| run.units_log2() > 0));
        let mut depths = [0; DEPTHS];
        self.addrs().for_each(|addr| depths[self.depth(addr) as usize] += 1);
        assert_eq!(*self.depths, depths);
        let taken = self.addrs().chain(waiting).chain(self.free_runs.iter().copied());
        self.units.check("unit of the index", taken.flat_map(SegmentAddr::units).collect());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::index::index_hash;
    use crate::memory::epochs::Epochs;

    pub(super) const GROUP: FeatureGroupId = FeatureGroupId(1);

    /// Frees the retired segments that no reader holds.
    pub(super) fn collect(index: &mut IndexWriter, garbage: &mut GarbageQueue) {
        garbage.collect(|item| {
            if let Garbage::Segment(group, addr) = item {
                assert_eq!(group, GROUP);
                index.free(addr);
            }
        });
    }

    pub(super) fn fill(rows: u32, hash_of: impl Fn(u32) -> u64 + Copy) -> IndexWriter {
        let (epochs, mut garbage) = Epochs::new();
        let mut index = IndexWriter::new(GROUP, UNIT_ENTRIES_MAX);
        for row in 0..rows {
            index.insert(hash_of(row), row, hash_of, 0, 0, &mut garbage);
            collect(&mut index, &mut garbage);
        }
        index.check(hash_of, &garbage);
        let guard = epochs.pin(0);
        for row in 0..rows {
            let hash = hash_of(row);
            assert_eq!(index.find(hash, |found| found == row).unwrap().row, row);
            let view = index.shared().view(&guard);
            assert_eq!(view.segment(hash).find(hash, |found| found == row).unwrap().1, row);
            assert!(index.find(hash, |_| false).is_none());
        }
        index
    }

    #[test]
    fn many_keys_are_found_through_splits_and_segments_stay_small() {
        let index = fill(60_000, |row| index_hash(7, &row.to_le_bytes()));
        assert!(index.addrs().all(|addr| addr.units_log2() == 0));
        assert!(index.bytes() < 60_000 * 13, "{} bytes", index.bytes());
        assert!(index.units.free() <= 1, "what a split takes out of use the next one takes");
    }

    #[test]
    fn equal_hashes_and_common_prefixes_grow_one_segment_and_no_directory() {
        let index = fill(3_000, |_| 0xdead_beef_dead_beef);
        assert_eq!((index.directory.addrs.len(), index.segment_count), (1, 1));
        let index = fill(3_000, |row| (0xabcd << 48) | u64::from(row) << 7);
        assert!(index.directory.addrs.len() <= 128, "{}", index.directory.addrs.len());
    }

    #[test]
    fn a_presized_index_spreads_keys_that_arrive_in_hash_order() {
        // The second count would almost fill a directory of half the size, and overfill some of its segments by chance.
        for rows in [60_000_u32, 73_700] {
            let mut hashes: Vec<u64> = (0..rows).map(|row| index_hash(7, &row.to_le_bytes())).collect();
            hashes.sort_unstable();
            let hash_of = |row: u32| hashes[row as usize];
            let (_epochs, mut garbage) = Epochs::new();
            let mut index = IndexWriter::new(GROUP, UNIT_ENTRIES_MAX);
            index.presize(rows.into(), &mut garbage);
            for row in 0..rows {
                index.insert(hash_of(row), row, hash_of, 0, 0, &mut garbage);
                collect(&mut index, &mut garbage);
            }
            index.check(hash_of, &garbage);
            assert!(index.large.is_empty(), "{rows} rows: {:?}", index.large);
            let others = fill(rows, |row| index_hash(7, &row.to_le_bytes())).used_units;
            assert!(index.used_units <= others + others / 8, "{rows} rows: {} units, {others}", index.used_units);
        }
    }

    #[test]
    fn a_large_segment_copied_for_many_snapshots_alternates_between_two_addresses() {
        let same = |_| 0xdead_beef_dead_beef_u64;
        let (_epochs, mut garbage) = Epochs::new();
        let mut index = fill(3_000, same);
        let large = *index.large.last().expect("all have one hash");
        let mut ends = Vec::new();
        for generation in 1..6 {
            let found = index.find(same(0), |row| row == 7).expect("it was put there");
            index.replace(same(0), found, 7, generation, generation, &mut garbage);
            collect(&mut index, &mut garbage);
            index.check(same, &garbage);
            ends.push(index.units.end());
        }
        assert!(ends.iter().all(|end| *end == ends[0]), "{ends:?}");
        assert_eq!(index.large.last().unwrap().units_log2(), large.units_log2());
        // Free multi-unit ranges are dropped when no large segment is left.
        let removed: Vec<(u64, u32)> = (0..3_000).map(|row| (same(row), row)).collect();
        index.remove(&removed, same, 9, &mut garbage);
        collect(&mut index, &mut garbage);
        index.check(same, &garbage);
        assert!(index.free_runs.is_empty() && index.large.is_empty());
    }

    #[test]
    fn removal_affects_only_the_removed_entries_and_only_new_readers() {
        let hash_of = |row: u32| index_hash(7, &row.to_le_bytes());
        let same = |_| 0xdead_beef_dead_beef_u64;
        let hashes: [&dyn Fn(u32) -> u64; 2] = [&hash_of, &same];
        for (hash_of, rows) in hashes.into_iter().zip([20_000, 3_000]) {
            let (epochs, mut garbage) = Epochs::new();
            let mut index = fill(rows, hash_of);
            let live_bytes = |index: &IndexWriter| index.bytes() - index.dead_bytes();
            let before = live_bytes(&index);
            let reader = epochs.pin(0);
            let old: Vec<_> = index.addrs().collect();
            let mut removed: Vec<(u64, u32)> =
                (0..rows).filter(|row| row % 3 > 0).map(|row| (hash_of(row), row)).collect();
            removed.sort_unstable();
            index.remove(&removed, hash_of, 4, &mut garbage);
            collect(&mut index, &mut garbage);
            index.check(hash_of, &garbage);
            for row in 0..rows {
                let found = index.find(hash_of(row), |found| found == row);
                assert_eq!(found.map(|found| found.row), (row % 3 == 0).then_some(row));
            }
            assert_eq!(old.iter().map(|addr| index.shared.rows(*addr).count()).sum::<usize>(), rows as usize);
            assert!(index.addrs().all(|addr| index.meta(addr).generation == 4));
            let units = |addrs: &[SegmentAddr]| addrs.iter().map(|addr| addr.units().len()).sum::<usize>();
            let now: Vec<_> = index.addrs().collect();
            assert!(units(&now) <= units(&old) && (units(&now) < units(&old) || units(&old) == old.len()));
            assert!(index.dead_bytes() >= units(&old) * UNIT_BYTES && live_bytes(&index) <= before + (64 << 10));
            drop(reader);
            collect(&mut index, &mut garbage);
            let all = index.metas.len();
            removed.iter().for_each(|&(hash, row)| index.insert(hash, row, hash_of, 4, 0, &mut garbage));
            // One-unit segments reuse the free units. Larger ones double twice.
            let grown = index.metas.len() - all;
            assert!(grown <= if units(&old) == old.len() { 0 } else { 2 * units(&old) }, "{grown} units");
            index.check(hash_of, &garbage);
        }
    }

    #[test]
    fn a_hash_range_yields_each_overlapping_segment_once() {
        let index = fill(20_000, |row| index_hash(7, &row.to_le_bytes()));
        let all: Vec<_> = index.addrs().collect();
        assert!(index.addrs_between(0, u64::MAX).eq(all.iter().copied()));
        let (low, high) = (u64::MAX / 3, u64::MAX / 3 * 2);
        let some: Vec<_> = index.addrs_between(low, high).collect();
        assert_eq!((some[0], some[some.len() - 1]), (index.addr(low), index.addr(high)));
        assert!(some.len() > 3 && some.len() < all.len());
        assert_eq!(index.addrs_between(high, low).count(), 0);
    }

    #[test]
    fn a_segment_scan_sees_each_row_once_for_the_writer_and_for_readers() {
        for rows in [10, 20_000] {
            let index = fill(rows, |row| index_hash(7, &row.to_le_bytes()));
            let (epochs, _garbage) = Epochs::new();
            let guard = epochs.pin(0);
            let view = index.shared().view(&guard);
            let (mut of_writer, mut of_reader, mut from) = (Vec::new(), Vec::new(), Some(0));
            while let Some(hash) = from {
                let (addr, next) = index.addr_and_next(hash);
                let (segment, end) = view.segment_with_end(hash);
                assert_eq!(end.checked_add(1), next);
                of_writer.extend(index.shared().entries(addr).map(|(_, row)| row));
                of_reader.extend(segment.rows());
                from = next;
            }
            assert_eq!(of_writer, of_reader);
            of_writer.sort_unstable();
            assert!(of_writer.into_iter().eq(0..rows));
        }
    }

    #[test]
    fn a_snapshots_segment_is_copied_on_write_and_reused_afterwards() {
        let (_epochs, mut garbage) = Epochs::new();
        let mut index = fill(10, u64::from);
        let old: Vec<_> = index.addrs().collect();
        let found = index.find(3, |row| row == 3).unwrap();
        index.replace(3, found, 77, 1, 1, &mut garbage);
        assert!(index.find(3, |row| row == 77).is_some());
        let rows = |index: &IndexWriter| index.shared.rows(old[0]).collect::<Vec<_>>();
        assert!(rows(&index).contains(&3) && !rows(&index).contains(&77));
        let (before, now) = (index.metas.len(), index.find(4, |row| row == 4).unwrap());
        index.replace(4, now, 78, 1, 1, &mut garbage);
        assert_eq!(index.metas.len(), before, "the second change finds its own copy");
        index.check(|row| if row > 70 { u64::from(row) - 74 } else { u64::from(row) }, &garbage);
        collect(&mut index, &mut garbage);
        let found = index.find(5, |row| row == 5).unwrap();
        index.replace(5, found, 79, 2, 2, &mut garbage);
        assert_eq!(index.metas.len(), before, "the copy for the next snapshot lies where the first segment lay");
        assert!(!rows(&index).contains(&3) && rows(&index).contains(&79));
        index.check(|row| if row > 70 { u64::from(row) - 74 } else { u64::from(row) }, &garbage);
    }
}
