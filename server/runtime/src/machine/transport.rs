//! The one transport type of real nodes. A node is generic over its transport and takes minutes to compile, so a
//! caller's transport is boxed instead.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use stoa_env::{Channel, Peer, RealTransport, Transport, TransportError};

use crate::config::Config;

/// Turns a node's network transport into the one that it sends through.
pub type WrapTransport<'a> = Box<dyn FnOnce(&Config, RealTransport) -> anyhow::Result<NodeTransport> + 'a>;

#[derive(Clone)]
pub enum NodeTransport {
    Real(RealTransport),
    Boxed(Arc<dyn DynTransport>),
}

impl NodeTransport {
    pub fn new(transport: impl Transport) -> Self {
        match (&transport as &dyn Any).downcast_ref::<RealTransport>() {
            Some(real) => Self::Real(real.clone()),
            None => Self::Boxed(Arc::new(transport)),
        }
    }

    fn as_dyn(&self) -> &dyn DynTransport {
        match self {
            Self::Real(real) => real,
            Self::Boxed(boxed) => &**boxed,
        }
    }
}

impl Transport for NodeTransport {
    async fn call(&self, to: Peer, channel: Channel, request: Bytes, limit: Duration) -> Response {
        match self {
            Self::Real(real) => Transport::call(real, to, channel, request, limit).await,
            Self::Boxed(boxed) => boxed.call(to, channel, request, limit).await,
        }
    }

    fn is_connected(&self, to: Peer, channel: Channel) -> bool {
        self.as_dyn().is_connected(to, channel)
    }

    fn reaches_other_clusters(&self) -> bool {
        self.as_dyn().reaches_other_clusters()
    }

    fn for_cluster(&self, id: u128, authorities: &[Vec<u8>]) -> Result<Self, String> {
        self.as_dyn().for_cluster(id, authorities)
    }
}

type Response = Result<Bytes, TransportError>;

/// [`Transport`] as a trait object.
pub trait DynTransport: Send + Sync {
    fn call(&self, to: Peer, channel: Channel, request: Bytes, limit: Duration) -> BoxFuture<'_, Response>;
    fn is_connected(&self, to: Peer, channel: Channel) -> bool;
    fn reaches_other_clusters(&self) -> bool;
    fn for_cluster(&self, id: u128, authorities: &[Vec<u8>]) -> Result<NodeTransport, String>;
}

impl<T: Transport> DynTransport for T {
    fn call(&self, to: Peer, channel: Channel, request: Bytes, limit: Duration) -> BoxFuture<'_, Response> {
        Box::pin(Transport::call(self, to, channel, request, limit))
    }

    fn is_connected(&self, to: Peer, channel: Channel) -> bool {
        Transport::is_connected(self, to, channel)
    }

    fn reaches_other_clusters(&self) -> bool {
        Transport::reaches_other_clusters(self)
    }

    fn for_cluster(&self, id: u128, authorities: &[Vec<u8>]) -> Result<NodeTransport, String> {
        Transport::for_cluster(self, id, authorities).map(NodeTransport::new)
    }
}
