//! A transport that counts a client's request and response bytes, so that an echo server can be given the same sizes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use stoa_env::{Channel, Peer, Transport, TransportError};

/// Smaller requests, such as pings and map fetches, are not reads and are not counted.
const READ_BYTES_MIN: usize = 256;

/// Wraps a transport, and counts its successful calls.
#[derive(Clone)]
pub struct CountingTransport<T> {
    inner: T,
    counts: Arc<Counts>,
}

/// The totals of calls with at least [`READ_BYTES_MIN`] request bytes, including framing.
#[derive(Debug, Default)]
pub struct Counts {
    calls: AtomicU64,
    up: AtomicU64,
    down: AtomicU64,
}

/// The mean message sizes of a number of calls.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct CallBytes {
    /// Bytes per request.
    pub up: usize,
    /// Bytes per response.
    pub down: usize,
    pub calls: u64,
}

impl<T> CountingTransport<T> {
    pub fn new(inner: T) -> Self {
        Self { inner, counts: Arc::default() }
    }

    pub fn counts(&self) -> Arc<Counts> {
        self.counts.clone()
    }
}

impl Counts {
    /// Returns the means since the last call, or zeros if there were no calls, and resets the counters.
    pub fn take(&self) -> CallBytes {
        let take = |of: &AtomicU64| of.swap(0, Ordering::Relaxed);
        let (calls, up, down) = (take(&self.calls), take(&self.up), take(&self.down));
        let mean = |sum: u64| (sum / calls.max(1)) as usize;
        CallBytes { up: mean(up), down: mean(down), calls }
    }

    fn count_call(&self, up: usize, down: usize) {
        if up >= READ_BYTES_MIN {
            let add = |to: &AtomicU64, much: usize| to.fetch_add(much as u64, Ordering::Relaxed);
            add(&self.calls, 1);
            add(&self.up, up);
            add(&self.down, down);
        }
    }
}

impl<T: Transport> Transport for CountingTransport<T> {
    async fn call(&self, to: Peer, channel: Channel, request: Bytes, limit: Duration) -> Result<Bytes, TransportError> {
        let up = request.len();
        self.inner.call(to, channel, request, limit).await.inspect(|answer| self.counts.count_call(up, answer.len()))
    }

    async fn call_bulk(&self, to: Peer, request: Bytes, limit: Duration) -> Result<Bytes, TransportError> {
        let up = request.len();
        self.inner.call_bulk(to, request, limit).await.inspect(|answer| self.counts.count_call(up, answer.len()))
    }

    async fn call_unordered(&self, to: Peer, request: Bytes, limit: Duration) -> Result<Bytes, TransportError> {
        let up = request.len();
        self.inner.call_unordered(to, request, limit).await.inspect(|answer| self.counts.count_call(up, answer.len()))
    }

    fn is_connected(&self, to: Peer, channel: Channel) -> bool {
        self.inner.is_connected(to, channel)
    }
}
