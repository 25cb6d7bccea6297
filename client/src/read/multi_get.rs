//! One multi-get as a state machine. It turns sub-requests into one request per node, and handles hedging, failover,
//! the limit on attempts and the deadline.
//!
//! It sends nothing and reads no clock. The driver performs each [`MultiGet::poll_action`], reports the outcomes, and
//! calls [`MultiGet::on_timer`] at [`MultiGet::poll_timeout`], until [`MultiGet::is_done`].
//!
//! A sub-request goes to the best replica. In order of importance, that is one that has not failed in this round, is
//! not ejected, is ready, is the leader if the read needs it, and is in the client's zone.
//!
//! | Event | Reaction |
//! |---|---|
//! | A request is slower than usual for its peer | It is hedged, if the budget allows |
//! | A silent peer is ejected | Fail over, outside the budget. If all are ejected, wait the full silence timeout |
//! | A sub-request or request fails | Retry elsewhere at once, or after a pause if all replicas have failed |
//! | A node is overloaded | Retry elsewhere within the budget, else after a pause, unless the deadline is sooner |
//! | A replica reports that it lags | Keep its response as a fallback, and ask each other replica once |
//! | A replica is cold | Ask another at once. If none is warm and available, the nearest cold one serves |
//! | A replica has moved | Retry elsewhere, and refresh the map |
//! | A node declines multi-partition sub-requests | Divide them by partition. Requests in flight continue |
//! | A request is rejected | The whole read fails with that error |
//! | The deadline passes | The read ends with the responses so far |
//!
//! The first valid response to a sub-request wins and later ones are dropped, so its rows always come from one replica.

mod cold;
mod fresher;
mod requests;
mod retries;
mod rounds;
mod slow_peers;

use std::ops::Range;
use std::time::Duration;

use smallvec::SmallVec;
use stoa_env::BootTime;
use stoa_protocol::limits::DEADLINE_US_MAX;
use stoa_protocol::read::OnStale;
use stoa_protocol::row_block::SubResponseRows;
use stoa_protocol::{ErrorBody, ErrorCode, MapVersion, NodeId, PartitionId};

use self::fresher::FresherSearch;
use self::rounds::round_pause;
pub use self::rounds::{ROUND_PAUSE, ROUND_PAUSE_MAX};
use crate::cluster::peers::{PeerFailure, Peers};
use crate::cluster::routes::Route;
pub use crate::cluster::shared::{ReadContext, SUB_REQUEST_ATTEMPTS_MAX};
use crate::read::quota_slots::QuotaSlot;
use crate::read::split::SubRequestWeight;

const _: () = assert!(
    // Except for the first ten and a few before the deadline, each round lasts at least half of the longest pause.
    (SUB_REQUEST_ATTEMPTS_MAX as u64 / 3 - 10) * (ROUND_PAUSE_MAX.as_micros() as u64 / 2) > DEADLINE_US_MAX / 3,
    "a read must not run out of attempts long before its deadline"
);

/// The hedge delay for a request that may have to wait for a leader. It is twice the two cross-zone round trips that a
/// leader's confirmation takes through another replica.
pub const WAITING_HEDGE_DELAY: Duration = Duration::from_millis(20);

/// An action that the driver must perform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Send a request with these [sub-requests](MultiGet::sub_requests_of) to a node.
    Send {
        /// The request's number in this read.
        request: usize,
        /// The destination.
        node: NodeId,
        /// Why the request is sent.
        reason: Reason,
    },
    /// Fetch a map newer than this version, and report it with [`MultiGet::on_map`].
    RefreshMap {
        /// The version that is too old.
        newer_than: MapVersion,
    },
}

/// Why a request is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// It is the first attempt.
    First,
    /// Another replica failed.
    Retry,
    /// Another replica is slow. The hedge budget pays for this request.
    Hedge,
    /// Another replica's node was ejected for not responding.
    Ejected,
}

/// Why a whole request returned no results.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RequestFailure {
    /// No valid response arrived.
    Peer(PeerFailure),
    /// The node responded with an error.
    Refused(ErrorBody),
}

/// Whether a second replica is asked while the first one is slow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Hedging {
    /// Yes, within the budget.
    #[default]
    On,
    /// No. A replica that fails, or whose node is ejected, is still replaced by another.
    Off,
}

