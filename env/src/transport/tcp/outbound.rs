//! The client's side of one TCP connection. Callers queue their requests, and one driver task sends them in batches.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use quinn::VarInt;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Interval, MissedTickBehavior};

use super::greeting::Greeting;
use super::messages::{FRAME, Header, IDLE, MessageDecoder, RESET};
use super::session::{IDLE_INTERVAL, NonBlocking, TlsSession, closed};
use crate::transport::errors::{Stage, reset};
use crate::transport::limits::ChannelLimits;
use crate::{Channel, QuicOptions, TransportError};

/// Bytes to read before yielding to the callers. That is a few responses, so they stay in the L2 cache and the node
/// soon receives new requests.
const READ_BYTES: usize = 128 << 10;
/// With this many bytes unsent, further requests stay in the outbox, where they can still be cancelled.
const UNSENT_BYTES_MAX: usize = 256 << 10;
/// A temporary connection closes after this many ticks without a call, before a node would close it as unauthenticated.
const UNUSED_TICKS_MAX: u32 = 5;

thread_local! {
    /// The receive buffer of all connections that run on this thread.
    static INPUT: RefCell<Vec<u8>> = RefCell::new(Vec::with_capacity(READ_BYTES));
}

/// Whether a connection closes when it is unused.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Lifetime {
    Permanent,
    Temporary,
}

type Caller = oneshot::Sender<Result<Bytes, TransportError>>;

/// The handle through which callers use a connection.
pub(in crate::transport) struct OutboundConnection {
    addr: SocketAddr,
    /// One permit per call in flight. A cancelled call keeps its permit until the node has finished it. The semaphore
    /// is closed with the connection.
    permits: Semaphore,
    outbox: Mutex<Outbox>,
    pub(super) greeting: Option<Greeting>,
    /// `None` for a permanent connection.
    unused_ticks: Option<AtomicU32>,
}

#[derive(Default)]
struct Outbox {
    requests: VecDeque<(Bytes, Caller)>,
    driver: Option<Waker>,
}

impl OutboundConnection {
    /// Returns the handle, and the driver future that the caller must run.
    pub(super) fn new(
        addr: SocketAddr,
        (socket, session, greeting): (TcpStream, TlsSession, Option<Greeting>),
        lifetime: Lifetime,
        options: QuicOptions,
    ) -> (Arc<Self>, impl Future<Output = ()>) {
        let permits = Semaphore::new(ChannelLimits::of(Channel::Client).streams_max as usize);
        let unused_ticks = (lifetime == Lifetime::Temporary).then(AtomicU32::default);
        let connection = Arc::new(Self { addr, permits, outbox: Mutex::default(), greeting, unused_ticks });
        let mut ticks = tokio::time::interval(options.keep_alive);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let calls = Calls { connection: connection.clone(), sent: Vec::new(), free: Vec::new() };
        let mut driver = Driver {
            calls,
            socket,
            session,
            decoder: MessageDecoder::default(),
            has_called: true,
            suspended: Duration::ZERO,
            ticks,
            options,
        };
        (connection, async move {
            let error = poll_fn(|context| driver.poll_once(context).map_or_else(Poll::Ready, |()| Poll::Pending)).await;
            driver.calls.fail(&error.to_string());
        })
    }

    pub async fn call(&self, request: Bytes, stage: &mut Stage) -> Result<Bytes, TransportError> {
        let not_sent = || TransportError::NotSent { addr: self.addr, reason: "the connection is closed".to_owned() };
        *stage = Stage::Opening;
        self.permits.acquire().await.map_err(|_| not_sent())?.forget();
        let (caller, response) = oneshot::channel();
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
        // Every request that has left the outbox gets a response or an error, so a dropped sender means that it was not
        // sent.
        response.await.map_err(|_| not_sent())?
    }

    pub(super) fn is_open(&self) -> bool {
        !self.permits.is_closed()
            && self.unused_ticks.as_ref().is_none_or(|ticks| ticks.load(Relaxed) < UNUSED_TICKS_MAX)
    }

    /// The calls in flight.
    pub(super) fn calls(&self) -> usize {
        ChannelLimits::of(Channel::Client).streams_max as usize - self.permits.available_permits()
    }

    /// Keeps a temporary connection open for a call. False if it has just expired.
    pub(super) fn claim(&self) -> bool {
        let reset = |ticks| (ticks < UNUSED_TICKS_MAX).then_some(0);
        self.unused_ticks.as_ref().is_none_or(|ticks| ticks.try_update(Relaxed, Relaxed, reset).is_ok())
    }

    pub(super) fn close(&self) {
        self.permits.close();
        let outbox = std::mem::take(&mut *self.outbox());
        outbox.driver.into_iter().for_each(Waker::wake);
    }

