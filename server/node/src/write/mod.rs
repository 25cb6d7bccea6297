//! The write path: validation, flow control and memory admission.

pub(crate) mod check_failures;
pub(crate) mod checks;
pub(crate) mod event_ids;
pub(crate) mod fences;
pub(crate) mod lag;
pub(crate) mod memory;
pub(crate) mod memory_quota;
pub(crate) mod pace;
pub(crate) mod rates;
pub(crate) mod recent;
pub(crate) mod room;
pub mod writes;

use std::sync::Arc;

use self::check_failures::CheckFailures;
use self::checks::CompiledChecks;
use self::memory::MemoryAdmission;
use self::pace::{Pace, watch_followers};
use crate::auth::Access;
use crate::context::NodeContext;
use crate::metadata::Metadata;
use crate::replicas::table::ReplicaTable;
use crate::time::ClusterTime;

/// Validates batches on the leader of a partition, and proposes them.
pub(crate) struct Writes {
    pub(crate) ctx: Arc<NodeContext>,
    pub(crate) access: Arc<Access>,
    pub(crate) table: Arc<ReplicaTable>,
    pub(crate) clock: Arc<ClusterTime>,
    pub(crate) metadata: Arc<Metadata>,
    pub(crate) memory: Arc<MemoryAdmission>,
    pub(crate) pace: Pace,
    compiled_checks: CompiledChecks,
    check_failures: CheckFailures,
}

impl Writes {
    pub(crate) fn new(
        access: &Arc<Access>,
        clock: &Arc<ClusterTime>,
        metadata: &Arc<Metadata>,
        memory: &Arc<MemoryAdmission>,
    ) -> Arc<Self> {
        Arc::new(Self {
            ctx: clock.ctx.clone(),
            access: access.clone(),
            table: clock.table.clone(),
            clock: clock.clone(),
            metadata: metadata.clone(),
            memory: memory.clone(),
            pace: Pace::default(),
            compiled_checks: CompiledChecks::default(),
            check_failures: CheckFailures::default(),
        })
    }

    /// Starts the background loop.
    pub(crate) fn start(self: &Arc<Self>) {
        self.ctx.spawn_vital("watch followers", watch_followers(self.clone()));
    }
}
