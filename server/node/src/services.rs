//! Assembles, starts and stops the services of a node.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use stoa_env::{BoxedDisk, BoxedTransport};

use crate::access::Access;
use crate::context::{NodeContext, NodeError, NodeOptions, World};
use crate::data_directory::DataDirectory;
use crate::maintenance::Maintenance;
use crate::metadata::Metadata;
use crate::metadata::catalog::CatalogRequests;
use crate::placement::Placement;
use crate::reads::{ChangeStreams, Reads};
use crate::replicas::{ClusterTime, ReplicaTable, Replicas};
use crate::writes::{MemoryAdmission, Writes};

/// The services of a node. Each holds handles only to those listed before it. Most get the lowest
/// ones, such as the context and the clock, from the [`Metadata`] that they are built on.
pub(crate) struct Services {
    pub ctx: Arc<NodeContext>,
    pub access: Arc<Access>,
    pub replicas: Arc<Replicas>,
    pub metadata: Arc<Metadata>,
    pub catalog: Arc<CatalogRequests>,
    pub writes: Arc<Writes>,
    pub reads: Arc<Reads>,
    pub maintenance: Maintenance,
    pub placement: Arc<Placement>,
}

impl Services {
    /// Opens the data directory, and starts the services on it.
    pub(crate) fn start(
        options: NodeOptions,
        world: World<BoxedDisk, BoxedTransport>,
    ) -> BoxFuture<'static, Result<Self, NodeError>> {
        Box::pin(async move {
            let services = Self::new(DataDirectory::open(options, world).await?);
            if let Some(why) = services.ctx.version_mismatch(&services.ctx.state()) {
                return Err(NodeError::Version { why });
            }
            services.replicas.start_checks();
            services.metadata.start().await;
            services.access.start().await;
            services.replicas.start();
            services.catalog.start();
            services.writes.start();
            services.reads.start();
            services.maintenance.start();
            services.placement.start();
            Ok(services)
        })
    }

    fn new(DataDirectory { ctx, recovered, damage, rollback_check, lease_check }: DataDirectory) -> Self {
        let access = Access::new(&ctx);
        let table = ReplicaTable::new(&ctx, recovered, damage);
        let clock = ClusterTime::new(&access, &table);
        let replicas = Replicas::new(&clock, rollback_check, lease_check);
        let metadata = Metadata::new(&access, &replicas);
        let catalog = CatalogRequests::new(&metadata);
        let memory = MemoryAdmission::new(&table);
        let writes = Writes::new(&metadata, &memory);
        let streams = ChangeStreams::new(&metadata, &writes);
        let reads = Reads::new(&access, &replicas, &streams);
        let maintenance = Maintenance::new(&metadata, &catalog, &writes, &reads);
        let placement = Placement::new(&metadata, &memory, &streams, &maintenance.erasure, &maintenance.health);
        Self { ctx, access, replicas, metadata, catalog, writes, reads, maintenance, placement }
    }

    /// Stops the background loops, then the replicas, then the log.
    pub(crate) async fn shutdown(&self) {
        self.ctx.tasks.abort_all();
        for hosted in self.replicas.table.all_hosted() {
            hosted.replica.shutdown().await;
        }
        if let Some(replica) = self.replicas.table.metadata_replica() {
            replica.shutdown().await;
        }
        if let Err(error) = self.ctx.env.wal.close().await {
            tracing::warn!(%error, "the write-ahead log did not close cleanly");
        }
        self.access.shutdown().await;
    }
}

impl Drop for Services {
    /// The loops hold their services, so they would otherwise keep each other alive.
    fn drop(&mut self) {
        self.ctx.close();
    }
}
