//! Sends one request to several nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use stoa_env::Channel;
use stoa_protocol::NodeId;
use stoa_protocol::added_operations::AnyKind;
use stoa_protocol::codec::Wire;
use stoa_protocol::message::{Caller, Kind, encode_request};
use stoa_protocol::tagged::Tagged;
use stoa_raft::CallError;

use super::{BLOCKING_CHANNEL, NodeContext};

impl NodeContext {
    /// Sends a request to one peer in this node's own name, and returns the body of the response. The future borrows
    /// nothing, so it can be spawned.
    pub(crate) fn call(
        &self,
        to: NodeId,
        channel: Channel,
        kind: Kind,
        request: &impl Wire,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<bytes::Bytes, CallError>> {
        let (peers, body) = (self.env.peers.clone(), encode_request(&Caller::default(), request));
        async move { peers.call(to, channel, kind, &body, timeout).await }.boxed()
    }

    /// Sends a request to all of `nodes` concurrently, except to this node, and returns each one's decoded response.
    pub(crate) fn broadcast<A: Wire + Send + 'static>(
        &self,
        nodes: &[NodeId],
        kind: impl Into<AnyKind>,
        request: &impl Wire,
        timeout: Duration,
    ) -> BoxFuture<'_, BTreeMap<NodeId, Result<A, CallError>>> {
        let kind: AnyKind = kind.into();
        let body = bytes::Bytes::from(encode_request(&Caller::default(), request));
        let ask = |&node: &NodeId| {
            let body = body.clone();
            async move {
                let response = self.env.peers.call(node, BLOCKING_CHANNEL, kind, &body, timeout).await;
                let decoded = response.and_then(|bytes| {
                    Tagged::from_bytes(&bytes).map_err(|error| CallError::BadAnswer { node, why: error.to_string() })
                });
                (node, decoded.map(|tagged| tagged.message))
            }
        };
        join_all(nodes.iter().filter(|node| **node != self.info.id).map(ask)).map(BTreeMap::from_iter).boxed()
    }
}
