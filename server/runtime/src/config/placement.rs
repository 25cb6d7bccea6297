//! The `placement` and `capacity` sections.

use std::time::Duration;

use serde::Deserialize;
use stoa_node::{CapacityPolicy, PlacementOptions, PlannerPolicy, ScheduledMinimum};
use stoa_protocol::codec::check_name;
use stoa_protocol::limits::NODES_MAX;
use stoa_protocol::{FeatureType, Value};
use stoa_raft::metadata::moves::MOVES_PER_NODE_MAX;

use super::{Config, ConfigProblem, PartitionsConfig, check_range};

/// Automatic repair, drain and balancing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PlacementConfig {
    /// How long a node must be unreachable before its replicas are rebuilt elsewhere.
    pub lost_after_s: u64,
    /// How long a node must be up before balancing gives it replicas.
    pub settle_s: u64,
    /// Whether to balance.
    pub balance: bool,
    /// Replicas that one node receives at a time.
    pub moves_per_node: usize,
    /// This node's rate limit for replica transfers.
    pub transfer_mib_per_s: u64,
    /// Whether the partitions of a new cluster split by size without a `partitions` section.
    pub split_by_size: bool,
}

impl Default for PlacementConfig {
    fn default() -> Self {
        let policy = PlannerPolicy::default();
        Self {
            lost_after_s: policy.lost_after.as_secs(),
            settle_s: policy.settle.as_secs(),
            balance: policy.balance,
            moves_per_node: policy.moves_per_node,
            transfer_mib_per_s: policy.transfer_bytes_per_s >> 20,
            split_by_size: true,
        }
    }
}

/// Targets for `stoa capacity`. Node counts are per pool and zone.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct CapacityConfig {
    /// The lowest recommendation.
    pub min_nodes: u32,
    /// The highest recommendation.
    pub max_nodes: u32,
    /// The target for the 99th percentile of read latency.
    pub read_p99_ms: u64,
    /// Keys per second that one node should serve with one zone down.
    pub keys_per_s: u64,
    /// The target CPU utilization with one zone down.
    pub cpu_percent: u64,
    /// The target memory utilization.
    pub memory_percent: u64,
    /// How long demand must stay low before the recommendation falls.
    pub shrink_after_s: u64,
    /// Higher minimums for known peaks.
    pub schedule: Vec<ScheduleEntry>,
}

impl Default for CapacityConfig {
    fn default() -> Self {
        let policy = CapacityPolicy::default();
        Self {
            min_nodes: policy.min_nodes,
            max_nodes: policy.max_nodes,
            read_p99_ms: policy.read_p99.as_millis() as u64,
            keys_per_s: policy.keys_per_s,
            cpu_percent: policy.cpu_percent,
            memory_percent: policy.memory_percent,
            shrink_after_s: policy.shrink_after.as_secs(),
            schedule: Vec::new(),
        }
    }
}

/// An entry of `capacity.schedule`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "ScheduleFile")]
pub struct ScheduleEntry(pub ScheduledMinimum);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ScheduleFile {
    name: Option<String>,
    pool: Option<String>,
    from: String,
    until: String,
    min_nodes: u32,
}

impl TryFrom<ScheduleFile> for ScheduleEntry {
    type Error = String;

    fn try_from(ScheduleFile { name, pool, from, until, min_nodes }: ScheduleFile) -> Result<Self, String> {
        // A bare number could be a year, a date or a count of any unit.
        let parse_as = |ty, text: &str| stoa_files::parse_value(ty, text).ok().filter(|_| text.parse::<f64>().is_err());
        let parse = |text| match parse_as(FeatureType::Timestamp, text).or_else(|| parse_as(FeatureType::Date, text)) {
            Some(Value::Timestamp(us)) => Ok(us),
            Some(Value::Date(day)) => Ok(i64::from(day) * 86_400_000_000),
            _ => Err(format!("capacity.schedule: {text:?} is not a time such as 2027-11-26T06:00:00+01:00")),
        };
        let period_us = parse(&from)?..parse(&until)?;
        if period_us.is_empty() {
            return Err(format!("capacity.schedule: `until` ({until}) must be later than `from` ({from})"));
        }
        let name = format!("{} until {until}", name.as_deref().unwrap_or("scheduled minimum"));
        Ok(Self(ScheduledMinimum { name, pool, period_us, min_nodes }))
    }
}

