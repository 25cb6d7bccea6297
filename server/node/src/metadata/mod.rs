//! This node's part in the metadata group.
//!
//! This layer owns the metadata replica, the metadata files and the timeline, and is the only one that updates the
//! local copy of the metadata. Its loops host the replica, form and join the cluster, check the cluster identity,
//! synchronize and persist the copy, confirm the timeline, upgrade the cluster version and advance TTL grace periods.
//! It must not know the read and write paths.
//!
//! Start at `sync_client.rs` for how changes arrive, and at `propose.rs` for how they are made.

pub mod bootstrap;
pub(crate) mod catalog;
mod certificates;
mod cluster_identity;
pub(crate) mod external_record;
mod holds;
mod initialize;
mod log_marks;
mod logged_views;
mod open_projects;
pub(crate) mod preflight;
pub(crate) mod propose;
mod relocation;
mod replica;
pub(crate) mod state_file;
mod sync_client;
mod sync_server;
mod timeline;
mod ttl_grace;
mod versions;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};

use stoa_env::BootTime;
use stoa_protocol::federation::MemberReport;

use self::certificates::Certificates;
use self::cluster_identity::{IdentityCheck, check_peers};
use self::external_record::NodeRecord;
use self::holds::Holds;
use self::initialize::JoinRequests;
pub(crate) use self::propose::Attempt;
use self::state_file::{StateFiles, persist_changes};
use self::sync_server::SyncServer;
use self::timeline::{NodeTimeline, run};
use crate::access::Access;
use crate::context::{NodeContext, lock};
use crate::replicas::{ClusterTime, ReplicaTable, Replicas};

/// Takes part in the metadata group: joins the cluster, keeps the local copy current, and proposes changes.
pub(crate) struct Metadata {
    pub(crate) ctx: Arc<NodeContext>,
    pub(crate) access: Arc<Access>,
    pub(crate) table: Arc<ReplicaTable>,
    pub(crate) clock: Arc<ClusterTime>,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) sync_server: SyncServer,
    /// The copy of the metadata on disk.
    state_files: tokio::sync::Mutex<StateFiles>,
    pub(crate) timeline: NodeTimeline,
    pub(crate) identity_check: IdentityCheck,
    join_requests: JoinRequests,
    /// When a member of the metadata group last responded, in boot time. Permissions can be that old.
    pub(crate) last_contact: AtomicU64,
    pub(crate) holds: Holds,
    pub(crate) certificates: Certificates,
    record: NodeRecord,
    /// In the home cluster of a federation, the last report of each member.
    pub(crate) member_reports: Mutex<BTreeMap<String, (BootTime, MemberReport)>>,
}

impl Metadata {
    pub(crate) fn new(access: &Arc<Access>, replicas: &Arc<Replicas>) -> Arc<Self> {
        let (state, sync_server) = (replicas.ctx.state(), SyncServer::new(replicas.ctx.options.cluster));
        sync_server.history().push(&state);
        Arc::new(Self {
            ctx: replicas.ctx.clone(),
            access: access.clone(),
            table: replicas.table.clone(),
            clock: replicas.clock.clone(),
            replicas: replicas.clone(),
            sync_server,
            state_files: tokio::sync::Mutex::new(StateFiles::of(state.map.version)),
            timeline: NodeTimeline::new(&state, &lock(&replicas.table.recovered)),
            identity_check: IdentityCheck::default(),
            join_requests: JoinRequests::new(replicas.ctx.now()),
            last_contact: AtomicU64::new(replicas.ctx.now().0),
            holds: Holds::default(),
            certificates: Certificates::default(),
            record: NodeRecord::default(),
            member_reports: Mutex::default(),
        })
    }

    /// Starts the replica of the metadata group, if this node has one, and then the background loops.
    pub(crate) async fn start(self: &Arc<Self>) {
        Box::pin(self.host_metadata_replica()).await;
        self.ctx.spawn_critical("host the metadata replica", replica::host(self.clone()));
        self.ctx.spawn_critical("advance TTL grace periods", ttl_grace::advance(self.clone()));
        self.ctx.spawn_critical("check the cluster identity", check_peers(self.clone()));
        self.ctx.spawn_critical("upgrade the cluster version", versions::upgrade_version(self.clone()));
        self.ctx.spawn_critical("confirm the timeline", run(self.clone()));
        self.ctx.spawn_critical("join", bootstrap::join(self.clone()));
        self.ctx.spawn_critical("persist the metadata", persist_changes(self.clone()));
        self.ctx.spawn_critical("sync the metadata from peers", sync_client::sync_from_peers(self.clone()));
    }
}
