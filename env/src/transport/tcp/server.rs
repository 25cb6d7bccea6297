//! A connection thread: an event loop that owns a set of TCP connections.
//!
//! It serves fast-path requests entirely by itself, from decryption to writing the response, so reads never queue
//! behind replication. It dispatches all other requests to the runtime, which sends their responses back to this
//! thread.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::Bytes;
use mio::{Events, Interest, Poll, Token, Waker};

use super::bulk::{Handoff, Partner, Reply, Role, STAY_AFTER_READ};
use super::inbound::{Arrival, Guest};
use super::queue::Queue;
use super::read_priority::Precedence;
use super::run_delay::RunDelay;
use super::shared_task::{Errand, Errands, Room, Seat};
use crate::priority::Priority;
use crate::transport::accept::{Acceptor, report};
use crate::transport::limits::SMALL_REQUEST_BYTES;
use crate::transport::stream::ResetCode;
use crate::{AnswerNow, BootTime, Channel, Handler, Haste, JoinSet};

/// How long the thread serves requests before it polls the sockets again. This bounds the time until excess requests
/// are rejected.
const TURN: Duration = Duration::from_micros(300);
/// How long a handler may cache lookups ([`Handler::during_stay`]). At 1,000 requests per second, twenty share a
/// lookup, and the delay is small compared with a replica's staleness.
const STAY: Duration = Duration::from_millis(20);
/// Bytes to read from one connection per turn.
const READ_BYTES: usize = 256 << 10;
/// Socket events to handle per turn.
const EVENTS_MAX: usize = 1_024;
/// Connections whose keepalives and timeouts are handled at once. Reads wait meanwhile.
const TICKS_MAX: usize = 64;
const INBOX: Token = Token(0);

/// A connection, a call ID, and the call's slot if it runs in the shared task.
type Call = (Token, u16, Option<Seat>);
type Answer = Result<Bytes, ResetCode>;

/// A message to a connection thread. Their number is bounded by the node's connections and their open requests.
enum Note {
    Arrival(Box<Arrival>),
    /// Results from the shared task. `None` means that the handler panicked or was dropped.
    Answers(Vec<(Call, Option<Answer>)>),
    Reply(Reply),
    Stop,
}

struct Inbox {
    notes: mpsc::Sender<Note>,
    waker: Waker,
    /// The number of connections on this thread and its partner.
    guests: Arc<AtomicUsize>,
}

impl Inbox {
    fn open(guests: Arc<AtomicUsize>) -> io::Result<(Arc<Self>, Poll, Input)> {
        let (poll, (notes, noted)) = (Poll::new()?, mpsc::channel());
        let inbox = Arc::new(Self { notes, waker: Waker::new(poll.registry(), INBOX)?, guests });
        Ok((inbox, poll, Input { noted, events: Events::with_capacity(EVENTS_MAX), buffer: vec![0; READ_BYTES] }))
    }

    fn put(&self, note: Note) {
        if self.notes.send(note).is_ok() {
            let _ended_meanwhile = self.waker.wake();
        }
    }
}

/// A handle to a read thread and its [partner](super::bulk). Dropping it stops both.
pub(in crate::transport) struct Server(Arc<Inbox>);

impl Server {
    pub fn start<H: Handler>(node: Arc<Acceptor<H>>) -> io::Result<Self> {
        let reads = Inbox::open(Arc::default())?;
        let bulk = Inbox::open(reads.0.guests.clone())?;
        let (server, runtime) = (Self(reads.0.clone()), tokio::runtime::Handle::current());
        let (started, has_started) = mpsc::channel();
        std::thread::Builder::new().name("reads".to_owned()).spawn(move || {
            let inboxes = [reads.0.clone(), bulk.0.clone()];
            let [of_reads, of_bulk] = Partner::pair(inboxes.each_ref().map(|inbox| &inbox.waker));
            let run = |role, (inbox, poll, mut input), partner| {
                let _stop_both = inboxes.clone().map(Self);
                let _inside = runtime.enter();
                if let Err(error) = Thread::new(&node, role, inbox, poll, partner).run(&mut input) {
                    tracing::error!(%error, "a TCP connection thread exited");
                }
            };
            std::thread::scope(|scope| {
                let thread = std::thread::Builder::new().name("bulk".to_owned());
                _ = started.send(thread.spawn_scoped(scope, || run(Role::Bulk, bulk, of_bulk)).map(drop));
                run(Role::Reads, reads, of_reads);
            });
        })?;
        has_started.recv().map_err(io::Error::other)?.map(|()| server)
    }

    pub fn guests(&self) -> usize {
        self.0.guests.load(Ordering::Relaxed)
    }

