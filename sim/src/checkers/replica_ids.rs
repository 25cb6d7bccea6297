//! A replica ID always refers to one node and one data directory, and never returns after that directory is emptied. No
//! node has two voters in one configuration.

use std::collections::BTreeMap;

use crate::storage::frames::Members;

/// The node and data directory incarnation of each replica, by Raft group and replica ID.
#[derive(Debug, Default)]
pub struct ReplicaIds {
    locations: BTreeMap<(u64, u64), (u64, u64)>,
}

impl ReplicaIds {
    /// Checks a replica that runs on `node` in the data directory `incarnation`.
    pub fn check(&mut self, group: u64, replica: u64, node: u64, incarnation: u64) -> Option<String> {
        let location = *self.locations.entry((group, replica)).or_insert((node, incarnation));
        (location != (node, incarnation)).then(|| {
            format!(
                "group {group}: replica {replica} runs on node {node} in data directory {incarnation:016x}, and was on node \
                 {} in {:016x}",
                location.0, location.1
            )
        })
    }

    /// Checks that no node has two voters in a configuration.
    pub fn check_members(&self, group: u64, members: &Members) -> Option<String> {
        let node_of = |replica: &u64| members.nodes.iter().find(|(id, _)| id == replica).map(|(_, node)| *node);
        for config in &members.configs {
            let mut nodes: Vec<u64> = config.iter().filter_map(node_of).collect();
            nodes.sort_unstable();
            if let Some(pair) = nodes.windows(2).find(|pair| pair[0] == pair[1]) {
                return Some(format!("group {group}: node {} votes twice, in {members:?}", pair[0]));
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_id_that_moves_or_comes_back_from_an_empty_disk_is_seen() {
        let mut ids = ReplicaIds::default();
        assert_eq!(ids.check(2, 1, 1, 0xa), None);
        assert_eq!(ids.check(2, 1, 1, 0xa), None);
        assert_eq!(ids.check(3, 1, 2, 0xb), None, "another group has ids of its own");
        assert!(ids.check(2, 1, 2, 0xb).is_some());
        assert!(ids.check(2, 1, 1, 0xc).is_some());
    }

    #[test]
    fn a_node_that_votes_twice_is_seen() {
        let two = Members { configs: vec![vec![1, 2, 3]], nodes: vec![(1, 1), (2, 2), (3, 2)] };
        assert!(ReplicaIds::default().check_members(2, &two).is_some());
        let during_a_change = Members { configs: vec![vec![1, 2], vec![1, 3]], nodes: vec![(1, 1), (2, 2), (3, 2)] };
        assert_eq!(ReplicaIds::default().check_members(2, &during_a_change), None);
    }
}
