//! Allocates zeroed atomic words, which one thread writes and many read.

use std::ops::Deref;
use std::ptr::NonNull;

use memmap2::{MmapMut, MmapOptions};

use super::page_pool::Extent;
use super::page_size::{HUGE_PAGE_BYTES, PageSize};
use super::sync::AtomicU64;

/// Allocations of at least this size are mapped instead of taken from the heap, so that unwritten pages take no memory.
/// The C library's allocator uses the same threshold.
const MAPPED_BYTES_MIN: usize = 128 << 10;

/// The size of a cache line, and the alignment of words on the heap.
const LINE_BYTES: usize = 64;
const WORD_BYTES: usize = size_of::<AtomicU64>();

/// Zeroed words that start at a cache line boundary. Mapped ones take physical memory only when they are first written.
pub(super) struct Words {
    first: NonNull<AtomicU64>,
    count: usize,
    memory: Memory,
}

/// The allocation that backs the words.
enum Memory {
    /// A leaked boxed slice, with padding for alignment to a cache line.
    Heap(NonNull<[AtomicU64]>),
    /// Part of a shared mapping, which uses small pages until they are full.
    Extent(Extent),
    /// A separate mapping with huge pages, which begin at offset `start`.
    #[cfg_attr(not(target_os = "linux"), allow(dead_code))] // huge pages are only used on Linux
    Huge { map: MmapMut, start: usize },
}

// SAFETY: `first` and `memory` point to memory that this value owns exclusively and that, like any allocation, can move
// between threads. A shared reference gives access only to atomics.
unsafe impl Send for Words {}
// SAFETY: a shared reference gives access to the memory only as atomics.
unsafe impl Sync for Words {}

impl Words {
    /// Allocates `count` zeroed words. From `huge_bytes_min` on, it uses huge pages if the system grants them. With 4
    /// KiB pages, every random row access in a table of gigabytes misses the TLB, which 2 MiB pages avoid. Up to one
    /// huge page is wasted after the last written word.
    pub fn zeroed(count: usize, huge_bytes_min: usize) -> Self {
        Self::in_pages(PageSize::of_system(), count, huge_bytes_min)
    }

    fn in_pages(page_size: PageSize, count: usize, huge_bytes_min: usize) -> Self {
        let bytes = count * WORD_BYTES;
        let mapped = match bytes {
            _ if bytes < MAPPED_BYTES_MIN => None,
            _ if page_size.allows_huge_pages() && bytes >= huge_bytes_min => Self::huge(count),
            _ => Extent::new(bytes, page_size).map(|extent| Self {
                first: extent.first().cast(),
                count,
                memory: Memory::Extent(extent),
            }),
        };
        // Small allocations use the heap. So do failed mappings: the heap then fails too, and reports the error.
        mapped.unwrap_or_else(|| Self::heap(count))
    }

    fn huge(count: usize) -> Option<Self> {
        // Round up to whole huge pages, and add one for alignment in case the system does not align the mapping.
        let bytes = (count * WORD_BYTES).next_multiple_of(HUGE_PAGE_BYTES) + HUGE_PAGE_BYTES;
        let mut map = MmapOptions::new().len(bytes).map_anon().ok()?;
        // This is only advice. If it fails, access is slower but still correct.
        #[cfg(target_os = "linux")]
        let _ = map.advise(memmap2::Advice::HugePage);
        let start = map.as_mut_ptr().align_offset(HUGE_PAGE_BYTES);
        assert!(start + count * WORD_BYTES <= map.len(), "a mapping has room for alignment to a huge page");
        // SAFETY: `start` is within the mapping, as asserted.
        let first = unsafe { map.as_mut_ptr().add(start) };
        let first = NonNull::new(first.cast()).expect("a mapping has an address");
        Some(Self { first, count, memory: Memory::Huge { map, start } })
    }

