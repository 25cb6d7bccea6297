//! A node: its replicas, its copy of the root group's state, and the answers to every request. Generic over the outside
//! world, so that the simulator runs the same assembly as the real process.
//!
//! It has no sockets, files or configuration of its own. Start at [`Node::start`] and [`requests`].

mod added_requests;
mod auth;
mod backup;
mod changes;
mod data_health;
mod erasure;
mod federation;
mod generations;
mod health;
mod metadata;
mod node;
mod placement;
mod purge;
mod read;
mod recovery;
mod replicas;
pub mod requests;
mod startup;
mod telemetry;
mod time;
mod write;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::future::Future;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, RwLock, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use stoa_env::{
    BootTime, Bounded, Bounds, BoxedDisk, BoxedTransport, Channel, Clock, Disk, Entropy, Gauge, TaskGroup, planted,
};
use stoa_protocol::limits::{NODES_MAX, SET_PARTITIONS_MAX, WRITER_SESSIONS_MAX};
use stoa_protocol::map::NodeInfo;
use stoa_protocol::message::LogHeight;
use stoa_protocol::{ClusterId, ErrorBody, ErrorCode, LogIndex, MapVersion, NodeId, PartitionId};
use stoa_raft::root::RootState;
use stoa_raft::wal::{RecoveredGroup, Wal, WalIdentity, WalOptions};
use stoa_raft::{NodeBudget, NodeContext, PartitionView, Peers, RaftTiming, Replica, ReplicaEnvironment, Vouched};
use stoa_store::PartitionReader;
use tokio::sync::{Semaphore, watch};

use auth::audit::{Audit, AuditOptions};
use auth::gate::Gate;
use auth::rights::Rights;
pub use auth::{audit, gate};
use changes::followers;
pub use metadata::listing;
use metadata::questions::Searched;
use metadata::tell::Told;
use metadata::{follow, state_file, versions};
pub use node::{Hosted, Node};
pub use placement::controller::PlacementOptions;
pub use placement::repartition::{Fit, RepartitionOptions};
pub use placement::scaling::Scaling;
use placement::{leaders, moves, rebuild, repartition};
pub use purge::PURGE_PERIOD;
pub use read::at_once::too_many_reads;
use read::freshness;
use read::freshness::Freshness;
pub use read::reads;
use read::rounds::Rounds;
use read::serving::Serving;
use read::unwritten::Unwritten;
use replicas::failures::Failure;
pub use replicas::hosting;
use replicas::{cuts, lulls, pulses, sweeps, upkeep};
use requests::ClientRequests;
use startup::damage::Damage;
use startup::identity::{Identity, IdentityError};
use startup::strangers::Neighbours;
use startup::witness::Witness;
pub use startup::{bootstrap, identity};
use startup::{preflight, strangers, witness};
pub use stoa_cluster::capacity::{CapacityPolicy, KEYS_PER_CORE_PER_S, ScheduledMinimum};
pub use stoa_cluster::planner::Policy as PlannerPolicy;
pub use stoa_cluster::sizing::default_partitions;
pub use stoa_store::reserve_readers;
pub use telemetry::metrics;
use write::pace;
pub use write::room::ProcessMemory;
use write::room::Room;
pub use write::writes;

/// The highest cluster version that this program speaks.
pub const CLUSTER_VERSION: u32 = stoa_protocol::versions::SPOKEN_VERSIONS.1;

