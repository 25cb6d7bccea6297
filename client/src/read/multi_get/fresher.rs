//! Looks for a fresher replica after one has reported that it lags.
//!
//! Rows keep their `stale` flag unless a healthy replica has answered with nothing newer.
//!
//! The nearest replica is asked first even when it is known to lag. That costs a round trip within the zone, but every
//! read holds a fallback before it depends on another zone, and the first read after recovery is local again.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use stoa_env::BootTime;
use stoa_protocol::NodeId;
use stoa_protocol::read::{OnStale, ReplicaProgress};
use stoa_protocol::row_block::SubResponseRows;

use super::{MultiGet, ReadContext, Reason, SUB_REQUEST_ATTEMPTS_MAX, State, SubRequest};

/// The longest search, however long the deadline: enough for a handshake with each of the other replicas. Large reads
/// get more, in proportion to the time that the stale response took.
const SEARCH_MAX: Duration = Duration::from_millis(250);

/// A search ends at least this long before the deadline, because timers fire late.
const DEADLINE_MARGIN: Duration = Duration::from_millis(2);

pub(super) struct FresherSearch {
    until: BootTime,
    fallback: Fallback,
}

enum Fallback {
    /// The freshest response so far, and the node that sent it.
    Rows(NodeId, SubResponseRows),
    /// The fallback of the multi-partition sub-request that this one was divided from.
    Parent(usize),
}

impl SubRequest {
    /// When its pause or its search ends.
    pub(super) fn wake_at(&self) -> Option<BootTime> {
        match (&self.search, &self.state) {
            (Some(search), State::Open) => {
                Some(self.retry_at.map_or(search.until, |retry_at| retry_at.min(search.until)))
            }
            _ => self.retry_at,
        }
    }
}

impl MultiGet {
    /// Declares that requests are sent at [`ReadLevel::REPORT_LAG`](stoa_protocol::read::ReadLevel::REPORT_LAG).
    pub(crate) fn expect_lag_reports(&mut self, on_lag: OnStale) {
        self.on_lag = Some(on_lag);
    }

    /// Takes a response from a lagging replica, or one that competes with such a response.
    #[cold]
    pub(super) fn compare_answer(
        &mut self,
        at: usize,
        request: usize,
        rows: SubResponseRows,
        now: BootTime,
        context: &mut ReadContext<'_>,
    ) {
        let (node, took) = (self.requests[request].node, now.since(self.requests[request].sent));
        let mut lags = rows.head.stale;
        // In a chained read, later sub-requests take their keys from this response, so half of the time is kept for
        // them.
        let left = self.deadline.since(now) / if self.is_chained { 2 } else { 1 };
        let limit = left.saturating_sub(DEADLINE_MARGIN.max(left / 4)).min(SEARCH_MAX + took * 4);
        let sub_request = &mut self.sub_requests[at];
        let until = sub_request.search.as_ref().map_or(now.plus(limit), |search| search.until);
        let mut best = (node, rows);
        if let Some(Fallback::Rows(mut loser, kept)) = sub_request.search.take().map(|search| search.fallback) {
            // A merged sub-request also reports the partitions of other replica sets.
            let own = context.routes.of(sub_request.partition);
            let is_own = |progress: &ReplicaProgress| {
                let routes = context.routes.of(progress.partition());
                routes == own || routes.is_empty() || own.is_empty()
            };
            let order = compare_positions(&best.1, &kept, is_own);
            let is_stale = lags && kept.head.stale;
            lags |= order == Some(Ordering::Less);
            if lags && order != Some(Ordering::Greater) {
                (best, loser) = ((loser, kept), node);
            }
            best.1.head.stale = is_stale;
            // Later searches skip the losing replica for a while, unless it is the nearest. Otherwise every read of a
            // partition without a quorum would go to all of its replicas.
            if context.routes.of(sub_request.partition).first().is_some_and(|nearest| nearest.node != loser) {
                context.peers.on_unready(loser, sub_request.partition, now);
            }
        }
        if !lags {
            return self.answered(at, best.1, now, context);
        }
        sub_request.search = Some(Box::new(FresherSearch { until, fallback: Fallback::Rows(best.0, best.1) }));
        sub_request.failed.push(node);
        sub_request.retry_at = None;
        match &sub_request.state {
            State::Open => self.ask_fresher(at, Reason::Retry, now, context),
            State::Replaced(parts) => {
                let parts = parts.clone();
                match self.sub_requests[parts.clone()].iter().any(|part| matches!(part.state, State::GivenUp)) {
                    true => self.use_fallback(at, now, context),
                    false => self.share_search(at, parts),
                }
            }
            State::GivenUp | State::Answered(_) => self.use_fallback(at, now, context),
        }
    }

