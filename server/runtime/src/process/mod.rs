//! The process runtime: starts a node with real sockets, certificates, disk and clocks, and runs the background tasks
//! that need the operating system or a cluster client. `stoa node` runs one node per process, and `stoa dev` three.
//! Nothing here runs in the simulator.
//!
//! Start at [`RealNode::start`].
//!
//! - [`data_dir`], [`data_loss`]: lock the data directory, and report its loss.
//! - [`certificates`], [`issuer`]: reload the node's certificates and the keys that verify tokens.
//! - [`dns`], [`udp`]: resolve host names, and detect peers that respond only on TCP.
//! - [`erasures`], [`external_record`], [`federation`], [`drift`]: work that the metadata leader does as a client.
//! - [`memory`], [`load`], [`coverage`]: sample memory usage, traffic and CPU use, and reads of missing rows.
//! - [`heap`], [`resident_code`]: the allocator, and locked code pages.
//! - [`telemetry`], [`collector`]: the traffic history and trace export.

mod certificates;
mod collector;
mod coverage;
mod data_dir;
mod data_loss;
mod dns;
mod drift;
mod erasures;
mod external_record;
mod federation;
mod heap;
mod issuer;
mod load;
mod memory;
mod resident_code;
mod telemetry;
mod udp;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use stoa_env::{Bounds, BoxedTransport, Clock, OsEntropy, QuicOptions, QuicTransport, RealDisk, RealTransport};
use stoa_node::audit::AuditOptions;
use stoa_node::{Fit, Node, NodeOptions, RepartitionOptions, World};
use stoa_protocol::versions::SUPPORTED_VERSIONS;
use stoa_raft::wal::WalOptions;

use crate::config::{AddedConfig, Config};
use crate::http::HttpServer;
use crate::loops::Loops;
use certificates::Certificates;
pub use data_dir::{DataDir, DataDirError};
pub use heap::{Heap, begin_in_small_pages};
pub use resident_code::keep_code_in_memory;

/// Wraps a node's network transport for outgoing calls.
pub type WrapTransport<'a> = Box<dyn FnOnce(&Config, RealTransport) -> anyhow::Result<BoxedTransport> + 'a>;

/// How long a graceful shutdown may take before it is abandoned. That is safe, because all acknowledged data is
/// durable.
const SHUTDOWN_LIMIT: Duration = Duration::from_secs(2);

/// How long a stopping node spends on leadership transfers. They take a few round trips per hundred groups.
const LEADERSHIP_TRANSFER_LIMIT: Duration = Duration::from_secs(3);
/// How long it then waits for open requests. It leads no group by then, so none waits for a commit.
const REQUESTS_LIMIT: Duration = Duration::from_millis(500);

/// How long a node must be stable before it takes back its share of leaders, so that a flapping node leads nothing.
const LEAD_AFTER: Duration = Duration::from_secs(10);
/// The size of one group's log at which a snapshot is taken. Replaying it takes about a second.
const SNAPSHOT_LOG_BYTES: u64 = 32 << 20;

/// The logical size limit of a partition. Near this size, the smallest rows would exhaust the 2^32 row numbers.
const PARTITION_BYTES_MAX: u64 = 64 << 30;

/// Inbound connections that clients cannot take: four from each node of the largest cluster.
const PEER_CONNECTIONS: usize = 4_096;

/// A node that runs in this process.
pub struct RealNode {
    pub(crate) node: Arc<Node<RealDisk>>,
    transport: QuicTransport,
    http_server: Option<HttpServer>,
    loops: Loops,
    // This field is last, so that the lock is released after everything that uses the directory has been dropped.
    _data_dir: DataDir,
}

