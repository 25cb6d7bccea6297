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
//! | A replica has moved | Retry elsewhere, and refresh the map |
//! | A node declines multi-partition sub-requests | Divide them by partition. Requests in flight continue |
//! | A request is rejected | The whole read fails with that error |
//! | The deadline passes | The read ends with the responses so far |
//!
//! The first valid response to a sub-request wins and later ones are dropped, so its rows always come from one replica.

mod chained;
mod fresher;
mod requests;
mod rounds;

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use smallvec::SmallVec;
use stoa_env::BootTime;
use stoa_protocol::limits::DEADLINE_US_MAX;
use stoa_protocol::row_block::SectionRows;
use stoa_protocol::{ErrorBody, ErrorClass, ErrorCode, MapVersion, NodeId, PartitionId};

use self::fresher::Search;
use self::rounds::round_pause;
pub use self::rounds::{ROUND_PAUSE, ROUND_PAUSE_MAX};
use crate::cluster::peers::{PeerFailure, Peers};
use crate::cluster::retry::jittered;
use crate::cluster::routes::Route;
pub use crate::cluster::shared::{SECTION_ATTEMPTS_MAX, World};
use crate::read::quota_slots::Turn;
use crate::read::split::SectionWeight;

const _: () = assert!(
    // Except for the first ten and a few before the deadline, each round lasts at least half of the longest pause.
    (SECTION_ATTEMPTS_MAX as u64 / 3 - 10) * (ROUND_PAUSE_MAX.as_micros() as u64 / 2) > DEADLINE_US_MAX / 3,
    "a read must not run out of attempts long before its deadline"
);

/// The hedge delay for a request that may have to wait for a leader. It is twice the two cross-zone round trips that a
/// leader's confirmation takes through another replica.
pub const WAITING_HEDGE_DELAY: Duration = Duration::from_millis(20);

/// An action that the driver must perform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Send a request with these [sub-requests](MultiGet::sections_of) to a node.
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
    sections: Vec<Section>,
    requests: SmallVec<[Request; 1]>,
    /// Pending actions, with the next one last.
    actions: SmallVec<[Action; 2]>,
    /// The sub-requests that are not packed into requests yet, in descending order of node and reason.
    assigned: SmallVec<[((NodeId, Reason), Numbers); 1]>,
    open: usize,
    deadline: BootTime,
    /// Whether nodes may have to wait before they respond. If so, their silence is at first no sign of failure.
    may_wait: bool,
    /// Whether the `stale` flag of an answer means that its replica lags.
    reports_lag: bool,
    /// Whether the keys of later sub-requests come from the responses to earlier ones.
    is_chained: bool,
    hedging: Hedging,
    rejection: Option<ErrorBody>,
    map_wanted: Option<MapVersion>,
    /// When its project will have quota for it, if it has had to wait for that.
    turn: Option<Turn>,
    stats: ReadStats,
}

/// Indexes of sub-requests. Most reads have one request with a few of them, which need no allocation.
type Numbers = SmallVec<[u32; 4]>;

struct Section {
    partition: PartitionId,
    weight: SectionWeight,
    /// The node to ask first unless it is ejected: the partition's leader, if only that can respond without asking
    /// others.
    first: Option<NodeId>,
    state: State,
    /// The numbers of the unfinished requests that carry it.
    asked: SmallVec<[u32; 3]>,
    /// Nodes that failed in this round.
    failed: Vec<NodeId>,
    attempts: u8,
    rounds: u8,
    /// When to ask again, after a pause.
    resume: Option<BootTime>,
    last_error: Option<Box<ErrorBody>>,
    /// Set while a stale response is held back.
    search: Option<Box<Search>>,
}

impl Section {
    fn new((partition, weight): (PartitionId, SectionWeight)) -> Self {
        Self {
            partition,
            weight,
            first: None,
            state: State::Open,
            asked: SmallVec::new(),
            failed: Vec::new(),
            attempts: 0,
            rounds: 0,
            resume: None,
            last_error: None,
            search: None,
        }
    }
}

