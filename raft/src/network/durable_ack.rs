//! The state that a Raft response declares to be durable. Raft requires it to be on disk before the response is sent,
//! and the simulator checks that.

use stoa_protocol::ReplicaId;

use crate::log::LogPosition;
use crate::log::types::decode_snapshot_meta;
use crate::network::envelope::{RaftRequest, RaftResponse};
use crate::network::messages::AppendResponse;

/// What a replica has acknowledged to another, and must still have after any crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DurableAck {
    /// It has granted its vote, and will vote for no other candidate in this term.
    Vote {
        /// The term.
        term: u64,
        /// The candidate.
        candidate: ReplicaId,
    },
    /// It has the log up to this position.
    Entries(LogPosition),
}

impl DurableAck {
    /// What `response` to `request` acknowledges, if anything.
    pub fn of(request: &RaftRequest, response: &RaftResponse) -> Option<Self> {
        let position = |id: &crate::log::types::LogId| LogPosition { index: id.index, term: id.leader_id.term };
        match (request, response) {
            (RaftRequest::Vote(request), RaftResponse::Vote(response)) if response.vote_granted => {
                let candidate = ReplicaId(request.vote.leader_id.voted_for);
                Some(Self::Vote { term: request.vote.leader_id.term, candidate })
            }
            (RaftRequest::Append(append), RaftResponse::Append(AppendResponse::All)) => {
                append.entries.last().map(|entry| Self::Entries(position(&entry.log_id)))
            }
            (RaftRequest::Append(_), RaftResponse::Append(AppendResponse::UpTo(Some(id)))) => {
                Some(Self::Entries(position(id)))
            }
            (RaftRequest::SnapshotBegin { vote, meta, .. }, RaftResponse::SnapshotInstalled(response))
                if response.vote == *vote =>
            {
                decode_snapshot_meta(meta).ok()?.last_log_id.map(|id| Self::Entries(position(&id)))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::types::{StoaTypes, Vote, log_id};
    use openraft::raft::{AppendEntriesRequest, VoteRequest, VoteResponse};

    #[test]
    fn only_granted_votes_and_accepted_entries_must_be_durable() {
        let vote = Vote::new(3, 2);
        let request = crate::network::messages::WireVoteRequest::from(VoteRequest::<StoaTypes>::new(vote, None));
        let granted = |granted| RaftResponse::Vote(VoteResponse::new(vote, None, granted));
        let vote_ack = DurableAck::Vote { term: 3, candidate: ReplicaId(2) };
        assert_eq!(DurableAck::of(&RaftRequest::Vote(request.clone()), &granted(true)), Some(vote_ack));
        assert_eq!(DurableAck::of(&RaftRequest::Vote(request.clone()), &granted(false)), None);
        assert_eq!(DurableAck::of(&RaftRequest::PreVote(request), &granted(true)), None, "a pre-vote binds nobody");
        let append = |entries: &[u64]| {
            let entries = entries.iter().map(|index| crate::log::types::Entry {
                log_id: log_id(3, *index),
                payload: openraft::EntryPayload::Blank,
            });
            RaftRequest::Append(AppendEntriesRequest {
                vote: Vote::new_committed(3, 2),
                prev_log_id: None,
                entries: entries.collect(),
                leader_commit: None,
            })
        };
        let acknowledged = DurableAck::Entries(LogPosition { index: 6, term: 3 });
        let success = RaftResponse::Append(AppendResponse::All);
        assert_eq!(DurableAck::of(&append(&[5, 6]), &success), Some(acknowledged));
        assert_eq!(DurableAck::of(&append(&[]), &success), None, "a heartbeat");
        let partial = RaftResponse::Append(AppendResponse::UpTo(Some(log_id(3, 6))));
        assert_eq!(DurableAck::of(&append(&[6, 7]), &partial), Some(acknowledged));
        let refused = RaftResponse::Append(AppendResponse::Conflict);
        assert_eq!(DurableAck::of(&append(&[5]), &refused), None);
    }
}
