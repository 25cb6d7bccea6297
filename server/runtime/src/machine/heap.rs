//! The heap of a program that runs a node: mimalloc, in huge pages unless the process is small.
//!
//! A write passes a dozen tasks of its group, whose memory has left the caches since the last one; in small pages each of these misses walks
//! the page tables too. But huge pages are mostly empty in a small process. So the heap begins in small ones, which become huge later.

use std::sync::{Mutex, PoisonError};

use super::mapping::Mapping;

/// The global allocator of such a program.
pub use mimalloc::MiMalloc as Heap;

/// From so many bytes on a process is large: above what a thousand empty partitions may take, 100 KiB each.
const LARGE_BYTES: u64 = 192 << 20;

/// With a smaller budget the pages stay small: what is unused of huge ones would be missed.
const BUDGET_BYTES_MIN: u64 = 1 << 30;

/// From so many percent of the budget on the heap keeps nothing that is free: it would count as used, and rows would be refused.
const TIGHT_PERCENT: u64 = 90;

/// The first GiB of the heap, while its pages are small.
static BEGINNING: Mutex<Option<Mapping>> = Mutex::new(None);

/// To be called first in `main`. mimalloc's own switch would deny huge pages to the whole process, the store included.
pub fn begin_in_small_pages() {
    let all = Mapping::all().unwrap_or_default();
    let in_heap = all.as_ptr().addr();
    let beginning = all.into_iter().find(|mapping| mapping.addresses.contains(&in_heap));
    *BEGINNING.lock().unwrap_or_else(PoisonError::into_inner) = beginning.inspect(Mapping::keep_pages_small);
}

/// Fits the heap to a process that has `own` bytes and may have `max`; 0 is no limit.
pub(super) fn fit(own: u64, max: u64) {
    if max > 0 && own >= max / 100 * TIGHT_PERCENT {
        // By itself mimalloc gives memory back after some seconds, and only while it is used.
        mimalloc::collect(true);
    }
    if own >= LARGE_BYTES
        && (max == 0 || max >= BUDGET_BYTES_MIN)
        && let Some(beginning) = BEGINNING.lock().unwrap_or_else(PoisonError::into_inner).take()
    {
        // It is copied, which no thread of the runtime should wait for.
        let _small_pages_do =
            std::thread::Builder::new().name("heap".into()).spawn(move || beginning.make_pages_huge());
    }
}
