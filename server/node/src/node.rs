//! The public type of a node. It has no logic of its own: each method calls one of the [services](crate::services).

use std::collections::BTreeMap;

use std::marker::PhantomData;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use prometheus::proto::MetricFamily;
use stoa_catalog::Relocation;
use stoa_cluster::federation::AgentReport;
use stoa_env::trace::SpanSink;
use stoa_env::transport::{ReadClass, ReadSource};
use stoa_env::{
    BoundStats, BoxedDisk, BoxedTransport, Channel, Disk, FastPath, Handler, PeerIdentity, Transport, Urgency,
};
use stoa_protocol::about::FullName;
use stoa_protocol::checks::CheckResult;
use stoa_protocol::data_health::Problem;
use stoa_protocol::health::{ClusterHealth, Fault, Load, NodeReport};
use stoa_protocol::map::NodeInfo;
use stoa_protocol::memory_quota::ProjectMemory;
use stoa_protocol::message::{MemoryUsageAnswer, NodeMemory, NodeStatus};
use stoa_protocol::source_status::SourcesAnswer;
use stoa_protocol::training::TrainingSet;
use stoa_protocol::trends::ViewTrends;
use stoa_protocol::zone::ZoneAliases;
use stoa_protocol::{ErrorBody, MapVersion, NodeId, PartitionId};
use stoa_raft::metadata::ClusterMetadata;
use stoa_raft::{PartitionView, Replica};
use tokio::sync::watch;

use crate::access::gate::Gate;
use crate::context::metrics::Metrics;
use crate::context::{NodeError, NodeOptions, World};
use crate::metadata::external_record::ExternalRecord;
use crate::placement::controller::PlacementOptions;
use crate::placement::scaling::Scaling;
use crate::reads::mirror_lag::MirrorBarriers;
use crate::replicas::HostedReplica;
use crate::requests::{PostStartOptions, fast_path};
use crate::services::Services;
use crate::writes::memory::node_limit::ProcessMemory;

/// A running node. The type parameters only record the [`World`] that it was started in: the node boxes its disk and
/// transport, so that it compiles once.
pub struct Node<D: Disk = BoxedDisk, T: Transport = BoxedTransport> {
    /// Authentication, authorization and quotas.
    pub gate: Gate,
    /// Counters and histograms.
    pub metrics: Metrics,
    /// The destination of trace spans, if any.
    pub spans: OnceLock<SpanSink>,
    /// Other names for the zones, which clients ask for. Set them before the node serves.
    pub zone_aliases: OnceLock<ZoneAliases>,
    pub(crate) services: Services,
    environment: PhantomData<(D, T)>,
}

/// One partition's replica on this node.
pub struct Hosted<D: Disk = BoxedDisk> {
    /// The Raft replica.
    pub replica: Arc<Replica>,
    /// Its rows.
    pub view: PartitionView,
    disk: PhantomData<D>,
}

impl<D: Disk> Hosted<D> {
    fn of(hosted: Arc<HostedReplica>) -> Arc<Self> {
        Arc::new(Self { replica: hosted.replica.clone(), view: hosted.view.clone(), disk: PhantomData })
    }
}

/// Awaits a block through a boxed future. An unboxed future would be compiled in each crate that awaits it.
macro_rules! compiled_here {
    ($node:ident, |$services:ident $(, $name:ident: $type:ty)*| -> $output:ty $body:block) => {{
        fn boxed($services: &Services $(, $name: $type)*) -> BoxFuture<'_, $output> {
            Box::pin(async move $body)
        }
        boxed(&$node.services $(, $name)*).await
    }};
}

/// Starting and stopping.
impl<D: Disk, T: Transport> Node<D, T> {
    /// Opens the data directory, starts its replicas and begins to join the cluster. The caller passes requests to
    /// [`Node::handle_frame`] and watches [`Node::wait_fatal`].
    pub async fn start(options: NodeOptions, world: World<D, T>) -> Result<Arc<Self>, NodeError> {
        let World { disk, transport, clock, entropy, bounds } = world;
        let world =
            World { disk: BoxedDisk::new(disk), transport: BoxedTransport::new(transport), clock, entropy, bounds };
        let services = Services::start(options, world).await?;
        Ok(Arc::new(Self {
            gate: services.access.gate.clone(),
            metrics: services.ctx.metrics.clone(),
            spans: OnceLock::new(),
            zone_aliases: OnceLock::new(),
            services,
            environment: PhantomData,
        }))
    }

