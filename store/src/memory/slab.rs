//! An array of fixed-width slots that grows by segments: usually 64 slots, then 128, 256 and so on. Slots never move,
//! so a reader needs only a slot number. Up to half of the capacity is unused address space, which takes no physical
//! memory until it is written ([`Words`]).
//!
//! The words are relaxed atomics. The writer fills a slot and then publishes its number with a release store in the
//! index. A reader that loads the number with acquire sees the whole slot. A slot is rewritten only after the epochs
//! have shown that no reader can access it.

use std::sync::OnceLock;
use std::sync::atomic::AtomicPtr;

use super::copy;
use super::page_size::HUGE_PAGE_BYTES;
use super::prefetch::{prefetch, prefetch_all};
use super::sync::{AtomicU64, Ordering};
use super::words::Words;

/// Enough for 64 x (2^27 - 1) slots, which is more than a u32 can address.
const SEGMENTS: usize = 27;
const WORD: usize = 8;

/// The allocation policy of a slab.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Growth {
    /// The base 2 logarithm of the number of slots in the first segment.
    pub first_slots_log2: u32,
    /// Segments of at least this size use huge pages, if the system grants them.
    pub huge_bytes_min: usize,
}

impl Growth {
    /// The policy for column groups and arena values. The unused part of the last huge page is at most an eighth of the
    /// smallest such segment. Loom models start smaller, because their cost grows with every atomic.
    pub const OF_VALUES: Self =
        Self { first_slots_log2: if cfg!(loom) { 1 } else { 6 }, huge_bytes_min: 8 * HUGE_PAGE_BYTES };
}

/// Fixed-width slots, numbered by a u32, zero until they are written.
#[repr(C)] // what readers need comes first
pub(crate) struct Slab {
    words: usize,
    growth: Growth,
    /// The address of each segment's first word, or null before it is allocated. Readers need nothing else. These are
    /// std atomics even under loom, so that the models must rely on the ordering that publishing a slot number
    /// provides.
    bases: [AtomicPtr<AtomicU64>; SEGMENTS],
    /// Owns the memory. Boxed, because a partition has many slabs and most have few segments.
    segments: [OnceLock<Box<Words>>; SEGMENTS],
}

impl Slab {
    /// Creates an empty slab with slots of `bytes` bytes, a multiple of 8.
    pub fn new(bytes: usize) -> Self {
        Self::growing(bytes, Growth::OF_VALUES)
    }

    /// Like [`Self::new`], with another allocation policy.
    pub fn growing(bytes: usize, growth: Growth) -> Self {
        assert!(bytes > 0 && bytes.is_multiple_of(WORD), "a slot of {bytes} bytes is not whole words");
        Self {
            words: bytes / WORD,
            growth,
            bases: [const { AtomicPtr::new(std::ptr::null_mut()) }; SEGMENTS],
            segments: [const { OnceLock::new() }; SEGMENTS],
        }
    }

    /// The size of a slot in bytes.
    pub fn stride(&self) -> usize {
        self.words * WORD
    }

    /// Allocates all slots up to and including `slot`. It must be called before the first write to a slot.
    pub fn reserve(&self, slot: u32) {
        let (segment, offset) = self.growth.locate(slot);
        if let Some(words) = self.segments[segment].get() {
            words.mark_written((offset + 1) * self.words);
        }
        for at in (0..=segment).rev() {
            if self.segments[at].get().is_some() {
                break;
            }
            let slots = 1 << (self.growth.first_slots_log2 as usize + at);
            let words = || Box::new(Words::zeroed(slots * self.words, self.growth.huge_bytes_min));
            let words = self.segments[at].get_or_init(words);
            // Release: readers that see the pointer also see the zeroed words.
            self.bases[at].store(words.as_ptr().cast_mut(), Ordering::Release);
        }
    }

    /// The memory used once the first `slots` slots have been written, in bytes.
    pub fn bytes(&self, slots: u32) -> usize {
        let mut bytes = 0;
        for (at, words) in self.segments.iter().enumerate() {
            let Some(words) = words.get() else { break };
            let before = self.growth.slots_before(at);
            bytes += size_of::<Words>() + words.bytes(u64::from(slots).saturating_sub(before) as usize * self.words);
        }
        bytes
    }

