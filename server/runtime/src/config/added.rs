//! Settings that are not in [`Config`](super::Config), because another field would break programs that construct it.

use serde::Deserialize;
use stoa_protocol::zone::ZoneAliases;

use super::{ConfigProblem, check_range};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct AddedConfig {
    pub connections: ConnectionsConfig,
    pub erasure: ErasureConfig,
    pub external_record: super::ExternalRecordConfig,
    pub background: BackgroundConfig,
    pub scaling: stoa_node::Scaling,
    pub zone_aliases: ZoneAliases,
    /// Whether the node leaves out the work that reaches destinations and other clusters. Only `stoa dev` sets it.
    pub is_isolated: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct ConnectionsConfig {
    /// Client connections on `listen`, over TCP and QUIC together.
    pub native_max: usize,
    /// Connections on `http.listen`.
    pub http_max: usize,
}

impl Default for ConnectionsConfig {
    /// Enough for 10,000 clients. A native client may have a second connection for large requests, and one to its seed.
    fn default() -> Self {
        Self { native_max: 32_768, http_max: 16_384 }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct ErasureConfig {
    /// The time from an erasure to the deadline of its purge.
    pub purge_within_s: u64,
}

impl Default for ErasureConfig {
    fn default() -> Self {
        Self { purge_within_s: stoa_node::PURGE_PERIOD.as_secs() }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct BackgroundConfig {
    /// The share of the node's cores for background work while it serves reads.
    pub cpu_percent: u64,
    /// The disk rate of background work. By default it follows from the cores, and does not limit an idle node.
    pub disk_mib_per_s: Option<u64>,
}

impl Default for BackgroundConfig {
    fn default() -> Self {
        Self { cpu_percent: stoa_env::background::CPU_PERCENT_DEFAULT, disk_mib_per_s: None }
    }
}

impl AddedConfig {
    /// The defaults, with the settings that come from environment variables.
    pub(crate) fn from_env() -> Result<Self, String> {
        Ok(Self { zone_aliases: super::zone_aliases::from_env()?, ..Self::default() })
    }

    pub(super) fn check(&self) -> Result<(), ConfigProblem> {
        check_range("background.cpu_percent", self.background.cpu_percent, 5, 100)?;
        if let Some(rate) = self.background.disk_mib_per_s {
            check_range("background.disk_mib_per_s", rate, 16, 1 << 20)?;
        }
        check_range("capacity.keys_per_core_per_s", self.scaling.keys_per_core_per_s.unwrap_or(1), 1, 1 << 30)?;
        check_range("connections.native_max", self.connections.native_max as u64, 16, 1 << 20)?;
        check_range("connections.http_max", self.connections.http_max as u64, 16, 1 << 20)?;
        check_range("erasure.purge_within_s", self.erasure.purge_within_s, 10, 1 << 30)
    }
}
