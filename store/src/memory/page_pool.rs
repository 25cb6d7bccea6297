//! A process-wide pool for allocations that are too small for their own huge pages. Extents of one size are adjacent,
//! whichever partition owns them. Partitions grow at similar rates, so they fill huge pages together, and many small
//! partitions are read as fast as one large one.

use std::collections::BTreeMap;
use std::ops::Range;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use memmap2::{MmapOptions, MmapRaw};

use super::page_size::{HUGE_PAGE_BYTES, PageSize, SMALL_PAGE_BYTES};

/// The unit of all page numbers and counts in this module. A page of the system is one or more of these.
const PAGE_BYTES: usize = SMALL_PAGE_BYTES;
const PAGES: usize = HUGE_PAGE_BYTES / PAGE_BYTES;

/// The number of written pages at which a range shared by several extents becomes a huge page. It is below 100% because
/// a partition's last extent is rarely full, so up to an eighth of the huge page is unaccounted memory. The range of a
/// single extent must be full. With transparent huge pages set to `always`, the kernel does not wait for this.
const SHARED_PAGES_MIN: usize = PAGES / 8 * 7;

/// The maximum number of extents in a region, and its maximum size unless a single extent is larger. A region takes
/// only address space until it is written.
const REGION_EXTENTS: usize = 64;
const REGION_BYTES_MAX: usize = 64 << 20;

/// For each page size and extent size, the region to allocate from and the number of extents it has handed out. Addresses affect no
/// results.
static OPEN_REGIONS: Mutex<BTreeMap<(PageSize, usize), OpenRegion>> = Mutex::new(BTreeMap::new());
type OpenRegion = (Weak<Region>, usize);

/// A mapping that is divided into extents of one size. Each is handed out once, and the mapping is dropped with the
/// last of them.
struct Region {
    map: MmapRaw,
    page_size: PageSize,
    /// The offset of the first huge page boundary.
    start: usize,
    extents: usize,
    huge_pages: Mutex<Vec<HugePageUsage>>,
}

/// The written pages within one huge page range, and the number of extents that they belong to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct HugePageUsage {
    pages: usize,
    extents: usize,
    is_huge: bool,
}

/// A range of zeroed pages, each of which takes physical memory when it is first written.
pub(super) struct Extent {
    region: Arc<Region>,
    /// The page numbers within the region.
    pages: Range<usize>,
    /// The number of leading pages that have been written. Only the writer accesses it.
    written: AtomicUsize,
}

