//! How old what a replica serves may be, without any clock but this node's own.
//!
//! 1. The node asks the leader's node, at its own time f0, for a commit index ([`rounds`](crate::read::rounds)).
//! 2. The leader has a quorum confirm that it leads, by a message sent after the question came, and answers with its
//!    commit index. Everything that was acknowledged before f0 lies at or below it.
//! 3. Once this replica has applied that index, its age is now - f0.
//!
//! An age can so be too long, by as much as the answer took, and never too short, whatever other clocks say.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use stoa_env::{BootTime, Gauge, planted};
use stoa_protocol::LogIndex;

/// How often leaders are asked for replicas that are read: ages stay below half a second in health, with heartbeats of
/// 100 ms. Each question costs two small messages per pair of nodes; the leaders' next heartbeats, which come anyway, confirm
/// that they lead.
pub(crate) const REFRESH_INTERVAL: Duration = Duration::from_millis(200);

/// A replica that nobody has read for this long is not kept fresh: its first read after that may have a long age.
const RECENT_READ: Duration = Duration::from_secs(5);

/// Answers that a replica may have yet to apply. The oldest are kept, so that one that lags still learns its age; what is
/// beyond replaces the last.
pub(crate) const AWAITED_MAX: usize = 8;

const _: () = assert!(RECENT_READ.as_millis() > REFRESH_INTERVAL.as_millis() * 2);

/// What one replica knows of its age.
#[derive(Debug)]
pub(crate) struct Freshness {
    /// When the leader was asked for the newest index that has been applied; [`NEVER`] if none has.
    reached: AtomicU64,
    /// The lowest index that is awaited; `u64::MAX` if none is. Reads look here first, and take the lock only if it is
    /// applied.
    next: AtomicU64,
    /// Indices with the time of their question, both ascending.
    awaited: Mutex<VecDeque<(LogIndex, BootTime)>>,
    /// When the leader was asked last with success.
    pub confirmed_at: AtomicU64,
    /// When the replica was read last, give or take [`RECENT_READ`]` / 8`.
    read: AtomicU64,
    /// Whether the last question brought nothing.
    check_failed: AtomicBool,
    /// Counts what is awaited.
    gauge: Gauge,
}

const NEVER: u64 = 0;

impl Freshness {
    /// Of a replica that has yet to learn its age; `counted` counts what it awaits.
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

    /// The moment whose acknowledged writes are all in what has been applied; `None` if no such moment is known. To be
    /// asked before the rows are read: they may then be newer, never older.
    #[inline]
    pub(crate) fn reached(&self, applied: LogIndex) -> Option<BootTime> {
        if applied.0 >= self.next.load(Ordering::Acquire) {
            self.reach(applied, &mut self.lock());
        }
        match self.reached.load(Ordering::Acquire) {
            NEVER => None,
            at => Some(BootTime(at)),
        }
    }

    /// Notes that the leader, asked at `asked`, has confirmed `index`.
    pub(crate) fn note(&self, sent_at: BootTime, index: LogIndex) {
        self.confirmed_at.fetch_max(sent_at.0, Ordering::Relaxed);
        let mut awaited = self.lock();
        if awaited.back().is_some_and(|(_, newest)| *newest >= sent_at) {
            return; // rounds may end out of their order, and the later one says more
        }
        // A lower index to a later question says more than a higher one to an earlier.
        while awaited.back().is_some_and(|(other, _)| *other >= index)
            || (awaited.len() >= AWAITED_MAX && !planted!(AwaitWithoutBound))
        {
            awaited.pop_back();
        }
        awaited.push_back((index, sent_at));
        self.gauge.note_len(awaited.len());
        self.next.store(awaited[0].0.0, Ordering::Release);
    }

    /// Notes whether a question brought an answer.
    pub(crate) fn set_check_failed(&self, check_failed: bool) {
        self.check_failed.store(check_failed, Ordering::Relaxed);
    }

    /// Whether the last question brought nothing.
    pub(crate) fn last_check_failed(&self) -> bool {
        self.check_failed.load(Ordering::Relaxed)
    }

    /// Notes that the replica is read: it is kept fresh for a while.
    #[inline]
    pub(crate) fn note_read(&self, now: BootTime) {
        // Seldom written, as many threads read it.
        if now.since(BootTime(self.read.load(Ordering::Relaxed))) > RECENT_READ / 8 {
            self.read.store(now.0, Ordering::Relaxed);
        }
    }

    /// Whether the leader should be asked now, in the background.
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

    fn lock(&self) -> MutexGuard<'_, VecDeque<(LogIndex, BootTime)>> {
        self.awaited.lock().unwrap_or_else(|e| e.into_inner())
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
        fresh.note(BootTime(sent_at), LogIndex(index));
    }

    #[test]
    fn an_age_counts_from_the_question_whose_answer_has_been_applied() {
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
    fn a_replica_that_always_lags_still_learns_its_age() {
        let fresh = fresh();
        for round in 1..100 {
            note(&fresh, round * 1_000, round * 10);
            assert!(fresh.lock().len() <= AWAITED_MAX);
        }
        assert_eq!(fresh.gauge.bound_and_high(), (AWAITED_MAX as u64, AWAITED_MAX as u64));
        assert_eq!(reached(&fresh, 70), Some(7_000), "the oldest are kept");
        assert_eq!(reached(&fresh, 990), Some(99_000), "and the newest");
    }

    #[test]
    fn answers_out_of_order_never_make_it_younger_than_it_is() {
        let fresh = fresh();
        note(&fresh, 2_000, 9);
        note(&fresh, 1_000, 7);
        assert_eq!(reached(&fresh, 7), None, "the later question's answer alone is kept");
        note(&fresh, 3_000, 8);
        assert_eq!(reached(&fresh, 8), Some(3_000), "a lower index to a later question says more");
    }

    #[test]
    fn only_what_is_read_is_kept_fresh() {
        let fresh = fresh();
        let at = |ms: u64| BootTime(1 << 50).plus(Duration::from_millis(ms));
        assert!(!fresh.is_due(at(0)), "nobody reads it");
        fresh.note_read(at(0));
        assert!(fresh.is_due(at(1)));
        fresh.note(at(1), LogIndex(1));
        assert!(!fresh.is_due(at(100)), "asked a moment ago");
        assert!(fresh.is_due(at(300)));
        assert!(!fresh.is_due(at(6_000)), "nobody has read it for a while");
    }
}
