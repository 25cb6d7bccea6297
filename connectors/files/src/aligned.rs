//! Room for what the system copies out of a file.
//!
//! Large pieces of memory begin a few bytes behind the beginning of a page. Some processors take twice as long for a copy to there, from
//! the beginning of another page, as for one from beginning to beginning.

use std::ops::Range;

const PAGE_BYTES: usize = 4_096;

/// Where so many bytes have room in `memory`, from the beginning of a page on. It grows if it must, and is not cleared.
pub(crate) fn room(memory: &mut Vec<u8>, bytes: usize) -> Range<usize> {
    if memory.len() < bytes + PAGE_BYTES {
        memory.resize(bytes + PAGE_BYTES, 0);
    }
    let begin = memory.as_ptr().align_offset(PAGE_BYTES).min(PAGE_BYTES);
    begin..begin + bytes
}
