//! The configuration of one node: a YAML file that is read once at startup. Cluster-wide state, such as definitions,
//! placement and limits, is in the metadata group instead.
//!
//! [`Config::load`] checks the constraints between values before anything is opened, and each [`ConfigProblem`] names
//! both values. The Raft timing defaults come from [`RaftTiming`], and the timing must satisfy:
//!
//! ```text
//! heartbeat x 3 <= election_min                  one lost and one late heartbeat must not start an election
//! heartbeat > 2 x zone_delay + fsync             each heartbeat is answered before the next, so none pile up
//! heartbeat > 2 x zone_delay + 2 x fsync         the same if the follower syncs first (only a warning)
//! election_max >= election_min + 100 ms          timeouts must differ, or candidates keep splitting the vote
//! election_max >= election_min + 4 x zone_delay  the range covers two round trips between zones
//! drift <= 100,000 ppm                           more than 10% would use up the lease
//! ```
//!
//! The leader lease is `election_max`: a follower grants no vote for that long after it hears from its leader. Even at
//! the maximum clock drift, the lease outlasts the heartbeat round trip that renews it. This follows from the
//! constraints above, and is asserted.

mod added;
mod external_record;
mod http;
mod oidc;
mod placement;
mod scaling;
mod shared;
mod tls;
mod variables;
mod zone_aliases;

use std::fs::File;
use std::io::Read;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Deserialize;
use stoa_env::{Address, InvalidAddress};
use stoa_protocol::codec::{DecodeError, check_name};
use stoa_protocol::limits::SET_PARTITIONS_MAX;
use stoa_protocol::map::SHARED_POOL;
use stoa_protocol::versions::SUPPORTED_VERSIONS;
use stoa_protocol::zone::stored_name;
use stoa_protocol::{ClusterId, NodeId};
use stoa_raft::{RaftTiming, TimingError};

pub(crate) use added::AddedConfig;
pub(crate) use external_record::ExternalRecordConfig;
pub use http::{ClientAuthMethod, HttpConfig, LoginConfig, TracesConfig, WebUrl};
pub use oidc::{KeySource, OidcConfig};
pub use placement::{CapacityConfig, PlacementConfig, ScheduleEntry};

/// The size limit of a configuration file, about a hundred times the typical size.
const CONFIG_BYTES_MAX: usize = 256 << 10;

/// The number of initial members of the metadata group, each in a different zone.
const INITIAL_MEMBERS: usize = 3;

/// The minimum difference between the shortest and longest election timeout. It covers several round trips between
/// zones, so two candidates rarely start within the same one.
const ELECTION_SPREAD_MS_MIN: u64 = 100;

/// The upper limit of every Raft timing value. Ten minutes without a leader is already an outage, and the limit keeps
/// time arithmetic far from overflow.
const RAFT_MS_MAX: u64 = 600_000;

/// The largest clock drift that may be configured, in microseconds per second.
const DRIFT_PPM_MAX: u64 = 100_000;

/// The default delay before a failed replica is rebuilt. It gives an operator time to restore a missing file.
const REBUILD_AFTER_S: u64 = 60;

/// The configuration of one node. Paths are already resolved: they are absolute or relative to the working directory,
/// not to the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// The cluster's display name.
    pub cluster_name: String,
    /// The cluster ID, which every frame carries.
    pub cluster: ClusterId,
    /// The highest cluster version that this node advertises. Default: the highest that the binary supports. A lower
    /// value holds the cluster at that version, so that an upgrade can be rolled back.
    pub version_max: u32,
    /// This node's ID, starting at 1.
    pub node: NodeId,
    /// The zone that this node is in.
    pub zone: String,
    /// The node's pool. Default: the shared pool.
    pub pool: String,
    /// Where this node listens.
    pub listen: SocketAddr,
    /// The address at which others reach this node. Default: `listen`.
    pub advertise: Address,
    /// The directory for the write-ahead log, snapshots and node identity.
    pub data_dir: PathBuf,
    /// Where the certificates are.
    pub tls: TlsConfig,
    /// Whether native clients need a certificate.
    pub client_certificates: stoa_env::transport::ClientCertificates,
    /// The initial members of the metadata group: three nodes in three zones.
    pub root: Vec<RootMember>,
    /// How the default partition set is created.
    pub bootstrap: BootstrapConfig,
    /// Target partition sizes. If absent, see [`PlacementConfig::split_by_size`].
    pub partitions: Option<PartitionsConfig>,
    /// Automatic repair, drain and balancing.
    pub placement: PlacementConfig,
    /// Targets for capacity recommendations.
    pub capacity: CapacityConfig,
    /// Raft timing.
    pub raft: RaftConfig,
    /// Write-ahead log sizes and write flow control.
    pub log: LogConfig,
    /// The memory limit.
    pub memory: MemoryConfig,
    /// Audit log retention.
    pub audit: AuditConfig,
    /// The OpenID Connect issuer whose tokens are accepted. Default: none.
    pub oidc: Option<OidcConfig>,
    /// The HTTP server. Default: disabled.
    pub http: Option<HttpConfig>,
    /// Trace export. Default: disabled.
    pub traces: Option<TracesConfig>,
    /// Seconds after which a permanently failed replica is rebuilt automatically. 0 disables rebuilding.
    pub rebuild_after_s: u64,
    /// The number of runtime threads. Default: the number of cores.
    pub threads: Option<u16>,
}

