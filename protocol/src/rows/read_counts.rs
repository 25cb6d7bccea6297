//! Counts the rows of reads by status.

/// Rows that were read, by status.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RowCounts {
    /// Found, and not expired.
    pub found: u64,
    /// Not found.
    pub missing: u64,
    /// Older than the TTL.
    pub expired: u64,
}
crate::wire_struct!(RowCounts { found, missing, expired });

impl RowCounts {
    /// Their sum.
    pub fn total(self) -> u64 {
        self.found + self.missing + self.expired
    }

    /// The share that was missing or expired.
    pub fn miss_share(self) -> f64 {
        (self.missing + self.expired) as f64 / self.total().max(1) as f64
    }
}

impl std::ops::AddAssign for RowCounts {
    #[inline]
    fn add_assign(&mut self, other: Self) {
        *self = [self.found + other.found, self.missing + other.missing, self.expired + other.expired].into();
    }
}

impl From<[u64; 3]> for RowCounts {
    #[inline]
    fn from([found, missing, expired]: [u64; 3]) -> Self {
        Self { found, missing, expired }
    }
}
