//! Corruption is detected. A node that starts with corruption in the durable part of its log must not report all its
//! replicas as healthy, and a replica with a corrupt snapshot must not run. A new replica takes its place and gets the
//! data from its peers.

use crate::storage::snapshots::Rot;

/// Checks a node after a restart. `healthy` is whether it reports all its replicas as healthy.
pub fn judge(node: u64, well: bool, damaged: bool) -> Option<String> {
    (well && damaged)
        .then(|| format!("node {node}: its log is damaged where it was durable, and all of its replicas are well"))
}

/// Checks a node that has restarted with a corrupt snapshot file. `running` is its healthy replica of that Raft group,
/// if it has one.
pub fn judge_files(node: u64, rot: &Rot, running: Option<u64>) -> Option<String> {
    // A replacement replica does not use these files.
    let replica = running.filter(|running| rot.replica.is_none_or(|replica| replica == *running))?;
    let (group, file) = (rot.group, rot.file.display());
    Some(format!("node {node}: {file} is damaged where it was durable, and replica {replica} of group {group} is well"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_is_well_on_a_damaged_log_is_seen() {
        assert!(judge(1, true, true).is_some());
        assert_eq!([judge(1, false, true), judge(1, true, false), judge(1, false, false)], [None, None, None]);
    }

    #[test]
    fn a_replica_that_is_well_on_a_damaged_snapshot_is_seen_and_one_in_its_place_is_not() {
        let rot = |replica| Rot { group: 2, replica, file: "snapshots/2/7-1-1/00000000.chunk".into() };
        assert!(judge_files(1, &rot(Some(3)), Some(3)).is_some());
        assert!(judge_files(1, &rot(None), Some(3)).is_some(), "whose files they are is what is damaged");
        assert_eq!(judge_files(1, &rot(Some(3)), None), None);
        assert_eq!(judge_files(1, &rot(Some(3)), Some(4)), None);
    }
}
