//! Removes expired rows, old tombstones and the rows of dropped feature groups.
//!
//! **Partition time.** Rows expire by the timestamps in the log, and every write carries one. In a partition without
//! writes, the leader logs the time when a replica requests a read index (see `replicas/time/stamps.rs`). Replicas do
//! that while they are read, and before they first serve. A partition that is read therefore has a recent time, and one
//! that is not costs nothing.
//!
//! **Sweeps.** A leader periodically passes over its rows. Each step examines up to [`STEP_ROWS`] rows, and proposes to
//! remove the expired ones in that hash range. Every [`LOOP_INTERVAL`], a node takes one step per two cores, each in a
//! different partition and within the background budget. Feature groups without a TTL are swept only if there are
//! tombstones. Passes repeat after a fraction of the retention time, so expired rows add little memory. A leader does
//! not sweep before it has compared its clock with a peer's, because removal cannot be undone.
//!
//! **Dropped feature groups.** A pass handles these first, and starts immediately after a drop. They get the shortest
//! possible retention ([`FeatureGroup::ended`]), and passes repeat until their rows are gone, with only
//! [`DROPPED_PAUSE`] between steps.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use stoa_env::BootTime;
use stoa_protocol::codec::Wire;
use stoa_protocol::limits::SWEEP_ROWS_MAX;
use stoa_protocol::versions::{EXPIRY_VERSION, GENERATIONS_VERSION};
use stoa_protocol::{ErrorBody, FeatureGroup, FeatureGroupId, MapVersion, PartitionId};
use stoa_raft::metadata::state::ClusterMetadata;
use stoa_raft::partition_entry;
use stoa_store::{Command, Sweep};

use super::GarbageCollector;
use crate::context::{LOOP_INTERVAL, PEER_TIMEOUT};
use crate::replicas::HostedReplica;

/// The longest pause of sweeps after partition time has leapt far ahead, as after a long downtime. The pause leaves
/// time to correct clocks that were wrong at startup.
const LEAP_PAUSE_US_MAX: i64 = 3_600_000_000;

/// The rows that one step examines: a few milliseconds of work.
const STEP_ROWS: usize = SWEEP_ROWS_MAX as usize;

/// How long `sweep_step` moves on to further partitions when its steps only complete passes. Each call lists all
/// replicas, which would be wasteful just to complete one pass.
const STEP_MAX: Duration = Duration::from_millis(2);

/// The pause after removing rows of a dropped feature group. Writes to the partition are applied meanwhile.
const DROPPED_PAUSE: Duration = Duration::from_millis(5);

/// An estimate of the CPU time that apply takes to remove a row.
const REMOVAL_COST: Duration = Duration::from_nanos(500);

/// Passes repeat after the retention time divided by this, which bounds the share of memory that expired rows take.
const PASS_SHARE: i64 = 16;
/// The shortest and longest interval between passes over one partition.
const PASS_EVERY_MIN: Duration = Duration::from_secs(5);
const PASS_EVERY_MAX: Duration = Duration::from_secs(3_600);

struct SweepPass {
    /// When the next pass begins.
    due: BootTime,
    /// Where the running pass continues: a feature group and a hash.
    at: Option<(FeatureGroupId, u64)>,
    removed: u64,
    /// Whether its last step removed rows of a dropped feature group.
    is_freeing: bool,
    /// The catalog version that was last checked for dropped feature groups.
    catalog: MapVersion,
}

/// Sweeps the partitions that this node leads, one step at a time.
pub(crate) async fn sweep(gc: Arc<GarbageCollector>) {
    let mut passes = BTreeMap::new();
    let mut last = None;
    loop {
        last = gc.sweep_step(&mut passes, last).await;
        let pause = if passes.values().any(|pass| pass.is_freeing) { DROPPED_PAUSE } else { LOOP_INTERVAL };
        if last.is_some() { stoa_env::sleep(pause).await } else { gc.ctx.scan_sleep(gc.table.scan_interval()).await }
    }
}

