//! The node's side of one TCP connection, and the limits on the resources that it can consume.

use std::borrow::Cow;
use std::io::{self, ErrorKind, Read};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;

use super::messages::{FRAME, Head, IDLE, Messages, PING, RESET};
use super::session::{IDLE_INTERVAL, Pipe, closed};
use crate::transport::accept::{Counted, Permit};
use crate::transport::anonymous::{ATTEMPTS_MAX, AUTHENTICATE_WITHIN, NOT_AUTHENTICATED, Unauthenticated};
use crate::transport::limits::{ANSWER_BYTES_MAX, ChannelLimits, SMALL_REQUEST_BYTES};
use crate::transport::stream::ResetCode;
use crate::{BootTime, Channel, Gauge, Handler, PeerIdentity, QuicOptions, Taken};

/// Flush after this many responses or bytes. Batching saves system calls, and the limit lets the client start on the
/// first responses.
const TOGETHER: (usize, usize) = (16, 96 << 10);

/// A connection that has completed its handshake.
pub(super) struct Arrival {
    pub socket: TcpStream,
    pub pipe: Pipe,
    pub from: Arc<PeerIdentity>,
    pub unauthenticated: Option<Unauthenticated>,
    /// Its permits under the node's connection limits. Running handlers keep them after the connection closes.
    pub place: Arc<[Permit; 2]>,
    /// Its descriptor, in the budgets of the listener and of the process.
    pub _file: [OwnedSemaphorePermit; 2],
}

