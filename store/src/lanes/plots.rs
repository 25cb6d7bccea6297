//! Mapped memory that is too small for huge pages of its own. Pieces of one size lie side by side, whichever partition they are of, and
//! partitions fill at one pace. So they fill huge pages together, and the rows of many small partitions are read as fast as those of a
//! large one.

use std::collections::BTreeMap;
use std::ops::Range;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use memmap2::{MmapOptions, MmapRaw};

pub(super) const PAGE_BYTES: usize = 4 << 10;
/// Bytes of a huge page, and the alignment of words that are to lie in such: a mapping that begins elsewhere has none at its
/// ends.
pub(super) const HUGE_PAGE_BYTES: usize = 2 << 20;
const PAGES: usize = HUGE_PAGE_BYTES / PAGE_BYTES;

/// Written pages with which a huge page of several plots becomes one: the last plots of partitions are seldom full. An eighth of it is
/// then memory that no account has, at the most. That of a single plot must be full. A system that gives huge pages `always` does
/// not wait for this.
const SHARED_PAGES_MIN: usize = PAGES / 8 * 7;

/// Plots of a mapping, and its bytes unless a single plot has more. It is address space alone until it is written.
const FIELD_PLOTS: usize = 64;
const FIELD_BYTES_MAX: usize = 64 << 20;

/// By the bytes of its plots: the mapping that has the next one, and how many it has given away. Where memory lies shows in no answer.
static OPEN: Mutex<BTreeMap<usize, (Weak<Field>, usize)>> = Mutex::new(BTreeMap::new());

/// A mapping for plots of one size. Each is given away once; it goes with the last of them.
struct Field {
    map: MmapRaw,
    /// Where its first huge page begins.
    start: usize,
    plots: usize,
    huge_pages: Mutex<Vec<Use>>,
}

/// What is written of a huge page.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Use {
    pages: usize,
    plots: usize,
    is_huge: bool,
}

/// Zeroed pages, which are backed with memory as they are first written.
pub(super) struct Plot {
    field: Arc<Field>,
    /// Its pages among those of the field.
    pages: Range<usize>,
    /// How many of them have been written, from the first on. The writer alone looks.
    written: AtomicUsize,
}

fn lock<V>(mutex: &Mutex<V>) -> MutexGuard<'_, V> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// 4 KiB, or a multiple of that.
fn system_page_bytes() -> usize {
    #[cfg(target_os = "linux")]
    // SAFETY: it reads a number, and has no conditions.
    return usize::try_from(unsafe { libc::sysconf(libc::_SC_PAGESIZE) }).expect("Linux knows it");
    #[cfg(not(target_os = "linux"))]
    PAGE_BYTES
}

impl Field {
    /// Counts so many more written pages of a huge page, and plots that have some there; whether it is to become one now.
    fn count(&self, huge_page: usize, pages: usize, plots: usize) -> bool {
        let used = &mut lock(&self.huge_pages)[huge_page];
        (used.pages, used.plots) = (used.pages + pages, used.plots + plots);
        let is_full = used.pages >= if used.plots > 1 { SHARED_PAGES_MIN } else { PAGES };
        is_full && !std::mem::replace(&mut used.is_huge, true)
    }

    fn new(plot_bytes: usize) -> Option<Self> {
        let plots = (FIELD_BYTES_MAX / plot_bytes).clamp(1, FIELD_PLOTS);
        let huge_pages = (plots * plot_bytes).div_ceil(HUGE_PAGE_BYTES);
        let map = MmapRaw::from(MmapOptions::new().len((huge_pages + 1) * HUGE_PAGE_BYTES).map_anon().ok()?);
        let start = map.as_mut_ptr().align_offset(HUGE_PAGE_BYTES);
        Some(Self { map, start, plots, huge_pages: Mutex::new(vec![Use::default(); huge_pages]) })
    }

    /// A wish about some pages: without it everything works, slower or with more memory.
    ///
    /// # Safety
    /// What the advice does to their bytes is the caller's to answer for.
    #[cfg(target_os = "linux")]
    unsafe fn advise(&self, pages: Range<usize>, advice: libc::c_int) {
        assert!(self.start + pages.end * PAGE_BYTES <= self.map.len(), "pages {pages:?} are of this mapping");
        let first = self.map.as_mut_ptr().wrapping_add(self.start + pages.start * PAGE_BYTES);
        // SAFETY: they are whole pages of our own mapping, as asserted; the rest is as above.
        let _ = unsafe { libc::madvise(first.cast(), pages.len() * PAGE_BYTES, advice) };
    }
}

