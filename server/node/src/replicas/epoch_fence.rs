//! Each `stoa recover` raises the cluster's recovery *epoch*. A node that the recovery has left out is *fenced*: it
//! must not serve again, although such nodes together may hold a quorum of the old voters.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use stoa_env::{Channel, PeerIdentity};
use stoa_protocol::added_operations::AnyKind;
use stoa_protocol::codec::Wire;
use stoa_protocol::frame::FrameHeader;
use stoa_protocol::message::{Empty, Kind};
use stoa_protocol::operations::Permission;
use stoa_protocol::{ErrorBody, ErrorCode, NodeId};
use stoa_raft::{CallError, Epochs};

use super::Replicas;
use crate::context::LOOP_INTERVAL;

/// How long nodes that start together wait for the others. It is finite because two zones must be able to start while the
/// third is down.
const STARTUP_CHECK_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout of one request for the epoch of a peer.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(500);

impl Replicas {
    /// Whether this node has missed a recovery that the sender of a request, or another node, knows of.
    #[inline]
    pub(crate) fn is_outdated(&self, header: &FrameHeader) -> bool {
        let epochs = self.ctx.env.peers.epochs();
        header.map_version.epoch() > epochs.own() || epochs.node_ahead().is_some()
    }

    /// Rejects requests to an outdated node, and from one. A higher epoch in a request only makes this node fetch the
    /// metadata: a request is never trusted to fence it.
    pub(crate) fn check_epoch(
        &self,
        from: &PeerIdentity,
        kind: AnyKind,
        header: &FrameHeader,
    ) -> Result<(), ErrorBody> {
        let sender = match from {
            PeerIdentity::Node(node) => Some(NodeId(*node)),
            PeerIdentity::Client(_) => None,
        };
        let is_outdated = self.is_outdated(header);
        if is_outdated {
            self.ctx.fetch_metadata(sender);
        }
        let changes_cluster = matches!(kind.right(), Permission::BeNode | Permission::Operate);
        match sender {
            Some(_) if matches!(kind, AnyKind::Base(kind) if kind.crosses_epochs()) => Ok(()),
            _ if is_outdated => Err(Epochs::outdated(format_args!("node {}", self.ctx.info.id))),
            Some(sender) if changes_cluster && header.map_version.epoch() < self.ctx.env.peers.epochs().own() => {
                Err(Epochs::outdated(format_args!("node {sender}")))
            }
            _ => Ok(()),
        }
    }

    /// Runs before this node takes part in Raft. Ends when all members have responded, or one that has finished its own
    /// check. Every response carries the epoch of its sender.
    pub(crate) async fn check_for_missed_recovery(&self) {
        let state = self.ctx.state();
        let others = state.map.nodes.iter().filter(|node| node.id != self.ctx.info.id);
        let mut responses: FuturesUnordered<_> = others.map(|node| self.wait_for_epoch(node.id)).collect();
        let enough = async { while responses.next().await == Some(false) {} };
        if stoa_env::timeout(STARTUP_CHECK_TIMEOUT, enough).await.is_err() {
            tracing::info!("starting replication although some nodes have not responded");
        }
        self.epoch_checked.store(true, Ordering::Release);
    }

    /// Retries until `node` responds. Returns whether it has finished its own check.
    async fn wait_for_epoch(&self, node: NodeId) -> bool {
        loop {
            match self.ctx.call(node, Channel::Liveness, Kind::Epoch, &Empty, ATTEMPT_TIMEOUT).await {
                Ok(response) => return bool::from_bytes(&response).unwrap_or(false),
                // An earlier release, which has no such check to finish.
                Err(CallError::Refused(error)) if error.code == ErrorCode::BadRequest => return true,
                Err(_) => stoa_env::sleep(LOOP_INTERVAL).await,
            }
        }
    }

    /// Whether a starting node can rely on this node's epoch.
    pub(crate) fn has_checked_epoch(&self) -> bool {
        self.epoch_checked.load(Ordering::Acquire) && self.ctx.state().is_registered(&self.ctx.info)
    }

    /// Stops this node for good. Its data stays on disk.
    pub(crate) async fn fence(&self, epoch: u64) {
        self.ctx.env.peers.epochs().observe(self.ctx.info.id, epoch);
        let why = format!(
            "node {} is fenced: `stoa recover` has recovered the cluster without this data directory. To use the node \
             again, empty its data directory; if a replacement has taken its ID, also give it a new ID",
            self.ctx.info.id
        );
        self.stop_as_outdated(why).await;
    }
}
