//! Requests about the catalog, and about the records of sources, loads, histories and training sets.
//!
//! This service owns only the search index, and proposes all changes through [`Metadata`]. Its loop deletes the online
//! rows of feature groups that have become offline-only. It reads no rows. Start at `definitions.rs`.

pub(crate) mod acceptance;
mod default_quota;
pub(crate) mod definitions;
mod histories;
pub mod listing;
mod loads;
mod offline;
pub(crate) mod older_clients;
mod sources;
mod training;

use std::sync::Arc;

use self::definitions::SharedSearchIndex;
use super::Metadata;
use crate::access::Access;
use crate::context::NodeContext;
use crate::replicas::{ClusterTime, ReplicaTable};

pub(crate) struct CatalogRequests {
    ctx: Arc<NodeContext>,
    access: Arc<Access>,
    table: Arc<ReplicaTable>,
    clock: Arc<ClusterTime>,
    metadata: Arc<Metadata>,
    pub(crate) search_index: SharedSearchIndex,
}

impl CatalogRequests {
    pub(crate) fn new(metadata: &Arc<Metadata>) -> Arc<Self> {
        Arc::new(Self {
            ctx: metadata.ctx.clone(),
            access: metadata.access.clone(),
            table: metadata.table.clone(),
            clock: metadata.clock.clone(),
            metadata: metadata.clone(),
            search_index: SharedSearchIndex::default(),
        })
    }

    /// Starts the background loop.
    pub(crate) fn start(self: &Arc<Self>) {
        self.ctx.spawn_critical("empty offline groups", offline::run(self.clone()));
    }
}
