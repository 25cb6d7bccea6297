//! The writer's side of an index: inserts, replaces and removes entries, and splits segments.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use stoa_planted::planted;
use stoa_protocol::FeatureGroupId;

use super::segment::{Segment, Segments, UNIT_BYTES, UNIT_ENTRIES_MAX};
use super::{Directory, Index, first_hash, last_hash, prefix};
use crate::memory::epoch_cell::EpochCell;
use crate::memory::garbage::{Dead, Trash};
use crate::memory::report::{ARC_BYTES, map_bytes, vec_bytes};
use crate::memory::segment_addr::Place;
use crate::memory::slot_allocator::Numbers;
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
pub(crate) struct Found {
    /// The slot within the segment.
    pub slot: usize,
    /// The key's current row.
    pub row: u32,
}

/// The writer's metadata about a segment, indexed by the segment's first unit.
#[derive(Debug, Clone, Copy, Default)]
struct Head {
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
    heads: Vec<Head>,
    /// The number of entries at which a one-unit segment is full.
    unit_entries_max: usize,
    /// Allocates units. Those of a retired segment stay allocated until no reader can access them.
    units: Numbers,
    segment_count: usize,
    /// The number of units in live segments.
    used_units: usize,
    /// The live segments with more than one unit.
    large: BTreeSet<Place>,
    /// Freed multi-unit ranges, kept for the next segment of the same size. There are at most as many as large
    /// segments.
    runs: VecDeque<Place>,
    /// The number of segments at each depth.
    depths: Box<[u32; DEPTHS]>,
    /// The total number of entries.
    entries: usize,
    /// Whether entries were removed or segments merged since the last compaction walk began.
    thinned: bool,
}

impl IndexWriter {
    /// Creates an empty index. `unit_entries_max` is clamped to between 2 and [`UNIT_ENTRIES_MAX`].
    pub fn new(group: FeatureGroupId, unit_entries_max: usize) -> Self {
        let segments = Segments::new();
        let mut units = Numbers::default();
        let place = Place::new(units.grow(UNITS), 0);
        segments.reserve(place);
        let directory = Arc::new(Directory::new(0, [place].into_iter()));
        let shared = Arc::new(Index { segments, directory: EpochCell::new(directory.clone()) });
        let mut depths = Box::new([0; DEPTHS]);
        depths[0] = 1;
        Self {
            group,
            shared,
            directory,
            heads: vec![Head::default()],
            unit_entries_max: unit_entries_max.clamp(2, UNIT_ENTRIES_MAX),
            units,
            segment_count: 1,
            used_units: 1,
            large: BTreeSet::new(),
            runs: VecDeque::new(),
            depths,
            entries: 0,
            thinned: false,
        }
    }

    /// Sizes the directory of an empty index for `keys` keys that will arrive in hash order, as they do from a
    /// snapshot. While all hashes share a prefix, a split cannot separate them. The segment would double instead of the
    /// directory, and end up with half of all keys. The directory gets room for twice as many keys, so that random
    /// variation does not overfill a segment.
    pub fn expect(&mut self, keys: u64, trash: &mut Trash) {
        assert_eq!((self.entries, self.segment_count), (0, 1), "keys are expected before the first has come");
        let depth = (keys * 2).div_ceil(self.unit_entries_max as u64).max(1).next_power_of_two().ilog2();
        let place = self.place(0);
        self.replace_directory(Directory::new(depth, std::iter::repeat_n(place, 1 << depth)), trash);
    }

    /// The part that readers access.
    pub fn shared(&self) -> &Arc<Index> {
        &self.shared
    }

    /// Memory in bytes, including free and retired segments.
    pub fn bytes(&self) -> usize {
        let units = self.shared.segments.bytes(self.heads.len() as u32);
        let lists = vec_bytes(&self.heads) + self.units.list_bytes() + self.runs.capacity() * size_of::<Place>();
        let large = map_bytes(self.large.len(), size_of::<Place>());
        units + lists + large + size_of_val(&*self.depths) + self.directory.bytes() + ARC_BYTES + size_of::<Index>()
    }