enum State {
    Open,
    Answered(SectionRows),
    /// The attempts are used up, or there is no time for another.
    GivenUp,
    /// It is replaced by its parts, which have these indexes. An empty range marks a part whose parent got a response.
    Replaced(Range<usize>),
}

struct Request {
    node: NodeId,
    sent: BootTime,
    sections: Numbers,
    /// The number of its sub-requests that have no response from any node yet.
    open: usize,
    ended: bool,
    /// Whether it is no longer awaited, as after its node was ejected. A late response is still accepted.
    lost: bool,
    hedge_at: Option<BootTime>,
    /// Whether it counts among its node's unanswered requests. A request that may wait counts only from `hedge_at` on.
    /// So does a hedge, because the first request often completes before any node could have served the hedge.
    is_owed: bool,
    /// Until this time, a missing response does not count against its node.
    patient_until: BootTime,
}

impl MultiGet {
    /// A read of these sub-requests, each given by its partition and size, that ends by `deadline`.
    pub fn new(sections: impl Iterator<Item = (PartitionId, SectionWeight)>, deadline: BootTime) -> Self {
        let sections: Vec<Section> = sections.map(Section::new).collect();
        Self {
            open: sections.len(),
            sections,
            requests: SmallVec::new(),
            actions: SmallVec::new(),
            assigned: SmallVec::new(),
            deadline,
            may_wait: false,
            reports_lag: false,
            is_chained: false,
            hedging: Hedging::On,
            rejection: None,
            map_wanted: None,
            turn: None,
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
        self.sections.iter_mut().for_each(|section| section.first = first(section.partition));
    }

    /// Sends all sub-requests. Call it once, before reporting any event.
    pub fn start(&mut self, now: BootTime, world: &mut World<'_>) {
        self.start_from(0, now, world);
    }

    /// Sends the sub-requests from index `first` on.
    pub(crate) fn start_from(&mut self, first: usize, now: BootTime, world: &mut World<'_>) {
        let (ejected, all_are_ready) = (world.peers.ejected(), world.peers.all_are_ready(now));
        // Assign runs of sub-requests whose nearest usable replica is on the same node. Usually one run has all of
        // them.
        let mut at = first;
        while at < self.sections.len() {
            let nearest = |section: &Section| {
                let route = world.routes.of(section.partition).iter().find(|route| !ejected.contains(&route.node));
                route.filter(|_| all_are_ready && section.first.is_none()).map(|route| route.node)
            };
            let Some(node) = nearest(&self.sections[at]) else {
                self.ask(at, Reason::First, now, world);
                at += 1;
                continue;
            };
            let end = at + self.sections[at..].iter().take_while(|section| nearest(section) == Some(node)).count();
            self.sections[at..end].iter_mut().for_each(|section| section.attempts += 1);
            self.assigned_to(node, Reason::First).extend(at as u32..end as u32);
            at = end;
        }
        self.flush(now, world);
    }

    /// Like [`MultiGet::start_from`], but sub-requests with a replica on the slot's node wait until the slot is due.
    pub(crate) fn start_in_turn(
        &mut self,
        first: usize,
        turn @ (due, node): Turn,
        now: BootTime,
        world: &mut World<'_>,
    ) {
        self.turn = Some(turn);
        for at in first..self.sections.len() {
            match world.routes.of(self.sections[at].partition).iter().any(|route| route.node == node) {
                true => self.sections[at].resume = Some(due),
                false => self.ask(at, Reason::First, now, world),
            }
        }
        self.flush(now, world);
    }

    /// Its quota slot, if that is still in the future.
    pub(crate) fn turn(&self, now: BootTime) -> Option<Turn> {
        self.turn.filter(|(due, _)| *due > now)
    }

    /// Handles the response to a request, which has one result for each of its sub-requests, in order.
    pub fn on_answer(
        &mut self,
        request: usize,
        results: Vec<Result<SectionRows, ErrorBody>>,
        now: BootTime,
        world: &mut World<'_>,
    ) {
        let Some(sections) = self.end(request) else { return };
        assert_eq!(results.len(), sections.len(), "the driver checks that an answer fits its request");
        let (node, sent) = (self.requests[request].node, self.requests[request].sent);
        match self.may_wait {
            true => world.peers.on_heard(node, now), // a wait on the node is not latency
            false => world.peers.on_answer(node, now.since(sent), now),
        }
        if results.iter().all(Result::is_ok) {
            world.peers.on_ping(node, true, now);
        }
        let mut paid = None;
        for (at, result) in sections.into_iter().zip(results) {
            match result {
                Ok(answer)
                    if self.reports_lag && (answer.head.stale || self.sections[at as usize].search.is_some()) =>
                {
                    self.compare_answer(at as usize, request, answer, now, world);
                }
                Ok(answer) => self.answered(at as usize, answer, now, world),
                Err(error) => self.failed(at as usize, node, error, &mut paid, now, world),
            }
        }
        self.flush(now, world);
    }

    /// Handles a node declining the multi-partition sub-requests of a request.
    ///
    /// Unless those already have responses, every open sub-request is replaced by the parts that `take_apart` returns
    /// for it, so that no request has both kinds. The parts get the next indexes, inherit its pause, and go to the same
    /// node first. A late response to the undivided sub-request is still accepted.
    pub(crate) fn on_declined(
        &mut self,
        request: usize,
        mut take_apart: impl FnMut(usize) -> Vec<(PartitionId, SectionWeight)>,
        now: BootTime,
        world: &mut World<'_>,
    ) {
        let (node, count) = (self.requests[request].node, self.sections.len());
        world.peers.on_heard(node, now);
        if self.end(request).is_none() || self.requests[request].open == 0 {
            return;
        }
        for at in 0..count {
            let parts = if matches!(self.sections[at].state, State::Open) { take_apart(at) } else { Vec::new() };
            if parts.is_empty() {
                continue;
            }
            let numbers = self.sections.len()..self.sections.len() + parts.len();
            let (resume, failed) = (self.sections[at].resume, self.sections[at].failed.clone());
            self.replace(at, State::Replaced(numbers.clone()));
            self.open += parts.len();
            self.sections.extend(parts.into_iter().map(|part| Section {
                first: Some(node),
                resume,
                failed: failed.clone(),
                ..Section::new(part)
            }));
            self.share_search(at, numbers.clone());
            numbers.filter(|_| resume.is_none()).for_each(|part| self.ask(part, Reason::Retry, now, world));
        }
        self.flush(now, world);
    }

    /// Handles a request that returned no results.
    pub fn on_failure(&mut self, request: usize, failure: RequestFailure, now: BootTime, world: &mut World<'_>) {
        let Some(sections) = self.end(request) else { return };
        let (node, sent) = (self.requests[request].node, self.requests[request].sent);
        let error = match failure {
            RequestFailure::Peer(failure) => {
                world.peers.on_failure(node, sent, failure, now);
                ErrorBody::new(ErrorCode::NoQuorum, format!("node {node} did not respond"))
            }
            RequestFailure::Refused(error) => {
                world.peers.on_answer(node, now.since(sent), now);
                error
            }
        };
        let mut paid = None;
        for at in sections {
            self.failed(at as usize, node, error.clone(), &mut paid, now, world);
        }
        self.flush(now, world);
    }

    /// Handles the hedges, ejections and retries that are due.
    pub fn on_timer(&mut self, now: BootTime, world: &mut World<'_>) {
        if now >= self.deadline {
            return;
        }
        for at in 0..self.requests.len() {
            let request = &self.requests[at];
            if request.ended || request.lost {
                continue;
            }
            if self.is_lost(request, now, world) {
                self.lose(at, now, world);
            } else if request.hedge_at.is_some_and(|hedge_at| hedge_at <= now) {
                self.requests[at].hedge_at = None;
                if !std::mem::replace(&mut self.requests[at].is_owed, true) {
                    world.peers.on_sent(self.requests[at].node, now);
                }
                self.hedge(at, now, world);
            }
        }
        for at in 0..self.sections.len() {
            if self.sections[at].wake_at().is_some_and(|wake| wake <= now) {
                self.sections[at].resume = None;
                self.ask(at, Reason::Retry, now, world);
            }
        }
        self.flush(now, world);
    }

    /// Handles a newer map in `world`. Paused sub-requests are retried immediately.
    pub fn on_map(&mut self, now: BootTime, world: &mut World<'_>) {
        self.map_wanted = None;
        for at in 0..self.sections.len() {
            if self.sections[at].resume.take().is_some() {
                self.sections[at].failed.clear();
                self.ask(at, Reason::Retry, now, world);
            }
        }
        self.flush(now, world);
    }

    /// The next action to perform.
    pub fn poll_action(&mut self) -> Option<Action> {
        self.actions.pop()
    }

    /// The latest time to call [`MultiGet::on_timer`]. It is never after the deadline.
    pub fn poll_timeout(&self, now: BootTime, peers: &mut Peers) -> BootTime {
        let waiting = self.requests.iter().filter(|request| !request.ended && !request.lost);
        let requests = waiting.map(|request| {
            let silent_at = peers.silent_at(request.node, request.sent, now).max(request.patient_until);
            request.hedge_at.map_or(silent_at, |hedge_at| hedge_at.min(silent_at))
        });
        let next = requests.min().unwrap_or(self.deadline);
        let pauses = self.sections.iter().filter_map(Section::wake_at);
        pauses.min().unwrap_or(next).min(next).min(self.deadline)
    }

    /// Whether there is nothing left to wait for.
    pub fn is_done(&self, now: BootTime) -> bool {
        self.open == 0 || self.rejection.is_some() || now >= self.deadline
    }

    /// The indexes of the sub-requests that a request carries, in order.
    pub fn sections_of(&self, request: usize) -> &[u32] {
        &self.requests[request].sections
    }

    /// The partitions of the sub-requests that have no response yet.
    pub(crate) fn awaited(&self) -> impl Iterator<Item = PartitionId> {
        let open = self.sections.iter().filter(|section| matches!(section.state, State::Open));
        open.filter(|section| section.search.is_none()).map(|section| section.partition)
    }

    /// The highest number of attempts of any sub-request.
    pub fn attempts_worst(&self) -> u8 {
        self.sections.iter().map(|section| section.attempts).max().unwrap_or(0)
    }

    /// Ends the read. Returns each sub-request's response, if any, and the statistics, or the error that rejected the
    /// read.
    pub fn finish(
        mut self,
        now: BootTime,
        world: &mut World<'_>,
    ) -> Result<(Vec<Option<SectionRows>>, ReadStats), ErrorBody> {
        if self.open > 0 {
            (0..self.sections.len()).for_each(|at| self.fall_back(at, now, world));
        }
        self.abandon(now, world.peers);
        if let Some(error) = self.rejection.take() {
            return Err(error);
        }
        let answer = |section: Section| match section.state {
            State::Answered(answer) => Some(answer),
            State::Open | State::GivenUp | State::Replaced(_) => None,
        };
        Ok((self.sections.into_iter().map(answer).collect(), self.stats))
    }

    /// The last error of each sub-request that has no response.
    pub fn last_errors(&self) -> impl Iterator<Item = &ErrorBody> {
        let open = self.sections.iter().filter(|section| matches!(section.state, State::Open | State::GivenUp));
        open.filter(|section| section.search.is_none()).filter_map(|section| section.last_error.as_deref())
    }

    /// Why a sub-request has no response.
    pub(crate) fn failure(&self, now: BootTime) -> Option<ErrorBody> {
        let Some((due, node)) = self.turn(now).filter(|_| self.open > 0) else {
            return self.last_errors().next().cloned();
        };
        let error = ErrorBody::new(ErrorCode::QuotaExceeded, format!("project quota exceeded on node {node}"));
        Some(ErrorBody { retry_after_ms: due.since(now).as_micros().div_ceil(1_000) as u32, ..error })
    }

    /// Asserts the invariants.
    pub fn check(&self) {
        let open = self.sections.iter().filter(|section| matches!(section.state, State::Open)).count();
        assert_eq!(self.open, open, "sections without an answer are counted once");
        for (at, section) in self.sections.iter().enumerate() {
            assert!(section.attempts <= SECTION_ATTEMPTS_MAX, "section {at} was asked too often");
            assert!(section.asked.iter().all(|&r| !self.requests[r as usize].ended), "section {at} waits for nothing");
            let waits = !section.asked.is_empty() || section.resume.is_some() || self.rejection.is_some();
            assert!(
                waits || !matches!(section.state, State::Open) || self.requests.is_empty(),
                "section {at} is stuck"
            );
        }
        for request in &self.requests {
            let open = |at: &&u32| matches!(self.sections[**at as usize].state, State::Open);
            assert!(request.ended || request.open == request.sections.iter().filter(open).count());
        }
    }

    fn end(&mut self, request: usize) -> Option<Numbers> {
        let ended = &mut self.requests[request];
        if std::mem::replace(&mut ended.ended, true) {
            return None;
        }
        let sections = std::mem::take(&mut ended.sections);
        for &at in &sections {
            match &mut self.sections[at as usize].asked {
                alone if alone.len() == 1 => alone.clear(),
                asked => asked.retain(|r| *r as usize != request),
            }
        }
        Some(sections)
    }

    fn answered(&mut self, at: usize, answer: SectionRows, now: BootTime, world: &mut World<'_>) {
        match &self.sections[at].state {
            State::Answered(_) => return,
            State::Open => self.open -= 1,
            State::GivenUp => {}
            // This is a part whose parent already has a response.
            State::Replaced(parts) if parts.is_empty() => return,
            State::Replaced(parts) => {
                for part in parts.clone() {
                    // A link must keep the value that was followed.
                    if !self.is_chained || self.answer(part).is_none() {
                        self.replace(part, State::Replaced(0..0));
                    }
                }
                self.sections[at].state = State::Answered(answer);
                return;
            }
        }
        let section = &mut self.sections[at];
        section.state = State::Answered(answer);
        section.resume = None;
        for &other in &section.asked {
            let other = &mut self.requests[other as usize];
            other.open -= 1;
            if other.open == 0 {
                if !self.may_wait && other.is_owed {
                    world.peers.on_overtaken(other.node, now.since(other.sent), now);
                }
                other.lost = true; // it has no open sub-request left
            }
        }
    }

    /// Ends the attempts for a sub-request, and puts it in this state.
    fn replace(&mut self, at: usize, state: State) {
        let section = &mut self.sections[at];
        section.resume = None;
        if let State::Open = std::mem::replace(&mut section.state, state) {
            self.open -= 1;
            section.asked.iter().for_each(|request| self.requests[*request as usize].open -= 1);
        }
    }

    fn failed(
        &mut self,
        at: usize,
        node: NodeId,
        error: ErrorBody,
        paid: &mut Option<bool>,
        now: BootTime,
        world: &mut World<'_>,
    ) {
        let section = &mut self.sections[at];
        if !matches!(section.state, State::Open) {
            return;
        }
        section.failed.push(node);
        let (code, map_version) = (error.code, error.map_version);
        let retry_after = Duration::from_millis(u64::from(error.retry_after_ms));
        let has_fallback = section.search.is_some();
        // A lagging replica may not know of a drop, so its response is no fallback then.
        if code.class() == ErrorClass::Reject && (!has_fallback || code == ErrorCode::NotFound) {
            self.rejection = Some(error);
            return;
        }
        section.last_error = Some(Box::new(error));
        match code {
            ErrorCode::NotReady
            | ErrorCode::SchemaNotReady
            | ErrorCode::Halted
            | ErrorCode::ReplicaOut
            | ErrorCode::LogFailed => {
                world.peers.on_unready(node, section.partition, now);
            }
            ErrorCode::NotHere => {
                let seen = world.routes.map().version;
                self.want_map(MapVersion(seen.0.max(map_version.0.saturating_sub(1))));
            }
            // Another node would soon run out of quota too.
            ErrorCode::QuotaExceeded if !has_fallback => {
                self.turn = self.turn.max(Some((now.plus(retry_after), node)));
                let pause = jittered(ROUND_PAUSE * 4, world.random).max(retry_after);
                self.sections[at].resume = Some(now.plus(pause));
                return;
            }
            // Retries add to the overload, so retrying one response's sub-requests elsewhere costs one hedge token.
            ErrorCode::Overloaded if !*paid.get_or_insert_with(|| world.budget.spend()) => {
                if has_fallback {
                    return self.fall_back(at, now, world);
                }
                if section.asked.is_empty() && now.plus(retry_after) >= self.deadline {
                    // Waiting cannot help, so the caller is told now.
                    (section.state, section.resume, self.open) = (State::GivenUp, None, self.open - 1);
                    return;
                }
                let pause = jittered(ROUND_PAUSE * 4, world.random).max(retry_after);
                self.sections[at].resume = Some(now.plus(pause));
                return;
            }
            _ => {}
        }
        if self.sections[at].asked.iter().all(|&r| self.requests[r as usize].lost) {
            self.ask(at, Reason::Retry, now, world);
        }
    }

    /// Assigns a sub-request to its best replica, schedules a retry after a pause, or gives up on it.
    fn ask(&mut self, at: usize, reason: Reason, now: BootTime, world: &mut World<'_>) {
        let section = &self.sections[at];
        if !matches!(section.state, State::Open) {
            return;
        }
        if section.search.is_some() {
            return self.ask_fresher(at, reason, now, world);
        }
        if section.attempts == SECTION_ATTEMPTS_MAX {
            if section.asked.is_empty() {
                self.sections[at].state = State::GivenUp;
                self.open -= 1;
            }
            return;
        }
        match self.choose(at, now, world) {
            Some((route, fresh)) if fresh => self.assign(at, route.node, reason),
            _ if section.asked.iter().any(|&r| !self.requests[r as usize].lost) => {} // another request is pending
            choice => {
                if choice.is_none() {
                    self.want_map(world.routes.map().version);
                }
                let section = &mut self.sections[at];
                section.failed.clear();
                let pause = round_pause(section.rounds, self.deadline.since(now), world.random);
                section.rounds = section.rounds.saturating_add(1);
                section.resume = Some(now.plus(pause));
            }
        }
    }

    /// The best replica without a pending request for it, and whether that has not failed in this round.
    fn choose(&self, at: usize, now: BootTime, world: &World<'_>) -> Option<(Route, bool)> {
        let section = &self.sections[at];
        let busy = |node| section.asked.iter().any(|&r| self.requests[r as usize].node == node);
        let worth = |route: &Route| {
            let failed = section.failed.contains(&route.node);
            let ejected = world.peers.place_if_ejected(route.node);
            let unready = world.peers.is_unready(route.node, section.partition, now);
            (failed, ejected, unready, section.first.is_some_and(|first| first != route.node))
        };
        // `min_by_key` keeps the first of equals: the nearest.
        let routes = world.routes.of(section.partition);
        let best = routes.iter().filter(|route| !busy(route.node)).min_by_key(|r| worth(r));
        best.map(|route| (*route, !section.failed.contains(&route.node)))
    }

    fn assign(&mut self, at: usize, node: NodeId, reason: Reason) {
        self.sections[at].attempts += 1;
        self.assigned_to(node, reason).push(at as u32);
    }

    fn assigned_to(&mut self, node: NodeId, reason: Reason) -> &mut Numbers {
        let at = self.assigned.binary_search_by(|(other, _)| (node, reason).cmp(other)).unwrap_or_else(|at| {
            self.assigned.insert(at, ((node, reason), Numbers::new()));
            at
        });
        &mut self.assigned[at].1
    }

    /// Whether to fail over from a request. If all replicas are ejected, as after a pause of the network or of this
    /// process, each gets its full silence timeout. Sending every read to all three would overload them when they
    /// return.
    fn is_lost(&self, request: &Request, now: BootTime, world: &mut World<'_>) -> bool {
        if now < request.patient_until || !world.peers.judge(request.node, Some(request.sent), now) {
            return false;
        }
        let mut routes = request.sections.iter().flat_map(|&at| world.routes.of(self.sections[at as usize].partition));
        routes.any(|route| !world.peers.is_ejected(route.node))
            || now >= world.peers.silent_at(request.node, request.sent, now)
    }

    /// Handles the ejection of a request's peer: its open sub-requests go elsewhere, outside the hedge budget.
    fn lose(&mut self, request: usize, now: BootTime, world: &mut World<'_>) {
        self.requests[request].lost = true;
        let node = self.requests[request].node;
        for at in self.sections_without_other(request) {
            self.sections[at].failed.push(node);
            self.ask(at, Reason::Ejected, now, world);
        }
    }

    /// Hedges a slow request: its open sub-requests also go elsewhere, for one token per node.
    fn hedge(&mut self, request: usize, now: BootTime, world: &mut World<'_>) {
        if self.hedging == Hedging::Off {
            return;
        }
        let mut by_node: BTreeMap<NodeId, Vec<usize>> = BTreeMap::new();
        for at in self.sections_without_other(request) {
            let usable = |(route, fresh): &(Route, bool)| *fresh && !world.peers.is_ejected(route.node);
            let attempts_left = self.sections[at].attempts < SECTION_ATTEMPTS_MAX;
            if let Some((route, _)) = self.choose(at, now, world).filter(usable).filter(|_| attempts_left) {
                by_node.entry(route.node).or_default().push(at);
            }
        }
        for (node, sections) in by_node {
            if !world.budget.spend() {
                return; // wait for the slow response or an ejection
            }
            sections.into_iter().for_each(|at| self.assign(at, node, Reason::Hedge));
        }
    }

    /// The open sub-requests of a request that no other awaited request carries.
    fn sections_without_other(&self, request: usize) -> Vec<usize> {
        let alone = |at: &usize| {
            let section = &self.sections[*at];
            let hopeful = |&&r: &&u32| r as usize != request && !self.requests[r as usize].lost;
            matches!(section.state, State::Open) && section.asked.iter().find(hopeful).is_none()
        };
        self.requests[request].sections.iter().map(|&at| at as usize).filter(alone).collect()
    }

    fn want_map(&mut self, newer_than: MapVersion) {
        if self.map_wanted.is_none_or(|wanted| wanted < newer_than) {
            self.map_wanted = Some(newer_than);
            self.actions.insert(0, Action::RefreshMap { newer_than });
        }
    }

    fn abandon(&mut self, now: BootTime, peers: &mut Peers) {
        for request in self.requests.iter_mut().filter(|request| !request.ended && !request.lost) {
            request.ended = true;
            if !self.may_wait && request.is_owed {
                peers.on_overtaken(request.node, now.since(request.sent), now);
            }
        }
    }
}

#[cfg(test)]
mod tests;
