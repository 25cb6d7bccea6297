//! Messages whose wire format differs from openraft's own types. Nodes of all releases decode them, so the order of
//! their fields and variants must not change.

use openraft::raft::{AppendError, AppendResult, VoteRequest};
use serde::{Deserialize, Serialize};

use crate::log::types::{LogId, StoaTypes, Vote};

/// The response to AppendEntries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AppendResponse {
    /// All entries of the request are durable.
    All,
    /// The log is durable and matches the leader's up to this entry.
    UpTo(Option<LogId>),
    /// The log does not contain the request's previous entry.
    Conflict,
    /// The sender is no longer the leader.
    HigherVote(Vote),
}

impl AppendResponse {
    /// Converts openraft's result for a request whose last entry is `last`.
    pub(crate) fn of(result: AppendResult<StoaTypes>, last: Option<LogId>) -> Self {
        match result {
            Ok(matched) if matched == last => Self::All,
            Ok(matched) => Self::UpTo(matched),
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }

    /// Converts back, for a request with the entries after `before` up to `last`. Returns `None` if this cannot be a
    /// response to that request.
    pub(crate) fn result(self, before: Option<LogId>, last: Option<LogId>) -> Option<AppendResult<StoaTypes>> {
        match self {
            Self::All => Some(Ok(last)),
            Self::UpTo(matched) => (before..=last).contains(&matched).then_some(Ok(matched)),
            Self::Conflict => Some(Err(AppendError::Conflict { log_id: before?, hint: None })),
            Self::HigherVote(vote) => Some(Err(AppendError::HigherVote(vote))),
        }
    }
}

/// A RequestVote or pre-vote request.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct WireVoteRequest {
    /// The candidate and its term.
    pub vote: Vote,
    /// The last entry of its log.
    pub last_log_id: Option<LogId>,
    /// Whether the leader of the previous term has transferred leadership to it.
    pub is_successor: bool,
}

impl From<VoteRequest<StoaTypes>> for WireVoteRequest {
    fn from(VoteRequest { vote, last_log_id, leadership_transfer_from }: VoteRequest<StoaTypes>) -> Self {
        Self { vote, last_log_id, is_successor: leadership_transfer_from.is_some() }
    }
}

impl WireVoteRequest {
    /// Converts to openraft's request, on a voter whose current vote is `own`. A term has at most one leader, so a
    /// voter that follows the leader of the previous term knows who transferred leadership, and may ignore that
    /// leader's lease. The lease of any other leader still holds.
    pub(crate) fn into_openraft(self, own: Vote) -> VoteRequest<StoaTypes> {
        let follows_it = own.committed && self.vote.leader_id.term.checked_sub(1) == Some(own.leader_id.term);
        let leadership_transfer_from = (self.is_successor && follows_it).then_some(own);
        VoteRequest { vote: self.vote, last_log_id: self.last_log_id, leadership_transfer_from }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::types::log_id;

    #[test]
    fn append_responses_round_trip_and_cannot_exceed_their_request() {
        let (before, last) = (Some(log_id(1, 4)), Some(log_id(2, 7)));
        let conflict = AppendError::Conflict { log_id: log_id(1, 4), hint: None };
        for result in [Ok(last), Ok(before), Err(conflict), Err(AppendError::HigherVote(Vote::new(3, 2)))] {
            assert_eq!(AppendResponse::of(result.clone(), last).result(before, last), Some(result));
        }
        assert_eq!(AppendResponse::UpTo(Some(log_id(2, 8))).result(before, last), None);
        assert_eq!(AppendResponse::Conflict.result(None, last), None);
    }

    #[test]
    fn a_successor_ends_the_lease_of_the_leader_before_it_and_no_other() {
        let ended = |is_successor, own| {
            WireVoteRequest { vote: Vote::new(5, 2), last_log_id: None, is_successor }
                .into_openraft(own)
                .leadership_transfer_from
        };
        let leader = Vote::new_committed(4, 1);
        assert_eq!((ended(true, leader), ended(false, leader)), (Some(leader), None));
        for other in [Vote::new_committed(3, 1), Vote::new_committed(5, 3), Vote::new(4, 1)] {
            assert_eq!(ended(true, other), None);
        }
    }
}
