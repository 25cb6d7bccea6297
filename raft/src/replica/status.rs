//! A snapshot of a replica's Raft state, for operators and for the simulator's checkers.

use std::time::Duration;

use openraft::ServerState;
use stoa_protocol::{PartitionId, ReplicaId};

use crate::log::LogPlace;
use crate::log::types::LogId;
use crate::replica::Replica;

/// A replica's Raft state at one instant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Standing {
    /// The Raft group.
    pub partition: PartitionId,
    /// The replica.
    pub replica: ReplicaId,
    /// Its current term.
    pub term: u64,
    /// Whether it believes that it is the leader of that term.
    pub leads: bool,
    /// On a leader, the time since it sent the last message that a quorum acknowledged. It is `None` once a leadership
    /// transfer has begun: the next leader does not wait for the lease, so this one serves no more lease reads.
    pub quorum_age: Option<Duration>,
    /// The index of its last entry.
    pub last: Option<u64>,
    /// The last entry that it knows to be committed.
    pub committed: Option<LogPlace>,
    /// The last entry that it has applied.
    pub applied: Option<LogPlace>,
    /// The last entry in its newest snapshot.
    pub snapshot: Option<LogPlace>,
    /// The last purged entry. The log starts after it.
    pub purged: Option<LogPlace>,
}

impl Replica {
    /// This replica's current Raft state.
    pub fn standing(&self) -> Standing {
        let metrics = self.metrics();
        let place = |id: &Option<LogId>| id.map(|id| LogPlace { index: id.index, term: id.leader_id.term });
        Standing {
            partition: self.partition(),
            replica: self.id(),
            term: metrics.current_term,
            leads: metrics.state == ServerState::Leader,
            quorum_age: metrics
                .last_quorum_acked
                .filter(|_| !self.hands_over(metrics.current_term))
                .map(|acked| self.context.since(acked.into_inner())),
            last: metrics.last_log_index,
            committed: place(&metrics.local_committed),
            applied: place(&metrics.last_applied),
            snapshot: place(&metrics.snapshot),
            purged: place(&metrics.purged),
        }
    }
}
