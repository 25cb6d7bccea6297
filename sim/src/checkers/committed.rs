//! Committed entries are immutable. All logs that know an index to be committed have the same entry there, and no
//! replica truncates a committed entry unless a snapshot covers it.

use std::collections::BTreeMap;

use crate::storage::disk_log::{DurableEntry, GroupLog};
use crate::storage::frames::LogId;

/// The entry that is committed at an index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CommittedEntry {
    /// The entry's term.
    pub term: u64,
    /// The hash of its bytes.
    pub hash: u64,
    /// The earliest term in which any replica is known to have considered it committed. This is later than the entry's
    /// own term if its leader did not get that far.
    pub by: u64,
}

/// The committed entries, by Raft group and index.
#[derive(Debug, Default)]
pub struct Committed {
    entries: BTreeMap<u64, BTreeMap<u64, CommittedEntry>>,
    /// By node and Raft group: the index up to which the log has been compared.
    compared_upto: BTreeMap<(u64, u64), u64>,
}

impl Committed {
    /// Checks the durable log of `node`, which has learned from its leader that entries up to `upto` are committed.
    pub fn check(&mut self, node: u64, group: u64, upto: LogId, durable: &GroupLog) -> Option<String> {
        self.check_by(node, group, upto, durable.committed_by(upto.term), durable)
    }

    /// Like [`check`](Self::check), for a commit position that the leader of term `by` announced.
    pub fn check_by(&mut self, node: u64, group: u64, upto: LogId, by: u64, durable: &GroupLog) -> Option<String> {
        if durable.suspect {
            return None;
        }
        if let Some(term) = durable.term_at(upto.index).filter(|term| *term != upto.term) {
            return Some(format!(
                "node {node}, group {group}: {upto:?} is committed, and its entry there is of term {term}"
            ));
        }
        let compared_upto = self.compared_upto.entry((node, group)).or_default();
        let entries = self.entries.entry(group).or_default();
        // Skip entry 0: it is the initial membership, which is the same on all founding replicas.
        for (&index, entry) in durable.entries.range(*compared_upto + 1..=upto.index.max(*compared_upto + 1)) {
            if index > upto.index {
                break;
            }
            let committed_entry =
                entries.entry(index).or_insert(CommittedEntry { term: entry.term, hash: entry.hash, by });
            if (committed_entry.term, committed_entry.hash) != (entry.term, entry.hash) {
                return Some(format!(
                    "group {group}: entry {index} of term {} was committed, and node {node} knows one of term {} as \
                     committed",
                    committed_entry.term, entry.term
                ));
            }
            committed_entry.by = committed_entry.by.min(by);
        }
        *compared_upto = upto.index.max(*compared_upto);
        None
    }

    /// Checks that `node` loses no committed entry by truncating its log from index `from`.
    pub fn check_truncation(&self, node: u64, group: u64, from: u64, durable: &GroupLog) -> Option<String> {
        let entries = self.entries.get(&group)?;
        let lost = |(index, entry): (&u64, &DurableEntry)| {
            let committed = entries.get(index)?;
            ((committed.term, committed.hash) == (entry.term, entry.hash) && !durable.is_covered(*index))
                .then_some((*index, entry.term))
        };
        let (index, term) = durable.entries.range(from..).find_map(lost)?;
        Some(format!("node {node}, group {group}: entry {index} of term {term} was committed, and is cut off its log"))
    }

    /// Records that the node's log of `group` starts over.
    pub fn forget(&mut self, node: u64, group: u64) {
        self.compared_upto.remove(&(node, group));
    }

    /// Records that all logs of the node start over.
    pub fn forget_all(&mut self, node: u64) {
        self.compared_upto.retain(|(other, _), _| *other != node);
    }

    /// The committed entries of a Raft group, by index.
    pub fn entries_of(&self, group: u64) -> Option<&BTreeMap<u64, CommittedEntry>> {
        self.entries.get(&group)
    }
}
