//! The state that all handles of one client share: the transport, the cluster map (the nodes and the replicas of each
//! partition), and the health of the nodes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use stoa_env::{BootTime, Bounds, Clock, Entropy, Gauge, Peer, Transport, TransportError};
use stoa_protocol::added_operations::AnyKind;
use stoa_protocol::checks::WriteMark;
use stoa_protocol::frame::FramedBody;
use stoa_protocol::limits::{NODES_MAX, SET_PARTITIONS_MAX};
use stoa_protocol::message::{Caller, Kind};
use stoa_protocol::{ClusterId, ClusterMap, METADATA_PARTITION, MapVersion, NodeId, PartitionId, Wire};
use tokio::sync::{Notify, watch};

use crate::cluster::budget::{HEDGE_BURST, HedgeBudget};
use crate::cluster::clock::ClusterClock;
use crate::cluster::deprecations::DeprecationLog;
use crate::cluster::exchange::{RequestParams, exchange};
use crate::cluster::locate::Clusters;
use crate::cluster::peers::{PeerFailure, Peers};
use crate::cluster::retry::CALL_ATTEMPTS_MAX;
use crate::cluster::routes::Routes;
use crate::cluster::timeline::{KnownTimelines, Validity, is_version_jump};
use crate::cluster::write_queues::{CoalescingQueues, Permits};
use crate::cluster::write_timeout::WriteTimeout;
use crate::cluster::zone::CallerZone;
use crate::error::CallError;

/// The most reads in flight per client. A connection carries 256 at a time, and the others wait. At a millisecond each,
/// 12,800 are served within the default deadline of 50 ms, so many more would only be late. Further reads fail with
/// [`ReadError::Overloaded`](crate::ReadError::Overloaded).
pub const READS_MAX: u64 = 16_384;

/// The most batches in flight per client. It is twice the maximum number of partitions in a partition set, which leaves
/// room for a batch to each of them. Further writes fail with
/// [`WriteError::Overloaded`](crate::WriteError::Overloaded).
pub const WRITES_MAX: u64 = 2 * SET_PARTITIONS_MAX as u64;

/// How long to wait for a needed map before requesting it again.
const MAP_WAIT: Duration = Duration::from_millis(20);

/// The most attempts for one sub-request of a read. With the pauses between rounds, a read of three replicas makes
/// about this many attempts in 60 s, the longest deadline. A read should keep trying until its deadline, because a
/// partition that lacks a leader or a schema usually recovers before then.
pub const SUB_REQUEST_ATTEMPTS_MAX: u8 = 200;

/// The client-wide state that a [`MultiGet`](crate::multi_get::MultiGet) reads and updates.
pub struct ReadContext<'a> {
    /// The replicas of each partition.
    pub routes: &'a Routes,
    /// The health and latency of the nodes.
    pub peers: &'a mut Peers,
    /// The budget for extra requests.
    pub budget: &'a mut HedgeBudget,
    /// 64 random bits, for jitter.
    pub random: u64,
}

pub(crate) struct Shared<T> {
    pub(crate) caller: watch::Sender<Caller>,
    pub(crate) queues: Arc<CoalescingQueues>,
    pub(crate) validity: Validity,
    pub(crate) write_mark: Option<WriteMark>,
    pub(crate) accepted: stoa_protocol::consequence::Accepted,
    /// Whether its scans and change streams count as readers. An archiver's do not, because it only keeps history.
    pub(crate) is_reader: bool,
    common: Arc<Common<T>>,
}

impl<T> std::ops::Deref for Shared<T> {
    type Target = Common<T>;

    fn deref(&self) -> &Common<T> {
        &self.common
    }
}

