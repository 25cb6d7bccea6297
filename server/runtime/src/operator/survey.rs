//! Combines the cluster's health with each node's own status, for `stoa status` and the console.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use stoa_client::{AdminError, Client};
use stoa_env::Transport;
use stoa_protocol::health::{Cause, ClusterHealth, Fault, NodeHealth};
use stoa_protocol::hydration::Hydration;
use stoa_protocol::message::{MoveInfo, NodeStatus, ReplicaStatus};
use stoa_protocol::{ClusterMap, METADATA_PARTITION, NodeId, PartitionId};

use crate::operator::{Capacity, Move, Placement};

/// Enough to skip the nodes that are down and ask two others.
const HEALTH_LIMIT: Duration = Duration::from_secs(8);

/// The cluster as one client sees it.
#[derive(Debug)]
pub struct Overview {
    /// The partition map.
    pub map: Arc<ClusterMap>,
    /// The status of every node in `map`.
    pub nodes: Nodes,
    /// The cluster's own assessment. Earlier releases reject the request.
    pub health: Result<ClusterHealth, AdminError>,
}

impl Overview {
    /// Sends all requests concurrently. Each node has `limit` to respond.
    pub async fn collect(client: &Client<impl Transport>, limit: Duration) -> Self {
        let mut map = client.map();
        let (mut nodes, health) = join(node_statuses(client, &map, limit), client.health(HEALTH_LIMIT)).await;
        let newest = nodes.values().flatten().map(|status| (status.map_version, status.node.id)).max();
        if let Some((_, node)) = newest.filter(|(version, _)| *version > map.version)
            && let Ok(newer) = client.fetch_map(node, limit).await
        {
            if newer.nodes != map.nodes {
                nodes = node_statuses(client, &newer, limit).await;
            }
            map = Arc::new(newer);
        }
        Self { map, nodes, health }
    }

    /// Whether the cluster is healthy and this client reaches every node in service.
    pub fn is_healthy(&self) -> bool {
        self.problem().is_none()
    }

    /// The main reason why the cluster is not [healthy](Self::is_healthy).
    pub fn problem(&self) -> Option<String> {
        let mut ids: Vec<NodeId> = self.nodes.keys().copied().collect();
        if let Ok(health) = &self.health {
            ids = health.nodes.iter().filter(|node| node.is_in_service()).map(|node| node.info.id).collect();
        }
        let faults = ids.into_iter().filter_map(|node| Some((node, self.faults(node).into_iter().next()?)));
        if let Some((node, fault)) = faults.min_by_key(|(_, fault)| fault.cause) {
            return Some(format!("node {node}: {fault}"));
        }
        match &self.health {
            Ok(health) if health.is_healthy() => None,
            Ok(health) => {
                let blocked = |node: &NodeHealth| {
                    Some(format!("node {} cannot stop: {}", node.info.id, node.stop_blockers.first()?))
                };
                Some(health.nodes.iter().find_map(blocked).unwrap_or_else(|| "see `stoa node list`".into()))
            }
            Err(AdminError::Rejected { .. }) => None,
            Err(error) => Some(error.to_string()),
        }
    }

    /// The cluster's assessment of a node.
    pub fn node(&self, node: NodeId) -> Option<&NodeHealth> {
        self.health.as_ref().ok()?.node(node)
    }

    /// A node's faults, including that this client cannot reach it. Without an assessment, its status decides.
    pub fn faults(&self, node: NodeId) -> Vec<Fault> {
        let mut faults = self.node(node).map(|health| health.faults.clone()).unwrap_or_default();
        match self.nodes.get(&node) {
            Some(Ok(status)) if self.health.is_err() => {
                faults.extend(replica_problems(&self.map, node, status).map(|detail| Fault::new(Cause::Other, detail)));
            }
            Some(Err(why)) if faults.iter().all(|fault| fault.cause != Cause::Unreachable) => {
                faults.insert(0, Fault::new(Cause::Unreachable, format!("unreachable from here: {why}")));
            }
            Some(_) => {}
            None => faults.push(Fault::new(Cause::NotJoined, "it joined or left during this check")),
        }
        faults
    }

    /// The moves in progress.
    pub fn moves(&self) -> Vec<(MoveInfo, Move)> {
        match &self.health {
            Ok(health) => health.moves.iter().map(|moved| (moved.info, moved.into())).collect(),
            Err(_) => moves(&self.nodes).iter().map(|info| (*info, info.into())).collect(),
        }
    }

    /// The placement status, if there is an assessment.
    pub fn placement(&self) -> Option<Placement> {
        self.health.as_ref().ok().map(Placement::from)
    }

    /// The capacity recommendation, if the planner has reported.
    pub fn capacity(&self) -> Option<Capacity> {
        self.health.as_ref().ok()?.planner.as_ref().map(Capacity::from)
    }
}

/// Each node's status, or the error from requesting it.
pub type Nodes = BTreeMap<NodeId, Result<NodeStatus, String>>;

/// Requests the status of all nodes concurrently.
pub async fn node_statuses(client: &Client<impl Transport>, map: &ClusterMap, limit: Duration) -> Nodes {
    let ask = |node| async move { (node, client.status(node, limit).await.map_err(|error| error.to_string())) };
    let nodes: Vec<NodeId> = map.nodes.iter().map(|node| node.id).collect();
    join_all(nodes.into_iter().map(ask)).await.into_iter().collect()
}

