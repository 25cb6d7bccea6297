//! A node on a real machine: with its port, its certificates, its data directory and the machine's clocks. `stoa node` runs one
//! a process, `stoa dev` three.
//!
//! - [`data_dir`]: one process at a time has a data directory.
//! - [`certificates`]: who this node is, and how it stays that when its certificates are renewed.
//! - [`issuer`]: the keys by which tokens are checked.
//! - [`erasures`]: finishes pending erasures.
//! - [`federation`]: other clusters, and the federation agent.
//! - [`drift`]: periodic comparisons with training sets.
//! - [`names`]: where this node and its neighbours are.
//! - [`udp`]: peers that answer on TCP only.
//! - [`memory`]: what the process has, and may have.
//! - [`load`]: its traffic and CPU use.
//! - [`code`]: the program's pages stay in memory.
//! - [`heap`]: the allocator, and the size of its pages.
//! - [`mapping`]: what both ask of the kernel.
//! - [`telemetry`]: the last hour, and spans; [`collector`]: their delivery.

mod certificates;
mod code;
mod collector;
mod coverage;
mod data_dir;
mod drift;
mod erasures;
mod federation;
mod heap;
mod issuer;
mod load;
mod mapping;
mod memory;
mod names;
mod telemetry;
mod udp;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use stoa_env::{
    Bounds, BoxedTransport, Clock, OsEntropy, QuicOptions, QuicTransport, RealDisk, RealTransport, TaskGroup,
};
use stoa_protocol::versions::SPOKEN_VERSIONS;
use stoa_raft::wal::WalOptions;

use crate::config::{AddedConfig, Config};
use crate::http::Port;
use crate::node::audit::AuditOptions;
use crate::node::{Fit, Node, NodeOptions, RepartitionOptions, World};
use certificates::Certificates;
pub use code::keep_code_in_memory;
pub use data_dir::{DataDir, DataDirError};
pub use heap::{Heap, begin_in_small_pages};

/// Turns the network transport of a node into the one that it sends through.
pub type WrapTransport<'a> = Box<dyn FnOnce(&Config, RealTransport) -> anyhow::Result<BoxedTransport> + 'a>;

/// How long an orderly end may take before the process ends anyhow; everything acknowledged is durable.
const SHUTDOWN_LIMIT: Duration = Duration::from_secs(2);

/// How long other nodes are given to take over what a node leads that is told to end: some round trips for each hundred groups.
const HAND_OVER_LIMIT: Duration = Duration::from_secs(3);
/// How long requests that are open then are waited for. It leads nothing, so none waits for a commit.
const REQUESTS_LIMIT: Duration = Duration::from_millis(500);

/// How long a node is steady before it leads its share again: one that comes and goes is to lead nothing.
const LEAD_AFTER: Duration = Duration::from_secs(10);
/// One group's log after which a snapshot is taken: replaying it takes about a second.
const SNAPSHOT_LOG_BYTES: u64 = 32 << 20;

/// Logical bytes of one partition: 2^32 row numbers would be exhausted near it by the smallest rows.
const PARTITION_BYTES_MAX: u64 = 64 << 30;

/// Inbound connections that clients cannot take: four from each node of the largest cluster.
const PEER_CONNECTIONS: usize = 4_096;

/// A node that runs in this process.
pub struct RealNode {
    pub(crate) node: Arc<Node<RealDisk>>,
    transport: QuicTransport,
    port: Option<Port>,
    _upkeep: TaskGroup,
    // The last field: the directory is given up when nothing uses it any more.
    _data_dir: DataDir,
}