/// The request counts and duration of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ReadStats {
    /// All requests sent, for any reason.
    pub requests: u32,
    /// Hedges among them.
    pub hedges: u32,
    /// Requests sent because another had failed.
    pub retries: u32,
    /// Requests sent because a peer was ejected.
    pub ejected: u32,
    /// The time from the call to its answer.
    pub elapsed: Duration,
}

/// One multi-get.
pub struct MultiGet {
    sub_requests: Vec<SubRequest>,
    requests: SmallVec<[Request; 1]>,
    /// Pending actions, with the next one last.
    actions: SmallVec<[Action; 2]>,
    /// The sub-requests that are not packed into requests yet, in descending order of node and reason.
    assigned: SmallVec<[((NodeId, Reason), Indexes); 1]>,
    open: usize,
    deadline: BootTime,
    /// Whether nodes may have to wait before they respond. If so, their silence is at first no sign of failure.
    may_wait: bool,
    /// Set if the `stale` flag of an answer means that its replica lags: what to do if no replica is healthy.
    on_lag: Option<OnStale>,
    /// Whether the keys of later sub-requests come from the responses to earlier ones.
    is_chained: bool,
    accepts_cold: bool,
    hedging: Hedging,
    rejection: Option<ErrorBody>,
    map_wanted: Option<MapVersion>,
    /// When the project will have quota for this read, if the read has had to wait for quota.
    slot: Option<QuotaSlot>,
    stats: ReadStats,
}

/// Indexes of sub-requests. Most reads have one request with a few of them, which need no allocation.
type Indexes = SmallVec<[u32; 4]>;

struct SubRequest {
    partition: PartitionId,
    weight: SubRequestWeight,
    /// The node to ask first unless it is ejected: the partition's leader, if only that can respond without asking
    /// others.
    preferred: Option<NodeId>,
    state: State,
    /// The numbers of the unfinished requests that carry it.
    pending_requests: SmallVec<[u32; 3]>,
    /// Nodes that failed in this round of attempts. A round ends with a pause once no untried replica is left.
    failed: Vec<NodeId>,
    /// Nodes that have declined it because they are cold.
    declined: Vec<NodeId>,
    attempts: u8,
    rounds: u8,
    /// When to ask again, after a pause.
    retry_at: Option<BootTime>,
    last_error: Option<Box<ErrorBody>>,
    /// The search for a fresher replica. It is set while a stale response is kept as the fallback.
    search: Option<Box<FresherSearch>>,
}

impl SubRequest {
    fn new((partition, weight): (PartitionId, SubRequestWeight)) -> Self {
        Self {
            partition,
            weight,
            preferred: None,
            state: State::Open,
            pending_requests: SmallVec::new(),
            failed: Vec::new(),
            declined: Vec::new(),
            attempts: 0,
            rounds: 0,
            retry_at: None,
            last_error: None,
            search: None,
        }
    }
}

enum State {
    Open,
    Answered(SubResponseRows),
    /// The attempts are used up, or there is no time for another.
    GivenUp,
    /// It is replaced by its parts, which have these indexes. An empty range marks a part whose parent got a response.
    Replaced(Range<usize>),
}

struct Request {
    node: NodeId,
    sent: BootTime,
    sub_requests: Indexes,
    /// The number of its sub-requests that have no response from any node yet.
    open: usize,
    ended: bool,
    /// Whether it is no longer awaited, as after its node was ejected. A late response is still accepted.
    is_abandoned: bool,
    hedge_at: Option<BootTime>,
    /// Whether it counts among its node's unanswered requests. A request that may wait counts only from `hedge_at` on.
    /// So does a hedge, because the first request often completes before any node could have served the hedge.
    counts_as_unanswered: bool,
    /// Until this time, a missing response does not count against its node.
    grace_until: BootTime,
    avoids_cold: bool,
}

