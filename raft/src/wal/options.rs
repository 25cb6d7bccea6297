//! The log's identity, options and limits.

use super::WalError;

/// The maximum payload of a frame. Real entries are much smaller; this limits what a corrupt length can make us
/// allocate.
pub const PAYLOAD_BYTES_MAX: usize = 32 << 20;

/// The largest segment file that is read. A segment exceeds `segment_bytes` by at most its preamble and one round.
pub const SEGMENT_FILE_BYTES_MAX: usize = 1 << 30;

/// The maximum size of a vote, commit index or purge point. Openraft's take a few dozen bytes.
pub const SMALL_BYTES_MAX: usize = 4 << 10;

/// The smallest segment size. It is still larger than a typical preamble, and lets tests roll segments often.
pub const SEGMENT_BYTES_MIN: u64 = 4 << 10;

/// The largest segment size. Recovery reads each file into memory as a whole.
pub const SEGMENT_BYTES_MAX: u64 = 256 << 20;

/// The upper limit of [`WalOptions::supersede_bytes_max`].
const SUPERSEDE_BYTES_MAX: u64 = 4 << 20;

/// The maximum number of groups on one node. The segment header lists them all, with eight bytes each.
pub const GROUPS_MAX: usize = 1 << 20;

const _: () = assert!(SEGMENT_BYTES_MIN < SEGMENT_BYTES_MAX);
const _: () = assert!(SEGMENT_BYTES_MAX as usize + 2 * PAYLOAD_BYTES_MAX < SEGMENT_FILE_BYTES_MAX);
const _: () = assert!(GROUPS_MAX * 8 + 1024 < PAYLOAD_BYTES_MAX);
const _: () = assert!(3 * SMALL_BYTES_MAX + 128 < PAYLOAD_BYTES_MAX);
const _: () = assert!(SUPERSEDE_BYTES_MAX < SEGMENT_BYTES_MAX);

/// The owner of a log. Opening the log of another cluster or node fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WalIdentity {
    /// The cluster's ID.
    pub cluster: u128,
    /// The node's ID.
    pub node: u64,
}

impl std::fmt::Display for WalIdentity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "node {} of cluster {:032x}", self.node, self.cluster)
    }
}

impl WalIdentity {
    /// The initial value of header checksums, so that another log's frames on a recycled block are invalid.
    pub(super) fn salt(self) -> u32 {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&self.cluster.to_le_bytes());
        hasher.update(&self.node.to_le_bytes());
        hasher.finalize()
    }
}

/// The sizes and limits of the write-ahead log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WalOptions {
    /// The size at which a new segment starts. Segments are the unit of deletion. The default is 64 MiB, about a second
    /// of heavy writing.
    pub segment_bytes: u64,
    /// The maximum bytes of entries that wait for the writer. At the limit, new entries get [`WalError::Busy`]. The
    /// default is 64 MiB.
    pub queue_bytes: u64,
    /// The maximum bytes written with one append and sync. The default is 8 MiB, a few milliseconds of a disk's
    /// bandwidth.
    pub round_bytes: u64,
    /// The maximum total size of all segments. At the limit, new entries get [`WalError::Overgrown`]. The default is 8
    /// GiB.
    pub max_live_bytes: u64,
    /// The size of a file that is deleted when the disk is full, so that admitted entries and votes can still be
    /// written. The default is 80 MiB. With 0, there is no reserve, and a full disk ends the log.
    pub reserve_bytes: u64,
}

impl Default for WalOptions {
    fn default() -> Self {
        Self {
            segment_bytes: 64 << 20,
            queue_bytes: 64 << 20,
            round_bytes: 8 << 20,
            max_live_bytes: 8 << 30,
            reserve_bytes: 80 << 20,
        }
    }
}

impl WalOptions {
    /// When the log is opened, a last segment with at most this many bytes of records is copied into the new one. So a
    /// node in a restart loop does not accumulate small files. It is a fraction of a segment, so that logs with small
    /// segments, like the simulator's, also keep some with their torn tails.
    pub(super) fn supersede_bytes_max(&self) -> u64 {
        (self.segment_bytes / 4).min(SUPERSEDE_BYTES_MAX)
    }

    /// Rejects options that contradict each other.
    pub(super) fn check(&self) -> Result<(), WalError> {
        let rules = [
            (
                (SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX).contains(&self.segment_bytes),
                "segment_bytes must be between 4 KiB and 256 MiB",
            ),
            (
                self.round_bytes > 0 && self.round_bytes <= self.queue_bytes,
                "round_bytes must be between 1 and queue_bytes",
            ),
            (self.max_live_bytes / 2 >= self.segment_bytes, "max_live_bytes must be at least the size of two segments"),
            (
                self.reserve_bytes == 0 || self.reserve_bytes >= self.queue_bytes.saturating_add(self.round_bytes),
                "reserve_bytes must be 0 or at least queue_bytes + round_bytes",
            ),
        ];
        match rules.iter().find(|(holds, _)| !holds) {
            Some((_, rule)) => Err(WalError::Options(rule)),
            None => Ok(()),
        }
    }
}