fn lock<V>(mutex: &Mutex<V>) -> MutexGuard<'_, V> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Region {
    /// Adds written pages, and the extents that newly have some, to a huge page range. Returns whether it should become
    /// a huge page now.
    fn count(&self, huge_page: usize, pages: usize, extents: usize) -> bool {
        let used = &mut lock(&self.huge_pages)[huge_page];
        (used.pages, used.extents) = (used.pages + pages, used.extents + extents);
        let is_full = used.pages >= if used.extents > 1 { SHARED_PAGES_MIN } else { PAGES };
        is_full && self.page_size.allows_huge_pages() && !std::mem::replace(&mut used.is_huge, true)
    }

    fn new(extent_bytes: usize, page_size: PageSize) -> Option<Self> {
        let extents = (REGION_BYTES_MAX / extent_bytes).clamp(1, REGION_EXTENTS);
        let huge_pages = (extents * extent_bytes).div_ceil(HUGE_PAGE_BYTES);
        let map = MmapRaw::from(MmapOptions::new().len((huge_pages + 1) * HUGE_PAGE_BYTES).map_anon().ok()?);
        let start = map.as_mut_ptr().align_offset(HUGE_PAGE_BYTES);
        Some(Self {
            map,
            page_size,
            start,
            extents,
            huge_pages: Mutex::new(vec![HugePageUsage::default(); huge_pages]),
        })
    }

    /// Calls `madvise` and ignores errors, which only cost speed or memory.
    ///
    /// # Safety
    /// The caller is responsible for the effect of the advice on the content of the pages.
    #[cfg(target_os = "linux")]
    unsafe fn advise(&self, pages: Range<usize>, advice: libc::c_int) {
        assert!(self.start + pages.end * PAGE_BYTES <= self.map.len(), "pages {pages:?} are of this mapping");
        let first = self.map.as_mut_ptr().wrapping_add(self.start + pages.start * PAGE_BYTES);
        // SAFETY: the range consists of whole pages of our own mapping, as asserted. The caller must justify the
        // advice's effect.
        let _ = unsafe { libc::madvise(first.cast(), pages.len() * PAGE_BYTES, advice) };
    }

    /// Returns whole system pages to the kernel. They then read as zero.
    ///
    /// # Safety
    /// The effect is that of another thread storing zeros.
    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    unsafe fn discard(&self, pages: Range<usize>) {
        // SAFETY: the mapping is private and anonymous, so the advice only zeroes the pages.
        unsafe { self.advise(pages, libc::MADV_DONTNEED) };
    }

    /// As on Linux. On macOS, `MADV_DONTNEED` keeps the content, so this maps new pages over the old ones.
    #[cfg(any(not(target_os = "linux"), feature = "portable"))]
    unsafe fn discard(&self, pages: Range<usize>) {
        if pages.is_empty() {
            return;
        }
        assert!(self.start + pages.end * PAGE_BYTES <= self.map.len(), "pages {pages:?} are of this mapping");
        let first = self.map.as_mut_ptr().wrapping_add(self.start + pages.start * PAGE_BYTES).cast();
        let (access, flags) =
            (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_PRIVATE | libc::MAP_ANON | libc::MAP_FIXED);
        // SAFETY: the range is part of our own mapping, as asserted, and the kernel replaces it in one step.
        if unsafe { libc::mmap(first, pages.len() * PAGE_BYTES, access, flags, -1, 0) } != first {
            // The range may be unmapped now, and references to it exist.
            std::process::abort();
        }
    }
}

impl Extent {
    /// Returns `None` if the system refuses a new mapping.
    pub fn new(bytes: usize, page_size: PageSize) -> Option<Self> {
        // Advice applies to whole system pages, and must never reach a neighboring extent.
        let pages = page_size.round_up(bytes) / PAGE_BYTES;
        let mut open = lock(&OPEN_REGIONS);
        let (last, allocated) = open.entry((page_size, pages * PAGE_BYTES)).or_default();
        let region = match last.upgrade().filter(|region| *allocated < region.extents) {
            Some(region) => region,
            None => {
                let region = Arc::new(Region::new(pages * PAGE_BYTES, page_size)?);
                (*last, *allocated) = (Arc::downgrade(&region), 0);
                region
            }
        };
        *allocated += 1;
        Some(Self { region, pages: (*allocated - 1) * pages..*allocated * pages, written: AtomicUsize::new(0) })
    }

    /// The address of the first byte.
    pub fn first(&self) -> NonNull<u8> {
        let first = self.region.map.as_mut_ptr().wrapping_add(self.region.start + self.pages.start * PAGE_BYTES);
        NonNull::new(first).expect("a mapping has an address")
    }

    /// The memory that it takes once its first `bytes` bytes are written.
    #[inline]
    pub fn resident_bytes(&self, bytes: usize) -> usize {
        self.region.page_size.round_up(bytes)
    }

    /// Records that the first `bytes` bytes are written or about to be. A range that becomes full is collapsed into a
    /// huge page, which copies it.
    #[inline]
    pub fn mark_written(&self, bytes: usize) {
        let (before, pages) = (self.written.load(Ordering::Relaxed), bytes.div_ceil(PAGE_BYTES).min(self.pages.len()));
        if pages > before {
            self.mark_pages_written(before..pages);
        }
    }

    fn mark_pages_written(&self, new: Range<usize>) {
        self.written.store(new.end, Ordering::Relaxed);
        for (huge_page, pages, is_first) in self.by_huge_page(new) {
            if self.region.count(huge_page, pages, is_first.into()) {
                /// Available since Linux 6.1, but not defined by every C library.
                #[cfg(target_os = "linux")]
                const MADV_COLLAPSE: libc::c_int = 25;
                #[cfg(target_os = "linux")]
                // SAFETY: this advice changes neither addresses nor content.
                unsafe {
                    self.region.advise(huge_page * PAGES..(huge_page + 1) * PAGES, MADV_COLLAPSE);
                }
            }
        }
    }