    fn heap(count: usize) -> Self {
        let room = count + LINE_BYTES / WORD_BYTES - 1;
        #[cfg(not(loom))]
        let words = {
            let words = Box::<[AtomicU64]>::new_zeroed_slice(room);
            // SAFETY: `AtomicU64` has the representation of `u64`, for which all zero bits are a valid value.
            NonNull::from(Box::leak(unsafe { words.assume_init() }))
        };
        // Loom's atomics are larger and must be constructed individually.
        #[cfg(loom)]
        let words = NonNull::from(Box::leak((0..room).map(|_| AtomicU64::new(0)).collect::<Box<[_]>>()));
        let start = words.cast::<AtomicU64>().align_offset(LINE_BYTES).min(room - count);
        // SAFETY: `start` is within the slice.
        let first = unsafe { words.cast::<AtomicU64>().add(start) };
        Self { first, count, memory: Memory::Heap(words) }
    }

    /// The memory used once the first `written` words have been written, in bytes. A heap allocation counts in full. A
    /// mapping counts up to the last written page, assuming that requests for huge pages are granted.
    pub fn bytes(&self, written: usize) -> usize {
        match &self.memory {
            Memory::Heap(words) => words.len() * WORD_BYTES,
            Memory::Extent(extent) => extent.resident_bytes(written.min(self.count) * WORD_BYTES),
            Memory::Huge { .. } => (written.min(self.count) * WORD_BYTES).next_multiple_of(HUGE_PAGE_BYTES),
        }
    }

    /// Records that the first `words` words are written or about to be.
    #[inline]
    pub fn mark_written(&self, words: usize) {
        if let Memory::Extent(extent) = &self.memory {
            extent.mark_written(words * WORD_BYTES);
        }
    }

    /// Releases the pages that are entirely after the first `kept` words. They then read as zero, and take memory again
    /// when written. Heap memory is not released.
    pub fn release(&self, kept: usize) {
        if let Memory::Extent(extent) = &self.memory {
            // SAFETY: the words are accessed only as atomics, and the caller has ensured that no reader needs them.
            unsafe { extent.release(self.bytes(kept)) };
        }
        #[cfg(target_os = "linux")]
        if let Memory::Huge { map, start } = &self.memory {
            let end = start + self.bytes(kept);
            if end < map.len() {
                // SAFETY: the mapping is private and anonymous, so no file or other mapping shares its pages. The only
                // effect is that the words after `end`, a page boundary within the mapping, become zero, as if another
                // thread had stored zeros. They are atomics, and the caller has ensured that no reader needs them.
                // Errors are ignored, because keeping the pages is harmless.
                let _ = unsafe { map.unchecked_advise_range(memmap2::UncheckedAdvice::DontNeed, end, map.len() - end) };
            }
        }
    }
}

impl Drop for Words {
    fn drop(&mut self) {
        if let Memory::Heap(words) = self.memory {
            // SAFETY: this is the slice that `heap` leaked, and it is no longer borrowed.
            drop(unsafe { Box::from_raw(words.as_ptr()) });
        }
    }
}

impl Deref for Words {
    type Target = [AtomicU64];

