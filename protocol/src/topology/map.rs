//! The cluster map: the nodes, and the replicas that hold each range of key hashes. The metadata group maintains it.
//! Nodes and clients cache it, and refresh it when a response has a newer version.

use std::net::SocketAddr;

use crate::wire::codec::{DecodeError, Reader, Wire};
use crate::wire::ids::{ClusterId, MapVersion, NodeId, PartitionId, PartitionSetId, ReplicaId};

/// The default pool of nodes and projects. Its partition set has the same name.
pub const SHARED_POOL: &str = "shared";

/// Marks the name of an auxiliary set. Pool names cannot contain it.
const AUXILIARY_MARK: char = '~';

/// A node of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeInfo {
    /// Its ID.
    pub id: NodeId,
    /// Its zone.
    pub zone: String,
    /// The address that it listens on.
    pub addr: SocketAddr,
    /// A random ID of its data directory. It distinguishes a node that has lost its data from the original.
    pub incarnation: u64,
}
crate::wire_struct!(NodeInfo { id, zone, addr, incarnation });

impl Wire for SocketAddr {
    fn put(&self, out: &mut Vec<u8>) {
        self.to_string().put(out);
    }
    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let text = String::get(input)?;
        text.parse().map_err(|_| DecodeError::invalid("an address", format!("{text:?}"), "IP:PORT"))
    }
}

/// A replica of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaInfo {
    /// Its ID, which is never reused.
    pub id: ReplicaId,
    /// The node that hosts it.
    pub node: NodeId,
}
crate::wire_struct!(ReplicaInfo { id, node });

/// A partition: a range of key hashes and its replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionInfo {
    /// Its ID, which also identifies its Raft group.
    pub id: PartitionId,
    /// The smallest hash in its range. The range ends where the next partition's starts.
    pub first_hash: u64,
    /// Its voters, one in each of three zones. The first is the preferred leader.
    pub replicas: Vec<ReplicaInfo>,
}
crate::wire_struct!(PartitionInfo { id, first_hash, replicas: list });

/// A partition set: partitions sorted by their first hash. The first starts at 0, unless the set is
/// [auxiliary](Self::is_auxiliary).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionSet {
    /// Its ID.
    pub id: PartitionSetId,
    /// Its name.
    pub name: String,
    /// Increases with each restore or unsafe recovery.
    pub incarnation: u32,
    /// Its partitions.
    pub partitions: Vec<PartitionInfo>,
}
crate::wire_struct!(PartitionSet { id, name, incarnation, partitions: list });

impl PartitionSet {
    /// The fraction of all keys that a node has a replica of.
    pub fn share_of(&self, node: NodeId) -> f64 {
        let hosted =
            self.partitions.iter().enumerate().filter(|(_, of)| of.replicas.iter().any(|replica| replica.node == node));
        hosted.map(|(at, partition)| (self.last_hash(at) - partition.first_hash) as f64 / u64::MAX as f64).sum()
    }

    /// The partition of a key hash; `None` if the set has no partitions yet.
    pub fn partition_of(&self, hash: u64) -> Option<&PartitionInfo> {
        self.partitions.get(self.partition_index(hash)?)
    }

    /// The index in `partitions` of the partition that owns a key hash.
    #[inline]
    pub fn partition_index(&self, hash: u64) -> Option<usize> {
        // This guess is correct if all ranges have the same size.
        let guess = ((u128::from(hash) * self.partitions.len() as u128) >> 64) as usize;
        let starts_at_or_before =
            |at: usize| self.partitions.get(at).is_some_and(|partition| partition.first_hash <= hash);
        match starts_at_or_before(guess) && !starts_at_or_before(guess + 1) {
            true => Some(guess),
            false => self.partitions.partition_point(|p| p.first_hash <= hash).checked_sub(1),
        }
    }

    /// The largest hash of the partition at an index.
    pub fn last_hash(&self, at: usize) -> u64 {
        self.partitions.get(at + 1).map_or(u64::MAX, |next| next.first_hash.wrapping_sub(1))
    }

    /// Whether it only holds partitions that a [split or merge](crate::repartition) is filling, or has retired.
    pub fn is_auxiliary(&self) -> bool {
        self.name.contains(AUXILIARY_MARK)
    }

