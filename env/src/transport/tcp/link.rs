//! A client's connection. Callers leave their requests, and one task sends together what has come together.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use quinn::VarInt;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Interval, MissedTickBehavior};

use super::messages::{FRAME, Head, Messages, RESET};
use super::pipe::{Pipe, Ready, closed};
use crate::transport::limits::ChannelLimits;
use crate::transport::outcome::{Stage, reset};
use crate::{Channel, QuicOptions, TransportError};

/// Bytes that are read before the callers have their turn: a few answers, which stay in the second cache, and the node has new
/// requests soon.
const READ_BYTES: usize = 128 << 10;
/// With so many bytes unsent, further requests stay as they are: they may be given up before their turn.
const UNSENT_BYTES_MAX: usize = 256 << 10;

type Caller = oneshot::Sender<Result<Bytes, TransportError>>;

/// The callers' end.
pub(in crate::transport) struct Link {
    addr: SocketAddr,
    /// Calls that may begin. One that was given up keeps its place until the node is done with it. Closed with the connection.
    places: Semaphore,
    outbox: Mutex<Outbox>,
}

#[derive(Default)]
struct Outbox {
    requests: VecDeque<(Bytes, Caller)>,
    driver: Option<Waker>,
}

impl Link {
    /// A link, and the task that it needs.
    pub(super) fn new(
        addr: SocketAddr,
        socket: TcpStream,
        pipe: Pipe,
        options: QuicOptions,
    ) -> (Arc<Self>, impl Future<Output = ()>) {
        let places = Semaphore::new(ChannelLimits::of(Channel::Client).streams_max as usize);
        let link = Arc::new(Self { addr, places, outbox: Mutex::default() });
        let mut ticks = tokio::time::interval(options.keep_alive);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let calls = Calls { link: link.clone(), sent: Vec::new(), free: Vec::new() };
        let mut driver = Driver {
            calls,
            socket,
            pipe,
            messages: Messages::default(),
            input: Vec::with_capacity(READ_BYTES),
            ticks,
            options,
        };
        (link, async move {
            let error = poll_fn(|context| driver.turn(context).map_or_else(Poll::Ready, |()| Poll::Pending)).await;
            driver.calls.fail(&error.to_string());
        })
    }

    pub async fn call(&self, request: Bytes, stage: &mut Stage) -> Result<Bytes, TransportError> {
        let not_sent = || TransportError::NotSent { addr: self.addr, reason: "the connection is closed".to_owned() };
        *stage = Stage::Opening;
        self.places.acquire().await.map_err(|_| not_sent())?.forget();
        let (caller, answer) = oneshot::channel();
        let driver = {
            let mut outbox = self.outbox();
            if !self.is_open() {
                return Err(not_sent());
            }
            outbox.requests.push_back((request, caller));
            outbox.driver.take()
        };
        driver.into_iter().for_each(Waker::wake);
        *stage = Stage::Sent;
        // Whatever has left the outbox is answered, if only with an error.
        answer.await.map_err(|_| not_sent())?
    }

    pub(super) fn is_open(&self) -> bool {
        !self.places.is_closed()
    }

    pub(super) fn close(&self) {
        self.places.close();
        let outbox = std::mem::take(&mut *self.outbox());
        outbox.driver.into_iter().for_each(Waker::wake);
    }

    fn outbox(&self) -> MutexGuard<'_, Outbox> {
        self.outbox.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

const GIVEN_UP: &str = "the connection was closed locally";

/// The calls that were sent, by their numbers, each with the bytes of its request. All fail when this is dropped.
struct Calls {
    link: Arc<Link>,
    sent: Vec<Option<(Caller, usize)>>,
    free: Vec<u16>,
}

impl Calls {
    fn begin(&mut self, caller: Caller, bytes: usize) -> u16 {
        let call = self.free.pop().unwrap_or_else(|| {
            self.sent.push(None);
            self.sent.len() as u16 - 1
        });
        self.sent[usize::from(call)] = Some((caller, bytes));
        call
    }

