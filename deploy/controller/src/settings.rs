//! The settings that the chart renders. Unknown keys are ignored: during an upgrade, the previous controller reads the
//! next chart's settings.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::units::{Bytes, Seconds};

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Settings {
    /// The prefix of all object names.
    pub name: String,
    /// The Helm release.
    pub instance: String,
    /// The ID for a new cluster. Without it, one is generated.
    pub cluster_id: Option<String>,
    /// Stops everything except certificate renewal.
    pub paused: bool,
    pub seeds: Vec<String>,
    pub upgrade: Upgrade,
    pub tls: Tls,
    pub pools: BTreeMap<String, Pool>,
    /// Whether the service account may read persistent volumes and machines.
    pub inspect_volumes: bool,
    #[serde(default)]
    pub zone_separation: Separation,
}

/// What the pods of different zones must not share.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Separation {
    /// Also with an earlier chart, which has no value to turn the warning off.
    #[default]
    None,
    Machine,
    AvailabilityZone,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Upgrade {
    pub min_ready: Seconds,
    pub stalled_after: Seconds,
    pub finalize_after: Seconds,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Tls {
    /// Empty if the controller generates the CA.
    pub ca_secret: String,
    /// Whether nodes present their intermediate CAs. A cluster that trusts one of those, or their root, then takes these
    /// nodes for its own.
    #[serde(default)]
    pub serve_chain: bool,
    pub validity: Seconds,
    /// How long a changed Secret may take to reach every process.
    pub trust_delay: Seconds,
    /// The DNS domain of the pods.
    pub domain: String,
    pub hosts: Vec<String>,
    /// The Secret of each principal.
    pub clients: BTreeMap<String, String>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Pool {
    pub min_nodes: u32,
    pub max_nodes: u32,
    pub storage: Storage,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Storage {
    pub min_size: Bytes,
    pub max_size: Bytes,
    pub grow_at_percent: u8,
    pub grow_by_percent: u16,
    pub replace_after: Seconds,
}

impl Settings {
    pub fn object(&self, suffix: &str) -> String {
        format!("{}-{suffix}", self.name)
    }

    pub fn ca_secret(&self) -> String {
        if self.tls.ca_secret.is_empty() { self.object("ca") } else { self.tls.ca_secret.clone() }
    }
}
