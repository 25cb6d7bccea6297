//! A replica votes for at most one candidate per term, even across crashes.

use std::collections::BTreeMap;

use crate::storage::frames::Vote;

/// The candidate of each term's vote, by node and Raft group.
#[derive(Debug, Default)]
pub struct SingleVote {
    granted: BTreeMap<(u64, u64), BTreeMap<u64, u64>>,
}

impl SingleVote {
    /// Checks a vote that `node` has granted or persisted.
    pub fn check(&mut self, node: u64, group: u64, vote: Vote) -> Option<String> {
        if vote.committed {
            // A committed vote only records a leader that others may have elected.
            return None;
        }
        let granted = self.granted.entry((node, group)).or_default();
        // A new replica first persists a vote for itself in term 0. A different candidate means a different replica.
        if vote.term == 0 && granted.get(&0).is_some_and(|first| *first != vote.candidate) {
            granted.clear();
        }
        let first = *granted.entry(vote.term).or_insert(vote.candidate);
        (first != vote.candidate).then(|| {
            format!(
                "node {node}, group {group}, term {}: it voted for replica {first}, and then for {}",
                vote.term, vote.candidate
            )
        })
    }

    /// The ID of the node's replica of `group`, taken from its vote in term 0.
    pub fn replica(&self, node: u64, group: u64) -> Option<u64> {
        self.granted.get(&(node, group))?.get(&0).copied()
    }

    /// Records that the node's replica of `group` was erased.
    pub fn forget(&mut self, node: u64, group: u64) {
        self.granted.remove(&(node, group));
    }

    /// Records that all replicas of the node were erased.
    pub fn forget_all(&mut self, node: u64) {
        self.granted.retain(|(other, _), _| *other != node);
    }
}
