//! The size of the system's memory pages: 4 KiB on x86-64, and 4, 16 or 64 KiB on arm64.

/// The smallest page size.
pub(super) const SMALL_PAGE_BYTES: usize = 4 << 10;
/// The size of a huge page, and the alignment of memory that should use them. An unaligned mapping gets none at its
/// ends.
pub(super) const HUGE_PAGE_BYTES: usize = 2 << 20;

/// A power of two from [`SMALL_PAGE_BYTES`] to [`HUGE_PAGE_BYTES`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PageSize(usize);

impl PageSize {
    pub fn of_system() -> Self {
        // SAFETY: `sysconf` has no preconditions.
        let bytes = unsafe { libc::sysconf(libc::_SC_PAGESIZE) } as usize;
        assert!(
            bytes.is_power_of_two() && (SMALL_PAGE_BYTES..=HUGE_PAGE_BYTES).contains(&bytes),
            "pages of {bytes} bytes"
        );
        // The build that tests the code for macOS uses the page size of Apple silicon.
        Self(if cfg!(feature = "portable") { bytes.max(16 << 10) } else { bytes })
    }

    /// The sizes that this system can simulate, which are the multiples of its own.
    #[cfg(test)]
    pub fn simulated() -> impl Iterator<Item = Self> {
        [4 << 10, 16 << 10, 64 << 10].map(Self).into_iter().filter(|size| *size >= Self::of_system())
    }

    /// Rounds a size up to whole pages.
    #[inline]
    pub fn round_up(self, bytes: usize) -> usize {
        (bytes + (self.0 - 1)) & !(self.0 - 1)
    }

    /// Whether the system has huge pages of [`HUGE_PAGE_BYTES`]. With pages of 16 or 64 KiB they have 32 or 512 MiB,
    /// and a partly used one would waste too much.
    pub fn allows_huge_pages(self) -> bool {
        cfg!(target_os = "linux") && self.0 == SMALL_PAGE_BYTES
    }
}
