//! Index segments: open-addressing tables of cache lines with twelve slots each, stored in one slab.
//!
//! A probe touches one line, or usually two if the first is full. All but the smallest slabs use huge pages, so that
//! probes also avoid TLB misses. A segment holds only slots; the writer keeps its metadata separately.
//!
//! Each slot has a row number and a fingerprint of the key's hash, so that a probe rarely reads the row of another key.
//! The fingerprint has two parts: a one-byte tag, as in a Swiss table, and two more bits, called the mark.
//!
//! ```text
//! line    0  twelve one-byte tags: 0 empty, else the top bit and 7 bits of hash
//!        12  twelve marks of two bits: further bits of hash
//!        15  a zero
//!        16  twelve u32 row numbers
//! ```

use crate::memory::prefetch::prefetch;
use crate::memory::segment_addr::SegmentAddr;
use crate::memory::slab::{Growth, Slab};
use crate::memory::sync::{AtomicU64, Ordering};
use crate::memory::tags::{ALL_SLOTS, LINE_SLOTS, TAG_WORDS, has_mark, matching, tag, used, with_entry};

const LINE_WORDS: usize = 8;
/// Cache lines per allocation unit. Rebuilding a unit in a split pauses the writer for tens of microseconds. Loom
/// models use one line, because their cost grows with every atomic.
const UNIT_LINES: usize = if cfg!(loom) { 1 } else { 64 };
/// The size of a unit: one 4 KiB page.
pub(super) const UNIT_BYTES: usize = UNIT_LINES * LINE_WORDS * 8;
/// The maximum number of entries in a one-unit segment. At 75% occupancy every probe ends at an empty slot, and few
/// overflow their first line: 3.4% of the random keys in a full segment, and 18% of the last tenth inserted. At 87.5%,
/// which would save an eighth of the memory on average, the figures are 8% and 42%. The limit for loom is low enough
/// that models reach it.
pub(crate) const UNIT_ENTRIES_MAX: usize = if cfg!(loom) { 7 } else { UNIT_LINES * LINE_SLOTS / 4 * 3 };

/// The slab starts with one unit and doubles, so a small index takes little memory. Allocations of 2 MiB or more use
/// huge pages. An index that needs such an allocation already has 2 MiB, for about 200,000 rows, so a partly used huge
/// page adds comparatively little.
const GROWTH: Growth = Growth { first_slots_log2: 0, huge_bytes_min: 2 << 20 };

type Line = [AtomicU64; LINE_WORDS];

/// The memory of all segments of an index.
pub(crate) struct Segments {
    units: Slab,
}

impl Segments {
    /// Allocates no memory yet.
    pub fn new() -> Self {
        Self { units: Slab::growing(UNIT_BYTES, GROWTH) }
    }

    /// Allocates the memory of a segment. New memory is zero, which means empty. Only the writer may call this.
    pub fn reserve(&self, addr: SegmentAddr) {
        self.units.reserve(addr.units().end - 1);
    }

    /// The memory used once the first `units` units have been written, in bytes.
    pub fn bytes(&self, units: u32) -> usize {
        self.units.bytes(units)
    }

    /// Zeroes a unit that no reader can still access. Only the writer may call this.
    pub fn clear(&self, unit: u32) {
        self.units.words_of(unit).iter().for_each(|word| word.store(0, Ordering::Relaxed));
    }

    /// Releases the memory of the highest units, which no reader may still access. They must be reserved and cleared
    /// before their next use. Only the writer may call this.
    pub fn release(&self, units: std::ops::Range<u32>) {
        self.units.release(units);
    }

    /// Prefetches the slab's base pointers.
    #[inline]
    pub fn prefetch(&self) {
        self.units.prefetch_bases();
    }

    #[inline]
    pub fn at(&self, addr: SegmentAddr) -> Segment<'_> {
        Segment { units: &self.units, addr }
    }
}

/// One hash table of the index. A slot is filled once and never emptied, but its row number can change. To remove
/// entries, the writer replaces the whole segment.
#[derive(Clone, Copy)]
pub(crate) struct Segment<'a> {
    units: &'a Slab,
    addr: SegmentAddr,
}