impl MultiGet {
    /// A read of these sub-requests, each given by its partition and size, that ends by `deadline`.
    pub fn new(sub_requests: impl Iterator<Item = (PartitionId, SubRequestWeight)>, deadline: BootTime) -> Self {
        let sub_requests: Vec<SubRequest> = sub_requests.map(SubRequest::new).collect();
        Self {
            open: sub_requests.len(),
            sub_requests,
            requests: SmallVec::new(),
            actions: SmallVec::new(),
            assigned: SmallVec::new(),
            deadline,
            may_wait: false,
            on_lag: None,
            is_chained: false,
            accepts_cold: false,
            hedging: Hedging::On,
            rejection: None,
            map_wanted: None,
            slot: None,
            stats: ReadStats::default(),
        }
    }

    /// Declares that nodes may wait before they respond, for at most half of the time that they are given. Call it
    /// before [`MultiGet::start`].
    pub fn expect_waits(&mut self) {
        self.may_wait = true;
    }

    /// Turns hedging on or off. It is on by default.
    pub fn set_hedging(&mut self, hedging: Hedging) {
        self.hedging = hedging;
    }

    /// Sends each sub-request to the given node first, even if another is nearer. It is for reads that need a
    /// partition's leader. Call it before [`MultiGet::start`].
    pub fn prefer(&mut self, first: impl Fn(PartitionId) -> Option<NodeId>) {
        self.sub_requests.iter_mut().for_each(|sub_request| sub_request.preferred = first(sub_request.partition));
    }

    /// Sends all sub-requests. Call it once, before reporting any event.
    pub fn start(&mut self, now: BootTime, context: &mut ReadContext<'_>) {
        self.start_from(0, now, context);
    }

    /// Sends the sub-requests from index `first` on.
    pub(crate) fn start_from(&mut self, first: usize, now: BootTime, context: &mut ReadContext<'_>) {
        let (ejected, all_are_ready) = (context.peers.ejected(), context.peers.all_are_ready(now));
        // Assign runs of sub-requests whose nearest usable replica is on the same node. Usually one run has all of
        // them.
        let mut at = first;
        while at < self.sub_requests.len() {
            let nearest = |sub_request: &SubRequest| {
                let route =
                    context.routes.of(sub_request.partition).iter().find(|route| !ejected.contains(&route.node));
                route.filter(|_| all_are_ready && sub_request.preferred.is_none()).map(|route| route.node)
            };
            let Some(node) = nearest(&self.sub_requests[at]) else {
                self.ask(at, Reason::First, now, context);
                at += 1;
                continue;
            };
            let end = at
                + self.sub_requests[at..].iter().take_while(|sub_request| nearest(sub_request) == Some(node)).count();
            self.sub_requests[at..end].iter_mut().for_each(|sub_request| sub_request.attempts += 1);
            self.assigned_to(node, Reason::First).extend(at as u32..end as u32);
            at = end;
        }
        self.flush(now, context);
    }

    /// Like [`MultiGet::start_from`], but sub-requests with a replica on `node` wait until it has quota at `due`.
    pub(crate) fn start_at_slot(
        &mut self,
        first: usize,
        slot @ (due, node): QuotaSlot,
        now: BootTime,
        context: &mut ReadContext<'_>,
    ) {
        self.slot = Some(slot);
        for at in first..self.sub_requests.len() {
            match context.routes.of(self.sub_requests[at].partition).iter().any(|route| route.node == node) {
                true => self.sub_requests[at].retry_at = Some(due),
                false => self.ask(at, Reason::First, now, context),
            }
        }
        self.flush(now, context);
    }

    /// When and on which node the read will have quota, if that time is still in the future.
    pub(crate) fn slot(&self, now: BootTime) -> Option<QuotaSlot> {
        self.slot.filter(|(due, _)| *due > now)
    }

    /// Handles the response to a request, which has one result for each of its sub-requests, in order.
    pub fn on_answer(
        &mut self,
        request: usize,
        results: Vec<Result<SubResponseRows, ErrorBody>>,
        now: BootTime,
        context: &mut ReadContext<'_>,
    ) {
        let Some(sub_requests) = self.end(request) else { return };
        assert_eq!(results.len(), sub_requests.len(), "the driver checks that an answer fits its request");
        let (node, sent) = (self.requests[request].node, self.requests[request].sent);
        match self.may_wait {
            true => context.peers.on_heard(node, now), // a wait on the node is not latency
            false => context.peers.on_answer(node, now.since(sent), now),
        }
        if results.iter().all(Result::is_ok) {
            context.peers.on_ping(node, true, now);
        }
        let mut has_hedge_token = None;
        for (at, result) in sub_requests.into_iter().zip(results) {
            match result {
                Ok(answer)
                    if self.on_lag.is_some()
                        && (answer.head.stale || self.sub_requests[at as usize].search.is_some()) =>
                {
                    self.compare_answer(at as usize, request, answer, now, context);
                }
                Ok(answer) => self.answered(at as usize, answer, now, context),
                Err(error) => self.failed(at as usize, node, error, &mut has_hedge_token, now, context),
            }
        }
        self.flush(now, context);
    }

