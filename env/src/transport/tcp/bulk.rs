//! Each read thread has a low-priority partner that encrypts and sends bulk responses.
//!
//! A connection moves to the partner when it receives a bulk request, unless it has recently carried a read. It moves
//! back with its next read. A reply is delivered to the thread that received the request, which forwards it if the
//! connection has moved.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::time::Duration;

use bytes::Bytes;
use mio::{Token, Waker};

use super::inbound::InboundConnection;
use crate::transport::stream::ResetCode;

/// How long a read keeps its connection on the read thread.
pub(super) const PINNED_AFTER_READ: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Reads,
    Bulk,
}

pub(super) struct Reply {
    pub token: Token,
    pub call: u16,
    pub response: Result<Bytes, ResetCode>,
    pub is_bulk: bool,
}

/// A message between the two threads. Their number is bounded by the connections and their open requests.
pub(super) enum Handoff<'a> {
    Connection(Token, Box<InboundConnection<'a>>),
    Reply(Reply),
}

/// One thread's channel to the other.
pub(super) struct Partner<'a> {
    sender: mpsc::Sender<Handoff<'a>>,
    receiver: mpsc::Receiver<Handoff<'a>>,
    waker: &'a Waker,
    /// The open connections that have ever moved.
    moved: Arc<Mutex<BTreeSet<Token>>>,
}

impl<'a> Partner<'a> {
    /// Creates both ends, for the threads with these wakers.
    pub fn pair([first, second]: [&'a Waker; 2]) -> [Self; 2] {
        let (to_first, to_second, moved) = (mpsc::channel(), mpsc::channel(), Arc::default());
        [
            Self { sender: to_second.0, receiver: to_first.1, waker: second, moved: Arc::clone(&moved) },
            Self { sender: to_first.0, receiver: to_second.1, waker: first, moved },
        ]
    }

    pub fn transfer(&self, token: Token, connection: Box<InboundConnection<'a>>) {
        self.moved().insert(token);
        self.send(Handoff::Connection(token, connection));
    }

    /// Passes on a reply whose connection is not on this thread, unless it has closed.
    pub fn forward(&self, reply: Reply) {
        if self.moved().contains(&reply.token) {
            self.send(Handoff::Reply(reply));
        }
    }

    pub fn record_closed(&self, token: Token) {
        self.moved().remove(&token);
    }

    pub fn receive(&self) -> Option<Handoff<'a>> {
        self.receiver.try_recv().ok()
    }

    fn send(&self, handoff: Handoff<'a>) {
        if self.sender.send(handoff).is_ok() {
            _ = self.waker.wake();
        }
    }

    fn moved(&self) -> MutexGuard<'_, BTreeSet<Token>> {
        self.moved.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
