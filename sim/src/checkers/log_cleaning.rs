//! Every log can be cleaned. Whatever crashes have left in a node's segments, it can copy their live entries and delete
//! them, and it reports damage only if a fault has corrupted a log.

use stoa_raft::wal::WalStats;

/// The checker's name.
pub const CHECKER: &str = "every log can be cleaned";

/// Checks a log that has had time to finish a rewrite.
pub fn check_finished(node: u64, log: &WalStats) -> Option<String> {
    log.is_rewriting.then(|| format!("node {node} cannot clean its old segments: {log:?}"))
}

/// Checks a log that no fault has corrupted.
pub fn check_undamaged(node: u64, log: &WalStats) -> Option<String> {
    (log.segments_damaged > 0).then(|| format!("node {node} takes an intact segment for damaged: {log:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unfinished_rewrite_and_damage_are_reported() {
        let clean = WalStats::default();
        assert_eq!([check_finished(1, &clean), check_undamaged(1, &clean)], [None, None]);
        assert!(check_finished(1, &WalStats { is_rewriting: true, ..clean.clone() }).is_some());
        assert!(check_undamaged(1, &WalStats { segments_damaged: 1, ..clean }).is_some());
    }
}