    /// Handles a node declining the multi-partition sub-requests of a request.
    ///
    /// Unless those already have responses, every open sub-request is replaced by the parts that `divide` returns
    /// for it, so that no request has both kinds. The parts get the next indexes, inherit its pause, and go to the same
    /// node first. A late response to the undivided sub-request is still accepted.
    pub(crate) fn on_declined(
        &mut self,
        request: usize,
        mut divide: impl FnMut(usize) -> Vec<(PartitionId, SubRequestWeight)>,
        now: BootTime,
        context: &mut ReadContext<'_>,
    ) {
        let (node, count) = (self.requests[request].node, self.sub_requests.len());
        context.peers.on_heard(node, now);
        if self.end(request).is_none() || self.requests[request].open == 0 {
            return;
        }
        for at in 0..count {
            let parts = if matches!(self.sub_requests[at].state, State::Open) { divide(at) } else { Vec::new() };
            if parts.is_empty() {
                continue;
            }
            let numbers = self.sub_requests.len()..self.sub_requests.len() + parts.len();
            let (retry_at, failed) = (self.sub_requests[at].retry_at, self.sub_requests[at].failed.clone());
            self.replace(at, State::Replaced(numbers.clone()));
            self.open += parts.len();
            self.sub_requests.extend(parts.into_iter().map(|part| SubRequest {
                preferred: Some(node),
                retry_at,
                failed: failed.clone(),
                ..SubRequest::new(part)
            }));
            self.share_search(at, numbers.clone());
            numbers.filter(|_| retry_at.is_none()).for_each(|part| self.ask(part, Reason::Retry, now, context));
        }
        self.flush(now, context);
    }

    /// Handles a request that returned no results.
    pub fn on_failure(
        &mut self,
        request: usize,
        failure: RequestFailure,
        now: BootTime,
        context: &mut ReadContext<'_>,
    ) {
        let Some(sub_requests) = self.end(request) else { return };
        let (node, sent) = (self.requests[request].node, self.requests[request].sent);
        let error = match failure {
            RequestFailure::Peer(failure) => {
                context.peers.on_failure(node, sent, failure, now);
                ErrorBody::new(ErrorCode::NoQuorum, format!("node {node} did not respond"))
            }
            RequestFailure::Refused(error) => {
                context.peers.on_answer(node, now.since(sent), now);
                error
            }
        };
        let mut has_hedge_token = None;
        for at in sub_requests {
            self.failed(at as usize, node, error.clone(), &mut has_hedge_token, now, context);
        }
        self.flush(now, context);
    }

    /// Handles the hedges, ejections and retries that are due.
    pub fn on_timer(&mut self, now: BootTime, context: &mut ReadContext<'_>) {
        if now >= self.deadline {
            return;
        }
        for at in 0..self.requests.len() {
            let request = &self.requests[at];
            if request.ended || request.is_abandoned {
                continue;
            }
            if self.should_fail_over(request, now, context) {
                self.fail_over(at, now, context);
            } else if request.hedge_at.is_some_and(|hedge_at| hedge_at <= now) {
                self.requests[at].hedge_at = None;
                if !std::mem::replace(&mut self.requests[at].counts_as_unanswered, true) {
                    context.peers.on_sent(self.requests[at].node, now);
                }
                self.hedge(at, now, context);
            }
        }
        for at in 0..self.sub_requests.len() {
            if self.sub_requests[at].wake_at().is_some_and(|wake| wake <= now) {
                self.sub_requests[at].retry_at = None;
                self.ask(at, Reason::Retry, now, context);
            }
        }
        self.flush(now, context);
    }

