//! Reads a view by driving a [`MultiGet`] over a transport.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use stoa_env::{BootTime, Peer, Transport, TransportError};
use stoa_protocol::about::Deprecated;
use stoa_protocol::frame::FramedBody;
use stoa_protocol::limits::{DEADLINE_US_MAX, READ_DEADLINE_US_DEFAULT};
use stoa_protocol::lookup::HIDDEN;
use stoa_protocol::message::{Kind, ViewAnswer as ViewDefinition};
use stoa_protocol::on_demand::{ON_DEMAND, OnDemand};
use stoa_protocol::read::{ConfirmBy, DEADLINE_URGENT_MAX, OnStale, ReadLevel};
use stoa_protocol::read_hints::ReadHints;
use stoa_protocol::row_block::{SubResponseRows, parse_answer};
use stoa_protocol::tagged::Tagged;
use stoa_protocol::{ClusterMap, ErrorBody, ErrorCode, MapVersion, Position, ViewId};

use crate::cluster::client::{Client, Inner};
use crate::cluster::routes::Routes;
use crate::cluster::shared::{READS_MAX, peer_failure};
use crate::error::{CallError, ReadError};
use crate::read::admission::{Admission, Ticket, WaitOutcome};
use crate::read::answer::ViewAnswer;
use crate::read::deprecation::DeprecationWatch;
use crate::read::in_flight::InFlight;
use crate::read::multi_get::{Action, Hedging, MultiGet, RequestFailure};
use crate::read::multi_partition::MultiPartitionGate;
use crate::read::on_demand::OnDemandPlan;
use crate::read::plan::ViewPlan;
use crate::read::quota_slots::{QuotaSlot, QuotaSlots};
use crate::read::redefinition::Redefinition;
use crate::read::rows::Rows;
use crate::read::split::{Deferred, Merged, Split};

/// The settings of a read.
#[derive(Debug, Clone)]
pub struct ReadOptions {
    /// The time allowed for the read: 50 ms by default, up to 60 s. Values that are missing by then are `Unavailable`.
    pub deadline: Duration,
    /// Read nothing older than this: a position from a write or an earlier read.
    pub at_least: Option<Position>,
    /// The consistency level. By default, a replica in the client's zone responds with its current state and reports
    /// its staleness ([`ViewAnswer::age`]). If it lags or has no quorum, a fresher replica is used where one is
    /// reachable.
    pub level: ReadLevel,
    /// Whether a second replica is asked while the first one is slow. It is on by default.
    pub hedging: Hedging,
    /// Whether the answer gives a [matrix](ViewAnswer::matrix) even if values are `Unavailable`, which then look like
    /// missing ones. It is off by default.
    pub partial: bool,
}

impl Default for ReadOptions {
    fn default() -> Self {
        Self {
            deadline: Duration::from_micros(READ_DEADLINE_US_DEFAULT),
            at_least: None,
            level: ReadLevel::default(),
            hedging: Hedging::default(),
            partial: false,
        }
    }
}

impl ReadOptions {
    /// Whether a node may wait for a position or a leader before it responds.
    fn may_wait(&self) -> bool {
        self.at_least.is_some() || self.level != ReadLevel::default()
    }

    /// Sets the consistency level.
    pub fn at_level(self, level: ReadLevel) -> Self {
        Self { level, ..self }
    }

    /// Local reads with bounded staleness. A replica that is staler rejects the read, and another one is asked. If none
    /// is fresh enough by the deadline, the values are `Unavailable`.
    pub fn at_most_behind(self, max_staleness: Duration) -> Self {
        self.at_level(ReadLevel::Local { max_staleness: Some(max_staleness), on_stale: OnStale::Refuse })
    }

    /// Linearizable reads by ReadIndex. The answer includes every write that was acknowledged, or shown by another
    /// read, before this read began.
    pub fn linearizable(self) -> Self {
        self.at_level(ReadLevel::Linearizable { by: ConfirmBy::ReadIndex })
    }
}

