//! Bounds the staleness of a replica, using only this node's clock.
//!
//! 1. At its own time `t`, the node requests a read index from the leader (see `reads/read_index.rs`).
//! 2. The leader confirms its leadership with a quorum, by messages sent after the request arrived, and returns its
//!    commit index. That index covers every write that was acknowledged before `t`.
//! 3. Once the replica has applied that index, its staleness is at most `now - t`.
//!
//! The bound can be too high by the duration of the request, but is never too low, whatever other clocks show.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use stoa_env::{BootTime, Gauge, planted};
use stoa_protocol::LogIndex;

use crate::context::{AWAITED_MAX, lock};

/// How often a replica that is being read requests a read index. With heartbeats of 100 ms, staleness stays below half
/// a second. Each request costs two small messages per pair of nodes, because the leaders' regular heartbeats confirm
/// it.
pub(crate) const REFRESH_INTERVAL: Duration = Duration::from_millis(200);

/// A replica that has not been read for this long is not refreshed, so its next read may report a high staleness.
const RECENT_READ: Duration = Duration::from_secs(5);

const _: () = assert!(RECENT_READ.as_millis() > REFRESH_INTERVAL.as_millis() * 2);

const NEVER: u64 = 0;

/// What one replica knows about its staleness.
#[derive(Debug)]
pub(crate) struct Freshness {
    /// The request time of the newest confirmed index that has been applied, or [`NEVER`].
    reached: AtomicU64,
    /// The lowest index in `awaited`, or `u64::MAX`. Reads take the lock only once this index has been applied.
    next: AtomicU64,
    /// Confirmed indexes with their request times, both ascending.
    awaited: Mutex<VecDeque<(LogIndex, BootTime)>>,
    /// The request time of the last successful confirmation.
    pub confirmed_at: AtomicU64,
    /// When the replica was last read, to within an eighth of [`RECENT_READ`].
    read: AtomicU64,
    /// Whether the last read index request failed.
    check_failed: AtomicBool,
    /// Tracks the length of `awaited`.
    gauge: Gauge,
}

impl Freshness {
    /// The state of a replica whose staleness is still unknown.
    pub(crate) fn new(gauge: Gauge) -> Self {
        Self {
            reached: AtomicU64::new(NEVER),
            next: AtomicU64::new(u64::MAX),
            awaited: Mutex::default(),
            confirmed_at: AtomicU64::new(NEVER),
            read: AtomicU64::new(NEVER),
            check_failed: AtomicBool::new(false),
            gauge,
        }
    }

    /// The time up to which the replica has applied all acknowledged writes, if known. Call it before reading the rows,
    /// which can then only be newer.
    #[inline]
    pub(crate) fn reached(&self, applied: LogIndex) -> Option<BootTime> {
        if applied.0 >= self.next.load(Ordering::Acquire) {
            self.reach(applied, &mut lock(&self.awaited));
        }
        match self.reached.load(Ordering::Acquire) {
            NEVER => None,
            at => Some(BootTime(at)),
        }
    }

    /// Records that the leader has confirmed `index`, for a request sent at `sent_at`.
    pub(crate) fn record_confirmed(&self, sent_at: BootTime, index: LogIndex) {
        self.confirmed_at.fetch_max(sent_at.0, Ordering::Relaxed);
        let mut awaited = lock(&self.awaited);
        if awaited.back().is_some_and(|(_, newest)| *newest >= sent_at) {
            return; // Rounds can finish out of order, and the later one gives the tighter bound.
        }
        // A later request with an index that is no higher supersedes an earlier one.
        while awaited.back().is_some_and(|(other, _)| *other >= index)
            || (awaited.len() >= AWAITED_MAX && !planted!(AwaitWithoutBound))
        {
            awaited.pop_back();
        }
        awaited.push_back((index, sent_at));
        self.gauge.observe_len(awaited.len());
        self.next.store(awaited[0].0.0, Ordering::Release);
    }

    pub(crate) fn set_check_failed(&self, check_failed: bool) {
        self.check_failed.store(check_failed, Ordering::Relaxed);
    }

