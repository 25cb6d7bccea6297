//! The HTTP server. It is a cluster client that acts for its callers, so it has no permissions, quotas or audit log of
//! its own: nodes authorize its requests like any others. It has its own threads, so it never delays replication.
//!
//! Start at [`HttpServer`], then follow a request through `listen.rs`, `middleware.rs`, `admission/` and `api/`.
//!
//! | File | Purpose |
//! |---|---|
//! | `listen.rs`, `connections.rs` | Sockets and TLS; connection limits and timeouts |
//! | `middleware.rs` | Cross-site checks, deadlines, tracing and response headers |
//! | `admission/`, `context.rs` | The permission and cost of every route; the state and charges of one request |
//! | `shedding.rs` | Rejects reads under overload |
//! | `auth.rs`, `sessions.rs`, `login.rs` | Authentication; session cookies; single sign-on |
//! | `oidc_client.rs`, `session_token.rs` | Requests to the issuer; token renewal |
//! | `node_handle.rs` | Access to this node, and the cluster client |
//! | `body.rs`, `extract.rs` | Request bodies; parameters and headers |
//! | `response.rs`, `problem.rs` | Compression and memory of responses; error responses |
//! | `api/`, `openapi.rs` | The REST API under `/v1`; its OpenAPI document |
//! | `rondb/` | The API under `/0.1.0`, for Hopsworks clients |
//! | `health.rs`, `metrics_filter.rs` | Probes and metrics; which metrics a caller sees |
//! | `console.rs` | The web console's files |

mod admission;
mod api;
mod auth;
mod body;
mod connections;
mod console;
mod context;
mod deprecation;
mod extract;
mod health;
mod listen;
mod login;
mod metrics_filter;
mod middleware;
mod node_handle;
mod oidc_client;
mod openapi;
mod problem;
mod response;
mod rondb;
mod session_token;
mod sessions;
mod shedding;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use anyhow::Context;
use stoa_env::transport::Descriptors;
use stoa_env::{Credentials, RealDisk, RealTransport, Transport};
use stoa_node::Node;
use stoa_protocol::ErrorCode;
use tokio::runtime::Runtime;
use tokio::sync::{Semaphore, watch};

use crate::config::{Config, HttpConfig};
use crate::loops::Loops;
use node_handle::NodeHandle;
use problem::Problem;

/// How long shutdown waits for requests in progress.
const FINISH_LIMIT: Duration = Duration::from_secs(2);

/// A running HTTP server. Dropping it closes the port.
pub struct HttpServer {
    state: Arc<ServerState>,
    addr: SocketAddr,
    runtime: Option<Runtime>,
}

/// The state that all requests share.
struct ServerState {
    config: Config,
    http: HttpConfig,
    credentials: watch::Receiver<Credentials>,
    /// Set once the node has started.
    node: OnceLock<NodeHandle>,
    is_draining: AtomicBool,
    connections: connections::Connections,
    identities: auth::IdentityCache,
    sessions: sessions::Sessions,
    logins: Arc<Semaphore>,
    /// Separate from `logins`, which anyone can start.
    renewals: Arc<Semaphore>,
    erasures: admission::Slots,
    metrics: health::HttpMetrics,
}

impl HttpServer {
    /// Opens the port. Call this before starting the node, which can be slow, so that probes get a response meanwhile.
    pub fn open(
        config: &Config,
        http: &HttpConfig,
        connections_max: usize,
        credentials: watch::Receiver<Credentials>,
        loops: &Loops,
    ) -> anyhow::Result<Self> {
        let state = Arc::new(ServerState {
            config: config.clone(),
            http: http.clone(),
            credentials,
            node: OnceLock::new(),
            is_draining: AtomicBool::new(false),
            connections: connections::Connections::new(connections_max, Descriptors::of_process()),
            identities: Default::default(),
            sessions: Default::default(),
            logins: Arc::new(Semaphore::new(login::ISSUER_REQUESTS_MAX)),
            renewals: Arc::new(Semaphore::new(login::ISSUER_REQUESTS_MAX)),
            erasures: admission::Slots::new(api::ERASURES_PER_TENANT_MAX),
            metrics: Default::default(),
        });
        let threads = tokio::runtime::Handle::current().metrics().num_workers();
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(threads)
            .thread_name("http")
            .on_thread_start(|| stoa_env::priority::Priority::Reads.apply())
            .on_thread_unpark(shedding::note_wakeup)
            .enable_all()
            .build()?;
        let handle = runtime.handle().clone();
        let mut server = Self { state: state.clone(), addr: http.listen, runtime: Some(runtime) };
        let _runtime_guard = handle.enter();
        let listener =
            listen::bind(http.listen).with_context(|| format!("http.listen: cannot listen on {}", http.listen))?;
        server.addr = listener.local_addr()?;
        loops.spawn("listen for HTTP", listen::listen(listener, state));
        tracing::info!(target: "stoa::http", "the HTTP port is open at {}", server.url());
        Ok(server)
    }

    /// The server's base URL.
    pub fn url(&self) -> String {
        format!("{}://{}", if self.state.http.has_tls() { "https" } else { "http" }, self.addr)
    }

    /// Starts serving requests for `node`. Must be called on the node's runtime.
    pub fn serve<T: Transport>(
        &self,
        node: Arc<Node<RealDisk, T>>,
        native: RealTransport,
        loops: &Loops,
    ) -> anyhow::Result<()> {
        let node_runtime = tokio::runtime::Handle::current();
        let _runtime_guard = self.runtime.as_ref().map(Runtime::enter);
        let node = NodeHandle::new(node, native, node_runtime, self.state.credentials.clone(), loops)?;
        assert!(self.state.node.set(node).is_ok(), "a port has one node");
        Ok(())
    }

    /// Reports that the node is not ready, keeps serving until load balancers have noticed, and then finishes the
    /// requests in progress.
    pub async fn drain(&self) {
        self.state.is_draining.store(true, Ordering::Relaxed);
        tokio::time::sleep(Duration::from_secs(self.state.http.drain_s.into())).await;
        let _cut_off = tokio::time::timeout(FINISH_LIMIT, self.state.connections.finish()).await;
    }
}

impl Drop for HttpServer {
    fn drop(&mut self) {
        self.runtime.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

impl ServerState {
    fn node(&self) -> Result<&NodeHandle, Problem> {
        self.node.get().ok_or_else(|| Problem::new(ErrorCode::NotReady, "the node is starting"))
    }

    fn is_draining(&self) -> bool {
        self.is_draining.load(Ordering::Relaxed)
    }
}

fn lock<V>(mutex: &Mutex<V>) -> MutexGuard<'_, V> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Hashes a secret for use as a map key, so that lookup timing reveals nothing about it.
fn digest(secret: &str) -> [u8; 32] {
    ring::digest::digest(&ring::digest::SHA256, secret.as_bytes()).as_ref().try_into().expect("SHA-256 has 32 bytes")
}