impl RealNode {
    /// Starts a node; what it sends goes through what `over` makes of its transport.
    ///
    /// # Errors
    /// Whatever keeps the node from starting, in the operator's words.
    pub(crate) async fn start(
        config: &Config,
        added: &AddedConfig,
        clock: Arc<dyn Clock>,
        over: WrapTransport<'_>,
    ) -> anyhow::Result<Self> {
        if let Some(doubt) = config.raft.doubt() {
            tracing::warn!(target: "stoa::machine", "{doubt}");
        }
        // This raises the limit on open files, so it precedes recovery.
        stoa_env::transport::Descriptors::of_process();
        // The read threads and the HTTP threads.
        stoa_node::reserve_readers(2 * tokio::runtime::Handle::current().metrics().num_workers());
        let certificates = Certificates::of(config)?;
        let port = config
            .http
            .as_ref()
            .map(|http| Port::open(config, http, added.connections.http_max, certificates.watch()))
            .transpose()?;
        let bounds = Bounds::default();
        let transport_options = QuicOptions {
            bounds: bounds.clone(),
            inbound_clients_max: added.connections.native_max,
            inbound_connections_max: added.connections.native_max + PEER_CONNECTIONS,
            ..QuicOptions::default()
        };
        let transport =
            QuicTransport::bind(config.listen, certificates.credentials(), transport_options).context("listen")?;
        let data_dir = DataDir::take(&config.data_dir)?;
        let disk = RealDisk::counted(&config.data_dir, bounds.clone())
            .with_context(|| format!("opening the data directory {}", config.data_dir.display()))?;
        let spans =
            config.traces.as_ref().map(|traces| telemetry::export(traces, config)).transpose().context("traces")?;
        let sends = over(config, transport.clone())?;
        let world = World { disk, transport: sends, clock, entropy: Arc::new(OsEntropy), bounds };
        let node = Node::start(options(config).await?, world).await?;
        node.background().start_threads().context("starting background threads")?;
        let mut scaling = stoa_node::Scaling::default();
        scaling.default_split_size = config.partitions.is_none();
        node.set_scaling(scaling);
        node.start_placement(config.placement_options());
        data_dir.sign();
        let upkeep = TaskGroup::new();
        if let Some(mut oidc) = config.oidc.clone() {
            oidc.extra_audiences.extend(config.http.as_ref().and_then(|http| http.login.as_ref()?.client_id.clone()));
            upkeep.spawn("follow the issuer", issuer::watch(&node, oidc, &config.data_dir));
        }
        if let Some(spans) = spans {
            node.spans.get_or_init(|| spans);
        }
        node.zone_aliases.get_or_init(|| added.zone_aliases.clone());
        transport.serve_with(node.clone(), config.client_certificates);
        port.iter().try_for_each(|port| port.serve(node.clone(), transport.clone()))?;
        upkeep.spawn("watch missing rows", coverage::watch(Arc::downgrade(&node), config.data_dir.clone()));
        upkeep.spawn("sample load", load::watch(Arc::downgrade(&node), config.data_dir.clone(), config.threads));
        upkeep.spawn("keep the last hour", telemetry::turn(Arc::downgrade(&node)));
        upkeep.spawn("finish erasures", erasures::watch(Arc::downgrade(&node), certificates.watch()));
        upkeep.spawn("federation", federation::watch(Arc::downgrade(&node), transport.clone(), certificates.watch()));
        upkeep.spawn("monitor drift", drift::watch(Arc::downgrade(&node), certificates.watch()));
        upkeep.spawn("detect blocked UDP", udp::watch(Arc::downgrade(&node), config.cluster, certificates.watch()));
        upkeep.spawn("renew certificates", certificates.renew(transport.clone()));
        upkeep.spawn("watch memory", memory::watch(Arc::downgrade(&node), config.memory.max_mib));
        upkeep.spawn("look up names", names::watch(Arc::downgrade(&node), config.clone()));
        if config.advertise.socket().is_none() {
            node.set_resolved_addr(node.info().addr);
            upkeep.spawn("resolve the advertised name", names::watch_own(Arc::downgrade(&node), config.clone()));
        }
        Ok(Self { node, transport, port, _upkeep: upkeep, _data_dir: data_dir })
    }

    /// Applies the settings that [`Config`] does not have. Call it right after the start.
    pub(crate) fn configure(&self, added: &AddedConfig) {
        self.node.set_scaling(added.scaling);
        self.node.set_purge_period(Duration::from_secs(added.erasure.purge_within_s));
        let background = added.background;
        self.node.background().configure(background.cpu_percent, background.disk_mib_per_s.map(|mib| mib << 20));
    }

    /// Where its HTTP port is.
    pub fn url(&self) -> Option<String> {
        self.port.as_ref().map(Port::url)
    }

    /// Waits until the node cannot go on, and says why.
    pub async fn wait_fatal(&self) -> String {
        self.node.wait_fatal().await
    }

    /// Drains its HTTP port, and leaves what the node leads to others, if any of them can take it soon.
    pub async fn hand_over(&self) {
        self.node.note_stopping();
        if let Some(port) = &self.port {
            port.drain().await;
        }
        self.node.hand_over_all(HAND_OVER_LIMIT).await;
        self.node.finish_requests(REQUESTS_LIMIT).await;
    }

    /// Ends the node in order, or anyhow after [`SHUTDOWN_LIMIT`].
    pub async fn stop(self) {
        drop(self.port);
        if tokio::time::timeout(SHUTDOWN_LIMIT, self.node.shutdown()).await.is_err() {
            tracing::warn!(target: "stoa::machine", "the node did not shut down gracefully within {SHUTDOWN_LIMIT:?}");
        }
        self.transport.close().await;
    }
}

/// Works on a thread of its own: a device or a server may hang, and the runtime's threads carry the node.
pub(crate) async fn apart<V: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> V + Send + 'static,
) -> std::io::Result<V> {
    let (send, receive) = tokio::sync::oneshot::channel();
    std::thread::Builder::new().name(name.to_owned()).spawn(move || drop(send.send(work())))?;
    receive.await.map_err(std::io::Error::other)
}

async fn options(config: &Config) -> anyhow::Result<NodeOptions> {
    Ok(NodeOptions {
        cluster: config.cluster,
        node: config.node,
        zone: config.zone.clone(),
        pool: config.pool.clone(),
        advertise: names::own(config).await?,
        root: names::members(config).await,
        partitions: config.bootstrap.partitions as u32,
        nodes_expected: config.bootstrap.nodes as u32,
        versions: (SPOKEN_VERSIONS.0, config.version_max),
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