impl Plot {
    /// `None` if the system maps nothing more.
    pub fn new(bytes: usize) -> Option<Self> {
        // Advice goes to whole pages of the system, and must never reach a neighbour.
        let pages = bytes.next_multiple_of(system_page_bytes()) / PAGE_BYTES;
        let mut open = lock(&OPEN);
        let (last, given) = open.entry(pages * PAGE_BYTES).or_default();
        let field = match last.upgrade().filter(|field| *given < field.plots) {
            Some(field) => field,
            None => {
                let field = Arc::new(Field::new(pages * PAGE_BYTES)?);
                (*last, *given) = (Arc::downgrade(&field), 0);
                field
            }
        };
        *given += 1;
        Some(Self { field, pages: (*given - 1) * pages..*given * pages, written: AtomicUsize::new(0) })
    }

    /// Its first byte.
    pub fn first(&self) -> NonNull<u8> {
        let first = self.field.map.as_mut_ptr().wrapping_add(self.field.start + self.pages.start * PAGE_BYTES);
        NonNull::new(first).expect("a mapping has an address")
    }

    /// Its first so many bytes are written, or about to be. Pages that are full with that become a huge one, which costs a copy of them.
    #[inline]
    pub fn fill(&self, bytes: usize) {
        let (before, pages) = (self.written.load(Ordering::Relaxed), bytes.div_ceil(PAGE_BYTES).min(self.pages.len()));
        if pages > before {
            self.fill_pages(before..pages);
        }
    }

    fn fill_pages(&self, new: Range<usize>) {
        self.written.store(new.end, Ordering::Relaxed);
        for (huge_page, pages, is_first) in self.by_huge_page(new) {
            if self.field.count(huge_page, pages, is_first.into()) {
                /// Since Linux 6.1; not every C library names it.
                #[cfg(target_os = "linux")]
                const MADV_COLLAPSE: libc::c_int = 25;
                #[cfg(target_os = "linux")]
                // SAFETY: neither addresses nor bytes change.
                unsafe {
                    self.field.advise(huge_page * PAGES..(huge_page + 1) * PAGES, MADV_COLLAPSE);
                }
            }
        }
    }

    /// Gives the pages back that lie wholly behind the first so many bytes: they read as zero, and take memory when they are written again.
    ///
    /// # Safety
    /// They are reached as atomics alone: it is as if another thread had stored zeros.
    pub unsafe fn release(&self, bytes: usize) {
        let kept = (bytes.next_multiple_of(system_page_bytes()) / PAGE_BYTES).min(self.pages.len());
        for (huge_page, pages, is_first) in self.by_huge_page(kept..self.written.fetch_min(kept, Ordering::Relaxed)) {
            let used = &mut lock(&self.field.huge_pages)[huge_page];
            *used = Use { pages: used.pages - pages, plots: used.plots - usize::from(is_first), is_huge: false };
        }
        #[cfg(target_os = "linux")]
        // SAFETY: the mapping is private and anonymous, and these pages are of this plot alone; the rest is as above.
        unsafe {
            self.field.advise(self.pages.start + kept..self.pages.end, libc::MADV_DONTNEED);
        }
    }

    /// The huge pages that some of its pages lie in; how many lie in each, and whether its first one there is among them.
    fn by_huge_page(&self, own: Range<usize>) -> impl Iterator<Item = (usize, usize, bool)> {
        let (mut at, end) = (self.pages.start + own.start, self.pages.start + own.end);
        std::iter::from_fn(move || {
            let from = at;
            at = ((from / PAGES + 1) * PAGES).min(end).max(from);
            (from < end).then_some((from / PAGES, at - from, from == self.pages.start || from.is_multiple_of(PAGES)))
        })
    }
}

impl Drop for Plot {
    fn drop(&mut self) {
        // SAFETY: nobody reaches them any more.
        unsafe { self.release(0) };
        // A system that gives huge pages `always` would fill them again for the sake of a neighbour.
        #[cfg(target_os = "linux")]
        // SAFETY: neither addresses nor bytes change.
        unsafe {
            self.field.advise(self.pages.clone(), libc::MADV_NOHUGEPAGE);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn used(plot: &Plot, huge_page: usize) -> (usize, usize, bool) {
        let Use { pages, plots, is_huge } = lock(&plot.field.huge_pages)[huge_page];
        (pages, plots, is_huge)
    }

    #[test]
    fn plots_become_a_huge_page_together_when_it_is_nearly_full_and_a_single_one_when_it_is_full() {
        let [first, second] = [0; 2].map(|_| Plot::new(301 * PAGE_BYTES).unwrap());
        first.fill(250 * PAGE_BYTES);
        second.fill(197 * PAGE_BYTES);
        assert_eq!(used(&first, 0), (447, 2, false));
        second.fill(usize::MAX);
        assert_eq!([0, 1].map(|page| used(&first, page)), [(461, 2, true), (90, 1, false)]);
        drop(second);
        assert_eq!([0, 1].map(|page| used(&first, page)), [(250, 1, false), (0, 0, false)]);

        let alone = Plot::new(601 * PAGE_BYTES).unwrap();
        alone.fill(511 * PAGE_BYTES);
        assert_eq!(used(&alone, 0), (511, 1, false));
        alone.fill(511 * PAGE_BYTES + 1);
        assert_eq!(used(&alone, 0), (512, 1, true));
    }
}
