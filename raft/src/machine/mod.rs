//! The state machines that Raft groups replicate. They know nothing about the network or about replicas.
//!
//! Start at the [`Machine`] trait. [`partition`] implements it for a partition of the store, and [`metadata`] for the
//! cluster metadata. [`adapter`] connects a `Machine` and its snapshots to openraft.

pub(crate) mod adapter;
pub(crate) mod apply_results;
pub(crate) mod apply_time;
pub mod metadata;
pub(crate) mod partition;
mod partition_time;
mod recent_writers;
pub(crate) mod scheduler;

use std::any::Any;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use stoa_protocol::codec::DecodeError;
use stoa_protocol::{ErrorBody, LogIndex};
pub use stoa_store::SnapshotPart;

use crate::machine::apply_results::ApplyResults;
use crate::snapshot::{SnapshotChunk, SnapshotEnds};

/// Why a committed command was not applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ApplyError {
    /// The state machine rejects the command, as it does on every replica. The proposer gets this error, and the
    /// replica continues.
    Refused(ErrorBody),
    /// The command touches state that is damaged on this replica. Nothing was applied, and the replica halts.
    Damaged(String),
    /// This release cannot decode the command: a newer one wrote it, or its checksums missed some damage. Other
    /// replicas may be able to apply it, so skipping it would make this one diverge. The replica halts.
    Unreadable(DecodeError),
}

impl ApplyError {
    /// Whether every replica gets the same result, whatever its release and the state of its disk.
    pub fn is_deterministic(&self) -> bool {
        matches!(self, Self::Refused(_))
    }
}

impl std::fmt::Display for ApplyError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Refused(error) => error.fmt(f),
            Self::Damaged(what) => f.write_str(what),
            Self::Unreadable(error) => write!(f, "cannot decode the command: {error}"),
        }
    }
}

impl std::error::Error for ApplyError {}

impl From<ErrorBody> for ApplyError {
    fn from(error: ErrorBody) -> Self {
        Self::Refused(error)
    }
}

/// A deterministic state machine: the same commands produce the same state and replies on every replica.
///
/// Invalid user input must result in [`ApplyError::Refused`], identically on every replica. A panic, or a command that
/// this release cannot decode, halts only this group on this node.
pub trait Machine: Any + Send + Sync {
    /// Whether the state machine verifies snapshot chunks itself before it uses them. If so, it gets them memory-mapped
    /// and unread. Otherwise they are read and verified against their checksums first.
    fn checks_chunks(&self) -> bool {
        false
    }

    /// Applies the command at `index`. Indexes increase; entries without a command go to [`Machine::skip`].
    fn apply(&mut self, index: LogIndex, command: &Bytes) -> Result<Bytes, ApplyError>;

    /// Tracks which entries were rejected or were duplicates. Only a state machine with change streams needs this.
    fn apply_results(&self) -> Arc<ApplyResults> {
        Arc::default()
    }

    /// Records that the entry at `index` has no command.
    fn skip(&mut self, index: LogIndex);

    /// Captures the current state. The iterator yields its chunks while further commands are applied. It may refer to
    /// chunks of `base`, an earlier snapshot of this state machine, instead of encoding them again. An error ends the
    /// iterator and aborts the snapshot.
    fn snapshot(&self, base: Option<&SnapshotEnds>) -> Box<dyn Iterator<Item = io::Result<SnapshotPart>> + Send>;

    /// Replaces the state with that of a snapshot, or keeps the old state on an error. The chunks are immutable, so the
    /// state machine may keep them and read them lazily.
    fn restore(&mut self, chunks: Vec<SnapshotChunk>) -> io::Result<()>;

    /// Verifies one restored chunk that would otherwise be verified by its first reader. Returns false if there was
    /// none.
    fn verify_next_chunk(&mut self) -> bool {
        false
    }

    /// Loads about `rows` rows from the restored snapshot's chunks into memory, and returns whether more remain. An
    /// error is local to this replica and halts it.
    fn hydrate(&mut self, _rows: usize) -> io::Result<bool> {
        Ok(false)
    }

    /// Does one step of deferred maintenance, such as releasing memory, and returns whether more remains. It must not
    /// be visible to commands or readers. A panic halts the replica, as in `apply`.
    fn compact_memory(&mut self) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use stoa_protocol::ClusterId;
    use stoa_protocol::codec::Wire;
    use stoa_store::StoreOptions;

    use super::*;
    use crate::machine::metadata::{MetadataCommand, MetadataMachine};
    use crate::machine::partition::PartitionMachine;

    #[test]
    fn undecodable_commands_differ_from_deterministic_rejections() {
        let newer = Bytes::from_static(&[0xff; 24]);
        let (mut partition, view) = PartitionMachine::new(StoreOptions::default(), 1, Arc::new(stoa_env::RealClock));
        let (mut root, state) = MetadataMachine::new(ClusterId(1), 1);
        let before = (view.digest(), state.borrow().clone());
        for error in [partition.apply(LogIndex(1), &newer), root.apply(LogIndex(1), &newer)].map(Result::unwrap_err) {
            assert!(!error.is_deterministic(), "{error}");
        }
        assert_eq!((view.digest(), state.borrow().clone()), before, "nothing was applied");
        let refused = root.apply(LogIndex(1), &MetadataCommand::RaiseVersion(0).to_bytes().into());
        assert!(refused.unwrap_err().is_deterministic());
    }
}
