//! Compares all tags in one cache line of the index at once: with SSE2 on x86_64, and as two words elsewhere.
//!
//! A tag is one byte: 0 for an empty slot, and otherwise the top bit plus 7 hash bits. A line has twelve tags. The next
//! four bytes hold a mark for each slot, which is two more hash bits. One in 128 entries for other keys matches the
//! tag, and one in 512 also matches the mark. Each false match costs a wasted row access.

pub(crate) const LINE_SLOTS: usize = 12;
/// The number of words in a line that hold tags and marks.
pub(crate) const TAG_WORDS: usize = 2;

/// A bitmap with one bit per slot of a line.
pub(crate) type Slots = u32;
pub(crate) const ALL_SLOTS: Slots = (1 << LINE_SLOTS) - 1;

/// The position of the mark's bits in the hash. They overlap neither the bits that select the line (up to 30, starting
/// at bit 7) nor those that select the segment (up to the top 25).
const MARK_SHIFT: u32 = 37;
/// The bit offset of the marks in the second word.
const MARKS_AT: u32 = 32;

#[cfg(not(target_arch = "x86_64"))]
pub(crate) use portable::{matching, used};
#[cfg(target_arch = "x86_64")]
pub(crate) use sse2::{matching, used};

#[inline]
pub(crate) fn tag(hash: u64) -> u8 {
    0x80 | hash as u8 & 0x7f
}

#[inline]
pub(crate) fn has_mark(tags: [u64; TAG_WORDS], slot: usize, hash: u64) -> bool {
    (tags[1] >> (MARKS_AT + 2 * slot as u32) ^ hash >> MARK_SHIFT) & 3 == 0
}

/// Returns the tag words with the hash's tag and mark added to an empty slot.
pub(crate) fn with_entry(mut tags: [u64; TAG_WORDS], slot: usize, hash: u64) -> [u64; TAG_WORDS] {
    tags[slot / 8] |= u64::from(tag(hash)) << (slot % 8 * 8);
    tags[1] |= (hash >> MARK_SHIFT & 3) << (MARKS_AT + 2 * slot as u32);
    tags
}

#[cfg(target_arch = "x86_64")]
mod sse2 {
    use std::arch::x86_64::{__m128i, _mm_cmpeq_epi8, _mm_movemask_epi8, _mm_set_epi64x, _mm_set1_epi8};

    use super::{ALL_SLOTS, Slots, TAG_WORDS};

    #[inline]
    fn vector(tags: [u64; TAG_WORDS]) -> __m128i {
        // SAFETY: every x86_64 CPU has SSE2.
        unsafe { _mm_set_epi64x(tags[1] as i64, tags[0] as i64) }
    }

    /// The slots in use.
    #[inline]
    pub fn used(tags: [u64; TAG_WORDS]) -> Slots {
        // SAFETY: every x86_64 CPU has SSE2.
        unsafe { _mm_movemask_epi8(vector(tags)) as Slots & ALL_SLOTS }
    }

    /// The slots whose tag is `tag`.
    #[inline]
    pub fn matching(tags: [u64; TAG_WORDS], tag: u8) -> Slots {
        // SAFETY: every x86_64 CPU has SSE2.
        let equal = unsafe { _mm_movemask_epi8(_mm_cmpeq_epi8(vector(tags), _mm_set1_epi8(tag as i8))) };
        equal as Slots & ALL_SLOTS
    }
}

#[cfg(any(test, not(target_arch = "x86_64")))]
mod portable {
    use super::{ALL_SLOTS, Slots, TAG_WORDS};

    const LOW: u64 = 0x0101_0101_0101_0101;
    const HIGH: u64 = 0x8080_8080_8080_8080;

    /// The slots in use.
    #[inline]
    pub fn used(tags: [u64; TAG_WORDS]) -> Slots {
        // The multiplication moves bit 8n to bit 56 + n, and puts no other bit in the top byte.
        let of_word = |tags: u64| ((tags & HIGH) >> 7).wrapping_mul(0x0102_0408_1020_4080) >> 56;
        (of_word(tags[0]) | of_word(tags[1]) << 8) as Slots & ALL_SLOTS
    }

    /// The slots whose tag is `tag`.
    #[inline]
    pub fn matching(tags: [u64; TAG_WORDS], tag: u8) -> Slots {
        // Used tags and `tag` all have their top bit set. Adding 0x7f to the low seven bits of the difference sets the
        // top bit exactly if they differ, and never carries into the next byte.
        let equal = |tags: u64| {
            let difference = tags ^ (LOW * u64::from(tag));
            !((difference & !HIGH) + !HIGH) & tags & HIGH
        };
        used(tags.map(equal))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_implementations_match_exactly_the_equal_tags_for_any_marks() {
        for tag in 0x80..=0xff_u8 {
            for other in [0x80, 0x81, 0xfe, 0xff, tag ^ 1, tag ^ 0x40].into_iter().filter(|other| *other != tag) {
                for at in 0..LINE_SLOTS {
                    for marks in [0, tag, other, 0xff] {
                        let mut bytes = [other; 16];
                        bytes[at] = tag;
                        bytes[(at + 1) % LINE_SLOTS] = 0;
                        bytes[LINE_SLOTS..].fill(marks);
                        let words = [0, 8].map(|from: usize| u64::from_le_bytes(*bytes[from..].first_chunk().unwrap()));
                        let in_use = ALL_SLOTS & !(1 << ((at + 1) % LINE_SLOTS));
                        assert_eq!((matching(words, tag), used(words)), (1 << at, in_use), "{tag:x} among {bytes:x?}");
                        assert_eq!((portable::matching(words, tag), portable::used(words)), (1 << at, in_use));
                    }
                }
            }
        }
    }

    #[test]
    fn each_slot_has_the_mark_of_its_own_hash() {
        let hash = |slot: usize, mark: u64| mark << MARK_SHIFT | slot as u64;
        for marks in 0..4 {
            let mark = |slot: usize| (slot as u64 + marks) % 4;
            let mut tags = [0; TAG_WORDS];
            for slot in 0..LINE_SLOTS {
                tags = with_entry(tags, slot, hash(slot, mark(slot)));
            }
            for slot in 0..LINE_SLOTS {
                assert_eq!(matching(tags, tag(slot as u64)), 1 << slot);
                let fits: Vec<u64> = (0..4).filter(|mark| has_mark(tags, slot, hash(slot, *mark))).collect();
                assert_eq!(fits, [mark(slot)], "slot {slot} of {tags:x?}");
            }
        }
    }
}