/// Where the certificates are.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TlsConfig {
    /// A directory with the standard file names, for a cluster with its own CA.
    Dir {
        /// The directory.
        dir: PathBuf,
        /// Whether to create missing files, for a local cluster. Default: `false`.
        create: bool,
    },
    /// PEM files from an external CA.
    Files {
        /// The CA certificate.
        ca: PathBuf,
        /// This node's certificate.
        cert: PathBuf,
        /// This node's key.
        key: PathBuf,
    },
}

/// An initial member of the metadata group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RootMember {
    /// The node.
    pub node: NodeId,
    /// Its zone.
    pub zone: String,
    /// Its advertised address.
    pub addr: Address,
}

/// How the default partition set is created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct BootstrapConfig {
    /// The number of partitions, from 1 to [`SET_PARTITIONS_MAX`]. See [`Self::for_nodes`] for the default.
    pub partitions: usize,
    /// How many nodes must join before the partitions are placed: at least 3, or 0 to wait for `stoa init`. Default:
    /// 0, because nodes cannot tell a new cluster from one whose volumes are not mounted.
    pub nodes: usize,
}

impl Default for BootstrapConfig {
    fn default() -> Self {
        Self::for_nodes(0)
    }
}

impl BootstrapConfig {
    /// The default for a cluster that starts with this many nodes: 12 partitions, doubled until each node has three.
    pub fn for_nodes(nodes: usize) -> Self {
        Self { partitions: stoa_node::default_partitions(nodes.div_ceil(INITIAL_MEMBERS)), nodes }
    }
}

/// Raft timing. The module documentation lists the constraints, and [`RaftTiming`] provides the defaults.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RaftConfig {
    /// The leader's heartbeat interval.
    pub heartbeat_ms: u64,
    /// The shortest election timeout, counted from the end of the leader's lease.
    pub election_ms_min: u64,
    /// The longest election timeout, which is also the leader's lease.
    pub election_ms_max: u64,
    /// The maximum one-way network delay between zones.
    pub zone_delay_ms_max: u64,
    /// The longest expected sync of the write-ahead log.
    pub fsync_ms_max: u64,
    /// The maximum drift of a clock from true time, in microseconds per second.
    pub clock_drift_ppm_max: u64,
}

impl Default for RaftConfig {
    fn default() -> Self {
        let timing = RaftTiming::default();
        let ms = |time: Duration| u64::try_from(time.as_millis()).expect("defaults are far below this");
        Self {
            heartbeat_ms: ms(timing.heartbeat),
            election_ms_min: ms(timing.election_min),
            election_ms_max: ms(timing.election_max),
            zone_delay_ms_max: ms(timing.zone_delay_max),
            fsync_ms_max: ms(timing.fsync_max),
            clock_drift_ppm_max: timing.clock_drift_ppm.into(),
        }
    }
}

impl RaftConfig {
    /// Converts the values to the Raft layer's type.
    pub fn timing(&self) -> RaftTiming {
        RaftTiming {
            heartbeat: Duration::from_millis(self.heartbeat_ms),
            election_min: Duration::from_millis(self.election_ms_min),
            election_max: Duration::from_millis(self.election_ms_max),
            zone_delay_max: Duration::from_millis(self.zone_delay_ms_max),
            fsync_max: Duration::from_millis(self.fsync_ms_max),
            clock_drift_ppm: u32::try_from(self.clock_drift_ppm_max).unwrap_or(u32::MAX),
        }
    }

