//! One multi-get as a state machine: sections in, answers out, in between one request per node, hedges, other replicas
//! after failures, a bounded number of attempts, and the deadline.
//!
//! It sends nothing and asks no clock. Whoever drives it carries out what [`MultiGet::poll_action`] says, reports what
//! came of it, and calls [`MultiGet::on_timer`] at [`MultiGet::poll_timeout`], until [`MultiGet::is_done`].
//!
//! A section is asked from the best replica: own zone before others, the leader before those where the read needs it, ready
//! before unready, in use before ejected, not failed in this round before failed. What happens then:
//!
//! | event | reaction |
//! |---|---|
//! | the request waits longer than its peer's usual | its sections are also asked elsewhere, if the hedge budget allows |
//! | the peer is silent and ejected | its sections are also asked elsewhere, outside the budget; of a peer that is ejected too, only after a whole silence |
//! | a section or request fails | asked elsewhere at once; after all replicas failed, again after a pause |
//! | the node is overloaded | asked elsewhere within the hedge budget, else after a pause; given up if that would outlast the deadline |
//! | the replica reports that it lags | its answer is kept as a fallback while the others are asked, each once |
//! | the replica has moved | asked elsewhere, and a newer map is asked for |
//! | a node declines mixed sections | they are taken apart, and asked for by partitions; what is under way goes on |
//! | the request is rejected | the whole read ends with that error |
//! | the deadline | the read ends with what there is |
//!
//! The first good answer of a section wins; later ones are dropped, so rows of one section are never mixed.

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
    // Each round but the first ten, and a few before the deadline, lasts half of the longest pause at the least.
    (SECTION_ATTEMPTS_MAX as u64 / 3 - 10) * (ROUND_PAUSE_MAX.as_micros() as u64 / 2) > DEADLINE_US_MAX / 3,
    "a read must not run out of attempts long before its deadline"
);

/// When a request that may have to wait for a leader is asked elsewhere too: twice the two round trips between zones that
/// a leader's confirmation takes through another replica.
pub const WAITING_HEDGE_DELAY: Duration = Duration::from_millis(20);

/// Something to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Send the sections of a request ([`MultiGet::sections_of`]) to a node.
    Send {
        /// The request's number in this read.
        request: usize,
        /// Where to.
        node: NodeId,
        /// Why.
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
    /// The first time.
    First,
    /// Another replica failed.
    Retry,
    /// Another replica is slow; paid from the hedge budget.
    Hedge,
    /// Another replica's node was ejected for its silence.
    Ejected,
}

/// Why a request as a whole gave nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RequestFailure {
    /// No answer that could be understood.
    Peer(PeerFailure),
    /// The node refused it.
    Refused(ErrorBody),
}

/// Whether another replica is asked beside one that is slow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Hedging {
    /// Yes, within the budget.
    #[default]
    On,
    /// No. One that fails, or whose node was ejected for its silence, is replaced all the same.
    Off,
}

/// What a read took.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ReadStats {
    /// Requests sent, of all reasons.
    pub requests: u32,
    /// Hedges among them.
    pub hedges: u32,
    /// Requests sent because another had failed.
    pub retries: u32,
    /// Requests sent because a peer was ejected.
    pub ejected: u32,
    /// From the call to its answer.
    pub elapsed: Duration,
}

/// One multi-get.
pub struct MultiGet {
    sections: Vec<Section>,
    requests: SmallVec<[Request; 1]>,
    /// The next one is last.
    actions: SmallVec<[Action; 2]>,
    /// Descending.
    assigned: SmallVec<[((NodeId, Reason), Numbers); 1]>,
    open: usize,
    deadline: BootTime,
    /// Whether nodes may have to wait before they can answer: then their silence says nothing for a while.
    may_wait: bool,
    /// Whether the `stale` flag of an answer means that its replica lags.
    reports_lag: bool,
    /// Whether the keys of later sections come from the answers to earlier ones.
    is_chained: bool,
    hedging: Hedging,
    rejection: Option<ErrorBody>,
    map_wanted: Option<MapVersion>,
    /// When its project has quota for it, if it had to wait for that.
    turn: Option<Turn>,
    stats: ReadStats,
}