    /// The part of [`Self::bytes`] in free and retired segments.
    pub fn dead_bytes(&self) -> usize {
        (self.heads.len() - self.used_units) * UNIT_BYTES
    }

    /// Finds the entry of a key. `matches` tells whether a candidate row has that key.
    pub fn find(&self, hash: u64, is: impl FnMut(u32) -> bool) -> Option<Found> {
        self.segment(hash).find(hash, is).map(|(slot, row)| Found { slot, row })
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
        trash: &mut Trash,
    ) {
        while self.is_full(self.place(hash)) {
            self.grow(hash, &rehash, generation, trash);
        }
        let place = self.own(hash, generation, shared_before, trash);
        self.shared.segments.at(place).insert(hash, row);
        self.head_mut(place).used += 1;
        self.entries += 1;
    }

    /// Publishes a new row for an existing key. A segment from before generation `shared_before` is shared with a
    /// snapshot, so it is first replaced by a copy of generation `generation`.
    pub fn replace(
        &mut self,
        hash: u64,
        found: Found,
        row: u32,
        generation: u64,
        shared_before: u64,
        trash: &mut Trash,
    ) {
        let place = self.own(hash, generation, shared_before, trash);
        self.shared.segments.at(place).replace(found.slot, row);
    }

    /// Removes entries, which must be sorted by hash, by replacing each affected segment. Entries cannot be removed in
    /// place, because a probe ends at the first empty slot. Snapshots and readers that hold an old segment keep using
    /// it.
    pub fn remove(&mut self, entries: &[(u64, u32)], rehash: impl Rehash, generation: u64, trash: &mut Trash) {
        debug_assert!(entries.is_sorted_by_key(|(hash, _)| *hash));
        let mut rest = entries;
        while let Some(&(hash, _)) = rest.first() {
            let old = self.place(hash);
            let Head { used, depth, .. } = self.head(old);
            let here = rest.partition_point(|(other, _)| *other <= last_hash(hash, depth));
            let mut gone: Vec<u32> = rest[..here].iter().map(|(_, row)| *row).collect();
            gone.sort_unstable();
            let stays = |row: &u32| gone.binary_search(row).is_err();
            let kept: Vec<(u64, u32)> = hashed(self.shared.rows(old).filter(stays), &rehash);
            assert_eq!(kept.len() + gone.len(), used as usize, "every entry that is taken out was there");
            let units_log2 = self.units_log2_for(kept.len(), old);
            let new = self.filled(units_log2, Head { generation, depth, used: 0 }, kept.into_iter());
            self.put(hash, new);
            self.retire(old, trash);
            rest = &rest[here..];
        }
        self.entries -= entries.len();
        self.thinned |= !entries.is_empty();
    }

    /// Frees a segment that no reader can still access.
    pub fn free(&mut self, place: Place) {
        match place.units_log2() {
            0 => self.units.give_back(place.first()),
            _ => self.runs.push_back(place),
        }
        self.trim_runs();
    }

    /// Breaks up free multi-unit ranges until there are no more of them than large segments.
    fn trim_runs(&mut self) {
        while self.runs.len() > self.large.len() {
            // The oldest go first, because they come from segments that have grown since.
            let run = self.runs.pop_front().expect("there are more than none");
            run.units().for_each(|unit| self.units.give_back(unit));
        }
        if self.runs.is_empty() {
            self.runs = VecDeque::new();
        }
    }

    /// For loom models: overwrites all entries of a segment with a row number that no reader may see.
    #[cfg(all(test, loom))]
    pub fn spoil(&self, place: Place, row: u32) {
        (0..self.head(place).used as usize).for_each(|slot| self.shared.segments.at(place).replace(slot, row));
    }

    /// All segments in hash order, each once.
    pub fn places(&self) -> impl Iterator<Item = Place> {
        self.places_and_entries().map(|(place, _)| place)
    }