pub(super) struct Guest<'a> {
    pub arrival: Arrival,
    /// When the last read arrived.
    pub read_at: Option<BootTime>,
    options: &'a QuicOptions,
    counted: &'a Counted,
    messages: Messages,
    /// The number of requests that have no response yet.
    open: u32,
    /// When the request that is being received began, and its reservation if it is large.
    reading: Option<(BootTime, Option<Taken<'a>>)>,
    /// How much longer keepalives are suspended.
    suspended: Duration,
    /// The number of responses since the last flush.
    unflushed: usize,
    /// Set while there is unsent data: when the socket last accepted bytes, and the reservation for the unsent ones.
    stuck: Option<(BootTime, Option<Taken<'a>>)>,
}

impl<'a> Guest<'a> {
    pub fn new(arrival: Arrival, options: &'a QuicOptions, counted: &'a Counted) -> Self {
        Self {
            arrival,
            read_at: None,
            options,
            counted,
            messages: Messages::default(),
            open: 0,
            reading: None,
            suspended: Duration::ZERO,
            unflushed: 0,
            stuck: None,
        }
    }

    /// Reads from the socket once, and passes each complete request to `admit`. Returns whether more data may be
    /// available.
    ///
    /// If `admit` returns true, the caller must [`reply`](Self::reply) later. Otherwise `admit` must have written a
    /// [rejection](crate::Handler::refuse) to its last argument, which is sent with the next flush.
    pub fn receive(
        &mut self,
        buffer: &mut [u8],
        now: BootTime,
        handler: &impl Handler,
        mut admit: impl FnMut(u16, Cow<'_, [u8]>, &mut Vec<u8>) -> bool,
    ) -> io::Result<bool> {
        let count = match self.arrival.socket.read(buffer) {
            Ok(0) => return Err(closed()),
            Err(error) if error.kind() == ErrorKind::WouldBlock => 0,
            read => read?,
        };
        let Self { arrival, options, counted, messages, open, reading, suspended, .. } = self;
        let mut is_idle = false;
        let (mut reset, mut refused, mut refusal, mut refusals) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        arrival.pipe.receive(&buffer[..count], |mut piece| {
            loop {
                let large = match arrival.unauthenticated {
                    Some(_) => &counted.unauthenticated_requests,
                    None => &counted.client_requests,
                };
                let wants = |head: Head| {
                    (is_idle, *suspended) = (head.kind == IDLE, Duration::ZERO);
                    let room = || room(head, *open, options, large).map_err(|code| reset.push((head.call, code))).ok();
                    *reading = (head.kind == FRAME).then(room).flatten().map(|taken| (now, taken));
                    reading.is_some()
                };
                let Some((head, mut body)) = messages.take(&mut piece, wants) else { break };
                (*open, *reading) = (*open + 1, None);
                if let Some(state) = &mut arrival.unauthenticated {
                    state.attempts += 1;
                    if state.attempts > ATTEMPTS_MAX {
                        break;
                    }
                    let request = Bytes::from(body.into_owned());
                    if let Err(response) = handler.authenticate(&request) {
                        refused.push((head.call, refusals.len()..refusals.len() + response.len()));
                        refusals.extend_from_slice(&response);
                        continue;
                    }
                    (arrival.unauthenticated, body) = (None, Cow::Owned(request.into()));
                }
                if !admit(head.call, body, &mut refusal) {
                    refused.push((head.call, refusals.len()..refusals.len() + refusal.len()));
                    refusals.extend_from_slice(&refusal);
                }
            }
        })?;
        if is_idle {
            self.suspended = IDLE_INTERVAL + self.options.idle_max;
            self.arrival.pipe.shrink();
            self.arrival.pipe.send(PING, 0, &[]);
        }
        reset.into_iter().for_each(|(call, code)| self.reset(call, code));
        for (call, bytes) in refused {
            self.reply(call, Ok(&refusals[bytes]));
        }
        if self.arrival.unauthenticated.as_ref().is_some_and(|state| state.attempts > ATTEMPTS_MAX) {
            self.flush(now)?;
            return Err(io::Error::other(NOT_AUTHENTICATED));
        }
        Ok(count == buffer.len())
    }

    /// Completes a call. Returns whether enough output has accumulated to [`flush`](Self::flush) now.
    pub fn reply(&mut self, call: u16, answer: Result<&[u8], ResetCode>) -> bool {
        (self.open, self.unflushed) = (self.open - 1, self.unflushed + 1);
        match answer {
            Ok([]) => self.reset(call, ResetCode::NoAnswer),
            Ok(answer) if answer.len() > self.options.frame_bytes_max => {
                self.reset(call, ResetCode::AnswerTooLarge(answer.len()))
            }
            Ok(answer) if !self.has_room(answer.len()) => self.reset(call, ResetCode::ReaderTooSlow),
            Ok(answer) => self.arrival.pipe.send(FRAME, call, answer),
            Err(code) => self.reset(call, code),
        }
        self.unflushed >= TOGETHER.0 || self.arrival.pipe.unsent() >= TOGETHER.1
    }

    /// Writes as much as the socket accepts. The rest counts against the budget that all clients share.
    pub fn flush(&mut self, now: BootTime) -> io::Result<()> {
        let Arrival { socket, pipe, .. } = &mut self.arrival;
        let written = pipe.flush(socket)?;
        self.unflushed = 0;
        let since = self.stuck.take().filter(|_| written == 0).map_or(now, |(since, _)| since);
        // Resets are queued even when the limit on responses is reached, so allow a margin for them.
        if pipe.unsent() > ANSWER_BYTES_MAX + SMALL_REQUEST_BYTES {
            return Err(io::Error::other("the client keeps sending requests without reading responses"));
        }
        self.stuck = (pipe.unsent() > 0).then(|| (since, self.counted.client_answers.take(pipe.unsent() as u64)));
        Ok(())
    }

    /// Sends keepalives and checks timeouts, once per [`QuicOptions::keep_alive`]. A single call cannot be removed from
    /// a byte stream, so any timeout closes the connection.
    pub fn tick(&mut self, now: BootTime) -> io::Result<()> {
        if self.reading.as_ref().is_some_and(|(since, _)| now.since(*since) > self.options.request_within) {
            return Err(io::Error::other("timed out waiting for a complete request"));
        }
        if self.arrival.unauthenticated.as_ref().is_some_and(|state| now.since(state.since) > AUTHENTICATE_WITHIN) {
            return Err(io::Error::other(NOT_AUTHENTICATED));
        }
        self.suspended = self.suspended.saturating_sub(self.options.keep_alive);
        if self.suspended.is_zero() {
            self.arrival.pipe.tick(self.options)?;
        }
        self.flush(now)?;
        match self.stuck.as_ref().is_some_and(|(since, _)| now.since(*since) > self.options.reply_within) {
            true => Err(io::Error::other("the client is not reading responses")),
            false => Ok(()),
        }
    }

    /// Whether a response of this size may be buffered. A small response to a client that keeps up is exempt from the
    /// shared budget, so that slow clients cannot block it.
    fn has_room(&self, bytes: usize) -> bool {
        let fits = || self.counted.client_answers.take(bytes as u64).is_some();
        let among_all = match &self.stuck {
            None => bytes <= SMALL_REQUEST_BYTES || fits(),
            Some((_, counted)) => counted.is_some() && fits(),
        };
        among_all && self.arrival.pipe.unsent() + bytes <= ANSWER_BYTES_MAX
    }

    fn reset(&mut self, call: u16, code: ResetCode) {
        self.arrival.pipe.send(RESET, call, &code.encode().into_inner().to_le_bytes());
    }
}

/// Checks whether a request may be received while `open` others are in progress, and reserves its bytes if it is large.
fn room<'a>(head: Head, open: u32, options: &QuicOptions, large: &'a Gauge) -> Result<Option<Taken<'a>>, ResetCode> {
    match head.bytes as usize {
        bytes if bytes > options.frame_bytes_max => Err(ResetCode::RequestTooLarge),
        _ if open >= ChannelLimits::of(Channel::Client).streams_max => Err(ResetCode::RequestsTooMany),
        ..=SMALL_REQUEST_BYTES => Ok(None),
        bytes => large.take(bytes as u64).map(Some).ok_or(ResetCode::RequestsTooMany),
    }
}