impl GarbageCollector {
    /// Takes a step in the next due partitions after `last`, and in further ones if all those passes complete. Returns
    /// the last partition that took a step.
    async fn sweep_step(
        &self,
        passes: &mut BTreeMap<PartitionId, SweepPass>,
        last: Option<PartitionId>,
    ) -> Option<PartitionId> {
        let state = self.ctx.state();
        if state.cluster_version < EXPIRY_VERSION {
            return None;
        }
        let now = self.ctx.now();
        let led: BTreeMap<PartitionId, Arc<HostedReplica>> = { self.table.all_leading().into_iter() }
            .filter(|hosted| hosted.replica.is_caught_up() && hosted.view.reader().repartition_id().is_none())
            .map(|hosted| (hosted.replica.partition(), hosted))
            .collect();
        passes.retain(|partition, _| led.contains_key(partition));
        for (partition, hosted) in &led {
            let first = || SweepPass {
                due: now.plus(PASS_EVERY_MIN),
                at: None,
                removed: 0,
                is_freeing: false,
                catalog: MapVersion(0),
            };
            let pass = passes.entry(*partition).or_insert_with(first);
            if pass.catalog < state.map.version {
                pass.catalog = state.map.version;
                if dropped(&state, &hosted.view.definitions()).next().is_some() {
                    pass.due = now;
                }
            }
        }
        let is_due = |pass: &SweepPass| pass.at.is_some() || pass.due <= now;
        let mut due: Vec<_> = passes.iter_mut().filter(|(_, pass)| is_due(pass)).collect();
        let before = due.partition_point(|(partition, _)| Some(**partition) <= last);
        due.rotate_left(before);
        let (began, mut stepped) = (self.ctx.now(), None);
        for batch in due.chunks_mut(stoa_env::background::parallelism()) {
            let mut steps = Vec::new();
            for (partition, pass) in batch {
                stepped = Some(**partition);
                steps.push(self.advance_pass(&led[*partition], pass));
            }
            // A pass that has just ended examined no rows in this step.
            if join_all(steps).await.contains(&false) || self.ctx.now().since(began) >= STEP_MAX {
                break;
            }
        }
        stepped
    }

    /// Takes one step, and returns whether the pass has completed.
    async fn advance_pass(&self, hosted: &HostedReplica, pass: &mut SweepPass) -> bool {
        pass.is_freeing = false;
        let Err(error) = self.sweep_next_range(hosted, pass).await else { return pass.at.is_none() };
        tracing::debug!(partition = hosted.replica.partition().0, %error, "expiry sweep failed");
        (pass.due, pass.at) = (self.ctx.now().plus(PASS_EVERY_MIN), None);
        false
    }

    /// Examines the next rows of a partition, and proposes to remove those that have expired.
    async fn sweep_next_range(&self, hosted: &HostedReplica, pass: &mut SweepPass) -> Result<(), ErrorBody> {
        let Some(now_us) = self.clock.cluster_clock().map(|clock| clock.time_us(self.ctx.now())) else {
            pass.due = self.ctx.now().plus(PASS_EVERY_MIN);
            pass.at = None;
            return Ok(());
        };
        let reader = hosted.view.reader();
        let definitions = hosted.view.definitions();
        let state = self.ctx.state();
        if pass.at.is_none() {
            // Changing a feature group's retention loads all its rows into memory, and writes must not wait for that.
            let to_end: Vec<_> = dropped(&state, &definitions).filter(|group| !reader.is_hydrating(group.id)).collect();
            for group in &to_end {
                self.expire_group(hosted, group).await?;
            }
            if !to_end.is_empty() {
                pass.due = self.ctx.now().plus(PASS_EVERY_MIN);
                return Ok(());
            }
        }
        let (memory, by_group) = reader.memory_by_group();
        let has_tombstones = memory.tombstones > 0;
        let filled = by_group.iter().filter(|(_, memory)| memory.rows + memory.tombstones > 0);
        let filled: BTreeSet<FeatureGroupId> = filled.map(|(group, _)| *group).collect();
        let is_stored = |group: &&FeatureGroup| !group.has_ended() || filled.contains(&group.id);
        let needs_sweep = |group: &&FeatureGroup| is_stored(group) && (group.ttl.is_some() || has_tombstones);
        let (from, first_hash) = pass.at.unwrap_or((FeatureGroupId(0), 0));
        let Some(group) = definitions.iter().filter(needs_sweep).find(|group| group.id >= from) else {
            let has_dropped = dropped(&state, &definitions).next().is_some();
            let every = if has_dropped { PASS_EVERY_MIN } else { pass_every(definitions.iter().filter(is_stored)) };
            let due = self.ctx.now().plus(every);
            if pass.removed > 0 {
                let partition = hosted.replica.partition().0;
                tracing::info!(partition, removed = pass.removed, "removed expired rows and tombstones");
            }
            (pass.due, pass.at, pass.removed) = (due, None, 0);
            return Ok(());
        };
        let first_hash = if group.id == from { first_hash } else { 0 };
        let after = Some((FeatureGroupId(group.id.0.saturating_add(1)), 0));
        if hosted.view.would_leap(now_us, self.ctx.now()) {
            // Logging the timestamp that makes partition time leap starts the pause of sweeps on every replica.
            hosted.replica.propose(Command::Stamp { stamp_us: now_us }.encode(), PEER_TIMEOUT).await?;
        }
        let (id, time_us, background) = (group.id, self.sweep_time(hosted, group, now_us), self.ctx.background());
        let estimate = background.run(move || reader.estimate_sweep(id, first_hash, STEP_ROWS, time_us?)).await;
        // The clock or the TTL may have changed during the wait.
        let current_us =
            self.clock.cluster_clock().and_then(|clock| self.sweep_time(hosted, group, clock.time_us(self.ctx.now())));
        let Some((stamp_us, estimate)) = time_us.min(current_us).zip(estimate) else {
            pass.at = after;
            return Ok(());
        };
        if estimate.removable > 0 {
            let sweep = Sweep {
                stamp_us,
                group: group.id,
                first_hash,
                last_hash: estimate.last_hash,
                rows_max: SWEEP_ROWS_MAX,
            };
            let command = match state.cluster_version >= GENERATIONS_VERSION {
                true => Command::GuardedSweep { sweep, schema_version: group.schema_version },
                false => Command::Sweep(sweep),
            };
            let reply = hosted.replica.propose(command.encode(), PEER_TIMEOUT).await?;
            let removed = reply.outcome.transpose()?.and_then(|bytes| u32::from_bytes(&bytes).ok()).unwrap_or(0);
            pass.removed += u64::from(removed);
            pass.is_freeing = group.has_ended() && removed > 0;
            background.pay_cpu(REMOVAL_COST * removed).await;
            if removed == SWEEP_ROWS_MAX {
                // The sweep reached its limit, so this range may have more expired rows.
                pass.at = Some((group.id, first_hash));
                return Ok(());
            }
        }
        pass.at = estimate.last_hash.checked_add(1).map_or(after, |next| Some((group.id, next)));
        Ok(())
    }

