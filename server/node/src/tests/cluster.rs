//! The test cluster: whole nodes on an in-memory network that can be partitioned, and that records the channel of each
//! request.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use bytes::Bytes;
use stoa_env::{
    BootTime, Bounds, Channel, Clock, Handler, OsEntropy, Peer, PeerIdentity, RealClock, RealDisk, Transport,
    TransportError, WallTime,
};
use stoa_protocol::frame::decode_frame;
use stoa_protocol::health::Cause;
use stoa_protocol::message::Kind;
use stoa_protocol::versions::SUPPORTED_VERSIONS;
use stoa_protocol::{ClusterId, METADATA_PARTITION, NodeId, PartitionId, ReplicaId};
use stoa_raft::wal::WalOptions;
use stoa_raft::{RaftRequest, RaftTiming, Replica};

use crate::access::audit::AuditOptions;
use crate::node::Node;
use crate::{NodeError, NodeOptions, RepartitionOptions, RootMember, World};

pub(crate) type TestNode = Node<RealDisk, MemoryTransport>;

pub(crate) const CLUSTER: ClusterId = ClusterId(0x17);

/// Far longer than anything here takes, so that a busy machine does not fail a test.
const WAIT_LIMIT: Duration = Duration::from_secs(60);

/// The ID of a client's transport. It is never isolated, and has the permissions of the node that it calls.
pub(super) const CLIENT: u64 = 9;

/// Where a node listens, in the network of these tests.
pub(crate) fn addr(node: u64) -> SocketAddr {
    ([127, 0, 0, 1], 7_000 + node as u16).into()
}

/// Waits until `holds`.
pub(crate) async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let waited = tokio::time::timeout(WAIT_LIMIT, async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
    waited.await.unwrap_or_else(|_| panic!("{what}: not within {WAIT_LIMIT:?}"));
}

/// Waits until the node cannot continue, and returns the reason.
pub(crate) async fn end_of(node: &TestNode) -> String {
    tokio::time::timeout(WAIT_LIMIT, node.wait_fatal()).await.expect("the node goes on as if nothing were wrong")
}

/// Whether the node reports a lagging replica.
pub(crate) fn lags(node: &TestNode) -> bool {
    node.faults().iter().any(|fault| fault.cause == Cause::Lagging)
}

#[derive(Default)]
struct NetState {
    nodes: BTreeMap<SocketAddr, Weak<TestNode>>,
    cut: BTreeSet<(u64, u64)>,
    dropped: BTreeSet<(u64, u16)>,
    untrusted: BTreeSet<u64>,
    narrow: BTreeSet<SocketAddr>,
    silenced: BTreeSet<PartitionId>,
    starving: BTreeSet<u64>,
    withheld: Option<(ReplicaId, PartitionId)>,
    lost_success: Option<u16>,
    seen: BTreeSet<(Channel, u16)>,
    sent: BTreeMap<(u64, u16), usize>,
}

impl NetState {
    /// Decides whether a Raft message from a node is dropped.
    fn loses(&self, from: u64, call: &Bytes) -> bool {
        let (envelope, message) = stoa_raft::decode_envelope(call).unwrap();
        let is_append = || matches!(stoa_raft::decode_message(&message), Ok(RaftRequest::Append(_)));
        let has_entries = || match stoa_raft::decode_message(&message) {
            Ok(RaftRequest::Append(append)) => !append.entries.is_empty(),
            call => matches!(call, Ok(RaftRequest::SnapshotBegin { .. })),
        };
        let campaigns =
            || matches!(stoa_raft::decode_message(&message), Ok(RaftRequest::PreVote(_) | RaftRequest::Vote(_)));
        self.withheld == Some((envelope.to, envelope.partition)) && has_entries()
            || self.withheld == Some((envelope.from, envelope.partition)) && campaigns()
            || self.silenced.contains(&envelope.partition)
            || self.starving.contains(&from) && envelope.partition != METADATA_PARTITION && is_append()
    }
}

/// The network.
#[derive(Default)]
pub(super) struct Net(Mutex<NetState>);