/// A feature view, ready to be read. Cheap to clone.
///
/// If a view from [`Client::view`] is dropped and defined again with the same keys and columns,
/// reads follow the new definition. With other keys or columns they fail with [`ErrorCode::NotFound`]: open it again.
pub struct View<T: Transport> {
    pub(crate) inner: Arc<Inner<T>>,
    pub(crate) id: ViewId,
    pub(crate) binding: Binding,
    /// `id` in decimal.
    id_digits: Arc<str>,
    /// The plan with all stored columns, including the hidden ones.
    plan: Arc<ViewPlan>,
    /// The plan without the hidden columns, if there are any.
    pub(crate) visible: Option<Arc<ViewPlan>>,
    pub(crate) on_demand: Option<Arc<OnDemandPlan>>,
    state: Arc<ViewState>,
    /// `None` if this handle stays with one definition.
    redefinition: Option<Arc<Redefinition<T>>>,
    /// `None` unless it was opened by name.
    pub(crate) deprecation: Option<Arc<DeprecationWatch>>,
}

/// What nodes do with a read whose view has been dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Binding {
    /// They reject it with `NotFound`.
    Catalog,
    /// They serve it as long as its feature groups exist.
    Detached,
}

/// State that the reads of a view pass on to later reads.
#[derive(Default)]
struct ViewState {
    quota_slots: QuotaSlots,
    admission: Admission,
    /// One for reads without a staleness bound, and one for reads with a bound, which are declined more often.
    gate: [MultiPartitionGate; 2],
}

struct Read<'a> {
    options: &'a ReadOptions,
    started: BootTime,
    routes: Arc<Routes>,
    ticket: Option<Ticket<'a>>,
    /// `None` unless it uses multi-partition sub-requests.
    gate: Option<&'a MultiPartitionGate>,
    /// The last TLS authentication failure, which the state machine sees only as a node that did not respond.
    tls_failure: Option<Box<ErrorBody>>,
    /// `None` unless it has null keys or chained lookups.
    deferred: Option<Box<Deferred<'a>>>,
    is_preview: bool,
}

impl Read<'_> {
    fn wire_level(&self) -> ReadLevel {
        match self.options.level {
            ReadLevel::Local { max_staleness: None, .. } => ReadLevel::REPORT_LAG,
            level => level,
        }
    }

    fn deadline(&self) -> BootTime {
        self.started.plus(self.options.deadline)
    }
}

impl<T: Transport> Clone for View<T> {
    fn clone(&self) -> Self {
        Self {
            redefinition: self.redefinition.clone(),
            deprecation: self.deprecation.clone(),
            ..self.bound(self.binding)
        }
    }
}

struct Message {
    request: usize,
    to: Peer,
    body: FramedBody,
    /// The timeout for its response.
    limit: Duration,
    /// Whether the node may have to wait before it can answer.
    may_wait: bool,
    /// The number of sub-requests on the wire.
    sub_requests: usize,
    merged: Option<Box<Merged>>,
}

type Outcome = (usize, Result<Vec<Result<SubResponseRows, ErrorBody>>, CallError>);

impl<T: Transport> View<T> {
    pub(crate) fn new(inner: Arc<Inner<T>>, id: ViewId, plan: ViewPlan) -> Self {
        let id_digits = id.0.to_string().into();
        let (plan, state) = (Arc::new(plan), Arc::default());
        Self {
            inner,
            id,
            binding: Binding::Detached,
            id_digits,
            plan,
            visible: None,
            on_demand: None,
            state,
            redefinition: None,
            deprecation: None,
        }
    }

    /// A handle that switches to a new definition if the view is dropped and defined again.
    pub(crate) fn following_name(self) -> Self {
        Self {
            binding: Binding::Catalog,
            redefinition: Some(Redefinition::start(self.clone(), self.visible.as_ref().unwrap_or(&self.plan).clone())),
            ..self
        }
    }