/// What a node is told at its start.
#[derive(Debug, Clone)]
pub struct NodeOptions {
    /// The cluster.
    pub cluster: ClusterId,
    /// This node's number.
    pub node: NodeId,
    /// Its zone.
    pub zone: String,
    /// Its pool.
    pub pool: String,
    /// Where others reach it.
    pub advertise: SocketAddr,
    /// The first members of the root group: three nodes in three zones.
    pub root: Vec<RootMember>,
    /// Partitions of the default set.
    pub partitions: u32,
    /// Nodes that must have joined before the default set is placed. With 0, this node never forms a cluster.
    pub nodes_expected: u32,
    /// The lowest and the highest cluster version that this node says it speaks: those of its program
    /// ([`stoa_protocol::versions::SPOKEN_VERSIONS`]), or fewer, to hold an upgrade back.
    pub versions: (u32, u32),
    /// Timing of replication.
    pub timing: RaftTiming,
    /// The log.
    pub wal: WalOptions,
    /// Bytes of one group's log after which a snapshot is taken.
    pub snapshot_log_bytes: u64,
    /// Bytes of all groups' logs together, that a start would have to apply, after which snapshots are taken.
    pub replay_log_bytes: u64,
    /// How long a batch of a heavy writer may wait for a node that lags.
    pub hold_max: Duration,
    /// Bytes of rows, as the rows count them, that one partition takes; writes beyond are refused, reads go on.
    pub partition_bytes_max: u64,
    /// How long a replica must have been out for good before it is built anew by itself; never, unless given.
    pub rebuild_after: Option<Duration>,
    /// How long it must have followed one leader, and been well, before it asks to lead its share; never, unless given.
    pub lead_after: Option<Duration>,
    /// How partitions split and merge.
    pub repartition: RepartitionOptions,
    /// How long it is known who did what.
    pub audit: AuditOptions,
}

/// A first member of the root group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RootMember {
    /// Its number.
    pub node: NodeId,
    /// Its zone.
    pub zone: String,
    /// Where it listens, as the configuration says; `None` if that is a name which nobody knows yet.
    pub addr: Option<SocketAddr>,
}

/// The outside world of a node.
pub struct World<D, T> {
    /// Its data directory.
    pub disk: D,
    /// The way to other processes.
    pub transport: T,
    /// Its clocks.
    pub clock: Arc<dyn Clock>,
    /// Its chance.
    pub entropy: Arc<dyn Entropy>,
    /// Where all that it bounds is counted, that of disk and transport among it.
    pub bounds: Bounds,
}

/// Why a node does not start, or stopped.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The data directory is of another node or cluster, or its identity is damaged.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The log cannot be opened.
    #[error("cannot open the write-ahead log: {0}")]
    Wal(#[from] stoa_raft::wal::WalError),
    /// Timing that contradicts itself.
    #[error("inconsistent replication timing settings: {0}")]
    Timing(#[from] stoa_raft::TimingError),
    /// A file of the data directory cannot be read or written.
    #[error("{doing}: {source}")]
    Io {
        /// What was being done.
        doing: String,
        /// What went wrong.
        source: std::io::Error,
    },
    /// The log is gone, and the identity is not.
    #[error(
        "node {node} cannot start: its write-ahead log is missing. Restore the current log, or empty the data \
         directory, start the node and run `stoa replica replace --node {node}`"
    )]
    LogGone {
        /// The node.
        node: NodeId,
    },
    /// The identity is gone, and the log is not.
    #[error(
        "the node cannot start: its data directory has a write-ahead log, but the identity file is missing. Restore \
         the file `identity`, or empty the data directory, start the node and run `stoa replica replace --node ID`"
    )]
    IdentityGone,
    /// At an earlier start the data directory was found to be an old image of itself.
    #[error(
        "{why} (detected at an earlier startup and recorded in the file old-image; remove that file only together \
         with the outdated data)"
    )]
    FoundOld {
        /// What was found.
        why: String,
    },
    /// The data directory is an old image of itself.
    #[error(
        "the data directory of node {node} is an outdated copy: its log ended at {found} when opened, but node {by} \
         has seen it reach {seen}. The node cannot rejoin because it has lost votes or writes that it acknowledged. \
         Restore the latest copy, or empty the data directory, start the node and run `stoa replica replace --node \
         {node}`"
    )]
    OldDisk {
        /// The node.
        node: NodeId,
        /// Who has seen more of it.
        by: NodeId,
        /// How far its log has reached.
        seen: LogHeight,
        /// How far it reaches.
        found: LogHeight,
    },
    /// The cluster is at a version that this node does not speak.
    #[error("{why}")]
    Version {
        /// Which, and what to do.
        why: String,
    },
    /// No other root node is of the same cluster as this one, as far as they answer.
    #[error(
        "no other reachable metadata group member belongs to the same cluster as this node: {each}; all nodes must \
         have certificates from the same CA (tls) and the same cluster ID (cluster.id)"
    )]
    Strangers {
        /// What each of them said.
        each: String,
    },
}

