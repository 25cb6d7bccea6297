//! The HTTP server's access to its node, and the cluster client through which it serves requests.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use prometheus::proto::MetricFamily;
use stoa_catalog::Principal;
use stoa_client::Client;
use stoa_env::trace::SpanSink;
use stoa_env::transport::ReadSource;
use stoa_env::{
    Channel, Clock, Credentials, Handler, OsEntropy, Peer, PeerIdentity, QuicOptions, RealClock, RealDisk,
    RealTransport, Sharded, Transport, TransportError,
};
use stoa_node::Node;
use stoa_node::gate::Gate;
use stoa_protocol::map::NodeInfo;
use stoa_protocol::message::Caller;
use stoa_protocol::zone::ZoneAliases;
use stoa_protocol::{ErrorBody, ErrorCode, MapVersion};
use stoa_raft::metadata::ClusterMetadata;
use tokio::runtime::Handle;
use tokio::sync::{OnceCell, watch};

use super::context::RequestContext;
use super::problem::Problem;
use crate::loops::Loops;

/// How long a response waits for a change to reach this node's copy of the catalog.
const CATCH_UP_LIMIT: Duration = Duration::from_secs(2);
/// The timeout for data health metrics, so that a busy node does not make the whole scrape fail.
const HEALTH_LIMIT: Duration = Duration::from_millis(4_500);

pub(super) trait Host: Send + Sync {
    fn info(&self) -> &NodeInfo;
    fn state(&self) -> Arc<ClusterMetadata>;
    fn map_version(&self) -> MapVersion;
    fn count_shed_read(&self);
    fn read_source(&self, caller: &Caller) -> ReadSource;
    /// Slows background work down while reads wait.
    fn note_read_delay(&self, waited: Duration);
    fn subscribe(&self) -> watch::Receiver<Arc<ClusterMetadata>>;
    /// Authenticates a caller, and audits a rejection.
    fn who(&self, caller: &Caller) -> Result<Principal, ErrorBody>;
    /// Counts and audits a denial as the node does for its own operations.
    fn deny(&self, caller: &Caller, who: &Principal, operation: &str, error: ErrorBody) -> ErrorBody;
    fn gate(&self) -> &Gate;
    fn try_fast_path(&self, request: &Bytes) -> Option<Bytes>;
    fn answer(self: Arc<Self>, request: Bytes) -> BoxFuture<'static, Bytes>;
    fn data_health(self: Arc<Self>) -> BoxFuture<'static, Vec<MetricFamily>>;
    fn not_ready_reason(&self) -> Option<String>;
    fn wait_for_time(&self, limit: Duration) -> BoxFuture<'_, Result<i64, ErrorBody>>;
    /// The metrics that may have to wait for the metadata leader.
    fn metrics(&self) -> BoxFuture<'_, Vec<MetricFamily>>;
    fn local_metrics(&self) -> Vec<MetricFamily>;
    fn spans(&self) -> Option<&SpanSink>;
    fn zone_aliases(&self) -> Option<&ZoneAliases>;
}

impl<T: Transport> Host for Node<RealDisk, T> {
    fn info(&self) -> &NodeInfo {
        Node::info(self)
    }

    fn state(&self) -> Arc<ClusterMetadata> {
        Node::state(self)
    }

    fn subscribe(&self) -> watch::Receiver<Arc<ClusterMetadata>> {
        Node::subscribe(self)
    }

    fn who(&self, caller: &Caller) -> Result<Principal, ErrorBody> {
        self.check_compared()?;
        let who = self.gate.who(&PeerIdentity::Node(Node::info(self).id.0), caller, &self.state().catalog);
        who.inspect_err(|error| {
            if error.retry_after_ms == 0 {
                self.audit_refusal("a caller by HTTP", "SignIn", &error.message);
            }
        })
    }

    fn deny(&self, caller: &Caller, who: &Principal, operation: &str, error: ErrorBody) -> ErrorBody {
        self.metrics.refused(error.code);
        self.audit_refusal(&who.to_string(), operation, &error.message);
        self.gate.explain(&stoa_protocol::Wire::to_bytes(caller), error)
    }

    fn gate(&self) -> &Gate {
        &self.gate
    }

    fn try_fast_path(&self, request: &Bytes) -> Option<Bytes> {
        self.answer_now(&PeerIdentity::Node(Node::info(self).id.0), request, Duration::ZERO)
    }

