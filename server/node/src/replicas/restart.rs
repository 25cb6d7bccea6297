//! Restarts replicas after a quorum recovery. Replicas adopt the recovery's decisions only when they start, so a
//! running node and one that has crashed take the same path.

use std::sync::{Arc, PoisonError};

use futures_util::future::join_all;
use stoa_protocol::{LogIndex, METADATA_PARTITION, PartitionId, ReplicaId};
use stoa_raft::ForcedMembership;
use stoa_raft::metadata::ClusterMetadata;

use super::Replicas;
use crate::context::lock;

/// The membership that a replica must adopt, if a recovery has chosen it as a seed from which its Raft group restarts.
pub(crate) fn forced_membership(
    state: &ClusterMetadata,
    partition: PartitionId,
    id: ReplicaId,
) -> Option<ForcedMembership> {
    let (recoveries, map) = (state.recoveries(), &state.map);
    if partition == METADATA_PARTITION {
        // With any later metadata version, the group is already running and its leader sends a snapshot.
        let seeds = recoveries.metadata_seed == Some(map.version) && map.root.iter().any(|voter| voter.id == id);
        return seeds.then(|| ForcedMembership {
            epoch: map.version.epoch(),
            voters: map.root.clone(),
            metadata: Some(Arc::new(state.clone())),
        });
    }
    let seed = recoveries.seeds.iter().find(|seed| (seed.partition, seed.replica) == (partition, id))?;
    Some(ForcedMembership { epoch: seed.epoch, voters: map.partition(partition)?.replicas.clone(), metadata: None })
}

impl Replicas {
    /// Stops the replicas of sets with a new incarnation. Returns how far those that were serving had applied their logs.
    pub(crate) async fn stop_earlier_incarnations(
        &self,
        state: &ClusterMetadata,
    ) -> Vec<(PartitionId, ReplicaId, LogIndex)> {
        let sets = state.map.sets.iter().filter(|set| set.incarnation > 0);
        let mut outdated = Vec::new();
        for set in sets {
            let hosted = set.partitions.iter().filter_map(|partition| self.table.hosted(partition.id));
            outdated
                .extend(hosted.filter(|hosted| hosted.incarnation < set.incarnation && !hosted.replica.is_halted()));
        }
        let stops = outdated.into_iter().map(|hosted| async move {
            let (replica, partition) = (&hosted.replica, hosted.replica.partition());
            self.table.partitions.write().unwrap_or_else(PoisonError::into_inner).remove(&partition);
            self.table.keep_recovered(partition, replica.stop_for_restart().await);
            replica.is_caught_up().then(|| (partition, replica.id(), hosted.view.reader().applied()))
        });
        join_all(stops).await.into_iter().flatten().collect()
    }

    /// Lets restarted replicas serve local reads again at their old applied index. A quorum would take long, because
    /// another voter first needs a full copy.
    pub(crate) fn resume_reads(&self, served: Vec<(PartitionId, ReplicaId, LogIndex)>) {
        for (partition, id, applied) in served {
            if let Some(hosted) = self.table.hosted(partition).filter(|hosted| hosted.replica.id() == id) {
                lock(&hosted.barrier).index = Some(applied);
            }
        }
    }
}
