//! Pools: nodes that are dedicated to some projects. A node names its pool when it joins. When the first project uses a
//! pool, the pool gets a partition set with its name, placed on its current nodes and with at most as many partitions
//! as the shared set. Replicas never leave their pool.

use std::collections::BTreeSet;

use stoa_catalog::assigned_pools;
use stoa_protocol::catalog::Definition;
use stoa_protocol::codec::check_name;
use stoa_protocol::limits::SET_PARTITIONS_MAX;
use stoa_protocol::map::{NodeInfo, SHARED_POOL};
use stoa_protocol::{ErrorBody, ErrorCode, NodeId};

use super::command::{CreateSet, INITIAL_REPLICAS, Join};
use super::{ClusterMetadata, reject};

impl ClusterMetadata {
    /// The pool of a node.
    pub fn pool_of(&self, node: NodeId) -> &str {
        self.pools.get(&node).map_or(SHARED_POOL, String::as_str)
    }

    pub(crate) fn nodes_of(&self, pool: &str) -> impl Iterator<Item = &NodeInfo> {
        self.map.nodes.iter().filter(move |node| self.pool_of(node.id) == pool)
    }

    pub(crate) fn active_nodes_of(&self, pool: &str) -> impl Iterator<Item = &NodeInfo> {
        let placement = self.placement();
        self.nodes_of(pool).filter(move |node| placement.is_active(node.id))
    }

    /// The zones in which a pool has active nodes, sorted.
    pub(crate) fn zones_of(&self, pool: &str) -> Vec<String> {
        self.active_nodes_of(pool).map(|node| node.zone.clone()).collect::<BTreeSet<_>>().into_iter().collect()
    }

    pub(crate) fn join_pool(&mut self, join: &Join, pool: &str) -> Result<(), ErrorBody> {
        check_name("the name of a pool", pool)?;
        self.join(join)?;
        let node = join.node.id;
        if self.pool_of(node) == pool || self.has_different_disk(&join.node) {
            return Ok(());
        }
        let placed = self.map.sets.iter().flat_map(|set| &set.partitions).flat_map(|partition| &partition.replicas);
        if placed
            .chain(&self.map.root)
            .chain(self.moves.iter().map(|moved| &moved.to))
            .any(|replica| replica.node == node)
        {
            let known = self.pool_of(node);
            let message = format!(
                "node {node} has replicas in pool {known} but is configured for pool {pool}; set `pool: {known}`"
            );
            return reject(ErrorCode::Conflict, message);
        }
        match pool {
            SHARED_POOL => self.pools.remove(&node),
            _ => self.pools.insert(node, pool.to_owned()),
        };
        Ok(())
    }

    /// Creates a partition set for each pool that the definitions name and that has none yet.
    pub(crate) fn place_pools(&mut self, definitions: &[Definition]) -> Result<(), ErrorBody> {
        for pool in assigned_pools(definitions).into_values() {
            if pool != SHARED_POOL && !self.map.sets.iter().any(|set| set.name == pool) {
                self.place_pool(pool)?;
            }
        }
        Ok(())
    }

    fn place_pool(&mut self, pool: &str) -> Result<(), ErrorBody> {
        let (Some(shared), Some((_, secret))) = (self.map.sets.first(), self.seeds.first()) else {
            return reject(ErrorCode::NotFormed, "the cluster has no partitions yet");
        };
        let enough = if self.has_large_partitions() { self.default_partitions_of(pool) } else { usize::MAX };
        let (zones, partitions) = (self.zones_of(pool).len(), shared.partitions.len().min(enough));
        if zones < INITIAL_REPLICAS as usize {
            let message = format!(
                "pool {pool} has nodes in {zones} of {INITIAL_REPLICAS} zones; start its nodes first, with `pool: {pool}`"
            );
            return reject(ErrorCode::NotFound, message);
        }
        // Clients keep state for at most this many partitions.
        if self.partition_count() + partitions > SET_PARTITIONS_MAX {
            let message = format!(
                "pool {pool} would get {partitions} partitions, but the limit for all pools combined is \
                 {SET_PARTITIONS_MAX}"
            );
            return reject(ErrorCode::TooLarge, message);
        }
        let seed = xxhash_rust::xxh3::xxh3_64_with_seed(pool.as_bytes(), *secret);
        self.create_set_in(pool, &CreateSet { name: pool.to_owned(), partitions: partitions as u32, seed })
    }
}

#[cfg(test)]
mod tests {
    use stoa_protocol::about::{About, Subject};
    use stoa_protocol::catalog::ProjectDefinition;
    use stoa_protocol::message::ReplaceReplica;
    use stoa_protocol::versions::CATALOG_VERSION;
    use stoa_protocol::{ClusterId, Wire};

    use super::*;
    use crate::MetadataCommand;
    use crate::command::Definitions;
    use crate::state::tests::node;

    fn join(id: u64, pool: &str) -> MetadataCommand {
        let node = node(id, ["c", "a", "b"][id as usize % 3]);
        MetadataCommand::JoinPool((Join { node, version_min: 1, version_max: CATALOG_VERSION }, pool.to_owned()))
    }

    fn project_in(pool: &str) -> MetadataCommand {
        let project = Definition::Project(ProjectDefinition { name: "shop".into(), description: String::new() });
        let about = About { pool: Some(pool.into()), ..About::nothing(Subject::Project("shop".into())) };
        MetadataCommand::Define(Definitions { definitions: vec![project, Definition::About(about)] })
    }

    /// Nodes 1 to 3 are in the shared pool, and 4 to 6 in the pool `fast`.
    fn cluster() -> ClusterMetadata {
        let mut state = ClusterMetadata { cluster_version: CATALOG_VERSION, ..ClusterMetadata::new(ClusterId(1)) };
        (1..=6).for_each(|id| _ = state.apply(&join(id, if id <= 3 { SHARED_POOL } else { "fast" })).unwrap());
        state
            .apply(&MetadataCommand::CreateSet(CreateSet { name: SHARED_POOL.into(), partitions: 8, seed: 7 }))
            .unwrap();
        state
    }

    #[test]
    fn each_pool_has_partitions_on_its_own_nodes_and_none_leaves_it() {
        let mut state = cluster();
        (0..2).for_each(|_| _ = state.apply(&project_in("fast")).unwrap());
        state.check();
        let nodes = state
            .map
            .sets
            .iter()
            .map(|set| set.partitions.iter().flat_map(|p| &p.replicas).map(|r| r.node.0).collect());
        assert_eq!(nodes.collect::<Vec<BTreeSet<u64>>>(), [[1, 2, 3].into(), [4, 5, 6].into()]);
        assert_eq!(ClusterMetadata::from_bytes(&state.to_bytes()).unwrap(), state);

        let first = &state.map.sets[0].partitions[0];
        let to_pool = MetadataCommand::ReplaceReplica(ReplaceReplica {
            partition: first.id,
            replica: first.replicas[0].id,
            to: NodeId(4),
        });
        for command in [to_pool, join(4, SHARED_POOL), join(1, "fast")] {
            assert_eq!(state.clone().apply(&command).unwrap_err().code, ErrorCode::Conflict, "{command:?}");
        }
    }

    #[test]
    fn a_node_without_replicas_changes_its_pool_and_two_zones_are_no_pool() {
        let mut state = cluster();
        state.apply(&join(6, SHARED_POOL)).unwrap();
        let refused = state.apply(&project_in("fast")).unwrap_err();
        assert!(refused.message.contains("pool fast has nodes in 2 of 3 zones"), "{refused}");
    }
}