    pub(crate) fn last_check_failed(&self) -> bool {
        self.check_failed.load(Ordering::Relaxed)
    }

    /// Records a read, so that the replica is refreshed for a while.
    #[inline]
    pub(crate) fn record_read(&self, now: BootTime) {
        // Many threads load this value, so it is stored rarely.
        if now.since(BootTime(self.read.load(Ordering::Relaxed))) > RECENT_READ / 8 {
            self.read.store(now.0, Ordering::Relaxed);
        }
    }

    /// Whether a background refresh is due.
    pub(crate) fn is_due(&self, now: BootTime) -> bool {
        let since = |at: &AtomicU64| now.since(BootTime(at.load(Ordering::Relaxed)));
        self.read.load(Ordering::Relaxed) != NEVER
            && since(&self.read) < RECENT_READ
            && since(&self.confirmed_at) >= REFRESH_INTERVAL
    }

    fn reach(&self, applied: LogIndex, awaited: &mut VecDeque<(LogIndex, BootTime)>) {
        while let Some((_, sent_at)) = awaited.front().copied().filter(|(index, _)| *index <= applied) {
            awaited.pop_front();
            self.reached.fetch_max(sent_at.0, Ordering::Release);
        }
        self.next.store(awaited.front().map_or(u64::MAX, |(index, _)| index.0), Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fresh() -> Freshness {
        Freshness::new(stoa_env::Bounds::default().gauge("awaited", AWAITED_MAX as u64))
    }

    fn reached(fresh: &Freshness, applied: u64) -> Option<u64> {
        fresh.reached(LogIndex(applied)).map(|at| at.0)
    }

    fn note(fresh: &Freshness, sent_at: u64, index: u64) {
        fresh.record_confirmed(BootTime(sent_at), LogIndex(index));
    }

    #[test]
    fn staleness_counts_from_the_request_whose_index_has_been_applied() {
        let fresh = fresh();
        assert_eq!(reached(&fresh, 100), None, "nobody has asked");
        note(&fresh, 1_000, 7);
        assert_eq!(reached(&fresh, 6), None, "asked, and not applied");
        note(&fresh, 2_000, 9);
        assert_eq!(reached(&fresh, 8), Some(1_000));
        assert_eq!(reached(&fresh, 9), Some(2_000));
        assert_eq!(reached(&fresh, 9), Some(2_000), "and it stays");
    }

    #[test]
    fn a_replica_that_always_lags_still_learns_its_staleness() {
        let fresh = fresh();
        for round in 1..100 {
            note(&fresh, round * 1_000, round * 10);
            assert!(lock(&fresh.awaited).len() <= AWAITED_MAX);
        }
        assert_eq!(fresh.gauge.bound_and_high(), (AWAITED_MAX as u64, AWAITED_MAX as u64));
        assert_eq!(reached(&fresh, 70), Some(7_000), "the oldest are kept");
        assert_eq!(reached(&fresh, 990), Some(99_000), "and the newest");
    }

    #[test]
    fn responses_out_of_order_never_understate_staleness() {
        let fresh = fresh();
        note(&fresh, 2_000, 9);
        note(&fresh, 1_000, 7);
        assert_eq!(reached(&fresh, 7), None, "the later question's answer alone is kept");
        note(&fresh, 3_000, 8);
        assert_eq!(reached(&fresh, 8), Some(3_000), "a lower index to a later question says more");
    }

    #[test]
    fn only_replicas_that_are_read_are_refreshed() {
        let fresh = fresh();
        let at = |ms: u64| BootTime(1 << 50).plus(Duration::from_millis(ms));
        assert!(!fresh.is_due(at(0)), "nobody reads it");
        fresh.record_read(at(0));
        assert!(fresh.is_due(at(1)));
        fresh.record_confirmed(at(1), LogIndex(1));
        assert!(!fresh.is_due(at(100)), "asked a moment ago");
        assert!(fresh.is_due(at(300)));
        assert!(!fresh.is_due(at(6_000)), "nobody has read it for a while");
    }
}