/// What a replica has to reach before it serves.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Barrier {
    /// An index that the leader has confirmed, once known.
    pub index: Option<LogIndex>,
    /// When such an index was reached for the first time, and the time of the partition was not known.
    pub timeless: Option<BootTime>,
}

/// One partition's replica on this node.
pub(crate) struct HostedReplica {
    /// The replica.
    pub replica: Arc<Replica>,
    /// The rows.
    pub view: PartitionView,
    /// What it has to reach before it serves.
    pub(crate) barrier: Mutex<Barrier>,
    /// When it last followed a leader, in boot time; when it started, if it has not.
    pub(crate) followed: AtomicU64,
    /// How old what it serves may be.
    pub(crate) freshness: Freshness,
    /// Whether it started as a target of a split or merge: to have caught up does not say then that it has its rows.
    pub(crate) was_coming: bool,
    /// The incarnation of its partition set when it started.
    pub(crate) incarnation: u32,
    /// Whether the last health check found it lagging or without a quorum.
    pub(crate) behind: AtomicBool,
    /// An estimate of the keys read since the last health check.
    pub(crate) keys_read: AtomicU64,
    /// Held for reading from a write's check against the erasure lists until it is done, so that an erasure can wait.
    pub(crate) filtered_writes: tokio::sync::RwLock<()>,
}

impl HostedReplica {
    pub(crate) fn new(replica: Arc<Replica>, view: PartitionView, now: BootTime, gauges: &NodeGauges) -> Self {
        Self {
            replica,
            view,
            barrier: Mutex::default(),
            followed: AtomicU64::new(now.0),
            freshness: Freshness::new(gauges.awaited.clone()),
            was_coming: false,
            incarnation: 0,
            behind: AtomicBool::new(false),
            keys_read: AtomicU64::new(0),
            filtered_writes: tokio::sync::RwLock::new(()),
        }
    }

    /// Whether it has all rows of those whose place it takes.
    #[inline]
    pub(crate) fn is_open(&self, reader: &PartitionReader) -> bool {
        !self.was_coming || reader.opened().is_some()
    }

    /// Refuses what needs all that was acknowledged: once it is retired, that may lie in other partitions.
    pub(crate) fn check_whole(&self) -> Result<(), ErrorBody> {
        let message = || {
            format!(
                "partition {} has been split or merged: its keys now belong to other partitions",
                self.replica.partition()
            )
        };
        self.view.reader().retired().map_or(Ok(()), |_| Err(ErrorBody::new(ErrorCode::Sealed, message())))
    }

    /// As [`Freshness::reached`]. Once it is retired, writes may go to other partitions: its log then says nothing of how old its rows are.
    #[inline]
    pub(crate) fn reached(&self, reader: &PartitionReader, applied: LogIndex) -> Option<BootTime> {
        let retired = reader.retired().filter(|_| !planted!(RetiredStaysFresh));
        self.freshness.reached(retired.map_or(applied, |retired| applied.min(LogIndex(retired.0 - 1))))
    }

    /// Whether it has applied what its leader has confirmed since it started.
    #[cfg(test)]
    pub(crate) fn has_reached_barrier(&self) -> bool {
        self.replica.is_caught_up() || self.barrier.lock().unwrap_or_else(|e| e.into_inner()).timeless.is_some()
    }

    /// For how long it has followed no leader; zero if it leads.
    pub(crate) fn alone_for(&self, now: BootTime) -> Duration {
        if self.replica.leads() { Duration::ZERO } else { now.since(BootTime(self.followed.load(Ordering::Relaxed))) }
    }
}

