//! What this node knows about the metadata group: its own replica, and the nodes of the others.

use std::sync::Arc;

use stoa_protocol::NodeId;
use stoa_raft::Replica;

use super::table::ReplicaTable;

impl ReplicaTable {
    /// This node's replica of the metadata group, if it has one.
    pub(crate) fn metadata_replica(&self) -> Option<Arc<Replica>> {
        self.root.read().unwrap_or_else(|e| e.into_inner()).clone()
    }

    /// Whether the local metadata replica receives updates: it has not halted, is a member, and hears from a leader.
    /// One that was replaced while the node was down has no leader.
    pub(crate) fn has_working_metadata_replica(&self) -> bool {
        let works = |replica: &Replica| replica.halt_reason().is_none() && replica.is_member();
        self.metadata_replica().is_some_and(|replica| works(&replica) && replica.live_leader().is_some())
    }

    /// Whether this node leads the metadata group and has recently heard from a quorum.
    pub(crate) fn leads_metadata(&self) -> bool {
        let acked =
            self.metadata_replica().filter(|replica| replica.is_leader()).and_then(|replica| replica.quorum_acked());
        acked.is_some_and(|acked| self.ctx.now().since(acked) < self.ctx.leaderless_max())
    }

    /// The members of the metadata group: the known leader first, then those in this zone, then the others.
    pub(crate) fn metadata_nodes(&self) -> Vec<NodeId> {
        let state = self.ctx.state();
        let mut nodes: Vec<NodeId> = match state.map.root.is_empty() {
            true => self.ctx.options.root.iter().map(|member| member.node).collect(),
            false => state.map.root.iter().map(|replica| replica.node).collect(),
        };
        let zone_of = |id: &NodeId| {
            let known = state.map.node(*id).map(|n| n.zone.clone());
            known.or_else(|| self.ctx.options.root.iter().find(|m| m.node == *id).map(|m| m.zone.clone()))
        };
        nodes.sort_by_key(|id| zone_of(id).as_deref() != Some(self.ctx.info.zone.as_str()));
        if let Some(leader) = self.metadata_replica().and_then(|root| root.leader()) {
            nodes.sort_by_key(|id| *id != leader);
        }
        nodes
    }
}