    fn outbox(&self) -> MutexGuard<'_, Outbox> {
        self.outbox.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

const CLOSED_LOCALLY: &str = "the connection was closed locally";

/// The calls in flight, indexed by call ID, each with the size of its request. Dropping this fails them all.
struct Calls {
    connection: Arc<OutboundConnection>,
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
            self.connection.permits.add_permits(1);
            let _cancelled = caller.send(outcome(bytes));
        }
    }

    fn wants(&mut self, header: Header, limit: usize) -> bool {
        let (addr, bytes) = (self.connection.addr, header.bytes as usize);
        if header.kind == FRAME && bytes > limit {
            self.end(header.call, |_| Err(TransportError::TooLarge { addr, bytes, limit }));
        }
        (header.kind == FRAME && bytes <= limit) || (header.kind == RESET && bytes == size_of::<u64>())
    }

    fn complete(&mut self, header: Header, body: Vec<u8>, limit: usize) {
        let addr = self.connection.addr;
        self.end(header.call, |sent| match body.first_chunk().filter(|_| header.kind == RESET) {
            Some(code) => {
                Err(reset(addr, VarInt::from_u64(u64::from_le_bytes(*code)).unwrap_or(VarInt::MAX), sent, limit))
            }
            None => Ok(body.into()),
        });
    }

    fn fail(&mut self, reason: &str) {
        self.connection.close();
        for (caller, _) in self.sent.drain(..).flatten() {
            let _cancelled =
                caller.send(Err(TransportError::Broken { addr: self.connection.addr, reason: reason.to_owned() }));
        }
    }
}

impl Drop for Calls {
    fn drop(&mut self) {
        self.fail(CLOSED_LOCALLY);
    }
}

/// The task that owns the socket.
struct Driver {
    calls: Calls,
    socket: TcpStream,
    session: TlsSession,
    decoder: MessageDecoder,
    /// Whether a call has begun since the last tick.
    has_called: bool,
    /// How much longer keepalives are suspended, once the node has replied to [`IDLE`].
    suspended: Duration,
    ticks: Interval,
    options: QuicOptions,
}

impl Driver {
    fn poll_once(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        while self.ticks.poll_tick(context).is_ready() {
            self.tick()?;
        }
        let more_to_send = self.send(context)?;
        if INPUT.with_borrow_mut(|buffer| self.receive(context, buffer))? || more_to_send {
            // Run again after the callers that have just received their responses.
            context.waker().wake_by_ref();
        }
        Ok(())
    }

    fn tick(&mut self) -> io::Result<()> {
        let connection = &self.calls.connection;
        let has_calls = connection.calls() > 0;
        if let Some(ticks) = connection.unused_ticks.as_ref().filter(|_| !has_calls) {
            ticks.fetch_add(1, Relaxed);
        }
        self.suspended = self.suspended.saturating_sub(self.options.keep_alive);
        if std::mem::take(&mut self.has_called) || has_calls || connection.greeting.is_none() {
            self.suspended = Duration::ZERO;
        } else if self.suspended.is_zero() || !self.session.has_received() {
            self.suspended = IDLE_INTERVAL;
            self.session.shrink();
            self.session.send(IDLE, 0, &[]);
        } else {
            return Ok(());
        }
        self.session.tick(&self.options)
    }

    /// Encrypts and writes queued requests. Returns whether more could be sent immediately.
    fn send(&mut self, context: &mut Context<'_>) -> io::Result<bool> {
        let is_full = loop {
            let is_full = self.session.unsent() >= UNSENT_BYTES_MAX;
            let mut outbox = self.calls.connection.outbox();
            let Some((request, caller)) = outbox.requests.pop_front_if(|_| !is_full) else {
                outbox.driver = Some(context.waker().clone());
                break is_full;
            };
            drop(outbox);
            self.has_called = true;
            match caller.is_closed() {
                true => self.calls.connection.permits.add_permits(1),
                false => self.session.send(FRAME, self.calls.begin(caller, request.len()), &request),
            }
        };
        if !self.calls.connection.is_open() {
            return Err(io::Error::other(CLOSED_LOCALLY));
        }
        self.session.flush(&mut NonBlocking(&self.socket))?;
        Ok(if self.session.unsent() == 0 { is_full } else { self.socket.poll_write_ready(context)?.is_ready() })
    }

    /// Reads once and completes calls. Returns whether any data arrived.
    fn receive(&mut self, context: &mut Context<'_>, buffer: &mut Vec<u8>) -> io::Result<bool> {
        let mut input = ReadBuf::uninit(buffer.spare_capacity_mut());
        if Pin::new(&mut self.socket).poll_read(context, &mut input)?.is_pending() {
            return Ok(false);
        }
        if input.filled().is_empty() {
            return Err(closed());
        }
        let limit = self.options.frame_bytes_max;
        self.session.receive(input.filled(), |mut piece| {
            while let Some((header, body)) = self.decoder.take(&mut piece, |header| self.calls.wants(header, limit)) {
                self.calls.complete(header, body.into_owned(), limit);
            }
        })?;
        Ok(true)
    }
}