/// The hydration progress of the nodes that respond within `limit` and report it.
pub async fn hydrations(client: &Client<impl Transport>, limit: Duration) -> BTreeMap<NodeId, Hydration> {
    let ask = |node| async move { Some((node, client.hydration(node, limit).await.ok()??)) };
    let nodes: Vec<NodeId> = client.map().nodes.iter().map(|node| node.id).collect();
    join_all(nodes.into_iter().map(ask)).await.into_iter().flatten().collect()
}

/// Describes a node's missing and unhealthy replicas, or returns `None` if all are serving. A node that has just
/// started does not report the replicas that it has yet to open, so they are compared with the map.
pub fn replica_problems(map: &ClusterMap, node: NodeId, status: &NodeStatus) -> Option<String> {
    let metadata = map.root.iter().filter(|replica| replica.node == node).map(|_| METADATA_PARTITION);
    let data =
        map.partitions_in_use().filter(|partition| partition.replicas.iter().any(|replica| replica.node == node));
    let wanted: Vec<PartitionId> = metadata.chain(data.map(|partition| partition.id)).collect();
    let is_open = |id: &PartitionId| status.replicas.iter().any(|replica| replica.partition == *id);
    let missing = wanted.iter().filter(|id| !is_open(id)).count();
    let trouble = status.replicas.iter().filter(|replica| !replica.trouble.is_empty()).count();
    let mut problems = Vec::new();
    if missing > 0 {
        problems.push(format!("{missing} of {} replicas have not started", wanted.len()));
    }
    if trouble > 0 {
        problems.push(format!("{trouble} replicas unhealthy"));
    }
    (!problems.is_empty()).then(|| problems.join(", "))
}

/// The moves in progress, according to the node with the newest map.
pub fn moves(nodes: &Nodes) -> Vec<MoveInfo> {
    let newest = nodes.values().filter_map(|status| status.as_ref().ok()).max_by_key(|status| status.map_version);
    newest.map(|status| status.moves.clone()).unwrap_or_default()
}

/// The status of all reported replicas, by partition.
pub fn by_partition(nodes: &Nodes) -> BTreeMap<PartitionId, Vec<(NodeId, ReplicaStatus)>> {
    let mut out: BTreeMap<PartitionId, Vec<_>> = BTreeMap::new();
    for (node, status) in nodes.iter().filter_map(|(node, status)| Some((*node, status.as_ref().ok()?))) {
        for replica in &status.replicas {
            out.entry(replica.partition).or_default().push((node, replica.clone()));
        }
    }
    out
}

/// Whether every node has responded, and every replica in the map is running and healthy.
pub fn all_serving(map: &ClusterMap, nodes: &Nodes) -> bool {
    nodes
        .iter()
        .all(|(node, status)| status.as_ref().is_ok_and(|status| replica_problems(map, *node, status).is_none()))
}

#[cfg(test)]
mod tests {
    use stoa_protocol::map::{NodeInfo, PartitionInfo, PartitionSet, ReplicaInfo};
    use stoa_protocol::message::ReplicaStatus;
    use stoa_protocol::placement::NodeState;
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
    fn a_node_serves_when_all_its_replicas_are_running_and_healthy() {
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
        let replica_problems =
            |replicas: &[(u64, &str)]| replica_problems(&map, NODE, &status(replicas)).unwrap_or_default();
        assert_eq!(replica_problems(&[(1, ""), (2, ""), (3, "")]), "");
        assert_eq!(replica_problems(&[(1, "")]), "2 of 3 replicas have not started");
        assert_eq!(
            replica_problems(&[(1, ""), (2, "catching up")]),
            "1 of 3 replicas have not started, 1 replicas unhealthy"
        );
        let nodes = |replicas| Nodes::from([(NODE, Ok(status(replicas)))]);
        assert!(
            super::all_serving(&map, &nodes(&[(1, ""), (2, ""), (3, "")]))
                && !super::all_serving(&map, &nodes(&[(1, "")]))
        );
        assert!(!super::all_serving(&map, &Nodes::from([(NODE, Err("no answer".into()))])));
    }

    #[test]
    fn health_needs_an_assessment_and_a_response_from_every_node_in_service() {
        let (info, version) = (status(&[]).node, MapVersion(1));
        let map = ClusterMap { cluster: ClusterId(1), version, nodes: vec![info.clone()], root: vec![], sets: vec![] };
        let assessed = |state| {
            let node = NodeHealth {
                info: info.clone(),
                pool: String::new(),
                state,
                faults: vec![],
                stop_blockers: vec![],
                replicas: 0,
                has_metadata: false,
                leaders: 0,
                bytes: 0,
                load: Default::default(),
            };
            Ok(ClusterHealth { map_version: version, nodes: vec![node], moves: vec![], paused: false, planner: None })
        };
        let is_healthy =
            |status, health| Overview { map: map.clone().into(), nodes: [(NODE, status)].into(), health }.is_healthy();
        assert!(is_healthy(Ok(status(&[(2, "an incoming replica is catching up")])), assessed(NodeState::Active)));
        assert!(!is_healthy(Err("timeout".into()), assessed(NodeState::Active)));
        assert!(is_healthy(Err("timeout".into()), assessed(NodeState::Drained)));
        assert!(!is_healthy(Ok(status(&[])), Err(AdminError::Deadline { given: Duration::ZERO })));
    }
}