    /// Lets the parts of a multi-partition sub-request continue its search, if it has one.
    pub(super) fn share_search(&mut self, parent: usize, parts: Range<usize>) {
        let Some(until) = self.sub_requests[parent].search.as_ref().map(|search| search.until) else { return };
        for part in self.sub_requests[parts].iter_mut().filter(|part| part.search.is_none()) {
            part.search = Some(Box::new(FresherSearch { until, fallback: Fallback::Parent(parent) }));
            // The lagging replica may answer again for a single part, so that the others stay fresh.
            part.failed.clear();
        }
    }

    /// Asks the next replica that may be fresher. Falls back when there is none, or no time.
    pub(super) fn ask_fresher(&mut self, at: usize, reason: Reason, now: BootTime, context: &mut ReadContext<'_>) {
        let sub_request = &self.sub_requests[at];
        if sub_request.search.as_ref().is_some_and(|search| search.until <= now)
            || sub_request.attempts == SUB_REQUEST_ATTEMPTS_MAX
        {
            return self.fall_back(at, now, context);
        }
        let pending = || sub_request.pending_requests.iter().map(|&request| &self.requests[request as usize]);
        if pending().any(|request| !request.is_abandoned) {
            return;
        }
        let candidates = context.routes.of(sub_request.partition).iter().map(|route| route.node).filter(|node| {
            !sub_request.failed.contains(node)
                && pending().all(|request| request.node != *node)
                && context.peers.is_responding(*node)
                && !context.peers.is_unusable(*node, sub_request.partition, now)
        });
        match candidates.min_by_key(|node| (context.peers.is_ejected(*node), sub_request.preferred != Some(*node))) {
            Some(node) => self.assign(at, node, reason),
            None if sub_request.pending_requests.is_empty() => self.fall_back(at, now, context),
            // The replica's node was ejected after it was asked, perhaps only for a slow handshake. Later reads skip
            // it.
            None => {}
        }
    }

    /// Ends the search of a sub-request that is still open.
    pub(super) fn fall_back(&mut self, at: usize, now: BootTime, context: &mut ReadContext<'_>) {
        if matches!(self.sub_requests[at].state, State::Open) {
            self.use_fallback(at, now, context);
        }
    }

    fn use_fallback(&mut self, at: usize, now: BootTime, context: &mut ReadContext<'_>) {
        match self.sub_requests[at].search.take().map(|search| search.fallback) {
            Some(Fallback::Rows(_, rows)) => self.answered(at, rows, now, context),
            Some(Fallback::Parent(parent)) => self.use_fallback(parent, now, context),
            None => {}
        }
    }
}

/// Compares two responses to a sub-request by applied log entries; ages are only upper bounds. `None` if they come from
/// different logs, as after a split.
fn compare_positions(
    one: &SubResponseRows,
    other: &SubResponseRows,
    is_own: impl Fn(&ReplicaProgress) -> bool,
) -> Option<Ordering> {
    let logs =
        |rows: &SubResponseRows| BTreeSet::from_iter(rows.reaches().filter(&is_own).map(ReplicaProgress::partition));
    let same_logs = one.head.incarnation == other.head.incarnation && logs(one) == logs(other);
    let applied = |rows: &SubResponseRows| {
        let indexes = || rows.reaches().filter(&is_own).map(|progress| progress.applied().0);
        let lowest = if rows.reaches().len() == 0 { Some(rows.head.applied.0) } else { indexes().min() };
        (indexes().map(u128::from).sum::<u128>(), lowest)
    };
    same_logs.then(|| applied(one).cmp(&applied(other)))
}
