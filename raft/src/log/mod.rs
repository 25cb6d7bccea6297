//! The Raft log of one group, on top of the node's [WAL](crate::wal). It knows nothing about what commands mean, about
//! snapshots or about other replicas.
//!
//! Start at [`types`] for openraft's type parameters, then read [`group_log`].

pub(crate) mod group_log;
pub(crate) mod types;

/// The index and term of a log entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogPosition {
    /// The index. The first entry has index 0.
    pub index: u64,
    /// The entry's term.
    pub term: u64,
}
