//! Why a backup, verification or restore failed.

use stoa_client::{AdminError, ScanError, WriteError};
use stoa_protocol::consequence::Unaccepted;
use stoa_storage::StorageError;

/// A failed operation.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The storage is unreachable, full or denies access.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// A file of the backup is missing or damaged.
    #[error("{file} {problem}")]
    Damaged {
        /// Its full path or URL.
        file: String,
        /// What is wrong with it.
        problem: String,
    },
    /// An intact file needs another encryption key or a newer release.
    #[error("{file} {problem}")]
    Unreadable {
        /// Its full path or URL.
        file: String,
        /// What it needs.
        problem: String,
    },
    /// The request is unsafe or impossible.
    #[error("{0}")]
    Refused(String),
    /// A restore has consequences that the caller has not accepted.
    #[error(transparent)]
    Unaccepted(#[from] Unaccepted),
    /// A restore failed after it had begun to write.
    #[error("the restore is incomplete; run the command again with --backup {backup} to finish it")]
    Incomplete {
        /// The number of the backup.
        backup: u64,
        /// The cause.
        #[source]
        cause: Box<Error>,
    },
    /// A catalog request failed.
    #[error(transparent)]
    Catalog(#[from] AdminError),
    /// Rows could not be read.
    #[error("cannot back up {group}")]
    Scan {
        /// The feature group.
        group: String,
        /// The cause.
        source: ScanError,
    },
    /// A feature group could not be opened or written.
    #[error("cannot access {group}")]
    Group {
        /// The feature group.
        group: String,
        /// The cause.
        source: WriteError,
    },
}

/// Joins the first few items for a message.
pub(crate) fn first_few(items: &[String], separator: &str) -> String {
    const SHOWN_MAX: usize = 20;
    let shown = items[..items.len().min(SHOWN_MAX)].join(separator);
    match items.len().saturating_sub(SHOWN_MAX) {
        0 => shown,
        more => format!("{shown}{separator}and {more} more"),
    }
}
