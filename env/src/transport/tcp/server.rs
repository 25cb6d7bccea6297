//! A thread that has connections to itself. It reads, decrypts, answers and writes what needs no waiting, without a task or another
//! thread; all else goes to the runtime, and its answer comes back here. So no read waits in a queue behind replication.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::Bytes;
use mio::{Events, Interest, Poll, Token, Waker};

use super::guest::{Arrival, Guest};
use super::queue::Queue;
use crate::transport::accept::{Acceptor, report};
use crate::transport::limits::SMALL_REQUEST_BYTES;
use crate::transport::stream::ResetCode;
use crate::{AnswerNow, BootTime, Channel, Handler, Haste, JoinSet};

/// How long requests are answered before the sockets are looked at again: so soon what is too much is refused.
const TURN: Duration = Duration::from_micros(600);
/// Bytes that are read of one connection in a turn.
const READ_BYTES: usize = 256 << 10;
/// Connections that are heard of in a turn.
const EVENTS_MAX: usize = 1_024;
/// How much less nice than the others the thread is, where the process may do that: on a core that both want, it gets nine tenths.
const PRECEDENCE: i32 = 10;
const INBOX: Token = Token(0);

/// Bounded by the connections of the node, and their open requests.
enum Note {
    Arrival(Box<Arrival>),
    Answer(Token, u16, Result<Bytes, ResetCode>),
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
            // On Linux it is a thread's own.
            let _not_allowed = rustix::process::nice(-PRECEDENCE);
            let (guests, readable, unflushed) = Default::default();
            let (queue, handlers, now) = (Queue::new(), JoinSet::new(), node.options.clock.boot());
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
                now,
            };
            if let Err(error) = thread.run(&noted) {
                tracing::error!(%error, "a thread for connections over TCP has ended");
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
struct Owed(Arc<Inbox>, Token, u16, Result<Bytes, ResetCode>);

impl Owed {
    fn give(mut self, answer: Result<Bytes, ResetCode>) {
        self.3 = answer;
    }
}

impl Drop for Owed {
    fn drop(&mut self) {
        self.0.put(Note::Answer(self.1, self.2, std::mem::replace(&mut self.3, Err(ResetCode::NoAnswer))));
    }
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
    now: BootTime,
}

impl<'a, H: Handler> Thread<'a, H> {
    fn run(mut self, noted: &mpsc::Receiver<Note>) -> io::Result<()> {
        let (mut events, mut buffer, mut requests) =
            (Events::with_capacity(EVENTS_MAX), vec![0; READ_BYTES], Vec::new());
        let (node, mut tick_at) = (self.node, self.now);
        loop {
            let is_idle = self.queue.is_empty() && self.readable.is_empty();
            match self.poll.poll(&mut events, Some(if is_idle { tick_at.since(self.now) } else { Duration::ZERO })) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                polled => polled?,
            }
            self.now = self.node.options.clock.boot();
            for event in events.iter().filter(|event| event.token() != INBOX) {
                self.readable.extend(event.is_readable().then_some(event.token()));
                self.unflushed.insert(event.token());
            }
            for note in noted.try_iter() {
                match note {
                    Note::Arrival(arrival) => self.welcome(*arrival),
                    Note::Answer(token, call, answer) => self.reply(token, call, answer),
                    Note::Stop => return Ok(()),
                }
            }
            std::iter::from_fn(|| self.handlers.try_join_next()).for_each(|ended| report("handler", ended));
            for token in std::mem::take(&mut self.readable) {
                let more = self.with(token, |guest, now| guest.receive(&mut buffer, now, &mut requests));
                self.readable.extend((more == Some(true)).then_some(token));
                self.unflushed.insert(token);
                requests.drain(..).for_each(|(call, bytes)| self.admit(Request { token, call, bytes }));
            }
            if !self.queue.is_empty() {
                node.handler.in_turn(|answer_now| self.work(answer_now));
            }
            while let Some(token) = self.unflushed.pop_first() {
                self.with(token, Guest::flush);
            }
            if self.now >= tick_at {
                tick_at = self.now.plus(self.node.options.keep_alive);
                for token in self.guests.keys().copied().collect::<Vec<_>>() {
                    self.with(token, Guest::tick);
                }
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
        tracing::debug!(from = ?guest.arrival.from, %error, "an inbound connection ended");
        None
    }

    fn admit(&mut self, request: Request) {
        let handler = &self.node.handler;
        let Some(haste) = handler.haste(&request.bytes).filter(|_| request.bytes.len() <= SMALL_REQUEST_BYTES) else {
            return self.hand_over(request);
        };
        let Err(request) = self.queue.offer(request, haste, self.now) else { return };
        if haste == Haste::Patient {
            return self.hand_over(request);
        }
        // Written with all other refusals of this turn.
        let refusal = handler.refuse(&request.bytes);
        self.with(request.token, |guest, _| Ok(guest.reply(request.call, Ok(refusal))));
    }

    /// Answers requests for a turn.
    fn work(&mut self, answer_now: &mut AnswerNow<'_>) {
        let end = self.node.options.clock.boot().plus(TURN);
        while self.now < end
            && let Some((request, came)) = self.queue.pop()
        {
            let Some(guest) = self.guests.get(&request.token) else { continue };
            let answer = || answer_now(&guest.arrival.from, &request.bytes, self.now.since(came));
            match catch_unwind(AssertUnwindSafe(answer)).map_err(|_logged| ResetCode::NoAnswer).transpose() {
                Some(Ok(answer)) => self.reply(request.token, request.call, Ok(answer)),
                Some(panicked) => return self.reply(request.token, request.call, panicked),
                None => self.hand_over(request),
            }
            self.now = self.node.options.clock.boot();
            self.queue.done(came, self.now);
        }
    }

    fn reply(&mut self, token: Token, call: u16, answer: Result<Bytes, ResetCode>) {
        self.with(token, |guest, now| if guest.reply(call, answer) { guest.flush(now) } else { Ok(()) });
        self.unflushed.insert(token);
    }

    /// A handler that has begun runs on when its connection has ended: it may be half-way through an effect.
    fn hand_over(&mut self, Request { token, call, bytes }: Request) {
        let Some(Guest { arrival, .. }) = self.guests.get(&token).map(Box::as_ref) else { return };
        let (from, place, handler) = (arrival.from.clone(), arrival.place.clone(), self.node.handler.clone());
        let (owed, limit) =
            (Owed(self.inbox.clone(), token, call, Err(ResetCode::NoAnswer)), self.node.options.answer_within);
        self.handlers.spawn(async move {
            let answer = tokio::time::timeout(limit, handler.handle(from, Channel::Client, bytes)).await;
            owed.give(answer.map_err(|_| ResetCode::HandlerTooSlow));
            drop(place);
        });
    }
}