    /// Handles a newer map in `context`. Paused sub-requests are retried immediately.
    pub fn on_map(&mut self, now: BootTime, context: &mut ReadContext<'_>) {
        self.map_wanted = None;
        for at in 0..self.sub_requests.len() {
            if self.sub_requests[at].retry_at.take().is_some() {
                self.sub_requests[at].failed.clear();
                self.ask(at, Reason::Retry, now, context);
            }
        }
        self.flush(now, context);
    }

    /// Declares a chained read, in which the keys of later sub-requests come from the responses to earlier ones. A
    /// sub-request then keeps its response, because keys may already have been derived from it.
    pub(crate) fn expect_rounds(&mut self) {
        self.is_chained = true;
    }

    /// Adds sub-requests, which [`MultiGet::start_from`] then sends.
    pub(crate) fn extend(&mut self, sub_requests: impl ExactSizeIterator<Item = (PartitionId, SubRequestWeight)>) {
        self.open += sub_requests.len();
        self.sub_requests.extend(sub_requests.map(SubRequest::new));
    }

    /// The response to a sub-request, if it has arrived.
    #[inline]
    pub(crate) fn answer(&self, sub_request: usize) -> Option<&SubResponseRows> {
        if let State::Answered(rows) = &self.sub_requests.get(sub_request)?.state { Some(rows) } else { None }
    }

    /// The sub-requests that still wait for a response.
    pub(crate) fn open_sub_requests(&self) -> impl Iterator<Item = usize> {
        (0..self.sub_requests.len()).filter(|at| matches!(self.sub_requests[*at].state, State::Open))
    }

    pub(crate) fn is_rejected(&self) -> bool {
        self.rejection.is_some()
    }

    /// The next action to perform.
    pub fn poll_action(&mut self) -> Option<Action> {
        self.actions.pop()
    }

    /// The latest time to call [`MultiGet::on_timer`]. It is never after the deadline.
    pub fn poll_timeout(&self, now: BootTime, peers: &mut Peers) -> BootTime {
        let waiting = self.requests.iter().filter(|request| !request.ended && !request.is_abandoned);
        let requests = waiting.map(|request| {
            let silent_at = peers.silent_at(request.node, request.sent, now).max(request.grace_until);
            request.hedge_at.map_or(silent_at, |hedge_at| hedge_at.min(silent_at))
        });
        let next = requests.min().unwrap_or(self.deadline);
        let pauses = self.sub_requests.iter().filter_map(SubRequest::wake_at);
        pauses.min().unwrap_or(next).min(next).min(self.deadline)
    }

    /// Whether there is nothing left to wait for.
    pub fn is_done(&self, now: BootTime) -> bool {
        self.open == 0 || self.rejection.is_some() || now >= self.deadline
    }

    /// The indexes of the sub-requests that a request carries, in order.
    pub fn sub_requests_of(&self, request: usize) -> &[u32] {
        &self.requests[request].sub_requests
    }

    /// The partitions of the sub-requests that have no response yet.
    pub(crate) fn awaited(&self) -> impl Iterator<Item = PartitionId> {
        let open = self.sub_requests.iter().filter(|sub_request| matches!(sub_request.state, State::Open));
        open.filter(|sub_request| sub_request.search.is_none()).map(|sub_request| sub_request.partition)
    }

    /// The highest number of attempts of any sub-request.
    pub fn attempts_worst(&self) -> u8 {
        self.sub_requests.iter().map(|sub_request| sub_request.attempts).max().unwrap_or(0)
    }

    /// Ends the read. Returns each sub-request's response, if any, and the statistics, or the error that rejected the
    /// read.
    pub fn finish(
        mut self,
        now: BootTime,
        context: &mut ReadContext<'_>,
    ) -> Result<(Vec<Option<SubResponseRows>>, ReadStats), ErrorBody> {
        if self.open > 0 {
            (0..self.sub_requests.len()).for_each(|at| self.fall_back(at, now, context));
        }
        self.abandon(now, context.peers);
        if let Some(error) = self.rejection.take() {
            return Err(error);
        }
        let refuses_lag = self.on_lag == Some(OnStale::Refuse);
        let answer = |sub_request: SubRequest| match sub_request.state {
            State::Answered(answer) if refuses_lag && answer.head.stale => None,
            State::Answered(answer) => Some(answer),
            State::Open | State::GivenUp | State::Replaced(_) => None,
        };
        Ok((self.sub_requests.into_iter().map(answer).collect(), self.stats))
    }