    /// The time as of which a feature group's rows may be removed, or `None` if they must all stay for now.
    fn sweep_time(&self, hosted: &HostedReplica, group: &FeatureGroup, now_us: i64) -> Option<i64> {
        if group.has_ended() {
            return Some(now_us);
        }
        let state = self.ctx.state();
        // Wait until the catalog has the partition's schema version. Otherwise the partition could have a shortened TTL
        // whose grace period this node does not know yet.
        state.catalog.group(group.id).filter(|known| known.group.schema_version == group.schema_version)?;
        // A longer pause would save nothing: by then, the rows from before the leap are due by any clock.
        if hosted.view.since_leap_us(self.ctx.now()) < LEAP_PAUSE_US_MAX.min(retention_us(group)) {
            return None;
        }
        // If the wall clocks have jumped back, they may be right and cluster time wrong, so use the earlier time.
        let earliest_us = now_us.saturating_add(self.clock.cluster_clock()?.ignored_jump_us().min(0));
        Some(earliest_us.saturating_sub(state.ttl_graces().extension_us(group)))
    }

    /// Makes all rows of a dropped feature group expire.
    async fn expire_group(&self, hosted: &HostedReplica, group: &FeatureGroup) -> Result<(), ErrorBody> {
        let entry = partition_entry(Command::Define(group.ended()), self.ctx.state().cluster_version);
        hosted.replica.propose(entry, PEER_TIMEOUT).await?.outcome.transpose()?;
        let partition = hosted.replica.partition().0;
        tracing::info!(partition, group = group.full_name(), "removing the rows of a dropped feature group");
        Ok(())
    }
}

/// The deleted feature groups in a partition that have not been given the shortest retention yet.
fn dropped<'d>(state: &'d ClusterMetadata, definitions: &'d [FeatureGroup]) -> impl Iterator<Item = &'d FeatureGroup> {
    definitions.iter().filter(|group| !group.has_ended() && state.is_deleted(group.id))
}

/// The interval between passes: a fraction of the shortest retention of any row or tombstone.
fn pass_every<'g>(groups: impl Iterator<Item = &'g FeatureGroup>) -> Duration {
    let shortest = groups.map(retention_us).min().unwrap_or(i64::MAX);
    let share = Duration::from_micros((shortest / PASS_SHARE).unsigned_abs());
    share.clamp(PASS_EVERY_MIN, PASS_EVERY_MAX)
}

/// How long after its event a row is removed.
fn retention_us(group: &FeatureGroup) -> i64 {
    group.late_horizon_us.saturating_add(group.ttl.map_or(0, |ttl| ttl.after_us))
}

#[cfg(test)]
mod tests {
    use stoa_protocol::{FeatureType, KeyType, OnExpired, Ttl};

    use super::*;

    #[test]
    fn the_sweep_interval_follows_the_shortest_retention_within_bounds() {
        let group = |late_horizon_us, ttl: Option<i64>| FeatureGroup {
            late_horizon_us,
            ttl: ttl.map(|after_us| Ttl { after_us, on_expired: OnExpired::Expire }),
            ..FeatureGroup::simple(1, "g", &[("id", KeyType::Int64)], &[("x", FeatureType::Int64)])
        };
        let (second, hour, week) = (1_000_000, 3_600_000_000, 604_800_000_000);
        let every = |groups: &[FeatureGroup]| pass_every(groups.iter());
        assert_eq!(every(&[]), PASS_EVERY_MAX);
        assert_eq!(every(&[group(week, None)]), PASS_EVERY_MAX);
        assert_eq!(every(&[group(week, None), group(hour, Some(hour))]), Duration::from_secs(450));
        assert_eq!(every(&[group(0, Some(second))]), PASS_EVERY_MIN);
        assert_eq!(every(&[group(week, None).ended()]), PASS_EVERY_MIN, "while it has rows");
    }
}
