//! The statistics of the log.

use std::collections::BTreeMap;

use stoa_protocol::message::WalPosition;

/// The log's statistics. Counters and maximums start when it is opened.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WalStats {
    /// The bytes in segment files.
    pub live_bytes: u64,
    /// The maximum of `live_bytes`.
    pub live_bytes_worst: u64,
    /// The number of segment files.
    pub segments: u64,
    /// If the oldest segment cannot be cleaned because it is damaged: the last index that each group has in it. No
    /// segment is deleted until these groups have purged those entries.
    pub to_purge: BTreeMap<u64, u64>,
    /// The number of segments that could not be cleaned because they are damaged.
    pub segments_damaged: u64,
    /// The number of syncs.
    pub syncs: u64,
    /// The number of frames that syncs have made durable. The ratio to `syncs` shows how well group commit works.
    pub frames_synced: u64,
    /// The bytes that are queued or being written.
    pub queue_bytes: u64,
    /// The maximum of `queue_bytes`.
    pub queue_bytes_worst: u64,
    /// The bytes that were admitted and are not durable yet.
    pub admitted_bytes: u64,
    /// The maximum of `admitted_bytes`.
    pub admitted_bytes_worst: u64,
    /// The maximum number of groups.
    pub groups_worst: u64,
    /// The number of segments whose live entries were copied so that they could be deleted.
    pub segments_cleaned: u64,
    /// The number of removed groups. Their entries stay in the segments until those are deleted.
    pub groups_forgotten: u64,
    /// Whether a segment from before the last [rewrite](super::Wal::rewrite) is left.
    pub is_rewriting: bool,
    /// Whether a rewrite cannot finish, because a segment from before it is retained for a suspect group.
    pub is_rewrite_blocked: bool,
    /// Whether the disk is full, so that entries are rejected.
    pub full: bool,
    /// Whether the segments have reached their size limit, so that entries are rejected.
    pub is_at_size_limit: bool,
    /// The durable end of the log.
    pub height: WalPosition,
}
