//! Garbage collection: reclaims the disk space of old log entries and the memory of expired or deleted rows.
//!
//! This service has no shared state, and runs three independent loops: `logs.rs` compacts the Raft logs, `expiry.rs`
//! removes expired rows, and `memory.rs` compacts memory. It serves no requests, and never changes the metadata.

mod expiry;
mod logs;
mod memory;

use std::sync::Arc;

use crate::context::NodeContext;
use crate::reads::ChangeStreams;
use crate::replicas::{ClusterTime, ReplicaTable};

pub(crate) struct GarbageCollector {
    ctx: Arc<NodeContext>,
    table: Arc<ReplicaTable>,
    clock: Arc<ClusterTime>,
    streams: Arc<ChangeStreams>,
}

impl GarbageCollector {
    pub(crate) fn new(clock: &Arc<ClusterTime>, streams: &Arc<ChangeStreams>) -> Arc<Self> {
        Arc::new(Self {
            ctx: clock.ctx.clone(),
            table: clock.table.clone(),
            clock: clock.clone(),
            streams: streams.clone(),
        })
    }

    /// Starts the background loops.
    pub(crate) fn start(self: &Arc<Self>) {
        self.ctx.spawn_critical("remove expired rows", expiry::sweep(self.clone()));
        self.ctx.spawn_critical("compact logs", logs::compact_logs(self.clone()));
        self.ctx.spawn_critical("compact memory", memory::compact_memory(self.clone()));
    }
}
