//! Maintenance services: health, garbage collection, erasure, backups, generations, federation, recovery and metrics.
//!
//! Each folder is a service with its own state and loops, and [`Maintenance`] only assembles them. They may use the
//! read and write paths, but must not know placement or request dispatch.

pub(crate) mod backup;
pub(crate) mod data_health;
pub(crate) mod erasure;
pub(crate) mod federation;
mod gc;
mod generations;
pub(crate) mod health;
pub(crate) mod recovery;
mod telemetry;

use std::sync::Arc;

use self::backup::Backups;
use self::data_health::DataHealthMonitor;
use self::erasure::Eraser;
use self::federation::FederationEndpoint;
use self::gc::GarbageCollector;
use self::generations::GenerationManager;
use self::health::Health;
use self::recovery::Recovery;
use self::telemetry::Telemetry;
use crate::metadata::Metadata;
use crate::metadata::catalog::CatalogRequests;
use crate::reads::Reads;
use crate::writes::Writes;

/// The services that keep the data and the cluster in order, apart from placement.
pub(crate) struct Maintenance {
    pub gc: Arc<GarbageCollector>,
    pub backups: Arc<Backups>,
    pub generations: Arc<GenerationManager>,
    pub erasure: Arc<Eraser>,
    pub federation: Arc<FederationEndpoint>,
    pub recovery: Arc<Recovery>,
    pub health: Arc<Health>,
    pub data_health: Arc<DataHealthMonitor>,
    pub telemetry: Telemetry,
}

impl Maintenance {
    pub(crate) fn new(
        metadata: &Arc<Metadata>,
        catalog: &Arc<CatalogRequests>,
        writes: &Arc<Writes>,
        reads: &Arc<Reads>,
    ) -> Self {
        let gc = GarbageCollector::new(&metadata.clock, &reads.streams);
        let backups = Backups::new(metadata);
        let generations = GenerationManager::new(metadata, &writes.memory);
        let erasure = Eraser::new(metadata, writes, &reads.streams);
        let federation = FederationEndpoint::new(metadata, reads);
        let recovery = Recovery::new(metadata);
        let health = Health::new(metadata, &writes.memory, &federation, &recovery);
        let data_health = DataHealthMonitor::new(metadata, writes, &reads.access.gate.readers, &federation);
        let telemetry = Telemetry {
            ctx: metadata.ctx.clone(),
            table: metadata.table.clone(),
            clock: metadata.clock.clone(),
            catalog: catalog.clone(),
            memory: writes.memory.clone(),
            erasure: erasure.clone(),
            federation: federation.clone(),
            health: health.clone(),
        };
        Self { gc, backups, generations, erasure, federation, recovery, health, data_health, telemetry }
    }

    /// Starts the background loops.
    pub(crate) fn start(&self) {
        self.health.start();
        self.gc.start();
        self.erasure.start();
        self.generations.start();
    }
}
