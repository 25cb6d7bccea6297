//! Coalesced heartbeats and leadership transfer requests. One message between two nodes replaces the individual Raft
//! heartbeats of all their quiescent groups.

use crate::wire::ids::{LogIndex, PartitionId, ReplicaId};

/// The entry for one quiescent Raft group. It asks another voter whether its log ends at the same entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GroupHeartbeat {
    /// The Raft group.
    pub partition: PartitionId,
    /// The receiving replica.
    pub to: ReplicaId,
    /// The term of the last log entry, which is also the term of the sender's vote.
    pub term: u64,
    /// The index of the last entry, which is committed.
    pub index: LogIndex,
    /// Whether the sender is the leader. If so, the receiver should quiesce too.
    pub leads: bool,
}
crate::wire_struct!(GroupHeartbeat { partition, to, term, index, leads });

/// The reply to a [`GroupHeartbeat`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HeartbeatReply {
    /// The receiver's log ends at the same index and term. If the leader sent the heartbeat, the receiver is now
    /// quiescent.
    Same,
    /// The replica is running, but its state does not match.
    Differs,
    /// No such replica runs on this node.
    Absent,
}
// Error messages keep the name that released versions use.
crate::wire_enum!(HeartbeatReply as "Echo", { 0 => Same, 1 => Differs, 2 => Absent });

/// A coalesced heartbeat from one node to another.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HeartbeatRequest {
    /// One entry for each Raft group that is quiescent on the sender and has a voter on the receiver.
    pub beats: Vec<GroupHeartbeat>,
}
crate::wire_struct!(HeartbeatRequest { beats: list });

/// The response to a [`HeartbeatRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeartbeatAnswer {
    /// One reply for each entry, in request order.
    pub echoes: Vec<HeartbeatReply>,
}
crate::wire_struct!(HeartbeatAnswer { echoes: list });

/// Asks a node to transfer the leadership of some partitions to the sender.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransferLeadershipRequest {
    /// The partitions. The sender has a voter in each.
    pub partitions: Vec<PartitionId>,
}
crate::wire_struct!(TransferLeadershipRequest { partitions: list });
