//! What all nodes say of themselves, put together.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use stoa_client::Client;
use stoa_env::Transport;
use stoa_protocol::message::{MoveInfo, NodeStatus, ReplicaStatus};
use stoa_protocol::{ClusterMap, NodeId, PartitionId, ROOT_PARTITION};

/// What each node has said, or why it has not.
pub type Nodes = BTreeMap<NodeId, Result<NodeStatus, String>>;

/// Asks all at once.
pub async fn ask(client: &Client<impl Transport>, map: &ClusterMap, limit: Duration) -> Nodes {
    let ask = |node| async move { (node, client.status(node, limit).await.map_err(|error| error.to_string())) };
    let nodes: Vec<NodeId> = map.nodes.iter().map(|node| node.id).collect();
    join_all(nodes.into_iter().map(ask)).await.into_iter().collect()
}

/// What a node lacks to serve all that it should, in words. A node that has just started does not have its replicas yet, and says
/// nothing of them.
pub fn lacks(map: &ClusterMap, node: NodeId, status: &NodeStatus) -> Option<String> {
    let of_root = map.root.iter().filter(|replica| replica.node == node).map(|_| ROOT_PARTITION);
    let of_sets =
        map.partitions_in_use().filter(|partition| partition.replicas.iter().any(|replica| replica.node == node));
    let wanted: Vec<PartitionId> = of_root.chain(of_sets.map(|partition| partition.id)).collect();
    let is_there = |id: &PartitionId| status.replicas.iter().any(|replica| replica.partition == *id);
    let missing = wanted.iter().filter(|id| !is_there(id)).count();
    let trouble = status.replicas.iter().filter(|replica| !replica.trouble.is_empty()).count();
    let mut lacks = Vec::new();
    if missing > 0 {
        lacks.push(format!("{missing} of {} replicas have not started", wanted.len()));
    }
    if trouble > 0 {
        lacks.push(format!("{trouble} replicas unhealthy"));
    }
    (!lacks.is_empty()).then(|| lacks.join(", "))
}

/// The moves that are under way, by the node whose map is the newest.
pub fn moves(nodes: &Nodes) -> Vec<MoveInfo> {
    let newest = nodes.values().filter_map(|status| status.as_ref().ok()).max_by_key(|status| status.map_version);
    newest.map(|status| status.moves.clone()).unwrap_or_default()
}

/// What the replicas of each partition have said.
pub fn by_partition(nodes: &Nodes) -> BTreeMap<PartitionId, Vec<(NodeId, ReplicaStatus)>> {
    let mut out: BTreeMap<PartitionId, Vec<_>> = BTreeMap::new();
    for (node, status) in nodes.iter().filter_map(|(node, status)| Some((*node, status.as_ref().ok()?))) {
        for replica in &status.replicas {
            out.entry(replica.partition).or_default().push((node, replica.clone()));
        }
    }
    out
}

/// Whether every replica that the map knows is there and serves.
pub fn serves(map: &ClusterMap, nodes: &Nodes) -> bool {
    nodes.iter().all(|(node, status)| status.as_ref().is_ok_and(|status| lacks(map, *node, status).is_none()))
}

#[cfg(test)]
mod tests {
    use stoa_protocol::map::{NodeInfo, PartitionInfo, PartitionSet, ReplicaInfo};
    use stoa_protocol::message::ReplicaStatus;
    use stoa_protocol::{ClusterId, LogIndex, MapVersion, PartitionSetId, ReplicaId};

    use super::*;

    const NODE: NodeId = NodeId(7);

    fn status(replicas: &[(u64, &str)]) -> NodeStatus {
        let replica = |(partition, trouble): &(u64, &str)| ReplicaStatus {
            partition: PartitionId(*partition),
            leader: Some(NODE),
            term: 1,
            last: LogIndex(1),
            committed: LogIndex(1),
            applied: LogIndex(1),
            rows: 0,
            bytes: 0,
            trouble: (*trouble).to_owned(),
        };
        let addr = "127.0.0.1:1".parse().unwrap();
        NodeStatus {
            node: NodeInfo { id: NODE, zone: "a".into(), addr, incarnation: 1 },
            build: String::new(),
            map_version: MapVersion(1),
            cluster_version: 1,
            replicas: replicas.iter().map(replica).collect(),
            moves: Vec::new(),
        }
    }

    #[test]
    fn a_node_serves_when_all_replicas_of_the_map_are_there_and_none_is_in_trouble() {
        let replicas = vec![ReplicaInfo { id: ReplicaId(1), node: NODE }];
        let partition = |id| PartitionInfo { id: PartitionId(id), first_hash: 0, replicas: replicas.clone() };
        let set = PartitionSet {
            id: PartitionSetId(1),
            name: "shared".into(),
            incarnation: 0,
            partitions: vec![partition(2), partition(3)],
        };
        let map = ClusterMap {
            cluster: ClusterId(1),
            version: MapVersion(1),
            nodes: vec![status(&[]).node],
            root: replicas.clone(),
            sets: vec![set],
        };
        let lacks = |replicas: &[(u64, &str)]| lacks(&map, NODE, &status(replicas)).unwrap_or_default();
        assert_eq!(lacks(&[(1, ""), (2, ""), (3, "")]), "");
        assert_eq!(lacks(&[(1, "")]), "2 of 3 replicas have not started");
        assert_eq!(lacks(&[(1, ""), (2, "catching up")]), "1 of 3 replicas have not started, 1 replicas unhealthy");
        let nodes = |replicas| Nodes::from([(NODE, Ok(status(replicas)))]);
        assert!(super::serves(&map, &nodes(&[(1, ""), (2, ""), (3, "")])) && !super::serves(&map, &nodes(&[(1, "")])));
        assert!(!super::serves(&map, &Nodes::from([(NODE, Err("no answer".into()))])));
    }
}
