//! Sends requests to other nodes by ID. This layer resolves addresses, frames messages, and checks the cluster ID and
//! recovery epoch of responses. Every request has a timeout.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, RwLock};
use std::time::Duration;

use bytes::Bytes;
use stoa_env::{BoxedTransport, Channel, Peer, Transport, TransportError, planted};
use stoa_protocol::added_operations::AnyKind;
use stoa_protocol::codec::Wire;
use stoa_protocol::frame::{FRAME_HEADER_BYTES, FrameHeader, FramedBody, decode_frame, encode_frame, seal_frame};
use stoa_protocol::limits::{DEADLINE_US_MAX, FRAME_BYTES_MAX};
use stoa_protocol::message::{ANSWER, KIND_ERROR, Kind};
use stoa_protocol::timeline::TimelineId;
use stoa_protocol::{ClusterId, ErrorBody, ErrorCode, MapVersion, NodeId};
use tokio::sync::watch;

use crate::network::epochs::Epochs;

const _: () =
    assert!(FRAME_BYTES_MAX <= stoa_env::FRAME_BYTES_MAX, "the transport carries every frame of the protocol");

/// Why a request to another node failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum CallError {
    /// No address is known for the node.
    #[error("node {0} is not in the cluster map")]
    UnknownNode(NodeId),
    /// The request or its response was not delivered.
    #[error(transparent)]
    Transport(#[from] TransportError),
    /// The node responded with an error.
    #[error(transparent)]
    Refused(#[from] ErrorBody),
    /// The response is invalid.
    #[error("invalid response from node {node}: {why}")]
    BadAnswer {
        /// The responding node.
        node: NodeId,
        /// What is wrong with the response.
        why: String,
    },
}

/// The RPC client for all other nodes. Clones share its address book.
#[derive(Clone)]
pub struct Peers {
    transport: BoxedTransport,
    cluster: ClusterId,
    address_book: Arc<RwLock<BTreeMap<NodeId, Addresses>>>,
    next_request: Arc<AtomicU64>,
    epochs: Arc<Epochs>,
    /// Wakes the tasks that wait for a node's next response.
    awaited: Arc<Mutex<BTreeMap<NodeId, watch::Sender<()>>>>,
}

/// The known addresses of a node. The cluster map and the local configuration can disagree after the node has changed
/// its address, and either may be newer.
#[derive(Debug, Clone, Copy, Default)]
struct Addresses {
    by_map: Option<SocketAddr>,
    by_config: Option<SocketAddr>,
    /// Whether the map's address has failed, so that the configured one is tried.
    prefers_config: bool,
}

impl Addresses {
    fn addr(&self) -> Option<SocketAddr> {
        match self.prefers_config {
            true => self.by_config.or(self.by_map),
            false => self.by_map.or(self.by_config),
        }
    }

    /// Switches to the other address if `addr` is the current one.
    fn mark_failed(&mut self, addr: SocketAddr) {
        if self.addr() == Some(addr) {
            self.prefers_config = !self.prefers_config;
        }
    }
}

impl Peers {
    /// Creates a client that knows no addresses yet.
    pub fn new(transport: impl Transport, cluster: ClusterId) -> Self {
        Self {
            transport: BoxedTransport::new(transport),
            cluster,
            address_book: Arc::default(),
            awaited: Arc::default(),
            next_request: Arc::new(AtomicU64::new(1)),
            epochs: Arc::default(),
        }
    }

    /// The epochs of this node and its peers. Each recovery from a permanent loss of quorum starts a new epoch.
    #[inline]
    pub fn epochs(&self) -> &Epochs {
        &self.epochs
    }

    /// Returns a client that reaches `node` at this address, without changing the shared address book.
    #[must_use]
    pub fn at(&self, node: NodeId, addr: SocketAddr) -> Self {
        let peers = Self { address_book: Arc::default(), ..self.clone() };
        peers.learn(node, addr);
        peers
    }

    /// Records a node's address from the cluster map, replacing an earlier one.
    pub fn learn(&self, node: NodeId, addr: SocketAddr) {
        self.update(node, |addresses| {
            if addresses.by_map != Some(addr) {
                (addresses.by_map, addresses.prefers_config) = (Some(addr), false);
            }
        });
    }

    /// Records a node's address from the local configuration. It is used if the map has no address, or if that one
    /// fails.
    pub fn learn_configured(&self, node: NodeId, addr: SocketAddr) {
        self.update(node, |addresses| addresses.by_config = Some(addr));
    }

    fn update(&self, node: NodeId, change: impl FnOnce(&mut Addresses)) {
        change(self.address_book.write().unwrap_or_else(|e| e.into_inner()).entry(node).or_default());
    }

    /// The number of nodes with a known address, from the map or the configuration.
    pub fn known(&self) -> usize {
        self.address_book.read().unwrap_or_else(|e| e.into_inner()).len()
    }

    /// The address currently in use for a node.
    pub fn addr(&self, node: NodeId) -> Option<SocketAddr> {
        self.address_book.read().unwrap_or_else(|e| e.into_inner()).get(&node).and_then(Addresses::addr)
    }

    /// Whether `node`, or for `None` any node of this cluster, responds at `addr`. Its certificate identifies it.
    pub async fn is_at(&self, node: Option<NodeId>, addr: SocketAddr, timeout: Duration) -> bool {
        let header = FrameHeader {
            kind: Kind::Ping as u16,
            request_id: self.next_request.fetch_add(1, Ordering::Relaxed),
            cluster: self.cluster,
            map_version: MapVersion(0),
            remaining_us: 0,
        };
        let frame = encode_frame(&header, &[]);
        let to = Peer { addr, node: node.map(|node| node.0) };
        let response = self.transport.call(to, Channel::Liveness, frame, timeout).await;
        response.is_ok_and(|response| decode_frame(&response).is_ok_and(|(header, _)| header.cluster == self.cluster))
    }

    /// Waits until the node responds to any request from this one.
    pub(crate) async fn next_response(&self, node: NodeId) {
        let mut answered = self.awaited.lock().unwrap_or_else(|e| e.into_inner()).entry(node).or_default().subscribe();
        let _ends_with_its_sender = answered.changed().await;
    }

    /// Sends `body` to a node and returns the body of its response. It waits for at most `timeout`.
    pub async fn call(
        &self,
        node: NodeId,
        channel: Channel,
        kind: impl Into<AnyKind>,
        body: &[u8],
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        self.send(node, channel, kind, body.into(), timeout).await
    }

    /// Like [`Self::call`], without copying the body.
    pub(crate) async fn send(
        &self,
        node: NodeId,
        channel: Channel,
        kind: impl Into<AnyKind>,
        body: FramedBody,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        let kind: AnyKind = kind.into();
        let crosses_epochs = matches!(kind, AnyKind::Base(kind) if kind.crosses_epochs());
        let addr = self.addr(node).ok_or(CallError::UnknownNode(node))?;
        if self.epochs.node_ahead().is_some() && !crosses_epochs {
            return Err(Epochs::outdated("this node").into());
        }
        if body.len() + FRAME_HEADER_BYTES > FRAME_BYTES_MAX {
            return Err(TransportError::TooLarge { addr, bytes: body.len(), limit: FRAME_BYTES_MAX }.into());
        }
        let request_id = self.next_request.fetch_add(1, Ordering::Relaxed);
        let header = FrameHeader {
            kind: kind.number(),
            request_id,
            cluster: self.cluster,
            map_version: MapVersion::of_epoch(self.epochs.own()),
            remaining_us: u64::try_from(timeout.as_micros()).unwrap_or(u64::MAX).min(DEADLINE_US_MAX),
        };
        let frame = seal_frame(&header, body);
        let response = self.transport.call(Peer { addr, node: Some(node.0) }, channel, frame, timeout).await;
        let response = response.inspect_err(|error| {
            // Other errors mean that the node was reached, so its address is right.
            if matches!(error, TransportError::NotSent { .. } | TransportError::Untrusted { .. }) {
                self.update(node, |addresses| addresses.mark_failed(addr));
            }
        })?;
        self.awaited.lock().unwrap_or_else(|e| e.into_inner()).remove(&node);
        let bad = |why: String| CallError::BadAnswer { node, why };
        let (header, body) = decode_frame(&response).map_err(|e| bad(e.to_string()))?;
        if header.cluster != self.cluster {
            let message = format!("node {node} at {addr} belongs to cluster {}, not {}", header.cluster, self.cluster);
            return Err(ErrorBody::new(ErrorCode::WrongCluster, message).into());
        }
        if header.request_id != request_id && !planted!(CountStaleAcks) {
            return Err(bad(format!("it is for request {}, not {request_id}", header.request_id)));
        }
        self.epochs.observe(node, header.map_version.epoch());
        if header.map_version.epoch() < self.epochs.own() && !crosses_epochs {
            return Err(Epochs::outdated(format_args!("node {node}")).into());
        }
        self.epochs.observe_timeline(TimelineId::of_response(&header));
        if header.kind == KIND_ERROR {
            return Err(ErrorBody::from_bytes(&body).map_err(|e| bad(e.to_string()))?.into());
        }
        if header.kind != kind.number() | ANSWER {
            return Err(bad(format!("unexpected message kind {}", header.kind)));
        }
        Ok(body)
    }
}
