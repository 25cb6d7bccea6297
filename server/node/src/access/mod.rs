//! Authentication, authorization, quotas and the audit log.
//!
//! This layer owns the authorization cache, the quota accounts and the audit files. Its loops save audit records and
//! readers. It decides from the local copy of the metadata, and knows nothing of replicas. Start at [`Gate`]. Apart from
//! `reader_file.rs`, the files beside this one hold stateless checks of which feature groups a caller may use.

pub mod admission;
pub(crate) mod anonymous;
pub mod audit;
pub mod gate;
pub(crate) mod generations;
pub(crate) mod mirrors;
mod reader_file;
pub(crate) mod visibility;

use std::sync::Arc;
use std::time::Duration;

use self::audit::bulk::BulkAudit;
use self::audit::{Audit, write};

use self::gate::Gate;
pub(crate) use self::generations::{check_complete, check_scan, discarded, is_behind_fill, open_group, replaced};
pub(crate) use self::mirrors::{group_to_back_up, group_to_stream, mirror_epoch, redact};
use self::reader_file::ReaderFile;
pub(crate) use self::visibility::{check_not_dropped, dropped, group_to_consume, known_group};
use crate::context::NodeContext;

/// Authenticates and authorizes callers, charges their quotas, and keeps the audit log.
pub(crate) struct Access {
    ctx: Arc<NodeContext>,
    pub(crate) gate: Gate,
    audit: Audit,
    bulk_audit: BulkAudit,
    pub(crate) reader_file: Arc<ReaderFile>,
}

impl Access {
    pub(crate) fn new(ctx: &Arc<NodeContext>) -> Arc<Self> {
        let gate = Gate::with_background(ctx.info.id, ctx.env.context.clock.clone(), ctx.background().clone());
        Arc::new(Self {
            ctx: ctx.clone(),
            reader_file: ReaderFile::new(ctx, &gate.readers),
            gate,
            audit: Audit::default(),
            bulk_audit: BulkAudit::default(),
        })
    }

    pub(crate) async fn start(self: &Arc<Self>) {
        self.reader_file.start().await;
        self.ctx.spawn_critical("flush the audit log", write(self.clone()));
        self.ctx.spawn_critical("expire audit records", audit::retention::enforce(self.clone()));
    }

    /// Saves the last reads.
    pub(crate) async fn shutdown(&self) {
        self.reader_file.save(Duration::ZERO).await;
    }
}