    /// Handles one request frame. Bytes that are not a frame get an empty response.
    pub async fn handle_frame(self: &Arc<Self>, from: &PeerIdentity, request: Bytes) -> Bytes {
        let options = PostStartOptions { spans: self.spans.get(), zone_aliases: self.zone_aliases.get() };
        self.services.handle_frame(options, from, request).await
    }

    /// Starts automatic placement. Call it once on every node.
    pub fn start_placement(self: &Arc<Self>, options: PlacementOptions) {
        self.services.placement.start_placement(options)
    }

    /// Transfers all leadership to other nodes before a shutdown, so that clients need not wait for elections. Gives up
    /// after `timeout`, or after two rounds in which no transfer starts.
    pub async fn transfer_all_leadership(&self, timeout: Duration) {
        compiled_here!(self, |services, timeout: Duration| -> () {
            services.placement.transfer_all_leadership(timeout).await
        })
    }

    /// Reports this node as shutting down, so that no other node is considered safe to stop.
    pub fn note_stopping(&self) {
        self.services.maintenance.health.note_stopping()
    }

    /// Waits up to `timeout` until no client request is in progress.
    pub async fn finish_requests(&self, timeout: Duration) {
        compiled_here!(self, |services, timeout: Duration| -> () { services.ctx.finish_requests(timeout).await })
    }

    /// Waits until the node cannot continue, and returns the reason.
    pub async fn wait_fatal(&self) -> String {
        compiled_here!(self, |services| -> String { services.ctx.wait_fatal().await })
    }

    /// Stops the background loops, then the replicas, then the log.
    pub async fn shutdown(&self) {
        compiled_here!(self, |services| -> () { services.shutdown().await })
    }
}

/// Settings that the process gives after the start.
impl<D: Disk, T: Transport> Node<D, T> {
    /// Records the address that a peer's configured host name resolves to.
    pub fn set_configured_addr(&self, node: NodeId, addr: SocketAddr) {
        self.services.ctx.env.peers.learn_configured(node, addr)
    }

    /// Records what this node's advertised host name resolves to. The node registers again if the address has changed.
    pub fn set_resolved_addr(&self, addr: SocketAddr) {
        self.services.ctx.set_resolved_addr(addr)
    }

    /// Lets the node revoke certificates of its CAs, and fill the revocation list of these credentials. Call it once,
    /// before the node serves.
    pub fn set_credentials(&self, credentials: watch::Receiver<stoa_env::Credentials>) {
        self.services.metadata.set_credentials(credentials)
    }

    /// Records the settings that must be equal on all nodes, for status reports. Call it once.
    pub fn set_shared_settings(&self, settings: stoa_protocol::settings::SharedSettings) {
        self.services.maintenance.health.set_shared_settings(settings)
    }

    /// Chooses the settings that scale with the size of the node. Call it right after the start.
    pub fn set_scaling(&self, scaling: Scaling) {
        self.services.placement.set_scaling(scaling)
    }

    /// Sets the time from an erasure to the deadline of its purge. Call it once, right after the start.
    pub fn set_purge_period(&self, period: Duration) {
        self.services.maintenance.erasure.set_purge_period(period)
    }

    /// Makes clients wait after a full restart, until the caller has compared the cluster with its external record.
    /// `destination` is used in addition to those of backups. Call it once, before the node serves.
    pub fn use_external_record(&self, destination: Option<String>) -> ExternalRecord {
        ExternalRecord::start(&self.services.metadata, destination)
    }

    /// Accepts forward jumps of the wall clocks without confirmation. This is for development clusters: in a virtual
    /// machine, a laptop's sleep looks like a jump of all clocks.
    pub fn follow_clock_jumps(&self) {
        self.services.replicas.clock.follow_clock_jumps()
    }
}

/// Identity, metadata and replicas.
impl<D: Disk, T: Transport> Node<D, T> {
    /// This node's replica of a partition.
    pub fn hosted(&self, partition: PartitionId) -> Option<Arc<Hosted<D>>> {
        self.services.replicas.table.hosted(partition).map(Hosted::of)
    }

    /// All replicas of partitions on this node.
    pub fn all_hosted(&self) -> Vec<Arc<Hosted<D>>> {
        self.services.replicas.table.all_hosted().into_iter().map(Hosted::of).collect()
    }

    /// This node's identity, with the address that it had at startup.
    pub fn info(&self) -> &NodeInfo {
        &self.services.ctx.info
    }

    /// This node's identity, with the address that it advertises now.
    pub fn current_info(&self) -> NodeInfo {
        self.services.ctx.current_info()
    }

