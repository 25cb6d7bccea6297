//! Recommends the number of nodes for each pool and zone. A recommendation rises immediately and falls slowly.

use std::collections::BTreeMap;
use std::time::Duration;

use stoa_protocol::health::Load;
use stoa_protocol::placement::{CapacityReason, ZoneCapacity};

use crate::health::Survey;

/// The default read target. About a third of the measured peak, which leaves room for wider rows, fan-out and writes.
pub const KEYS_PER_CORE_PER_S: u64 = 1_000_000;
/// Below this rate a node's 99th percentile is decided by a handful of requests.
const LATENCY_READS_MIN: u64 = 50;
/// How long latency must exceed its target before it calls for more nodes.
const SLOW_FOR: Duration = Duration::from_secs(30);

/// Targets and bounds. Node counts are per pool and zone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CapacityPolicy {
    /// The lowest recommendation.
    pub min_nodes: u32,
    /// The highest recommendation.
    pub max_nodes: u32,
    /// The target for the 99th percentile of read latency.
    pub read_p99: Duration,
    /// Keys per second that one node should serve. Requests would be the wrong unit: a multi-get reaches every node
    /// of a zone, so more nodes do not lower the requests per node.
    pub keys_per_s: u64,
    /// The target CPU utilization with one zone down.
    pub cpu_percent: u64,
    /// The target memory utilization.
    pub memory_percent: u64,
    /// How long demand must stay low before the recommendation falls.
    pub shrink_after: Duration,
    /// Higher minimums for known peaks.
    pub schedule: Vec<ScheduledMinimum>,
}

impl Default for CapacityPolicy {
    fn default() -> Self {
        Self {
            min_nodes: 1,
            max_nodes: 100,
            read_p99: Duration::from_millis(5),
            keys_per_s: 2_000_000,
            cpu_percent: 70,
            memory_percent: 70,
            shrink_after: Duration::from_secs(1_800),
            schedule: Vec::new(),
        }
    }
}

/// A minimum that applies for a period.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScheduledMinimum {
    /// Shown as the reason.
    pub name: String,
    /// The pool to which it applies, or `None` for every pool.
    pub pool: Option<String>,
    /// When it applies, in microseconds since the Unix epoch.
    pub period_us: std::ops::Range<i64>,
    /// The minimum number of nodes per zone.
    pub min_nodes: u32,
}

/// The nodes of a pool in one zone.
#[derive(Default)]
struct Usage {
    active: u32,
    /// Whether an active node did not report.
    incomplete: bool,
    moving: bool,
    loads: Vec<Load>,
}

impl Usage {
    fn sum(&self, value: fn(&Load) -> u64) -> u64 {
        self.loads.iter().map(value).sum()
    }
}

type Pool<'a> = BTreeMap<&'a str, Usage>;

#[derive(Debug, Clone, Default)]
struct Trend {
    /// How long ago each node count was last needed.
    peaks: BTreeMap<u32, Duration>,
    active: u32,
    slow_for: Duration,
}

/// Remembers recent peaks. A new advisor holds the current size for [`CapacityPolicy::shrink_after`].
#[derive(Debug, Clone, Default)]
pub struct Advisor {
    /// Replaces [`CapacityPolicy::keys_per_s`] in pools whose nodes report their cores.
    pub keys_per_core_per_s: Option<u64>,
    trends: BTreeMap<(String, String), Trend>,
}

fn reason(signal: &str, nodes: impl Into<u64>, detail: String) -> CapacityReason {
    CapacityReason { signal: signal.into(), nodes: nodes.into().try_into().unwrap_or(u32::MAX), detail }
}

impl Advisor {
    /// Returns a recommendation for each pool and zone. `survey` was taken `elapsed` after the previous one, at wall
    /// clock time `now_us`.
    pub fn advise(
        &mut self,
        survey: &Survey<'_>,
        policy: &CapacityPolicy,
        elapsed: Duration,
        now_us: i64,
    ) -> Vec<ZoneCapacity> {
        let mut pools: BTreeMap<&str, Pool<'_>> = BTreeMap::new();
        for node in &survey.state.map.nodes {
            let usage = pools.entry(survey.state.pool_of(node.id)).or_default().entry(&node.zone).or_default();
            let (active, report) = (survey.placement.is_active(node.id), survey.report(node.id));
            usage.active += u32::from(active);
            usage.incomplete |= active && report.is_none();
            usage.moving |= survey.state.moves.iter().any(|moved| moved.to.node == node.id);
            // Only the process overhead is left on a drained node.
            let load = report.filter(|of| active || !of.replicas.is_empty()).map(|report| report.load);
            // The second copy of a split is gone before a new node could help.
            let lasting = |load: Load| load.memory_bytes.saturating_sub(survey.inactive_bytes(node.id));
            usage.loads.extend(load.map(|load| Load { memory_bytes: lasting(load), ..load }));
        }
        let (mut before, mut advice) = (std::mem::take(&mut self.trends), Vec::new());
        for (name, pool) in &pools {
            for (zone, usage) in pool {
                let key = ((*name).to_owned(), (*zone).to_owned());
                let mut trend = before.remove(&key).unwrap_or_default();
                let mut reasons = demand(pool, zone, policy, self.keys_per_core_per_s);
                reasons.extend(trend.latency(usage, policy, elapsed));
                if pool.values().any(|usage| usage.incomplete) {
                    reasons.push(reason("health", usage.active, "a node of the pool is not reporting".into()));
                }
                let needed = reasons.iter().map(|reason| reason.nodes).max().unwrap_or(0).min(policy.max_nodes);
                reasons.extend(minimums(policy, name, now_us));
                reasons.extend(trend.hold(usage, needed, policy, elapsed));
                reasons.sort_by_key(|reason| std::cmp::Reverse(reason.nodes));
                if reasons[0].nodes > policy.max_nodes {
                    reasons.insert(0, reason("maximum", policy.max_nodes, "limited by capacity.max_nodes".into()));
                }
                let (pool, zone) = key.clone();
                advice.push(ZoneCapacity { pool, zone, nodes: usage.active, wanted: reasons[0].nodes, reasons });
                self.trends.insert(key, trend);
            }
        }
        advice
    }
}

