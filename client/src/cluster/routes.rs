//! The partition map from one client's point of view: the order in which it prefers each partition's replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use stoa_env::Peer;
use stoa_protocol::map::{PartitionSet, find_partition};
use stoa_protocol::{ClusterMap, NodeId, PartitionId, PartitionSetId, Position};

use crate::error::WriteError;

/// A replica to ask.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Route {
    /// The node that hosts it.
    pub node: NodeId,
    /// Its zone, numbered within these routes; 0 is the client's own.
    pub zone: u16,
}

/// A map, with each partition's replicas in the order in which this client asks them. It is computed once per map.
#[derive(Debug, Clone)]
pub struct Routes {
    map: Arc<ClusterMap>,
    partitions: Vec<(PartitionId, Vec<Route>)>,
    zones: BTreeMap<NodeId, u16>,
    /// One for each partition set of the map.
    replica_sets: Vec<ReplicaSets>,
    /// The partitions that a split or merge is still filling, or has retired. They own no keys.
    auxiliary: Vec<PartitionId>,
}

/// Groups the partitions of a set by the nodes that host their replicas. A read asks for the partitions of one replica
/// set together.
#[derive(Debug, Clone, Default)]
pub(crate) struct ReplicaSets {
    /// The replica set of each partition, by the partition's index in its set.
    pub of_partition: Vec<u32>,
    /// The first partition of each replica set. All of its partitions have the same routes.
    pub firsts: Vec<PartitionId>,
    /// The highest partition ID in the set. A higher ID comes from a later split or merge.
    pub newest: PartitionId,
}

impl ReplicaSets {
    fn of(set: &PartitionSet, routes: &BTreeMap<PartitionId, Vec<Route>>) -> Self {
        let (mut replica_sets, mut known) = (Self::default(), BTreeMap::new());
        for partition in &set.partitions {
            let nodes: Vec<NodeId> = routes[&partition.id].iter().map(|route| route.node).collect();
            let replica_set = *known.entry(nodes).or_insert_with(|| {
                replica_sets.firsts.push(partition.id);
                replica_sets.firsts.len() as u32 - 1
            });
            replica_sets.of_partition.push(replica_set);
            replica_sets.newest = replica_sets.newest.max(partition.id);
        }
        replica_sets
    }
}

impl Routes {
    /// The routes of a client in `zone`. Replicas in that zone come first, and `salt` orders the other zones. The order
    /// is fixed within a client, which keeps its requests few, and differs between clients, which spreads the load of a
    /// lost zone.
    pub fn new(map: ClusterMap, zone: &str, salt: u64) -> Self {
        let mut others: Vec<&str> = map.nodes.iter().map(|node| node.zone.as_str()).filter(|z| *z != zone).collect();
        others.sort_unstable();
        others.dedup();
        let rotation = (salt % others.len().max(1) as u64) as usize;
        others.rotate_left(rotation);
        let number = |of: &str| others.iter().position(|z| *z == of).map_or(0, |at| at as u16 + 1);
        let zones: BTreeMap<NodeId, u16> = map.nodes.iter().map(|node| (node.id, number(&node.zone))).collect();
        let mut partitions = BTreeMap::new();
        for partition in map.sets.iter().flat_map(|set| &set.partitions) {
            let known = partition
                .replicas
                .iter()
                .filter_map(|replica| zones.get(&replica.node).map(|zone| Route { node: replica.node, zone: *zone }));
            let mut routes: Vec<Route> = known.collect();
            routes.sort_by_key(|route| (route.zone, route.node));
            partitions.insert(partition.id, routes);
        }
        let replica_sets = map.sets.iter().map(|set| ReplicaSets::of(set, &partitions)).collect();
        let auxiliary =
            map.sets.iter().filter(|set| set.is_aside()).flat_map(|set| &set.partitions).map(|of| of.id).collect();
        Self { map: Arc::new(map), partitions: partitions.into_iter().collect(), zones, replica_sets, auxiliary }
    }

    /// The map.
    pub fn map(&self) -> &Arc<ClusterMap> {
        &self.map
    }

    /// The replicas of a partition, nearest first; empty if the map does not have it.
    pub fn of(&self, partition: PartitionId) -> &[Route] {
        find_partition(&self.partitions, partition).map_or(&[], Vec::as_slice)
    }