    /// A handle that stays with this definition.
    pub(crate) fn bound(&self, binding: Binding) -> Self {
        let (inner, plan, state) = (self.inner.clone(), self.plan.clone(), self.state.clone());
        let (id_digits, visible, on_demand) = (self.id_digits.clone(), self.visible.clone(), self.on_demand.clone());
        Self {
            inner,
            id: self.id,
            binding,
            id_digits,
            plan,
            visible,
            on_demand,
            state,
            redefinition: None,
            deprecation: None,
        }
    }

    /// The keys that a caller passes and the stored features that are returned, as of when the view was opened.
    /// [`View::columns`] includes on-demand features.
    pub fn plan(&self) -> &ViewPlan {
        self.visible.as_ref().unwrap_or(&self.plan)
    }

    /// As [`View::plan`], with the hidden features. [`View::on_demand`] refers to these columns.
    pub fn plan_with_hidden(&self) -> &ViewPlan {
        &self.plan
    }

    /// Fetches the current definition of the view's name, with its feature groups but without on-demand features.
    /// It has all stored features, hidden or not.
    ///
    /// # Errors
    /// As for [`Client::view`].
    pub async fn fetch_definition(&self) -> Result<ViewDefinition, ReadError> {
        Ok(self.fetch_tagged_definition().await?.message)
    }

    /// As [`View::fetch_definition`], with the on-demand features.
    ///
    /// # Errors
    /// As for [`Client::view`], and [`ReadError::View`] if the view has hidden features, which this result cannot mark.
    pub async fn fetch_full_definition(&self) -> Result<(ViewDefinition, Option<OnDemand>), ReadError> {
        let response = self.fetch_tagged_definition().await?;
        if response.fields.value(HIDDEN)?.is_some() {
            let what = "it has hidden features; use View::fetch_tagged_definition and Client::view_from".to_owned();
            return Err(ReadError::View { view: self.plan.name.clone(), what });
        }
        Ok((response.message, response.fields.value(ON_DEMAND)?))
    }

    /// As [`View::fetch_definition`], with everything that [`Client::view_from`] needs.
    ///
    /// # Errors
    /// As for [`Client::view`].
    pub async fn fetch_tagged_definition(&self) -> Result<Tagged<ViewDefinition>, ReadError> {
        self.current_client().view_definition(&self.plan.name).await
    }

    /// The deprecation notice of a view from [`Client::view`]. It follows the catalog within about five minutes.
    pub fn deprecation(&self) -> Option<Deprecated> {
        self.deprecation.as_ref()?.notice()
    }

    /// A client of the cluster that serves reads now.
    pub(crate) fn current_client(&self) -> Client<T> {
        Client { inner: self.redefinition.as_ref().and_then(|of| of.client()).unwrap_or_else(|| self.inner.clone()) }
    }

    /// Reads the features of these rows. It returns by the deadline, and values that no replica has delivered by then
    /// are `Unavailable`. Dropping the future cancels the read.
    ///
    /// # Errors
    /// [`ReadError`] if the rows do not fit the view, or the cluster rejects the request. It fails immediately with
    /// [`ReadError::Overloaded`] while reads arrive faster than they are served.
    pub async fn get(&self, rows: &Rows, options: &ReadOptions) -> Result<ViewAnswer, ReadError> {
        let mut result = self.fetch(rows, options).await;
        if let Ok(answer) = &mut result
            && let Some(pending) = answer.pending.take()
        {
            pending.evaluate(answer, rows, &|| false)?;
        }
        result
    }

    /// Reads the stored features.
    pub(crate) async fn fetch(&self, rows: &Rows, options: &ReadOptions) -> Result<ViewAnswer, ReadError> {
        if options.deadline.is_zero() || options.deadline > Duration::from_micros(DEADLINE_US_MAX) {
            return Err(ReadError::Deadline { given: options.deadline });
        }
        let started = self.inner.shared.now();
        match &self.redefinition {
            Some(redefinition) => redefinition.get(self, rows, options, started).await,
            None => self.get_once(rows, options, started).await,
        }
    }

