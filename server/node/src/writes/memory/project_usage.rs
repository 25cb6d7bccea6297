//! Measures each project's memory on this node, and compares it with the project's limit. Nothing is measured until a
//! write, a request or a scrape needs it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use stoa_catalog::{Catalog, Principal, Visibility};
use stoa_env::BootTime;
use stoa_protocol::memory_quota::{GroupUsage, NodeUsage, ProjectMemory};
use stoa_protocol::versions::QUALITY_VERSION;
use stoa_protocol::{FeatureGroup, FeatureGroupId, MapVersion};
use stoa_raft::metadata::ClusterMetadata;

use super::MemoryAdmission;
use crate::context::lock;

/// A blocked project accepts upserts again below this percentage of its quota.
const RESUME_PERCENT: u64 = 95;
/// The part of a node's limit that mirrors leave to the cluster's own projects. On a small node it is raised towards
/// [`RESERVE_BYTES_MIN`], because the buffers of a running mirror alone could exceed this percentage.
const RESERVE_PERCENT: u64 = 10;
const RESERVE_BYTES_MIN: u64 = 32 << 20;
/// How long after startup a replica that is catching up makes the usage count as unknown. The time is limited, because
/// a replica without a quorum must not stop writes for good.
const STARTUP: Duration = Duration::from_secs(30);
/// A measurement is reused for this many times as long as it took, which bounds its share of a core.
const REUSE_FACTOR: u32 = 20;
/// How long a batch that did not fit is reported, or keeps a mirror blocked. A source or mirror then sends it again.
const REFUSED_BATCH_KEPT: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct Meter {
    started: OnceLock<BootTime>,
    last: Mutex<Option<Arc<Measurement>>>,
    /// For each mirrored project, the growth of the last batch that did not fit, and when it was refused.
    refused: Mutex<BTreeMap<String, (u64, BootTime)>>,
    /// The same for the cluster's own projects. They are not blocked, because their other batches may fit.
    refused_batches: Mutex<BTreeMap<String, RefusedBatch>>,
}

/// A batch that did not fit into its project's quota.
#[derive(Clone)]
pub(crate) struct RefusedBatch {
    /// The usage on the fullest node of its partition.
    pub usage: ProjectMemory,
    /// What it needs at least.
    pub bytes: u64,
    at: BootTime,
}

pub(crate) struct Measurement {
    pub projects: BTreeMap<String, ProjectMemory>,
    /// The part of each project's usage that its tombstones take.
    pub tombstones: BTreeMap<String, u64>,
    /// For each project, the growth of the writes that this node had admitted and finished before it measured.
    pub finished: BTreeMap<String, u64>,
    pub valid_until: BootTime,
    version: MapVersion,
}

#[derive(Default)]
struct Totals {
    groups: BTreeMap<FeatureGroupId, GroupUsage>,
    /// For each project, an upper bound on the rows that are still in snapshot files.
    unloaded: BTreeMap<String, u64>,
    tombstones: BTreeMap<String, u64>,
    /// The memory of all rows on this node, as in `MemoryUsageAnswer::rows`.
    rows: u64,
}

/// The memory that a node has for mirrors.
#[derive(Clone, Copy)]
struct MirrorBudget {
    node_used: u64,
    node_max: u64,
    projects: u64,
}

impl Meter {
    /// The time since the first call.
    pub fn uptime(&self, now: BootTime) -> Duration {
        now.since(*self.started.get_or_init(|| now))
    }

    /// A mirror cannot skip a batch. It counts as blocked until the batch fits, so that it applies deletes meanwhile.
    pub fn note_refused_mirror(&self, project: &str, bytes: u64, now: BootTime) {
        lock(&self.refused).insert(project.to_owned(), (bytes, now));
    }

    pub fn note_refused_batch(&self, usage: &ProjectMemory, bytes: u64, at: BootTime) {
        lock(&self.refused_batches).insert(usage.project.clone(), RefusedBatch { usage: usage.clone(), bytes, at });
    }

    fn lacks_room_for_refused(&self, usage: &ProjectMemory, now: BootTime) -> bool {
        let mut refused = lock(&self.refused);
        let lacks_room = refused.get(&usage.project).is_some_and(|(bytes, at)| {
            now.since(*at) < REFUSED_BATCH_KEPT && usage.limit.is_some_and(|limit| usage.used + bytes > limit)
        });
        if !lacks_room {
            refused.remove(&usage.project);
        }
        lacks_room
    }
}