    #[inline]
    fn deref(&self) -> &[AtomicU64] {
        // SAFETY: `first` points to `count` aligned words in a mapping or leaked slice that lives as long as `self`.
        // They are initialized, because both kinds of allocation are zeroed. All access is through shared references to
        // atomics, and no exclusive reference is ever created.
        unsafe { std::slice::from_raw_parts(self.first.as_ptr(), self.count) }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use super::*;

    const HUGE_BYTES_MIN: usize = 4 << 20;

    /// Each of these counts with each page size.
    fn cases(counts: &[usize]) -> impl Iterator<Item = (PageSize, usize)> {
        PageSize::simulated().flat_map(move |size| counts.iter().map(move |count| (size, *count)))
    }

    #[test]
    fn words_of_every_kind_are_aligned_zeroed_and_writable() {
        let (mapped, huge) = (MAPPED_BYTES_MIN / 8, HUGE_BYTES_MIN / 8);
        for (size, count) in cases(&[0, 1, 7, 8, 1_000, mapped - 1, mapped, mapped + 1, huge - 1, huge, huge + 1]) {
            let words = Words::in_pages(size, count, HUGE_BYTES_MIN);
            assert_eq!(words.len(), count);
            assert_eq!(matches!(words.memory, Memory::Heap(_)), count < mapped);
            let alignment = match words.memory {
                Memory::Heap(_) => LINE_BYTES,
                Memory::Extent(_) => size.round_up(1),
                Memory::Huge { .. } => HUGE_PAGE_BYTES,
            };
            assert_eq!(alignment == HUGE_PAGE_BYTES, count >= huge && size.allows_huge_pages());
            assert!(words.as_ptr().addr().is_multiple_of(alignment), "{count} words, {size:?}");
            assert!(words.iter().all(|word| word.load(Ordering::Relaxed) == 0));
            for at in [0, count / 2, count.saturating_sub(1)].into_iter().filter(|at| *at < count) {
                words[at].store(!0, Ordering::Relaxed);
                assert_eq!(words[at].load(Ordering::Relaxed), !0);
            }
        }
    }

    #[test]
    fn a_mapping_is_counted_by_written_pages_and_the_heap_in_full() {
        for (size, count) in cases(&[MAPPED_BYTES_MIN / 8, HUGE_BYTES_MIN / 8]) {
            let mapped = Words::in_pages(size, count + 1, HUGE_BYTES_MIN);
            let page_bytes = if let Memory::Huge { .. } = mapped.memory { HUGE_PAGE_BYTES } else { size.round_up(1) };
            let page = page_bytes / 8;
            for (words, pages) in [(0, 0), (1, 1), (page, 1), (page + 1, 2), (usize::MAX, count / page + 1)] {
                assert_eq!(mapped.bytes(words), pages * page_bytes, "{words} of {count} words, {size:?}");
            }
        }
        let heap = Words::zeroed(10, HUGE_BYTES_MIN);
        assert_eq!([0, 10].map(|words| heap.bytes(words)), [10 * 8 + LINE_BYTES - 8; 2]);
    }

    #[test]
    fn words_that_share_a_mapping_are_unaffected_by_their_neighbors() {
        for (size, count) in cases(&[MAPPED_BYTES_MIN / 8 + 3_001]) {
            let mut all = Vec::from_iter((1..=70).map(|number| (number, Words::in_pages(size, count, HUGE_BYTES_MIN))));
            for (number, words) in &all {
                assert!(words.iter().all(|word| word.swap(*number, Ordering::Relaxed) == 0));
                words.mark_written(count);
            }
            all.retain(|(number, _)| number % 3 != 0);
            all.extract_if(.., |(number, _)| *number % 3 == 1).for_each(|(_, words)| words.release(7));
            for (number, words) in &all {
                assert!(words.iter().all(|word| word.load(Ordering::Relaxed) == *number), "{size:?}");
            }
        }
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn released_pages_are_zero_and_earlier_ones_are_unchanged() {
        for (size, count) in cases(&[1_000, MAPPED_BYTES_MIN / 8, HUGE_BYTES_MIN / 8, 2 * HUGE_BYTES_MIN / 8 + 5]) {
            let words = Words::in_pages(size, count, HUGE_BYTES_MIN);
            words.iter().for_each(|word| word.store(!0, Ordering::Relaxed));
            let kept = count / 3;
            words.release(kept);
            let end = (words.bytes(kept) / 8).min(count);
            assert!(words[..end].iter().all(|word| word.load(Ordering::Relaxed) == !0), "{count} words, {size:?}");
            assert!(words[end..].iter().all(|word| word.load(Ordering::Relaxed) == 0), "{count} words, {size:?}");
            assert_eq!(end == count, matches!(words.memory, Memory::Heap(_)));
            words[count - 1].store(7, Ordering::Relaxed);
            assert_eq!(words[count - 1].load(Ordering::Relaxed), 7, "they are there to be written");
        }
    }
}