    /// Whether a partition owns no keys. If it once had some, a split or merge has replaced it.
    pub(crate) fn is_retired(&self, partition: PartitionId) -> bool {
        find_partition(&self.partitions, partition).is_none() || self.auxiliary.contains(&partition)
    }

    /// Whether a position comes from a newer map, with partitions that this map lacks.
    pub(crate) fn is_behind(&self, position: &Position) -> bool {
        position.parts().iter().any(|part| self.replica_sets(part.set).is_some_and(|set| part.partition > set.newest))
    }

    /// The replica sets of a partition set.
    pub(crate) fn replica_sets(&self, set: PartitionSetId) -> Option<&ReplicaSets> {
        self.replica_sets.get(self.map.sets.iter().position(|of| of.id == set)?)
    }

    /// All nodes, nearest first.
    pub fn nodes(&self) -> Vec<NodeId> {
        let mut nodes: Vec<NodeId> = self.zones.keys().copied().collect();
        nodes.sort_by_key(|node| (self.zones[node], *node));
        nodes
    }

    /// The nodes that share a partition with one of `is_used`, including those nodes themselves.
    pub(crate) fn failover_nodes(&self, is_used: impl Fn(NodeId) -> bool) -> BTreeSet<NodeId> {
        let replica_sets = self.replica_sets.iter().flat_map(|set| &set.firsts).map(|first| self.of(*first));
        replica_sets
            .filter(|routes| routes.iter().any(|route| is_used(route.node)))
            .flatten()
            .map(|route| route.node)
            .collect()
    }

    /// The address of a node.
    pub fn peer(&self, node: NodeId) -> Option<Peer> {
        self.map.node(node).map(|info| Peer { addr: info.addr, node: Some(node.0) })
    }
}

/// The partition set that a write needs.
pub(crate) fn partition_set(map: &ClusterMap, id: PartitionSetId) -> Result<&PartitionSet, WriteError> {
    let missing = || WriteError::NoPartition { what: format!("no partition set {id}"), map_version: map.version.0 };
    map.set(id).ok_or_else(missing)
}

#[cfg(test)]
pub(crate) mod tests {
    use std::net::SocketAddr;

    use stoa_protocol::map::{NodeInfo, PartitionInfo, ReplicaInfo};
    use stoa_protocol::{ClusterId, MapVersion, ReplicaId};

    use super::*;

    /// Three nodes in zones a, b and c, each with a replica of each of `count` partitions.
    pub(crate) fn map_of(count: usize) -> ClusterMap {
        let nodes = (1..=3u64).map(|id| NodeInfo {
            id: NodeId(id),
            zone: ["a", "b", "c"][id as usize - 1].into(),
            addr: SocketAddr::from(([10, 0, 0, id as u8], 7400)),
            incarnation: id,
        });
        let replicas = |at: u64| (1..=3).map(|n| ReplicaInfo { id: ReplicaId(at * 3 + n), node: NodeId(n) }).collect();
        let partitions = PartitionSet::even_ranges(count).enumerate().map(|(at, first_hash)| PartitionInfo {
            id: PartitionId(at as u64 + 2),
            first_hash,
            replicas: replicas(at as u64),
        });
        ClusterMap {
            cluster: ClusterId(77),
            version: MapVersion(5),
            nodes: nodes.collect(),
            root: replicas(1_000),
            sets: vec![PartitionSet {
                id: PartitionSetId(1),
                name: "shared".into(),
                incarnation: 0,
                partitions: partitions.collect(),
            }],
        }
    }

    #[test]
    fn the_own_zone_comes_first_and_clients_differ_in_the_rest() {
        for (zone, first) in [("a", 1), ("b", 2), ("c", 3)] {
            let routes = Routes::new(map_of(4), zone, 0);
            assert_eq!(routes.of(PartitionId(2))[0], Route { node: NodeId(first), zone: 0 });
            assert_eq!(routes.nodes()[0], NodeId(first));
        }
        let order = |salt| Routes::new(map_of(4), "a", salt).of(PartitionId(3))[1].node;
        assert_ne!(order(0), order(1));
        assert_eq!(Routes::new(map_of(4), "nowhere", 0).of(PartitionId(2)).len(), 3);
        assert_eq!(Routes::new(map_of(4), "a", 0).of(PartitionId(99)), []);
    }
}
