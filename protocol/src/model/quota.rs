//! Per-node request quotas, which keep a busy project from slowing down the others.

/// A project's limits on one node. A value of 0 means unlimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Quota {
    /// Requests per second.
    pub requests_per_s: u32,
    /// Rows read or written per second.
    pub rows_per_s: u32,
    /// MiB of requests and responses per second.
    pub mib_per_s: u32,
    /// Concurrent requests.
    pub at_once: u32,
}
crate::wire_struct!(Quota { requests_per_s, rows_per_s, mib_per_s, at_once });

impl Quota {
    /// Whether nothing is limited.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// A project's current usage of its quota on one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QuotaUse {
    /// The project.
    pub project: String,
    /// Its limits.
    pub quota: Quota,
    /// Requests per second, over the last few seconds.
    pub requests_per_s: u32,
    /// Rows per second.
    pub rows_per_s: u32,
    /// KiB per second.
    pub kib_per_s: u32,
    /// Requests in flight.
    pub at_once: u32,
    /// Requests rejected since the node started.
    pub refused: u64,
}
crate::wire_struct!(QuotaUse { project, quota, requests_per_s, rows_per_s, kib_per_s, at_once, refused });