fn minimums<'a>(policy: &'a CapacityPolicy, pool: &'a str, now_us: i64) -> impl Iterator<Item = CapacityReason> {
    let applies = move |of: &&ScheduledMinimum| {
        of.period_us.contains(&now_us) && of.pool.as_ref().is_none_or(|name| name == pool)
    };
    let scheduled = policy.schedule.iter().filter(applies).map(|of| reason("schedule", of.min_nodes, of.name.clone()));
    scheduled.chain([reason("minimum", policy.min_nodes, "capacity.min_nodes".into())])
}

/// The load that a zone must carry while another is down. The clients of a failed zone spread evenly over the other
/// two.
fn with_zone_down(pool: &Pool<'_>, zone: &str, value: fn(&Load) -> u64) -> u64 {
    let own = pool[zone].sum(value);
    let others = pool.iter().filter(|(name, _)| **name != zone).map(|(_, usage)| usage.sum(value));
    let already_down = pool.values().any(|usage| usage.loads.is_empty());
    let extra = if already_down { 0 } else { others.clone().max().unwrap_or(0) / 2 };
    (own + extra).max((own + others.sum::<u64>()) / 2)
}

fn demand(pool: &Pool<'_>, zone: &str, policy: &CapacityPolicy, keys_per_core: Option<u64>) -> Vec<CapacityReason> {
    // Nodes get equal shares, so the smallest one sets the limit.
    let budget = |limit: fn(&Load) -> u64, percent: u64| {
        let smallest = pool.values().flat_map(|usage| &usage.loads).map(limit).filter(|limit| *limit > 0).min();
        smallest.map(|limit| (limit.saturating_mul(percent) / 100).max(1))
    };
    let mut reasons = Vec::new();
    if let Some(budget) = budget(|load| load.memory_limit_bytes, policy.memory_percent) {
        // Every zone holds all the data, even if some of its nodes are not reporting.
        let used = pool.values().map(|usage| usage.sum(|load| load.memory_bytes)).max().unwrap_or(0);
        let detail = format!("{} MiB in use; the target is {} MiB per node", used >> 20, budget >> 20);
        reasons.push(reason("memory", used.div_ceil(budget), detail));
    }
    if let Some(budget) = budget(|load| load.cpu_limit_millis, policy.cpu_percent) {
        let used = with_zone_down(pool, zone, |load| load.cpu_millis);
        let [cores, target] = [used, budget].map(|millis| millis as f64 / 1e3);
        let detail = format!("{cores:.2} cores with one zone down; the target is {target:.2} per node");
        reasons.push(reason("cpu", used.div_ceil(budget), detail));
    }
    let keys = with_zone_down(pool, zone, |load| load.keys_per_s);
    let per_core = keys_per_core.zip(budget(|load| load.cpu_limit_millis, 100));
    let target = per_core.map_or(policy.keys_per_s, |(keys, millis)| keys.saturating_mul(millis) / 1_000);
    let basis = per_core.map(|(keys, _)| format!(" ({keys} per core)")).unwrap_or_default();
    let detail = format!("{keys} keys/s with one zone down; the target is {target} per node{basis}");
    reasons.push(reason("request_rate", keys.div_ceil(target.max(1)), detail));
    reasons
}

impl Trend {
    /// More nodes only lower latency where the CPU is busy, and not until replicas have finished moving. High latency
    /// with another cause prevents shrinking.
    fn latency(&mut self, usage: &Usage, policy: &CapacityPolicy, elapsed: Duration) -> Option<CapacityReason> {
        let slow_for = std::mem::take(&mut self.slow_for);
        let worst =
            usage.loads.iter().filter(|of| of.reads_per_s >= LATENCY_READS_MIN).max_by_key(|of| of.read_p99_us)?;
        let p99 = Duration::from_micros(worst.read_p99_us);
        let slow = p99 > policy.read_p99;
        let busy = worst.cpu_millis * 200 >= worst.cpu_limit_millis * policy.cpu_percent;
        if slow && busy && !usage.moving && usage.active == self.active {
            self.slow_for = slow_for + elapsed;
        }
        let extra = if self.slow_for >= SLOW_FOR { usage.active.div_ceil(4) } else { 0 };
        let nodes = if slow { usage.active + extra } else { 0 };
        Some(reason("latency", nodes, format!("read p99 is {p99:.1?}; the target is {:.1?}", policy.read_p99)))
    }

    fn hold(
        &mut self,
        usage: &Usage,
        needed: u32,
        policy: &CapacityPolicy,
        elapsed: Duration,
    ) -> Option<CapacityReason> {
        self.peaks.values_mut().for_each(|age| *age += elapsed);
        self.peaks.insert(needed, Duration::ZERO);
        if usage.active > std::mem::replace(&mut self.active, usage.active) {
            self.peaks.insert(usage.active, Duration::ZERO);
        }
        self.peaks.retain(|_, age| *age < policy.shrink_after);
        let (nodes, age) = self.peaks.last_key_value().filter(|(nodes, _)| **nodes > needed)?;
        let left = (policy.shrink_after - *age).as_secs();
        Some(reason("recent_peak", *nodes, format!("held for another {left} s before shrinking")))
    }
}