    /// The local copy of the cluster metadata.
    pub fn state(&self) -> Arc<ClusterMetadata> {
        self.services.ctx.state()
    }

    /// Subscribes to changes of the cluster metadata.
    pub fn subscribe(&self) -> watch::Receiver<Arc<ClusterMetadata>> {
        self.services.ctx.subscribe()
    }

    /// The version of the local metadata.
    pub fn map_version(&self) -> MapVersion {
        self.services.ctx.map_version()
    }

    /// The write-ahead log.
    pub fn wal(&self) -> &stoa_raft::wal::Wal {
        &self.services.ctx.env.wal
    }

    /// This node's replica of the metadata group, if it has one.
    pub fn metadata_replica(&self) -> Option<Arc<Replica>> {
        self.services.replicas.table.metadata_replica()
    }

    /// Cluster time in microseconds since 1970.
    ///
    /// # Errors
    /// If no peer has responded since the node started, and none does within `timeout`.
    pub async fn wait_for_time(&self, timeout: Duration) -> Result<i64, ErrorBody> {
        compiled_here!(self, |services, timeout: Duration| -> Result<i64, ErrorBody> {
            services.replicas.clock.wait_for_time(timeout).await
        })
    }

    /// The budget for background work.
    pub fn background(&self) -> &stoa_env::Background {
        self.services.ctx.background()
    }

    /// The sleep of a background loop that has no work while all replicas are quiescent: `interval`, or longer on an
    /// idle node.
    pub fn idle_sleep(&self, interval: Duration) -> impl Future<Output = ()> + use<D, T> {
        self.services.ctx.idle_sleep(interval)
    }
}

/// Health.
impl<D: Disk, T: Transport> Node<D, T> {
    /// Why this node is unhealthy, sorted by cause; empty if it is healthy.
    pub fn faults(&self) -> Vec<Fault> {
        self.services.maintenance.health.faults()
    }

    /// Why this node should not receive requests, if so.
    ///
    /// A node that is behind stays ready unless it knows of a healthy peer. Otherwise a fault that affects every node
    /// would remove them all from the load balancer. It also lets an isolated zone keep serving reads, which report how
    /// stale they are.
    pub fn unready_reason(&self) -> Option<String> {
        self.services.maintenance.health.unready_reason()
    }

    /// This node's health, replicas and load.
    pub fn report(&self) -> NodeReport {
        self.services.maintenance.health.report()
    }

    /// This node's identity and versions, and the position of each of its replicas.
    pub fn status(&self) -> NodeStatus {
        self.services.maintenance.health.status()
    }

    /// Assesses the cluster from reports made after this call began.
    ///
    /// # Errors
    /// If another node has newer metadata and this one cannot fetch it.
    pub async fn cluster_health(&self) -> Result<ClusterHealth, ErrorBody> {
        compiled_here!(self, |services| -> Result<ClusterHealth, ErrorBody> {
            services.maintenance.health.cluster_health().await
        })
    }

    /// Records recent traffic, CPU use and free disk space. The memory fields are ignored; see [`Node::note_memory`].
    pub fn note_load(&self, load: Load) {
        self.services.maintenance.health.note_load(load)
    }

    /// Records that the data directory is gone or read-only, and how that shows. The fault lasts until a restart.
    pub fn note_data_directory_lost(&self, why: &str) {
        self.services.replicas.table.note_data_directory_lost(why)
    }

    /// Records why the certificate files cannot be used, or with `None`, that they can.
    pub fn note_certificate_problem(&self, problem: Option<&str>) {
        self.services.maintenance.health.note_certificate_problem(problem)
    }

    /// Records a number that is equal for all nodes on this machine.
    pub fn note_machine(&self, id: u64) {
        self.services.ctx.machine.get_or_init(|| id);
    }

    /// The peers that do not answer this node's health probes or surveys. Only surveys reach nodes without replicas.
    pub fn silent_peers(&self) -> Vec<(NodeId, SocketAddr)> {
        self.services.maintenance.health.silent_peers()
    }

    /// Records which [silent peers](Self::silent_peers) answer on TCP only.
    pub fn note_tcp_only(&self, peers: BTreeMap<NodeId, SocketAddr>) {
        self.services.maintenance.health.note_tcp_only(peers)
    }
}

/// Memory.
impl<D: Disk, T: Transport> Node<D, T> {
    /// This node's memory usage and limit, as of the last [`Node::note_memory`].
    pub fn memory_usage(&self) -> MemoryUsageAnswer {
        self.services.writes.memory.memory_usage()
    }

