//! Erases partitions that have left the map: the sources of finished splits and merges, and the targets of aborted
//! ones. IDs are never reused, so any issued ID that is not in the map can be erased. The marker file `replica` stays,
//! in case the node starts with older metadata.

use std::collections::BTreeSet;
use std::io;
use std::sync::PoisonError;

use stoa_protocol::versions::REPARTITION_VERSION;
use stoa_protocol::{METADATA_PARTITION, MapVersion, PartitionId};
use stoa_raft::metadata::ClusterMetadata;

use super::Replicas;
use crate::context::lock;

/// The state that is kept between scans.
#[derive(Debug, Default)]
pub(crate) struct RemovedPartitions {
    /// The last map version for which nothing was left to erase.
    done: MapVersion,
    /// The map version at the last warning.
    warned: Option<MapVersion>,
    /// The partitions that have files, or `None` before the first scan.
    on_disk: Option<BTreeSet<PartitionId>>,
}

impl RemovedPartitions {
    /// Stops and erases the replicas of removed partitions. Failures are retried in the next scan.
    pub async fn erase(&mut self, replicas: &Replicas, state: &ClusterMetadata) {
        if self.done == state.map.version || state.cluster_version < REPARTITION_VERSION {
            return;
        }
        match self.try_erase(replicas, state).await {
            Ok(()) => self.done = state.map.version,
            Err(error) if self.warned.replace(state.map.version) != Some(state.map.version) => {
                tracing::warn!(%error, "cannot delete a partition that was removed from the partition map; will retry");
            }
            Err(error) => tracing::debug!(%error, "cannot delete a partition that was removed from the partition map"),
        }
    }

    async fn try_erase(&mut self, replicas: &Replicas, state: &ClusterMetadata) -> io::Result<()> {
        let on_disk = match &mut self.on_disk {
            Some(known) => known,
            unknown => unknown.insert(replicas.ctx.env.groups_with_files().await?),
        };
        on_disk.extend(replicas.table.all_hosted().iter().map(|hosted| hosted.replica.partition()));
        on_disk.extend(lock(&replicas.table.recovered).keys().map(|id| PartitionId(*id)));
        on_disk.extend(lock(&replicas.table.failures).keys());
        let mapped: BTreeSet<_> = state.map.sets.iter().flat_map(|set| &set.partitions).map(|of| of.id).collect();
        let is_gone = |id: &&PartitionId| **id != METADATA_PARTITION && id.0 < state.next_id;
        for partition in on_disk.difference(&mapped).filter(is_gone).copied().collect::<Vec<_>>() {
            let hosted = replicas.table.partitions.write().unwrap_or_else(PoisonError::into_inner).remove(&partition);
            if let Some(hosted) = hosted {
                hosted.replica.shutdown().await;
            }
            replicas.ctx.env.remove_group(partition).await?;
            replicas.table.forget_recovered(partition);
            on_disk.remove(&partition);
            tracing::info!(partition = partition.0, "deleted a partition that was removed from the partition map");
        }
        Ok(())
    }
}