    /// The last error of each sub-request that has no response.
    pub fn last_errors(&self) -> impl Iterator<Item = &ErrorBody> {
        let open =
            self.sub_requests.iter().filter(|sub_request| matches!(sub_request.state, State::Open | State::GivenUp));
        open.filter(|sub_request| sub_request.search.is_none())
            .filter_map(|sub_request| sub_request.last_error.as_deref())
    }

    /// Why a sub-request has no response.
    pub(crate) fn failure(&self, now: BootTime) -> Option<ErrorBody> {
        let Some((due, node)) = self.slot(now).filter(|_| self.open > 0) else {
            let is_stale = |of: &SubRequest| matches!(&of.state, State::Answered(answer) if answer.head.stale);
            let is_refused = self.on_lag == Some(OnStale::Refuse) && self.sub_requests.iter().any(is_stale);
            let lag = || ErrorBody::new(ErrorCode::NoQuorum, "every replica that answered lags or has no quorum");
            return self.last_errors().next().cloned().or_else(|| is_refused.then(lag));
        };
        let error = ErrorBody::new(ErrorCode::QuotaExceeded, format!("project quota exceeded on node {node}"));
        Some(ErrorBody { retry_after_ms: due.since(now).as_micros().div_ceil(1_000) as u32, ..error })
    }

    /// Asserts the invariants.
    pub fn check(&self) {
        let open = self.sub_requests.iter().filter(|sub_request| matches!(sub_request.state, State::Open)).count();
        assert_eq!(self.open, open, "sections without an answer are counted once");
        for (at, sub_request) in self.sub_requests.iter().enumerate() {
            assert!(sub_request.attempts <= SUB_REQUEST_ATTEMPTS_MAX, "section {at} was asked too often");
            assert!(
                sub_request.pending_requests.iter().all(|&r| !self.requests[r as usize].ended),
                "section {at} waits for nothing"
            );
            let waits =
                !sub_request.pending_requests.is_empty() || sub_request.retry_at.is_some() || self.rejection.is_some();
            assert!(
                waits || !matches!(sub_request.state, State::Open) || self.requests.is_empty(),
                "section {at} is stuck"
            );
        }
        for request in &self.requests {
            let open = |at: &&u32| matches!(self.sub_requests[**at as usize].state, State::Open);
            assert!(request.ended || request.open == request.sub_requests.iter().filter(open).count());
        }
    }

    /// Marks a request as ended, and returns its sub-requests. `None` if it had already ended.
    fn end(&mut self, request: usize) -> Option<Indexes> {
        let ended = &mut self.requests[request];
        if std::mem::replace(&mut ended.ended, true) {
            return None;
        }
        let sub_requests = std::mem::take(&mut ended.sub_requests);
        for &at in &sub_requests {
            match &mut self.sub_requests[at as usize].pending_requests {
                alone if alone.len() == 1 => alone.clear(),
                pending_requests => pending_requests.retain(|r| *r as usize != request),
            }
        }
        Some(sub_requests)
    }

    fn answered(&mut self, at: usize, answer: SubResponseRows, now: BootTime, context: &mut ReadContext<'_>) {
        match &self.sub_requests[at].state {
            State::Answered(_) => return,
            State::Open => self.open -= 1,
            State::GivenUp => {}
            // This is a part whose parent already has a response.
            State::Replaced(parts) if parts.is_empty() => return,
            State::Replaced(parts) => {
                for part in parts.clone() {
                    // In a chained read, a part keeps its response, because later keys may have been derived from it.
                    if !self.is_chained || self.answer(part).is_none() {
                        self.replace(part, State::Replaced(0..0));
                    }
                }
                self.sub_requests[at].state = State::Answered(answer);
                return;
            }
        }
        let sub_request = &mut self.sub_requests[at];
        sub_request.state = State::Answered(answer);
        sub_request.retry_at = None;
        for &other in &sub_request.pending_requests {
            let other = &mut self.requests[other as usize];
            other.open -= 1;
            if other.open == 0 {
                if !self.may_wait && other.counts_as_unanswered {
                    context.peers.on_overtaken(other.node, now.since(other.sent), now);
                }
                other.is_abandoned = true; // it has no open sub-request left
            }
        }
    }