impl<'a> Segment<'a> {
    fn lines(self) -> usize {
        UNIT_LINES << self.addr.units_log2()
    }

    #[inline(always)]
    fn line(self, at: usize) -> &'a Line {
        let unit = self.units.words_of(self.addr.first() + (at / UNIT_LINES) as u32);
        let (lines, _) = unit.as_chunks();
        &lines[at % UNIT_LINES]
    }

    #[inline]
    fn home(self, hash: u64) -> usize {
        (hash >> 7) as usize & (self.lines() - 1)
    }

    /// Prefetches the first line of a hash.
    #[inline]
    pub fn prefetch(self, hash: u64) {
        self.first_line(hash).prefetch();
    }

    /// The line at which a probe for this hash starts.
    #[inline]
    pub fn first_line(self, hash: u64) -> ProbeLine<'a> {
        ProbeLine { line: self.line(self.home(hash)) }
    }

    /// The line at which a probe continues if the first one is full.
    #[inline]
    pub fn second_line(self, hash: u64) -> ProbeLine<'a> {
        ProbeLine { line: self.line((self.home(hash) + 1) & (self.lines() - 1)) }
    }

    /// Returns the slot and row of the first entry for this hash whose row `matches` accepts.
    #[inline]
    pub fn find(self, hash: u64, mut matches: impl FnMut(u32) -> bool) -> Option<(usize, u32)> {
        let mut at = self.home(hash);
        loop {
            let line = self.line(at);
            // Acquire: a slot's tag is stored after its row number.
            let tags = [line[0].load(Ordering::Acquire), line[1].load(Ordering::Acquire)];
            for slot in slots_of(tags, hash) {
                // Acquire: the row number is stored after the row itself.
                let row = row_of(line, slot, Ordering::Acquire);
                if matches(row) {
                    return Some((at * LINE_SLOTS + slot, row));
                }
            }
            if used(tags) != ALL_SLOTS {
                return None;
            }
            at = (at + 1) & (self.lines() - 1);
        }
    }

    /// Inserts an entry for a new key. Only the writer may call this, and the segment must have room.
    pub fn insert(self, hash: u64, row: u32) {
        let mut at = self.home(hash);
        loop {
            let line = self.line(at);
            let tags = [0, 1].map(|word: usize| line[word].load(Ordering::Relaxed));
            let slot = used(tags).trailing_ones() as usize;
            if slot < LINE_SLOTS {
                put_row(line, slot, row);
                // All marks are in the second word, which is stored first and loaded last. A reader that sees a tag
                // therefore sees its mark.
                let tags = with_entry(tags, slot, hash);
                line[1].store(tags[1], Ordering::Release);
                if slot < 8 {
                    line[0].store(tags[0], Ordering::Release);
                }
                return;
            }
            at = (at + 1) & (self.lines() - 1);
        }
    }

    /// Publishes a new row number in a slot. Only the writer may call this, after it has written the row.
    pub fn replace(self, slot: usize, row: u32) {
        put_row(self.line(slot / LINE_SLOTS), slot % LINE_SLOTS, row);
    }

    /// Copies another segment of the same size into this empty one, keeping each entry's slot. Only the writer may call
    /// this.
    pub fn copy_from(self, other: Segment<'_>) {
        for at in 0..self.lines() {
            for (to, from) in self.line(at).iter().zip(other.line(at)) {
                to.store(from.load(Ordering::Relaxed), Ordering::Relaxed);
            }
        }
    }

    /// All rows, in no particular order.
    pub fn rows(self) -> impl Iterator<Item = u32> + use<'a> {
        self.entries().map(|(_, row)| row)
    }

    /// Like [`Self::rows`], with each row's slot.
    pub fn entries(self) -> impl Iterator<Item = (usize, u32)> + use<'a> {
        (0..self.lines()).flat_map(move |at| {
            let line = self.line(at);
            let used = used([0, 1].map(|word: usize| line[word].load(Ordering::Acquire)));
            let slots = (0..LINE_SLOTS).filter(move |slot| used >> slot & 1 == 1);
            slots.map(move |slot| (at * LINE_SLOTS + slot, row_of(line, slot, Ordering::Acquire)))
        })
    }
}

