//! Decides whether a peer lags in a way that throttling can help. This is a state machine without a clock.
//!
//! For each partition, it remembers the leader's applied index as a *mark*, and sets a new mark once the peer has
//! reached it. The peer lags while a mark is overdue. Writes are not throttled for a peer that makes no progress, as
//! with a stalled disk, nor indefinitely for one that is too slow.

use std::collections::BTreeMap;
use std::time::Duration;

use stoa_env::{BootTime, planted};
use stoa_protocol::{LogIndex, PartitionId};

/// A mark is overdue after this long. The actual lag can be twice as long, and the staleness of reads adds to that.
const LAG_MIN: Duration = Duration::from_millis(150);
/// A peer counts as stalled if it has made no progress toward an overdue mark for this long.
const STALL_MAX: Duration = Duration::from_secs(2);
/// The stall limit while the peer has replicas to start, which show no progress until they have replayed their logs.
const STARTUP_STALL_MAX: Duration = Duration::from_secs(10);
/// A mark is ignored after this long.
const THROTTLE_MAX: Duration = Duration::from_secs(30);

/// The applied index of a partition on its leader and on the peer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Progress {
    pub partition: PartitionId,
    pub leader: LogIndex,
    pub follower: LogIndex,
}

#[derive(Debug, Clone, Copy)]
struct Mark {
    index: LogIndex,
    since: BootTime,
    /// The peer's index at the last poll.
    follower: LogIndex,
    was_overdue: bool,
}

/// The lag of one peer.
#[derive(Debug, Default)]
pub(crate) struct Lag {
    marks: BTreeMap<PartitionId, Mark>,
    /// When the peer last made progress toward an overdue mark.
    moved: Option<BootTime>,
    was_silent: bool,
}

impl Lag {
    /// Records a failed poll. The next response counts as progress, because the peer may have restarted and have no
    /// replicas to report yet.
    pub fn record_failed_poll(&mut self) {
        self.was_silent = true;
    }

    /// Records the result of a poll that was sent at `now`. Returns whether writes should be throttled.
    pub fn observe(&mut self, progress: impl Iterator<Item = Progress>, now: BootTime) -> bool {
        let (before, mut is_overdue, mut stall_max) = (std::mem::take(&mut self.marks), false, STALL_MAX);
        if std::mem::take(&mut self.was_silent) {
            self.moved = Some(now);
        }
        for Progress { partition, leader, follower } in progress {
            let old = before.get(&partition);
            if old.is_some_and(|mark| mark.was_overdue && follower > mark.follower) {
                self.moved = Some(now);
            }
            let open = old.filter(|mark| follower < mark.index);
            let (index, since) = open.map_or((leader, now), |mark| (mark.index, mark.since));
            let was_overdue = (LAG_MIN..THROTTLE_MAX).contains(&now.since(since));
            is_overdue |= was_overdue;
            if was_overdue && follower == LogIndex(0) {
                stall_max = STARTUP_STALL_MAX;
            }
            self.marks.insert(partition, Mark { index, since, follower, was_overdue });
        }
        is_overdue && self.moved.is_some_and(|moved| now.since(moved) < stall_max || planted!(HoldInVain))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The tenths of a second in which writes are throttled, while the leader applies ten entries in each and the peer
    /// is at `follower`.
    fn held(tenths: u64, follower: impl Fn(u64) -> u64) -> Vec<u64> {
        let mut lag = Lag::default();
        let mut observe = |at: &u64| {
            let (partition, leader, follower) = (PartitionId(2), LogIndex(1_000 + at * 10), LogIndex(follower(*at)));
            lag.observe([Progress { partition, leader, follower }].into_iter(), BootTime(at * 100_000_000))
        };
        (0..tenths).filter(&mut observe).collect()
    }

    #[test]
    fn a_follower_causes_throttling_only_while_it_catches_up() {
        assert_eq!(held(50, |at| 990 + at * 10), [0; 0]);
        assert_eq!(held(50, |at| (at * 200).min(1_000 + at * 10)), [3, 4]);
    }

    #[test]
    fn a_stalled_follower_causes_only_brief_throttling() {
        assert_eq!(held(400, |_| 7), [0; 0]);
        assert_eq!(held(400, |at| at.min(5)), (3..25).collect::<Vec<_>>());
    }

    #[test]
    fn a_halted_replica_causes_no_throttling_while_the_others_on_its_node_advance() {
        let mut lag = Lag::default();
        for at in 1..50 {
            let progress_of = |id, follower| Progress {
                partition: PartitionId(id),
                leader: LogIndex(at),
                follower: LogIndex(follower),
            };
            assert!(!lag.observe([progress_of(2, 0), progress_of(3, at)].into_iter(), BootTime(at * 300_000_000)));
        }
    }

    #[test]
    fn a_restarted_node_causes_throttling_before_its_replicas_have_started() {
        let mut lag = Lag::default();
        let progress_of = Progress { partition: PartitionId(2), leader: LogIndex(9), follower: LogIndex(0) };
        lag.observe([progress_of].into_iter(), BootTime(0));
        lag.record_failed_poll();
        assert_eq!(
            [3, 12, 13].map(|at| lag.observe([progress_of].into_iter(), BootTime(at * 1_000_000_000))),
            [true, true, false]
        );
    }

    #[test]
    fn throttling_ends_for_a_follower_that_is_too_slow() {
        assert_eq!(held(900, |at| at), (3..300).collect::<Vec<_>>());
    }
}
