//! Checks that this node's peers belong to the same cluster.
//!
//! A wrong CA or cluster ID only shows when a peer and this node reject each other. One such peer proves nothing,
//! because the peer may be the misconfigured one, and it must not keep the others down. Therefore:
//! 1. As soon as one peer matches, this node is known to be configured correctly.
//! 2. Until then, it reports any mismatch in its log, in its status, and to clients that request the map.
//! 3. It stops if there are at least two peers and all mismatch, or if one mismatches and none has matched within
//!    [`MISMATCH_WAIT_MAX`].

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use stoa_env::{BootTime, JoinSet};
use stoa_protocol::NodeId;
use stoa_raft::CallError;

use super::Metadata;
use super::preflight::{mismatch, ping};
use crate::context::{NodeError, join_each, lock};

/// How long a node looks for a matching peer after the first mismatch. Nodes that start together find each other within
/// two seconds, and a restart by the supervisor grants the same time again.
const MISMATCH_WAIT_MAX: Duration = Duration::from_secs(15);
/// The pause between two rounds of pings.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The timeout of a ping.
const PING_TIMEOUT: Duration = Duration::from_secs(1);

/// The results of the identity check since this node started.
#[derive(Default)]
pub(crate) struct IdentityCheck(Mutex<Results>);

#[derive(Default)]
struct Results {
    /// Whether any peer belongs to this cluster.
    has_match: bool,
    /// The peers that appear to belong to another cluster, with the reason.
    mismatches: BTreeMap<NodeId, String>,
    /// When the first mismatch was found.
    since: Option<BootTime>,
}

impl IdentityCheck {
    /// Records that a peer belongs to this cluster.
    pub(crate) fn record_match(&self, node: NodeId) {
        let mut results = lock(&self.0);
        results.has_match = true;
        results.mismatches.remove(&node);
    }

    /// Records a failed call. If the error shows an identity mismatch, it is logged once per peer.
    fn record_failure(&self, node: NodeId, error: &CallError, now: BootTime) {
        let Some(why) = mismatch(error) else { return tracing::debug!(to = node.0, %error, "no response") };
        let mut results = lock(&self.0);
        results.since.get_or_insert(now);
        if results.mismatches.insert(node, why).is_none() {
            tracing::error!(to = node.0, %error, "cluster identity mismatch between this node and a peer");
        }
    }

    /// Describes the mismatches, unless a peer has matched.
    pub(crate) fn problem(&self) -> Option<String> {
        let results = lock(&self.0);
        if results.has_match || results.mismatches.is_empty() {
            return None;
        }
        Some(NodeError::Strangers { each: results.describe() }.to_string())
    }

    fn has_match(&self) -> bool {
        lock(&self.0).has_match
    }

    /// Returns an error if the node must stop. `peers` is the number of other metadata nodes.
    fn fatal_error(&self, peers: usize, now: BootTime) -> Option<NodeError> {
        let results = lock(&self.0);
        let has_waited = results.since.is_some_and(|since| now.since(since) >= MISMATCH_WAIT_MAX);
        // A single mismatch is not enough, even from the only peer, because that peer may be the misconfigured one.
        let all = results.mismatches.len() >= peers.max(2);
        (!results.has_match && (all || has_waited)).then(|| NodeError::Strangers { each: results.describe() })
    }
}

impl Results {
    fn describe(&self) -> String {
        self.mismatches.values().cloned().collect::<Vec<_>>().join("; ")
    }
}

impl Metadata {
    /// Records a failed handshake or join. It shows no mismatch if another node of this cluster has the peer's address.
    pub(super) async fn record_failed_call(&self, to: NodeId, error: &CallError) {
        match mismatch(error).is_some() && ping(&self.ctx.env.peers, to, PING_TIMEOUT).await.is_ok() {
            true => self.identity_check.record_match(to),
            false => self.identity_check.record_failure(to, error, self.ctx.now()),
        }
    }
}

/// Pings the metadata nodes until one matches or this node must stop. Results from handshakes and joins count too.
pub(crate) async fn check_peers(metadata: Arc<Metadata>) {
    loop {
        let peer_ids: Vec<NodeId> =
            metadata.table.metadata_nodes().into_iter().filter(|id| *id != metadata.ctx.info.id).collect();
        let mut pings = JoinSet::new();
        for to in peer_ids.iter().copied() {
            let peers = metadata.ctx.env.peers.clone();
            pings.spawn(async move { (to, ping(&peers, to, PING_TIMEOUT).await) });
        }
        join_each(pings, |(to, response)| match response {
            Ok(()) => metadata.identity_check.record_match(to),
            Err(error) => metadata.identity_check.record_failure(to, &error, metadata.ctx.now()),
        })
        .await;
        if metadata.identity_check.has_match() {
            return;
        }
        if let Some(why) = metadata.identity_check.fatal_error(peer_ids.len(), metadata.ctx.now()) {
            return metadata.ctx.fail(why.to_string());
        }
        stoa_env::sleep(CHECK_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use stoa_env::TransportError;

    use super::*;

    fn untrusted() -> CallError {
        TransportError::Untrusted { addr: ([127, 0, 0, 1], 7).into(), reason: "another authority's".into() }.into()
    }

    #[test]
    fn one_mismatch_is_tolerated_for_a_while_and_two_are_fatal() {
        let (start, deadline) = (BootTime(5), BootTime(5).plus(MISMATCH_WAIT_MAX));
        let identity_check = IdentityCheck::default();
        assert!(
            identity_check.fatal_error(2, deadline).is_none() && identity_check.problem().is_none(),
            "nobody has answered yet"
        );
        identity_check.record_failure(NodeId(2), &untrusted(), start);
        assert!(identity_check.fatal_error(2, start).is_none());
        assert!(identity_check.problem().unwrap().contains("another authority's"));
        assert!(identity_check.fatal_error(2, deadline).is_some(), "the other one is silent for too long");
        identity_check.record_failure(NodeId(3), &untrusted(), start);
        assert!(identity_check.fatal_error(2, start).is_some());
    }

    #[test]
    fn one_matching_peer_passes_the_check() {
        let identity_check = IdentityCheck::default();
        identity_check.record_failure(NodeId(2), &untrusted(), BootTime(0));
        identity_check.record_match(NodeId(3));
        assert!(
            identity_check.fatal_error(2, BootTime(0).plus(MISMATCH_WAIT_MAX)).is_none()
                && identity_check.problem().is_none()
        );
    }
}