    /// Ends the attempts for a sub-request, and puts it in this state.
    fn replace(&mut self, at: usize, state: State) {
        let sub_request = &mut self.sub_requests[at];
        sub_request.retry_at = None;
        if let State::Open = std::mem::replace(&mut sub_request.state, state) {
            self.open -= 1;
            sub_request.pending_requests.iter().for_each(|request| self.requests[*request as usize].open -= 1);
        }
    }

    /// Assigns a sub-request to its best replica, schedules a retry after a pause, or gives up on it.
    fn ask(&mut self, at: usize, reason: Reason, now: BootTime, context: &mut ReadContext<'_>) {
        let sub_request = &self.sub_requests[at];
        if !matches!(sub_request.state, State::Open) {
            return;
        }
        if sub_request.search.is_some() {
            return self.ask_fresher(at, reason, now, context);
        }
        if sub_request.attempts == SUB_REQUEST_ATTEMPTS_MAX {
            if sub_request.pending_requests.is_empty() {
                self.sub_requests[at].state = State::GivenUp;
                self.open -= 1;
            }
            return;
        }
        match self.choose(at, now, context) {
            Some((route, untried)) if untried => self.assign(at, route.node, reason),
            // Another request is pending.
            _ if sub_request.pending_requests.iter().any(|&r| !self.requests[r as usize].is_abandoned) => {}
            choice => {
                if choice.is_none() {
                    self.want_map(context.routes.map().version);
                }
                let sub_request = &mut self.sub_requests[at];
                sub_request.failed.clear();
                let pause = round_pause(sub_request.rounds, self.deadline.since(now), context.random);
                sub_request.rounds = sub_request.rounds.saturating_add(1);
                sub_request.retry_at = Some(now.plus(pause));
            }
        }
    }

    /// The best replica that has no pending request for a sub-request. The flag is false if it failed in this round.
    fn choose(&self, at: usize, now: BootTime, context: &ReadContext<'_>) -> Option<(Route, bool)> {
        let sub_request = &self.sub_requests[at];
        let busy = |node| sub_request.pending_requests.iter().any(|&r| self.requests[r as usize].node == node);
        let rank = |route: &Route| {
            let failed = sub_request.failed.contains(&route.node);
            let ejected = context.peers.rank_if_ejected(route.node);
            let unusable = context.peers.is_unusable(route.node, sub_request.partition, now);
            let cold = sub_request.knows_cold(route.node, now, context);
            (failed, ejected, unusable, cold, sub_request.preferred.is_some_and(|first| first != route.node))
        };
        // `min_by_key` keeps the first of equals: the nearest.
        let routes = context.routes.of(sub_request.partition);
        let best = routes.iter().filter(|route| !busy(route.node)).min_by_key(|r| rank(r));
        best.map(|route| (*route, !sub_request.failed.contains(&route.node)))
    }

    fn assign(&mut self, at: usize, node: NodeId, reason: Reason) {
        self.sub_requests[at].attempts += 1;
        self.assigned_to(node, reason).push(at as u32);
    }

    fn assigned_to(&mut self, node: NodeId, reason: Reason) -> &mut Indexes {
        let at = self.assigned.binary_search_by(|(other, _)| (node, reason).cmp(other)).unwrap_or_else(|at| {
            self.assigned.insert(at, ((node, reason), Indexes::new()));
            at
        });
        &mut self.assigned[at].1
    }

    fn want_map(&mut self, newer_than: MapVersion) {
        if self.map_wanted.is_none_or(|wanted| wanted < newer_than) {
            self.map_wanted = Some(newer_than);
            self.actions.insert(0, Action::RefreshMap { newer_than });
        }
    }

    fn abandon(&mut self, now: BootTime, peers: &mut Peers) {
        for request in self.requests.iter_mut().filter(|request| !request.ended && !request.is_abandoned) {
            request.ended = true;
            if !self.may_wait && request.counts_as_unanswered {
                peers.on_overtaken(request.node, now.since(request.sent), now);
            }
        }
    }
}

#[cfg(test)]
mod tests;
