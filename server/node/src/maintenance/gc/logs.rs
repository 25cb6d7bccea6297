//! Decides when replicas take snapshots, so that their logs can be compacted and a restart has little to replay.
//!
//! A restart replays all entries after the last snapshots before it serves. The Raft groups of a node therefore share
//! one replay budget (`log.replay_mib_max`). When they exceed it, those with the longest logs take snapshots. Groups
//! with very short logs are skipped, because their snapshots would repeat constantly without helping.
//!
//! Before cluster version 7, snapshots are not incremental, so random writes make each one rewrite everything. A group
//! then takes no snapshot for the budget until it has logged a sixteenth of what its last snapshot wrote.
//!
//! A restart reads the entries before a snapshot, but does not apply them. They are kept for followers that were down
//! or are installing a snapshot (`stoa_raft::CompactionLimits`), as long as the log has space.

use std::sync::Arc;

use stoa_protocol::LogIndex;
use stoa_protocol::versions::{PLACEMENT_VERSION, WRITES_VERSION};
use stoa_raft::wal::WalStats;
use stoa_raft::{CompactionLimits, Replica};

use super::GarbageCollector;
use crate::replicas::{HostedReplica, StartupCatchUp};

/// Without incremental snapshots, a log must reach the size of the last snapshot divided by this before the budget
/// causes another.
const WRITTEN_SHARE: u64 = 16;
/// The budget causes no snapshot of a log that is shorter than the budget divided by this. With many groups, the
/// threshold drops to half of the budget per group, so that at least one log qualifies.
const BUDGET_SHARE: u64 = 64;
/// The most snapshots that the budget starts at once. They mostly wait for the disk, and one that merges files can take
/// long.
const CONCURRENT_SNAPSHOTS_MAX: usize = 8;
/// The bytes of entries that are kept before a snapshot, for followers that lag slightly.
const KEPT_BYTES: u64 = 1 << 20;
/// A large partition may retain this fraction of its size for a follower. Beyond that, a snapshot is about as fast.
const LAGGING_SHARE: u64 = 4;

/// Compacts the logs of groups that have grown, or that keep old segments of the write-ahead log alive.
pub(crate) async fn compact_logs(gc: Arc<GarbageCollector>) {
    let mut startup = StartupCatchUp::of(&gc.table);
    loop {
        gc.compact_logs_once(&mut startup).await;
        gc.ctx.scan_sleep(gc.table.scan_interval()).await;
    }
}

impl GarbageCollector {
    /// Computes each replica's compaction limits, and applies them.
    async fn compact_logs_once(&self, startup: &mut StartupCatchUp) {
        let hosted = self.table.all_hosted();
        self.streams.retain_logs(&hosted).await;
        let space = self.wal_space(&hosted);
        let bounds = space.bounds(self.ctx.options.snapshot_log_bytes);
        let fair_share = space.fair_share(hosted.iter().map(|hosted| hosted.replica.lagging_bytes()).collect());
        let version = self.ctx.state().cluster_version;
        if version >= PLACEMENT_VERSION {
            self.ctx.env.enable_flow_control();
        }
        let logs: Vec<LogSize> = hosted.iter().map(|hosted| log_size(hosted, version)).collect();
        // A full log would block writes, and a long one would slow down a restart.
        let (log, replay_bytes) = (self.ctx.env.wal.stats(), logs.iter().map(|log| log.after).sum::<u64>());
        let is_filling = log.full || log.live_bytes > self.ctx.options.wal.max_live_bytes / 2;
        self.ctx.background().set_snapshots_urgent(is_filling || replay_bytes / 2 > self.ctx.options.replay_log_bytes);
        let over = over_budget(&logs, self.replay_budget(startup));
        for (hosted, over) in hosted.iter().zip(over) {
            let after_max = if over { 0 } else { bounds.after_max };
            let size = if hosted.replica.is_leader() { hosted.view.reader().memory().logical_bytes } else { 0 };
            let lagging_max = bounds.lagging_max.max(fair_share.min(size / LAGGING_SHARE));
            compact_log(&hosted.replica, CompactionLimits { after_max, lagging_max, ..bounds }, &log).await;
        }
        if let Some(replica) = self.table.metadata_replica() {
            compact_log(&replica, bounds, &log).await;
        }
    }

