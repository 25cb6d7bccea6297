//! The result of applying a command.

use stoa_protocol::generation::RestoreCounts;
use stoa_protocol::message::WriteAnswer;
use stoa_protocol::{ErrorBody, LogIndex};

use crate::format::error::RestoreError;

/// The result of applying a command. It is the same on every replica, except for [`Outcome::Damaged`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The command has no result.
    Noop,
    /// The feature group now has the requested definition.
    Defined,
    /// The batch was applied, now or by an earlier entry.
    Wrote(WriteAnswer),
    /// The outcome of each write of a [`Pack`](crate::Pack), in order.
    Packed(Vec<Outcome>),
    /// The number of rows and tombstones removed.
    Swept(u32),
    /// A [split or merge step](crate::RepartitionStep) was applied. The meaning of the index depends on the step.
    Repartitioned(LogIndex),
    /// Rows were restored. The counts are all 0 for a command that replaces existing rows.
    Restored(RestoreCounts),
    /// The command was rejected and changed at most the partition time. The reason depends only on the log, so it can
    /// be returned to the client.
    Refused(ErrorBody),
    /// The command touches rows that are corrupt in the snapshot that the partition was restored from. Nothing was
    /// applied. Only this replica is affected, and it must stop and be replaced.
    Damaged(RestoreError),
}