    /// Returns a warning if a follower that must first finish a slow sync could answer a heartbeat late. Such timing is
    /// still accepted, because the leader only misses some lease renewals.
    pub fn timing_warning(&self) -> Option<String> {
        let Self { heartbeat_ms, zone_delay_ms_max, fsync_ms_max, .. } = *self;
        let round_ms = 2 * zone_delay_ms_max + 2 * fsync_ms_max;
        (heartbeat_ms <= round_ms).then(|| {
            format!(
                "raft.heartbeat_ms is {heartbeat_ms}; a heartbeat that waits for a sync may take {round_ms} ms (2 x \
                 raft.zone_delay_ms_max {zone_delay_ms_max} + 2 x raft.fsync_ms_max {fsync_ms_max}): increase the \
                 heartbeat interval or lower these limits"
            )
        })
    }

    /// Checks the constraints in the module documentation.
    pub fn check(&self) -> Result<(), ConfigProblem> {
        let Self { heartbeat_ms, election_ms_min, election_ms_max, zone_delay_ms_max, fsync_ms_max, .. } = *self;
        check_range("raft.heartbeat_ms", heartbeat_ms, 1, RAFT_MS_MAX)?;
        check_range("raft.election_ms_min", election_ms_min, 1, RAFT_MS_MAX)?;
        check_range("raft.election_ms_max", election_ms_max, 1, RAFT_MS_MAX)?;
        check_range("raft.zone_delay_ms_max", zone_delay_ms_max, 0, RAFT_MS_MAX)?;
        check_range("raft.fsync_ms_max", fsync_ms_max, 0, RAFT_MS_MAX)?;
        check_range("raft.clock_drift_ppm_max", self.clock_drift_ppm_max, 0, DRIFT_PPM_MAX)?;
        if heartbeat_ms * 3 > election_ms_min {
            return Err(ConfigProblem::HeartbeatSlow { heartbeat_ms, election_ms_min });
        }
        let round_ms = 2 * zone_delay_ms_max + fsync_ms_max;
        if heartbeat_ms <= round_ms {
            return Err(ConfigProblem::HeartbeatFast { heartbeat_ms, zone_delay_ms_max, fsync_ms_max, round_ms });
        }
        let spread_ms = ELECTION_SPREAD_MS_MIN.max(4 * zone_delay_ms_max);
        if election_ms_max < election_ms_min + spread_ms {
            return Err(ConfigProblem::ElectionNarrow { election_ms_min, election_ms_max, spread_ms });
        }
        let timing = self.timing();
        timing.check()?;
        let renewal = timing.heartbeat + Duration::from_millis(round_ms);
        assert!(timing.lease_read_age_max() > renewal, "a lease ends before it can be renewed: {timing:?}");
        Ok(())
    }
}

/// Write-ahead log sizes and write flow control.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LogConfig {
    /// The size of one segment. Default: 64.
    pub segment_mib: u64,
    /// The total size of live segments above which snapshots are forced. Default: 1,024.
    pub live_mib_max: u64,
    /// The amount of log to replay at startup above which snapshots are taken. Default: 128. A lower value speeds up
    /// startup but costs more disk writes, because each snapshot rewrites the changed data.
    pub replay_mib_max: u64,
    /// How long a heavy writer's batch may be throttled for a lagging node. Default: 1,000. 0 disables throttling.
    pub hold_ms_max: u64,
}

impl Default for LogConfig {
    fn default() -> Self {
        Self { segment_mib: 64, live_mib_max: 1_024, replay_mib_max: 128, hold_ms_max: 1_000 }
    }
}

/// Target partition sizes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PartitionsConfig {
    /// The logical size above which a partition is split. Adjacent partitions merge if together they have less than a
    /// quarter of it.
    pub split_mib: u64,
    /// The number of partitions in a pool below which none are merged.
    pub min: u64,
}

impl Default for PartitionsConfig {
    fn default() -> Self {
        Self { split_mib: 512, min: 3 }
    }
}

/// Audit log retention on one node.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AuditConfig {
    /// How many days records are kept.
    pub days: u64,
    /// The size limit. Above it, the oldest records are deleted early.
    pub max_mib: u64,
}