    /// An empty auxiliary set for a split or merge of this set.
    #[must_use]
    pub fn new_auxiliary(&self, id: PartitionSetId) -> Self {
        Self {
            id,
            name: format!("{}{AUXILIARY_MARK}{id}", self.name),
            incarnation: self.incarnation,
            partitions: Vec::new(),
        }
    }

    /// Whether it still has its initial partitions, whose IDs directly follow the set's own.
    pub fn has_initial_partitions(&self) -> bool {
        self.partitions.iter().zip(1..).all(|(partition, at)| partition.id.0 == self.id.0.wrapping_add(at))
    }

    /// The first hash of each of `count` equal ranges.
    pub fn even_ranges(count: usize) -> impl Iterator<Item = u64> {
        (0..count as u128).map(move |at| ((at << 64) / count as u128) as u64)
    }
}

/// Looks up a partition in a list sorted by ID. It avoids the binary search if the IDs are consecutive.
#[inline]
pub fn find_partition<T>(list: &[(PartitionId, T)], partition: PartitionId) -> Option<&T> {
    let guess = partition.0.wrapping_sub(list.first()?.0.0) as usize;
    let searched = || list.get(list.binary_search_by_key(&partition, |(id, _)| *id).ok()?);
    list.get(guess).filter(|(id, _)| *id == partition).or_else(searched).map(|(_, found)| found)
}

/// The nodes and partition sets of a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterMap {
    /// The cluster.
    pub cluster: ClusterId,
    /// The metadata version, which increases with every change.
    pub version: MapVersion,
    /// All nodes, sorted by id.
    pub nodes: Vec<NodeInfo>,
    /// The replicas of the metadata group.
    pub root: Vec<ReplicaInfo>,
    /// All partition sets, sorted by id.
    pub sets: Vec<PartitionSet>,
}
crate::wire_struct!(ClusterMap { cluster, version, nodes: list, root: list, sets: list });

impl ClusterMap {
    /// A node by its id.
    pub fn node(&self, id: NodeId) -> Option<&NodeInfo> {
        self.nodes.binary_search_by_key(&id, |n| n.id).ok().map(|at| &self.nodes[at])
    }

    /// A partition set by its id.
    pub fn set(&self, id: PartitionSetId) -> Option<&PartitionSet> {
        self.sets.iter().find(|s| s.id == id)
    }

    /// A partition of any set, by its ID.
    pub fn partition(&self, id: PartitionId) -> Option<&PartitionInfo> {
        self.sets.iter().flat_map(|s| &s.partitions).find(|p| p.id == id)
    }

    /// The partitions that keys are routed to, which excludes those of [auxiliary](PartitionSet::is_auxiliary) sets.
    pub fn partitions_in_use(&self) -> impl Iterator<Item = &PartitionInfo> + Clone {
        self.sets.iter().filter(|set| !set.is_auxiliary()).flat_map(|set| &set.partitions)
    }

    /// The nodes that host replicas of the metadata group.
    pub fn metadata_nodes(&self) -> impl Iterator<Item = &NodeInfo> {
        self.root.iter().filter_map(|r| self.node(r.node))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn even_ranges_cover_every_hash_once() {
        for count in [1usize, 3, 16, 64] {
            let set = PartitionSet {
                id: PartitionSetId(1),
                name: "shared".into(),
                incarnation: 0,
                partitions: PartitionSet::even_ranges(count)
                    .enumerate()
                    .map(|(at, first_hash)| PartitionInfo {
                        id: PartitionId(at as u64 + 2),
                        first_hash,
                        replicas: vec![],
                    })
                    .collect(),
            };
            assert_eq!(set.partition_of(0).unwrap().id, PartitionId(2));
            assert_eq!(set.partition_of(u64::MAX).unwrap().id, PartitionId(count as u64 + 1));
            for partition in &set.partitions {
                assert_eq!(set.partition_of(partition.first_hash).unwrap().id, partition.id);
                if partition.first_hash > 0 {
                    assert_ne!(set.partition_of(partition.first_hash - 1).unwrap().id, partition.id);
                }
            }
        }
    }
}
