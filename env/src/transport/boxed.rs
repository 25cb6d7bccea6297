//! A [`Transport`] without a type parameter, so that the code that uses it compiles once.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::{Channel, Peer, Transport, TransportError};

type Response = Result<Bytes, TransportError>;

/// Any [`Transport`], as a trait object. Each call costs one more allocation.
#[derive(Clone)]
pub struct BoxedTransport(Arc<dyn DynTransport>);

impl BoxedTransport {
    /// Erases the type of `transport`.
    pub fn new(transport: impl Transport) -> Self {
        match (&transport as &dyn std::any::Any).downcast_ref::<Self>() {
            Some(boxed) => boxed.clone(),
            None => Self(Arc::new(transport)),
        }
    }
}

impl Transport for BoxedTransport {
    fn call(
        &self,
        to: Peer,
        channel: Channel,
        request: Bytes,
        limit: Duration,
    ) -> impl Future<Output = Response> + Send {
        self.0.boxed_call(to, channel, request, limit)
    }
    fn call_bulk(&self, to: Peer, request: Bytes, limit: Duration) -> impl Future<Output = Response> + Send {
        self.0.boxed_call_bulk(to, request, limit)
    }
    fn call_unordered(&self, to: Peer, request: Bytes, limit: Duration) -> impl Future<Output = Response> + Send {
        self.0.boxed_call_unordered(to, request, limit)
    }
    fn is_connected(&self, to: Peer, channel: Channel) -> bool {
        self.0.boxed_is_connected(to, channel)
    }
    fn reaches_other_clusters(&self) -> bool {
        self.0.boxed_reaches_other_clusters()
    }
    fn for_cluster(&self, id: u128, authorities: &[Vec<u8>]) -> Result<Self, String> {
        self.0.boxed_for_cluster(id, authorities)
    }
}

/// The dyn-compatible form of [`Transport`].
trait DynTransport: Send + Sync {
    fn boxed_call(&self, to: Peer, channel: Channel, request: Bytes, limit: Duration) -> BoxFuture<'_, Response>;
    fn boxed_call_bulk(&self, to: Peer, request: Bytes, limit: Duration) -> BoxFuture<'_, Response>;
    fn boxed_call_unordered(&self, to: Peer, request: Bytes, limit: Duration) -> BoxFuture<'_, Response>;
    fn boxed_is_connected(&self, to: Peer, channel: Channel) -> bool;
    fn boxed_reaches_other_clusters(&self) -> bool;
    fn boxed_for_cluster(&self, id: u128, authorities: &[Vec<u8>]) -> Result<BoxedTransport, String>;
}

impl<T: Transport> DynTransport for T {
    fn boxed_call(&self, to: Peer, channel: Channel, request: Bytes, limit: Duration) -> BoxFuture<'_, Response> {
        Box::pin(self.call(to, channel, request, limit))
    }
    fn boxed_call_bulk(&self, to: Peer, request: Bytes, limit: Duration) -> BoxFuture<'_, Response> {
        Box::pin(self.call_bulk(to, request, limit))
    }
    fn boxed_call_unordered(&self, to: Peer, request: Bytes, limit: Duration) -> BoxFuture<'_, Response> {
        Box::pin(self.call_unordered(to, request, limit))
    }
    fn boxed_is_connected(&self, to: Peer, channel: Channel) -> bool {
        self.is_connected(to, channel)
    }
    fn boxed_reaches_other_clusters(&self) -> bool {
        self.reaches_other_clusters()
    }
    fn boxed_for_cluster(&self, id: u128, authorities: &[Vec<u8>]) -> Result<BoxedTransport, String> {
        self.for_cluster(id, authorities).map(BoxedTransport::new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Responds with the name of the method that was called. It overrides every default.
    #[derive(Clone)]
    struct Named(u128);

    impl Transport for Named {
        async fn call(&self, _: Peer, _: Channel, _: Bytes, _: Duration) -> Response {
            Ok(format!("call {}", self.0).into())
        }
        async fn call_bulk(&self, _: Peer, _: Bytes, _: Duration) -> Response {
            Ok("bulk".into())
        }
        async fn call_unordered(&self, _: Peer, _: Bytes, _: Duration) -> Response {
            Ok("unordered".into())
        }
        fn is_connected(&self, _: Peer, _: Channel) -> bool {
            false
        }
        fn reaches_other_clusters(&self) -> bool {
            true
        }
        fn for_cluster(&self, id: u128, _: &[Vec<u8>]) -> Result<Self, String> {
            Ok(Self(id))
        }
    }

    #[tokio::test]
    async fn no_method_falls_back_to_its_default() {
        let boxed = BoxedTransport::new(Named(1));
        let (to, limit) = (Peer { addr: ([127, 0, 0, 1], 1).into(), node: None }, Duration::ZERO);
        assert_eq!(boxed.call_bulk(to, Bytes::new(), limit).await.unwrap(), "bulk");
        assert_eq!(boxed.call_unordered(to, Bytes::new(), limit).await.unwrap(), "unordered");
        assert!(!boxed.is_connected(to, Channel::Client) && boxed.reaches_other_clusters());
        let other = boxed.for_cluster(2, &[]).unwrap();
        assert_eq!(other.call(to, Channel::Client, Bytes::new(), limit).await.unwrap(), "call 2");
    }
}