    /// Releases the memory of `slots`, which must be the highest ones written. No reader may access them, and they must
    /// be reserved again before their next write. A page shared with a lower slot is kept.
    pub fn release(&self, slots: std::ops::Range<u32>) {
        if slots.is_empty() {
            return;
        }
        let (first, last) = (self.growth.locate(slots.start).0, self.growth.locate(slots.end - 1).0);
        for at in first..=last {
            let Some(words) = self.segments[at].get() else {
                break;
            };
            let before = self.growth.slots_before(at);
            words.release(u64::from(slots.start).saturating_sub(before) as usize * self.words);
        }
    }

    /// Writes the start of a slot. The rest of the last word written becomes zero, and later words are unchanged.
    pub fn write(&self, slot: u32, bytes: &[u8]) {
        let words = self.words_of(slot);
        assert!(bytes.len() <= words.len() * WORD, "{} bytes into a slot of {}", bytes.len(), words.len() * WORD);
        let (whole, rest) = bytes.as_chunks::<WORD>();
        for (word, chunk) in words.iter().zip(whole) {
            word.store(u64::from_le_bytes(*chunk), Ordering::Relaxed);
        }
        if !rest.is_empty() {
            let mut last = [0; WORD];
            last[..rest.len()].copy_from_slice(rest);
            words[whole.len()].store(u64::from_le_bytes(last), Ordering::Relaxed);
        }
    }

    /// Copies the first `out.len()` bytes of a slot.
    #[inline]
    pub fn read(&self, slot: u32, out: &mut [u8]) {
        self.slot(slot).copy(0, out);
    }

    /// Whether a slot begins with these bytes.
    pub fn equals(&self, slot: u32, bytes: &[u8]) -> bool {
        bytes.len() <= self.stride() && self.slot(slot).equals(0, bytes)
    }

    /// Prefetches a byte range of a slot, up to [`PREFETCH_BYTES_MAX`].
    #[inline]
    pub fn prefetch(&self, slot: u32, offset: usize, bytes: usize) {
        let bytes = bytes.clamp(1, PREFETCH_BYTES_MAX);
        let last = ((offset + bytes).div_ceil(WORD) - 1).min(self.words - 1);
        self.slot(slot).prefetch(offset / WORD, last);
    }

    /// Prefetches the base pointers for about the first million slots.
    #[inline]
    pub fn prefetch_bases(&self) {
        prefetch(&self.words);
        prefetch(&self.bases[5]);
        prefetch(&self.bases[13]);
    }

    #[inline]
    pub fn slot(&self, slot: u32) -> Slot<'_> {
        Slot { words: self.words_of(slot) }
    }

    /// The words of a slot. The caller chooses the memory ordering of its loads and stores.
    #[inline]
    pub fn words_of(&self, slot: u32) -> &[AtomicU64] {
        let (segment, offset) = self.growth.locate(slot);
        // Acquire pairs with the release in `reserve`.
        let first = self.bases[segment].load(Ordering::Acquire);
        assert!(!first.is_null(), "a slot is reserved before its number is given away");
        // SAFETY: an allocated segment contains all slots that `locate` maps to it, each of `self.words` words, and
        // lives as long as `self`. The words are accessed only through shared references.
        unsafe { std::slice::from_raw_parts(first.add(offset * self.words), self.words) }
    }
}

/// A read-only view of one slot. Offsets are in bytes and need not be aligned. Access beyond the end panics.
#[derive(Clone, Copy)]
pub(crate) struct Slot<'a> {
    words: &'a [AtomicU64],
}

impl<'a> Slot<'a> {
    pub const EMPTY: Self = Self { words: &[] };

    pub(super) fn of(words: &'a [AtomicU64]) -> Self {
        Self { words }
    }

