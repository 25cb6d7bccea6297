//! A thread that has connections to itself. It reads, decrypts, answers and writes what needs no waiting, without a task or another
//! thread; all else goes to the runtime, and its answer comes back here. So no read waits in a queue behind replication.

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
use super::errands::{Errand, Errands, Room, Seat};
use super::guest::{Arrival, Guest};
use super::precedence::Precedence;
use super::queue::Queue;
use super::run_delay::RunDelay;
use crate::priority::Priority;
use crate::transport::accept::{Acceptor, report};
use crate::transport::limits::SMALL_REQUEST_BYTES;
use crate::transport::stream::ResetCode;
use crate::{AnswerNow, BootTime, Channel, Handler, Haste, JoinSet};

/// How long requests are answered before the sockets are looked at again: so soon what is too much is refused.
const TURN: Duration = Duration::from_micros(300);
/// How long a handler may keep what it has found out for a request: at 1,000 a second twenty share it, and it is little beside the age of a replica.
const STAY: Duration = Duration::from_millis(20);
/// Bytes that are read of one connection in a turn.
const READ_BYTES: usize = 256 << 10;
/// Connections that are heard of in a turn.
const EVENTS_MAX: usize = 1_024;
/// Connections whose keepalives and timeouts are handled at once. Reads wait meanwhile.
const TICKS_MAX: usize = 64;
const INBOX: Token = Token(0);

/// A connection, a call on it, and its seat if it is an errand.
type Call = (Token, u16, Option<Seat>);
type Answer = Result<Bytes, ResetCode>;

/// Bounded by the connections of the node, and their open requests.
enum Note {
    Arrival(Box<Arrival>),
    /// `None` is of a handler that has panicked, or was dropped.
    Answers(Vec<(Call, Option<Answer>)>),
    Reply(Reply),
    Stop,
}

struct Inbox {
    notes: mpsc::Sender<Note>,
    waker: Waker,
    /// The connections of this thread and its partner.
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

/// A read thread and its [partner](super::bulk). They end when this is dropped.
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
    /// Its connection. No token is used twice, so no answer goes to another.
    token: Token,
    call: u16,
    bytes: Bytes,
}

/// The answer of a handler on the runtime, which is given when this is dropped, by a panic too.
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
    /// The errands of a turn, for which the runtime is woken once.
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

/// Where a thread takes things in.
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
        // Answers may have come together with the note to stop.
        self.give_out();
        Ok(())
    }

    /// Takes turns until the stay is over.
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

    /// Takes in what has come. With nothing to do it waits for that, but not beyond `until`. Breaks when the thread is to end.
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

    /// Posts errands, and writes what there is to write, pings among it.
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

    /// Does something with a connection, which ends if that fails.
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

    /// Reads a connection once. What is refused is not copied.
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

    /// Answers requests for a turn; false after a panic.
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

    /// A handler that has begun runs on when its connection has ended: it may be half-way through an effect.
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
        // What came before it goes first, as a rule: a step of a load that comes too early is sent again.
        self.errands.post(&mut self.unposted);
        let owed = Owed(self.inbox.clone(), Reply { token, call, answer: Err(ResetCode::NoAnswer), is_bulk });
        self.handlers.spawn(async move { owed.give(work.await) });
    }
}
