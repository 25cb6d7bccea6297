//! Whether those that should be this node's neighbours are of the same cluster.
//!
//! Certificates of another authority, or another cluster's id, can be seen only from outside: some neighbour does not
//! accept this node, or this node does not accept it. One such neighbour by itself proves nothing, it may be the one that is
//! wrong, and one bad node must not keep the others down. So:
//! 1. As soon as one neighbour is known to be of this cluster, this node is not the one that is wrong.
//! 2. Until then a node that has met a stranger says so, in its log, in its status, and to whoever asks for the map.
//! 3. It ends when all neighbours are strangers, and when there is a stranger and no neighbour of this cluster has been
//!    found for [`MISMATCH_WAIT_MAX`]: whoever is silent for so long cannot speak for this node.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use stoa_env::{BootTime, JoinSet};
use stoa_protocol::NodeId;
use stoa_raft::CallError;

use super::Metadata;
use super::preflight::{ping, mismatch};
use crate::context::error::NodeError;
use crate::context::tasks::join_each;

/// How long a node that has met a stranger may look for a neighbour of its own cluster. Nodes that are started together
/// meet within a second or two; a supervisor that starts the node again gives it as long once more.
pub(crate) const MISMATCH_WAIT_MAX: Duration = Duration::from_secs(15);
/// Between two rounds of asking.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long a neighbour may take to answer a ping.
const PING_LIMIT: Duration = Duration::from_secs(1);

/// What this node has learnt of its neighbours since it started.
#[derive(Default)]
pub(crate) struct IdentityCheck(Mutex<Results>);

#[derive(Default)]
struct Results {
    /// One of them is of this cluster.
    has_match: bool,
    /// Those that are not, as it seems from here, and why.
    mismatches: BTreeMap<NodeId, String>,
    /// When the first of them was met.
    since: Option<BootTime>,
}

impl IdentityCheck {
    fn lock(&self) -> MutexGuard<'_, Results> {
        self.0.lock().unwrap_or_else(|e| e.into_inner())
    }

    /// A neighbour is of this cluster.
    pub(crate) fn record_match(&self, node: NodeId) {
        let mut known = self.lock();
        known.has_match = true;
        known.mismatches.remove(&node);
    }

    /// A call to a neighbour failed: if that means that it is not of this cluster, it is noted, and said once.
    pub(crate) fn record_failure(&self, node: NodeId, error: &CallError, now: BootTime) {
        let Some(why) = mismatch(error) else { return tracing::debug!(to = node.0, %error, "no response") };
        let mut known = self.lock();
        known.since.get_or_insert(now);
        if known.mismatches.insert(node, why).is_none() {
            tracing::error!(to = node.0, %error, "cluster identity mismatch between this node and a peer");
        }
    }

    /// What is wrong, if this node has met strangers alone.
    pub(crate) fn problem(&self) -> Option<String> {
        let known = self.lock();
        if known.has_match || known.mismatches.is_empty() {
            return None;
        }
        Some(NodeError::Strangers { each: known.describe() }.to_string())
    }

    fn has_match(&self) -> bool {
        self.lock().has_match
    }

    /// Why this node must end, if it must, out of so many neighbours.
    fn fatal_error(&self, peers: usize, now: BootTime) -> Option<NodeError> {
        let known = self.lock();
        let alone = known.since.is_some_and(|since| now.since(since) >= MISMATCH_WAIT_MAX);
        let all = known.mismatches.len() >= peers.max(2);
        (!known.has_match && (all || alone)).then(|| NodeError::Strangers { each: known.describe() })
    }
}

impl Results {
    fn describe(&self) -> String {
        self.mismatches.values().cloned().collect::<Vec<_>>().join("; ")
    }
}

/// Asks the neighbours until one is of this cluster, or the node has to end. What was found out before the start, and what
/// others find out meanwhile, counts too.
pub(crate) async fn check_peers(metadata: Arc<Metadata>) {
    loop {
        let peer_ids: Vec<NodeId> =
            metadata.table.metadata_nodes().into_iter().filter(|id| *id != metadata.ctx.info.id).collect();
        let mut pings = JoinSet::new();
        for to in peer_ids.iter().copied() {
            let peers = metadata.ctx.env.peers.clone();
            pings.spawn(async move { (to, ping(&peers, to, PING_LIMIT).await) });
        }
        join_each(pings, |(to, response)| match response {
            Ok(()) => metadata.identity_check.record_match(to),
            Err(error) => metadata.identity_check.record_failure(to, &error, metadata.ctx.env.context.clock.boot()),
        })
        .await;
        if metadata.identity_check.has_match() {
            return;
        }
        if let Some(why) = metadata.identity_check.fatal_error(peer_ids.len(), metadata.ctx.env.context.clock.boot()) {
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
    fn one_stranger_is_borne_for_a_while_and_two_are_not() {
        let (start, end) = (BootTime(5), BootTime(5).plus(MISMATCH_WAIT_MAX));
        let identity_check = IdentityCheck::default();
        assert!(identity_check.fatal_error(2, end).is_none() && identity_check.problem().is_none(), "nobody has answered yet");
        identity_check.record_failure(NodeId(2), &untrusted(), start);
        assert!(identity_check.fatal_error(2, start).is_none());
        assert!(identity_check.problem().unwrap().contains("another authority's"));
        assert!(identity_check.fatal_error(2, end).is_some(), "the other one is silent for too long");
        identity_check.record_failure(NodeId(3), &untrusted(), start);
        assert!(identity_check.fatal_error(2, start).is_some());
    }

    #[test]
    fn a_neighbour_of_this_cluster_ends_all_doubt() {
        let identity_check = IdentityCheck::default();
        identity_check.record_failure(NodeId(2), &untrusted(), BootTime(0));
        identity_check.record_match(NodeId(3));
        assert!(identity_check.fatal_error(2, BootTime(0).plus(MISMATCH_WAIT_MAX)).is_none() && identity_check.problem().is_none());
    }
}