    /// Whether this node, or a peer that it has polled, has reached its memory limit.
    pub fn is_any_node_full(&self) -> bool {
        self.services.writes.memory.is_any_node_full()
    }

    /// Records the memory of the process. If rows have been written since the last call, also polls the peers for
    /// theirs.
    pub async fn note_memory(&self, process: ProcessMemory) {
        self.gate.admission.set_memory_limit(process.max);
        compiled_here!(self, |services, process: ProcessMemory| -> () {
            services.writes.memory.note_memory(process).await
        })
    }

    /// This node's memory usage by feature group and by partition.
    pub fn memory(&self) -> NodeMemory {
        self.services.writes.memory.memory()
    }

    /// The memory on this node of each project that has rows or a quota.
    pub fn project_memory(&self) -> Vec<ProjectMemory> {
        self.services.writes.memory.project_memory()
    }

    /// Each bounded resource with its limit and its peak since startup. The numbers of replicas, sessions and known
    /// peers are sampled only by this call.
    pub fn bounds(&self) -> Vec<BoundStats> {
        self.services.replicas.table.bounds()
    }
}

/// Metrics.
impl<D: Disk, T: Transport> Node<D, T> {
    /// All metrics.
    pub fn gather(&self) -> Vec<MetricFamily> {
        self.services.maintenance.telemetry.gather()
    }

    /// The metrics of all sources if this node leads the metadata group, and none otherwise.
    pub async fn gather_sources(&self) -> Vec<MetricFamily> {
        compiled_here!(self, |services| -> Vec<MetricFamily> { services.maintenance.telemetry.gather_sources().await })
    }

    /// The metrics of all histories if this node leads the metadata group, and none otherwise.
    pub async fn gather_histories(&self) -> Vec<MetricFamily> {
        compiled_here!(self, |services| -> Vec<MetricFamily> {
            services.maintenance.telemetry.gather_histories().await
        })
    }

    /// The metrics of the federation if this node leads the metadata group, and none otherwise.
    pub async fn gather_federation(&self) -> Vec<MetricFamily> {
        compiled_here!(self, |services| -> Vec<MetricFamily> {
            services.maintenance.telemetry.gather_federation().await
        })
    }

    /// The data health metrics if this node leads the metadata group, and none otherwise.
    pub async fn gather_data_health(self: Arc<Self>) -> Vec<MetricFamily> {
        compiled_here!(self, |services| -> Vec<MetricFamily> {
            services.maintenance.data_health.clone().gather_data_health().await
        })
    }

    /// The status of all sources if this node leads the metadata group. It contacts no other node.
    pub async fn local_sources(&self) -> Option<SourcesAnswer> {
        compiled_here!(self, |services| -> Option<SourcesAnswer> {
            Some(services.catalog.local_source_counts().await?.answer)
        })
    }

    /// The checks that have failed on this node in the last 15 minutes, and are unchanged since.
    pub fn failing_checks(&self) -> Vec<(FullName, CheckResult)> {
        self.services.writes.failing_checks()
    }
}

/// Hooks for the parts of the process that are outside the node, such as the HTTP server.
impl<D: Disk, T: Transport> Node<D, T> {
    /// Checks that clients may be served.
    ///
    /// # Errors
    /// The cluster has not been compared with its [external record](Self::use_external_record) yet.
    pub fn check_compared(&self) -> Result<(), ErrorBody> {
        let metadata = &self.services.metadata;
        if metadata.awaits_comparison() { Err(metadata.comparison_pending()) } else { Ok(()) }
    }

    /// Queues an audit record of a denied request.
    pub fn audit_refusal(&self, who: &str, what: &str, why: &str) {
        self.services.access.audit_refusal(who, what, why)
    }

    /// Ends an interval of counting the found, missing and expired rows of reads. Returns the encoded baselines (the
    /// usual miss rates per view and feature group) if they should be saved.
    pub fn end_coverage_interval(&self) -> Option<Vec<u8>> {
        self.services.ctx.end_coverage_interval()
    }

    /// Loads baselines that [`Node::end_coverage_interval`] returned. Returns `None` if they are damaged.
    pub fn restore_coverage(&self, saved: &[u8]) -> Option<()> {
        self.services.ctx.restore_coverage(saved)
    }

    /// The training sets, without profiles, whose views are due for a comparison, and when to ask again.
    pub async fn due_drift_comparisons(&self) -> (Vec<TrainingSet>, Duration) {
        compiled_here!(self, |services| -> (Vec<TrainingSet>, Duration) {
            services.maintenance.data_health.due_drift_comparisons().await
        })
    }

