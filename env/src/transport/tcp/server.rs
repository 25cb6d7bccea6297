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

use super::errands::{Errand, Errands, Room, Seat};
use super::guest::{Arrival, Guest};
use super::precedence::Precedence;
use super::queue::Queue;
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
const INBOX: Token = Token(0);

/// A connection, a call on it, and its seat if it is an errand.
type Call = (Token, u16, Option<Seat>);
type Answer = Result<Bytes, ResetCode>;

/// Bounded by the connections of the node, and their open requests.
enum Note {
    Arrival(Box<Arrival>),
    /// `None` is of a handler that has panicked, or was dropped.
    Answers(Vec<(Call, Option<Answer>)>),
    Stop,
}

struct Inbox {
    notes: mpsc::Sender<Note>,
    waker: Waker,
    guests: AtomicUsize,
}

impl Inbox {
    fn put(&self, note: Note) {
        if self.notes.send(note).is_ok() {
            let _ended_meanwhile = self.waker.wake();
        }
    }
}

/// The thread ends when this is dropped.
pub(super) struct Server(Arc<Inbox>);

impl Server {
    pub fn start<H: Handler>(node: Arc<Acceptor<H>>) -> io::Result<Self> {
        let (poll, (notes, noted)) = (Poll::new()?, mpsc::channel());
        let inbox = Arc::new(Inbox { notes, waker: Waker::new(poll.registry(), INBOX)?, guests: AtomicUsize::new(0) });
        let (server, runtime) = (Self(inbox.clone()), tokio::runtime::Handle::current());
        std::thread::Builder::new().name("reads".to_owned()).spawn(move || {
            let _inside = runtime.enter();
            let (guests, readable, unflushed, room, unposted) = Default::default();
            let (queue, mut handlers, now) = (Queue::new(), JoinSet::new(), node.options.clock.boot());
            let errands = Arc::new(Errands::new());
            handlers.spawn(run_errands(errands.clone(), inbox.clone()));
            let thread = Thread {
                node: &node,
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
                precedence: Precedence::take(now),
                now,
                tick_at: now,
            };
            let (events, buffer) = (Events::with_capacity(EVENTS_MAX), vec![0; READ_BYTES]);
            if let Err(error) = thread.run(&mut Input { noted, events, buffer }) {
                tracing::error!(%error, "a TCP connection thread exited");
            }
        })?;
        Ok(server)
    }

    pub fn guests(&self) -> usize {
        self.0.guests.load(Ordering::Relaxed)
    }

    pub fn take(&self, arrival: Arrival) {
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
struct Owed(Arc<Inbox>, Token, u16, Option<Answer>);

impl Owed {
    fn give(mut self, answer: Answer) {
        self.3 = Some(answer);
    }
}

impl Drop for Owed {
    fn drop(&mut self) {
        self.0.put(Note::Answers(vec![((self.1, self.2, None), self.3.take())]));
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
    precedence: Precedence,
    now: BootTime,
    tick_at: BootTime,
}

/// Where a thread takes things in.
struct Input {
    noted: mpsc::Receiver<Note>,
    events: Events,
    buffer: Vec<u8>,
}

impl<'a, H: Handler> Thread<'a, H> {
    fn run(mut self, input: &mut Input) -> io::Result<()> {
        let (node, mut flow) = (self.node, Ok(ControlFlow::Continue(())));
        while flow?.is_continue() {
            self.give_out();
            flow = self.take_in(input, self.tick_at);
            if matches!(flow, Ok(ControlFlow::Continue(()))) && !self.queue.is_empty() {
                node.handler.during_stay(|answer_now| flow = self.stay(input, answer_now));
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
        self.precedence.note(lay_down.map_or(Duration::ZERO, |then| self.now.since(then)), self.now);
        match polled {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(ControlFlow::Continue(())),
            polled => polled?,
        }
        for event in events.iter().filter(|event| event.token() != INBOX) {
            self.readable.extend(event.is_readable().then_some(event.token()));
            self.unflushed.insert(event.token());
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
            self.tick_at = self.now.plus(self.node.options.keep_alive);
            for token in self.guests.keys().copied().collect::<Vec<_>>() {
                self.with(token, Guest::tick);
            }
        }
    }

    fn welcome(&mut self, mut arrival: Arrival) {
        self.last_token.0 += 1;
        let token = self.last_token;
        let registered =
            self.poll.registry().register(&mut arrival.socket, token, Interest::READABLE | Interest::WRITABLE);
        self.guests.insert(token, Box::new(Guest::new(arrival, &self.node.options, &self.node.counted)));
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
        self.inbox.guests.fetch_sub(1, Ordering::Relaxed);
        tracing::debug!(from = ?guest.arrival.from, %error, "inbound connection closed");
        None
    }

    /// Reads a connection once. What is refused is not copied.
    fn receive(&mut self, token: Token, buffer: &mut [u8]) {
        let Self { node, guests, queue, now, .. } = self;
        let Some(guest) = guests.get_mut(&token) else { return };
        let mut others = Vec::new();
        let received = guest.receive(buffer, *now, &*node.handler, |call, bytes, refusal| {
            let haste = node.handler.haste(&bytes).filter(|_| bytes.len() <= SMALL_REQUEST_BYTES);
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
        others.extend(queue.displace());
        if self.with(token, |_, _| received) == Some(true) {
            self.readable.insert(token);
        }
        self.unflushed.insert(token);
        others.into_iter().for_each(|request| self.hand_over(request));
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
        let answer = answer.as_deref().map_err(|code| *code);
        self.with(token, |guest, now| if guest.reply(call, answer) { guest.flush(now) } else { Ok(()) });
        self.unflushed.insert(token);
    }

    /// A handler that has begun runs on when its connection has ended: it may be half-way through an effect.
    fn hand_over(&mut self, Request { token, call, bytes }: Request) {
        let Some(Guest { arrival, .. }) = self.guests.get(&token).map(Box::as_ref) else { return };
        let (from, place, handler) = (arrival.from.clone(), arrival.place.clone(), self.node.handler.clone());
        let seat = handler.shares_task(&bytes).then(|| self.room.take(bytes.len())).flatten();
        let limit = self.node.options.answer_within;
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
        let owed = Owed(self.inbox.clone(), token, call, None);
        self.handlers.spawn(async move { owed.give(work.await) });
    }
}