/// The part that is the same for every caller identity.
pub(crate) struct Common<T> {
    pub(crate) transport: T,
    pub(crate) permits: Permits,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) entropy: Arc<dyn Entropy>,
    pub(crate) cluster: ClusterId,
    pub(crate) clusters: Clusters<T>,
    pub(crate) timelines: KnownTimelines,
    pub(crate) zone: CallerZone,
    pub(crate) deprecations: DeprecationLog,
    salt: u64,
    routes: watch::Sender<Arc<Routes>>,
    nodes: Mutex<NodesState>,
    leaders: Mutex<BTreeMap<PartitionId, NodeId>>,
    pub(crate) write_timeout: WriteTimeout,
    pub(crate) cluster_clock: ClusterClock,
    #[cfg(any(feature = "admin", feature = "stream"))]
    pub(crate) erasures: crate::cluster::erasure_lists::ErasureListCache,
    pub(crate) bounds: Bounds,
    pub(crate) gauges: Gauges,
    next_request: AtomicU64,
    map_wanted: AtomicU64,
    map_seen: AtomicU64,
    /// The boot time until which the metadata group is not asked for its latest version.
    version_sync_paused_until: AtomicU64,
    pub(crate) map_wanted_signal: Notify,
}

/// The high-water marks of the client's limits.
#[derive(Debug)]
pub(crate) struct Gauges {
    pub(crate) reads: Gauge,
    pub(crate) writes: Gauge,
    /// Attempts of a call that looks for a leader.
    pub(crate) attempts: Gauge,
    /// Attempts of one sub-request of a read.
    pub(crate) sub_request_attempts: Gauge,
    hedges: Gauge,
    nodes: Gauge,
    unready: Gauge,
    leaders: Gauge,
}

impl Gauges {
    fn new(bounds: &Bounds) -> Self {
        // The partitions of one set plus the metadata group. Each has up to four replicas: three voters and a
        // replacement.
        let partitions = SET_PARTITIONS_MAX as u64 + 1;
        Self {
            reads: bounds.node_gauge("client: reads under way", READS_MAX),
            writes: bounds.node_gauge("client: writes under way", WRITES_MAX),
            attempts: bounds.gauge("client: attempts of a call", CALL_ATTEMPTS_MAX.into()),
            sub_request_attempts: bounds
                .gauge("client: attempts at a section of a read", SUB_REQUEST_ATTEMPTS_MAX.into()),
            hedges: bounds.node_gauge("client: hedges ahead of their share", HEDGE_BURST),
            nodes: bounds.node_gauge("client: nodes that are known", NODES_MAX as u64),
            unready: bounds.node_gauge("client: replicas that are asked last", 4 * partitions),
            leaders: bounds.node_gauge("client: leaders that are known", partitions),
        }
    }

    fn observe_peers(&self, peers: &Peers) {
        self.nodes.observe_len(peers.known());
        self.unready.observe_len(peers.unready());
    }
}

#[derive(Default)]
pub(crate) struct NodesState {
    pub(crate) peers: Peers,
    pub(crate) budget: HedgeBudget,
    steps: u64,
}

impl<T: Transport> Shared<T> {
    pub(crate) fn new(
        transport: T,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
        caller: watch::Sender<Caller>,
        zone: CallerZone,
        map: ClusterMap,
        bounds: Bounds,
    ) -> Self {
        let salt = entropy.next_u64();
        let common = Common {
            cluster: map.cluster,
            clusters: Clusters::new(caller.clone()),
            routes: watch::Sender::new(Arc::new(Routes::new(map, &zone.resolved, salt))),
            next_request: AtomicU64::new(entropy.next_u64()),
            timelines: KnownTimelines::default(),
            zone,
            deprecations: DeprecationLog::default(),
            nodes: Mutex::default(),
            leaders: Mutex::default(),
            write_timeout: WriteTimeout::default(),
            cluster_clock: ClusterClock::default(),
            permits: Permits::default(),
            #[cfg(any(feature = "admin", feature = "stream"))]
            erasures: Default::default(),
            gauges: Gauges::new(&bounds),
            bounds,
            map_wanted: AtomicU64::new(0),
            map_seen: AtomicU64::new(0),
            version_sync_paused_until: AtomicU64::new(0),
            map_wanted_signal: Notify::new(),
            transport,
            clock,
            entropy,
            salt,
        };
        Self::handle(caller, Arc::new(common))
    }

