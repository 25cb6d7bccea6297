//! How many partitions a pool should have, and which should split or merge.
//!
//! A write of random keys costs one Raft entry per partition, so fewer is better. More are needed only to keep each
//! small enough to move, to give every node its share, and to apply writes on more cores.

use std::collections::BTreeMap;
use std::time::Duration;

use stoa_protocol::health::Load;
use stoa_protocol::limits::NODES_MAX;
use stoa_protocol::map::PartitionSet;
use stoa_protocol::repartition::RepartitionRequest;
use stoa_protocol::tagged::Tag;
use stoa_protocol::{NodeId, PartitionId};

use crate::ClusterMetadata;
use crate::health::Survey;
use crate::repartitions::nodes_of;

pub(crate) const LARGE_PARTITIONS: Tag<bool> = Tag::new(126);

/// The default number of partitions. It divides evenly among up to four nodes per zone.
pub const PARTITIONS_DEFAULT: usize = 12;
/// With this many partitions per node, every node is less than a third above its fair share.
const PARTITIONS_PER_NODE: usize = 3;

/// A partition of this size moves in 41 s at the default transfer rate.
const SPLIT_BYTES_MAX: u64 = 4 << 30;
/// The split size of the smallest nodes. Merges stay below it, so nodes of different sizes never undo each other's
/// work.
const SPLIT_BYTES_MIN: u64 = 128 << 20;
/// A partition takes at most this fraction of a node's memory, so that a node at its memory target has room for
/// another.
const MEMORY_SHARE: u64 = 16;
/// Partitions grow at the same rate and are all due at once. Their retained sources may take this fraction of memory.
const RETAINED_SHARE: u64 = 8;

/// A narrower hash range does not split by size: it holds a few large keys, which no split would separate.
const HASHES_MIN: u64 = 1 << 48;
/// A narrower hash range does not split by load, so one hot key adds at most four partitions to the default twelve.
const BUSY_HASHES_MIN: u64 = u64::MAX / 128;
/// The fraction of time spent applying writes above which a partition splits. The rest is needed to catch up.
const BUSY: f64 = 0.5;
/// The time constant of that average.
const LOAD_WINDOW: Duration = Duration::from_secs(120);

/// The default number of partitions for this many nodes per zone. It doubles, as splitting every partition does.
pub fn default_partitions(nodes_per_zone: usize) -> usize {
    let needed = nodes_per_zone.min(NODES_MAX / 3) * PARTITIONS_PER_NODE;
    PARTITIONS_DEFAULT * needed.div_ceil(PARTITIONS_DEFAULT).next_power_of_two()
}

impl ClusterMetadata {
    /// Whether the cluster was created at version 20 or later. Older clusters keep their defaults.
    pub fn has_large_partitions(&self) -> bool {
        self.fields.value(LARGE_PARTITIONS).ok().flatten().unwrap_or_default()
    }

    /// [`default_partitions`] for the largest zone of a pool.
    pub(crate) fn default_partitions_of(&self, pool: &str) -> usize {
        let mut zones = BTreeMap::new();
        self.active_nodes_of(pool).for_each(|node| *zones.entry(&node.zone).or_default() += 1);
        default_partitions(zones.into_values().max().unwrap_or(0))
    }
}

/// The moving average of the fraction of time that a replica spends applying entries.
#[derive(Debug, Clone, Copy, Default)]
pub struct ApplyLoad {
    total: Option<Duration>,
    observed: Duration,
    average: f64,
}

impl ApplyLoad {
    /// Takes the replica's total apply time, `elapsed` after the previous call.
    pub fn observe(&mut self, total: Duration, elapsed: Duration) {
        let Some(before) = self.total.replace(total).filter(|_| !elapsed.is_zero()) else { return };
        let busy = total.saturating_sub(before).div_duration_f64(elapsed).min(1.0);
        self.average += (busy - self.average) * elapsed.div_duration_f64(LOAD_WINDOW).min(1.0);
        self.observed += elapsed;
    }

    /// From 0 to 1; `None` until it has been observed for long enough.
    pub fn average(&self) -> Option<f64> {
        (self.observed >= LOAD_WINDOW).then_some(self.average)
    }
}

/// What a node knows about a partition that it could copy.
#[derive(Debug, Clone, Copy)]
pub struct Candidate {
    /// Its logical size.
    pub bytes: u64,
    /// See [`ApplyLoad::average`].
    pub apply_load: Option<f64>,
    /// Whether this node may request its split, or its merge with the next partition.
    pub may_request: bool,
}

/// The configured sizes. Each flag says that the operator left that setting to its default.
#[derive(Debug, Clone, Copy)]
pub struct SizeSettings {
    /// The logical size above which a partition splits.
    pub split_bytes: u64,
    /// Whether a cluster with large partitions may choose the size instead, and split by load.
    pub default_split_size: bool,
    /// The number of partitions at which merging stops.
    pub partitions_min: usize,
    /// Whether such a cluster stops at [`PARTITIONS_DEFAULT`] instead.
    pub default_minimum: bool,
}