impl MirrorBudget {
    /// The limit of a mirrored project, and the usage below which it resumes.
    fn limits(self, used: u64) -> (u64, u64) {
        let reserve = (self.node_max / 100 * RESERVE_PERCENT).max(RESERVE_BYTES_MIN.min(self.node_max / 3));
        // A large mirror does not stop small ones.
        let guaranteed = reserve / 4 / self.projects;
        let limit = (used + self.node_max - reserve).saturating_sub(self.node_used).max(guaranteed);
        (limit, limit - (reserve / 10).min(limit / 10))
    }
}

impl MemoryAdmission {
    /// The memory on this node of each project that has rows or a quota.
    pub(crate) fn project_memory(&self) -> Vec<ProjectMemory> {
        self.measure_projects().projects.values().cloned().collect()
    }

    /// For each project, the last batch that this node has recently refused under the current quota.
    pub(crate) fn refused_batches(&self) -> Vec<RefusedBatch> {
        let (state, now, mut all) = (self.ctx.state(), self.ctx.now(), lock(&self.meter.refused_batches));
        all.retain(|name, of| {
            now.since(of.at) < REFUSED_BATCH_KEPT && state.catalog.memory_quota(name) == of.usage.quota
        });
        all.values().cloned().collect()
    }

    /// The response to [`WANTS_USAGE`](stoa_protocol::memory_quota::WANTS_USAGE).
    pub(crate) fn usage_for(&self, who: &Principal, is_detailed: bool) -> NodeUsage {
        let (catalog, mut usage) = (&self.ctx.state().catalog, NodeUsage::default());
        let sees = |id| charged(catalog, id).is_some_and(|group| catalog.visibility(who, group) != Visibility::Nothing);
        usage.projects = self.project_memory();
        usage.projects.retain_mut(|of| {
            of.groups.retain(|group| is_detailed && sees(group.id));
            (is_detailed || of.limit.is_some())
                && (matches!(who, Principal::Node) || catalog.uses_project(who, &of.project))
        });
        usage
    }

    pub(crate) fn measure_projects(&self) -> Arc<Measurement> {
        let mut last = lock(&self.meter.last);
        let (state, began) = (self.ctx.state(), self.ctx.now());
        let (catalog, version) = (&state.catalog, state.map.version);
        if let Some(last) = last.as_ref().filter(|last| began < last.valid_until && last.version == version) {
            return last.clone();
        }
        let finished = lock(&self.ledger).projects.iter().map(|(name, of)| (name.clone(), of.finished())).collect();
        let Totals { groups, unloaded, tombstones, rows } = self.sum_replicas(&state);
        let mut projects: BTreeMap<_, _> =
            catalog.memory_quotas().map(|(name, _)| (name.to_owned(), ProjectMemory::default())).collect();
        for (group, usage) in groups.into_iter().filter_map(|(id, usage)| Some((charged(catalog, id)?, usage))) {
            projects.entry(group.project.clone()).or_default().groups.push(usage);
        }
        let mirrored = projects.values().filter(|of| of.groups.iter().any(|group| group.is_mirror)).count();
        let (budget, is_starting) = (self.mirror_budget(&state, rows, mirrored), self.is_replaying_logs(&state));
        for (name, of) in &mut projects {
            (of.project, of.node, of.quota) = (name.clone(), self.ctx.info.id, catalog.memory_quota(name));
            of.groups.sort_by_key(|group| Reverse(group.bytes));
            of.used = of.groups.iter().map(|group| group.bytes).sum();
            let before = last.as_ref().and_then(|last| last.projects.get(name));
            apply_limits(of, before, budget.filter(|_| !catalog.is_primary(name)));
            of.blocked |= self.meter.lacks_room_for_refused(of, began);
            let used_max = of.used + unloaded.get(name).unwrap_or(&0);
            of.may_be_full = of.limit.is_some_and(|limit| is_starting || used_max >= limit);
            match (before.is_some_and(|before| before.blocked), of.blocked) {
                (false, true) => tracing::warn!("rejecting upserts: {}", of.summary()),
                (true, false) => tracing::info!("accepting upserts again: {}", of.summary()),
                _ => {}
            }
        }
        let valid_until = began.plus((self.ctx.now().since(began) * REUSE_FACTOR).min(Duration::from_millis(200)));
        last.insert(Arc::new(Measurement { projects, tombstones, finished, valid_until, version })).clone()
    }