    fn handle(caller: watch::Sender<Caller>, common: Arc<Common<T>>) -> Self {
        Self {
            caller,
            queues: Arc::default(),
            validity: Validity::default(),
            write_mark: None,
            accepted: Default::default(),
            is_reader: true,
            common,
        }
    }

    pub(crate) fn on_behalf(&self, caller: watch::Sender<Caller>) -> Self {
        Self::handle(caller, self.common.clone())
    }

    pub(crate) fn with_validity(&self, validity: Validity) -> Self {
        Self {
            caller: self.caller.clone(),
            queues: self.queues.clone(),
            validity,
            write_mark: self.write_mark,
            accepted: self.accepted,
            is_reader: self.is_reader,
            common: self.common.clone(),
        }
    }

    pub(crate) fn now(&self) -> BootTime {
        self.clock.boot()
    }

    pub(crate) fn routes(&self) -> Arc<Routes> {
        self.routes.borrow().clone()
    }

    /// A receiver that sees every map from now on.
    pub(crate) fn watch_routes(&self) -> watch::Receiver<Arc<Routes>> {
        self.routes.subscribe()
    }

    /// Waits for the routes of a map that is newer than `version`.
    pub(crate) async fn routes_after(&self, version: MapVersion) -> Arc<Routes> {
        let mut maps = self.watch_routes();
        maps.wait_for(|routes| routes.map().version > version).await.expect("the sender is here").clone()
    }

    /// Refreshes the map until its routes satisfy `fits` or `limit` passes, and returns the routes at that time.
    pub(crate) async fn wait_for_map(&self, limit: Duration, fits: impl Fn(&Routes) -> bool) -> Arc<Routes> {
        let end = self.now().plus(limit);
        loop {
            let (routes, left) = (self.routes(), end.since(self.now()));
            if fits(&routes) || left.is_zero() {
                return routes;
            }
            self.want_map(MapVersion(routes.map().version.0 + 1));
            let _none_yet = stoa_env::timeout(left.min(MAP_WAIT), self.routes_after(routes.map().version)).await;
        }
    }

    /// The newest map version that this client has, or has seen in a response.
    pub(crate) fn newest_seen(&self) -> MapVersion {
        self.routes.borrow().map().version.max(MapVersion(self.map_seen.load(Ordering::Acquire)))
    }

    /// Waits until the client has the map of the newest version that it has seen.
    pub(crate) async fn wait_for_seen_map(&self, limit: Duration) {
        let known = self.map_seen.load(Ordering::Acquire);
        self.wait_for_map(limit, |routes| routes.map().version.0 >= known).await;
    }

    pub(crate) fn nodes(&self) -> MutexGuard<'_, NodesState> {
        self.nodes.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    /// Whether every node is ejected, that is, avoided because its requests have failed.
    pub(crate) fn all_are_ejected(&self) -> bool {
        let (nodes, state) = (self.routes().nodes(), self.nodes());
        nodes.iter().all(|node| state.peers.is_ejected(*node))
    }