    /// Reads through this definition, even if its name now has another.
    pub(crate) async fn get_once(
        &self,
        rows: &Rows,
        options: &ReadOptions,
        started: BootTime,
    ) -> Result<ViewAnswer, ReadError> {
        // Reads that may wait for a leader, a position or quota bypass admission, because their latency is not
        // queueing.
        let slot = self.state.quota_slots.take(started);
        let may_wait = options.may_wait() || slot.is_some();
        let is_urgent = options.deadline <= DEADLINE_URGENT_MAX && !may_wait;
        let ticket = match is_urgent.then(|| self.state.admission.enter(started)).transpose() {
            Ok(ticket) => ticket,
            Err(under_way) => {
                // A caller that retries immediately must yield the runtime to the reads in flight.
                tokio::task::coop::consume_budget().await;
                return Err(ReadError::Overloaded { under_way });
            }
        };
        // The future is boxed, so that a rejection stays cheap. Allocating first avoids copying its kilobytes.
        Box::into_pin(Box::write(Box::new_uninit(), self.read(rows, options, started, slot, ticket))).await
    }

    async fn read(
        &self,
        rows: &Rows,
        options: &ReadOptions,
        started: BootTime,
        slot: Option<QuotaSlot>,
        ticket: Option<Ticket<'_>>,
    ) -> Result<ViewAnswer, ReadError> {
        let shared = &*self.inner.shared;
        let _counted = shared.gauges.reads.try_reserve(1).ok_or(ReadError::Overloaded { under_way: READS_MAX })?;
        let (mut routes, stamp) = (shared.routes(), shared.timelines.stamp());
        if let Some(position) = &options.at_least {
            check_position(position, routes.map())?;
            if position.parts().iter().any(|part| part.timeline() != shared.timelines.current()) {
                Box::pin(shared.confirm_position(position, options.deadline / 2)).await?;
            }
            if routes.is_behind(position) {
                routes = Box::pin(shared.wait_for_map(options.deadline, |routes| !routes.is_behind(position))).await;
            }
        }
        let gate = match (&options.at_least, options.level) {
            (None, ReadLevel::Local { max_staleness, .. }) => {
                Some(&self.state.gate[usize::from(max_staleness.is_some())])
            }
            _ => None,
        };
        let gate = gate.filter(|gate| gate.is_allowed(started));
        let mut read = Read {
            options,
            started,
            routes,
            ticket,
            gate,
            tls_failure: None,
            deferred: None,
            is_preview: rows.is_preview,
        };
        let (mut split, mut machine);
        let now = loop {
            split = if rows.has_nulls() || self.plan.is_chained() {
                self.first_round(rows, &mut read)?
            } else {
                let by = (&**read.routes.map(), gate.map(|_| &*read.routes));
                Split::build(&self.plan, rows, by, options.at_least.as_ref(), &[])?
            };
            let now = shared.now();
            machine = self.machine(&split, &read, slot, now);
            if let Some(now) = self.drive(&mut machine, &mut split, &mut read, now).await {
                break now;
            }
        };
        shared.gauges.sub_request_attempts.observe(machine.attempts_worst().into());
        read.ticket
            .take_if(|_| now >= started.plus(options.deadline))
            .into_iter()
            .for_each(|ticket| ticket.end(WaitOutcome::Deadline));
        machine.slot(now).into_iter().for_each(|slot| self.state.quota_slots.put_back(slot, now));
        let failure = machine.failure(now).map(|failure| match read.tls_failure.take() {
            Some(tls) if failure.code == ErrorCode::NoQuorum => *tls,
            _ => failure,
        });
        let finished = shared.step(&read.routes, |context| machine.finish(now, context));
        let (mut responses, mut stats) =
            finished.map_err(|error| ReadError::Rejected { view: self.plan.name.clone(), error })?;
        stats.elapsed = now.since(started);
        if let Some(position) = options.at_least.as_ref().filter(|_| stamp != shared.timelines.stamp()) {
            shared.check_position_not_lost(position)?;
        }
        if let Some(deferred) = &read.deferred {
            deferred.finish(&mut split, &mut responses);
        }
        let mut answer = ViewAnswer::new(self.plan.clone(), split, responses, rows.len(), stats);
        (answer.started, answer.failure) = (started, failure);
        answer.allows_partial = options.partial;
        answer.timeline = shared.timelines.since(stamp);
        if self.on_demand.is_some() || rows.inputs.is_some() {
            answer.pending = self.prepare(rows)?;
        }
        if let Some(visible) = self.visible.as_ref().filter(|_| answer.pending.is_none()) {
            answer.plan = visible.clone();
        }
        Ok(answer)
    }

