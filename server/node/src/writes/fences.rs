//! A *fence* is an entry in a partition's log: after it, every write that was admitted earlier has been applied or
//! rejected. Erasures, changes of generations and moves of a project to another cluster use fences to wait for the
//! writes that were checked against older metadata.
//!
//! In a federation, each write also checks that this cluster may write the feature group, before and after it commits.

use std::time::Duration;

use stoa_catalog::Principal;
use stoa_env::BootTime;
use stoa_protocol::federation::FenceRequest;
use stoa_protocol::generation::Fenced;
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroupId, LogIndex, PartitionId, Wire};
use stoa_store::Command;

use super::Writes;
use crate::access::{known_group, replaced};
use crate::replicas::{HostedReplica, logged_schema};

impl Writes {
    /// Returns once every write that passed the erasure filter before this call has been applied, or never will be.
    /// This covers the writes that were admitted before this node learned of an erasure.
    pub(crate) async fn settle_writes(&self, hosted: &HostedReplica, deadline: BootTime) -> Result<(), ErrorBody> {
        self.await_filtered_writes(hosted, deadline).await?;
        let stamp = self.clock.first_stamp(hosted, deadline.since(self.ctx.now())).await;
        self.table.commit(hosted, Command::Stamp { stamp_us: stamp.us }, deadline).await?;
        if !hosted.is_open(&hosted.view.reader()) {
            return Err(ErrorBody::new(ErrorCode::NotReady, "the partition is being split or merged"));
        }
        hosted.check_not_retired()
    }

    /// Waits for the writes that have passed the erasure filter. They have been handed to Raft when they release the
    /// lock, so they precede the next entry.
    pub(crate) async fn await_filtered_writes(
        &self,
        hosted: &HostedReplica,
        deadline: BootTime,
    ) -> Result<(), ErrorBody> {
        let busy = |_| ErrorBody::new(ErrorCode::NotReady, "earlier writes to the partition have not finished");
        let timeout = deadline.since(self.ctx.now()) / 2;
        stoa_env::timeout(timeout, hosted.filtered_writes.write()).await.map(drop).map_err(busy)
    }

    /// For a cluster that takes over: returns an index after which no write to the feature group is acknowledged here.
    pub(crate) async fn fence_writes(
        &self,
        (who, request): (Principal, FenceRequest),
        timeout: Duration,
    ) -> Result<LogIndex, ErrorBody> {
        let (hosted, state, deadline) =
            (self.table.hosted_leader(request.partition)?, self.ctx.state(), self.ctx.now().plus(timeout));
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
        self.table.log_schema(&hosted, group, deadline).await?;
        self.settle_writes(&hosted, deadline).await?;
        Ok(hosted.view.reader().applied())
    }

    /// Logs a generation's schema and a fence. Returns the encoded `Fenced`.
    pub(crate) async fn fence_generation(
        &self,
        (who, (partition, id)): (Principal, (PartitionId, FeatureGroupId)),
        timeout: Duration,
    ) -> Result<Vec<u8>, ErrorBody> {
        let (state, deadline) = (self.ctx.state(), self.ctx.now().plus(timeout));
        let group = known_group(&state, id)?;
        state.catalog.may_write(&who, id).or_else(|_| state.catalog.may_define(&who, &group.project))?;
        let hosted = self.table.hosted_leader(partition)?;
        self.check_may_define_schema(&Principal::Node, group, partition)?;
        hosted.check_not_retired()?;
        self.table.log_schema(&hosted, group, deadline).await?;
        self.settle_writes(&hosted, deadline).await?;
        let (reader, mut fenced) = (hosted.view.reader(), Fenced::default());
        let statistics = reader.statistics(id, 0);
        (fenced.index, fenced.rows, fenced.written_us) = (reader.applied(), statistics.rows, statistics.written_us);
        Ok(fenced.to_bytes())
    }

    /// Checks that a feature group accepts rows in this cluster, and returns the schema version that was checked. A
    /// [fence](super::fences) logs a higher schema version, so this first waits for the catalog to catch up with the
    /// partition's log.
    pub(crate) async fn check_writable(
        &self,
        hosted: &HostedReplica,
        id: FeatureGroupId,
        epoch: Option<u64>,
        deadline: BootTime,
    ) -> Result<u32, ErrorBody> {
        let state = self.table.catalog_for(hosted, id, deadline).await?;
        let group = known_group(&state, id)?;
        state.catalog.check_writable(group, epoch).map(|()| group.schema_version)
    }

    /// Withholds the acknowledgement of an applied write that may have come after a fence in the log.
    pub(crate) async fn confirm_write(
        &self,
        hosted: &HostedReplica,
        (id, checked): (FeatureGroupId, u32),
        epoch: Option<u64>,
        deadline: BootTime,
    ) -> Result<(), ErrorBody> {
        if logged_schema(hosted, id) <= checked {
            return Ok(());
        }
        let still_writable = self.check_writable(hosted, id, epoch, deadline).await;
        still_writable.map(drop).map_err(|error| ErrorBody::new(ErrorCode::OutcomeUnknown, error.message))
    }
}
