//! Reports on a replica's state, for operators and for the simulator's checkers.

use std::time::Duration;

use openraft::ServerState;
use stoa_protocol::message::ReplicaStatus;
use stoa_protocol::{LogIndex, PartitionId, ReplicaId};

use crate::log::LogPosition;
use crate::log::types::LogId;
use crate::replica::Replica;

/// A replica's Raft state at one instant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RaftStatus {
    /// The Raft group.
    pub partition: PartitionId,
    /// The replica.
    pub replica: ReplicaId,
    /// Its current term.
    pub term: u64,
    /// Whether it believes that it is the leader of that term.
    pub leads: bool,
    /// On a leader, the age of its lease: the time since it sent the last message that a quorum acknowledged. `None`
    /// once a leadership transfer has begun, because the next leader does not wait for the lease to expire, so this one
    /// must stop serving lease reads.
    pub quorum_age: Option<Duration>,
    /// The index of its last entry.
    pub last: Option<u64>,
    /// The last entry that it knows to be committed.
    pub committed: Option<LogPosition>,
    /// The last entry that it has applied.
    pub applied: Option<LogPosition>,
    /// The last entry in its newest snapshot.
    pub snapshot: Option<LogPosition>,
    /// The last purged entry. The log starts after it.
    pub purged: Option<LogPosition>,
}

impl Replica {
    /// This replica's current Raft state.
    pub fn raft_status(&self) -> RaftStatus {
        let metrics = self.metrics();
        let position = |id: &Option<LogId>| id.map(|id| LogPosition { index: id.index, term: id.leader_id.term });
        RaftStatus {
            partition: self.partition(),
            replica: self.id(),
            term: metrics.current_term,
            leads: metrics.state == ServerState::Leader,
            quorum_age: metrics
                .last_quorum_acked
                .filter(|_| !self.is_transferring_leadership(metrics.current_term))
                .map(|acked| self.context.since(acked.into_inner())),
            last: metrics.last_log_index,
            committed: position(&metrics.local_committed),
            applied: position(&metrics.last_applied),
            snapshot: position(&metrics.snapshot),
            purged: position(&metrics.purged),
        }
    }

    /// The status for operators. The caller fills in `rows` and `bytes` from the state machine.
    pub fn status(&self) -> ReplicaStatus {
        let leader = self.leader();
        let metrics = self.metrics();
        let index = |id: &Option<LogId>| LogIndex(id.as_ref().map_or(0, |id| id.index));
        ReplicaStatus {
            partition: self.partition,
            leader,
            term: metrics.current_term,
            last: LogIndex(metrics.last_log_index.unwrap_or(0)),
            committed: index(&metrics.local_committed),
            applied: index(&metrics.last_applied),
            rows: 0,
            bytes: 0,
            trouble: self.halt_reason().unwrap_or_else(|| match self.is_caught_up() {
                true => String::new(),
                false => "catching up".into(),
            }),
        }
    }

    /// The number of entries that the slowest follower lacks, or 0 if this replica is not the leader.
    pub fn follower_lag(&self) -> u64 {
        let metrics = self.metrics();
        let min_matched =
            metrics.replication.iter().flatten().map(|(_, id)| id.as_ref().map_or(0, |id| id.index)).min();
        metrics.last_log_index.zip(min_matched).map_or(0, |(last, min_matched)| last.saturating_sub(min_matched))
    }

    /// The time spent applying entries since this replica started.
    pub fn apply_time(&self) -> Duration {
        self.apply_time.total()
    }
}
