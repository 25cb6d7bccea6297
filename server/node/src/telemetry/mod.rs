//! Metrics, statistics and traces.

pub(crate) mod background;
pub(crate) mod facts;
pub(crate) mod federation;
pub(crate) mod histories;
pub(crate) mod measures;
pub(crate) mod memory;
pub mod metrics;
pub(crate) mod project_memory;
pub(crate) mod row_count;
pub(crate) mod sample;
pub(crate) mod sources;
pub(crate) mod traced;
pub(crate) mod vitals;

use std::sync::Arc;

use crate::context::NodeContext;
use crate::erasure::Eraser;
use crate::federation::FederationEndpoint;
use crate::health::Health;
use crate::metadata::catalog::CatalogRequests;
use crate::replicas::table::ReplicaTable;
use crate::time::ClusterTime;
use crate::write::memory::MemoryAdmission;

/// Gathers the metrics that are computed when they are scraped.
pub(crate) struct Telemetry {
    ctx: Arc<NodeContext>,
    table: Arc<ReplicaTable>,
    clock: Arc<ClusterTime>,
    catalog: Arc<CatalogRequests>,
    memory: Arc<MemoryAdmission>,
    erasure: Arc<Eraser>,
    federation: Arc<FederationEndpoint>,
    health: Arc<Health>,
}

impl Telemetry {
    pub(crate) fn new(
        clock: &Arc<ClusterTime>,
        catalog: &Arc<CatalogRequests>,
        memory: &Arc<MemoryAdmission>,
        erasure: &Arc<Eraser>,
        federation: &Arc<FederationEndpoint>,
        health: &Arc<Health>,
    ) -> Arc<Self> {
        Arc::new(Self {
            ctx: clock.ctx.clone(),
            table: clock.table.clone(),
            clock: clock.clone(),
            catalog: catalog.clone(),
            memory: memory.clone(),
            erasure: erasure.clone(),
            federation: federation.clone(),
            health: health.clone(),
        })
    }
}