/// Numbers of sections. Most reads have one request of a few, and the machine needs little memory of its own for them.
type Numbers = SmallVec<[u32; 4]>;

struct Section {
    partition: PartitionId,
    weight: SectionWeight,
    /// The node to ask first, if it is in use: the partition's leader, where only that one can answer by itself.
    first: Option<NodeId>,
    state: State,
    /// Numbers of the requests that carry it and have not ended.
    asked: SmallVec<[u32; 3]>,
    /// Nodes that failed in this round.
    failed: Vec<NodeId>,
    attempts: u8,
    rounds: u8,
    /// When to ask again, after a pause.
    resume: Option<BootTime>,
    last_error: Option<Box<ErrorBody>>,
    /// Set while a stale answer is held back.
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
    /// Attempts are used up, or there is no time for another.
    GivenUp,
    /// Others stand for it: these, its parts; or the whole that it is a part of.
    Replaced(Range<usize>),
}

struct Request {
    node: NodeId,
    sent: BootTime,
    sections: Numbers,
    /// Sections that nobody has answered yet.
    open: usize,
    ended: bool,
    /// Its node was ejected while it waited; an answer is still welcome.
    lost: bool,
    hedge_at: Option<BootTime>,
    /// Whether it counts among its node's unanswered ones. One that may wait does only from `hedge_at` on; so does a hedge, which the first
    /// request often overtakes before any node could have answered.
    is_owed: bool,
    /// Until then its silence says nothing of its node.
    patient_until: BootTime,
}

impl MultiGet {
    /// A read of these sections, each a partition and a weight, until `deadline`.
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

    /// Tells that nodes may have to wait before they can answer, for no longer than half of the time they are given. To be
    /// called before [`MultiGet::start`].
    pub fn expect_waits(&mut self) {
        self.may_wait = true;
    }

    /// Sets whether a slow replica has another asked beside it; by default it has.
    pub fn set_hedging(&mut self, hedging: Hedging) {
        self.hedging = hedging;
    }

    /// Has sections asked first at these nodes, before nearer ones: for reads that need the leader of their partition. To
    /// be called before [`MultiGet::start`].
    pub fn prefer(&mut self, first: impl Fn(PartitionId) -> Option<NodeId>) {
        self.sections.iter_mut().for_each(|section| section.first = first(section.partition));
    }

    /// Asks for all sections. Called once, first.
    pub fn start(&mut self, now: BootTime, world: &mut World<'_>) {
        self.start_from(0, now, world);
    }

