//! Raft responses are durable before they are sent. When a replica grants a vote, acknowledges entries, or says that it
//! needs no snapshot of them, that vote or those entries would survive a power loss.

use stoa_raft::DurableAck;

use crate::storage::disk_log::GroupLog;
use crate::storage::frames::Vote;

/// Checks the durable log of `node` at the moment when it sends `promise`.
pub fn check(node: u64, group: u64, promise: DurableAck, durable: &GroupLog) -> Option<String> {
    if durable.suspect {
        return None;
    }
    match promise {
        DurableAck::Vote { term, candidate } => {
            let given = Vote { term, candidate: candidate.0, committed: false };
            let kept = durable.vote.is_some_and(|vote| vote.covers(&given));
            (!kept).then(|| {
                format!("node {node}, group {group}: it answers with {given:?}, and {:?} is on its disk", durable.vote)
            })
        }
        DurableAck::Entries(place) => {
            // A later leader may have replaced the entries since. That leader's vote is then on the disk.
            let kept = durable.term_at(place.index) == Some(place.term)
                || durable.is_covered(place.index)
                || durable.vote.is_some_and(|vote| vote.term > place.term && durable.term_at(place.index).is_some());
            (!kept).then(|| {
                let last = durable.entries.last_key_value();
                format!("node {node}, group {group}: it answers for entries up to {place:?}, and on its disk they end at {last:?}")
            })
        }
    }
}