    /// Stores the problems that a comparison found and what it could not evaluate, or why it failed.
    pub fn record_drift(&self, set: &TrainingSet, outcome: Result<(Vec<Problem>, Option<String>), String>) {
        self.services.maintenance.data_health.record_drift(set, outcome)
    }

    /// Adds the results of a comparison that has just ended to the view's trends.
    ///
    /// # Errors
    /// If this node cannot save them.
    pub async fn record_trends(&self, check: ViewTrends) -> Result<(), ErrorBody> {
        compiled_here!(self, |services, check: ViewTrends| -> Result<(), ErrorBody> {
            services.maintenance.data_health.record_trends(check).await
        })
    }

    /// On the metadata leader, finishes the erasures that are done. Returns the metadata with its records, and the
    /// cluster time, if others are pending.
    pub async fn pending_erasures(&self) -> Option<(ClusterMetadata, i64)> {
        compiled_here!(self, |services| -> Option<(ClusterMetadata, i64)> {
            services.maintenance.erasure.pending_erasures().await
        })
    }

    /// The metadata with every committed change, including the records that other nodes have no copy of.
    ///
    /// # Errors
    /// This node is not the metadata leader, or has no quorum.
    pub async fn committed_metadata(&self) -> Result<ClusterMetadata, ErrorBody> {
        compiled_here!(self, |services| -> Result<ClusterMetadata, ErrorBody> {
            services.metadata.committed_metadata().await
        })
    }

    /// Changes the paths in the metadata. This is for development clusters, whose nodes all run this release.
    ///
    /// # Errors
    /// This node is not the metadata leader, or has no quorum.
    pub async fn relocate(&self, relocation: Relocation) -> Result<(), ErrorBody> {
        compiled_here!(self, |services, relocation: Relocation| -> Result<(), ErrorBody> {
            services.metadata.relocate(relocation).await
        })
    }

    /// Gives a copy of a development cluster a random number other than 0, which tells it from its original.
    ///
    /// # Errors
    /// As [`Self::relocate`].
    pub async fn mark_copy(&self, copy: u64) -> Result<(), ErrorBody> {
        compiled_here!(self, |services, copy: u64| -> Result<(), ErrorBody> { services.metadata.mark_copy(copy).await })
    }

    /// Where the federation agent reports to this node.
    pub fn agent_report(&self) -> Arc<Mutex<AgentReport>> {
        self.services.maintenance.federation.agent.clone()
    }

    /// Where this node asks the federation agent to confirm that a mirror is current.
    pub fn mirror_barriers(&self) -> MirrorBarriers {
        self.services.reads.mirror_lag.barriers.clone()
    }

    /// Whether this node should run the federation agent.
    pub fn runs_agent(&self) -> bool {
        self.services.maintenance.federation.runs_agent()
    }
}

impl<D: Disk, T: Transport> Handler for Node<D, T> {
    async fn handle(self: Arc<Self>, from: Arc<PeerIdentity>, _channel: Channel, request: Bytes) -> Bytes {
        self.handle_frame(&from, request).await
    }

    fn authenticate(&self, request: &Bytes) -> Result<(), Bytes> {
        self.services.access.authenticate_connection(request)
    }

    fn haste(&self, request: &[u8]) -> Option<Urgency> {
        fast_path::urgency(request)
    }

    fn read_class(&self, request: &[u8]) -> Option<ReadClass> {
        fast_path::read_class(request)
    }

    fn read_source(&self, from: &PeerIdentity, request: &[u8]) -> ReadSource {
        self.services.read_source(from, request)
    }

    fn shares_task(&self, request: &[u8]) -> bool {
        fast_path::shares_task(request)
    }

    fn ends_with_caller(&self, request: &[u8]) -> bool {
        crate::requests::admission::ends_with_caller(request)
    }

    fn is_bulk(&self, request: &[u8]) -> bool {
        fast_path::is_bulk(request)
    }

    fn background(&self) -> Option<&stoa_env::Background> {
        Some(self.services.ctx.background())
    }

    fn answer_now(&self, from: &PeerIdentity, request: &Bytes, waited: Duration) -> Option<Bytes> {
        self.services.answer_now(from, request, waited)
    }

    fn during_stay(&self, stay: impl FnOnce(&mut FastPath<'_>)) {
        self.services.during_stay(stay);
    }

    fn refuse(&self, request: &[u8], refusal: &mut Vec<u8>) {
        self.services.refuse(request, refusal);
    }
}