/// Counts what a node bounds in many places.
#[derive(Debug)]
pub(crate) struct NodeGauges {
    /// Indices that a replica has yet to apply to know its age.
    pub awaited: Gauge,
    /// Writer sessions that a partition remembers.
    pub sessions: Gauge,
    /// Watches of the root state that this node has at others.
    pub watches: Gauge,
    /// Replicas of partitions.
    replicas: Gauge,
    /// Nodes whose addresses are known.
    addresses: Gauge,
    /// Nodes that vouch for this one.
    vouched: Gauge,
}

impl NodeGauges {
    fn new(bounds: &Bounds) -> Self {
        Self {
            awaited: bounds.gauge("answers of a leader that a replica has yet to apply", freshness::AWAITED_MAX as u64),
            sessions: bounds.gauge("writer sessions of a partition", WRITER_SESSIONS_MAX as u64),
            watches: bounds.node_gauge("watches of the root state at other nodes", NODES_MAX as u64),
            replicas: bounds.node_gauge("replicas of partitions", SET_PARTITIONS_MAX as u64),
            addresses: bounds.node_gauge("addresses of other nodes", NODES_MAX as u64),
            vouched: bounds.node_gauge("nodes that vouch for this one", NODES_MAX as u64),
        }
    }
}

/// The state of a node.
#[doc(hidden)]
pub struct Services {
    pub(crate) options: NodeOptions,
    /// Holds the address at startup. Send [`Node::current_info`] to others.
    pub(crate) info: NodeInfo,
    /// The latest address of the advertised host name; `None` if the node advertises an IP address.
    resolved_addr: Mutex<Option<SocketAddr>>,
    pub(crate) env: ReplicaEnvironment,
    pub(crate) root: RwLock<Option<Arc<Replica>>>,
    pub(crate) state: watch::Sender<Arc<RootState>>,
    /// The map version of `state`, which reads load without its lock.
    state_version: AtomicU64,
    pub(crate) partitions: RwLock<BTreeMap<PartitionId, Arc<HostedReplica>>>,
    pub(crate) rounds: Rounds,
    serving: Serving,
    lulls: lulls::Lulls,
    /// Whether it is about to end, and wants to lead nothing. Held while it asks for something to lead.
    is_leaving: tokio::sync::Mutex<bool>,
    pub(crate) requests: ClientRequests,
    pub(crate) gauges: NodeGauges,
    pub(crate) recovered: Mutex<BTreeMap<u64, RecoveredGroup>>,
    pub(crate) failures: Mutex<BTreeMap<PartitionId, Failure>>,
    /// Why the cluster does not take this node with this data directory, if so.
    pub(crate) refused: Mutex<Option<String>>,
    /// Why no group may start that the log does not know, if so.
    lost: Option<String>,
    pub(crate) neighbours: Neighbours,
    pub(crate) witness: Witness,
    pub(crate) time: Mutex<time::sync::Time>,
    pub(crate) room: Room,
    pub(crate) meter: telemetry::project_memory::Meter,
    pub(crate) admission: write::memory_quota::Admission,
    pace: pace::Pace,
    purging: purge::Purging,
    /// The copy of the root state on disk.
    pub(crate) written_state: tokio::sync::Mutex<state_file::Written>,
    pub(crate) told: Told,
    fetch: follow::Fetch,
    data_health: data_health::Monitor,
    health: health::Health,
    scaling: Mutex<Scaling>,
    recovery: recovery::Recovery,
    timeline: recovery::timeline::NodeTimeline,
    bulk_audit: backup::BulkAudit,
    older_leases: backup::OlderLeases,
    holds: generations::Holds,
    compiled_checks: write::checks::CompiledChecks,
    check_failures: write::check_failures::CheckFailures,
    federated: federation::Federated,
    pub(crate) unwritten: Unwritten,
    pub(crate) searched: Searched,
    pub(crate) rights: Rights,
    followers: followers::Followers,
    /// Authentication, authorization and quotas.
    pub gate: Gate,
    /// Counters and histograms.
    pub metrics: metrics::Metrics,
    pub(crate) audit: Audit,
    pub(crate) fatal: watch::Sender<Option<String>>,
    tasks: TaskGroup,
}