    /// Sums the memory of this node's replicas by feature group. Free slots do not count, because a project cannot
    /// release them. Nor do discarded generations, or the second copy during a split or merge.
    fn sum_replicas(&self, state: &ClusterMetadata) -> Totals {
        let (catalog, mut totals) = (&state.catalog, Totals::default());
        let in_use: BTreeSet<_> = state.map.partitions_in_use().map(|of| of.id).collect();
        let mut generations = BTreeMap::<FeatureGroupId, (u64, u64, u64)>::new();
        for hosted in self.table.all_hosted() {
            let reader = hosted.view.reader();
            let (total, by_group) = reader.memory_by_group();
            totals.rows += total.total;
            for (id, used) in by_group.into_iter().filter(|_| in_use.contains(&hosted.replica.partition())) {
                let (bytes, unloaded, tombstones) = generations.entry(id).or_default();
                *bytes += used.total - used.dead - used.overhead;
                *tombstones +=
                    (used.keys + used.lanes + used.index) / (used.rows + used.tombstones).max(1) * used.tombstones;
                *unloaded += if reader.is_hydrating(id) { used.logical_bytes / 2 * 3 } else { 0 };
            }
        }
        for (id, (bytes, unloaded, tombstones)) in generations {
            let Some(group) = charged(catalog, id) else { continue };
            let current = catalog.generations(id).map_or(id, |of| of.current.id);
            let usage = totals.groups.entry(current).or_default();
            (usage.id, usage.group) = (current, group.full_name());
            if catalog.kept_group(id).is_some() {
                usage.group += " (dropped)";
            }
            usage.is_mirror = !catalog.is_primary(&group.project);
            usage.bytes += bytes;
            if id != current {
                usage.hidden_bytes += bytes;
                usage.staged_bytes += if catalog.is_retired(id) { 0 } else { bytes };
            }
            if tombstones > 0 {
                *totals.tombstones.entry(group.project.clone()).or_default() += tombstones;
            }
            if unloaded > 0 {
                *totals.unloaded.entry(group.project.clone()).or_default() += unloaded;
            }
        }
        totals
    }

    /// The memory available to mirrors, or `None` if no feature group of the cluster's own projects needs protection on
    /// this node.
    fn mirror_budget(&self, state: &ClusterMetadata, rows: u64, projects: usize) -> Option<MirrorBudget> {
        let (usage, catalog) = (self.memory_usage(), &state.catalog);
        if projects == 0 || usage.max == 0 || state.cluster_version < QUALITY_VERSION {
            return None;
        }
        let sets =
            Vec::from_iter(state.map.sets.iter().filter(|of| of.share_of(self.ctx.info.id) > 0.0).map(|of| of.id));
        let mut local = catalog.groups().map(|known| &known.group).filter(|group| sets.contains(&group.set));
        local.any(|group| catalog.is_primary(&group.project) && !catalog.is_offline(group)).then(|| MirrorBudget {
            // The process was measured up to half a second ago, so add the growth of rows and logs since then.
            node_used: (usage.used + rows + self.ctx.env.wal.bytes_in_memory()).saturating_sub(usage.rows + usage.log),
            node_max: usage.max,
            projects: projects as u64,
        })
    }

    fn is_replaying_logs(&self, state: &ClusterMetadata) -> bool {
        let mut local =
            state.map.partitions_in_use().filter(|of| of.replicas.iter().any(|of| of.node == self.ctx.info.id));
        self.meter.uptime(self.ctx.now()) < STARTUP
            && local.any(|of| self.table.hosted(of.id).is_none_or(|hosted| !hosted.replica.is_caught_up()))
    }
}

/// A feature group or generation whose rows count toward its project's quota.
fn charged(catalog: &Catalog, id: FeatureGroupId) -> Option<&FeatureGroup> {
    catalog.stored_group(id).or_else(|| Some(&catalog.kept_group(id)?.known)).map(|known| &known.group)
}

fn apply_limits(of: &mut ProjectMemory, before: Option<&ProjectMemory>, budget: Option<MirrorBudget>) {
    let of_quota = of.quota.map(|quota| (quota, quota / 100 * RESUME_PERCENT));
    let limits = of_quota.into_iter().chain(budget.map(|budget| budget.limits(of.used))).min();
    let was_blocked = before.is_some_and(|before| before.blocked && before.quota == of.quota);
    of.limit = limits.map(|(limit, _)| limit);
    of.blocked = limits.is_some_and(|(limit, resume)| of.used >= if was_blocked { resume } else { limit });
}