impl RealNode {
    /// Starts a node. Its outgoing calls go through the transport that `wrap` returns.
    ///
    /// # Errors
    /// Any startup failure, with a message for the operator.
    pub(crate) async fn start(
        config: &Config,
        added: &AddedConfig,
        clock: Arc<dyn Clock>,
        wrap: WrapTransport<'_>,
    ) -> anyhow::Result<Self> {
        if let Some(warning) = config.raft.timing_warning() {
            tracing::warn!(target: "stoa::machine", "{warning}");
        }
        // This raises the limit on open files, so it precedes recovery.
        stoa_env::transport::Descriptors::of_process();
        // The read threads and the HTTP threads.
        stoa_node::reserve_readers(2 * tokio::runtime::Handle::current().metrics().num_workers());
        let certificates = Certificates::of(config)?;
        let loops = Loops::default();
        let http_server = config
            .http
            .as_ref()
            .map(|http| HttpServer::open(config, http, added.connections.http_max, certificates.watch(), &loops))
            .transpose()?;
        let bounds = Bounds::default();
        let buffered_bytes_max = memory::transport_bytes_max(config.memory.max_mib);
        let transport_options = QuicOptions {
            client_request_bytes_max: buffered_bytes_max,
            client_answer_bytes_max: buffered_bytes_max,
            bounds: bounds.clone(),
            inbound_clients_max: added.connections.native_max,
            inbound_connections_max: added.connections.native_max + PEER_CONNECTIONS,
            ..QuicOptions::default()
        };
        let transport =
            QuicTransport::bind(config.listen, certificates.credentials(), transport_options).context("listen")?;
        let data_dir = DataDir::lock(&config.data_dir)?;
        let disk = RealDisk::with_bounds(&config.data_dir, bounds.clone())
            .with_context(|| format!("opening the data directory {}", config.data_dir.display()))?
            .watching(data_loss::is_needed);
        let spans =
            config.traces.as_ref().map(|traces| telemetry::export(traces, config)).transpose().context("traces")?;
        let outgoing = wrap(config, transport.clone())?;
        let world = World { disk: disk.clone(), transport: outgoing, clock, entropy: Arc::new(OsEntropy), bounds };
        let node = Node::start(options(config).await?, world).await?;
        node.set_credentials(certificates.watch());
        node.set_shared_settings(config.shared_settings(added));
        node.background().start_threads().context("starting background threads")?;
        let mut scaling = stoa_node::Scaling::default();
        scaling.default_split_size = config.partitions.is_none();
        node.set_scaling(scaling);
        node.start_placement(config.placement_options());
        data_dir.write_pid();
        if let Some(mut oidc) = config.oidc.clone() {
            oidc.extra_audiences.extend(config.http.as_ref().and_then(|http| http.login.as_ref()?.client_id.clone()));
            loops.spawn("refresh issuer keys", issuer::watch(&node, oidc, &config.data_dir));
        }
        if let Some(spans) = spans {
            node.spans.get_or_init(|| spans);
        }
        node.zone_aliases.get_or_init(|| added.zone_aliases.clone());
        if !added.is_isolated {
            let recording = external_record::Context {
                node: Arc::downgrade(&node),
                record: node.use_external_record(added.external_record.destination.clone()),
                config: added.external_record.clone(),
                credentials: certificates.watch(),
            };
            loops.spawn("keep the external record", external_record::watch(recording));
            loops.spawn("finish erasures", erasures::watch(Arc::downgrade(&node), certificates.watch()));
            loops
                .spawn("federation", federation::watch(Arc::downgrade(&node), transport.clone(), certificates.watch()));
        }
        transport.serve_with(node.clone(), config.client_certificates);
        http_server.iter().try_for_each(|http_server| http_server.serve(node.clone(), transport.clone(), &loops))?;
        loops.spawn("watch missing rows", coverage::watch(Arc::downgrade(&node), config.data_dir.clone()));
        loops.spawn("watch the data directory", data_loss::watch(Arc::downgrade(&node), disk));
        loops.spawn("sample load", load::watch(Arc::downgrade(&node), config.data_dir.clone(), config.threads));
        loops.spawn("rotate metric intervals", telemetry::rotate_intervals(Arc::downgrade(&node)));
        loops.spawn("monitor drift", drift::watch(Arc::downgrade(&node), certificates.watch()));
        loops.spawn("detect blocked UDP", udp::watch(Arc::downgrade(&node), config.cluster, certificates.watch()));
        loops.spawn("renew certificates", certificates.renew(Arc::downgrade(&node), transport.clone()));
        loops.spawn("watch memory", memory::watch(Arc::downgrade(&node), config.memory.max_mib));
        loops.spawn("resolve member names", dns::watch(Arc::downgrade(&node), config.clone()));
        if config.advertise.socket().is_none() {
            node.set_resolved_addr(node.info().addr);
            loops.spawn("resolve the advertised name", dns::watch_own(Arc::downgrade(&node), config.clone()));
        }
        Ok(Self { node, transport, http_server, loops, _data_dir: data_dir })
    }

