//! Health. [`monitor`] compares this node with its peers, [`report`] turns the findings into faults and readiness, and
//! [`survey`] collects the reports of all nodes.

mod backlog;
mod hydration;
mod legacy;
pub(crate) mod monitor;
mod report;
mod status;
pub(crate) mod survey;
mod udp;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::{Mutex, MutexGuard, PoisonError};

use stoa_env::BootTime;
use stoa_protocol::NodeId;
use stoa_protocol::health::{ClusterHealth, ClusterSummary, Load};

/// What the health checks share.
#[derive(Default)]
pub(crate) struct Health {
    findings: Mutex<monitor::Findings>,
    /// The log's syncs and size when a write began to wait for it, and when that was.
    log_wait: Mutex<Option<([u64; 2], BootTime)>>,
    load: Mutex<Load>,
    hydration: Mutex<hydration::Progress>,
    /// The nodes that did not answer this node's last survey, and when that was.
    unreported: Mutex<Vec<(NodeId, BootTime)>>,
    /// Peers that answer on TCP but not on UDP.
    tcp_only: Mutex<BTreeMap<NodeId, SocketAddr>>,
    stopping: AtomicBool,
    /// The metadata leader's latest summary, and when it arrived.
    summary: Mutex<Option<(ClusterSummary, BootTime)>>,
    /// The last assessment for a client, and when it began. Concurrent requests share one.
    assessed: tokio::sync::Mutex<Option<(ClusterHealth, BootTime)>>,
}

pub(crate) fn lock<V>(mutex: &Mutex<V>) -> MutexGuard<'_, V> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