impl Services {
    /// Opens the data directory, starts what it holds, and begins to find the others. The caller hands requests to
    /// [`Node::handle_frame`](requests) and watches [`Node::wait_fatal`].
    pub(crate) fn start(
        options: NodeOptions,
        world: World<BoxedDisk, BoxedTransport>,
    ) -> BoxFuture<'static, Result<Arc<Self>, NodeError>> {
        Self::open(options, world).boxed()
    }

    async fn open(options: NodeOptions, world: World<BoxedDisk, BoxedTransport>) -> Result<Arc<Self>, NodeError> {
        options.timing.check()?;
        let World { disk, transport, clock, entropy, bounds } = world;
        let mine =
            Identity { cluster: options.cluster, node: options.node, zone: options.zone.clone(), incarnation: 0 };
        // Read before the neighbours are asked: what can be seen here is named as what it is. Nothing is written yet.
        let (identity, existed) = Identity::load_or_create(&disk, mine, &*entropy).await?;
        let peers = Peers::new(transport, options.cluster);
        // Where the others were is known from the last time; the configuration may be older than that.
        let cached = state_file::load_state(&disk, options.cluster).await?;
        peers.epochs().enter(cached.map.version.epoch());
        cached.map.nodes.iter().for_each(|node| peers.learn(node.id, node.addr));
        for member in &options.root {
            member.addr.into_iter().for_each(|addr| peers.learn_configured(member.node, addr));
        }
        // The address of a removed node may belong to another cluster by now.
        let is_member = |member: &&RootMember| cached.map.nodes.is_empty() || cached.map.node(member.node).is_some();
        let members: Vec<RootMember> = options.root.iter().filter(is_member).cloned().collect();
        preflight::check(&peers, &members, options.node).await?;
        let wal_identity = WalIdentity { cluster: options.cluster.0, node: options.node.0 };
        let wal_dir = PathBuf::from("wal");
        if existed && !has_segments(&disk, &wal_dir).await? {
            return Err(NodeError::LogGone { node: options.node });
        }
        // Before the log is: each start raises it.
        Witness::check(&disk).await?;
        let (wal, recovered) =
            Wal::open(disk.clone(), wal_dir, wal_identity, options.wal.clone(), clock.clone()).await?;
        // The identity is written after the log exists: a crash in between leaves a log that the next start adopts.
        if !existed {
            if !recovered.groups.is_empty() || !recovered.suspect.is_empty() || recovered.unattributed.is_some() {
                return Err(NodeError::IdentityGone);
            }
            identity.write(&disk).await?;
        }
        let damage = Damage::find(&disk, &recovered).await?;
        let witness = Witness::load(&disk, &bounds).await?;
        let env = ReplicaEnvironment {
            disk,
            snapshot_dir: PathBuf::from("snapshots"),
            wal,
            peers,
            vouched: Vouched::default(),
            budget: NodeBudget::new(stoa_env::Background::new(clock.clone())),
            context: NodeContext { clock, entropy, bounds: bounds.clone() },
            timing: options.timing,
            couriers: stoa_raft::Couriers::default(),
            applying: stoa_raft::ApplyTurns::default(),
            // There is a turn when replicas have caught up.
            thawing: Arc::new(Semaphore::new(0)),
        };
        let info = NodeInfo {
            id: options.node,
            zone: options.zone.clone(),
            addr: options.advertise,
            incarnation: identity.incarnation,
        };
        let cached = Arc::new(cached);
        let told = Told::new(options.cluster);
        told.history().note(&cached);
        let cached_version = cached.map.version;
        let unwritten = Unwritten::new(options.versions.1, env.context.clock.clone());
        let followers = followers::Followers::new(&bounds, &cached, env.wal.stats().live_bytes);
        let gate = Gate::new(options.node, env.context.clock.clone());
        let node = Arc::new(Self {
            failures: Mutex::new({ damage.groups }.into_iter().map(|(id, why)| (id, Failure::of_log(why))).collect()),
            refused: Mutex::default(),
            lost: damage.unknown,
            timeline: recovery::timeline::NodeTimeline::new(&cached, &recovered.groups),
            recovered: Mutex::new(recovered.groups),
            options,
            info,
            resolved_addr: Mutex::default(),
            env,
            root: RwLock::new(None),
            state_version: AtomicU64::new(cached.map.version.0),
            state: watch::Sender::new(cached),
            partitions: RwLock::default(),
            rounds: Rounds::new(&bounds),
            serving: Serving::new(),
            lulls: lulls::Lulls::default(),
            is_leaving: tokio::sync::Mutex::default(),
            requests: ClientRequests::new(&bounds),
            gauges: NodeGauges::new(&bounds),
            neighbours: Neighbours::default(),
            witness,
            time: Mutex::default(),
            room: Room::default(),
            meter: Default::default(),
            admission: Default::default(),
            pace: pace::Pace::default(),
            purging: purge::Purging::default(),
            written_state: tokio::sync::Mutex::new(state_file::Written::of(cached_version)),
            told,
            fetch: follow::Fetch::default(),
            data_health: data_health::Monitor::default(),
            health: health::Health::default(),
            scaling: Mutex::default(),
            recovery: recovery::Recovery::default(),
            bulk_audit: backup::BulkAudit::default(),
            older_leases: backup::OlderLeases::default(),
            holds: generations::Holds::default(),
            compiled_checks: write::checks::CompiledChecks::default(),
            check_failures: write::check_failures::CheckFailures::default(),
            federated: federation::Federated::default(),
            unwritten,
            searched: Searched::default(),
            rights: Rights::default(),
            followers,
            gate,
            metrics: metrics::Metrics::default(),
            audit: Audit::default(),
            fatal: watch::Sender::new(None),
            tasks: TaskGroup::new(),
        });
        if let Some(why) = node.cannot_speak(&node.state()) {
            return Err(NodeError::Version { why });
        }
        let syncs = node.metrics.syncs.clone();
        node.env.wal.on_sync(move |took| syncs.observe(took.as_secs_f64()));
        node.note_heard();
        node.spawn_vital("tell witnesses", witness::tell(Arc::downgrade(&node)));
        node.spawn_vital("write down sightings", witness::write_down(Arc::downgrade(&node)));
        node.spawn_vital("watch the log", watch_log(Arc::downgrade(&node), node.env.wal.clone()));
        node.host_metadata_replica().boxed().await;
        node.spawn_vital("host the metadata replica", metadata::replica::host(Arc::downgrade(&node)));
        node.spawn_vital("check health", health::monitor::run(Arc::downgrade(&node)));
        node.spawn_vital("host partitions", hosting::host_partitions(Arc::downgrade(&node)));
        node.spawn_vital("teach schemas", upkeep::teach_schemas(Arc::downgrade(&node)));
        node.spawn_vital("catch up", upkeep::catch_up(Arc::downgrade(&node)));
        node.spawn_vital("keep fresh", freshness::keep_fresh(Arc::downgrade(&node)));
        node.spawn_vital("watch followers", pace::watch_followers(Arc::downgrade(&node)));
        node.spawn_vital("send pulses", pulses::send(Arc::downgrade(&node)));
        node.spawn_vital("place leaders", leaders::place(Arc::downgrade(&node)));
        node.spawn_vital("ask for clocks", time::sync::run(Arc::downgrade(&node)));
        node.spawn_vital("advance TTL grace periods", metadata::ttl_grace::advance(Arc::downgrade(&node)));
        node.spawn_vital("sweep", sweeps::sweep(Arc::downgrade(&node)));
        node.spawn_vital("cut logs", cuts::cut_logs(Arc::downgrade(&node)));
        node.spawn_vital("schedule purges", purge::schedule::run(Arc::downgrade(&node)));
        node.spawn_vital("purge files", purge::files::run(Arc::downgrade(&node)));
        node.spawn_vital("empty offline groups", metadata::offline::run(Arc::downgrade(&node)));
        node.spawn_vital("discard generations", generations::cleanup::run(Arc::downgrade(&node)));
        node.spawn_vital("tidy up", upkeep::tidy_up(Arc::downgrade(&node)));
        node.spawn_vital("look around", strangers::look_around(Arc::downgrade(&node)));
        node.spawn_vital("drive moves", moves::drive_moves(Arc::downgrade(&node)));
        node.spawn_vital("split and merge", repartition::drive(Arc::downgrade(&node)));
        if let Some(fit) = node.options.repartition.fit {
            node.spawn_vital("fit partitions", repartition::fit(Arc::downgrade(&node), fit));
        }
        if let Some(after) = node.options.rebuild_after {
            node.spawn_vital("build replicas anew", rebuild::rebuild(Arc::downgrade(&node), after));
        }
        node.spawn_vital("raise the version", versions::raise(Arc::downgrade(&node)));
        node.spawn_vital("confirm the timeline", recovery::timeline::run(Arc::downgrade(&node)));
        node.spawn_vital("join", bootstrap::join(Arc::downgrade(&node)));
        node.spawn_vital("write down who did what", audit::write(Arc::downgrade(&node)));
        node.spawn_vital("write the root state down", state_file::keep(Arc::downgrade(&node)));
        node.spawn_vital("follow the root state", follow::follow(Arc::downgrade(&node)));
        Ok(node)
    }

    /// The budget for background work.
    pub(crate) fn background(&self) -> &stoa_env::Background {
        &self.env.budget.background
    }

    /// Learns where a node is by what the configuration calls it.
    pub(crate) fn learn_named(&self, node: NodeId, addr: SocketAddr) {
        self.env.peers.learn_configured(node, addr);
    }

    /// Records what this node's advertised host name resolves to. The node registers again if the address has changed.
    pub(crate) fn set_resolved_addr(&self, addr: SocketAddr) {
        *self.resolved_addr.lock().unwrap_or_else(|e| e.into_inner()) = Some(addr);
    }

    pub(crate) fn resolved_addr(&self) -> Option<SocketAddr> {
        *self.resolved_addr.lock().unwrap_or_else(|e| e.into_inner())
    }

    /// This node's identity, with the address that it advertises now.
    pub(crate) fn current_info(&self) -> NodeInfo {
        NodeInfo { addr: self.resolved_addr().unwrap_or(self.info.addr), ..self.info.clone() }
    }

    /// This node's identity, with the address that it had at startup.
    pub(crate) fn info(&self) -> &NodeInfo {
        &self.info
    }

    /// The node's copy of the root group's state.
    pub(crate) fn state(&self) -> Arc<RootState> {
        self.state.borrow().clone()
    }

    /// Subscribes to changes of the cluster metadata.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Arc<RootState>> {
        self.state.subscribe()
    }

    /// What this node bounds, and the most of each that it has held since it started; of replicas, of what they remember, and
    /// of nodes that it knows, the most that was there when this was asked.
    pub(crate) fn bounds(&self) -> Vec<Bounded> {
        let all_hosted = self.all_hosted();
        self.gauges.replicas.note_len(all_hosted.len());
        for hosted in all_hosted {
            self.gauges.sessions.note_len(hosted.view.reader().sessions());
        }
        self.gauges.addresses.note_len(self.env.peers.known());
        self.gauges.vouched.note_len(self.env.vouched.count());
        let mut table = self.env.context.bounds.table();
        table.extend(self.env.wal.bounded());
        table
    }

    /// The version of the map that this node has.
    pub(crate) fn map_version(&self) -> MapVersion {
        MapVersion(self.state_version.load(Ordering::Acquire))
    }

    /// The root group's replica on this node, if it hosts one.
    pub(crate) fn root_replica(&self) -> Option<Arc<Replica>> {
        self.root.read().unwrap_or_else(|e| e.into_inner()).clone()
    }

    /// Whether this node gets the root state by its own replica of the root group: one that works, is a member, and knows a
    /// leader. One that was replaced while it was down has none.
    pub(crate) fn has_root(&self) -> bool {
        let works = |root: &Replica| root.trouble().is_none() && root.is_member();
        self.root_replica().is_some_and(|root| works(&root) && root.heard_leader().is_some())
    }

    /// This node's replica of a partition.
    pub(crate) fn hosted(&self, partition: PartitionId) -> Option<Arc<HostedReplica>> {
        self.partitions.read().unwrap_or_else(|e| e.into_inner()).get(&partition).cloned()
    }

    /// All replicas of partitions on this node.
    pub(crate) fn all_hosted(&self) -> Vec<Arc<HostedReplica>> {
        self.partitions.read().unwrap_or_else(|e| e.into_inner()).values().cloned().collect()
    }

    /// Those of them of which something holds, which must not ask the node for replicas.
    pub(crate) fn hosted_where(&self, holds: impl Fn(&HostedReplica) -> bool) -> Vec<Arc<HostedReplica>> {
        let all = self.partitions.read().unwrap_or_else(|e| e.into_inner());
        all.values().filter(|hosted| holds(hosted)).cloned().collect()
    }

    /// Those that lead, as far as they know.
    pub(crate) fn all_leading(&self) -> Vec<Arc<HostedReplica>> {
        self.hosted_where(|hosted| hosted.replica.leads())
    }

    /// Waits until the node cannot go on, and says why.
    pub(crate) async fn wait_fatal(&self) -> String {
        let mut watch = self.fatal.subscribe();
        loop {
            if let Some(why) = watch.borrow_and_update().clone() {
                return why;
            }
            if watch.changed().await.is_err() {
                return "the node has stopped".into();
            }
        }
    }

    /// Ends the node: replicas first, then the log.
    pub(crate) async fn shutdown(&self) {
        self.tasks.abort_all();
        for hosted in self.all_hosted() {
            hosted.replica.shutdown().await;
        }
        if let Some(root) = self.root_replica() {
            root.shutdown().await;
        }
        if let Err(error) = self.env.wal.close().await {
            tracing::warn!(%error, "the write-ahead log did not close cleanly");
        }
    }

    /// Spawns a task that the node cannot do without: if it panics, the node ends, and says so.
    pub(crate) fn spawn_vital<F>(self: &Arc<Self>, name: &'static str, future: F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let node = Arc::downgrade(self);
        self.tasks.spawn_vital(name, future, move |why| {
            if let Some(node) = node.upgrade() {
                node.fail(why);
            }
        });
    }

    /// Ends the node; the first reason counts.
    pub(crate) fn fail(&self, why: String) {
        self.fatal.send_if_modified(|fatal| {
            let first = fatal.is_none();
            if first {
                tracing::error!(why, "fatal error; the node cannot continue");
                *fatal = Some(why);
            }
            first
        });
    }
}

/// Ends the node when its log has ended: after that it could still lead, and would refuse every write for ever.
async fn watch_log(node: Weak<Services>, wal: Wal) {
    let error = wal.ended().await;
    if let Some(node) = node.upgrade() {
        node.fail(error.to_string());
    }
}

/// Whether the log's directory holds any part of a log; what else lies there promises nothing. A directory that cannot be
/// looked into is not one without a log.
async fn has_segments(disk: &BoxedDisk, wal_dir: &Path) -> Result<bool, NodeError> {
    let names = match disk.list(wal_dir).await {
        Ok(names) => names,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
        Err(source) => return Err(NodeError::Io { doing: format!("listing {}", wal_dir.display()), source }),
    };
    Ok(names.iter().any(|name| name.extension().is_some_and(|end| end == "wal")))
}

/// How long anything between nodes may take unless a caller's deadline is shorter.
pub(crate) const NODE_CALL_LIMIT: Duration = Duration::from_secs(2);

/// What another node may hold before it answers (watches, barriers, joins) goes by a channel on which no vote waits.
pub(crate) const HELD_CALLS: Channel = Channel::Client;

/// How often loops look again when nothing told them to.
pub(crate) const LOOP_PAUSE: Duration = Duration::from_millis(50);
