//! A transport whose messages to other zones are delayed.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use stoa_env::{Channel, Peer, Transport, TransportError};

use super::ZonePlan;
use super::timer::DelayLine;

/// Wraps a transport, and delays each request to another zone before it is sent, and its response before it is
/// returned.
#[derive(Clone)]
pub struct DelayedTransport<T> {
    inner: T,
    shared: Arc<Shared>,
}

struct Shared {
    plan: ZonePlan,
    here: String,
    line: DelayLine,
    messages: AtomicU64,
}

impl<T: Transport> DelayedTransport<T> {
    /// `here` is the zone of this process. Fails if the timer thread cannot be started.
    pub fn new(inner: T, plan: ZonePlan, here: &str) -> std::io::Result<Self> {
        let (line, here, messages) = (DelayLine::start()?, here.to_owned(), AtomicU64::new(0));
        Ok(Self { inner, shared: Arc::new(Shared { plan, here, line, messages }) })
    }

    fn delay(&self, to: Peer) -> Option<Duration> {
        let n = self.shared.messages.fetch_add(1, Ordering::Relaxed);
        self.shared.plan.delay(&self.shared.here, to.addr, crate::data::rows::mix(n))
    }

    /// Makes a call with the part of `limit` that remains after both delays.
    async fn with_delay<F: Future<Output = Result<Bytes, TransportError>>>(
        &self,
        to: Peer,
        limit: Duration,
        call: impl FnOnce(Duration) -> F,
    ) -> Result<Bytes, TransportError> {
        let Some((there, back)) = self.delay(to).and_then(|there| Some((there, self.delay(to)?))) else {
            return call(limit).await;
        };
        let Some(left) = limit.checked_sub(there + back).filter(|left| !left.is_zero()) else {
            self.shared.line.wait(limit).await;
            return Err(TransportError::TimedOut { addr: to.addr, limit });
        };
        self.shared.line.wait(there).await;
        let result = call(left).await;
        self.shared.line.wait(back).await;
        result
    }
}

impl<T: Transport> Transport for DelayedTransport<T> {
    fn call(
        &self,
        to: Peer,
        channel: Channel,
        request: Bytes,
        limit: Duration,
    ) -> impl Future<Output = Result<Bytes, TransportError>> + Send {
        self.with_delay(to, limit, move |limit| self.inner.call(to, channel, request, limit))
    }

    fn call_bulk(
        &self,
        to: Peer,
        request: Bytes,
        limit: Duration,
    ) -> impl Future<Output = Result<Bytes, TransportError>> + Send {
        self.with_delay(to, limit, move |limit| self.inner.call_bulk(to, request, limit))
    }

    fn call_unordered(
        &self,
        to: Peer,
        request: Bytes,
        limit: Duration,
    ) -> impl Future<Output = Result<Bytes, TransportError>> + Send {
        self.with_delay(to, limit, move |limit| self.inner.call_unordered(to, request, limit))
    }

    fn is_connected(&self, to: Peer, channel: Channel) -> bool {
        self.inner.is_connected(to, channel)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::disallowed_methods)] // benchmarks use the real clock

    use std::net::SocketAddr;
    use std::time::Instant;

    use super::*;

    /// Returns each request immediately, and counts them.
    #[derive(Clone, Default)]
    struct Mirror(Arc<AtomicU64>);

    impl Transport for Mirror {
        async fn call(&self, _: Peer, _: Channel, request: Bytes, _: Duration) -> Result<Bytes, TransportError> {
            self.0.fetch_add(1, Ordering::Relaxed);
            Ok(request)
        }
    }

    fn addr(port: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], port))
    }

    fn apart(mirror: Mirror) -> DelayedTransport<Mirror> {
        let zones = [(addr(1), "a".to_owned()), (addr(2), "b".to_owned())].into();
        DelayedTransport::new(mirror, ZonePlan { one_way_us: 5_000, jitter_us: 0, zones }, "a").unwrap()
    }

    async fn call(
        delayed: &DelayedTransport<Mirror>,
        port: u16,
        limit: Duration,
    ) -> (Result<Bytes, TransportError>, Duration) {
        let (to, start) = (Peer { addr: addr(port), node: None }, Instant::now());
        (delayed.call(to, Channel::Client, Bytes::from_static(b"x"), limit).await, start.elapsed())
    }

    #[tokio::test]
    async fn a_call_to_another_zone_is_delayed_in_both_directions() {
        let delayed = apart(Mirror::default());
        let (answer, took) = call(&delayed, 2, Duration::from_secs(5)).await;
        assert_eq!(answer, Ok(Bytes::from_static(b"x")));
        assert!(took >= Duration::from_millis(10), "both ways are 10 ms, and it took {took:?}");
    }

    #[tokio::test]
    async fn a_call_that_cannot_be_back_in_time_times_out_and_is_not_sent() {
        let mirror = Mirror::default();
        let limit = Duration::from_millis(8);
        let (answer, took) = call(&apart(mirror.clone()), 2, limit).await;
        assert_eq!(answer, Err(TransportError::TimedOut { addr: addr(2), limit }));
        assert!(took >= limit);
        assert_eq!(mirror.0.load(Ordering::Relaxed), 0);
    }
}
