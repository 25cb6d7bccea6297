//! Copies bytes out of relaxed atomics, more than one word at a time.
//!
//! The compiler does not vectorize a loop over atomics: it emits one load and one store per word. But x86_64 can load
//! two words at once from any byte offset, and such a load provides all the ordering that relaxed loads need. The loads
//! are therefore inline assembly ([`opaque`]). The compiler treats that as code that reads the words in some order, as
//! relaxed loads would.
//!
//! Other architectures and the loom models load one word at a time ([`by_words`]). AddressSanitizer cannot see into
//! assembly either, so `.ci/asan` runs the tests both ways: word by word to check the loads, and with assembly to check
//! the stores.

use super::slab::Slot;
use super::sync::AtomicU64;

#[cfg(not(all(target_arch = "x86_64", not(loom), not(by_words))))]
use by_words as imp;
#[cfg(all(target_arch = "x86_64", not(loom), not(by_words)))]
use opaque as imp;

/// Copies `out.len()` bytes, starting at byte `offset` of `words`. Panics if they are out of bounds.
#[inline]
pub(super) fn copy(words: &[AtomicU64], offset: usize, out: &mut [u8]) {
    check(words, offset, out.len());
    // SAFETY: `check` has verified the source range, and the destination is exactly `out`.
    unsafe { imp::copy(words, offset, out.as_mut_ptr(), out.len()) };
}

/// Loads eight bytes, starting at byte `offset` of `words`. Panics if they are out of bounds.
#[inline]
pub(super) fn load_u64(words: &[AtomicU64], offset: usize) -> u64 {
    check(words, offset, size_of::<u64>());
    // SAFETY: `check` has verified that these eight bytes are in bounds.
    unsafe { imp::load_u64(words, offset) }
}

#[inline]
fn check(words: &[AtomicU64], offset: usize, bytes: usize) {
    let end = offset.checked_add(bytes).expect("a place within a slot");
    assert!(end <= bytes_of(words), "bytes {offset} to {end} of {}", bytes_of(words));
}

/// The logical size of the words in bytes. Under loom, the atomics themselves are larger.
#[inline]
fn bytes_of(words: &[AtomicU64]) -> usize {
    words.len() * size_of::<u64>()
}

/// A byte range to copy from a slot into a response row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CopyRange {
    /// The offset in the slot.
    pub from: u32,
    pub bytes: u32,
    /// The offset in the row.
    pub to: u32,
}

/// The ranges to copy from a slot into a row. Their bounds are checked once, instead of for every row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CopyList {
    slot_bytes: usize,
    row_bytes: usize,
    all: Box<[CopyRange]>,
}

impl CopyList {
    /// Panics if a range exceeds a slot of `slot_bytes` or a row of `row_bytes`.
    pub fn new(slot_bytes: usize, row_bytes: usize, all: impl Iterator<Item = CopyRange>) -> Self {
        let all: Box<[_]> = all.collect();
        for &CopyRange { from, bytes, to } in &all {
            let end = |first: u32| first as usize + bytes as usize;
            assert!(
                end(from) <= slot_bytes && end(to) <= row_bytes,
                "{bytes} bytes from {from} of {slot_bytes} have no place at {to} of {row_bytes}"
            );
        }
        Self { slot_bytes, row_bytes, all }
    }

    /// Returns the faster equivalent if there is exactly one range.
    pub fn single(&self) -> Option<SingleCopy> {
        let [range] = *self.all else { return None };
        Some(SingleCopy { slot_bytes: self.slot_bytes, row_bytes: self.row_bytes, range })
    }

    /// Copies the ranges from one slot. Panics if the slot or row size differs from the one given to [`Self::new`].
    #[inline(always)]
    pub fn run(&self, slot: Slot<'_>, row: &mut [u8]) {
        let (words, bytes) = (slot.words(), row.len());
        let sizes_match = bytes_of(words) == self.slot_bytes && bytes == self.row_bytes;
        assert!(sizes_match, "a slot of {} bytes, a row of {bytes}: {self:?}", bytes_of(words));
        let row = row.as_mut_ptr();
        for &CopyRange { from, bytes, to } in &self.all {
            // SAFETY: `new` checked that each range is within a slot and a row of these sizes, which were just
            // asserted.
            unsafe { imp::copy(words, from as usize, row.add(to as usize), bytes as usize) };
        }
    }
}

