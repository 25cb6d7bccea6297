//! Starts, stops and erases this node's metadata replica as the metadata assigns it.
//!
//! A node whose metadata replica has failed keeps serving its partitions, and follows the metadata like any other node.

use std::sync::Arc;
use std::time::Duration;

use stoa_protocol::{METADATA_PARTITION, ReplicaId};
use stoa_raft::metadata::MetadataMachine;
use stoa_raft::{Replica, ReplicaMarker};

use super::{Metadata, bootstrap};
use crate::context::lock;
use crate::replicas::Failure;
use crate::replicas::restart::forced_membership;

const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub(crate) async fn host(metadata: Arc<Metadata>) {
    let mut states = metadata.ctx.subscribe();
    let mut settled = None;
    loop {
        let state = states.borrow_and_update().clone();
        let assignment = (state.cluster_version, state.map.root.clone(), state.move_of(METADATA_PARTITION).copied());
        if settled.as_ref() != Some(&assignment) || metadata.table.metadata_replica().is_some() {
            settled = metadata.host_metadata_replica().await.then_some(assignment);
        }
        drop(state);
        if settled.is_none() {
            stoa_env::sleep(RETRY_PAUSE).await;
        } else if states.changed().await.is_err() {
            return;
        }
    }
}

impl Metadata {
    /// Starts, stops or erases the metadata replica as assigned. Returns false if the call should be retried.
    pub(crate) async fn host_metadata_replica(self: &Arc<Self>) -> bool {
        if let Err(failure) = self.reconcile_metadata_replica().await {
            tracing::error!(
                "this node's metadata group replica has failed; the node continues to serve its partitions"
            );
            self.table.fail_replica(METADATA_PARTITION, failure);
        }
        !self.table.failure(METADATA_PARTITION).is_some_and(|failure| failure.is_transient())
    }

    async fn reconcile_metadata_replica(self: &Arc<Self>) -> Result<(), Failure> {
        let (state, initial) = (self.ctx.state(), ReplicaId(self.ctx.info.incarnation));
        let is_obsolete = |id| state.is_obsolete_metadata_replica(&self.ctx.info, id);
        match self.table.metadata_replica() {
            Some(running) if is_obsolete(running.id()) => self.stop_metadata_replica(&running).await,
            Some(_) => return Ok(()),
            None => {}
        }
        let bootstraps =
            self.ctx.options.root.iter().any(|member| member.node == self.ctx.info.id) && !is_obsolete(initial);
        let assigned = state.metadata_replica_on(&self.ctx.info).or(bootstraps.then_some(initial));
        let failed = |error| Failure::of_start(assigned.unwrap_or_default(), &error, self.ctx.now());
        // Replica IDs are issued in rising order. The initial ID is random, so it is ranked before all of them.
        let order = |id: ReplicaId| if id == initial { 0 } else { id.0 };
        let is_superseded =
            |marker: ReplicaMarker, id| marker == ReplicaMarker::Initializing(id) || order(marker.id()) < order(id);
        match (self.ctx.env.read_marker(METADATA_PARTITION).await.map_err(failed)?, assigned) {
            // Start an active replica even if it is not assigned, because its files may be newer than this node's copy
            // of the metadata.
            (Some(ReplicaMarker::Active(id)), _) if !is_obsolete(id) => self.start_metadata_replica(id, false).await,
            (None, Some(id)) => self.start_metadata_replica(id, false).await,
            (Some(marker), Some(id)) if is_superseded(marker, id) => {
                self.ctx.env.prepare_replica(METADATA_PARTITION, id).await.map_err(failed)?;
                self.table.forget_recovered(METADATA_PARTITION);
                self.start_metadata_replica(id, true).await
            }
            (marker, _) => {
                if let Some(id) = marker.map(ReplicaMarker::id).filter(|id| is_obsolete(*id)) {
                    self.ctx.env.remove_replica(METADATA_PARTITION, id).await.map_err(failed)?;
                    self.table.forget_recovered(METADATA_PARTITION);
                }
                lock(&self.table.failures).retain(|id, of| *id != METADATA_PARTITION || !of.is_transient());
                Ok(())
            }
        }
    }

    async fn start_metadata_replica(self: &Arc<Self>, id: ReplicaId, erased: bool) -> Result<(), Failure> {
        if self.table.failure(METADATA_PARTITION).is_some_and(|failure| !failure.allows_start(id, self.ctx.now())) {
            return Ok(());
        }
        if let Some(why) = self.table.damaged(METADATA_PARTITION, erased) {
            return Err(Failure::of_replica(id, why));
        }
        let (machine, watch) = MetadataMachine::new(self.ctx.options.cluster, self.ctx.options.versions.1);
        let mut recovered = self.table.recovered_of(METADATA_PARTITION);
        let forced = forced_membership(&self.ctx.state(), METADATA_PARTITION, id);
        let started = Replica::start_with(&self.ctx.env, METADATA_PARTITION, id, machine, &mut recovered, forced).await;
        let replica = started.map_err(|error| {
            self.table.keep_recovered(METADATA_PARTITION, recovered);
            Failure::of_start(id, &error, self.ctx.now())
        })?;
        self.table.forget_recovered(METADATA_PARTITION);
        *self.table.metadata.write().unwrap_or_else(|e| e.into_inner()) = Some(replica);
        self.ctx.spawn_critical(
            "sync the metadata from the replica",
            super::sync_client::sync_from_replica(self.clone(), watch),
        );
        self.ctx.spawn_critical("form the cluster", bootstrap::form(self.clone()));
        Ok(())
    }

    async fn stop_metadata_replica(&self, replica: &Replica) {
        self.table.transfer_to_any(replica, 0).await;
        *self.table.metadata.write().unwrap_or_else(|e| e.into_inner()) = None;
        replica.shutdown().await;
        tracing::info!(replica = replica.id().0, "stopped a metadata replica that is not assigned to this node");
    }
}
