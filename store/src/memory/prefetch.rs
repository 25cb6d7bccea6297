//! Prefetch hints.
//!
//! They target the L2 cache rather than L1. L1 supports only one or two dozen outstanding misses, after which further
//! requests stall. L2 supports several times as many, and is only a few nanoseconds away.

const LINE_BYTES: usize = 64;

/// Prefetches the cache line at which `value` starts. It does nothing except on x86_64 and aarch64.
#[inline(always)]
pub(crate) fn prefetch<T>(value: &T) {
    prefetch_at(std::ptr::from_ref(value).cast());
}

/// Prefetches all cache lines of a slice.
#[inline(always)]
pub(crate) fn prefetch_all<T>(values: &[T]) {
    let first: *const u8 = values.as_ptr().cast();
    let end = first.wrapping_add(size_of_val(values));
    // Start at a line boundary, so that each line is prefetched exactly once for any alignment.
    let mut at = first.wrapping_sub(first.addr() % LINE_BYTES);
    while at < end {
        prefetch_at(at);
        at = at.wrapping_add(LINE_BYTES);
    }
}

#[inline(always)]
fn prefetch_at(address: *const u8) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: a prefetch is not a memory access and has no observable effect, so any address is allowed. Every x86_64
    // CPU has SSE.
    unsafe {
        use std::arch::x86_64::{_MM_HINT_T1, _mm_prefetch};
        _mm_prefetch::<_MM_HINT_T1>(address.cast());
    }
    #[cfg(target_arch = "aarch64")]
    // SAFETY: `prfm` never faults and has no observable effect, so any address is allowed. Its intrinsic is unstable.
    unsafe {
        std::arch::asm!("prfm pldl2keep, [{}]", in(reg) address, options(nostack, preserves_flags, readonly));
    }
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    let _ = address;
}