/// A [`CopyList`] with one range, which a loop over rows can keep in registers.
#[derive(Clone, Copy)]
pub(crate) struct SingleCopy {
    slot_bytes: usize,
    row_bytes: usize,
    range: CopyRange,
}

impl SingleCopy {
    /// Like [`CopyList::run`].
    #[inline(always)]
    pub fn run(self, slot: Slot<'_>, row: &mut [u8]) {
        let words = slot.words();
        let sizes_match = bytes_of(words) == self.slot_bytes && row.len() == self.row_bytes;
        assert!(sizes_match, "a slot of {} bytes, a row of {}", bytes_of(words), row.len());
        let CopyRange { from, bytes, to } = self.range;
        // SAFETY: `CopyList::new` checked that the range is within a slot and a row of these sizes, which were just
        // asserted.
        unsafe { imp::copy(words, from as usize, row.as_mut_ptr().add(to as usize), bytes as usize) };
    }
}

/// The portable implementation, with one atomic load per word.
#[cfg_attr(all(target_arch = "x86_64", not(loom), not(by_words)), allow(dead_code))]
mod by_words {
    use super::{AtomicU64, Slot};

    /// Copies `bytes` bytes, starting at byte `offset` of `words`.
    ///
    /// # Safety
    /// The source range must be within `words`. The `bytes` bytes at `to` must be valid, initialized and exclusive to
    /// the caller.
    pub unsafe fn copy(words: &[AtomicU64], offset: usize, to: *mut u8, bytes: usize) {
        // SAFETY: the caller guarantees that the destination is valid, initialized and exclusive.
        let out = unsafe { std::slice::from_raw_parts_mut(to, bytes) };
        Slot::of(words).copy_by_words(offset, out);
    }

    /// Loads eight bytes, starting at byte `offset` of `words`.
    ///
    /// # Safety
    /// There are no requirements. The function is unsafe only to match the other implementation.
    pub unsafe fn load_u64(words: &[AtomicU64], offset: usize) -> u64 {
        Slot::of(words).load_u64_by_words(offset)
    }
}

/// Loads in inline assembly. They read atomics that other threads may store to concurrently. They return what relaxed
/// loads of those words could return, and the compiler does not treat them as non-atomic accesses that could race.
#[cfg(all(target_arch = "x86_64", not(loom), not(by_words)))]
mod opaque {
    use std::arch::asm;
    use std::arch::x86_64::{__m128i, _mm_storeu_si128};

    use super::AtomicU64;

    const VECTOR_BYTES: usize = 16;
    const LINE_BYTES: usize = 64;

    /// # Safety
    /// The 16 bytes at `from` must be within live atomics.
    #[inline(always)]
    unsafe fn load_16_bytes(from: *const u8) -> __m128i {
        let bytes;
        // SAFETY: the caller guarantees that the bytes are readable, and `movdqu` needs no alignment.
        unsafe {
            asm!("movdqu {}, [{}]", lateout(xmm_reg) bytes, in(reg) from, options(nostack, preserves_flags, readonly))
        };
        bytes
    }

    /// # Safety
    /// The 64 bytes at `from` must be within live atomics.
    #[inline(always)]
    unsafe fn load_64_bytes(from: *const u8) -> [__m128i; 4] {
        let (a, b, c, d);
        // SAFETY: the caller guarantees that the bytes are readable, and `movdqu` needs no alignment.
        unsafe {
            asm!(
                "movdqu {a}, [{from}]",
                "movdqu {b}, [{from} + 16]",
                "movdqu {c}, [{from} + 32]",
                "movdqu {d}, [{from} + 48]",
                a = out(xmm_reg) a,
                b = out(xmm_reg) b,
                c = out(xmm_reg) c,
                d = out(xmm_reg) d,
                from = in(reg) from,
                options(nostack, preserves_flags, readonly),
            );
        }
        [a, b, c, d]
    }

