//! The client handle, its construction, and requests that any node can serve.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use stoa_env::{Address, BoundStats, Bounds, Clock, Entropy, TaskGroup, Transport};
use stoa_protocol::added_operations::AnyKind;
use stoa_protocol::message::{Caller, Empty, Kind, VersionAnswer};
use stoa_protocol::operations::{CLIENT_VERSION, Encoded};
use stoa_protocol::tagged::Tagged;
use stoa_protocol::versions::SUPPORTED_VERSIONS;
use stoa_protocol::{ClusterMap, ErrorClass, FeatureGroup, MapVersion, PartitionId, Wire};
use tokio::sync::watch;

use crate::cluster::bootstrap::bootstrap;
use crate::cluster::housekeeper::housekeep;
use crate::cluster::leader_call::{Decode, ask_metadata_leader, decode_into};
use crate::cluster::older_nodes::rejects_tagged_fields;
use crate::cluster::retry::Backoff;
use crate::cluster::routes::Routes;
use crate::cluster::shared::Shared;
use crate::error::{CallError, ConnectError};

/// The time allowed for connecting to a cluster, over all seeds.
pub const CONNECT_DEADLINE: Duration = Duration::from_secs(10);

/// The time allowed for one seed, so that a dead seed does not use up the time of the others.
pub const SEED_LIMIT: Duration = Duration::from_millis(1_000);

/// The time allowed for fetching the definition of a view or feature group.
pub const OPEN_DEADLINE: Duration = Duration::from_secs(5);

/// How long to wait for the metadata group to report the latest catalog version. It covers an election. Without a
/// quorum, the client has to rely on what the nodes know.
const VERSION_SYNC_TIMEOUT: Duration = Duration::from_secs(2);

/// After such a request has failed, it is skipped for this long. A service that starts without a metadata quorum then
/// waits once, and not once for each view.
const VERSION_SYNC_PAUSE: Duration = Duration::from_secs(10);

/// The timeout for a request that another node could serve as well.
pub(crate) const NODE_LIMIT: Duration = Duration::from_millis(300);

/// A client of one cluster. It is cheap to clone. Its background work ends when the last client, view or group handle
/// is dropped.
pub struct Client<T: Transport> {
    pub(crate) inner: Arc<Inner<T>>,
}

impl<T: Transport> Clone for Client<T> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone() }
    }
}

pub(crate) struct Inner<T> {
    pub(crate) shared: Arc<Shared<T>>,
    pub(crate) tasks: Arc<TaskGroup>,
    /// For another cluster of the federation, the client that it was reached through.
    pub(crate) origin: Option<Arc<Inner<T>>>,
}

impl<T: Transport> Client<T> {
    /// Connects through any of `seeds` and fetches the map. Reads prefer replicas in `zone`; an unknown zone causes a
    /// [warning](Self::zone_warning). It runs on the current Tokio runtime.
    ///
    /// # Errors
    /// [`ConnectError`] if no seed responds within [`CONNECT_DEADLINE`], or one rejects the client.
    pub async fn with(
        transport: T,
        seeds: Vec<SocketAddr>,
        zone: &str,
        caller: Caller,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
    ) -> Result<Self, ConnectError> {
        Self::counted(transport, seeds, zone, caller, clock, entropy, Bounds::default()).await
    }

    /// Like [`with`](Self::with), but tracks the client's limits in `bounds`, which its transport can share.
    ///
    /// # Errors
    /// As [`with`](Self::with).
    pub async fn counted(
        transport: T,
        seeds: Vec<SocketAddr>,
        zone: &str,
        caller: Caller,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
        bounds: Bounds,
    ) -> Result<Self, ConnectError> {
        let seeds = seeds.into_iter().map(Address::from).collect();
        Self::from_seeds(transport, seeds, zone, caller, clock, entropy, bounds).await
    }

    pub(crate) async fn from_seeds(
        transport: T,
        seeds: Vec<Address>,
        zone: &str,
        caller: Caller,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
        bounds: Bounds,
    ) -> Result<Self, ConnectError> {
        let (map, zone) = bootstrap(&transport, &seeds, zone, &caller, &*clock, &*entropy).await?;
        let shared = Shared::new(transport, clock, entropy, watch::Sender::new(caller), zone, map, bounds);
        let client = Self::start(shared, seeds);
        if let Some(warning) = client.zone_warning() {
            tracing::warn!("{warning}");
        }
        Ok(client)
    }