    fn answer(self: Arc<Self>, request: Bytes) -> BoxFuture<'static, Bytes> {
        Box::pin(async move { self.handle_frame(&PeerIdentity::Node(Node::info(&self).id.0), request).await })
    }

    fn wait_for_time(&self, limit: Duration) -> BoxFuture<'_, Result<i64, ErrorBody>> {
        Box::pin(Node::wait_for_time(self, limit))
    }

    fn data_health(self: Arc<Self>) -> BoxFuture<'static, Vec<MetricFamily>> {
        Box::pin(self.gather_data_health())
    }

    fn map_version(&self) -> MapVersion {
        Node::map_version(self)
    }

    fn note_read_delay(&self, waited: Duration) {
        Node::background(self).note_read(RealClock.boot(), waited);
    }

    fn read_source(&self, caller: &Caller) -> ReadSource {
        let from = PeerIdentity::Node(Node::info(self).id.0);
        self.gate
            .read_source(&from, &stoa_protocol::Wire::to_bytes(caller), Node::map_version(self), || Node::state(self))
    }

    fn count_shed_read(&self) {
        self.metrics.refused(ErrorCode::Overloaded);
    }

    fn zone_aliases(&self) -> Option<&ZoneAliases> {
        self.zone_aliases.get()
    }

    fn not_ready_reason(&self) -> Option<String> {
        Node::unready_reason(self)
    }

    fn metrics(&self) -> BoxFuture<'_, Vec<MetricFamily>> {
        Box::pin(async {
            let (sources, histories, federation) =
                futures_util::future::join3(self.gather_sources(), self.gather_histories(), self.gather_federation())
                    .await;
            [sources, histories, federation].concat()
        })
    }

    fn local_metrics(&self) -> Vec<MetricFamily> {
        self.gather()
    }

    fn spans(&self) -> Option<&SpanSink> {
        self.spans.get()
    }
}

/// Calls this node in-process, and other nodes over connections that replication does not share.
#[derive(Clone)]
pub(super) struct ProxyTransport {
    host: Arc<dyn Host>,
    node_runtime: Handle,
    others: RealTransport,
    /// Whether it leads to another cluster, whose node IDs have nothing to do with this node's.
    is_foreign: bool,
}

impl ProxyTransport {
    fn is_this_node(&self, to: Peer) -> bool {
        !self.is_foreign && to.node.is_none_or(|node| node == self.host.info().id.0)
    }

    async fn call_this_node(&self, to: Peer, request: Bytes, limit: Duration) -> Result<Bytes, TransportError> {
        if let Some(answer) = self.host.try_fast_path(&request) {
            return Ok(answer);
        }
        // The task continues if the caller disconnects, because it may be partway through a side effect.
        let answer = tokio::time::timeout(limit, self.node_runtime.spawn(self.host.clone().answer(request))).await;
        let answer = answer.map_err(|_| TransportError::TimedOut { addr: to.addr, limit })?;
        answer.map_err(|error| TransportError::Broken { addr: to.addr, reason: error.to_string() })
    }
}

/// Charges a response to the request that it is for.
async fn admitted(response: Bytes) -> Result<Bytes, TransportError> {
    RequestContext::admit_response(response.len()).await;
    Ok(response)
}

impl Transport for ProxyTransport {
    async fn call(&self, to: Peer, channel: Channel, request: Bytes, limit: Duration) -> Result<Bytes, TransportError> {
        let response = match self.is_this_node(to) {
            true => self.call_this_node(to, request, limit).await?,
            false => Box::pin(self.others.call(to, channel, request, limit)).await?,
        };
        admitted(response).await
    }

    async fn call_bulk(&self, to: Peer, request: Bytes, limit: Duration) -> Result<Bytes, TransportError> {
        let response = match self.is_this_node(to) {
            true => self.call_this_node(to, request, limit).await?,
            false => self.others.call_bulk(to, request, limit).await?,
        };
        admitted(response).await
    }

    async fn call_unordered(&self, to: Peer, request: Bytes, limit: Duration) -> Result<Bytes, TransportError> {
        let response = match self.is_this_node(to) {
            true => self.call_this_node(to, request, limit).await?,
            false => Box::pin(self.others.call_unordered(to, request, limit)).await?,
        };
        admitted(response).await
    }

    fn is_connected(&self, to: Peer, channel: Channel) -> bool {
        self.is_this_node(to) || self.others.is_connected(to, channel)
    }