    /// Like [`Self::addrs`], with each segment's first directory entry.
    fn places_and_entries(&self) -> impl Iterator<Item = (Place, usize)> {
        let mut at = 0;
        std::iter::from_fn(move || {
            let place = Place::of_number(self.directory.places.get(at)?.load(Ordering::Relaxed));
            let first = at;
            at += 1 << (self.directory.depth - self.head(place).depth);
            Some((place, first))
        })
    }

    /// The segments that overlap an inclusive hash range, in hash order, each once.
    pub fn places_between(&self, first: u64, last: u64) -> impl Iterator<Item = Place> {
        let mut next = Some(first).filter(|first| *first <= last);
        std::iter::from_fn(move || {
            let from = next?;
            let place = self.place(from);
            let end = last_hash(from, self.depth(place));
            next = end.checked_add(1).filter(|next| *next <= last);
            Some(place)
        })
    }

    /// Returns the segment of a hash, and the first hash of the next segment, if any.
    pub fn place_from(&self, hash: u64) -> (Place, Option<u64>) {
        let place = self.place(hash);
        (place, last_hash(hash, self.depth(place)).checked_add(1))
    }

    /// The length in bits of the hash prefix that all keys of a segment share.
    pub fn depth(&self, place: Place) -> u32 {
        self.head(place).depth
    }

    /// The rows of all segments.
    pub fn rows(&self) -> impl Iterator<Item = u32> {
        self.places().flat_map(move |place| self.shared.rows(place))
    }

    fn place(&self, hash: u64) -> Place {
        self.directory.place(hash)
    }

