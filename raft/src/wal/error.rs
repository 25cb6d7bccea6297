//! The errors of the WAL, classified by what the caller must do.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use super::WalIdentity;

/// An error of the write-ahead log. [`WalError::class`] says what to do about it.
#[derive(Debug, Clone, thiserror::Error)]
pub enum WalError {
    /// Retry: the queue has reached its size limit.
    #[error("the write-ahead log queue is full ({queued} of {limit} bytes); retry when it has drained")]
    Busy {
        /// The bytes waiting.
        queued: u64,
        /// The limit.
        limit: u64,
    },
    /// Retry: the disk is full. Only the reserve is left, which is kept for votes and admitted entries.
    #[error("the write-ahead log disk is full; entries are rejected until {wanted} bytes can be reserved again")]
    Full {
        /// The size of the reserve that must be recreated before entries are admitted again.
        wanted: u64,
    },
    /// Retry: the segments have reached their size limit. Groups must take snapshots and purge their logs.
    #[error(
        "write-ahead log segments use {live} of at most {limit} bytes; snapshot and compact the Raft groups that pin \
         the oldest segments"
    )]
    Overgrown {
        /// The bytes in segment files.
        live: u64,
        /// The limit.
        limit: u64,
    },
    /// Reject: the record exceeds a size limit.
    #[error("{what} of {bytes} bytes exceeds the write-ahead log limit of {limit}")]
    TooLarge {
        /// What was too large.
        what: &'static str,
        /// Its size.
        bytes: u64,
        /// The limit.
        limit: u64,
    },
    /// Reject: the log has reached its maximum number of groups.
    #[error("cannot add Raft group {group}: the write-ahead log is limited to {limit} groups; remove one first")]
    TooManyGroups {
        /// The group.
        group: u64,
        /// The limit.
        limit: u64,
    },
    /// Reject: the entries do not follow the group's last entry.
    #[error("Raft group {group} cannot append entry {got}: expected entry {expected}; truncate or purge first")]
    Gap {
        /// The group.
        group: u64,
        /// The index that must come next.
        expected: u64,
        /// The index that was given.
        got: u64,
    },
    /// Reject: the group's records may be damaged. It must be removed with `Wal::forget` and rebuilt from its peers.
    #[error(
        "Raft group {group} was marked as possibly damaged during log recovery; remove it and rebuild it with a new \
         replica ID"
    )]
    Suspect {
        /// The group.
        group: u64,
    },
    /// Reject: the options contradict each other.
    #[error("invalid write-ahead log options: {0}")]
    Options(&'static str),
    /// Stop: the log was closed.
    #[error("the write-ahead log is closed")]
    Closed,
    /// Stop: an append or a sync failed. The content of the disk is unknown until the log is opened again.
    #[error("the write-ahead log failed while {doing}: {source}; restart the node to recover the log")]
    Failed {
        /// The operation that failed.
        doing: &'static str,
        /// The I/O error.
        source: Arc<io::Error>,
    },
    /// Stop: a file could not be read, written or listed while the log was opened.
    #[error("cannot open the write-ahead log: {}: {source}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The I/O error.
        source: Arc<io::Error>,
    },
    /// Stop: the files belong to another cluster or node.
    #[error(
        "{}: the log belongs to {found}, but this is {expected}; give this node its own data directory",
        path.display()
    )]
    Foreign {
        /// The file.
        path: PathBuf,
        /// The identity in the file.
        found: WalIdentity,
        /// The identity of the node that opened it.
        expected: WalIdentity,
    },
    /// Stop: a later release wrote the files.
    #[error(
        "{}: the log has format {found}, but this release supports {supported}; run the version that wrote it",
        path.display()
    )]
    Version {
        /// The file.
        path: PathBuf,
        /// The file's format version.
        found: u32,
        /// The format version of this release.
        supported: u32,
    },
}

/// What the caller of the log must do about an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WalErrorClass {
    /// Try again later. Nothing was accepted.
    Retry,
    /// The request is invalid. Nothing was accepted.
    Reject,
    /// This process can no longer use the log.
    Stop,
}

impl WalError {
    /// What the caller must do.
    pub fn class(&self) -> WalErrorClass {
        match self {
            Self::Busy { .. } | Self::Full { .. } | Self::Overgrown { .. } => WalErrorClass::Retry,
            Self::TooLarge { .. }
            | Self::TooManyGroups { .. }
            | Self::Gap { .. }
            | Self::Suspect { .. }
            | Self::Options(_) => WalErrorClass::Reject,
            Self::Closed | Self::Failed { .. } | Self::Io { .. } | Self::Foreign { .. } | Self::Version { .. } => {
                WalErrorClass::Stop
            }
        }
    }

    pub(super) fn io(path: impl Into<PathBuf>, source: io::Error) -> Self {
        Self::Io { path: path.into(), source: Arc::new(source) }
    }

    pub(super) fn failed(doing: &'static str, source: io::Error) -> Self {
        Self::Failed { doing, source: Arc::new(source) }
    }
}

/// Whether an error means that the disk is full, which is a transient condition.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