impl Default for AuditConfig {
    fn default() -> Self {
        Self { days: 400, max_mib: 256 }
    }
}

/// The memory limit of the process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct MemoryConfig {
    /// The memory usage above which the node rejects new rows. Default: 80% of the machine's memory or of the cgroup
    /// limit.
    pub max_mib: Option<u64>,
}

/// Why a configuration cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("{path}: the configuration cannot be read: {source}")]
    Read {
        /// The file.
        path: PathBuf,
        /// The operating system's reason.
        source: std::io::Error,
    },
    /// The file has invalid YAML, an unknown or missing field, a value of the wrong type, or an unset variable.
    #[error("{path}: {message}")]
    Yaml {
        /// The file.
        path: PathBuf,
        /// What is wrong, and at which line.
        message: String,
    },
    /// A value is out of its range, or contradicts another one.
    #[error("{path}: {problem}")]
    Invalid {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        problem: ConfigProblem,
    },
}

/// A value that is out of its range, or contradicts another one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfigProblem {
    /// A name has invalid characters or length.
    #[error(transparent)]
    Name(#[from] DecodeError),
    /// Unauthenticated access is enabled on an address that other machines can reach.
    #[error(
        "http.guests allows unauthenticated access, but http.listen is {listen}, which is not a loopback address; \
         use API keys instead"
    )]
    Guests {
        /// The HTTP listen address.
        listen: SocketAddr,
    },
    /// `http.login` is set without `oidc`.
    #[error("http.login requires an OpenID Connect issuer; add `oidc`")]
    Login,
    /// The cluster ID is not 32 hexadecimal digits.
    #[error("cluster.id is {given:?}; expected 32 hexadecimal digits")]
    ClusterId {
        /// The text given.
        given: String,
    },
    /// A node ID is 0.
    #[error("{field} is 0; node IDs start at 1")]
    NodeZero {
        /// Which field.
        field: &'static str,
    },
    /// Others cannot reach the address.
    #[error(
        "{field} is {addr}, which other nodes cannot reach; set `advertise` to a reachable address and port of this \
         node"
    )]
    NotReachable {
        /// Which field.
        field: &'static str,
        /// The address.
        addr: Address,
    },
    /// The `tls` section mixes its two forms, or is incomplete.
    #[error("tls has {given}; set either `dir` (and `create`) or all of `ca`, `cert` and `key`")]
    Tls {
        /// The fields given.
        given: String,
    },
    /// The metadata group does not have exactly three initial members.
    #[error("root has {given} nodes; expected exactly {INITIAL_MEMBERS} initial members, in three zones")]
    RootCount {
        /// How many there are.
        given: usize,
    },
    /// Two initial members have the same ID, zone or address.
    #[error("node {first} and node {second} under root both have {what}; it must be unique")]
    RootShared {
        /// One member.
        first: NodeId,
        /// The other member.
        second: NodeId,
        /// What they share.
        what: String,
    },
    /// This node is described differently here and under `root`.
    #[error("this node {node} has {field} {here}, but {there} under root; they must match")]
    RootDisagrees {
        /// This node.
        node: NodeId,
        /// Which field.
        field: &'static str,
        /// Its value for this node.
        here: String,
        /// Its value under `root`.
        there: String,
    },
    /// An initial member is in a dedicated pool.
    #[error(
        "pool is {pool}, but this node is listed under root; the three initial members serve all projects, so use \
         other nodes for a dedicated pool"
    )]
    RootInPool {
        /// The pool.
        pool: String,
    },
    /// A number is out of its range.
    #[error("{field} is {given}; expected {low} to {high}")]
    Range {
        /// Which field.
        field: &'static str,
        /// The value given.
        given: u64,
        /// Smallest value.
        low: u64,
        /// Largest value.
        high: u64,
    },
    /// A lost heartbeat would start an election.
    #[error(
        "raft.heartbeat_ms is {heartbeat_ms} and raft.election_ms_min is {election_ms_min}; three heartbeats must fit \
         in the shortest election timeout"
    )]
    HeartbeatSlow {
        /// Time between heartbeats.
        heartbeat_ms: u64,
        /// Shortest election timeout.
        election_ms_min: u64,
    },
    /// Heartbeats would pile up.
    #[error(
        "raft.heartbeat_ms is {heartbeat_ms}, but a round trip takes up to {round_ms} ms (2 x raft.zone_delay_ms_max \
         {zone_delay_ms_max} + raft.fsync_ms_max {fsync_ms_max}); a heartbeat must be answered before the next one"
    )]
    HeartbeatFast {
        /// Time between heartbeats.
        heartbeat_ms: u64,
        /// Delay between zones, one way.
        zone_delay_ms_max: u64,
        /// Time of a sync.
        fsync_ms_max: u64,
        /// Time of a round.
        round_ms: u64,
    },
    /// Candidates would split their votes.
    #[error(
        "raft.election_ms_min is {election_ms_min} and raft.election_ms_max is {election_ms_max}; they must be at \
         least {spread_ms} ms apart (the larger of {ELECTION_SPREAD_MS_MIN} ms and 4 x raft.zone_delay_ms_max)"
    )]
    ElectionNarrow {
        /// Shortest election timeout.
        election_ms_min: u64,
        /// Longest election timeout.
        election_ms_max: u64,
        /// How far apart they must lie.
        spread_ms: u64,
    },
    /// The Raft layer rejects the timing.
    #[error("raft: {0}")]
    Timing(#[from] TimingError),
    /// The log could not free a segment before it is full.
    #[error(
        "log.segment_mib is {segment_mib} and log.live_mib_max is {live_mib_max}; the live log must hold at least two \
         segments"
    )]
    LogSmall {
        /// Size of a segment.
        segment_mib: u64,
        /// Size of the live log.
        live_mib_max: u64,
    },
}

