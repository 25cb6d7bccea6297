//! Sweeps physically remove tombstones past their retention, and rows that expired at least that long ago.
//!
//! A sweep is a log command, so all replicas remove the same rows at the same index. It specifies a time and a range of
//! index hashes, which are equal on all replicas because they share the seed. The leader first
//! [estimates](crate::PartitionReader::estimate_sweep) what a sweep would remove, and proposes only those that have an
//! effect.

use stoa_protocol::FeatureGroupId;

/// Removes up to `rows_max` rows and tombstones from one hash range of a feature group, in order of hash and key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sweep {
    /// The leader's time when it proposed the sweep, in microseconds since 1970.
    pub stamp_us: i64,
    /// The feature group.
    pub group: FeatureGroupId,
    /// The lowest hash of the range.
    pub first_hash: u64,
    /// The highest hash of the range.
    pub last_hash: u64,
    /// The maximum number of rows and tombstones to remove, from 1 to
    /// [`SWEEP_ROWS_MAX`](stoa_protocol::limits::SWEEP_ROWS_MAX).
    pub rows_max: u32,
}

stoa_protocol::wire_struct!(Sweep { stamp_us, group, first_hash, last_hash, rows_max });
