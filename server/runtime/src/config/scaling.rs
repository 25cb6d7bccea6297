//! The sections whose defaults depend on the size of the node or cluster, as they are written. Unlike their public
//! forms, these tell an omitted key from one that is set to its fixed default.

use serde::Deserialize;
use stoa_node::{KEYS_PER_CORE_PER_S, Scaling};
use stoa_protocol::versions::PACKING_VERSION;

use super::{BootstrapConfig, CapacityConfig, ConfigFile, PartitionsConfig, SET_PARTITIONS_MAX, ScheduleEntry};

/// For a cluster that is created below version 20, and so will not split as it gains nodes.
const PARTITIONS_BEFORE_PACKING: usize = 64;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct BootstrapFile {
    partitions: Option<usize>,
    /// Null is an error, so that an empty variable is noticed.
    nodes: usize,
}

impl BootstrapFile {
    pub fn resolve(self, version_max: Option<u32>) -> BootstrapConfig {
        let default = BootstrapConfig::for_nodes(self.nodes);
        let older = version_max.is_some_and(|version| version < PACKING_VERSION).then_some(PARTITIONS_BEFORE_PACKING);
        BootstrapConfig { partitions: self.partitions.or(older).unwrap_or(default.partitions), ..default }
    }
}

#[derive(Clone, Copy, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PartitionsFile {
    split: Option<bool>,
    merge: Option<bool>,
    split_mib: Option<u64>,
    min: Option<u64>,
}

impl PartitionsFile {
    pub fn splits(self) -> bool {
        self.split.unwrap_or(true)
    }

    /// Files that are older than the switches enable merges with sizes, or with an empty section.
    fn merges(self) -> bool {
        self.merge.unwrap_or(self.split.is_none() || self.split_mib.is_some() || self.min.is_some())
    }

    fn check(self) -> Result<(), String> {
        if !self.splits() && (self.merges() || self.split_mib.is_some()) {
            return Err("partitions.merge, split_mib and min need partitions.split: true".into());
        }
        Ok(())
    }

    pub fn resolve(self) -> Option<PartitionsConfig> {
        let PartitionsConfig { split_mib, min } = PartitionsConfig::default();
        // No pool has more partitions than this, so none are merged.
        let min = if self.merges() { self.min.unwrap_or(min) } else { SET_PARTITIONS_MAX as u64 };
        // `merge: false` alone changes nothing, also in a cluster that does not split by default.
        let is_enabled = self.split.unwrap_or(self.merges() || self.split_mib.is_some());
        is_enabled.then_some(PartitionsConfig { split_mib: self.split_mib.unwrap_or(split_mib), min })
    }
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct CapacityFile {
    min_nodes: Option<u32>,
    max_nodes: Option<u32>,
    read_p99_ms: Option<u64>,
    keys_per_s: Option<u64>,
    keys_per_core_per_s: Option<u64>,
    cpu_percent: Option<u64>,
    memory_percent: Option<u64>,
    shrink_after_s: Option<u64>,
    schedule: Vec<ScheduleEntry>,
}

impl CapacityFile {
    pub fn resolve(self) -> CapacityConfig {
        let default = CapacityConfig::default();
        CapacityConfig {
            min_nodes: self.min_nodes.unwrap_or(default.min_nodes),
            max_nodes: self.max_nodes.unwrap_or(default.max_nodes),
            read_p99_ms: self.read_p99_ms.unwrap_or(default.read_p99_ms),
            keys_per_s: self.keys_per_s.unwrap_or(default.keys_per_s),
            cpu_percent: self.cpu_percent.unwrap_or(default.cpu_percent),
            memory_percent: self.memory_percent.unwrap_or(default.memory_percent),
            shrink_after_s: self.shrink_after_s.unwrap_or(default.shrink_after_s),
            schedule: self.schedule,
        }
    }
}

impl ConfigFile {
    pub(super) fn scaling(&self) -> Result<Scaling, String> {
        let (mut scaling, partitions) = (Scaling::default(), self.partitions.unwrap_or_default());
        partitions.check()?;
        scaling.default_split_size = partitions.split_mib.is_none();
        scaling.default_minimum = partitions.min.is_none();
        scaling.keys_per_core_per_s = match (self.capacity.keys_per_s, self.capacity.keys_per_core_per_s) {
            (None, per_core) => per_core.or(Some(KEYS_PER_CORE_PER_S)),
            (Some(_), None) => None,
            _ => return Err("set either capacity.keys_per_s or capacity.keys_per_core_per_s, not both".into()),
        };
        Ok(scaling)
    }
}
