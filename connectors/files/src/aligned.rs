//! Page-aligned buffers for file reads.
//!
//! Large allocations start a few bytes after a page boundary. On some processors, the kernel's copy from the page cache
//! takes twice as long if the destination is not page-aligned.

use std::ops::Range;

const PAGE_BYTES: usize = 4_096;

/// Returns a page-aligned range of `bytes` bytes in `memory`, which grows if necessary. The range is not zeroed.
pub(crate) fn page_aligned(memory: &mut Vec<u8>, bytes: usize) -> Range<usize> {
    if memory.len() < bytes + PAGE_BYTES {
        memory.resize(bytes + PAGE_BYTES, 0);
    }
    let begin = memory.as_ptr().align_offset(PAGE_BYTES).min(PAGE_BYTES);
    begin..begin + bytes
}