    fn segment(&self, hash: u64) -> Segment<'_> {
        self.shared.segments.at(self.place(hash))
    }

    fn head(&self, place: Place) -> Head {
        self.heads[place.first() as usize]
    }

    fn head_mut(&mut self, place: Place) -> &mut Head {
        &mut self.heads[place.first() as usize]
    }

    /// The capacity of a segment with `1 << units_log2` units.
    fn entries_max(&self, units_log2: u32) -> usize {
        self.unit_entries_max << units_log2
    }

    fn is_full(&self, place: Place) -> bool {
        self.head(place).used as usize >= self.entries_max(place.units_log2())
    }

    /// The smallest segment size that holds `entries` entries and one more, but at most the size of `old`. The
    /// remainder of a large segment may fit in a smaller one.
    fn units_log2_for(&self, entries: usize, old: Place) -> u32 {
        let fits = |size: &u32| entries < self.entries_max(*size);
        (0..old.units_log2()).find(fits).unwrap_or(old.units_log2())
    }

    /// Allocates an empty segment.
    fn allocate(&mut self, units_log2: u32, head: Head) -> Place {
        // Almost all segments have one unit.
        let free = match units_log2 {
            0 => self.units.take(),
            _ => self.take_run(units_log2).map(Place::first),
        };
        let first = free.unwrap_or_else(|| self.units.grow_by(1 << units_log2, UNITS).start);
        let place = Place::new(first, units_log2);
        if free.is_none() {
            self.shared.segments.reserve(place);
            self.heads.resize(self.units.end() as usize, Head::default());
        }
        // Always clear the units: even memory that was released may have kept its content.
        place.units().for_each(|unit| self.shared.segments.clear(unit));
        if units_log2 > 0 {
            self.large.insert(place);
            self.keep_large();
        }
        self.depths[head.depth as usize] += 1;
        *self.head_mut(place) = head;
        self.used_units += place.units().len();
        place
    }

    /// Takes the lowest free multi-unit range of this size.
    fn take_run(&mut self, units_log2: u32) -> Option<Place> {
        let fits = self.runs.iter().enumerate().filter(|(_, run)| run.units_log2() == units_log2);
        let (at, _) = fits.min_by_key(|(_, run)| **run)?;
        self.runs.remove(at)
    }

    /// Retires a segment that new readers can no longer reach.
    fn retire(&mut self, place: Place, trash: &mut Trash) {
        self.depths[self.head(place).depth as usize] -= 1;
        self.used_units -= place.units().len();
        if self.large.remove(&place) {
            self.keep_large();
            self.trim_runs();
        }
        trash.push(Dead::Segment(self.group, place));
    }

    /// Compaction does not move large segments, because contiguous units are rarely free. Its boundary must stay above
    /// them.
    fn keep_large(&mut self) {
        self.units.keep_below(self.large.last().map_or(0, |place| place.units().end));
    }

    fn filled(&mut self, units_log2: u32, head: Head, entries: impl Iterator<Item = (u64, u32)>) -> Place {
        let place = self.allocate(units_log2, head);
        for (hash, row) in entries {
            self.shared.segments.at(place).insert(hash, row);
            self.head_mut(place).used += 1;
        }
        place
    }

    /// Returns the segment of a hash, after copying it if a snapshot shares it.
    fn own(&mut self, hash: u64, generation: u64, shared_before: u64, trash: &mut Trash) -> Place {
        let place = self.place(hash);
        let head = self.head(place);
        if head.generation >= shared_before || planted!(ChangeHeldSegment) {
            return place;
        }
        self.copy(hash, generation, trash)
    }

    /// Replaces the segment of a hash by a copy.
    fn copy(&mut self, hash: u64, generation: u64, trash: &mut Trash) -> Place {
        let place = self.place(hash);
        let copy = self.allocate(place.units_log2(), Head { generation, ..self.head(place) });
        let segments = &self.shared.segments;
        segments.at(copy).copy_from(segments.at(place));
        self.put(hash, copy);
        self.retire(place, trash);
        copy
    }

    /// Makes room for `hash` by splitting its segment. If that needs a larger directory, and either the split would not
    /// separate the keys or the directory is at its limit, the segment doubles instead.
    fn grow(&mut self, hash: u64, rehash: &impl Rehash, generation: u64, trash: &mut Trash) {
        let old = self.place(hash);
        let depth = self.head(old).depth;
        let entries: Vec<(u64, u32)> = hashed(self.shared.rows(old), rehash);
        let half = |at: usize| entries.iter().copied().filter(move |(h, _)| prefix(*h, depth + 1) & 1 == at);
        let counts = [0, 1].map(|at| half(at).count());
        let needs_doubling = depth == self.directory.depth;
        let may_double = self.directory.places.len() * 2 <= (self.segment_count + 8) * DIRECTORY_SLACK;
        if needs_doubling && (counts.contains(&0) || !may_double) {
            let head = Head { generation, depth, used: 0 };
            let larger = self.filled(old.units_log2() + 1, head, entries.iter().copied());
            self.put(hash, larger);
        } else {
            if needs_doubling {
                self.double(trash);
            }
            let head = Head { generation, depth: depth + 1, used: 0 };
            let halves = [0, 1].map(|at| self.filled(self.units_log2_for(counts[at], old), head, half(at)));
            let shift = 63 - depth;
            for (at, place) in halves.into_iter().enumerate() {
                self.put(hash & !(1 << shift) | (at as u64) << shift, place);
            }
            self.segment_count += 1;
        }
        self.retire(old, trash);
    }

    /// Points all directory entries for the segment's prefix of `hash` at the segment.
    fn put(&self, hash: u64, place: Place) {
        let depth = self.head(place).depth;
        let width = 1 << (self.directory.depth - depth);
        let first = prefix(hash, depth) * width;
        let entries = &self.directory.places[first..first + width];
        // Release: readers that see the address also see the segment's entries.
        entries.iter().for_each(|entry| entry.store(place.number(), Ordering::Release));
    }

    fn double(&mut self, trash: &mut Trash) {
        let places = self.directory.places.iter().map(|entry| Place::of_number(entry.load(Ordering::Relaxed)));
        self.replace_directory(Directory::new(self.directory.depth + 1, places.flat_map(|place| [place; 2])), trash);
    }

    fn replace_directory(&mut self, new: Directory, trash: &mut Trash) {
        let old = std::mem::replace(&mut self.directory, Arc::new(new));
        self.shared.directory.replace(self.directory.clone(), old.bytes(), trash);
    }

    /// Asserts that every row is found by its hash, and that every unit is live, free or retired exactly once.
    /// `hash_of` returns the hash of a row's key.
    pub fn check(&self, hash_of: impl Fn(u32) -> u64, trash: &Trash) {
        assert_eq!(self.directory.places.len(), 1 << self.directory.depth);
        assert_eq!(self.places().count(), self.segment_count);
        let used = |place: Place| self.head(place).used as usize;
        assert_eq!(self.places().map(used).sum::<usize>(), self.entries);
        for (place, first) in self.places_and_entries() {
            let Head { depth, .. } = self.head(place);
            assert!(depth <= self.directory.depth, "the directory tells the segments apart");
            let alike = 1 << (self.directory.depth - depth);
            assert_eq!(first % alike, 0, "a segment begins where its prefix does");
            assert!(
                (first..first + alike).all(|entry| self.directory.at(entry) == place),
                "all that begins with its prefix leads to a segment"
            );
            assert_eq!(self.shared.rows(place).count(), used(place));
            assert!(used(place) <= self.entries_max(place.units_log2()));
            if let Some(smaller) = place.units_log2().checked_sub(1) {
                assert!(used(place) >= self.entries_max(smaller), "a large segment would not fit half of its units");
            }
            for row in self.shared.rows(place) {
                let hash = hash_of(row);
                assert_eq!(self.place(hash), place, "row {row} lies in the segment of its hash");
                assert!(
                    self.segment(hash).find(hash, |found| found == row).is_some(),
                    "row {row} is found by its hash"
                );
            }
        }
        let waiting = trash.iter().filter_map(|dead| match dead {
            Dead::Segment(group, place) if *group == self.group => Some(*place),
            _ => None,
        });
        assert_eq!(self.places().map(|place| place.units().len()).sum::<usize>(), self.used_units);
        assert_eq!(self.places().filter(|place| place.units_log2() > 0).collect::<BTreeSet<_>>(), self.large);
        assert_eq!(self.heads.len(), self.units.end() as usize);
        assert!(self.runs.len() <= self.large.len() && self.runs.iter().all(|run| run.units_log2() > 0));
        let mut depths = [0; DEPTHS];
        self.places().for_each(|place| depths[self.depth(place) as usize] += 1);
        assert_eq!(*self.depths, depths);
        let taken = self.places().chain(waiting).chain(self.runs.iter().copied());
        self.units.check("unit of the index", taken.flat_map(Place::units).collect());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::index::index_hash;
    use crate::memory::epochs::Epochs;

    pub(super) const GROUP: FeatureGroupId = FeatureGroupId(1);

    /// Frees the retired segments that no reader holds.
    pub(super) fn collect(index: &mut IndexWriter, trash: &mut Trash) {
        trash.collect(|dead| {
            if let Dead::Segment(group, place) = dead {
                assert_eq!(group, GROUP);
                index.free(place);
            }
        });
    }

    pub(super) fn fill(rows: u32, hash_of: impl Fn(u32) -> u64 + Copy) -> IndexWriter {
        let (epochs, mut trash) = Epochs::new();
        let mut index = IndexWriter::new(GROUP, UNIT_ENTRIES_MAX);
        for row in 0..rows {
            index.insert(hash_of(row), row, hash_of, 0, 0, &mut trash);
            collect(&mut index, &mut trash);
        }
        index.check(hash_of, &trash);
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
        assert!(index.places().all(|place| place.units_log2() == 0));
        assert!(index.bytes() < 60_000 * 13, "{} bytes", index.bytes());
        assert!(index.units.free() <= 1, "what a split takes out of use the next one takes");
    }

    #[test]
    fn equal_hashes_and_common_prefixes_grow_one_segment_and_no_directory() {
        let index = fill(3_000, |_| 0xdead_beef_dead_beef);
        assert_eq!((index.directory.places.len(), index.segment_count), (1, 1));
        let index = fill(3_000, |row| (0xabcd << 48) | u64::from(row) << 7);
        assert!(index.directory.places.len() <= 128, "{}", index.directory.places.len());
    }

    #[test]
    fn keys_that_come_in_the_order_of_their_hashes_are_spread_as_others_if_they_are_expected() {
        // The second count would almost fill a directory of half the size, and overfill some of its segments by chance.
        for rows in [60_000_u32, 73_700] {
            let mut hashes: Vec<u64> = (0..rows).map(|row| index_hash(7, &row.to_le_bytes())).collect();
            hashes.sort_unstable();
            let hash_of = |row: u32| hashes[row as usize];
            let (_epochs, mut trash) = Epochs::new();
            let mut index = IndexWriter::new(GROUP, UNIT_ENTRIES_MAX);
            index.expect(rows.into(), &mut trash);
            for row in 0..rows {
                index.insert(hash_of(row), row, hash_of, 0, 0, &mut trash);
                collect(&mut index, &mut trash);
            }
            index.check(hash_of, &trash);
            assert!(index.large.is_empty(), "{rows} rows: {:?}", index.large);
            let others = fill(rows, |row| index_hash(7, &row.to_le_bytes())).used_units;
            assert!(index.used_units <= others + others / 8, "{rows} rows: {} units, {others}", index.used_units);
        }
    }

    #[test]
    fn a_large_segment_that_snapshots_share_again_and_again_takes_no_more_than_two_places() {
        let same = |_| 0xdead_beef_dead_beef_u64;
        let (_epochs, mut trash) = Epochs::new();
        let mut index = fill(3_000, same);
        let large = *index.large.last().expect("all have one hash");
        let mut ends = Vec::new();
        for generation in 1..6 {
            let found = index.find(same(0), |row| row == 7).expect("it was put there");
            index.replace(same(0), found, 7, generation, generation, &mut trash);
            collect(&mut index, &mut trash);
            index.check(same, &trash);
            ends.push(index.units.end());
        }
        assert!(ends.iter().all(|end| *end == ends[0]), "{ends:?}");
        assert_eq!(index.large.last().unwrap().units_log2(), large.units_log2());
        // Free multi-unit ranges are dropped when no large segment is left.
        let gone: Vec<(u64, u32)> = (0..3_000).map(|row| (same(row), row)).collect();
        index.remove(&gone, same, 9, &mut trash);
        collect(&mut index, &mut trash);
        index.check(same, &trash);
        assert!(index.runs.is_empty() && index.large.is_empty());
    }

    #[test]
    fn what_is_taken_out_is_gone_and_everything_else_is_found_by_those_who_come_and_those_who_hold_the_old() {
        let hash_of = |row: u32| index_hash(7, &row.to_le_bytes());
        let same = |_| 0xdead_beef_dead_beef_u64;
        let hashes: [&dyn Fn(u32) -> u64; 2] = [&hash_of, &same];
        for (hash_of, rows) in hashes.into_iter().zip([20_000, 3_000]) {
            let (epochs, mut trash) = Epochs::new();
            let mut index = fill(rows, hash_of);
            let live_bytes = |index: &IndexWriter| index.bytes() - index.dead_bytes();
            let before = live_bytes(&index);
            let reader = epochs.pin(0);
            let old: Vec<_> = index.places().collect();
            let mut gone: Vec<(u64, u32)> =
                (0..rows).filter(|row| row % 3 > 0).map(|row| (hash_of(row), row)).collect();
            gone.sort_unstable();
            index.remove(&gone, hash_of, 4, &mut trash);
            collect(&mut index, &mut trash);
            index.check(hash_of, &trash);
            for row in 0..rows {
                let found = index.find(hash_of(row), |found| found == row);
                assert_eq!(found.map(|found| found.row), (row % 3 == 0).then_some(row));
            }
            assert_eq!(old.iter().map(|place| index.shared.rows(*place).count()).sum::<usize>(), rows as usize);
            assert!(index.places().all(|place| index.head(place).generation == 4));
            let units = |places: &[Place]| places.iter().map(|place| place.units().len()).sum::<usize>();
            let now: Vec<_> = index.places().collect();
            assert!(units(&now) <= units(&old) && (units(&now) < units(&old) || units(&old) == old.len()));
            assert!(index.dead_bytes() >= units(&old) * UNIT_BYTES && live_bytes(&index) <= before + (64 << 10));
            drop(reader);
            collect(&mut index, &mut trash);
            let all = index.heads.len();
            gone.iter().for_each(|&(hash, row)| index.insert(hash, row, hash_of, 4, 0, &mut trash));
            // One-unit segments reuse the free units. Larger ones double twice.
            let grown = index.heads.len() - all;
            assert!(grown <= if units(&old) == old.len() { 0 } else { 2 * units(&old) }, "{grown} units");
            index.check(hash_of, &trash);
        }
    }

    #[test]
    fn a_range_of_hashes_has_the_segments_that_it_touches_each_once() {
        let index = fill(20_000, |row| index_hash(7, &row.to_le_bytes()));
        let all: Vec<_> = index.places().collect();
        assert!(index.places_between(0, u64::MAX).eq(all.iter().copied()));
        let (low, high) = (u64::MAX / 3, u64::MAX / 3 * 2);
        let some: Vec<_> = index.places_between(low, high).collect();
        assert_eq!((some[0], some[some.len() - 1]), (index.place(low), index.place(high)));
        assert!(some.len() > 3 && some.len() < all.len());
        assert_eq!(index.places_between(high, low).count(), 0);
    }

    #[test]
    fn a_walk_from_segment_to_segment_sees_each_row_once_for_the_writer_and_for_readers() {
        for rows in [10, 20_000] {
            let index = fill(rows, |row| index_hash(7, &row.to_le_bytes()));
            let (epochs, _trash) = Epochs::new();
            let guard = epochs.pin(0);
            let view = index.shared().view(&guard);
            let (mut of_writer, mut of_reader, mut from) = (Vec::new(), Vec::new(), Some(0));
            while let Some(hash) = from {
                let (place, next) = index.place_from(hash);
                let (segment, end) = view.segment_with_end(hash);
                assert_eq!(end.checked_add(1), next);
                of_writer.extend(index.shared().entries(place).map(|(_, row)| row));
                of_reader.extend(segment.rows());
                from = next;
            }
            assert_eq!(of_writer, of_reader);
            of_writer.sort_unstable();
            assert!(of_writer.into_iter().eq(0..rows));
        }
    }

    #[test]
    fn a_segment_of_a_snapshot_is_copied_before_it_changes_and_is_used_again_after_it() {
        let (_epochs, mut trash) = Epochs::new();
        let mut index = fill(10, u64::from);
        let old: Vec<_> = index.places().collect();
        let found = index.find(3, |row| row == 3).unwrap();
        index.replace(3, found, 77, 1, 1, &mut trash);
        assert!(index.find(3, |row| row == 77).is_some());
        let rows = |index: &IndexWriter| index.shared.rows(old[0]).collect::<Vec<_>>();
        assert!(rows(&index).contains(&3) && !rows(&index).contains(&77));
        let (before, now) = (index.heads.len(), index.find(4, |row| row == 4).unwrap());
        index.replace(4, now, 78, 1, 1, &mut trash);
        assert_eq!(index.heads.len(), before, "the second change finds its own copy");
        index.check(|row| if row > 70 { u64::from(row) - 74 } else { u64::from(row) }, &trash);
        collect(&mut index, &mut trash);
        let found = index.find(5, |row| row == 5).unwrap();
        index.replace(5, found, 79, 2, 2, &mut trash);
        assert_eq!(index.heads.len(), before, "the copy for the next snapshot lies where the first segment lay");
        assert!(!rows(&index).contains(&3) && rows(&index).contains(&79));
        index.check(|row| if row > 70 { u64::from(row) - 74 } else { u64::from(row) }, &trash);
    }
}
