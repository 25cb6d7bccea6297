//! Recovery from the permanent loss of a quorum. `docs/internals/recovery.md` describes the protocol.
//!
//! - `inventory.rs`: what each node holds.
//! - `coordinator.rs`: plans a recovery and commits it to the metadata.
//! - `restart.rs`: replicas act on it.
//! - `fence.rs`: keeps the lost nodes out.
//! - `timeline.rs`: detects rebuilds and volume rollbacks.

mod coordinator;
mod fence;
mod inventory;
pub(crate) mod restart;
pub(crate) mod timeline;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;

use stoa_protocol::NodeId;

/// What a node keeps in memory for recoveries.
#[derive(Debug, Default)]
pub(crate) struct Recovery {
    /// Held while this node coordinates one.
    coordinating: tokio::sync::Mutex<()>,
    /// Nodes that have sent probes from an unregistered address. Without a quorum, they cannot join.
    unregistered: Mutex<BTreeMap<NodeId, SocketAddr>>,
    /// Whether this node has checked that it did not miss a recovery while it was down.
    checked: AtomicBool,
}