    pub(super) fn take(&self, arrival: Arrival) {
        self.0.guests.fetch_add(1, Ordering::Relaxed);
        self.0.put(Note::Arrival(Box::new(arrival)));
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.0.put(Note::Stop);
    }
}

struct Request {
    /// Identifies the connection. Tokens are never reused, so a response cannot reach the wrong connection.
    token: Token,
    call: u16,
    bytes: Bytes,
}

/// Sends a handler's response to the connection thread when it is dropped. If the handler panics, it sends a reset.
struct Owed(Arc<Inbox>, Reply);

impl Owed {
    fn give(mut self, answer: Answer) {
        self.1.answer = answer;
    }
}

impl Drop for Owed {
    fn drop(&mut self) {
        let answer = std::mem::replace(&mut self.1.answer, Err(ResetCode::NoAnswer));
        self.0.put(Note::Reply(Reply { answer, ..self.1 }));
    }
}

async fn run_errands(errands: Arc<Errands<Call, Answer>>, inbox: Arc<Inbox>) {
    errands.run(|answers| inbox.put(Note::Answers(answers))).await;
}

struct Thread<'a, H> {
    node: &'a Acceptor<H>,
    poll: Poll,
    inbox: Arc<Inbox>,
    guests: BTreeMap<Token, Box<Guest<'a>>>,
    last_token: Token,
    readable: BTreeSet<Token>,
    unflushed: BTreeSet<Token>,
    queue: Queue<Request>,
    handlers: JoinSet<()>,
    errands: Arc<Errands<Call, Answer>>,
    room: Room,
    /// The jobs of the current turn. They are submitted together, so that the runtime is woken once.
    unposted: Vec<Errand<Call, Answer>>,
    role: Role,
    partner: Partner<'a>,
    /// Only a read thread has one.
    precedence: Option<Precedence>,
    run_delay: RunDelay,
    now: BootTime,
    tick_at: BootTime,
    /// The next connection of an unfinished round of ticks, and when that round began.
    tick_round: Option<(Token, BootTime)>,
}

/// A thread's input channel and buffers.
struct Input {
    noted: mpsc::Receiver<Note>,
    events: Events,
    buffer: Vec<u8>,
}

impl<'a, H: Handler> Thread<'a, H> {
    /// Also sets the priority of the calling thread.
    fn new(node: &'a Acceptor<H>, role: Role, inbox: Arc<Inbox>, poll: Poll, partner: Partner<'a>) -> Self {
        if role == Role::Bulk {
            Priority::Background.apply();
        }
        let (guests, readable, unflushed, room, unposted, run_delay) = Default::default();
        let (queue, mut handlers, now) = (Queue::new(), JoinSet::new(), node.options.clock.boot());
        let errands = Arc::new(Errands::new());
        handlers.spawn(run_errands(errands.clone(), inbox.clone()));
        Self {
            node,
            poll,
            inbox,
            guests,
            last_token: INBOX,
            readable,
            unflushed,
            queue,
            handlers,
            errands,
            room,
            unposted,
            role,
            partner,
            precedence: (role == Role::Reads).then(|| Precedence::take(now)),
            run_delay,
            now,
            tick_at: now,
            tick_round: None,
        }
    }

    fn run(mut self, input: &mut Input) -> io::Result<()> {
        let (node, mut flow) = (self.node, Ok(ControlFlow::Continue(())));
        while flow?.is_continue() {
            self.give_out();
            flow = self.take_in(input, self.tick_at);
            if matches!(flow, Ok(ControlFlow::Continue(()))) && !self.queue.is_empty() {
                node.handler.during_stay(|answer_now| flow = self.stay(input, answer_now));
                if let Some(background) = node.handler.background()
                    && let Some(delay) = self.run_delay.sample(self.now)
                {
                    background.note_read(self.now, delay);
                }
            } else if self.role == Role::Bulk
                && let Some(background) = node.handler.background()
            {
                background.charge_thread();
            }
        }
        // Responses may have arrived together with the stop message.
        self.give_out();
        Ok(())
    }

