//! Backup and restore of the catalog, backup destinations, and the revocation list.
//!
//! This service owns only the leases of older clients, and runs no loop. It handles no rows: a backup reads them with
//! scans (`reads/streams/scan.rs`), and a restore writes them through `writes/restore.rs`. Start at `catalog.rs`.

mod catalog;
mod older_clients;
mod revocations;

use std::sync::Arc;

use self::older_clients::OlderLeases;
use crate::context::NodeContext;
use crate::metadata::Metadata;
use crate::replicas::ClusterTime;

pub(crate) struct Backups {
    ctx: Arc<NodeContext>,
    clock: Arc<ClusterTime>,
    metadata: Arc<Metadata>,
    older_leases: OlderLeases,
}

impl Backups {
    pub(crate) fn new(metadata: &Arc<Metadata>) -> Arc<Self> {
        Arc::new(Self {
            ctx: metadata.ctx.clone(),
            clock: metadata.clock.clone(),
            metadata: metadata.clone(),
            older_leases: OlderLeases::default(),
        })
    }
}