    pub(crate) fn start(shared: Shared<T>, seeds: Vec<Address>) -> Self {
        let shared = Arc::new(shared);
        let tasks = TaskGroup::new();
        tasks.spawn("client housekeeper", housekeep(shared.clone(), seeds));
        Self { inner: Arc::new(Inner { shared, tasks: Arc::new(tasks), origin: None }) }
    }

    /// A client that shares these connections but makes requests as another caller. It is for a service that receives
    /// API keys or tokens from its own callers.
    #[must_use]
    pub fn on_behalf(&self, caller: Caller) -> Self {
        self.with_shared(self.inner.shared.on_behalf(watch::Sender::new(caller)))
    }

    /// A handle with other per-handle state, and the same background tasks and origin.
    pub(crate) fn with_shared(&self, shared: Shared<T>) -> Self {
        let Inner { tasks, origin, .. } = &*self.inner;
        Self { inner: Arc::new(Inner { shared: Arc::new(shared), tasks: tasks.clone(), origin: origin.clone() }) }
    }

    /// A client that shares only its transport with this one, and no locks: for the threads of a node's HTTP server.
    /// It has no seeds, so it relies on [`take_map`](Self::take_map).
    #[doc(hidden)]
    #[must_use]
    pub fn fork(&self) -> Self {
        let of = &self.inner.shared;
        let (transport, clock, entropy) = (of.transport.clone(), of.clock.clone(), of.entropy.clone());
        let map = ClusterMap::clone(&self.map());
        Self::start(
            Shared::new(transport, clock, entropy, of.caller.clone(), of.zone.clone(), map, Bounds::default()),
            Vec::new(),
        )
    }

    /// Adopts this map if it is newer. It is for a client inside a node, which learns of new maps first.
    pub fn take_map(&self, map: ClusterMap) {
        self.inner.shared.take_map(map);
    }

    /// The client's current partition map.
    pub fn map(&self) -> Arc<ClusterMap> {
        self.inner.shared.routes().map().clone()
    }

    /// The client's limits, each with its high-water mark.
    pub fn bounds(&self) -> Vec<BoundStats> {
        self.bounds_registry().table()
    }

    /// The registry of those limits. Code that is built on a client can add its own.
    pub fn bounds_registry(&self) -> &Bounds {
        &self.inner.shared.bounds
    }

    /// Waits for a map that has the partition sets of these feature groups, which can be newer than the client's map.
    /// The response with their definitions has already triggered a map refresh. If that times out, reads and writes
    /// report the missing set.
    pub(crate) async fn wait_for_sets(&self, groups: &[FeatureGroup]) {
        let has_all = |routes: &Arc<Routes>| groups.iter().all(|group| routes.map().set(group.set).is_some());
        let mut maps = self.inner.shared.watch_routes();
        let _ = stoa_env::timeout(OPEN_DEADLINE, maps.wait_for(has_all)).await;
    }

    /// Learns the latest metadata version from the metadata group. From then on, a node that is behind that version
    /// waits before it responds. If the metadata group does not respond, the newest version seen so far is used.
    pub(crate) async fn sync_version(&self) {
        let shared = &*self.inner.shared;
        let started = shared.now();
        if !shared.may_sync_version(started) {
            return;
        }
        let end = started.plus(VERSION_SYNC_TIMEOUT);
        match ask_metadata_leader(shared, Kind::Version, &Empty, end).await {
            Ok(VersionAnswer { version }) => shared.observe_version(version),
            Err(failure) => {
                tracing::debug!(error = %failure.last, "could not get the latest catalog version");
                shared.pause_version_sync(shared.now().plus(VERSION_SYNC_PAUSE));
            }
        }
    }

    /// Sends a metadata request to any node, nearest first. The response includes every change that anyone committed
    /// before this call.
    pub(crate) async fn fetch<R: Wire, A: Wire + Send>(&self, kind: Kind, request: &R) -> Result<A, CallError> {
        self.sync_version().await;
        self.fetch_no_sync(kind, request).await
    }

