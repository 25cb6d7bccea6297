//! Leader completeness: a new leader has every entry that was committed in an earlier term, in its log or its snapshot.
//!
//! What counts is the term in which an entry was committed, not the entry's own term. The next leader may lack an entry
//! that its original leader never committed.

use super::committed::Committed;
use crate::storage::disk_log::GroupLog;

/// Checks the durable log of `node`, which has been elected in `term`.
pub fn check(node: u64, group: u64, term: u64, durable: &GroupLog, committed: &Committed) -> Option<String> {
    if durable.suspect {
        return None;
    }
    let covered = durable.snapshot.max(durable.purged.map(|purged| purged.index));
    let from = covered.map_or(0, |index| index + 1);
    let mut older = committed.entries_of(group)?.range(from..).filter(|(_, committed_entry)| committed_entry.by < term);
    let lacking = older.find(|(index, committed_entry)| {
        durable.entries.get(index).map(|entry| (entry.term, entry.hash))
            != Some((committed_entry.term, committed_entry.hash))
    });
    lacking.map(|(index, committed_entry)| {
        let has = durable.entries.get(index).map(|entry| entry.term);
        format!(
            "node {node} leads group {group} in term {term} without entry {index} of term {}, which was committed in term \
             {}; it has {has:?} there, and of its log {}",
            committed_entry.term,
            committed_entry.by,
            durable.extent()
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::disk_log::DurableEntry;
    use crate::storage::frames::LogId;

    #[test]
    fn an_entry_counts_from_the_term_in_which_it_was_committed() {
        let entries = |upto: u64| (1..=upto).map(|index| (index, DurableEntry::new(5, index))).collect();
        let follower = |led| GroupLog { entries: entries(3), led, ..GroupLog::default() };
        let elected = |led, term| {
            let mut committed = Committed::default();
            assert_eq!(committed.check(1, 7, LogId { term: 5, index: 3 }, &follower(led)), None);
            check(2, 7, term, &GroupLog { entries: entries(2), ..GroupLog::default() }, &committed)
        };
        assert_eq!(elected(Some(7), 6), None, "a leader of term 7 committed what one of term 5 had left");
        assert!(elected(Some(7), 8).is_some());
        assert!(elected(Some(5), 6).is_some(), "it was heard of in term 5");
    }
}