    /// # Safety
    /// The 8 bytes at `from` must be within live atomics.
    #[inline(always)]
    unsafe fn load_8_bytes(from: *const u8) -> u64 {
        let bytes;
        // SAFETY: the caller guarantees that the bytes are readable, and `mov` needs no alignment.
        unsafe { asm!("mov {}, [{}]", lateout(reg) bytes, in(reg) from, options(nostack, preserves_flags, readonly)) };
        bytes
    }

    /// # Safety
    /// The 4 bytes at `from` must be within live atomics.
    #[inline(always)]
    unsafe fn load_4_bytes(from: *const u8) -> u32 {
        let bytes;
        // SAFETY: the caller guarantees that the bytes are readable, and `mov` needs no alignment.
        unsafe {
            asm!("mov {:e}, [{}]", lateout(reg) bytes, in(reg) from, options(nostack, preserves_flags, readonly))
        };
        bytes
    }

    /// # Safety
    /// The byte at `from` must be within a live atomic.
    #[inline(always)]
    unsafe fn load_byte(from: *const u8) -> u8 {
        let byte: u32;
        // SAFETY: the caller guarantees that the byte is readable.
        unsafe {
            asm!("movzx {:e}, byte ptr [{}]", lateout(reg) byte, in(reg) from, options(nostack, preserves_flags, readonly))
        };
        byte as u8
    }

    /// Loads eight bytes, starting at byte `offset` of `words`.
    ///
    /// # Safety
    /// The eight bytes must be within `words`.
    #[inline(always)]
    pub unsafe fn load_u64(words: &[AtomicU64], offset: usize) -> u64 {
        // SAFETY: the caller guarantees that the bytes are within `words`, which is borrowed.
        unsafe { load_8_bytes(words.as_ptr().cast::<u8>().add(offset)) }
    }

