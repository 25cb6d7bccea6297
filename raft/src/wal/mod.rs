//! The write-ahead log (WAL) of a node. All Raft groups share it, so that one sync acknowledges writes to many groups.
//!
//! Groups are numbers, and their entries, votes and commit indexes are opaque bytes. The WAL knows nothing about
//! openraft or the store.
//!
//! # Guarantees
//!
//! - Acknowledged data survives any crash. Data that was written but not synced is either made durable before
//!   [`Wal::open`] returns, or is discarded for good. So nobody acts on data that a second crash could lose.
//! - Damage before a position that a later record attests as durable is never mistaken for the end of the log. The
//!   groups that it may affect are reported as [`Recovered::suspect`], and all others open normally.
//! - Entries that were admitted ([`Wal::admit`]) are never rejected for lack of space.
//! - Disk usage falls again whatever the groups do. The entries that an idle group still needs are copied from an old
//!   segment to the newest, and the old one is deleted. A torn tail never prevents that. Damage to such an entry does,
//!   until its group has purged it ([`WalStats::to_purge`]).
//! - A failed append or sync ends the log. After a failed sync, the content of the disk is unknown, and the result of a
//!   retry would be meaningless.
//!
//! # Reading order
//!
//! 1. `log.rs`: the interface, [`Wal`].
//! 2. `frame.rs`, `segment.rs` and `hard_state.rs`: the format, which docs/internals/storage.md illustrates.
//! 3. `queue.rs` and `writer.rs`: group commit. A *round* is one append and sync of all pending requests.
//! 4. `writer/clean.rs`: reclaiming old segments.
//! 5. `recovery.rs` and `replay.rs`: crash recovery.
//!
//! # Limitations
//!
//! The WAL does not compress or encrypt, and leaves repair from other replicas to Raft. It finds bit rot only in bytes
//! that it reads. No later record attests the frames of the last sync before a crash, so damage to them looks like a
//! torn tail. [`Wal::close`] writes a mark that closes this gap for orderly shutdowns.

mod error;
mod frame;
mod hard_state;
mod log;
mod options;
mod queue;
mod recovery;
mod replay;
mod reservation;
mod retained;
mod segment;
mod stats;
mod timeout_disk;
mod writer;

pub(crate) use error::is_full;
pub use error::{WalError, WalErrorClass};
pub use hard_state::{Suspicion, SuspicionCause};
pub use log::{Recovered, RecoveredGroup, Wal};
pub use options::{
    GROUPS_MAX, PAYLOAD_BYTES_MAX, SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN, SMALL_BYTES_MAX, WalIdentity, WalOptions,
};
pub(crate) use queue::Payload;
pub use reservation::Reservation;
pub(crate) use retained::SHARED_BYTES_MIN;
pub use stats::WalStats;
