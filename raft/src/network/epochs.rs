//! Tracks this node's [recovery epoch](stoa_protocol::recovery), and the latest one that a peer has reported.

use std::sync::atomic::{AtomicU64, Ordering};

use stoa_protocol::timeline::TimelineId;
use stoa_protocol::{ErrorBody, ErrorCode, NodeId};

/// The recovery epochs of this node and its peers. Both only increase.
#[derive(Debug, Default)]
pub struct Epochs {
    own: AtomicU64,
    /// The highest epoch that a peer has reported while it was ahead of this node.
    peer_epoch: AtomicU64,
    /// The ID of the last peer that reported an epoch above this node's.
    peer_node: AtomicU64,
    peer_timeline: AtomicU64,
}

impl Epochs {
    /// The epoch of this node's metadata.
    #[inline]
    pub fn own(&self) -> u64 {
        self.own.load(Ordering::Acquire)
    }

    /// Records the epoch of this node's metadata.
    pub fn enter(&self, epoch: u64) {
        self.own.fetch_max(epoch, Ordering::AcqRel);
    }

    /// Records the epoch of another node.
    pub fn observe(&self, node: NodeId, epoch: u64) {
        if epoch > self.own() {
            self.peer_node.store(node.0, Ordering::Release);
            self.peer_epoch.fetch_max(epoch, Ordering::AcqRel);
        }
    }

    /// Records the [timeline](stoa_protocol::timeline) in another node's response.
    pub fn observe_timeline(&self, timeline: TimelineId) {
        if timeline != TimelineId::NONE && timeline != self.peer_timeline() {
            self.peer_timeline.store(timeline.bits(), Ordering::Release);
        }
    }

    /// The timeline that another node has confirmed most recently.
    pub fn peer_timeline(&self) -> TimelineId {
        TimelineId::from_bits(self.peer_timeline.load(Ordering::Acquire))
    }

    /// A node that knows of a recovery which this node's metadata lacks.
    #[inline]
    pub fn node_ahead(&self) -> Option<NodeId> {
        (self.peer_epoch.load(Ordering::Acquire) > self.own()).then(|| NodeId(self.peer_node.load(Ordering::Acquire)))
    }

    /// The error for a message between nodes in different epochs. It is retryable, because a node that is still a
    /// member after the recovery fetches the new metadata.
    pub fn outdated(node: impl std::fmt::Display) -> ErrorBody {
        let message = format!("{node} has metadata from before the cluster was recovered with `stoa recover`");
        ErrorBody::new(ErrorCode::NotReady, message)
    }
}