    #[inline]
    pub(super) fn words(self) -> &'a [AtomicU64] {
        self.words
    }

    #[inline]
    pub fn word(self, at: usize) -> u64 {
        self.words[at].load(Ordering::Relaxed)
    }

    /// Prefetches the words from `first` to `last`, inclusive.
    #[inline]
    pub fn prefetch(self, first: usize, last: usize) {
        prefetch_all(&self.words[first..=last]);
    }

    /// Copies `out.len()` bytes, starting at `offset`.
    #[inline]
    pub fn copy(self, offset: usize, out: &mut [u8]) {
        copy::copy(self.words, offset, out);
    }

    /// Like [`Self::copy`], with one atomic load per word.
    pub(super) fn copy_by_words(self, offset: usize, out: &mut [u8]) {
        let (mut at, shift) = (offset / WORD, (offset % WORD) as u32 * 8);
        let (whole, rest) = out.as_chunks_mut::<WORD>();
        for chunk in whole {
            *chunk = self.word_from(at, shift, WORD).to_le_bytes();
            at += 1;
        }
        if !rest.is_empty() {
            copy_partial_word(rest, self.word_from(at, shift, rest.len()));
        }
    }

    /// Loads `count` bytes, starting `shift` bits into word `at`. The higher bytes of the result are unspecified.
    #[inline]
    fn word_from(self, at: usize, shift: u32, count: usize) -> u64 {
        let low = self.word(at) >> shift;
        // The next word is read only if the bytes extend into it. It is shifted twice, because a single shift by 64
        // would overflow.
        if count * 8 > 64 - shift as usize { low | self.word(at + 1) << 1 << (63 - shift) } else { low }
    }

    /// Whether the slot contains these bytes at `offset`.
    #[inline(always)]
    pub fn equals(self, offset: usize, bytes: &[u8]) -> bool {
        if let (Some(first), Some(last), ..=16) = (bytes.first_chunk(), bytes.last_chunk(), bytes.len()) {
            // Most keys have 8 to 16 bytes, which two overlapping words cover.
            let end = offset + bytes.len() - WORD;
            return copy::load_u64(self.words, offset) == u64::from_le_bytes(*first)
                && copy::load_u64(self.words, end) == u64::from_le_bytes(*last);
        }
        self.equals_by_words(offset, bytes)
    }

    /// Like [`Self::equals`], with one atomic load per word.
    fn equals_by_words(self, offset: usize, bytes: &[u8]) -> bool {
        let (at, shift) = (offset / WORD, (offset % WORD) as u32 * 8);
        let (whole, rest) = bytes.as_chunks::<WORD>();
        let mask = (1 << (rest.len() * 8)) - 1;
        let is_word =
            |(word, chunk): (usize, &[u8; WORD])| self.word_from(at + word, shift, WORD) == u64::from_le_bytes(*chunk);
        whole.iter().enumerate().all(is_word)
            && (rest.is_empty()
                || self.word_from(at + whole.len(), shift, rest.len()) & mask == load_partial_word(rest))
    }

    /// Loads eight bytes, starting at `offset`.
    pub(super) fn load_u64_by_words(self, offset: usize) -> u64 {
        self.word_from(offset / WORD, (offset % WORD) as u32 * 8, WORD)
    }
}

/// Copies the first `out.len()` bytes of a word, fewer than eight. A call to `memcpy` would cost more than the copy.
#[inline]
pub(crate) fn copy_partial_word(out: &mut [u8], word: u64) {
    let count = out.len();
    // Four to seven bytes are two overlapping 4-byte stores.
    if let Some(first) = out.first_chunk_mut() {
        *first = (word as u32).to_le_bytes();
        *out.last_chunk_mut().expect("as long as the first") = ((word >> ((count - 4) * 8)) as u32).to_le_bytes();
    } else if count > 0 {
        // One to three bytes are the first, middle and last byte, which may coincide.
        for at in [0, count / 2, count - 1] {
            out[at] = (word >> (at * 8)) as u8;
        }
    }
}

/// Zero-extends fewer than eight bytes to a little-endian word.
#[inline]
fn load_partial_word(bytes: &[u8]) -> u64 {
    let four = |bytes: &[u8; 4]| u64::from(u32::from_le_bytes(*bytes));
    match (bytes.first_chunk(), bytes.last_chunk()) {
        (Some(first), Some(last)) => four(first) | four(last) << ((bytes.len() - 4) * 8),
        _ => bytes.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte)),
    }
}

/// Four cache lines. After those, the hardware prefetcher recognizes the pattern.
const PREFETCH_BYTES_MAX: usize = 256;

impl Growth {
    /// The number of slots in all earlier segments.
    fn slots_before(self, segment: usize) -> u64 {
        (1 << (self.first_slots_log2 as usize + segment)) - (1 << self.first_slots_log2)
    }

