//! A node leaves the map only on request and without replicas, and never returns with its old data directory.

use std::collections::BTreeSet;

use stoa_protocol::NodeId;
use stoa_raft::metadata::ClusterMetadata;

/// The checker's name.
pub const NAME: &str = "a removed node stays out";

/// The removals of a run. The simulator never empties the disk of a removed node, so its ID must not return at all.
#[derive(Debug, Default)]
pub struct Removals {
    requested: BTreeSet<NodeId>,
    acknowledged: BTreeSet<NodeId>,
    /// Nodes that were seen to leave the map.
    left: BTreeSet<NodeId>,
}

impl Removals {
    /// A removal request is about to be sent.
    pub fn request(&mut self, node: NodeId) {
        self.requested.insert(node);
    }

    /// A removal request has succeeded.
    pub fn acknowledge(&mut self, node: NodeId) {
        self.acknowledged.insert(node);
    }

    /// Whether a removal request was ever sent.
    pub fn was_requested(&self, node: NodeId) -> bool {
        self.requested.contains(&node)
    }

    /// Whether a removal has taken effect, even if its response was lost.
    pub fn is_removed(&self, node: NodeId) -> bool {
        self.acknowledged.contains(&node) || self.left.contains(&node)
    }

    /// Checks a change of the newest metadata.
    pub fn check(&mut self, before: &ClusterMetadata, after: &ClusterMetadata) -> Option<String> {
        self.left.extend(before.map.nodes.iter().map(|node| node.id).filter(|node| after.map.node(*node).is_none()));
        let unasked = self.left.difference(&self.requested).next();
        unasked.map(|node| format!("node {node} has left the map without a request")).or(present(&self.left, after))
    }

    /// Checks metadata that is newer than every response. A node may have left and returned between two samples.
    pub fn check_final(&self, state: &ClusterMetadata) -> Option<String> {
        present(&self.acknowledged, state)
    }
}

fn present(removed: &BTreeSet<NodeId>, state: &ClusterMetadata) -> Option<String> {
    let node = removed.iter().find(|node| state.map.node(**node).is_some() || state.replica_count(**node) > 0)?;
    Some(format!("node {node} was removed, but metadata version {} refers to it", state.map.version))
}

#[cfg(test)]
mod tests {
    use stoa_protocol::ClusterId;
    use stoa_protocol::map::NodeInfo;

    use super::*;

    #[test]
    fn a_node_that_returns_or_leaves_without_a_request_is_reported() {
        let (id, without) = (NodeId(4), ClusterMetadata::new(ClusterId(1)));
        let mut with = without.clone();
        with.map.nodes.push(NodeInfo { id, zone: "a".into(), addr: ([10, 0, 0, 4], 7000).into(), incarnation: 1 });
        assert!(Removals::default().check(&with, &without).is_some());

        let mut removals = Removals::default();
        removals.request(id);
        removals.acknowledge(id);
        assert_eq!(removals.check(&with, &without).or(removals.check_final(&without)), None);
        assert!(removals.check(&without, &with).is_some() && removals.check_final(&with).is_some());
    }
}