    /// Other clusters let only the home cluster's nodes act for a principal.
    fn reaches_other_clusters(&self) -> bool {
        self.host.state().catalog.federation().is_some_and(|federation| federation.is_home())
    }

    fn for_cluster(&self, id: u128, authorities: &[Vec<u8>]) -> Result<Self, String> {
        Ok(Self { others: self.others.for_cluster(id, authorities)?, is_foreign: true, ..self.clone() })
    }
}

pub(super) struct NodeHandle {
    transport: ProxyTransport,
    /// Has a node's permissions, so it must never leave this file.
    client: OnceCell<Client<ProxyTransport>>,
    /// One fork of the client per thread, for reading views.
    readers: Sharded<Client<ProxyTransport>>,
    /// The transport that serves the native protocol.
    pub native: RealTransport,
}

impl NodeHandle {
    pub fn new(
        host: Arc<dyn Host>,
        native: RealTransport,
        node_runtime: Handle,
        mut credentials: watch::Receiver<Credentials>,
        loops: &Loops,
    ) -> anyhow::Result<Self> {
        let others = RealTransport::client_only(credentials.borrow_and_update().clone(), QuicOptions::default())?;
        let renewed = others.clone();
        loops.spawn("renew the port's certificate", async move {
            while credentials.changed().await.is_ok() {
                renewed.renew(credentials.borrow_and_update().clone());
            }
        });
        Ok(Self {
            transport: ProxyTransport { host, node_runtime, others, is_foreign: false },
            client: OnceCell::new(),
            readers: Sharded::default(),
            native,
        })
    }

    pub fn host(&self) -> &dyn Host {
        &*self.transport.host
    }

    pub fn state(&self) -> Arc<ClusterMetadata> {
        self.host().state()
    }

    /// The metrics that are not [local](Host::local_metrics). Data health calls other nodes, so it runs on the node's own
    /// threads.
    pub async fn metrics(&self) -> Vec<MetricFamily> {
        let health = tokio::time::timeout(
            HEALTH_LIMIT,
            self.transport.node_runtime.spawn(self.transport.host.clone().data_health()),
        );
        let (mut all, health) = futures_util::future::join(self.host().metrics(), health).await;
        all.extend(health.into_iter().flatten().flatten());
        all
    }

    /// Waits briefly until this node's copy of the metadata satisfies `condition`.
    pub async fn wait_until(&self, condition: impl Fn(&ClusterMetadata) -> bool) {
        let _behind = tokio::time::timeout(CATCH_UP_LIMIT, self.host().subscribe().wait_for(|state| condition(state)))
            .await
            .is_err();
    }

    /// Waits briefly for a metadata version, so that a caller sees its own change on this node.
    pub async fn catch_up(&self, version: MapVersion) {
        self.wait_until(|state| state.map.version >= version).await;
    }

    /// Whether the node's runtime runs a new task within `limit`.
    pub async fn is_responsive(&self, limit: Duration) -> bool {
        matches!(tokio::time::timeout(limit, self.transport.node_runtime.spawn(async {})).await, Ok(Ok(())))
    }

    /// A client with the permissions of `caller` and this node's cluster map.
    pub async fn client(&self, caller: Caller) -> Result<Client<ProxyTransport>, Problem> {
        assert!(!caller.principal.is_empty(), "who names nobody has the rights of a node");
        let (me, state) = (self.host().info(), self.state());
        if state.map.sets.is_empty() {
            return Err(Problem::new(ErrorCode::NotFormed, "the cluster has not been formed yet"));
        }
        let connect = || {
            Client::with(
                self.transport.clone(),
                vec![me.addr],
                &me.zone,
                Caller::default(),
                Arc::new(RealClock),
                Arc::new(OsEntropy),
            )
        };
        let client =
            self.client.get_or_try_init(connect).await.map_err(|error| Problem::new(ErrorCode::NotReady, error))?;
        if client.map().version < state.map.version {
            client.take_map(state.map.clone());
        }
        Ok(client.on_behalf(caller))
    }

    /// As [`client`](Self::client), which must have succeeded, but with this thread's own routing state.
    pub fn reader(&self, caller: Caller) -> Client<ProxyTransport> {
        assert!(!caller.principal.is_empty(), "who names nobody has the rights of a node");
        let reader = self.readers.local_or(|| self.client.get().expect("the caller has a client").fork());
        let state = self.state();
        if reader.map().version < state.map.version {
            reader.take_map(state.map.clone());
        }
        reader.on_behalf(caller)
    }
}