    /// Asks for the sections from number `first` on.
    pub(crate) fn start_from(&mut self, first: usize, now: BootTime, world: &mut World<'_>) {
        let (ejected, all_are_ready) = (world.peers.ejected(), world.peers.all_are_ready(now));
        // Sections in a row that go to the nearest replica in use, on one node: all, as a rule.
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

    /// In place of [`MultiGet::start_from`]: what the turn's node has is not asked for until then.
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

    /// Its turn, if that is still to come.
    pub(crate) fn turn(&self, now: BootTime) -> Option<Turn> {
        self.turn.filter(|(due, _)| *due > now)
    }

    /// The results of a request came, one for each of its sections, in order.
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
            true => world.peers.on_heard(node, now), // how long it waited is not how slow it is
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

    /// A node has declined the mixed sections of a request. Unless they have their answers, every open section gives way to the parts that
    /// `take_apart` makes of it, if any: they get the next numbers and its pause, and that node is asked first. So no request has sections of both
    /// kinds. An answer to the whole is still welcome.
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

    /// A request gave no results.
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

    /// Time has passed: hedges, ejections, pauses that end.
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

    /// There is a newer map in `world`: sections that wait need not wait on.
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

    /// The next thing to do.
    pub fn poll_action(&mut self) -> Option<Action> {
        self.actions.pop()
    }

    /// When to call [`MultiGet::on_timer`] at the latest; never after the deadline.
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

    /// The sections that a request carries, in its order.
    pub fn sections_of(&self, request: usize) -> &[u32] {
        &self.requests[request].sections
    }

    /// The partitions of the sections that have no answer yet.
    pub(crate) fn awaited(&self) -> impl Iterator<Item = PartitionId> {
        let open = self.sections.iter().filter(|section| matches!(section.state, State::Open));
        open.filter(|section| section.search.is_none()).map(|section| section.partition)
    }

    /// The most attempts that were made at a section.
    pub fn attempts_worst(&self) -> u8 {
        self.sections.iter().map(|section| section.attempts).max().unwrap_or(0)
    }

    /// Ends the read: the answer of each section, or `None`; what it took; or the error that every node would give.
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

    /// The last error of each section that has no answer.
    pub fn last_errors(&self) -> impl Iterator<Item = &ErrorBody> {
        let open = self.sections.iter().filter(|section| matches!(section.state, State::Open | State::GivenUp));
        open.filter(|section| section.search.is_none()).filter_map(|section| section.last_error.as_deref())
    }

    /// Why a section has no answer.
    pub(crate) fn failure(&self, now: BootTime) -> Option<ErrorBody> {
        let Some((due, node)) = self.turn(now).filter(|_| self.open > 0) else {
            return self.last_errors().next().cloned();
        };
        let error = ErrorBody::new(ErrorCode::QuotaExceeded, format!("project quota exceeded on node {node}"));
        Some(ErrorBody { retry_after_ms: due.since(now).as_micros().div_ceil(1_000) as u32, ..error })
    }

    /// States the invariants.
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
            // A part whose whole has been answered.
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
                other.lost = true; // nothing of it is awaited
            }
        }
    }

    /// Nothing more is asked for a section.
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
            // Another node would not be asked for long either.
            ErrorCode::QuotaExceeded if !has_fallback => {
                self.turn = self.turn.max(Some((now.plus(retry_after), node)));
                let pause = jittered(ROUND_PAUSE * 4, world.random).max(retry_after);
                self.sections[at].resume = Some(now.plus(pause));
                return;
            }
            // Retries of a busy cluster make it busier: one answer is asked again elsewhere for one token.
            ErrorCode::Overloaded if !*paid.get_or_insert_with(|| world.budget.spend()) => {
                if has_fallback {
                    return self.fall_back(at, now, world);
                }
                if section.asked.is_empty() && now.plus(retry_after) >= self.deadline {
                    // The caller has more of knowing it now.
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

    /// Assigns a section to its best replica, or to a pause, or gives it up.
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
            _ if section.asked.iter().any(|&r| !self.requests[r as usize].lost) => {} // somebody is asked still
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

    /// The best replica that is not being asked, and whether it has not failed in this round.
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

    /// Whether others are asked in its place. Where all are ejected, as after a pause of the network or of this process, each has its time:
    /// to ask all three for every read would overload them when they are back.
    fn is_lost(&self, request: &Request, now: BootTime, world: &mut World<'_>) -> bool {
        if now < request.patient_until || !world.peers.judge(request.node, Some(request.sent), now) {
            return false;
        }
        let mut routes = request.sections.iter().flat_map(|&at| world.routes.of(self.sections[at as usize].partition));
        routes.any(|route| !world.peers.is_ejected(route.node))
            || now >= world.peers.silent_at(request.node, request.sent, now)
    }

    /// A request's peer was ejected: what it still owes is asked elsewhere, outside the budget.
    fn lose(&mut self, request: usize, now: BootTime, world: &mut World<'_>) {
        self.requests[request].lost = true;
        let node = self.requests[request].node;
        for at in self.sections_without_other(request) {
            self.sections[at].failed.push(node);
            self.ask(at, Reason::Ejected, now, world);
        }
    }

    /// A request is slow: what it still owes is asked elsewhere too, for one token a node.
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
                return; // ejection, or the slow answer itself, must do
            }
            sections.into_iter().for_each(|at| self.assign(at, node, Reason::Hedge));
        }
    }

    /// Open sections of a request that no other request, still hopeful, carries.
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