    /// Releases the pages that are entirely after the first `bytes` bytes. They then read as zero, and take memory
    /// again when written.
    ///
    /// # Safety
    /// The pages must be accessed only as atomics, because the effect is that of another thread storing zeros.
    pub unsafe fn release(&self, bytes: usize) {
        let kept = (self.resident_bytes(bytes) / PAGE_BYTES).min(self.pages.len());
        for (huge_page, pages, is_first) in self.by_huge_page(kept..self.written.fetch_min(kept, Ordering::Relaxed)) {
            let used = &mut lock(&self.region.huge_pages)[huge_page];
            *used = HugePageUsage {
                pages: used.pages - pages,
                extents: used.extents - usize::from(is_first),
                is_huge: false,
            };
        }
        // SAFETY: these pages belong only to this extent. The caller guarantees that zeroing them is sound.
        unsafe { self.region.discard(self.pages.start + kept..self.pages.end) };
    }

    /// Splits some of the extent's pages by huge page. Yields the huge page number, the page count, and whether they
    /// include the extent's first page in that huge page.
    fn by_huge_page(&self, own: Range<usize>) -> impl Iterator<Item = (usize, usize, bool)> {
        let (mut at, end) = (self.pages.start + own.start, self.pages.start + own.end);
        std::iter::from_fn(move || {
            let from = at;
            at = ((from / PAGES + 1) * PAGES).min(end).max(from);
            (from < end).then_some((from / PAGES, at - from, from == self.pages.start || from.is_multiple_of(PAGES)))
        })
    }
}

impl Drop for Extent {
    fn drop(&mut self) {
        // SAFETY: the extent is being dropped, so nothing accesses its pages any more.
        unsafe { self.release(0) };
        // With transparent huge pages set to `always`, the kernel would populate these pages again when a neighbor is
        // used.
        #[cfg(target_os = "linux")]
        // SAFETY: this advice changes neither addresses nor content.
        unsafe {
            self.region.advise(self.pages.clone(), libc::MADV_NOHUGEPAGE);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn used(extent: &Extent, huge_page: usize) -> (usize, usize, bool) {
        let HugePageUsage { pages, extents, is_huge } = lock(&extent.region.huge_pages)[huge_page];
        (pages, extents, is_huge)
    }

    #[test]
    fn shared_extents_become_a_huge_page_when_nearly_full_and_a_single_one_when_full() {
        let Some(page_size) = PageSize::simulated().find(|size| size.allows_huge_pages()) else {
            return println!("skipped: this system has no huge pages of 2 MiB");
        };
        let [first, second] = [0; 2].map(|_| Extent::new(301 * PAGE_BYTES, page_size).unwrap());
        first.mark_written(250 * PAGE_BYTES);
        second.mark_written(197 * PAGE_BYTES);
        assert_eq!(used(&first, 0), (447, 2, false));
        second.mark_written(usize::MAX);
        assert_eq!([0, 1].map(|page| used(&first, page)), [(461, 2, true), (90, 1, false)]);
        drop(second);
        assert_eq!([0, 1].map(|page| used(&first, page)), [(250, 1, false), (0, 0, false)]);

        let alone = Extent::new(601 * PAGE_BYTES, page_size).unwrap();
        alone.mark_written(511 * PAGE_BYTES);
        assert_eq!(used(&alone, 0), (511, 1, false));
        alone.mark_written(511 * PAGE_BYTES + 1);
        assert_eq!(used(&alone, 0), (512, 1, true));
    }

    #[test]
    fn larger_pages_are_never_collapsed_into_huge_ones() {
        for page_size in PageSize::simulated() {
            let extent = Extent::new(701 * PAGE_BYTES, page_size).unwrap();
            extent.mark_written(usize::MAX);
            assert_eq!(used(&extent, 0), (512, 1, page_size.allows_huge_pages()), "{page_size:?}");
        }
    }
}