    /// Applies the settings that [`Config`] does not have. Call it right after the start.
    pub(crate) fn configure(&self, added: &AddedConfig) {
        self.node.set_scaling(added.scaling);
        self.node.set_purge_period(Duration::from_secs(added.erasure.purge_within_s));
        let background = added.background;
        self.node.background().configure(background.cpu_percent, background.disk_mib_per_s.map(|mib| mib << 20));
    }

    /// The URL of the HTTP server, if there is one.
    pub fn url(&self) -> Option<String> {
        self.http_server.as_ref().map(HttpServer::url)
    }

    /// Waits for a fatal error and returns its description.
    pub async fn wait_fatal(&self) -> String {
        tokio::select! {
            biased;
            why = self.node.wait_fatal() => why,
            why = self.loops.wait_for_panic() => why,
        }
    }

    /// Prepares for shutdown: drains the HTTP server, transfers leadership where another node can take it soon, and
    /// finishes open requests.
    pub async fn drain(&self) {
        self.node.note_stopping();
        if let Some(http_server) = &self.http_server {
            http_server.drain().await;
        }
        self.node.transfer_all_leadership(LEADERSHIP_TRANSFER_LIMIT).await;
        self.node.finish_requests(REQUESTS_LIMIT).await;
    }

    /// Shuts the node down gracefully, waiting at most [`SHUTDOWN_LIMIT`].
    pub async fn stop(self) {
        drop(self.http_server);
        if tokio::time::timeout(SHUTDOWN_LIMIT, self.node.shutdown()).await.is_err() {
            tracing::warn!(target: "stoa::machine", "the node did not shut down gracefully within {SHUTDOWN_LIMIT:?}");
        }
        self.transport.close().await;
    }
}

async fn options(config: &Config) -> anyhow::Result<NodeOptions> {
    Ok(NodeOptions {
        cluster: config.cluster,
        node: config.node,
        zone: config.zone.clone(),
        pool: config.pool.clone(),
        advertise: dns::resolve_own(config).await?,
        root: dns::resolve_members(config).await,
        partitions: config.bootstrap.partitions as u32,
        nodes_expected: config.bootstrap.nodes as u32,
        versions: (SUPPORTED_VERSIONS.0, config.version_max),
        timing: config.raft.timing(),
        wal: WalOptions {
            segment_bytes: config.log.segment_mib << 20,
            max_live_bytes: config.log.live_mib_max << 20,
            ..WalOptions::default()
        },
        snapshot_log_bytes: SNAPSHOT_LOG_BYTES,
        replay_log_bytes: config.log.replay_mib_max << 20,
        hold_max: Duration::from_millis(config.log.hold_ms_max),
        partition_bytes_max: PARTITION_BYTES_MAX,
        audit: AuditOptions {
            keep: Duration::from_secs(config.audit.days * 86_400),
            bytes_max: config.audit.max_mib << 20,
        },
        lead_after: Some(LEAD_AFTER),
        repartition: RepartitionOptions {
            fit: config.partitions.map(|of| Fit { bytes_max: of.split_mib << 20, partitions_min: of.min as usize }),
            ..RepartitionOptions::default()
        },
        rebuild_after: (config.rebuild_after_s > 0).then(|| Duration::from_secs(config.rebuild_after_s)),
    })
}
