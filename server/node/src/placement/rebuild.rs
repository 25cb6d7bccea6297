//! Automatically rebuilds a replica that has failed permanently.
//!
//! The node does what an operator would. It waits, checks with the partition's leader that all other voters have every
//! entry, and requests an ordinary [move](super::moves) to the same node. A metadata replica can only be replaced with
//! its whole node, so it is left to the operator.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use stoa_env::BootTime;
use stoa_protocol::map::PartitionInfo;
use stoa_protocol::message::{Caller, Kind, PlacementRequest, ReplaceReplica, encode_request};
use stoa_protocol::{PartitionId, ReplicaId};
use stoa_raft::metadata::{ClusterMetadata, MetadataCommand};

use super::Placement;

/// The interval between checks. Each tries to rebuild at most one replica.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The minimum time between two rebuilds of one partition on this node. A quick second failure has a lasting cause,
/// such as a bad disk.
const RETRY_AFTER: Duration = Duration::from_secs(1_800);

type LostReplica = (PartitionId, ReplicaId);

/// Rebuilds the replicas that have been permanently failed for `after`.
pub(crate) async fn rebuild(placement: Arc<Placement>, after: Duration) {
    let mut since: BTreeMap<LostReplica, BootTime> = BTreeMap::new();
    let mut started: BTreeMap<PartitionId, BootTime> = BTreeMap::new();
    loop {
        placement.ctx.scan_sleep(CHECK_INTERVAL).await;
        let (state, now) = (placement.ctx.state(), placement.ctx.now());
        let lost = placement.lost_replicas(&state);
        since.retain(|key, _| lost.iter().any(|(_, lost)| lost == key));
        started.retain(|_, at| now.since(*at) < RETRY_AFTER);
        let mut due = lost
            .into_iter()
            .filter(|(_, key)| now.since(*since.entry(*key).or_insert(now)) >= after && !started.contains_key(&key.0));
        let Some((partition, key)) = due.next() else { continue };
        // Run the filter on the rest too, so that their timers start. They wait for a later check.
        due.for_each(drop);
        since.insert(key, now);
        if placement.replace_here(&state, partition, key.1).await {
            started.insert(key.0, now);
        }
    }
}

impl Placement {
    /// The replicas assigned to this node that neither retrying nor waiting can repair.
    fn lost_replicas<'a>(&self, state: &'a ClusterMetadata) -> Vec<(&'a PartitionInfo, LostReplica)> {
        let is_registered = state.is_registered(&self.ctx.info);
        let partitions = state.map.sets.iter().flat_map(|set| &set.partitions).filter(|_| is_registered);
        let here = partitions.filter_map(|partition| {
            let replica = partition.replicas.iter().find(|replica| replica.node == self.ctx.info.id)?;
            let is_settled = state.move_of(partition.id).is_none();
            (is_settled && self.is_lost(partition.id, replica.id)).then_some((partition, (partition.id, replica.id)))
        });
        here.collect()
    }

    fn is_lost(&self, partition: PartitionId, replica: ReplicaId) -> bool {
        match self.table.hosted(partition) {
            Some(hosted) => hosted.replica.id() == replica && hosted.replica.halt_reason().is_some(),
            None => self.table.failure(partition).is_some_and(|failure| failure.is_permanent(replica)),
        }
    }

    /// Requests a new replica in place of a failed one, if its Raft group can do without the failed one. Returns
    /// whether the rebuild has started.
    async fn replace_here(&self, state: &ClusterMetadata, partition: &PartitionInfo, replica: ReplicaId) -> bool {
        let id = partition.id;
        if !self.metadata.replicas.is_removable_voter(state, partition, replica).await {
            tracing::debug!(partition = id.0, replica = replica.0, "a failed replica cannot be safely discarded yet");
            return false;
        }
        let request = ReplaceReplica { partition: id, replica, to: self.ctx.info.id };
        let body = encode_request(&Caller::default(), &PlacementRequest::Replica(request));
        match self.metadata.submit(Kind::Placement, &body, &MetadataCommand::ReplaceReplica(request)).await {
            Ok(()) => {
                tracing::warn!(partition = id.0, replica = replica.0, "rebuilding a failed replica");
                true
            }
            Err(error) => {
                tracing::debug!(partition = id.0, %error, "replica rebuild request failed");
                false
            }
        }
    }
}