impl Config {
    /// Reads a file, expands the environment variables in it, and checks it.
    pub fn load(path: impl AsRef<Path>) -> Result<Self, ConfigError> {
        Self::load_with_added(path.as_ref()).map(|(config, _)| config)
    }

    pub(crate) fn load_with_added(path: &Path) -> Result<(Self, AddedConfig), ConfigError> {
        let mut text = String::new();
        File::open(path)
            .and_then(|file| file.take(CONFIG_BYTES_MAX as u64 + 1).read_to_string(&mut text))
            .map_err(|source| ConfigError::Read { path: path.to_owned(), source })?;
        if text.len() > CONFIG_BYTES_MAX {
            let message = format!("the configuration is over the limit of {CONFIG_BYTES_MAX} bytes");
            return Err(ConfigError::Yaml { path: path.to_owned(), message });
        }
        let base = path.parent().unwrap_or(Path::new(""));
        Self::parse(&text, base, path)
    }

    fn parse(text: &str, base: &Path, path: &Path) -> Result<(Self, AddedConfig), ConfigError> {
        let malformed = |message| ConfigError::Yaml { path: path.to_owned(), message };
        let text = variables::expand(text, &|name| std::env::var(name)).map_err(malformed)?;
        let file: ConfigFile = serde_saphyr::from_str_with_options(&text, variables::yaml_options())
            .map_err(|error| malformed(error.to_string()))?;
        let invalid = |problem| ConfigError::Invalid { path: path.to_owned(), problem };
        let scaling = file.scaling().map_err(malformed)?;
        let added = AddedConfig {
            connections: file.connections,
            erasure: file.erasure,
            external_record: file.external_record.resolve(base).map_err(malformed)?,
            background: file.background,
            scaling,
            ..AddedConfig::from_env().map_err(malformed)?
        };
        let config = file.resolve(base).map_err(invalid)?;
        config.check().and_then(|()| added.check()).map_err(invalid)?;
        Ok((config, added))
    }

