//! Steps that other services take on a replica that leads its partition.

use std::sync::Arc;
use std::time::Duration;

use stoa_env::BootTime;
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroup, FeatureGroupId, LogIndex, PartitionId};
use stoa_raft::Replica;
use stoa_raft::metadata::ClusterMetadata;
use stoa_store::Command;

use super::hosted::HostedReplica;
use super::schemas::propose_schema;
use super::table::ReplicaTable;

impl ReplicaTable {
    /// An index that covers every acknowledged write to the partition's keys.
    pub(crate) async fn commit_index(&self, partition: PartitionId, timeout: Duration) -> Result<LogIndex, ErrorBody> {
        let hosted = self.hosted_leader(partition)?;
        let index = hosted.replica.read_index(timeout).await?;
        hosted.replica.wait_applied(index, timeout).await?;
        hosted.check_not_retired().map(|()| index)
    }

    pub(crate) async fn commit(
        &self,
        hosted: &HostedReplica,
        command: Command,
        deadline: BootTime,
    ) -> Result<(), ErrorBody> {
        let outcome = hosted.replica.propose(command.encode(), deadline.since(self.ctx.now())).await?.outcome;
        outcome.transpose().map(drop)
    }

    /// This node's metadata, once its schema of a feature group is as new as the partition's.
    pub(crate) async fn catalog_for(
        &self,
        hosted: &HostedReplica,
        id: FeatureGroupId,
        deadline: BootTime,
    ) -> Result<Arc<ClusterMetadata>, ErrorBody> {
        let logged = logged_schema(hosted, id);
        let is_current = |state: &Arc<ClusterMetadata>| {
            state.catalog.stored_group(id).is_none_or(|of| of.group.schema_version >= logged)
        };
        if !is_current(&self.ctx.state()) {
            self.ctx.fetch_metadata(None);
            let mut states = self.ctx.subscribe();
            _ = stoa_env::timeout(deadline.since(self.ctx.now()) / 2, states.wait_for(is_current)).await;
        }
        let behind = || ErrorBody::new(ErrorCode::SchemaNotReady, "this node's catalog is behind");
        Some(self.ctx.state()).filter(is_current).ok_or_else(behind)
    }

    /// Returns once the partition has this schema or a newer one.
    pub(crate) async fn log_schema(
        &self,
        hosted: &HostedReplica,
        group: &FeatureGroup,
        deadline: BootTime,
    ) -> Result<(), ErrorBody> {
        let is_logged = || logged_schema(hosted, group.id) >= group.schema_version;
        if is_logged() {
            return Ok(());
        }
        let proposed =
            propose_schema(hosted, group, self.ctx.state().cluster_version, deadline.since(self.ctx.now())).await;
        let why =
            proposed.map_or_else(|error| error.message, |()| "the partition has not logged the schema".to_owned());
        if is_logged() { Ok(()) } else { Err(ErrorBody::new(ErrorCode::SchemaNotReady, why)) }
    }

    /// Returns whether a leadership transfer has started. `attempt` selects the voter that is tried first.
    pub(crate) async fn transfer_to_any(&self, replica: &Replica, attempt: usize) -> bool {
        let others = replica.successors(self.ctx.info.id);
        for turn in attempt..attempt + others.len() {
            let to = others[turn % others.len()];
            if replica.transfer_leadership(to).await {
                tracing::info!(partition = replica.partition().0, to = to.0, "leadership transfer started");
                return true;
            }
        }
        false
    }

    pub(crate) fn hosted_leader(&self, partition: PartitionId) -> Result<Arc<HostedReplica>, ErrorBody> {
        let Some(hosted) = self.hosted(partition) else { return Err(self.not_hosted(partition)) };
        if !hosted.replica.is_leader() {
            let message = format!("node {} is not the leader of partition {partition}", self.ctx.info.id);
            return Err(ErrorBody {
                leader: hosted.replica.live_leader(),
                ..ErrorBody::new(ErrorCode::NotLeader, message)
            });
        }
        Ok(hosted)
    }

    /// The error for a request to a partition that has no running replica on this node.
    pub(crate) fn not_hosted(&self, partition: PartitionId) -> ErrorBody {
        if let Some(failure) = self.failure(partition) {
            return ErrorBody::new(ErrorCode::ReplicaOut, format!("partition {partition}: {}", failure.why));
        }
        ErrorBody::new(ErrorCode::NotHere, format!("node {} has no replica of partition {partition}", self.ctx.info.id))
    }
}

/// The schema version that a partition has logged for a feature group ID, or 0 if it has none.
pub(crate) fn logged_schema(hosted: &HostedReplica, id: FeatureGroupId) -> u32 {
    let known = hosted.view.definitions();
    known.binary_search_by_key(&id, |group| group.id).map_or(0, |at| known[at].schema_version)
}
