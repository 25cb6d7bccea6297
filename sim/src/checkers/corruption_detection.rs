//! Corruption is detected. A node that starts with corruption in the durable part of its log must not report all its
//! replicas as healthy, and a replica with a corrupt snapshot must not run. A new replica takes its place and gets the
//! data from its peers.

use crate::storage::snapshots::CorruptFile;

/// Checks a node after a restart. `healthy` is whether it reports all its replicas as healthy.
pub fn check(node: u64, healthy: bool, damaged: bool) -> Option<String> {
    (healthy && damaged)
        .then(|| format!("node {node}: its log is damaged where it was durable, and all of its replicas are well"))
}

/// Checks a node that has restarted with a corrupt snapshot file. `running` is its healthy replica of that Raft group,
/// if it has one.
pub fn check_files(node: u64, corrupt: &CorruptFile, running: Option<u64>) -> Option<String> {
    // A replacement replica does not use these files.
    let replica = running.filter(|running| corrupt.replica.is_none_or(|replica| replica == *running))?;
    let (group, file) = (corrupt.group, corrupt.file.display());
    Some(format!("node {node}: {file} is damaged where it was durable, and replica {replica} of group {group} is well"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_healthy_node_with_a_corrupt_log_is_reported() {
        assert!(check(1, true, true).is_some());
        assert_eq!([check(1, false, true), check(1, true, false), check(1, false, false)], [None, None, None]);
    }

    #[test]
    fn a_healthy_replica_with_a_corrupt_snapshot_is_reported_but_its_replacement_is_not() {
        let corrupt = |replica| CorruptFile { group: 2, replica, file: "snapshots/2/7-1-1/00000000.chunk".into() };
        assert!(check_files(1, &corrupt(Some(3)), Some(3)).is_some());
        assert!(check_files(1, &corrupt(None), Some(3)).is_some(), "whose files they are is what is damaged");
        assert_eq!(check_files(1, &corrupt(Some(3)), None), None);
        assert_eq!(check_files(1, &corrupt(Some(3)), Some(4)), None);
    }
}