    /// Checks every relation between the values.
    pub fn check(&self) -> Result<(), ConfigProblem> {
        check_name("cluster.name", &self.cluster_name)?;
        let (low, high) = SUPPORTED_VERSIONS;
        check_range("cluster.version_max", self.version_max.into(), low.into(), high.into())?;
        check_name("zone", &self.zone)?;
        if self.node.0 == 0 {
            return Err(ConfigProblem::NodeZero { field: "node" });
        }
        check_reachable("advertise", &self.advertise)?;
        self.check_initial_members()?;
        check_name("pool", &self.pool)?;
        if self.pool != SHARED_POOL && self.is_root_member() {
            return Err(ConfigProblem::RootInPool { pool: self.pool.clone() });
        }
        check_range("bootstrap.partitions", self.bootstrap.partitions as u64, 1, SET_PARTITIONS_MAX as u64)?;
        // With 0, the nodes wait for `stoa init`.
        if self.bootstrap.nodes != 0 {
            check_range("bootstrap.nodes", self.bootstrap.nodes as u64, INITIAL_MEMBERS as u64, 100_000)?;
        }
        self.raft.check()?;
        self.check_placement()?;
        check_range("log.segment_mib", self.log.segment_mib, 1, 256)?;
        check_range("log.live_mib_max", self.log.live_mib_max, 1, 1 << 30)?;
        check_range("log.replay_mib_max", self.log.replay_mib_max, 1, 1 << 30)?;
        check_range("log.hold_ms_max", self.log.hold_ms_max, 0, 10_000)?;
        if self.log.live_mib_max < 2 * self.log.segment_mib {
            let LogConfig { segment_mib, live_mib_max, .. } = self.log;
            return Err(ConfigProblem::LogSmall { segment_mib, live_mib_max });
        }
        if let Some(max_mib) = self.memory.max_mib {
            check_range("memory.max_mib", max_mib, 64, 1 << 30)?;
        }
        if let Some(PartitionsConfig { split_mib, min }) = self.partitions {
            check_range("partitions.split_mib", split_mib, 1, 32 << 10)?;
            check_range("partitions.min", min, 1, SET_PARTITIONS_MAX as u64)?;
        }
        check_range("audit.days", self.audit.days, 1, 36_500)?;
        check_range("audit.max_mib", self.audit.max_mib, 16, 1 << 20)?;
        check_range("rebuild_after_s", self.rebuild_after_s, 0, 1 << 30)?;
        if let Some(threads) = self.threads {
            check_range("threads", threads.into(), 1, 1_024)?;
        }
        Ok(())
    }

    fn check_initial_members(&self) -> Result<(), ConfigProblem> {
        if self.root.len() != INITIAL_MEMBERS {
            return Err(ConfigProblem::RootCount { given: self.root.len() });
        }
        for (at, member) in self.root.iter().enumerate() {
            check_name("a zone under root", &member.zone)?;
            if member.node.0 == 0 {
                return Err(ConfigProblem::NodeZero { field: "a node under root" });
            }
            check_reachable("an address under root", &member.addr)?;
            for other in &self.root[..at] {
                let what = if member.node == other.node {
                    format!("the ID {}", member.node)
                } else if member.zone == other.zone {
                    format!("the zone {}", member.zone)
                } else if member.addr == other.addr {
                    format!("the address {}", member.addr)
                } else {
                    continue;
                };
                return Err(ConfigProblem::RootShared { first: other.node, second: member.node, what });
            }
        }
        let disagrees = |field, here: String, there: String| {
            Err(ConfigProblem::RootDisagrees { node: self.node, field, here, there })
        };
        match self.root.iter().find(|member| member.node == self.node || member.addr == self.advertise) {
            Some(same) if same.node != self.node => disagrees("node", self.node.to_string(), same.node.to_string()),
            Some(same) if same.zone != self.zone => disagrees("zone", self.zone.clone(), same.zone.clone()),
            // A host name may resolve to the other address, so a name is not compared with an IP address.
            Some(same)
                if same.addr != self.advertise && same.addr.socket().is_some() == self.advertise.socket().is_some() =>
            {
                disagrees("advertise", self.advertise.to_string(), same.addr.to_string())
            }
            _ => Ok(()),
        }
    }

    /// Whether this node is an initial member of the metadata group.
    pub fn is_root_member(&self) -> bool {
        self.root.iter().any(|member| member.node == self.node)
    }
}

fn check_range(field: &'static str, given: u64, low: u64, high: u64) -> Result<(), ConfigProblem> {
    if (low..=high).contains(&given) { Ok(()) } else { Err(ConfigProblem::Range { field, given, low, high }) }
}

fn check_reachable(field: &'static str, addr: &Address) -> Result<(), ConfigProblem> {
    let is_reachable = match addr {
        Address::Socket(addr) => !addr.ip().is_unspecified() && addr.port() != 0,
        Address::Named { port, .. } => *port != 0,
    };
    if is_reachable { Ok(()) } else { Err(ConfigProblem::NotReachable { field, addr: addr.clone() }) }
}

