//! The metrics that are computed from other services for each scrape. Counters are in `context/metrics.rs`.
//!
//! This service has no state and no loop, and changes nothing. Start at [`Telemetry::gather`].

mod background;
mod federation;
mod gauges;
mod histories;
mod sources;

use std::sync::Arc;

use super::erasure::Eraser;
use super::federation::FederationEndpoint;
use super::health::Health;
use crate::context::NodeContext;
use crate::metadata::catalog::CatalogRequests;
use crate::replicas::{ClusterTime, ReplicaTable};
use crate::writes::MemoryAdmission;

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