    fn end(&mut self, call: u16, outcome: impl FnOnce(usize) -> Result<Bytes, TransportError>) {
        if let Some((caller, bytes)) = self.sent.get_mut(usize::from(call)).and_then(Option::take) {
            self.free.push(call);
            self.link.places.add_permits(1);
            let _given_up = caller.send(outcome(bytes));
        }
    }

    fn wants(&mut self, head: Head, limit: usize) -> bool {
        let (addr, bytes) = (self.link.addr, head.bytes as usize);
        if head.kind == FRAME && bytes > limit {
            self.end(head.call, |_| Err(TransportError::TooLarge { addr, bytes, limit }));
        }
        (head.kind == FRAME && bytes <= limit) || (head.kind == RESET && bytes == size_of::<u64>())
    }

    fn take(&mut self, head: Head, body: Vec<u8>, limit: usize) {
        let addr = self.link.addr;
        self.end(head.call, |sent| match body.first_chunk().filter(|_| head.kind == RESET) {
            Some(code) => {
                Err(reset(addr, VarInt::from_u64(u64::from_le_bytes(*code)).unwrap_or(VarInt::MAX), sent, limit))
            }
            None => Ok(body.into()),
        });
    }

    fn fail(&mut self, reason: &str) {
        self.link.close();
        for (caller, _) in self.sent.drain(..).flatten() {
            let _given_up =
                caller.send(Err(TransportError::Broken { addr: self.link.addr, reason: reason.to_owned() }));
        }
    }
}

impl Drop for Calls {
    fn drop(&mut self) {
        self.fail(GIVEN_UP);
    }
}

struct Driver {
    calls: Calls,
    socket: TcpStream,
    pipe: Pipe,
    messages: Messages,
    input: Vec<u8>,
    ticks: Interval,
    options: QuicOptions,
}

impl Driver {
    fn turn(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        while self.ticks.poll_tick(context).is_ready() {
            self.pipe.tick(&self.options)?;
        }
        let more_to_send = self.send(context)?;
        if self.receive(context)? || more_to_send {
            // Behind the callers that have their answers now.
            context.waker().wake_by_ref();
        }
        Ok(())
    }

    /// Whether more could be sent at once.
    fn send(&mut self, context: &mut Context<'_>) -> io::Result<bool> {
        let is_full = loop {
            let is_full = self.pipe.unsent() >= UNSENT_BYTES_MAX;
            let mut outbox = self.calls.link.outbox();
            let Some((request, caller)) = outbox.requests.pop_front_if(|_| !is_full) else {
                outbox.driver = Some(context.waker().clone());
                break is_full;
            };
            drop(outbox);
            match caller.is_closed() {
                true => self.calls.link.places.add_permits(1),
                false => self.pipe.send(FRAME, self.calls.begin(caller, request.len()), &request),
            }
        };
        if !self.calls.link.is_open() {
            return Err(io::Error::other(GIVEN_UP));
        }
        self.pipe.flush(&mut Ready(&self.socket))?;
        Ok(if self.pipe.unsent() == 0 { is_full } else { self.socket.poll_write_ready(context)?.is_ready() })
    }

    /// Whether anything came.
    fn receive(&mut self, context: &mut Context<'_>) -> io::Result<bool> {
        let mut input = ReadBuf::uninit(self.input.spare_capacity_mut());
        if Pin::new(&mut self.socket).poll_read(context, &mut input)?.is_pending() {
            return Ok(false);
        }
        if input.filled().is_empty() {
            return Err(closed());
        }
        let limit = self.options.frame_bytes_max;
        self.pipe.receive(input.filled(), |mut piece| {
            while let Some((head, body)) = self.messages.take(&mut piece, |head| self.calls.wants(head, limit)) {
                self.calls.take(head, body.into_owned(), limit);
            }
        })?;
        Ok(true)
    }
}
