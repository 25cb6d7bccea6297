//! The write path: validation, flow control and memory admission.
//!
//! This layer owns the compiled checks and their recent failures, the state of flow control, the projects' shares of
//! the proposals, and the memory accounts. Its loop polls followers for lag. It must not know the read path,
//! maintenance or placement.
//!
//! Start at `Writes::write` in `batch.rs`.

mod batch;
mod batch_cost;
mod check_failures;
pub(crate) mod checks;
pub(crate) mod erasure_filter;
mod event_ids;
mod fences;
mod flow_control;
mod generations;
mod incomplete_rows;
pub(crate) mod memory;
mod proposal_shares;
mod restore;
mod sessions;
pub(crate) mod unarchived;
mod validation;

use std::sync::Arc;

use self::check_failures::CheckFailures;
use self::checks::CompiledChecks;
use self::flow_control::{FlowControl, watch_followers};
use self::incomplete_rows::IncompleteRows;
pub(crate) use self::memory::{MemoryAdmission, RefusedBatch};
use self::proposal_shares::ProposalShares;
use self::unarchived::UnarchivedBudget;
use crate::access::Access;
use crate::context::NodeContext;
use crate::metadata::Metadata;
use crate::replicas::{ClusterTime, ReplicaTable};

/// Validates batches on the leader of a partition, and proposes them.
pub(crate) struct Writes {
    ctx: Arc<NodeContext>,
    access: Arc<Access>,
    table: Arc<ReplicaTable>,
    clock: Arc<ClusterTime>,
    metadata: Arc<Metadata>,
    pub(crate) memory: Arc<MemoryAdmission>,
    pub(crate) flow_control: FlowControl,
    pub(crate) unarchived: Arc<UnarchivedBudget>,
    proposal_shares: ProposalShares,
    compiled_checks: CompiledChecks,
    check_failures: CheckFailures,
    incomplete_rows: IncompleteRows,
}

impl Writes {
    pub(crate) fn new(metadata: &Arc<Metadata>, memory: &Arc<MemoryAdmission>) -> Arc<Self> {
        Arc::new(Self {
            ctx: metadata.ctx.clone(),
            access: metadata.access.clone(),
            table: metadata.table.clone(),
            clock: metadata.clock.clone(),
            metadata: metadata.clone(),
            memory: memory.clone(),
            flow_control: FlowControl::default(),
            unarchived: Arc::default(),
            proposal_shares: ProposalShares::default(),
            compiled_checks: CompiledChecks::default(),
            check_failures: CheckFailures::default(),
            incomplete_rows: IncompleteRows::default(),
        })
    }

    pub(crate) fn start(self: &Arc<Self>) {
        self.ctx.spawn_critical("watch followers", watch_followers(self.clone()));
    }
}
