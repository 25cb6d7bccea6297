//! The error for a snapshot that cannot be read.

use stoa_protocol::DecodeError;

/// The reason why a snapshot could not be restored. In every case, the caller needs another snapshot.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    /// The bytes are not a snapshot chunk.
    #[error("chunk {chunk} is not a snapshot chunk: it does not begin with SSN1")]
    Foreign {
        /// The chunk's position, from 0.
        chunk: u32,
    },
    /// This release cannot read the snapshot's format.
    #[error("chunk {chunk} has format {found}, but this release supports up to {known}")]
    Version {
        /// The chunk's position, from 0.
        chunk: u32,
        /// The format found.
        found: u16,
        /// The latest supported format.
        known: u16,
    },
    /// A length or checksum does not match.
    #[error("chunk {chunk} is damaged: length or checksum mismatch")]
    Damaged {
        /// The chunk's position, from 0.
        chunk: u32,
    },
    /// Reading a chunk from disk failed.
    #[error("chunk {chunk} cannot be read: {reason}")]
    Unreadable {
        /// The chunk's position, from 0.
        chunk: u32,
        /// The I/O error.
        reason: String,
    },
    /// A chunk is out of order.
    #[error("found chunk {found}, expected chunk {expected}")]
    Order {
        /// The chunk's position.
        expected: u32,
        /// The number stored in the chunk.
        found: u32,
    },
    /// The chunks end before the trailer, or continue after it.
    #[error("the snapshot does not end with its trailer")]
    Incomplete,
    /// A chunk's payload is not valid for its kind.
    #[error("cannot decode a chunk: {0}")]
    Bytes(#[from] DecodeError),
    /// The restored state differs from the saved one.
    #[error("the restored state differs from the one that was saved: {what}")]
    Digest {
        /// What differs.
        what: String,
    },
}

impl RestoreError {
    /// The position of the faulty chunk, if the error identifies one.
    pub fn chunk(&self) -> Option<u32> {
        match self {
            Self::Foreign { chunk }
            | Self::Version { chunk, .. }
            | Self::Damaged { chunk }
            | Self::Unreadable { chunk, .. } => Some(*chunk),
            Self::Order { .. } | Self::Incomplete | Self::Bytes(_) | Self::Digest { .. } => None,
        }
    }
}