/// A line that has been located, so that it can be prefetched now and searched later.
#[derive(Clone, Copy)]
pub(crate) struct ProbeLine<'a> {
    line: &'a Line,
}

/// The result of searching one line for a hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LineMatch {
    /// The row of the first entry with a matching tag and mark, and whether the line has further matches.
    Row(u32, bool),
    /// The segment has no entry for the hash.
    Nothing,
    /// The line has no match but is full, so a later line may have one.
    Overflow,
}

impl<'a> ProbeLine<'a> {
    #[inline]
    pub fn prefetch(self) {
        prefetch(self.line);
    }

    #[inline]
    fn tags(self) -> [u64; TAG_WORDS] {
        // Acquire: a slot's tag is stored after its row number.
        [self.line[0].load(Ordering::Acquire), self.line[1].load(Ordering::Acquire)]
    }

    /// Searches this line only.
    #[inline]
    pub fn first(self, hash: u64) -> LineMatch {
        let tags = self.tags();
        let mut slots = slots_of(tags, hash);
        match slots.next() {
            // Acquire: the row number is stored after the row itself.
            Some(slot) => LineMatch::Row(row_of(self.line, slot, Ordering::Acquire), slots.next().is_some()),
            None if used(tags) != ALL_SLOTS => LineMatch::Nothing,
            None => LineMatch::Overflow,
        }
    }

    #[cfg(test)]
    fn is_full(self) -> bool {
        used(self.tags()) == ALL_SLOTS
    }

    /// The rows of all entries in this line whose tag and mark match the hash.
    pub fn candidates(self, hash: u64) -> impl Iterator<Item = u32> + use<'a> {
        slots_of(self.tags(), hash).map(move |slot| row_of(self.line, slot, Ordering::Acquire))
    }
}

/// The slots of a line whose tag and mark match the hash.
#[inline]
fn slots_of(tags: [u64; TAG_WORDS], hash: u64) -> impl Iterator<Item = usize> {
    let mut matches = matching(tags, tag(hash));
    std::iter::from_fn(move || {
        while matches != 0 {
            let slot = matches.trailing_zeros() as usize;
            matches &= matches - 1;
            if has_mark(tags, slot, hash) {
                return Some(slot);
            }
        }
        None
    })
}

#[inline]
fn row_of(line: &Line, slot: usize, ordering: Ordering) -> u32 {
    (line[TAG_WORDS + slot / 2].load(ordering) >> (slot % 2 * 32)) as u32
}