impl Net {
    fn lock(&self) -> MutexGuard<'_, NetState> {
        self.0.lock().unwrap()
    }

    /// Silently drops all traffic between two nodes.
    pub(super) fn cut(&self, one: u64, other: u64) {
        self.lock().cut.extend([(one, other), (other, one)]);
    }

    /// Undoes [`cut`](Self::cut).
    pub(super) fn cut_nothing_more(&self) {
        self.lock().cut.clear();
    }

    /// Loses all requests of a kind that a node sends.
    pub(super) fn lose(&self, from: u64, kind: Kind) {
        self.lock().dropped.insert((from, kind as u16));
    }

    /// Undoes [`lose`](Self::lose).
    pub(super) fn lose_nothing_more(&self) {
        self.lock().dropped.clear();
    }

    /// Limits traffic to a node to 1.5 MB per second, slightly more than replication needs.
    pub(super) fn narrow(&self, node: u64) {
        self.lock().narrow.insert(addr(node));
    }

    /// Makes a node and its peers reject each other's certificates.
    pub(super) fn distrust(&self, node: u64) {
        self.lock().untrusted.insert(node);
    }

    /// Drops all messages between the replicas of a partition.
    pub(super) fn silence(&self, partition: PartitionId) {
        self.lock().silenced.insert(partition);
    }

    /// Drops the appends and heartbeats from a node, except those of the metadata group.
    pub(super) fn lose_appends(&self, from: u64) {
        self.lock().starving.insert(from);
    }

    /// Loses the log entries and snapshots sent to a follower, but not the heartbeats. It cannot win an election either.
    pub(super) fn withhold_entries(&self, replica: ReplicaId, partition: PartitionId) {
        self.lock().withheld = Some((replica, partition));
    }

    /// Loses the next successful response of a kind.
    pub(super) fn lose_next_success(&self, kind: Kind) {
        self.lock().lost_success = Some(kind as u16 | stoa_protocol::message::ANSWER);
    }

    fn loses_response(&self, response: &Bytes) -> bool {
        self.lock().lost_success.take_if(|kind| decode_frame(response).is_ok_and(|(of, _)| of.kind == *kind)).is_some()
    }

    /// The number of requests of a kind that a node has sent.
    pub(super) fn sent_by(&self, from: u64, kind: Kind) -> usize {
        self.lock().sent.get(&(from, kind as u16)).copied().unwrap_or(0)
    }

    /// The channels over which requests of a kind went.
    pub(super) fn channels_of(&self, kind: Kind) -> BTreeSet<Channel> {
        self.lock().seen.iter().filter(|(_, seen)| *seen == kind as u16).map(|(channel, _)| *channel).collect()
    }
}

/// One node's transport.
#[derive(Clone)]
pub(crate) struct MemoryTransport {
    net: Arc<Net>,
    me: u64,
}

enum Route {
    Lost,
    Nobody,
    Untrusted,
    Node(Arc<TestNode>),
}

impl MemoryTransport {
    /// A message batch without the dropped messages.
    fn sift(&self, request: Bytes) -> Bytes {
        let Some((header, body)) = decode_frame(&request).ok().filter(|(of, _)| of.kind == Kind::Bundle as u16) else {
            return request;
        };
        let mut sifted = Vec::new();
        for call in stoa_raft::decode_batch(&body).unwrap() {
            let is_lost = self.net.lock().loses(self.me, &call);
            stoa_protocol::codec::put_bytes(if is_lost { &[] } else { &call }, &mut sifted);
        }
        stoa_protocol::frame::encode_frame(&header, &sifted)
    }

    /// Separate from `call`, whose type the compiler needs to prove that the handler is `Send`.
    fn deliver(&self, node: Arc<TestNode>, channel: Channel, request: Bytes) -> tokio::task::JoinHandle<Option<Bytes>> {
        let from = PeerIdentity::Node(if self.me == CLIENT { node.info().id.0 } else { self.me });
        stoa_env::spawn("handler", node.handle(Arc::new(from), channel, self.sift(request)))
    }

    fn route(&self, to: Peer, channel: Channel, request: &Bytes) -> Route {
        let mut net = self.net.lock();
        let (kind, body) = decode_frame(request).map(|(header, body)| (header.kind, body)).unwrap_or_default();
        net.seen.insert((channel, kind));
        *net.sent.entry((self.me, kind)).or_default() += 1;
        let Some(node) = net.nodes.get(&to.addr).and_then(Weak::upgrade) else { return Route::Nobody };
        let id = node.info().id.0;
        if net.cut.contains(&(self.me, id)) || net.dropped.contains(&(self.me, kind)) {
            return Route::Lost;
        }
        if kind == Kind::Raft as u16 && net.loses(self.me, &body) {
            return Route::Lost;
        }
        let is_untrusted = net.untrusted.contains(&id) != net.untrusted.contains(&self.me);
        if is_untrusted || to.node.is_some_and(|wanted| wanted != id) {
            return Route::Untrusted;
        }
        Route::Node(node)
    }
}