    /// Polls for and serves requests until the cache window ends.
    fn stay(&mut self, input: &mut Input, answer_now: &mut AnswerNow<'_>) -> io::Result<ControlFlow<()>> {
        let end = self.now.plus(STAY);
        while self.now < end && self.work(answer_now) {
            self.give_out();
            if self.take_in(input, end.min(self.tick_at))?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Polls the sockets and the inbox, and reads requests. If the thread is idle, it blocks until `until` at the
    /// latest. Returns `Break` when the thread must stop.
    fn take_in(&mut self, input: &mut Input, until: BootTime) -> io::Result<ControlFlow<()>> {
        let Input { noted, events, buffer } = input;
        let is_idle = self.queue.is_empty() && self.readable.is_empty();
        let lay_down = is_idle.then(|| self.node.options.clock.boot());
        let polled = self.poll.poll(events, Some(lay_down.map_or(Duration::ZERO, |now| until.since(now))));
        self.now = self.node.options.clock.boot();
        if let Some(precedence) = &mut self.precedence {
            precedence.note(lay_down.map_or(Duration::ZERO, |then| self.now.since(then)), self.now);
        }
        match polled {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(ControlFlow::Continue(())),
            polled => polled?,
        }
        for event in events.iter().filter(|event| event.token() != INBOX) {
            self.readable.extend(event.is_readable().then_some(event.token()));
            self.unflushed.insert(event.token());
        }
        while let Some(handoff) = self.partner.receive() {
            match handoff {
                Handoff::Connection(token, guest) => self.adopt(token, guest),
                Handoff::Reply(reply) => self.deliver(reply),
            }
        }
        for note in noted.try_iter() {
            match note {
                Note::Arrival(arrival) => self.welcome(*arrival),
                Note::Answers(answers) => {
                    for ((token, call, seat), answer) in answers {
                        seat.into_iter().for_each(|seat| self.room.give_back(seat));
                        self.reply(token, call, answer.unwrap_or(Err(ResetCode::NoAnswer)));
                    }
                }
                Note::Reply(reply) => self.deliver(reply),
                Note::Stop => return Ok(ControlFlow::Break(())),
            }
        }
        std::iter::from_fn(|| self.handlers.try_join_next()).for_each(|ended| report("handler", ended));
        for token in std::mem::take(&mut self.readable) {
            self.receive(token, buffer);
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Submits jobs to the shared task, flushes output, and sends keepalives when they are due.
    fn give_out(&mut self) {
        self.errands.post(&mut self.unposted);
        while let Some(token) = self.unflushed.pop_first() {
            self.with(token, Guest::flush);
        }
        if self.now >= self.tick_at {
            self.tick();
        }
    }

    /// Ticks some connections. A round over all of them is spread over half of the keepalive interval.
    fn tick(&mut self) {
        let interval = self.node.options.keep_alive;
        let due = if self.tick_round.is_some() { self.tick_at } else { self.now };
        let (first, began) = self.tick_round.unwrap_or((INBOX, self.now));
        let mut tokens = self.guests.range(first..).map(|(token, _)| *token);
        let slice = Vec::from_iter(tokens.by_ref().take(TICKS_MAX));
        self.tick_round = tokens.next().map(|next| (next, began));
        self.tick_at = match self.tick_round {
            Some(_) => due.plus(interval / 2 / self.guests.len().div_ceil(TICKS_MAX) as u32),
            None => began.plus(interval),
        };
        for token in slice {
            self.with(token, Guest::tick);
        }
    }

    fn welcome(&mut self, arrival: Arrival) {
        self.last_token.0 += 1;
        self.adopt(self.last_token, Box::new(Guest::new(arrival, &self.node.options, &self.node.counted)));
    }

    fn move_to_partner(&mut self, token: Token) {
        let Some(guest) = self.guests.get_mut(&token) else { return };
        if self.poll.registry().deregister(&mut guest.arrival.socket).is_ok()
            && let Some(guest) = self.guests.remove(&token)
        {
            self.partner.give(token, guest);
        }
    }

    fn adopt(&mut self, token: Token, mut guest: Box<Guest<'a>>) {
        let registered =
            self.poll.registry().register(&mut guest.arrival.socket, token, Interest::READABLE | Interest::WRITABLE);
        self.guests.insert(token, guest);
        self.with(token, |_, _| registered);
        self.readable.insert(token);
    }

    /// Runs `step` on a connection, and closes the connection if it fails.
    fn with<V>(&mut self, token: Token, step: impl FnOnce(&mut Guest<'a>, BootTime) -> io::Result<V>) -> Option<V> {
        let error = match step(self.guests.get_mut(&token)?, self.now) {
            Ok(value) => return Some(value),
            Err(error) => error,
        };
        let guest = self.guests.remove(&token)?;
        self.partner.note_closed(token);
        self.inbox.guests.fetch_sub(1, Ordering::Relaxed);
        tracing::debug!(from = ?guest.arrival.from, %error, "inbound connection closed");
        None
    }

    /// Reads from a connection once, and queues, dispatches or rejects its requests. Rejected requests are not copied.
    fn receive(&mut self, token: Token, buffer: &mut [u8]) {
        let Self { node, guests, queue, now, role, .. } = self;
        let Some(guest) = guests.get_mut(&token) else { return };
        let (mut others, mut has_read) = (Vec::new(), false);
        let received = guest.receive(buffer, *now, &*node.handler, |call, bytes, refusal| {
            let haste = node.handler.haste(&bytes);
            has_read |= haste.is_some();
            let haste = haste.filter(|_| *role == Role::Reads && bytes.len() <= SMALL_REQUEST_BYTES);
            let waits = haste.filter(|haste| queue.lets_in(*haste, *now));
            if waits.is_none() && matches!(haste, Some(Haste::Urgent(_))) {
                node.handler.refuse(&bytes, refusal);
                return false;
            }
            let request = Request { token, call, bytes: bytes.into_owned().into() };
            match waits {
                Some(haste) => queue.push(request, haste, *now),
                None => others.push(request),
            }
            true
        });
        guest.read_at = has_read.then_some(*now).or(guest.read_at);
        let moves = match role {
            Role::Bulk => has_read,
            Role::Reads => {
                guest.read_at.is_none_or(|at| now.since(at) >= STAY_AFTER_READ)
                    && others.iter().any(|request| node.handler.is_bulk(&request.bytes))
                    && !queue.any(|request| request.token == token)
            }
        };
        others.extend(queue.displace());
        if self.with(token, |_, _| received) == Some(true) {
            self.readable.insert(token);
        }
        self.unflushed.insert(token);
        others.into_iter().for_each(|request| self.hand_over(request));
        if moves {
            self.move_to_partner(token);
        }
    }

    /// Serves queued requests for one turn. Returns false after a panic.
    fn work(&mut self, answer_now: &mut AnswerNow<'_>) -> bool {
        let end = self.node.options.clock.boot().plus(TURN);
        while self.now < end
            && let Some((request, came)) = self.queue.pop()
        {
            let Some(guest) = self.guests.get(&request.token) else { continue };
            let answer = || answer_now(&guest.arrival.from, &request.bytes, self.now.since(came));
            match catch_unwind(AssertUnwindSafe(answer)).map_err(|_logged| ResetCode::NoAnswer).transpose() {
                Some(Ok(answer)) => self.reply(request.token, request.call, Ok(answer)),
                Some(panicked) => {
                    self.reply(request.token, request.call, panicked);
                    return false;
                }
                None => self.hand_over(request),
            }
            self.now = self.node.options.clock.boot();
            self.queue.done(came, self.now);
        }
        true
    }

    fn reply(&mut self, token: Token, call: u16, answer: Answer) {
        self.deliver(Reply { token, call, answer, is_bulk: false });
    }

    fn deliver(&mut self, reply: Reply) {
        let Reply { token, call, is_bulk, .. } = reply;
        let answer = reply.answer.as_deref().map_err(|code| *code);
        let Some(guest) = self.guests.get_mut(&token) else { return self.partner.forward(reply) };
        if is_bulk && let (Some(background), Ok(bytes)) = (self.node.handler.background(), answer) {
            background.count(|usage| match self.role {
                Role::Bulk => usage.sent_by_bulk_threads += bytes.len() as u64,
                Role::Reads => usage.sent_by_read_threads += bytes.len() as u64,
            });
        }
        if guest.reply(call, answer) {
            self.with(token, Guest::flush);
        }
        self.unflushed.insert(token);
    }

    /// Passes a request to [`Handler::handle`] on the runtime. The handler keeps running if the connection closes,
    /// because it may have applied part of an effect.
    fn hand_over(&mut self, Request { token, call, bytes }: Request) {
        let Some(Guest { arrival, .. }) = self.guests.get(&token).map(Box::as_ref) else { return };
        let (from, place, handler) = (arrival.from.clone(), arrival.place.clone(), self.node.handler.clone());
        let seat = handler.shares_task(&bytes).then(|| self.room.take(bytes.len())).flatten();
        let (limit, is_bulk) = (self.node.options.answer_within, handler.is_bulk(&bytes));
        let work = Box::pin(async move {
            let answer = tokio::time::timeout(limit, handler.handle(from, Channel::Client, bytes)).await;
            drop(place);
            answer.map_err(|_| ResetCode::HandlerTooSlow)
        });
        if seat.is_some() {
            return self.unposted.push(((token, call, seat), work));
        }
        // Submit earlier requests first, which usually preserves their order. A load batch that arrives too early must
        // be resent.
        self.errands.post(&mut self.unposted);
        let owed = Owed(self.inbox.clone(), Reply { token, call, answer: Err(ResetCode::NoAnswer), is_bulk });
        self.handlers.spawn(async move { owed.give(work.await) });
    }
}
