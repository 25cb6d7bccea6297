//! Purged log entries are covered by a snapshot that would survive a power loss.

use crate::storage::disk_log::GroupLog;

/// Checks the durable state of `node`, which has durably purged the entries of `group` up to `index`.
pub fn check(node: u64, group: u64, index: u64, durable: &GroupLog) -> Option<String> {
    let covered = durable.is_covered(index);
    (!covered).then(|| {
        let snapshot = durable.snapshot;
        format!("node {node}, group {group}: the log is purged up to {index}, and the snapshot ends at {snapshot:?}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_purge_beyond_the_snapshot_is_seen() {
        let covered = GroupLog { snapshot: Some(7), ..GroupLog::default() };
        assert_eq!(check(1, 2, 7, &covered), None);
        assert!(check(1, 2, 8, &covered).is_some());
        assert!(check(1, 2, 1, &GroupLog::default()).is_some());
    }
}