impl Config {
    pub(super) fn check_placement(&self) -> Result<(), ConfigProblem> {
        let Self { placement, capacity, .. } = self;
        check_range("placement.lost_after_s", placement.lost_after_s, 1, 1 << 30)?;
        check_range("placement.settle_s", placement.settle_s, 0, 86_400)?;
        check_range("placement.moves_per_node", placement.moves_per_node as u64, 1, MOVES_PER_NODE_MAX as u64)?;
        check_range("placement.transfer_mib_per_s", placement.transfer_mib_per_s, 1, 1 << 20)?;
        let max_nodes = capacity.max_nodes.into();
        check_range("capacity.max_nodes", max_nodes, 1, NODES_MAX as u64 / 3)?;
        check_range("capacity.min_nodes", capacity.min_nodes.into(), 1, max_nodes)?;
        check_range("capacity.read_p99_ms", capacity.read_p99_ms, 1, 60_000)?;
        check_range("capacity.keys_per_s", capacity.keys_per_s, 1, 1 << 40)?;
        check_range("capacity.cpu_percent", capacity.cpu_percent, 1, 100)?;
        check_range("capacity.memory_percent", capacity.memory_percent, 1, 90)?;
        check_range("capacity.shrink_after_s", capacity.shrink_after_s, 0, 1 << 30)?;
        for ScheduleEntry(entry) in &capacity.schedule {
            check_range("min_nodes in capacity.schedule", entry.min_nodes.into(), 1, max_nodes)?;
            entry.pool.iter().try_for_each(|pool| check_name("a pool in capacity.schedule", pool))?;
        }
        Ok(())
    }

    pub(crate) fn placement_options(&self) -> PlacementOptions {
        let Self { placement, capacity, .. } = self;
        PlacementOptions {
            planner: PlannerPolicy {
                lost_after: Duration::from_secs(placement.lost_after_s),
                settle: Duration::from_secs(placement.settle_s),
                balance: placement.balance,
                moves_per_node: placement.moves_per_node,
                transfer_bytes_per_s: placement.transfer_mib_per_s << 20,
            },
            capacity: CapacityPolicy {
                min_nodes: capacity.min_nodes,
                max_nodes: capacity.max_nodes,
                read_p99: Duration::from_millis(capacity.read_p99_ms),
                keys_per_s: capacity.keys_per_s,
                cpu_percent: capacity.cpu_percent,
                memory_percent: capacity.memory_percent,
                shrink_after: Duration::from_secs(capacity.shrink_after_s),
                schedule: capacity.schedule.iter().map(|entry| entry.0.clone()).collect(),
            },
            default_split_bytes: placement.split_by_size.then(|| PartitionsConfig::default().split_mib << 20),
            rebuild_empty_disk: self.rebuild_after_s > 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn period(from: &str, until: &str) -> Result<std::ops::Range<i64>, String> {
        let entry = serde_saphyr::from_str::<ScheduleEntry>(&format!("from: {from}\nuntil: {until}\nmin_nodes: 2"));
        entry.map(|entry| entry.0.period_us).map_err(|error| error.to_string())
    }

    #[test]
    fn schedules_accept_common_spellings_of_a_time() {
        for from in ["1970-01-02", "1970-01-02T00:00:00Z", "1970-01-02T01:00:00+01:00"] {
            assert_eq!(period(from, "1970-01-03"), Ok(86_400_000_000..172_800_000_000), "{from}");
        }
    }

    #[test]
    fn an_empty_or_unreadable_period_is_refused() {
        assert!(period("2027-11-26", "2027-11-26").unwrap_err().contains("must be later"));
        for from in ["friday", "'20271126'"] {
            assert!(period(from, "2027-11-27").unwrap_err().contains("is not a time such as"), "{from}");
        }
    }
}