    fn wal_space(&self, hosted: &[Arc<HostedReplica>]) -> WalSpace {
        let stats = self.ctx.env.wal.stats();
        WalSpace {
            live_bytes: stats.live_bytes,
            live_bytes_max: self.ctx.options.wal.max_live_bytes,
            is_full: stats.full,
            // The metadata replica counts too.
            replicas: hosted.len() as u64 + 1,
            leaders: hosted.iter().filter(|hosted| hosted.replica.is_leader()).count() as u64 + 1,
        }
    }

    /// The total size of the entries that a restart may have to replay. It is unlimited while replicas catch up after a
    /// start, because snapshots would compete with them for the CPU and the disk.
    pub(crate) fn replay_budget(&self, startup: &mut StartupCatchUp) -> u64 {
        if startup.is_over(&self.table) { self.ctx.options.replay_log_bytes } else { u64::MAX }
    }
}

/// Applies the limits. A replica with entries in a damaged segment instead replaces those by a snapshot, because the
/// write-ahead log cannot free any space before that.
async fn compact_log(replica: &Replica, mut limits: CompactionLimits, log: &WalStats) {
    if let Some(last) = log.to_purge.get(&replica.partition().0) {
        let after_max = if replica.has_snapshot_of(LogIndex(*last)) { limits.after_max } else { 0 };
        limits = CompactionLimits { after_max, kept_max: 0, lagging_max: 0 };
    }
    replica.compact_log(limits).await;
}

#[derive(Debug, Clone, Copy)]
struct WalSpace {
    live_bytes: u64,
    live_bytes_max: u64,
    /// Whether the disk of the write-ahead log is full.
    is_full: bool,
    replicas: u64,
    leaders: u64,
}

impl WalSpace {
    /// The compaction limits of each group.
    ///
    /// Normally a group may keep `after_max` bytes after its snapshot, and as many for lagging followers, for which all
    /// leaders on this node share a quarter of the log. Once the log is half full, all groups share a quarter of it
    /// after their snapshots, and followers get half as much as before. They still get some, because sending snapshots
    /// would add load when the node is busiest. Above three quarters, they get nothing, so that enough can be freed.
    fn bounds(self, after_max: u64) -> CompactionLimits {
        let quarter = self.live_bytes_max / 4;
        let has_space = !self.is_full && self.live_bytes <= quarter * 3;
        let lagging_max = if has_space { after_max.min(quarter / self.leaders) } else { 0 };
        if self.live_bytes > self.live_bytes_max / 2 {
            let after_max = after_max.min(quarter / self.replicas);
            return CompactionLimits { after_max, kept_max: 0, lagging_max: lagging_max / 2 };
        }
        CompactionLimits { after_max, kept_max: KEPT_BYTES, lagging_max }
    }

    /// The most log bytes that one partition may retain for followers, given what each partition needs now. It gets
    /// what the others leave unused, because a follower needs another snapshot if the entries after a large one are
    /// compacted during its transfer.
    fn fair_share(self, mut needs: Vec<u64>) -> u64 {
        let mut left = Self { leaders: 1, ..self }.bounds(u64::MAX).lagging_max;
        let mut share = left;
        needs.sort_unstable();
        for (need, sharing) in needs.iter().zip((1..=needs.len() as u64).rev()) {
            share = left / sharing;
            left -= share.min(*need);
        }
        share
    }
}

/// The bytes that a group has logged since its last snapshot, and those that its next snapshot is expected to rewrite.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct LogSize {
    after: u64,
    written: u64,
    /// Whether the group can take a snapshot now, which would shorten its log.
    can_snapshot: bool,
}

fn log_size(hosted: &Arc<HostedReplica>, cluster_version: u32) -> LogSize {
    let replica = &hosted.replica;
    let written = if cluster_version >= WRITES_VERSION { 0 } else { replica.snapshot_written() };
    LogSize { after: replica.replay_bytes(), written, can_snapshot: replica.can_snapshot() }
}

