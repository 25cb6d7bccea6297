//! An acknowledged write is durable on a quorum. If all machines lost power at the moment of the acknowledgement, a
//! majority of the voters would still have the entry, in a log or in a snapshot.
//!
//! A joint configuration needs majorities of both halves. Once the joint configuration itself is durable on both, no
//! leader can be elected without a majority of the new half. A leader counts only that half as soon as it has appended
//! the final configuration (Ongaro, Consensus: Bridging Theory and Practice, section 4.3).

use std::collections::BTreeMap;

use super::quorum_intersection::is_quorum;
use crate::storage::disk_log::GroupLog;
use crate::storage::frames::Members;

/// Checks that the acknowledged entry `index` of `group` is durable on a quorum, and returns its term, or `None` if
/// only snapshots have it.
///
/// `disks` is the durable log of each node. `deciding` returns the memberships that count in a log, with their indexes:
/// the last one up to the entry, and all later ones. `known` is the term that is known to be committed at `index`. It
/// is tried first, because a snapshot counts for any term and could make an entry that was never committed appear to be
/// on a majority.
pub fn check(
    group: u64,
    (index, known): (u64, Option<u64>),
    disks: &BTreeMap<u64, &GroupLog>,
    deciding: &dyn Fn(&GroupLog) -> Vec<(u64, Members)>,
) -> Result<Option<u64>, String> {
    // Use only logs that have this entry. A different entry at the same index may follow different memberships.
    let members = |term: Option<u64>| {
        let logs = disks.values().filter(move |disk| has(disk, index, term));
        logs.flat_map(|disk| deciding(disk))
    };
    let decides = |term| {
        members(term).any(|(at, members)| {
            let on_newer_half = || {
                let newer =
                    Members { configs: members.configs.iter().rev().take(1).cloned().collect(), ..members.clone() };
                holds(disks, index, term, &newer)
            };
            let is_final = |at| terms(disks, at).any(|term| holds(disks, at, term, &members));
            holds(disks, index, term, &members) || members.configs.len() > 1 && is_final(at) && on_newer_half()
        })
    };
    known.map(Some).into_iter().chain(terms(disks, index)).find(|term| decides(*term)).ok_or_else(|| {
        let disk_states: Vec<_> = disks
            .iter()
            .map(|(node, disk)| format!("node {node}: term {:?}, snapshot to {:?}", disk.term_at(index), disk.snapshot))
            .collect();
        let members: Vec<_> = terms(disks, index).map(|term| (term, members(term).collect::<Vec<_>>())).collect();
        format!(
            "group {group}: entry {index} is acknowledged, and on the disks is {}; members by term {members:?}",
            disk_states.join("; ")
        )
    })
}

/// The terms that entry `index` has on the disks, highest first, followed by `None` for an entry that only snapshots
/// have.
fn terms(disks: &BTreeMap<u64, &GroupLog>, index: u64) -> impl Iterator<Item = Option<u64>> + use<> {
    let mut terms: Vec<Option<u64>> = disks.values().map(|disk| disk.term_at(index)).collect();
    terms.push(None);
    terms.sort_unstable_by(|a, b| b.cmp(a));
    terms.dedup();
    terms.into_iter()
}

/// Whether a disk has entry `index` with this term, or a snapshot that covers the index.
fn has(disk: &GroupLog, index: u64, term: Option<u64>) -> bool {
    (term.is_some() && disk.term_at(index) == term) || disk.is_covered(index)
}

/// Whether entry `index` of this term is on a majority of each configuration.
fn holds(disks: &BTreeMap<u64, &GroupLog>, index: u64, term: Option<u64>, members: &Members) -> bool {
    let has = |node: &u64| disks.get(node).is_some_and(|disk| has(disk, index, term));
    is_quorum(members, &|replica| members.nodes.iter().any(|(id, node)| *id == replica && has(node)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::disk_log::DurableEntry;

    fn log(upto: u64) -> GroupLog {
        GroupLog {
            entries: (1..=upto).map(|index| (index, DurableEntry::new(1, index))).collect(),
            ..GroupLog::default()
        }
    }

    fn outcome(upto: [u64; 4], configs: &[&[u64]]) -> bool {
        let logs = upto.map(log);
        let disks = (1..).zip(&logs).collect();
        let configs = configs.iter().map(|config| config.to_vec()).collect();
        let members = Members { configs, nodes: (1..=4).map(|id| (id, id)).collect() };
        check(7, (9, None), &disks, &|_| vec![(5, members.clone())]).is_ok()
    }

    #[test]
    fn a_snapshot_gives_no_majority_to_a_later_entry_in_the_place_of_a_committed_one() {
        let (mut logs, nodes) = ([log(9), log(0), log(9)], (1..=3).map(|id| (id, id)).collect());
        logs[1].snapshot = Some(9);
        logs[2].entries.insert(9, DurableEntry::new(2, 9));
        let members = Members { configs: vec![vec![1, 2, 3]], nodes };
        let outcome =
            |logs: &[GroupLog]| check(7, (9, Some(1)), &(1..).zip(logs).collect(), &|_| vec![(5, members.clone())]);
        assert_eq!(outcome(&logs), Ok(Some(1)));
        logs[1] = logs[2].clone();
        assert_eq!(
            outcome(&logs),
            Ok(Some(2)),
            "two logs are a majority, and the checker of committed entries hears of it"
        );
    }

    #[test]
    fn a_majority_of_both_halves_or_of_the_newer_one_once_the_joint_configuration_is_durable() {
        assert!(outcome([9, 9, 0, 0], &[&[1, 2, 3]]));
        assert!(!outcome([9, 8, 8, 9], &[&[1, 2, 3]]));
        let joint: &[&[u64]] = &[&[1, 2, 3], &[1, 2, 4]];
        assert!(outcome([9, 9, 0, 0], joint));
        assert!(outcome([9, 5, 0, 9], joint));
        assert!(!outcome([9, 4, 0, 9], joint), "the joint configuration is on one disk of the older half");
        assert!(!outcome([9, 5, 9, 5], joint), "the older half does not decide alone");
    }
}
