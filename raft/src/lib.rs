//! Multi-Raft replication: the replicas of all Raft groups on a node, and the write-ahead log (WAL) that they share.
//! This is the only crate that uses openraft.
//!
//! It knows nothing about sockets, TLS, clients or the command line. It reaches other nodes through
//! [`Transport`](stoa_env::Transport), files through [`Disk`](stoa_env::Disk) and time through
//! [`Clock`](stoa_env::Clock).
//!
//! Each folder depends only on those below it. Start reading at [`Replica`].
//!
//! | Folder | Contents |
//! |---|---|
//! | `replica` | One replica: proposals, reads, elections, quiescence, membership changes and compaction |
//! | `network` | Raft RPCs, message batching, snapshot transfer and rate limits |
//! | `machine` | The state machines: a partition of the store, and the cluster [`metadata`] |
//! | `snapshot` | Snapshot files |
//! | `log` | The log of one group, and openraft's type parameters |
//! | `runtime` | Timing, and openraft's access to the node's clock and randomness |
//! | [`wal`] | The node's write-ahead log: group commit and crash recovery |
//!
//! "Group" means a Raft group unless a comment says "feature group". Openraft's terms differ from the Raft paper's in
//! three places: a *vote* holds `currentTerm` and `votedFor`, a *log ID* is a term and an index, and to *purge* is to
//! discard a prefix of the log.

mod apply_time;
mod between;
mod budget;
mod bundle;
mod changes;
mod checksum;
mod couriers;
mod cuts;
mod envelope;
mod epochs;
mod first_entry;
mod force;
mod life;
mod log;
#[cfg(test)]
mod lone;
mod machine;
mod messages;
mod network;
mod options;
mod pacing;
mod partition;
mod partition_time;
mod pauses;
mod peers;
mod promise;
mod proposals;
mod purge;
mod quiet;
mod recent_writers;
mod reconfigure;
mod replica;
mod rest;
pub mod root;
mod runtime;
mod runtime_channel;
mod runtime_watch;
mod seam;
mod snapshots;
mod standing;
mod state_machine;
#[cfg(test)]
mod storage_suite;
mod succession;
mod thawing;
mod throttle;
mod transfer;
mod turns;
mod types;
mod verdicts;
mod vouched;
pub mod wal;

pub use budget::{NODE_BYTES_MAX, NodeBudget, PROPOSALS_MAX};
pub use bundle::{answer_bundle, open_bundle};
pub use changes::Scan;
pub use couriers::Couriers;
pub use cuts::CutBounds;
pub use envelope::{Envelope, RaftAnswer, RaftCall, open_envelope, open_message, seal};
pub use epochs::Epochs;
pub use force::ForcedMembership;
pub use life::Life;
pub use log::{COMMAND_BYTES_MAX, GroupLog, LogSize};
pub use machine::{ApplyError, Machine, SnapshotChunk, SnapshotEnds, SnapshotPart};
pub use options::{RaftTiming, TimingError};
pub use partition::{PartitionMachine, PartitionView, partition_entry};
pub use peers::{CallError, Peers};
pub use promise::Promise;
pub use proposals::Proposed;
pub use reconfigure::Members;
pub use replica::{Replica, ReplicaEnvironment};
pub use runtime::NodeContext;
pub use standing::{LogPlace, Standing};
pub use turns::ApplyTurns;
pub use types::Reply;
pub use verdicts::Verdicts;
pub use vouched::Vouched;