/// The thresholds that one node applies to one pool.
#[derive(Debug)]
pub struct Sizing<'a> {
    set: &'a PartitionSet,
    split_bytes: u64,
    merge_bytes: u64,
    partitions_min: usize,
    /// A wider range is too large a part of one node's share.
    hashes_max: u64,
    by_load: bool,
    /// Whether the node could apply another partition in parallel. Otherwise a split only adds Raft entries.
    has_idle_core: bool,
}

impl<'a> Sizing<'a> {
    /// `load` is that of the deciding node.
    pub fn new(state: &ClusterMetadata, set: &'a PartitionSet, settings: SizeSettings, load: &Load) -> Self {
        let SizeSettings { split_bytes, partitions_min, .. } = settings;
        let mut sizing = Self {
            set,
            split_bytes,
            merge_bytes: split_bytes / 4,
            partitions_min,
            hashes_max: u64::MAX,
            by_load: false,
            has_idle_core: load.cpu_millis + 1_000 <= load.cpu_limit_millis,
        };
        if !state.has_large_partitions() {
            return sizing;
        }
        if settings.default_split_size {
            sizing.split_bytes = match load.memory_limit_bytes {
                0 => SPLIT_BYTES_MAX,
                limit => (limit / MEMORY_SHARE).clamp(SPLIT_BYTES_MIN, SPLIT_BYTES_MAX),
            };
            sizing.merge_bytes = SPLIT_BYTES_MIN.min(sizing.split_bytes / 4);
            sizing.by_load = true;
        }
        if settings.default_minimum {
            sizing.partitions_min = partitions_min.max(PARTITIONS_DEFAULT);
        }
        let wanted = state.default_partitions_of(&set.name);
        if wanted > PARTITIONS_DEFAULT {
            // The margin covers rounding in the ranges.
            sizing.hashes_max = u64::MAX / wanted as u64 + HASHES_MIN;
        }
        sizing
    }

    /// The split of the largest partition that is due, or else the narrowest merge, with its first source and its
    /// reason.
    pub fn due(
        &self,
        candidate: impl Fn(PartitionId) -> Option<Candidate>,
    ) -> Option<(PartitionId, RepartitionRequest, &'static str)> {
        let partitions = &self.set.partitions;
        let ours = || {
            let known = partitions.iter().enumerate().filter_map(|(at, of)| Some((at, of, candidate(of.id)?)));
            known.filter(|(_, _, known)| known.may_request)
        };
        let splits = ours().filter_map(|(at, of, known)| {
            let hashes = self.set.last_hash(at) - of.first_hash;
            Some((known.bytes, hashes, of.id, self.split_reason(known, hashes)?))
        });
        if let Some((_, _, id, reason)) = splits.max() {
            return Some((id, RepartitionRequest::Split(id), reason));
        }
        if partitions.len() <= self.partitions_min {
            return None;
        }
        let merges = ours().filter_map(|(at, of, first)| {
            let second = candidate(partitions.get(at + 1)?.id)?;
            let hashes = self.set.last_hash(at + 1) - of.first_hash;
            let is_idle = !self.by_load || first.apply_load? + second.apply_load? < BUSY / 4.0;
            let is_small = first.bytes + second.bytes < self.merge_bytes && hashes <= self.hashes_max;
            // Equal ranges can differ by one hash. Choosing by that would leave partitions without a partner.
            (is_idle && is_small).then_some(((hashes >> 8).div_ceil(2), of.id))
        });
        merges.min().map(|(_, id)| (id, RepartitionRequest::Merge(id), "size"))
    }

    fn split_reason(&self, partition: Candidate, hashes: u64) -> Option<&'static str> {
        let is_busy = self.by_load && partition.apply_load.is_some_and(|load| load > BUSY);
        if partition.bytes > self.split_bytes && hashes >= HASHES_MIN {
            Some("size")
        } else if hashes > self.hashes_max {
            Some("node count")
        } else {
            (is_busy && self.has_idle_core && hashes >= BUSY_HASHES_MIN).then_some("write load")
        }
    }
}

impl Survey<'_> {
    /// The memory of a node's replicas that a split or merge is filling or has replaced.
    pub(crate) fn inactive_bytes(&self, node: NodeId) -> u64 {
        let inactive = self.state.map.sets.iter().filter(|set| set.is_aside()).flat_map(|set| &set.partitions);
        inactive.filter_map(|of| self.report(node)?.replica(of.id)).map(|replica| replica.bytes).sum()
    }

    /// A node that lacks the memory or disk space for its part of a split. Filling it would stop writes to all its
    /// partitions.
    pub fn split_blocker(&self, partition: PartitionId) -> Option<NodeId> {
        let source = self.state.map.partition(partition)?;
        let half = self.groups.iter().find(|group| group.id == partition)?.bytes / 2;
        let nodes = self.state.map.nodes.iter().map(|node| node.id);
        let responsive: Vec<_> = nodes.filter(|node| self.report(*node).is_some()).collect();
        let targets = [nodes_of(source), self.state.least_loaded_nodes(source, &responsive)].concat();
        targets.iter().copied().find(|node| {
            let needed = half * targets.iter().filter(|other| *other == node).count() as u64;
            self.report(*node).is_some_and(|report| {
                let limit = report.load.memory_limit_bytes;
                needed > report.load.room() || limit > 0 && self.inactive_bytes(*node) > limit / RETAINED_SHARE
            })
        })
    }
}
