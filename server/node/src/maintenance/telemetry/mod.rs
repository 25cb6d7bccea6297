//! The metrics that are computed from other services for each scrape. Counters are in `context/metrics.rs`.
//!
//! This service has no state and no loop, and changes nothing. Start at [`Telemetry::gather`].

mod gauges;
mod leader;

use std::sync::Arc;

use super::erasure::Eraser;
use super::federation::FederationEndpoint;
use super::health::Health;
use crate::context::NodeContext;
use crate::metadata::catalog::CatalogRequests;
use crate::replicas::{ClusterTime, ReplicaTable};
use crate::writes::MemoryAdmission;

pub(crate) struct Telemetry {
    pub(super) ctx: Arc<NodeContext>,
    pub(super) table: Arc<ReplicaTable>,
    pub(super) clock: Arc<ClusterTime>,
    pub(super) catalog: Arc<CatalogRequests>,
    pub(super) memory: Arc<MemoryAdmission>,
    pub(super) erasure: Arc<Eraser>,
    pub(super) federation: Arc<FederationEndpoint>,
    pub(super) health: Arc<Health>,
}
