//! Placement: replica moves and rebuilds, node lifecycle, leader balancing, splits and merges.
//!
//! Plans are stored in the metadata, so this layer owns almost no state, and any new leader continues them. Its loops
//! run the planner, drive moves, balance leaders, rebuild failed replicas, and size, split and merge partitions. It
//! must not start or erase replicas itself: `replicas` does that when the metadata changes.
//!
//! Start at `controller.rs` and `moves.rs`.

pub(crate) mod controller;
mod empty_disk;
mod leaders;
mod lifecycle;
mod moves;
mod rebuild;
pub(crate) mod repartition;
pub(crate) mod scaling;

use std::sync::{Arc, Mutex};

use self::scaling::Scaling;
use crate::access::Access;
use crate::context::NodeContext;
use crate::maintenance::erasure::Eraser;
use crate::maintenance::health::Health;
use crate::metadata::Metadata;
use crate::reads::ChangeStreams;
use crate::replicas::{ClusterTime, ReplicaTable};
use crate::writes::MemoryAdmission;

pub(crate) struct Placement {
    ctx: Arc<NodeContext>,
    access: Arc<Access>,
    table: Arc<ReplicaTable>,
    clock: Arc<ClusterTime>,
    metadata: Arc<Metadata>,
    memory: Arc<MemoryAdmission>,
    streams: Arc<ChangeStreams>,
    erasure: Arc<Eraser>,
    health: Arc<Health>,
    /// Whether the node is stopping, and must not take over leadership. Held while it asks for a transfer.
    is_leaving: tokio::sync::Mutex<bool>,
    scaling: Mutex<Scaling>,
}

impl Placement {
    pub(crate) fn new(
        metadata: &Arc<Metadata>,
        memory: &Arc<MemoryAdmission>,
        streams: &Arc<ChangeStreams>,
        erasure: &Arc<Eraser>,
        health: &Arc<Health>,
    ) -> Arc<Self> {
        Arc::new(Self {
            ctx: metadata.ctx.clone(),
            access: metadata.access.clone(),
            table: metadata.table.clone(),
            clock: metadata.clock.clone(),
            metadata: metadata.clone(),
            memory: memory.clone(),
            streams: streams.clone(),
            erasure: erasure.clone(),
            health: health.clone(),
            is_leaving: tokio::sync::Mutex::default(),
            scaling: Mutex::default(),
        })
    }

    /// Starts the background loops.
    pub(crate) fn start(self: &Arc<Self>) {
        self.ctx.spawn_critical("balance leaders", leaders::balance_leaders(self.clone()));
        self.ctx.spawn_critical("drive moves", moves::drive_moves(self.clone()));
        self.ctx.spawn_critical("split and merge", repartition::drive(self.clone()));
        if let Some(settings) = self.ctx.options.repartition.fit {
            self.ctx.spawn_critical("fit partitions", repartition::fit::fit(self.clone(), settings));
        }
        if let Some(after) = self.ctx.options.rebuild_after {
            self.ctx.spawn_critical("rebuild replicas", rebuild::rebuild(self.clone(), after));
        }
    }
}
