//! What nodes tell each other of groups that rest, in place of a heartbeat for each, and which they want to lead.

use crate::ids::{LogIndex, PartitionId, ReplicaId};

/// A replica that rests asks another voter whether its log ends at the same entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Beat {
    /// The group.
    pub partition: PartitionId,
    /// The replica that is asked.
    pub to: ReplicaId,
    /// The term of the last entry, and of the asker's vote.
    pub term: u64,
    /// The index of the last entry, which is committed.
    pub index: LogIndex,
    /// Whether the asker leads: then the other is to rest, too.
    pub leads: bool,
}
crate::wire_struct!(Beat { partition, to, term, index, leads });

/// The answer to a [`Beat`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Echo {
    /// The log ends there, in that term. If the leader has asked, this replica rests.
    Same,
    /// Anything else.
    Differs,
    /// No such replica runs here.
    Absent,
}
crate::wire_enum!(Echo { 0 => Same, 1 => Differs, 2 => Absent });

/// All beats from one node to another.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PulseRequest {
    /// One for each group that rests at the asker and has a voter at the other.
    pub beats: Vec<Beat>,
}
crate::wire_struct!(PulseRequest { beats: list });

/// The answer to a [`PulseRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PulseAnswer {
    /// One for each beat, in order.
    pub echoes: Vec<Echo>,
}
crate::wire_struct!(PulseAnswer { echoes: list });

/// A node asks another to hand partitions over to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClaimRequest {
    /// The asker has a voter of each.
    pub partitions: Vec<PartitionId>,
}
crate::wire_struct!(ClaimRequest { partitions: list });