/// Selects the groups that take a snapshot because the total exceeds `budget`: the eligible ones with the longest logs,
/// and only as many as cover the excess.
fn over_budget(logs: &[LogSize], budget: u64) -> Vec<bool> {
    let mut excess = logs.iter().map(|log| log.after).sum::<u64>().saturating_sub(budget);
    // If the total exceeds the budget, the longest log is at least twice this long.
    let least = budget / BUDGET_SHARE.max(2 * logs.len() as u64);
    let is_worth_it = |log: LogSize| log.can_snapshot && log.after >= least.max(log.written / WRITTEN_SHARE);
    let mut largest_first: Vec<usize> = (0..logs.len()).filter(|at| is_worth_it(logs[*at])).collect();
    largest_first.sort_by_key(|at| std::cmp::Reverse(logs[*at].after));
    let mut over = vec![false; logs.len()];
    for at in largest_first.into_iter().take(CONCURRENT_SNAPSHOTS_MAX) {
        if excess == 0 {
            break;
        }
        over[at] = true;
        excess = excess.saturating_sub(logs[at].after);
    }
    over
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn followers_get_up_to_a_quarter_of_the_log_and_nothing_when_it_is_nearly_full() {
        let space = WalSpace { live_bytes: 512, live_bytes_max: 1_024, is_full: false, replicas: 64, leaders: 16 };
        assert_eq!(space.bounds(1_000), CompactionLimits { after_max: 1_000, kept_max: KEPT_BYTES, lagging_max: 16 });
        assert_eq!(space.bounds(15).lagging_max, 15);
        assert_eq!(WalSpace { is_full: true, ..space }.bounds(1_000).lagging_max, 0);
        let pressed = WalSpace { live_bytes: 513, ..space };
        assert_eq!(pressed.bounds(1_000), CompactionLimits { after_max: 4, kept_max: 0, lagging_max: 8 });
        assert_eq!(WalSpace { live_bytes: 769, ..space }.bounds(1_000).lagging_max, 0);
    }

    #[test]
    fn a_lagging_partition_gets_the_log_that_the_others_do_not_need() {
        let space = WalSpace { live_bytes: 512, live_bytes_max: 1_024, is_full: false, replicas: 13, leaders: 5 };
        assert_eq!(space.fair_share(vec![0, 100, 0, 6]), 250);
        assert_eq!(space.fair_share(vec![900, 200, 0, 6]), 125);
        assert_eq!(space.fair_share(vec![900; 4]), 64);
        assert_eq!(WalSpace { live_bytes: 513, ..space }.fair_share(vec![900]), 128);
        assert_eq!(WalSpace { is_full: true, ..space }.fair_share(vec![900]), 0);
    }

    fn log(after: u64, written: u64) -> LogSize {
        LogSize { after, written, can_snapshot: true }
    }

    fn over_of(logs: &[LogSize], budget: u64) -> Vec<usize> {
        over_budget(logs, budget).iter().enumerate().filter(|(_, over)| **over).map(|(at, _)| at).collect()
    }

    fn over(logs: &[(u64, u64)], budget: u64) -> Vec<usize> {
        over_of(&logs.iter().map(|&(after, written)| log(after, written)).collect::<Vec<_>>(), budget)
    }

    #[test]
    fn the_longest_logs_take_snapshots_until_the_total_is_within_the_budget() {
        assert_eq!(over(&[(10, 0), (30, 0), (20, 0)], 60), [0; 0]);
        assert_eq!(over(&[(10, 0), (30, 0), (20, 0)], 59), [1]);
        assert_eq!(over(&[(10, 0), (30, 0), (20, 0)], 30), [1]);
        assert_eq!(over(&[(10, 0), (30, 0), (20, 0)], 29), [1, 2]);
        assert_eq!(over(&[(10, 0); 9], 0), [0, 1, 2, 3, 4, 5, 6, 7], "a few at a time");
    }

    #[test]
    fn a_group_that_would_write_much_again_for_little_is_left_alone() {
        assert_eq!(over(&[(10, 0), (30, 16 * 31)], 5), [0]);
        assert_eq!(over(&[(10, 0), (30, 16 * 30)], 5), [0, 1]);
        assert_eq!(over(&[(0, 0)], 0), [0; 0], "nothing was logged");
    }

    #[test]
    fn small_groups_take_no_snapshots_for_large_ones_that_wait_for_their_share() {
        let large = [(20 << 20, 1 << 30); 8];
        let small = [(2_000, 20_000); 50];
        assert_eq!(over(&[&large[..], &small[..]].concat(), 128 << 20), [0; 0]);
        // If enough small groups exceed the budget together, one of them must take a snapshot.
        assert_eq!(over(&[(1_000, 0); 1_000], 999_999), [0]);
    }

    #[test]
    fn groups_that_cannot_take_a_snapshot_use_no_slot_but_count_toward_the_budget() {
        let stuck = LogSize { can_snapshot: false, ..log(50, 0) };
        let logs = [&[stuck; CONCURRENT_SNAPSHOTS_MAX][..], &[log(20, 0), log(10, 0), log(10, 0)]].concat();
        assert_eq!(over_of(&logs, 430), [8]);
        assert_eq!(over_of(&logs, 410), [8, 9]);
        assert_eq!(over_of(&logs, 1), [8, 9, 10]);
    }
}
