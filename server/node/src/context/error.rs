//! The reasons why a node does not start, or stops.

use stoa_protocol::NodeId;
use stoa_protocol::message::LogHeight;

use super::identity::IdentityError;

/// Why a node does not start, or stopped.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The data directory is of another node or cluster, or its identity is damaged.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The log cannot be opened.
    #[error("cannot open the write-ahead log: {0}")]
    Wal(#[from] stoa_raft::wal::WalError),
    /// Timing that contradicts itself.
    #[error("inconsistent replication timing settings: {0}")]
    Timing(#[from] stoa_raft::TimingError),
    /// A file of the data directory cannot be read or written.
    #[error("{doing}: {source}")]
    Io {
        /// What was being done.
        doing: String,
        /// What went wrong.
        source: std::io::Error,
    },
    /// The log is gone, and the identity is not.
    #[error(
        "node {node} cannot start: its write-ahead log is missing. Restore the current log, or empty the data \
         directory, start the node and run `stoa replica replace --node {node}`"
    )]
    LogGone {
        /// The node.
        node: NodeId,
    },
    /// The identity is gone, and the log is not.
    #[error(
        "the node cannot start: its data directory has a write-ahead log, but the identity file is missing. Restore \
         the file `identity`, or empty the data directory, start the node and run `stoa replica replace --node ID`"
    )]
    IdentityGone,
    /// At an earlier start the data directory was found to be an old image of itself.
    #[error(
        "{why} (detected at an earlier startup and recorded in the file old-image; remove that file only together \
         with the outdated data)"
    )]
    FoundOld {
        /// What was found.
        why: String,
    },
    /// The data directory is an old image of itself.
    #[error(
        "the data directory of node {node} is an outdated copy: its log ended at {found} when opened, but node {by} \
         has seen it reach {seen}. The node cannot rejoin because it has lost votes or writes that it acknowledged. \
         Restore the latest copy, or empty the data directory, start the node and run `stoa replica replace --node \
         {node}`"
    )]
    OldDisk {
        /// The node.
        node: NodeId,
        /// Who has seen more of it.
        by: NodeId,
        /// How far its log has reached.
        seen: LogHeight,
        /// How far it reaches.
        found: LogHeight,
    },
    /// The cluster is at a version that this node does not speak.
    #[error("{why}")]
    Version {
        /// Which, and what to do.
        why: String,
    },
    /// No other root node is of the same cluster as this one, as far as they answer.
    #[error(
        "no other reachable metadata group member belongs to the same cluster as this node: {each}; all nodes must \
         have certificates from the same CA (tls) and the same cluster ID (cluster.id)"
    )]
    Strangers {
        /// What each of them said.
        each: String,
    },
}