    /// Copies `bytes` bytes, starting at byte `offset` of `words`. If the size is not a multiple of the load width, the
    /// last load overlaps the previous one.
    ///
    /// # Safety
    /// The source range must be within `words`. The `bytes` bytes at `to` must be writable and exclusive to the caller.
    #[inline(always)]
    pub unsafe fn copy(words: &[AtomicU64], offset: usize, to: *mut u8, bytes: usize) {
        // SAFETY: each branch and loop condition keeps its accesses within the first `bytes` bytes of the source and
        // the destination, which the caller guarantees to be valid. No access needs alignment.
        unsafe {
            let from = words.as_ptr().cast::<u8>().add(offset);
            if bytes >= VECTOR_BYTES {
                let mut at = 0;
                while at + LINE_BYTES <= bytes {
                    for (part, vector) in load_64_bytes(from.add(at)).into_iter().enumerate() {
                        _mm_storeu_si128(to.add(at + part * VECTOR_BYTES).cast(), vector);
                    }
                    at += LINE_BYTES;
                }
                while at + VECTOR_BYTES <= bytes {
                    _mm_storeu_si128(to.add(at).cast(), load_16_bytes(from.add(at)));
                    at += VECTOR_BYTES;
                }
                if at < bytes {
                    let last = bytes - VECTOR_BYTES;
                    _mm_storeu_si128(to.add(last).cast(), load_16_bytes(from.add(last)));
                }
            } else if bytes >= 8 {
                let last = bytes - 8;
                let (first, second) = (load_8_bytes(from), load_8_bytes(from.add(last)));
                to.cast::<u64>().write_unaligned(first);
                to.add(last).cast::<u64>().write_unaligned(second);
            } else if bytes >= 4 {
                let last = bytes - 4;
                let (first, second) = (load_4_bytes(from), load_4_bytes(from.add(last)));
                to.cast::<u32>().write_unaligned(first);
                to.add(last).cast::<u32>().write_unaligned(second);
            } else {
                for at in 0..bytes {
                    to.add(at).write(load_byte(from.add(at)));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::slab::Slab;

    const SLOT_BYTES: usize = 160;

    fn slab() -> (Slab, Vec<u8>) {
        let slab = Slab::new(SLOT_BYTES);
        slab.reserve(1);
        let written: Vec<u8> = (0..SLOT_BYTES).map(|at| (at * 7 + 1) as u8).collect();
        slab.write(0, &[0xee; SLOT_BYTES]);
        slab.write(1, &written);
        (slab, written)
    }

    #[test]
    fn both_implementations_copy_exactly_the_requested_bytes() {
        let (slab, written) = slab();
        for bytes in 0..SLOT_BYTES {
            for from in [0, 1, 7, 8, 13].into_iter().filter(|from| from + bytes <= SLOT_BYTES) {
                let mut rows = [const { [0x55; SLOT_BYTES + 4] }; 2];
                // SAFETY: the filter keeps the range within the slot, and each row has room for it at offset 2.
                unsafe {
                    imp::copy(slab.slot(1).words(), from, rows[0].as_mut_ptr().add(2), bytes);
                    by_words::copy(slab.slot(1).words(), from, rows[1].as_mut_ptr().add(2), bytes);
                }
                for row in rows {
                    assert_eq!(row[2..2 + bytes], written[from..from + bytes], "{bytes} bytes from {from} on");
                    let beside = row[..2].iter().chain(&row[2 + bytes..]);
                    assert!(beside.into_iter().all(|byte| *byte == 0x55), "{bytes} bytes from {from} on");
                }
            }
        }
    }

    #[test]
    fn ranges_are_copied_to_their_offsets_and_a_wrong_slot_or_row_size_panics() {
        let (slab, written) = slab();
        let all = [(3, 5, 0), (40, 64, 5), (8, 1, 69), (100, 60, 72)];
        let all = all.map(|(from, bytes, to)| CopyRange { from, bytes, to });
        let copies = CopyList::new(SLOT_BYTES, 140, all.into_iter());
        let mut row = [0x55; 140];
        copies.run(slab.slot(1), &mut row);
        let mut wanted = [0x55; 140];
        for CopyRange { from, bytes, to } in all {
            let (from, to, bytes) = (from as usize, to as usize, bytes as usize);
            wanted[to..to + bytes].copy_from_slice(&written[from..from + bytes]);
        }
        assert_eq!(row, wanted);
        let other = Slab::new(SLOT_BYTES - 8);
        other.reserve(0);
        let refused = |slot: Slot<'_>, bytes: usize| {
            let run = std::panic::AssertUnwindSafe(|| copies.run(slot, &mut vec![0; bytes]));
            std::panic::catch_unwind(run).is_err()
        };
        assert!(refused(other.slot(0), 140) && refused(slab.slot(1), 139) && refused(slab.slot(1), 141));
        assert!(!refused(slab.slot(1), 140));
        assert!(copies.single().is_none(), "there are four");
        for range in all {
            let single = CopyList::new(SLOT_BYTES, 140, [range].into_iter()).single().expect("there is one");
            let mut row = [0x55; 140];
            single.run(slab.slot(1), &mut row);
            let mut wanted = [0x55; 140];
            let (from, to, bytes) = (range.from as usize, range.to as usize, range.bytes as usize);
            wanted[to..to + bytes].copy_from_slice(&written[from..from + bytes]);
            assert_eq!(row, wanted);
            let refused = |slot: Slot<'_>, bytes: usize| {
                let run = std::panic::AssertUnwindSafe(|| single.run(slot, &mut vec![0; bytes]));
                std::panic::catch_unwind(run).is_err()
            };
            assert!(refused(other.slot(0), 140) && refused(slab.slot(1), 139) && refused(slab.slot(1), 141));
        }
    }

    #[test]
    fn an_out_of_bounds_range_panics() {
        let cases =
            [(0, 24, 0, true), (1, 24, 0, false), (0, 24, 7, false), (24, 0, 30, true), (u32::MAX, 1, 0, false)];
        for (from, bytes, to, is_there) in cases {
            let made = std::panic::catch_unwind(|| CopyList::new(24, 30, [CopyRange { from, bytes, to }].into_iter()));
            assert_eq!(made.is_ok(), is_there, "{bytes} bytes from {from} to {to}");
        }
    }
}
