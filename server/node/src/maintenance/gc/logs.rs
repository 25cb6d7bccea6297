//! When replicas take snapshots, so that the log can be cut and a start has little of it to apply.
//!
//! A start applies what was logged after the last snapshots, and serves when that is done. So the groups of a node have one
//! budget for it (`log.replay_mib_max`), and once they are over it, those that have logged most take snapshots. One that has
//! logged a trifle is left alone: many small ones would take snapshots again and again and change nothing.
//!
//! Below cluster version 7 there are no deltas, and a snapshot writes all again where writes are at random; so there a group is
//! left alone until it has logged a sixteenth of what its last snapshot wrote, budget or no budget.
//!
//! What lies behind a snapshot is read by a start and not applied. It stays for followers that were down for a while or take
//! a snapshot in ([`stoa_raft::CutBounds`]), as long as the node's log has room for it.

use std::sync::Arc;

use stoa_protocol::versions::{PLACEMENT_VERSION, WRITES_VERSION};
use stoa_raft::CutBounds;

use super::GarbageCollector;
use crate::replicas::hosted::HostedReplica;
use crate::replicas::upkeep::StartupCatchUp;

/// Without deltas a group's log must have grown by this share of what its last snapshot wrote before it takes another for the budget's sake.
const WRITTEN_SHARE: u64 = 16;
/// And by this share of the budget; with many groups, by half of what each may have of it, so that one of them is always large
/// enough.
const BUDGET_SHARE: u64 = 64;
/// Snapshots that are begun for the budget's sake at once. They mostly wait for the device, and merges hold their places for long.
const CONCURRENT_SNAPSHOTS_MAX: usize = 8;
/// Bytes of entries that stay behind a snapshot for followers that lag a little.
const KEPT_BYTES: u64 = 1 << 20;
/// A large partition may retain this fraction of its size for a follower. Beyond that, a snapshot is about as fast.
const LAGGING_SHARE: u64 = 4;

/// Takes snapshots of groups whose log has grown, and of those that keep old segments of the log from going.
pub(crate) async fn compact_logs(gc: Arc<GarbageCollector>) {
    let mut first = StartupCatchUp::of(&gc.table);
    loop {
        gc.compact_logs_once(&mut first).await;
        gc.ctx.scan_sleep(gc.table.scan_interval()).await;
    }
}

impl GarbageCollector {
    /// Cuts the logs of groups that have grown.
    async fn compact_logs_once(&self, first: &mut StartupCatchUp) {
        let hosted = self.table.all_hosted();
        self.streams.retain_logs(&hosted);
        let space = self.wal_space(&hosted);
        let bounds = space.bounds(self.ctx.options.snapshot_log_bytes);
        let fair_share = space.fair_share(hosted.iter().map(|hosted| hosted.replica.lagging_bytes()).collect());
        let version = self.ctx.state().cluster_version;
        if version >= PLACEMENT_VERSION {
            self.ctx.env.enable_flow_control();
        }
        let logs: Vec<LogSize> = hosted.iter().map(|hosted| logged(hosted, version)).collect();
        // A full log would block writes, and a long one would slow down a restart.
        let (log, replay_bytes) = (self.ctx.env.wal.stats(), logs.iter().map(|log| log.after).sum::<u64>());
        let is_filling = log.full || log.live_bytes > self.ctx.options.wal.max_live_bytes / 2;
        self.ctx.background().set_snapshots_urgent(is_filling || replay_bytes / 2 > self.ctx.options.replay_log_bytes);
        let over = over_budget(&logs, self.replay_budget(first));
        for (hosted, over) in hosted.iter().zip(over) {
            let after_max = if over { 0 } else { bounds.after_max };
            let size = if hosted.replica.leads() { hosted.view.reader().memory().logical_bytes } else { 0 };
            let lagging_max = bounds.lagging_max.max(fair_share.min(size / LAGGING_SHARE));
            hosted.replica.cut_log(CutBounds { after_max, lagging_max, ..bounds }).await;
        }
        if let Some(replica) = self.table.metadata_replica() {
            replica.cut_log(bounds).await;
        }
    }

    fn wal_space(&self, hosted: &[Arc<HostedReplica>]) -> WalSpace {
        let stats = self.ctx.env.wal.stats();
        WalSpace {
            live_bytes: stats.live_bytes,
            live_bytes_max: self.ctx.options.wal.max_live_bytes,
            is_full: stats.full,
            // And the root group's.
            replicas: hosted.len() as u64 + 1,
            leaders: hosted.iter().filter(|hosted| hosted.replica.leads()).count() as u64 + 1,
        }
    }

    /// What all groups may have logged since their last snapshots: as much as they like while replicas catch up after a start,
    /// since snapshots would take the processor and the device from them.
    pub(crate) fn replay_budget(&self, first: &mut StartupCatchUp) -> u64 {
        if first.is_over(&self.table) { self.ctx.options.replay_log_bytes } else { u64::MAX }
    }
}

