//! The health of this node and of the cluster.
//!
//! This service owns the latest findings, the load and the metadata leader's summary. Its loop, [`monitor`], compares
//! this node with its peers. [`report`] turns the findings into faults and readiness, and [`survey`] collects the
//! reports of all nodes. It repairs nothing: placement acts on its reports.

mod backlog;
mod hydration;
mod monitor;
mod older_nodes;
mod report;
mod settings;
mod status;
mod survey;
mod udp;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, OnceLock};

use stoa_env::BootTime;
use stoa_protocol::NodeId;
use stoa_protocol::health::{ClusterHealth, ClusterSummary, Fault, Load};
use stoa_protocol::settings::SharedSettings;

use self::hydration::Progress;
use self::monitor::{Findings, run};
use super::federation::FederationEndpoint;
use super::recovery::Recovery;
use crate::context::NodeContext;
use crate::metadata::Metadata;
use crate::replicas::ReplicaTable;
use crate::writes::MemoryAdmission;

pub(crate) struct Health {
    ctx: Arc<NodeContext>,
    table: Arc<ReplicaTable>,
    metadata: Arc<Metadata>,
    memory: Arc<MemoryAdmission>,
    federation: Arc<FederationEndpoint>,
    recovery: Arc<Recovery>,
    findings: Mutex<Findings>,
    load: Mutex<Load>,
    hydration: Mutex<Progress>,
    settings: OnceLock<SharedSettings>,
    /// The nodes that did not answer this node's last survey, and when that was.
    unreported: Mutex<Vec<(NodeId, BootTime)>>,
    /// Peers that answer on TCP but not on UDP.
    tcp_only: Mutex<BTreeMap<NodeId, SocketAddr>>,
    certificate_fault: Mutex<Option<Fault>>,
    stopping: AtomicBool,
    /// The metadata leader's latest summary, and when it arrived.
    summary: Mutex<Option<(ClusterSummary, BootTime)>>,
    /// The last assessment for a client, and when it began. Concurrent requests share one.
    assessed: tokio::sync::Mutex<Option<(ClusterHealth, BootTime)>>,
}

impl Health {
    pub(crate) fn new(
        metadata: &Arc<Metadata>,
        memory: &Arc<MemoryAdmission>,
        federation: &Arc<FederationEndpoint>,
        recovery: &Arc<Recovery>,
    ) -> Arc<Self> {
        Arc::new(Self {
            ctx: metadata.ctx.clone(),
            table: metadata.table.clone(),
            metadata: metadata.clone(),
            memory: memory.clone(),
            federation: federation.clone(),
            recovery: recovery.clone(),
            findings: Mutex::default(),
            load: Mutex::default(),
            hydration: Mutex::default(),
            settings: OnceLock::new(),
            unreported: Mutex::default(),
            tcp_only: Mutex::default(),
            certificate_fault: Mutex::default(),
            stopping: AtomicBool::default(),
            summary: Mutex::default(),
            assessed: tokio::sync::Mutex::default(),
        })
    }

    /// Starts the background loop.
    pub(crate) fn start(self: &Arc<Self>) {
        self.ctx.spawn_critical("check health", run(self.clone()));
    }
}
