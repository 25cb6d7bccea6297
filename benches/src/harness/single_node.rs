//! A transport that reaches only one node, for measuring that node in isolation.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use stoa_env::{Channel, Peer, Transport, TransportError};

/// Wraps a transport, and fails calls to any address other than `only`.
#[derive(Clone)]
pub struct SingleNodeTransport<T> {
    inner: T,
    only: Option<SocketAddr>,
}

impl<T> SingleNodeTransport<T> {
    /// If `only` is `None`, all addresses are reachable.
    pub fn new(inner: T, only: Option<SocketAddr>) -> Self {
        Self { inner, only }
    }

    fn check(&self, to: Peer) -> Result<(), TransportError> {
        match self.only {
            Some(only) if only != to.addr => {
                Err(TransportError::NotSent { addr: to.addr, reason: format!("this measurement asks {only} alone") })
            }
            _ => Ok(()),
        }
    }
}

impl<T: Transport> Transport for SingleNodeTransport<T> {
    async fn call(&self, to: Peer, channel: Channel, request: Bytes, limit: Duration) -> Result<Bytes, TransportError> {
        self.check(to)?;
        self.inner.call(to, channel, request, limit).await
    }

    async fn call_bulk(&self, to: Peer, request: Bytes, limit: Duration) -> Result<Bytes, TransportError> {
        self.check(to)?;
        self.inner.call_bulk(to, request, limit).await
    }

    async fn call_unordered(&self, to: Peer, request: Bytes, limit: Duration) -> Result<Bytes, TransportError> {
        self.check(to)?;
        self.inner.call_unordered(to, request, limit).await
    }

    fn is_connected(&self, to: Peer, channel: Channel) -> bool {
        self.only.is_some() || self.inner.is_connected(to, channel)
    }
}
