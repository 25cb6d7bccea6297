//! Keeps the nodes of a copied directory from calling those of its original.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use stoa_env::{Channel, Peer, RealTransport, Transport, TransportError};

use crate::config::Config;

/// Calls the initial nodes only at their configured addresses.
///
/// A node tries the address in its metadata first. In a copy, the original may respond there, and a node whose peers
/// all have another CA stops. After a call that was not sent, it tries the configured address instead.
#[derive(Clone)]
pub(super) struct ConfiguredTransport {
    inner: RealTransport,
    addrs: Arc<BTreeMap<u64, SocketAddr>>,
}

impl ConfiguredTransport {
    pub fn new(config: &Config, inner: RealTransport) -> Self {
        let addrs = config.root.iter().filter_map(|member| Some((member.node.0, member.addr.socket()?)));
        Self { inner, addrs: Arc::new(addrs.collect()) }
    }

    fn check(&self, to: Peer) -> Result<(), TransportError> {
        match to.node.and_then(|node| self.addrs.get(&node)) {
            Some(addr) if *addr != to.addr => {
                Err(TransportError::NotSent { addr: to.addr, reason: format!("the node has moved to {addr}") })
            }
            _ => Ok(()),
        }
    }
}

impl Transport for ConfiguredTransport {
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
        self.inner.is_connected(to, channel)
    }

    fn reaches_other_clusters(&self) -> bool {
        self.inner.reaches_other_clusters()
    }

    fn for_cluster(&self, id: u128, authorities: &[Vec<u8>]) -> Result<Self, String> {
        Ok(Self { inner: self.inner.for_cluster(id, authorities)?, addrs: Arc::default() })
    }
}