/// What the node's log has room for.
#[derive(Debug, Clone, Copy)]
struct WalSpace {
    live_bytes: u64,
    live_bytes_max: u64,
    /// Whether its device is full.
    is_full: bool,
    replicas: u64,
    leaders: u64,
}

impl WalSpace {
    /// What each group may keep: `after_max` after its snapshot, and for followers that lag as much, of which all that this node
    /// leads share a quarter of the log. Once that is half full, each may keep its part of a quarter of it after its snapshot,
    /// and half as much for followers, who would need whole snapshots just when the node is busiest. From three quarters on nothing stays
    /// for them: then the log finds enough that may go.
    fn bounds(self, after_max: u64) -> CutBounds {
        let quarter = self.live_bytes_max / 4;
        let has_space = !self.is_full && self.live_bytes <= quarter * 3;
        let lagging_max = if has_space { after_max.min(quarter / self.leaders) } else { 0 };
        if self.live_bytes > self.live_bytes_max / 2 {
            let after_max = after_max.min(quarter / self.replicas);
            return CutBounds { after_max, kept_max: 0, lagging_max: lagging_max / 2 };
        }
        CutBounds { after_max, kept_max: KEPT_BYTES, lagging_max }
    }

    /// The most that one partition may retain for followers, given what each needs now. It gets what the others leave
    /// unused, because the transfer of a large snapshot starts over if the log since then is gone when it ends.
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

/// What a group has logged since its last snapshot, and what the next is taken to write again of that one, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct LogSize {
    after: u64,
    written: u64,
    /// Whether a snapshot would be taken now, and make the log shorter.
    helps: bool,
}

fn logged(hosted: &Arc<HostedReplica>, cluster_version: u32) -> LogSize {
    let replica = &hosted.replica;
    let written = if cluster_version >= WRITES_VERSION { 0 } else { replica.snapshot_written() };
    LogSize { after: replica.replay_bytes(), written, helps: replica.can_snapshot() }
}

/// Which groups take snapshots because all together have logged more than `budget`: those that have logged most, as far as they
/// can and it is worth it, and no more than make up for the excess.
fn over_budget(logs: &[LogSize], budget: u64) -> Vec<bool> {
    let mut excess = logs.iter().map(|log| log.after).sum::<u64>().saturating_sub(budget);
    // If all are over the budget together, the largest has at least twice that.
    let least = budget / BUDGET_SHARE.max(2 * logs.len() as u64);
    let is_worth_it = |log: LogSize| log.helps && log.after >= least.max(log.written / WRITTEN_SHARE);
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
    fn followers_are_waited_for_within_a_quarter_of_the_log_and_not_where_it_has_no_room() {
        let space = WalSpace { live_bytes: 512, live_bytes_max: 1_024, is_full: false, replicas: 64, leaders: 16 };
        assert_eq!(space.bounds(1_000), CutBounds { after_max: 1_000, kept_max: KEPT_BYTES, lagging_max: 16 });
        assert_eq!(space.bounds(15).lagging_max, 15);
        assert_eq!(WalSpace { is_full: true, ..space }.bounds(1_000).lagging_max, 0);
        let pressed = WalSpace { live_bytes: 513, ..space };
        assert_eq!(pressed.bounds(1_000), CutBounds { after_max: 4, kept_max: 0, lagging_max: 8 });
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
        LogSize { after, written, helps: true }
    }

    fn over_of(logs: &[LogSize], budget: u64) -> Vec<usize> {
        over_budget(logs, budget).iter().enumerate().filter(|(_, over)| **over).map(|(at, _)| at).collect()
    }

    fn over(logs: &[(u64, u64)], budget: u64) -> Vec<usize> {
        over_of(&logs.iter().map(|&(after, written)| log(after, written)).collect::<Vec<_>>(), budget)
    }

    #[test]
    fn those_that_have_logged_most_take_snapshots_until_all_together_are_below_the_budget() {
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
        // As many as that, and all small, are over it as well, and then some must.
        assert_eq!(over(&[(1_000, 0); 1_000], 999_999), [0]);
    }

    #[test]
    fn groups_that_cannot_take_one_take_no_places_and_count_as_before() {
        let stuck = LogSize { helps: false, ..log(50, 0) };
        let logs = [&[stuck; CONCURRENT_SNAPSHOTS_MAX][..], &[log(20, 0), log(10, 0), log(10, 0)]].concat();
        assert_eq!(over_of(&logs, 430), [8]);
        assert_eq!(over_of(&logs, 410), [8, 9]);
        assert_eq!(over_of(&logs, 1), [8, 9, 10]);
    }
}
