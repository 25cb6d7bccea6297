//! After the faults end, nothing is left on lost or draining nodes, nothing moves, and the cluster is healthy.

use stoa_protocol::NodeId;
use stoa_protocol::health::ClusterHealth;
use stoa_raft::metadata::ClusterMetadata;

/// The checker's name.
pub const NAME: &str = "placement converges";

/// Why placement has not converged. `lost` are the nodes that the simulator has destroyed.
pub fn check(state: &ClusterMetadata, lost: &[NodeId], health: &ClusterHealth) -> Option<String> {
    let placement = state.placement();
    let mut replicas = state
        .map
        .sets
        .iter()
        .flat_map(|set| &set.partitions)
        .flat_map(|partition| &partition.replicas)
        .chain(&state.map.root);
    let reason = if let Some(moved) = state.moves.first() {
        format!("a replica is still moving: {moved:?}")
    } else if let Some(left) =
        replicas.find(|replica| lost.contains(&replica.node) || placement.draining.contains(&replica.node))
    {
        format!("replica {} is still on node {}, which is lost or draining", left.id, left.node)
    } else if let Some(node) = placement.lost.iter().find(|node| !lost.contains(node)) {
        format!("node {node} is running but still counts as lost")
    } else if !health.is_healthy() {
        "the cluster is not healthy".into()
    } else if placement.paused || health.planner.as_ref().is_none_or(|planner| planner.moves_left > 0) {
        "the planner has not finished".into()
    } else {
        return None;
    };
    let faults: Vec<_> =
        health.nodes.iter().flat_map(|node| node.faults.iter().map(|fault| (node.info.id, fault))).collect();
    let planner = health.planner.as_ref().map(|planner| (planner.moves_left, &planner.waiting));
    Some(format!("{reason}; faults {faults:?}; planner {planner:?}"))
}

#[cfg(test)]
mod tests {
    use stoa_protocol::map::ReplicaInfo;
    use stoa_protocol::placement::PlannerStatus;
    use stoa_protocol::{ClusterId, MapVersion, ReplicaId};

    use super::*;

    #[test]
    fn a_replica_on_a_lost_node_and_an_unfinished_plan_are_reported() {
        let mut state = ClusterMetadata::new(ClusterId(1));
        state.map.root.push(ReplicaInfo { id: ReplicaId(7), node: NodeId(1) });
        let health = |moves_left| {
            let planner = Some(PlannerStatus { moves_left, ..PlannerStatus::default() });
            ClusterHealth { map_version: MapVersion(1), nodes: vec![], moves: vec![], paused: false, planner }
        };
        assert_eq!(check(&state, &[NodeId(2)], &health(0)), None);
        assert!(check(&state, &[NodeId(1)], &health(0)).is_some());
        assert!(check(&state, &[], &health(1)).is_some());
    }
}
