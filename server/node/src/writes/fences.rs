//! A *fence* is a barrier in a partition's log: after it, every write that was admitted earlier has been applied or
//! rejected. Erasures, changes of generations and moves of a project to another cluster use fences to wait for the
//! writes that were checked against older metadata.

use std::time::Duration;

use stoa_catalog::Principal;
use stoa_env::BootTime;
use stoa_protocol::federation::FenceRequest;
use stoa_protocol::generation::Fenced;
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroupId, LogIndex, PartitionId, Wire};
use stoa_store::Command;

use super::Writes;
use crate::access::{known_group, replaced};
use crate::replicas::HostedReplica;

impl Writes {
    /// Returns once every write that passed the erasure filter before this call has been applied, or never will be.
    /// This covers the writes that were admitted before this node learned of an erasure.
    pub(crate) async fn settle_writes(&self, hosted: &HostedReplica, end: BootTime) -> Result<(), ErrorBody> {
        self.await_filtered_writes(hosted, end).await?;
        let stamp = self.clock.first_stamp(hosted, end.since(self.ctx.now())).await;
        self.table.commit(hosted, Command::Stamp { stamp_us: stamp.us }, end).await?;
        if !hosted.is_open(&hosted.view.reader()) {
            return Err(ErrorBody::new(ErrorCode::NotReady, "the partition is being split or merged"));
        }
        hosted.check_not_retired()
    }

    /// Waits for the writes that have passed the erasure filter. They have been handed to Raft when they release the
    /// lock, so they precede the next entry.
    pub(crate) async fn await_filtered_writes(&self, hosted: &HostedReplica, end: BootTime) -> Result<(), ErrorBody> {
        let busy = |_| ErrorBody::new(ErrorCode::NotReady, "earlier writes to the partition have not finished");
        drop(stoa_env::timeout(end.since(self.ctx.now()) / 2, hosted.filtered_writes.write()).await.map_err(busy)?);
        Ok(())
    }

    pub(crate) async fn fence_writes(
        &self,
        (who, request): (Principal, FenceRequest),
        limit: Duration,
    ) -> Result<LogIndex, ErrorBody> {
        let (hosted, state, end) =
            (self.table.hosted_leader(request.partition)?, self.ctx.state(), self.ctx.now().plus(limit));
        let (catalog, group) = (&state.catalog, known_group(&state, request.group)?);
        if !matches!(&who, Principal::Cluster(name) if catalog.hosts(name, &group.project)) {
            return Err(ErrorBody::new(ErrorCode::Forbidden, format!("{who} may not take over this feature group")));
        }
        if catalog.promotion(&group.project).is_none_or(|promotion| promotion.id != request.promotion) {
            return Err(ErrorBody::new(ErrorCode::NotReady, "the source cluster has not received the promotion"));
        }
        if catalog.hidden(group.id).is_some() {
            return Err(replaced(group));
        }
        if !state.map.set(group.set).is_some_and(|set| set.partitions.iter().any(|of| of.id == request.partition)) {
            return Err(ErrorBody::new(ErrorCode::Conflict, "the partition was split or merged"));
        }
        self.table.log_schema(&hosted, group, end).await?;
        self.settle_writes(&hosted, end).await?;
        Ok(hosted.view.reader().applied())
    }

    pub(crate) async fn fence_generation(
        &self,
        (who, (partition, id)): (Principal, (PartitionId, FeatureGroupId)),
        limit: Duration,
    ) -> Result<Vec<u8>, ErrorBody> {
        let (state, end) = (self.ctx.state(), self.ctx.now().plus(limit));
        let group = known_group(&state, id)?;
        state.catalog.may_write(&who, id).or_else(|_| state.catalog.may_define(&who, &group.project))?;
        let hosted = self.table.hosted_leader(partition)?;
        self.check_may_define_schema(&Principal::Node, group, partition)?;
        hosted.check_not_retired()?;
        self.table.log_schema(&hosted, group, end).await?;
        self.settle_writes(&hosted, end).await?;
        let (reader, mut fenced) = (hosted.view.reader(), Fenced::default());
        let facts = reader.statistics(id, 0);
        (fenced.index, fenced.rows, fenced.written_us) = (reader.applied(), facts.rows, facts.written_us);
        Ok(fenced.to_bytes())
    }
}
