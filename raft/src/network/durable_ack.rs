//! The state that a Raft response declares to be durable. Raft requires it to be on disk before the response is sent,
//! and the simulator checks that.

use stoa_protocol::ReplicaId;

use crate::log::LogPlace;
use crate::log::types::decode_snapshot_meta;
use crate::network::envelope::{RaftAnswer, RaftCall};
use crate::network::messages::Appended;

/// What a replica has acknowledged to another, and must still have after any crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Promise {
    /// It has granted its vote, and will vote for no other candidate in this term.
    Vote {
        /// The term.
        term: u64,
        /// The candidate.
        candidate: ReplicaId,
    },
    /// It has the log up to this position.
    Entries(LogPlace),
}

impl Promise {
    /// What `response` to `request` acknowledges, if anything.
    pub fn of(call: &RaftCall, answer: &RaftAnswer) -> Option<Self> {
        let place = |id: &crate::log::types::LogId| LogPlace { index: id.index, term: id.leader_id.term };
        match (call, answer) {
            (RaftCall::Vote(asked), RaftAnswer::Vote(answer)) if answer.vote_granted => {
                let candidate = ReplicaId(asked.vote.leader_id.voted_for);
                Some(Self::Vote { term: asked.vote.leader_id.term, candidate })
            }
            (RaftCall::Append(append), RaftAnswer::Append(Appended::All)) => {
                append.entries.last().map(|entry| Self::Entries(place(&entry.log_id)))
            }
            (RaftCall::Append(_), RaftAnswer::Append(Appended::UpTo(Some(id)))) => Some(Self::Entries(place(id))),
            (RaftCall::SnapshotBegin { vote, meta, .. }, RaftAnswer::SnapshotInstalled(answer))
                if answer.vote == *vote =>
            {
                decode_snapshot_meta(meta).ok()?.last_log_id.map(|id| Self::Entries(place(&id)))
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
    fn granted_votes_and_taken_entries_bind_and_nothing_else_does() {
        let vote = Vote::new(3, 2);
        let asked = crate::network::messages::Candidacy::from(VoteRequest::<StoaTypes>::new(vote, None));
        let granted = |granted| RaftAnswer::Vote(VoteResponse::new(vote, None, granted));
        let bound = Promise::Vote { term: 3, candidate: ReplicaId(2) };
        assert_eq!(Promise::of(&RaftCall::Vote(asked.clone()), &granted(true)), Some(bound));
        assert_eq!(Promise::of(&RaftCall::Vote(asked.clone()), &granted(false)), None);
        assert_eq!(Promise::of(&RaftCall::PreVote(asked), &granted(true)), None, "a pre-vote binds nobody");
        let append = |entries: &[u64]| {
            let entries = entries.iter().map(|index| crate::log::types::Entry {
                log_id: log_id(3, *index),
                payload: openraft::EntryPayload::Blank,
            });
            RaftCall::Append(AppendEntriesRequest {
                vote: Vote::new_committed(3, 2),
                prev_log_id: None,
                entries: entries.collect(),
                leader_commit: None,
            })
        };
        let taken = Promise::Entries(LogPlace { index: 6, term: 3 });
        let success = RaftAnswer::Append(Appended::All);
        assert_eq!(Promise::of(&append(&[5, 6]), &success), Some(taken));
        assert_eq!(Promise::of(&append(&[]), &success), None, "a heartbeat");
        let partial = RaftAnswer::Append(Appended::UpTo(Some(log_id(3, 6))));
        assert_eq!(Promise::of(&append(&[6, 7]), &partial), Some(taken));
        let refused = RaftAnswer::Append(Appended::Conflict);
        assert_eq!(Promise::of(&append(&[5]), &refused), None);
    }
}