impl Transport for MemoryTransport {
    async fn call(&self, to: Peer, channel: Channel, request: Bytes, limit: Duration) -> Result<Bytes, TransportError> {
        let addr = to.addr;
        if self.net.lock().narrow.contains(&addr) {
            tokio::time::sleep(Duration::from_micros(request.len() as u64 * 2 / 3)).await;
        }
        let node = match self.route(to, channel, &request) {
            Route::Node(node) => node,
            Route::Nobody => return Err(TransportError::NotSent { addr, reason: "nobody listens".into() }),
            Route::Untrusted => return Err(TransportError::Untrusted { addr, reason: "another authority's".into() }),
            Route::Lost => {
                tokio::time::sleep(limit).await;
                return Err(TransportError::TimedOut { addr, limit });
            }
        };
        // As in the real transport, the handler has its own task, so a caller that times out does not cancel it.
        let answering = self.deliver(node, channel, request);
        match tokio::time::timeout(limit, answering).await {
            Ok(Ok(Some(response))) if !response.is_empty() && !self.net.loses_response(&response) => Ok(response),
            Ok(_) => Err(TransportError::Broken { addr, reason: "no answer".into() }),
            Err(_) => Err(TransportError::TimedOut { addr, limit }),
        }
    }
}

/// The system clocks, with the wall clock ahead by this many microseconds.
struct AheadClock(i64);

impl Clock for AheadClock {
    fn boot(&self) -> BootTime {
        RealClock.boot()
    }
    fn wall(&self) -> WallTime {
        WallTime(RealClock.wall().0 + self.0)
    }
}

/// Nodes 1, 2 and 3 are the initial members, in zones a, b and c. Node 4 is in zone a, node 5 in zone b, and so on.
pub(crate) struct Cluster {
    pub net: Arc<Net>,
    pub partitions: u32,
    pub nodes_expected: u32,
    /// How far each node's wall clock is ahead, in microseconds.
    pub clock_offsets: BTreeMap<u64, i64>,
    dirs: BTreeMap<u64, tempfile::TempDir>,
    nodes: BTreeMap<u64, Arc<TestNode>>,
}

impl Cluster {
    /// No node runs yet.
    pub(super) fn new(partitions: u32, nodes_expected: u32) -> Self {
        let (clock_offsets, dirs, nodes) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        Self { net: Arc::default(), partitions, nodes_expected, clock_offsets, dirs, nodes }
    }

    /// Nodes 1 to `nodes`, formed, and every partition served by all its replicas.
    pub(super) async fn formed(partitions: u32, nodes: u32) -> Self {
        let mut cluster = Self::new(partitions, nodes);
        for node in 1..=u64::from(nodes) {
            cluster.start(node).await;
        }
        cluster.settle().await;
        cluster
    }

    /// A transport with the permissions of a node.
    pub(super) fn transport(&self, me: u64) -> MemoryTransport {
        MemoryTransport { net: self.net.clone(), me }
    }

    /// Waits until all replicas on running nodes serve, and the cluster is at the highest version that all nodes
    /// support.
    pub(super) async fn settle(&self) {
        until("every replica serves", || {
            self.nodes.values().all(|node| {
                let state = node.state();
                let placed = state
                    .map
                    .sets
                    .iter()
                    .flat_map(|set| &set.partitions)
                    .filter(|p| p.replicas.iter().any(|replica| replica.node == node.info().id));
                let reported = state.supported_versions(node.info().id) == Some(node.services.ctx.options.versions);
                let has_timeline =
                    !node.services.metadata.needs_timeline() && state.timelines().pending().next().is_none();
                reported && has_timeline && state.upgradable_version().is_none() && !state.map.sets.is_empty() && {
                    placed
                }
                .all(|p| node.services.replicas.table.hosted(p.id).is_some_and(|hosted| hosted.replica.is_caught_up()))
            })
        })
        .await;
    }