// The YAML form of the file. `resolve` converts it to a `Config`.

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ConfigFile {
    cluster: ClusterFile,
    node: u64,
    zone: String,
    pool: Option<String>,
    listen: Listen,
    advertise: Option<AdvertisedAddr>,
    data_dir: PathBuf,
    tls: tls::TlsFile,
    root: Vec<RootFile>,
    #[serde(default)]
    bootstrap: scaling::BootstrapFile,
    partitions: Option<scaling::PartitionsFile>,
    #[serde(default)]
    placement: PlacementConfig,
    #[serde(default)]
    capacity: scaling::CapacityFile,
    #[serde(default)]
    raft: RaftConfig,
    #[serde(default)]
    log: LogConfig,
    #[serde(default)]
    memory: MemoryConfig,
    #[serde(default)]
    audit: AuditConfig,
    #[serde(default)]
    connections: added::ConnectionsConfig,
    #[serde(default)]
    erasure: added::ErasureConfig,
    #[serde(default)]
    external_record: ExternalRecordConfig,
    #[serde(default)]
    background: added::BackgroundConfig,
    oidc: Option<OidcConfig>,
    http: Option<HttpConfig>,
    traces: Option<TracesConfig>,
    rebuild_after_s: Option<u64>,
    threads: Option<u16>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ClusterFile {
    name: String,
    id: String,
    version_max: Option<u32>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RootFile {
    node: u64,
    zone: String,
    addr: AdvertisedAddr,
}

/// An address at which others reach a node.
#[derive(Deserialize)]
#[serde(try_from = "String")]
struct AdvertisedAddr(Address);

impl TryFrom<String> for AdvertisedAddr {
    type Error = InvalidAddress;

    fn try_from(text: String) -> Result<Self, InvalidAddress> {
        text.parse().map(Self)
    }
}

/// A local socket address, with a parse error that shows the expected form.
#[derive(Deserialize, Clone, Copy)]
#[serde(try_from = "String")]
struct Listen(SocketAddr);

impl TryFrom<String> for Listen {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let wrong = |_| format!("invalid address {text:?}; expected IP:PORT, such as 10.0.0.1:7001");
        text.parse().map(Self).map_err(wrong)
    }
}

impl ConfigFile {
    fn resolve(self, base: &Path) -> Result<Config, ConfigProblem> {
        let cluster = ClusterId::parse(&self.cluster.id)
            .filter(|_| self.cluster.id.bytes().all(|b| b.is_ascii_hexdigit()))
            .ok_or(ConfigProblem::ClusterId { given: self.cluster.id })?;
        let member = |member: RootFile| RootMember {
            node: NodeId(member.node),
            zone: stored_name(&member.zone),
            addr: member.addr.0,
        };
        let split_by_size = self.placement.split_by_size && self.partitions.is_none_or(scaling::PartitionsFile::splits);
        Ok(Config {
            cluster_name: self.cluster.name,
            cluster,
            version_max: self.cluster.version_max.unwrap_or(SUPPORTED_VERSIONS.1),
            node: NodeId(self.node),
            zone: stored_name(&self.zone),
            pool: self.pool.unwrap_or_else(|| SHARED_POOL.to_owned()),
            listen: self.listen.0,
            advertise: self.advertise.map_or_else(|| self.listen.0.into(), |advertised| advertised.0),
            data_dir: base.join(self.data_dir),
            client_certificates: self.tls.client_certificates,
            tls: self.tls.resolve(base)?,
            root: self.root.into_iter().map(member).collect(),
            bootstrap: self.bootstrap.resolve(self.cluster.version_max),
            placement: PlacementConfig { split_by_size, ..self.placement },
            capacity: self.capacity.resolve(),
            raft: self.raft,
            log: self.log,
            memory: self.memory,
            audit: self.audit,
            http: self.http.map(|http| http.resolve(base, self.oidc.as_ref())).transpose()?,
            traces: self.traces.map(|traces| TracesConfig { ca: traces.ca.map(|ca| base.join(ca)), ..traces }),
            oidc: self.oidc.map(|oidc| oidc.resolve(base)),
            rebuild_after_s: self.rebuild_after_s.unwrap_or(REBUILD_AFTER_S),
            partitions: self.partitions.and_then(scaling::PartitionsFile::resolve),
            threads: self.threads,
        })
    }
}

#[cfg(test)]
mod tests;