    /// Splits a read that has null keys or chained lookups.
    #[inline(never)]
    fn first_round<'a>(&'a self, rows: &'a Rows, read: &mut Read<'a>) -> Result<Split, ReadError> {
        let (at_least, batch_until) = (read.options.at_least.as_ref(), read.started.plus(read.options.deadline / 4));
        let deferred = Deferred::new(&self.plan, rows, read.routes.clone(), at_least, batch_until)?;
        read.deferred.insert(Box::new(deferred)).start(read.gate.map(|_| &*read.routes))
    }

    /// Requests the keys that the responses so far lead to. Returns whether there were any.
    #[inline(never)]
    fn next_round(&self, machine: &mut MultiGet, split: &mut Split, read: &mut Read<'_>, now: BootTime) -> bool {
        if machine.is_rejected() || now >= read.deadline() {
            return false;
        }
        let first = split.sections.len();
        read.deferred.iter_mut().for_each(|deferred| deferred.advance(split, machine, now));
        if split.sections.len() == first {
            return false;
        }
        machine.extend(split.sections[first..].iter().map(|sub_request| (sub_request.partition, sub_request.weight)));
        let slot = machine.slot(now);
        self.start(machine, first, read, slot, now);
        true
    }

    /// Creates and starts the state machine of a read.
    fn machine(&self, split: &Split, read: &Read<'_>, slot: Option<QuotaSlot>, now: BootTime) -> MultiGet {
        let sub_requests = split.sections.iter().map(|sub_request| (sub_request.partition, sub_request.weight));
        let mut machine = MultiGet::new(sub_requests, read.deadline());
        machine.set_hedging(read.options.hedging);
        if let ReadLevel::Local { max_staleness: None, on_stale } = read.options.level {
            machine.expect_lag_reports(on_stale);
        }
        if read.options.may_wait() {
            machine.expect_waits();
        }
        if let ReadLevel::Local { max_staleness: Some(_), on_stale: OnStale::Serve } = read.options.level {
            machine.accept_cold();
        }
        if read.deferred.is_some() && self.plan.is_chained() {
            machine.expect_rounds();
        }
        self.start(&mut machine, 0, read, slot, now);
        machine
    }

    /// Sends the sub-requests from index `first` on.
    #[inline]
    fn start(&self, machine: &mut MultiGet, first: usize, read: &Read<'_>, slot: Option<QuotaSlot>, now: BootTime) {
        let shared = &*self.inner.shared;
        if let ReadLevel::Linearizable { .. } = read.options.level {
            let leaders = shared.leaders();
            machine.prefer(|partition| leaders.get(&partition).copied());
        }
        match slot {
            Some(slot) => shared.step(&read.routes, |context| machine.start_at_slot(first, slot, now, context)),
            None => shared.step(&read.routes, |context| machine.start_from(first, now, context)),
        }
    }

    /// Performs the machine's actions until it is done, and returns that time. Returns `None` if the read must restart,
    /// because a partition that it waits for has been split or merged.
    async fn drive(
        &self,
        machine: &mut MultiGet,
        split: &mut Split,
        read: &mut Read<'_>,
        mut now: BootTime,
    ) -> Option<BootTime> {
        let shared = &*self.inner.shared;
        let mut first_request = pin!(None);
        let mut in_flight = InFlight::new(first_request.as_mut());
        let mut is_first = true;
        if now >= read.deadline() {
            return Some(now);
        }
        let mut has_new_map = false;
        loop {
            if read.deferred.is_some() && self.next_round(machine, split, read, now) {
                is_first = in_flight.is_empty();
            }
            // Checked on every pass, because multi-partition sub-requests are later divided by the map that they were
            // built from.
            if has_new_map && machine.awaited().any(|partition| read.routes.is_retired(partition)) {
                return None;
            }
            while let Some(action) = machine.poll_action() {
                match action {
                    Action::Send { request, node, .. } => {
                        let sub_requests = machine.sub_requests_of(request);
                        let at_least = |at: &u32| split.sections[*at as usize].at_least.0 > 0;
                        let merged = split.merge(sub_requests);
                        let message = Message {
                            request,
                            to: read.routes.peer(node).expect("routes name nodes of their own map alone"),
                            body: self.body(read, split, (machine, request), merged.as_deref()),
                            limit: read.deadline().since(now),
                            may_wait: read.options.level != ReadLevel::default() || sub_requests.iter().any(at_least),
                            sub_requests: merged.as_deref().map_or(sub_requests.len(), Merged::sub_requests),
                            merged,
                        };
                        in_flight.push(|| self.send(message));
                    }
                    Action::RefreshMap { newer_than } => shared.want_map(MapVersion(newer_than.0 + 1)),
                }
            }
            if machine.is_done(now) {
                return Some(now);
            }
            let wake = machine.poll_timeout(now, &mut shared.nodes().peers);
            let wake = read.deferred.as_ref().and_then(|of| of.wake_at(now)).map_or(wake, |round| round.min(wake));
            // A first request completes or is hedged before a new map could help it.
            let watches_map = !std::mem::take(&mut is_first) || in_flight.is_empty();
            tokio::select! {
                biased;
                outcome = in_flight.next() => {
                    now = shared.now();
                    self.on_outcome(machine, split, read, outcome, now);
                }
                routes = shared.routes_after(read.routes.map().version), if watches_map => {
                    (now, read.routes) = (shared.now(), routes);
                    has_new_map = true;
                    shared.step(&read.routes, |context| machine.on_map(now, context));
                }
                () = stoa_env::sleep(wake.since(now)) => {
                    now = shared.now();
                    shared.step(&read.routes, |context| machine.on_timer(now, context));
                }
            }
        }
    }

    /// Encodes the caller and a [`ReadRequest`](stoa_protocol::read::ReadRequest).
    fn body(
        &self,
        read: &Read<'_>,
        split: &Split,
        (machine, request): (&MultiGet, usize),
        merged: Option<&Merged>,
    ) -> FramedBody {
        let sub_requests = machine.sub_requests_of(request);
        let bytes = sub_requests.iter().map(|&at| split.sections[at as usize].weight.request_bytes).sum::<usize>();
        let mut body = FramedBody::with_capacity(bytes + 256);
        let is_chained = |at: &u32| self.plan.groups[split.sections[*at as usize].group].is_chained();
        let mut hints = ReadHints::default();
        hints.is_later_round = read.deferred.is_some() && sub_requests.iter().any(is_chained);
        hints.avoids_cold = machine.avoids_cold(request);
        hints.is_preview = read.is_preview;
        // Nodes of earlier releases parse `+71` as 71, and ignore the binding.
        let mark = if self.binding == Binding::Catalog { "#+" } else { "#" };
        hints.put_caller(&self.inner.shared.caller.borrow(), mark, &self.id_digits, body.out());
        let level = read.wire_level();
        match merged {
            None => split.put_request(&self.plan, level, sub_requests, body.out()),
            Some(merged) => merged.put_request(split, &self.plan, level, sub_requests, body.out()),
        }
        body
    }

    async fn send(&self, message: Message) -> Outcome {
        let shared = &*self.inner.shared;
        let Message { request, to, body, limit, may_wait, sub_requests, merged } = message;
        // A node that waits for a position or a leader delays all sub-requests of the request. Half of the time is kept
        // for asking another node.
        let remaining = may_wait.then_some(limit / 2);
        let result = shared.call_framed(to, Kind::Read.into(), body, limit, remaining).await;
        let results = result.and_then(|(_, body)| {
            let invalid = |what| CallError::Unfit { from: to.addr, what };
            let answer = parse_answer(body).map_err(|error| invalid(error.to_string()))?;
            if answer.len() != sub_requests {
                return Err(invalid(format!("got {} sub-request results; expected {sub_requests}", answer.len())));
            }
            Ok(if let Some(merged) = merged { merged.divide(&answer) } else { answer })
        });
        (request, results)
    }

    fn on_outcome(
        &self,
        machine: &mut MultiGet,
        split: &mut Split,
        read: &mut Read<'_>,
        (request, mut outcome): Outcome,
        now: BootTime,
    ) {
        let (shared, asked) = (&*self.inner.shared, machine.sub_requests_of(request));
        if let Ok(results) = &mut outcome {
            self.validate_results(split, asked, results);
            if let Some(gate) = read.gate.filter(|_| split.sections[asked[0] as usize].is_mixed) {
                if results.iter().any(Result::is_err) {
                    gate.on_declined(now);
                    let divide = |at: usize| match split.sections[at].is_mixed {
                        true => split.divide(&self.plan, at).iter().map(|part| (part.partition, part.weight)).collect(),
                        false => Vec::new(),
                    };
                    return shared.step(&read.routes, |context| machine.on_declined(request, divide, now, context));
                }
                gate.on_answered(read.started);
            }
        }
        if let Err(error @ CallError::Transport(TransportError::Untrusted { .. })) = &outcome {
            read.tls_failure = Some(Box::new(error.to_body()));
        }
        if let Some(waited) = wait_outcome(&outcome, now.since(read.started)) {
            read.ticket.take().into_iter().for_each(|ticket| ticket.end(waited));
        }
        shared.step(&read.routes, |context| match outcome {
            Ok(results) => machine.on_answer(request, results, now, context),
            Err(error) => {
                let failure = match peer_failure(&error) {
                    Some(failure) => RequestFailure::Peer(failure),
                    None => RequestFailure::Refused(error.to_body()),
                };
                machine.on_failure(request, failure, now, context);
            }
        });
    }

    fn validate_results(&self, split: &Split, asked: &[u32], results: &mut [Result<SubResponseRows, ErrorBody>]) {
        for (&at, result) in asked.iter().zip(results) {
            match result {
                Ok(rows) => {
                    if let Err(what) = split.fits(&self.plan, at as usize, rows) {
                        // Another replica may respond correctly. This one is asked last for a while.
                        *result = Err(ErrorBody::new(ErrorCode::NotReady, format!("unexpected response: {what}")));
                    }
                }
                Err(ErrorBody { leader: Some(leader), .. }) => {
                    self.inner.shared.set_leader(split.sections[at as usize].partition, *leader)
                }
                Err(_) => {}
            }
        }
    }
}

fn wait_outcome<V>(outcome: &Result<V, CallError>, took: Duration) -> Option<WaitOutcome> {
    match outcome {
        Ok(_) => Some(WaitOutcome::Answer(took)),
        Err(CallError::Refused { error, .. }) if error.code == ErrorCode::Overloaded => Some(WaitOutcome::Overloaded),
        Err(CallError::Refused { .. }) => Some(WaitOutcome::Other),
        // The read keeps waiting, now for another node.
        Err(_) => None,
    }
}

fn check_position(position: &Position, map: &ClusterMap) -> Result<(), ReadError> {
    for part in position.parts() {
        let Some(set) = map.set(part.set) else { continue };
        if set.incarnation != part.set_incarnation() && set.partitions.iter().any(|p| p.id == part.partition) {
            return Err(ReadError::PositionLost {
                partition: part.partition,
                given: part.set_incarnation(),
                current: set.incarnation,
            });
        }
    }
    Ok(())
}