    /// A node's options.
    pub(super) fn options(&self, node: u64) -> NodeOptions {
        let zone = |node: u64| ["a", "b", "c"][(node as usize - 1) % 3].to_owned();
        NodeOptions {
            cluster: CLUSTER,
            node: NodeId(node),
            zone: zone(node),
            pool: stoa_protocol::map::SHARED_POOL.to_owned(),
            advertise: addr(node),
            root: (1..=3).map(|n| RootMember { node: NodeId(n), zone: zone(n), addr: Some(addr(n)) }).collect(),
            partitions: self.partitions,
            nodes_expected: self.nodes_expected,
            versions: SUPPORTED_VERSIONS,
            timing: RaftTiming::default(),
            wal: WalOptions { segment_bytes: 64 << 10, reserve_bytes: 0, ..WalOptions::default() },
            snapshot_log_bytes: 1 << 20,
            replay_log_bytes: 4 << 20,
            hold_max: Duration::from_secs(1),
            partition_bytes_max: 1 << 30,
            rebuild_after: None,
            lead_after: None,
            repartition: RepartitionOptions { keep: Duration::from_millis(200), fit: None },
            audit: AuditOptions::default(),
        }
    }

    /// A node's data directory.
    pub(super) fn dir(&mut self, node: u64) -> PathBuf {
        self.dirs.entry(node).or_insert_with(|| tempfile::tempdir().unwrap()).path().to_owned()
    }

    /// Starts a node from its data directory.
    pub(super) async fn try_start(&mut self, node: u64) -> Result<Arc<TestNode>, NodeError> {
        self.start_with(self.options(node)).await
    }

    /// Starts a node with the given options.
    pub(super) async fn start_with(&mut self, options: NodeOptions) -> Result<Arc<TestNode>, NodeError> {
        let node = options.node.0;
        let started = Node::start(options, self.world(node)).await?;
        self.net.lock().nodes.insert(addr(node), Arc::downgrade(&started));
        self.nodes.insert(node, started.clone());
        Ok(started)
    }

    /// The disk, network and clocks of a node.
    pub(super) fn world(&mut self, node: u64) -> World<RealDisk, MemoryTransport> {
        World {
            disk: RealDisk::new(&self.dir(node)).unwrap(),
            transport: MemoryTransport { net: self.net.clone(), me: node },
            clock: Arc::new(AheadClock(self.clock_offsets.get(&node).copied().unwrap_or(0))),
            entropy: Arc::new(OsEntropy),
            bounds: Bounds::default(),
        }
    }

    /// Like [`Cluster::try_start`], but panics on failure.
    pub(super) async fn start(&mut self, node: u64) -> Arc<TestNode> {
        self.try_start(node).await.unwrap()
    }

    /// Stops a node and keeps its files.
    pub(super) async fn stop(&mut self, node: u64) {
        self.net.lock().nodes.remove(&addr(node));
        if let Some(node) = self.nodes.remove(&node) {
            node.shutdown().await;
        }
    }

    /// Stops a node and deletes its files.
    pub(super) async fn wipe(&mut self, node: u64) {
        self.stop(node).await;
        self.dirs.remove(&node);
    }

    /// Whether a node runs.
    pub(super) fn runs(&self, node: u64) -> bool {
        self.nodes.contains_key(&node)
    }

    /// A running node.
    pub(super) fn node(&self, node: u64) -> Arc<TestNode> {
        self.nodes[&node].clone()
    }

    /// Waits for a healthy, idle node whose `replica` is a follower, and withholds entries from that replica.
    ///
    /// A replica that has never caught up with its peers would report that it is catching up, not that it lags.
    pub(super) async fn stall_quiescent_follower(
        &self,
        replica: impl Fn(&TestNode) -> Option<Arc<Replica>>,
    ) -> Arc<TestNode> {
        let find = || {
            let mut idle =
                self.nodes.values().filter(|node| node.services.ctx.idle_backoff.is_idle() && node.faults().is_empty());
            idle.find_map(|node| {
                Some((node, replica(node).filter(|replica| replica.is_quiescent() && !replica.is_leader())?))
            })
        };
        let mut found = None;
        until("a follower is quiescent", || {
            found = find();
            found.is_some()
        })
        .await;
        let (node, follower) = found.expect("the wait has ended");
        self.net.withhold_entries(follower.id(), follower.partition());
        node.clone()
    }

    /// The running node that leads the metadata group.
    pub(super) async fn metadata_leader(&self) -> Arc<TestNode> {
        let leader =
            || self.nodes.values().find(|node| node.metadata_replica().is_some_and(|root| root.is_leader())).cloned();
        until("the root group has a leader", || leader().is_some()).await;
        leader().expect("it was there a line ago")
    }
}