    /// Returns the segment of a slot and the slot's position in it.
    #[inline]
    fn locate(self, slot: u32) -> (usize, usize) {
        let at = u64::from(slot) + (1 << self.first_slots_log2);
        let octave = at.ilog2();
        ((octave - self.first_slots_log2) as usize, (at ^ 1 << octave) as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_of_all_segments_are_disjoint_and_keep_their_bytes() {
        let slab = Slab::new(16);
        let slots = [0, 1, 63, 64, 191, 192, 447, 448, 5_000];
        slab.reserve(5_000);
        for &slot in &slots {
            slab.write(slot, &[slot as u8; 13]);
        }
        for &slot in &slots {
            let mut out = [9; 16];
            slab.read(slot, &mut out);
            assert_eq!(out[..13], [slot as u8; 13]);
            assert_eq!(out[13..], [0; 3]);
            for (from, to) in [(0, 13), (1, 13), (3, 5), (3, 8), (3, 9), (8, 13), (11, 16), (13, 13)] {
                let mut out = vec![9; to - from];
                slab.slot(slot).copy(from, &mut out);
                let wanted: Vec<_> = (from..to).map(|at| if at < 13 { slot as u8 } else { 0 }).collect();
                assert_eq!(out, wanted, "bytes {from} to {to}");
                assert!(slab.slot(slot).equals(from, &wanted), "bytes {from} to {to}");
                for at in 0..wanted.len() {
                    let mut other = wanted.clone();
                    other[at] ^= 0x10;
                    assert!(!slab.slot(slot).equals(from, &other), "byte {at} of {from} to {to}");
                }
            }
            assert_eq!(slab.slot(slot).word(0).to_le_bytes(), [slot as u8; 8]);
            assert!(slab.equals(slot, &[slot as u8; 13]));
            assert!(!slab.equals(slot, &[slot as u8; 14]) || slot as u8 == 0);
            slab.prefetch(slot, 0, 16);
            slab.prefetch(slot, 9, 7);
        }
        let mut out = [9; 16];
        slab.read(2, &mut out);
        assert_eq!(out, [0; 16], "a slot is zero until it is written");
    }

    #[test]
    fn every_range_of_a_wide_slot_is_copied_and_compared_correctly() {
        const BYTES: usize = 304;
        let slab = Slab::new(BYTES);
        slab.reserve(2);
        let written: Vec<u8> = (0..BYTES).map(|at| (at * 7 + at / 256 + 1) as u8).collect();
        [0, 2].iter().for_each(|slot| slab.write(*slot, &[0xee; BYTES]));
        slab.write(1, &written);
        let slot = slab.slot(1);
        for from in (0..24).chain(BYTES - 24..=BYTES) {
            for to in from..=BYTES {
                let mut out = vec![0x55; to - from + 2];
                let room = out.len() - 1;
                slot.copy(from, &mut out[1..room]);
                assert_eq!(out[1..room], written[from..to], "bytes {from} to {to}");
                assert_eq!((out[0], out[room]), (0x55, 0x55), "bytes {from} to {to}: what is beside them");
                let mut by_words = vec![0; to - from];
                slot.copy_by_words(from, &mut by_words);
                assert_eq!(by_words, written[from..to], "bytes {from} to {to}");
                assert!(slot.equals(from, &by_words), "bytes {from} to {to}");
                for at in [0, 7, 8, 15, 16].into_iter().chain([by_words.len().saturating_sub(1)]) {
                    let mut other = by_words.clone();
                    if let Some(byte) = other.get_mut(at) {
                        *byte ^= 0x80;
                        assert!(!slot.equals(from, &other), "byte {at} of {from} to {to}");
                    }
                }
            }
        }
    }

    #[test]
    fn access_beyond_a_slot_panics() {
        let slab = Slab::new(64);
        slab.reserve(1);
        for (from, bytes) in [(0, 65), (1, 64), (48, 17), (60, 8), (64, 1), (usize::MAX, 16), (usize::MAX - 7, 20)] {
            let slot = std::panic::AssertUnwindSafe(slab.slot(0));
            let copied = std::panic::catch_unwind(|| slot.copy(from, &mut vec![0; bytes]));
            assert!(copied.is_err(), "{bytes} bytes from {from} on of a slot of 64");
        }
    }

    #[test]
    fn access_to_an_unreserved_slot_panics() {
        let slab = Slab::new(64);
        for slot in [0, 64, u32::MAX] {
            let read = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| slab.slot(slot).word(0)));
            assert!(read.is_err(), "slot {slot} has no memory");
            slab.reserve(0);
        }
        assert_eq!(slab.slot(0).word(0), 0);
    }

    #[test]
    fn the_highest_slot_number_has_a_segment() {
        let growth = Growth::OF_VALUES;
        assert_eq!([0, 63, 64, 191, 192].map(|slot| growth.locate(slot)), [(0, 0), (0, 63), (1, 0), (1, 127), (2, 0)]);
        assert!(growth.locate(u32::MAX).0 < SEGMENTS);
        let from_one = Growth { first_slots_log2: 0, ..growth };
        assert_eq!([0, 1, 2, 3, 6].map(|slot| from_one.locate(slot)), [(0, 0), (1, 0), (1, 1), (2, 0), (2, 3)]);
    }
}