/// Two row numbers share a word. There is only one writer, so the other half cannot change concurrently, and its
/// readers see the same value before and after.
fn put_row(line: &Line, slot: usize, row: u32) {
    let (word, shift) = (&line[TAG_WORDS + slot / 2], slot % 2 * 32);
    let other = word.load(Ordering::Relaxed) & !(0xffff_ffff << shift);
    word.store(other | u64::from(row) << shift, Ordering::Release);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_hashes_and_equal_tags_are_told_apart_by_the_caller() {
        for units_log2 in [0, 2] {
            let segments = Segments::new();
            let addrs = [3, 9].map(|first| SegmentAddr::new(first, units_log2));
            addrs.iter().for_each(|addr| segments.reserve(*addr));
            let segment = segments.at(addrs[0]);
            for row in 0..100 {
                segment.insert(42, row);
                segment.insert(u64::from(row) << 7 | 42, 1_000 + row);
            }
            for row in 0..100 {
                assert_eq!(segment.find(42, |found| found == row).unwrap().1, row);
                let other = segment.find(u64::from(row) << 7 | 42, |found| found == 1_000 + row).unwrap();
                segment.replace(other.0, 2_000 + row);
            }
            assert_eq!(segment.find(42, |_| false), None);
            assert_eq!(segment.find(43, |_| true), None);
            let copy = segments.at(addrs[1]);
            assert_eq!(copy.rows().count(), 0);
            copy.copy_from(segment);
            let mut rows: Vec<_> = copy.rows().collect();
            rows.sort_unstable();
            assert_eq!(rows, (0..100).chain(2_000..2_100).collect::<Vec<_>>());
            addrs[0].units().for_each(|unit| segments.clear(unit));
            assert_eq!((segment.rows().count(), copy.rows().count()), (0, 200));
        }
    }

    #[test]
    fn entries_with_the_same_tag_and_another_mark_are_skipped() {
        let segments = Segments::new();
        let addr = SegmentAddr::new(0, 0);
        segments.reserve(addr);
        let segment = segments.at(addr);
        // All entries have the same line and tag, and cycle through the marks.
        let hash = |entry: u32| u64::from(entry % 4) << 37 | 42;
        (0..8).for_each(|entry| segment.insert(hash(entry), entry));
        for entry in 0..4 {
            let mut seen = Vec::new();
            assert_eq!(
                segment.find(hash(entry), |row| {
                    seen.push(row);
                    false
                }),
                None
            );
            assert_eq!(seen, [entry, entry + 4]);
            let line = segment.first_line(hash(entry));
            line.prefetch();
            assert_eq!(line.first(hash(entry)), LineMatch::Row(entry, true));
            assert_eq!(line.candidates(hash(entry)).collect::<Vec<_>>(), seen);
        }
        assert_eq!(segment.first_line(43).first(43), LineMatch::Nothing);
        // Entries with another tag fill the line after four more, so the last one overflows.
        (8..13).for_each(|entry| segment.insert(43, entry));
        assert_eq!(segment.first_line(43).first(43), LineMatch::Row(8, true));
        assert_eq!(segment.first_line(44).first(44), LineMatch::Overflow);
        assert_eq!(segment.find(43, |row| row == 12).map(|(slot, _)| slot / LINE_SLOTS), Some(1));
        assert_eq!(segment.second_line(43).first(43), LineMatch::Row(12, false));
    }

    /// Fills segments with `entries` random keys each. Returns the share of keys that overflowed their first line, in
    /// thousandths: among all keys, and among the last tenth inserted.
    fn overflow_rates(entries: u32) -> (u32, u32) {
        let (segments, addr, mut counts) = (Segments::new(), SegmentAddr::new(0, 0), [0; 2]);
        segments.reserve(addr);
        let segment = segments.at(addr);
        const SEGMENTS: u32 = 200;
        for of in 0..SEGMENTS {
            segments.clear(0);
            for row in 0..entries {
                let hash = crate::index::index_hash(of.into(), &row.to_le_bytes());
                let overflows = segment.first_line(hash).is_full();
                segment.insert(hash, row);
                counts[0] += u32::from(overflows);
                counts[1] += u32::from(overflows && row >= entries - entries / 10);
            }
        }
        (counts[0] * 1_000 / (entries * SEGMENTS), counts[1] * 1_000 / (entries / 10 * SEGMENTS))
    }

    #[test]
    fn overflow_rates_match_the_documented_figures() {
        let (all, last) = overflow_rates(UNIT_ENTRIES_MAX as u32);
        assert!((30..39).contains(&all) && (160..200).contains(&last), "three quarters: {all}, {last}");
        let (all, last) = overflow_rates((UNIT_LINES * LINE_SLOTS / 8 * 7) as u32);
        assert!((75..92).contains(&all) && (390..450).contains(&last), "seven eighths: {all}, {last}");
    }

    #[test]
    fn index_lines_are_aligned_to_cache_lines() {
        let segments = Segments::new();
        segments.reserve(SegmentAddr::new(700, 0));
        for unit in [0, 1, 2, 700] {
            let at = std::ptr::from_ref(segments.at(SegmentAddr::new(unit, 0)).line(0)).addr();
            assert!(at.is_multiple_of(64), "unit {unit} begins at {at:x}");
        }
    }
}
