//! The address of an index segment. It is defined below the index because the garbage queue holds retired segments.

/// The address of an index segment: its first allocation unit and its number of units, which is a power of two.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SegmentAddr(u32);

/// The bits of a [`SegmentAddr`] that encode the unit count. The other 27 bits address enough units for a table's 2^32
/// rows.
const SIZE_BITS: u32 = 5;

impl SegmentAddr {
    /// Addresses `1 << units_log2` units, starting at `first`.
    pub fn new(first: u32, units_log2: u32) -> Self {
        assert!(first < 1 << (32 - SIZE_BITS) && units_log2 < 1 << SIZE_BITS, "unit {first} of an index has no place");
        Self(first << SIZE_BITS | units_log2)
    }

    /// The encoded address, as a directory stores it.
    pub fn number(self) -> u32 {
        self.0
    }
    /// The inverse of [`Self::number`].
    #[inline]
    pub fn of_number(number: u32) -> Self {
        Self(number)
    }

    #[inline]
    pub fn first(self) -> u32 {
        self.0 >> SIZE_BITS
    }
    #[inline]
    pub fn units_log2(self) -> u32 {
        self.0 & ((1 << SIZE_BITS) - 1)
    }
    /// The numbers of all its units.
    pub fn units(self) -> std::ops::Range<u32> {
        self.first()..self.first() + (1 << self.units_log2())
    }
}
