//! The connections of the port. Anybody may open one, so each has a time for what it is doing, and when there are too many, the oldest of
//! those whose callers have not proven themselves makes room.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::Notify;

use super::lock;

/// Seconds without a request: more than the minute after which balancers give up theirs.
const IDLE_S: u32 = 75;
/// Seconds for a handshake, and from the first byte of a request to the end of its headers.
const HEAD_S: u32 = 5;
/// Seconds for which nothing of an answer is taken.
const STUCK_S: u32 = 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Idle,
    Head,
    /// Bounded by the deadline of its request.
    Answering,
    Stuck,
}

pub(super) struct Connection {
    number: u64,
    is_proven: AtomicBool,
    /// With the seconds that it has lasted.
    phase: Mutex<(Phase, u32)>,
    /// Is told when it has to end.
    pub end: Notify,
}

impl Connection {
    pub fn enter(&self, phase: Phase) {
        *lock(&self.phase) = (phase, 0);
    }

    fn change(&self, from: Phase, to: Phase) {
        let mut phase = lock(&self.phase);
        if phase.0 == from {
            *phase = (to, 0);
        }
    }

    /// A second has passed; whether its time has.
    fn tick(&self) -> bool {
        let (phase, seconds) = &mut *lock(&self.phase);
        *seconds += 1;
        match phase {
            Phase::Idle => *seconds > IDLE_S,
            Phase::Head => *seconds > HEAD_S,
            Phase::Stuck => *seconds > STUCK_S,
            Phase::Answering => false,
        }
    }
}

pub(super) struct Connections {
    pub max: usize,
    next: AtomicU64,
    /// In the order in which they make room.
    open: Mutex<BTreeMap<(bool, u64), Arc<Connection>>>,
    /// Is told when no more are to be accepted.
    pub closed: Notify,
}

impl Connections {
    pub fn new(max: usize) -> Self {
        Self { max, next: AtomicU64::new(0), open: Mutex::default(), closed: Notify::new() }
    }

    pub fn count(&self) -> usize {
        lock(&self.open).len()
    }

    pub fn add(&self) -> Arc<Connection> {
        let (number, mut open) = (self.next.fetch_add(1, Ordering::Relaxed), lock(&self.open));
        if open.len() >= self.max
            && let Some((_, oldest)) = open.pop_first()
        {
            oldest.end.notify_one();
        }
        let new = Connection {
            number,
            is_proven: AtomicBool::new(false),
            phase: Mutex::new((Phase::Idle, 0)),
            end: Notify::new(),
        };
        open.entry((false, number)).or_insert(Arc::new(new)).clone()
    }

    pub fn prove(&self, connection: &Connection) {
        if !connection.is_proven.swap(true, Ordering::Relaxed) {
            let mut open = lock(&self.open);
            let known = open.remove(&(false, connection.number));
            open.extend(known.map(|known| ((true, connection.number), known)));
        }
    }

    pub fn remove(&self, connection: &Connection) {
        lock(&self.open).remove(&(connection.is_proven.load(Ordering::Relaxed), connection.number));
    }

    /// Once a second.
    pub fn tick(&self) {
        lock(&self.open).values().filter(|connection| connection.tick()).for_each(|late| late.end.notify_one());
    }

    /// Accepts no more, and waits until all are idle.
    pub async fn finish(&self) {
        self.closed.notify_one();
        loop {
            tokio::time::sleep(Duration::from_millis(20)).await;
            if lock(&self.open).values().all(|connection| lock(&connection.phase).0 == Phase::Idle) {
                return;
            }
        }
    }
}

/// A stream that tells its connection when a request begins, and when an answer is stuck.
pub(super) struct Watched<'a, S>(pub &'a mut S, pub &'a Connection);

impl<S: AsyncRead + Unpin> AsyncRead for Watched<'_, S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let read = ready!(Pin::new(&mut *self.0).poll_read(cx, into));
        self.1.change(Phase::Idle, Phase::Head);
        Poll::Ready(read)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Watched<'_, S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut *self.0).poll_write_vectored(cx, pieces);
        match written {
            Poll::Pending => self.1.change(Phase::Idle, Phase::Stuck),
            Poll::Ready(_) => self.1.change(Phase::Stuck, Phase::Idle),
        }
        written
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn has_ended(connection: &Arc<Connection>) -> bool {
        connection.end.notified().now_or_never().is_some()
    }

    #[test]
    fn strangers_make_room_for_each_other_and_a_proven_caller_stays() {
        let all = Connections::new(3);
        let proven = all.add();
        all.prove(&proven);
        assert_eq!([proven, all.add(), all.add(), all.add()].each_ref().map(has_ended), [false, true, false, false]);
    }

    #[test]
    fn a_byte_a_second_does_not_keep_a_request_open() {
        let all = Connections::new(3);
        let (slow, idle) = (all.add(), all.add());
        for _ in 0..=HEAD_S {
            assert!(!has_ended(&slow));
            slow.change(Phase::Idle, Phase::Head);
            all.tick();
        }
        assert!(has_ended(&slow) && !has_ended(&idle));
    }
}
