//! Recovery from the permanent loss of a quorum. `docs/internals/recovery.md` describes the protocol.
//!
//! This service owns the addresses of unregistered nodes, and runs no loop. `inventory.rs` collects what each node
//! holds, and `coordinator.rs` plans a recovery and commits it to the metadata. It never touches a replica's files:
//! `replicas/restart.rs` acts on the new metadata, and `replicas/epoch_fence.rs` keeps the lost nodes out.

mod coordinator;
mod inventory;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use stoa_protocol::NodeId;

use crate::access::Access;
use crate::context::NodeContext;
use crate::metadata::Metadata;
use crate::replicas::ReplicaTable;

pub(crate) struct Recovery {
    ctx: Arc<NodeContext>,
    access: Arc<Access>,
    table: Arc<ReplicaTable>,
    metadata: Arc<Metadata>,
    /// Held while this node coordinates a recovery.
    coordinating: tokio::sync::Mutex<()>,
    /// Nodes that have sent probes from an unregistered address. Without a quorum, they cannot join.
    unregistered: Mutex<BTreeMap<NodeId, SocketAddr>>,
}

impl Recovery {
    pub(crate) fn new(metadata: &Arc<Metadata>) -> Arc<Self> {
        Arc::new(Self {
            ctx: metadata.ctx.clone(),
            access: metadata.access.clone(),
            table: metadata.table.clone(),
            metadata: metadata.clone(),
            coordinating: tokio::sync::Mutex::default(),
            unregistered: Mutex::default(),
        })
    }
}