    /// Like [`Self::fetch`], but only guarantees the newest metadata version that this client has seen.
    pub(crate) async fn fetch_no_sync<R: Wire, A: Wire + Send>(&self, kind: Kind, request: &R) -> Result<A, CallError> {
        let mut answer = None;
        self.fetch_encoded(kind, Encoded(request.to_bytes()), &mut decode_into(&mut answer)).await?;
        Ok(answer.expect("a successful call has decoded its response"))
    }

    /// Requests for definitions carry the client's version, so that the node omits what the client cannot decode. A
    /// node that predates tagged fields rejects that, so the request is then repeated without it.
    #[inline(never)]
    fn fetch_encoded<'a>(
        &'a self,
        kind: Kind,
        request: Encoded,
        decode: Decode<'a>,
    ) -> BoxFuture<'a, Result<(), CallError>> {
        Box::pin(async move {
            let (shared, mut tagged) = (&self.inner.shared, Tagged::from(request));
            if matches!(
                kind,
                Kind::View | Kind::Group | Kind::List | Kind::Definitions | Kind::Search | Kind::ExportCatalog
            ) {
                tagged.fields.set(CLIENT_VERSION, Some(&SUPPORTED_VERSIONS.1));
                match self.ask_any_node(kind.into(), shared.body(&tagged), decode).await {
                    Err(error) if rejects_tagged_fields(&error) => {}
                    outcome => return outcome,
                }
            }
            self.ask_any_node(kind.into(), shared.body(&tagged.message), decode).await
        })
    }

    pub(crate) async fn ask_any_node(&self, kind: AnyKind, body: Vec<u8>, decode: Decode<'_>) -> Result<(), CallError> {
        let shared = &*self.inner.shared;
        let deadline = shared.now().plus(OPEN_DEADLINE);
        let (mut backoff, mut node_limit) = (Backoff::default(), NODE_LIMIT);
        let mut last = None;
        loop {
            let routes = shared.routes();
            for node in nodes_by_preference(shared, &routes) {
                let limit = node_limit.min(deadline.since(shared.now()));
                // The deadline can pass during any pause. One attempt is made even then, so that there is an error.
                let Some(to) = routes.peer(node).filter(|_| !limit.is_zero() || last.is_none()) else { continue };
                let result = shared.call_node(node, to, kind, &body, limit).await;
                let answer = result.and_then(|body| {
                    decode(&body).map_err(|error| CallError::Unfit { from: to.addr, what: error.to_string() })
                });
                match answer {
                    Ok(()) => return Ok(()),
                    Err(error) if error.class() == ErrorClass::Reject => return Err(error),
                    Err(error) => last = Some(error),
                }
            }
            let retry_after = last.as_ref().and_then(CallError::refusal).map_or(0, |error| error.retry_after_ms);
            let retry_after = Duration::from_millis(u64::from(retry_after));
            let pause = backoff.pause(retry_after, shared.entropy.next_u64());
            let is_exhausted = shared.now().plus(pause) >= deadline || !backoff.attempt();
            if let Some(last) = last.take_if(|_| is_exhausted) {
                return Err(last);
            }
            // All nodes may be slow or far away, so the timeout grows.
            node_limit = (node_limit * 2).min(NODE_LIMIT * 4);
            stoa_env::sleep(pause).await;
        }
    }

    /// The newest catalog version that any response has mentioned. It increases whenever a definition changes.
    pub fn catalog_version(&self) -> MapVersion {
        self.inner.shared.newest_seen()
    }

    /// Whether a partition owns no keys in the client's map, because a split or merge has replaced it.
    pub fn is_retired(&self, partition: PartitionId) -> bool {
        self.inner.shared.routes().is_retired(partition)
    }
}

/// All nodes of the map: nearest first, [ejected](crate::peers) (unresponsive) ones last.
pub(crate) fn nodes_by_preference<T: Transport>(shared: &Shared<T>, routes: &Routes) -> Vec<stoa_protocol::NodeId> {
    let mut nodes = routes.nodes();
    let state = shared.nodes();
    nodes.sort_by_key(|node| state.peers.is_ejected(*node));
    nodes
}