    /// Runs one step of a read's state machine, with the node state locked.
    pub(crate) fn step<R>(&self, routes: &Routes, step: impl FnOnce(&mut ReadContext<'_>) -> R) -> R {
        let mut nodes = self.nodes();
        let NodesState { peers, budget, steps } = &mut *nodes;
        *steps += 1;
        // This is random enough for jitter, and needs no system call.
        let random = stoa_protocol::key::partition_hash(&(self.salt ^ *steps).to_le_bytes());
        let stepped = step(&mut ReadContext { routes, peers, budget, random });
        self.gauges.hedges.observe(nodes.budget.spent());
        self.gauges.observe_peers(&nodes.peers);
        stepped
    }

    /// Encodes a request body: the caller, then the request.
    pub(crate) fn body<R: Wire>(&self, request: &R) -> Vec<u8> {
        stoa_protocol::message::encode_request(&self.caller.borrow(), request)
    }

    /// Like [`Self::body`], for a scan or change stream.
    #[cfg(feature = "stream")]
    pub(crate) fn stream_body<R: Wire>(&self, request: &R) -> Vec<u8> {
        match self.is_reader {
            true => self.body(request),
            false => stoa_protocol::message::encode_request(&self.caller.borrow().as_preview(), request),
        }
    }

    /// Sends one request to one node, without retries. It records the response's map version, but leaves it to the
    /// caller to record the node's health.
    pub(crate) async fn call(
        &self,
        to: Peer,
        kind: impl Into<AnyKind>,
        body: &[u8],
        limit: Duration,
    ) -> Result<(MapVersion, Bytes), CallError> {
        self.call_framed(to, kind.into(), body.into(), limit, None).await
    }

    /// Like [`Shared::call`], but the node may work on the request for only `remaining`, if that is less than `limit`.
    pub(crate) async fn call_framed(
        &self,
        to: Peer,
        kind: AnyKind,
        body: FramedBody,
        limit: Duration,
        remaining: Option<Duration>,
    ) -> Result<(MapVersion, Bytes), CallError> {
        let map_version = self.routes.borrow().map().version;
        let request_id = self.next_request.fetch_add(1, Ordering::Relaxed);
        // Send the newest version seen. A node with an older map then waits for that version, instead of reporting a
        // new definition as missing.
        let known = MapVersion(map_version.0.max(self.map_seen.load(Ordering::Acquire)));
        let params = RequestParams { kind, request_id, cluster: self.cluster, map_version: known, remaining };
        // A read is sent even if a rollback has invalidated its handle, and is checked afterwards. The response shows
        // when the caller can look up the name again.
        if kind != Kind::Read {
            self.check_validity(to, kind)?;
        }
        let mut timeline = self.timelines.current();
        let result = exchange(&self.transport, to, params, body, limit, &mut timeline).await;
        let seen = match &result {
            Ok((header, _)) => header.map_version,
            Err(CallError::Refused { error, .. }) => error.map_version,
            Err(_) => MapVersion(0),
        };
        if (timeline != self.timelines.current() || is_version_jump(known, seen))
            && let Err(error) = Box::pin(self.on_other_timeline(to, timeline, seen, limit)).await
        {
            // The cluster may have been rebuilt or rolled back (see `timeline.rs`), so the response may not match the
            // client's cached metadata. Writes are exempt, because nodes check those themselves.
            if result.is_ok() && kind != Kind::Write && kind != Kind::Ping {
                return Err(CallError::Unfit { from: to.addr, what: format!("its timeline is unknown: {error}") });
            }
        } else if seen > map_version {
            self.observe_version(seen);
        }
        if kind == Kind::Read {
            self.check_validity(to, kind)?;
        }
        result.map(|(header, body)| (header.map_version, body))
    }

    /// Like [`Shared::call`], and records the outcome in the node's health.
    pub(crate) async fn call_node(
        &self,
        node: NodeId,
        to: Peer,
        kind: impl Into<AnyKind>,
        body: &[u8],
        limit: Duration,
    ) -> Result<Bytes, CallError> {
        let sent = self.now();
        let result = self.call(to, kind, body, limit).await;
        let now = self.now();
        let mut nodes = self.nodes();
        match &result {
            Ok(_)
            | Err(
                CallError::Refused { .. }
                | CallError::Transport(TransportError::NoRoom { .. } | TransportError::AnswerDropped { .. }),
            ) => nodes.peers.on_heard(node, now),
            Err(error) => {
                if let Some(failure) = peer_failure(error) {
                    nodes.peers.on_failure(node, sent, failure, now);
                }
            }
        }
        result.map(|(_, body)| body)
    }

    /// Records a committed map version. Later requests make nodes with an older map wait for it, and the background
    /// task in `housekeeper.rs` fetches the map.
    pub(crate) fn observe_version(&self, version: MapVersion) {
        // Release: a request that sends a version from after a rollback must also see that its handle is outdated.
        self.map_seen.fetch_max(version.0, Ordering::Release);
        self.want_map(version);
    }

    /// Whether the client may ask the metadata group for its latest version. It may not for a while after the metadata
    /// group has failed to respond.
    pub(crate) fn may_sync_version(&self, now: BootTime) -> bool {
        now.0 >= self.version_sync_paused_until.load(Ordering::Relaxed)
    }

    /// Stops asking the metadata group for its latest version until this time.
    pub(crate) fn pause_version_sync(&self, until: BootTime) {
        self.version_sync_paused_until.store(until.0, Ordering::Relaxed);
    }

    /// Asks for a map of at least this version, which may not exist yet.
    pub(crate) fn want_map(&self, at_least: MapVersion) {
        if self.map_wanted.fetch_max(at_least.0, Ordering::Relaxed) < at_least.0
            || self.routes.borrow().map().version < at_least
        {
            self.map_wanted_signal.notify_one();
        }
    }

    /// Whether a newer map than the current one has been seen or requested.
    pub(crate) fn map_is_wanted(&self) -> bool {
        self.routes.borrow().map().version.0 < self.map_wanted.load(Ordering::Relaxed)
    }

    /// Adopts a map if it is newer than the current one and belongs to this cluster.
    pub(crate) fn take_map(&self, map: ClusterMap) {
        if map.cluster != self.cluster {
            return;
        }
        let new = Arc::new(Routes::new(map, &self.zone.resolved, self.salt));
        // Compare under the lock, because two fetches can finish in either order.
        let taken = self.routes.send_if_modified(|current| {
            let newer = new.map().version > current.map().version;
            if newer {
                *current = new.clone();
            }
            newer
        });
        if taken {
            let map = new.map();
            self.nodes().peers.retain(|node| map.node(node).is_some());
            self.leaders().retain(|partition, node| {
                (*partition == METADATA_PARTITION || !new.of(*partition).is_empty()) && map.node(*node).is_some()
            });
        }
    }

    /// Adopts the map of a cluster that was rebuilt or rolled back, whatever its version.
    pub(crate) fn replace_map(&self, map: ClusterMap) {
        self.map_seen.store(0, Ordering::Release);
        self.map_wanted.store(0, Ordering::Relaxed);
        self.version_sync_paused_until.store(0, Ordering::Relaxed);
        self.nodes().peers.retain(|node| map.node(node).is_some());
        self.leaders().clear();
        self.routes.send_replace(Arc::new(Routes::new(map, &self.zone.resolved, self.salt)));
    }

    /// The last known leader of each partition. Bounded by the partitions of the map.
    pub(crate) fn leaders(&self) -> MutexGuard<'_, BTreeMap<PartitionId, NodeId>> {
        self.leaders.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    /// Records the leader of a partition.
    pub(crate) fn set_leader(&self, partition: PartitionId, leader: NodeId) {
        let mut leaders = self.leaders();
        leaders.insert(partition, leader);
        self.gauges.leaders.observe_len(leaders.len());
    }
}

/// What a failed call indicates about the node's health, if anything.
pub(crate) fn peer_failure(error: &CallError) -> Option<PeerFailure> {
    match error {
        CallError::Transport(TransportError::TimedOut { .. }) => Some(PeerFailure::Silent),
        CallError::Transport(
            TransportError::TooLarge { .. } | TransportError::NoRoom { .. } | TransportError::AnswerDropped { .. },
        )
        | CallError::TooLarge { .. } => None,
        CallError::Transport(_) => Some(PeerFailure::Connection),
        CallError::Frame { .. } | CallError::Unfit { .. } => Some(PeerFailure::Garbled),
        CallError::Refused { .. } | CallError::WrongCluster { .. } => None,
    }
}
