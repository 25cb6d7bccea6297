//! Checks that the initial members belong to the same cluster, before the node changes its data directory.
//!
//! If two of them have another CA or cluster ID and none matches, this node is misconfigured, and fails instead of
//! waiting forever. A single mismatch is only logged, because one bad node must not keep the others down.
//! `cluster_identity.rs` then continues the check.

use std::time::Duration;

use stoa_env::{Channel, JoinSet, TransportError};
use stoa_protocol::message::Kind;
use stoa_protocol::{ErrorCode, NodeId};
use stoa_raft::{CallError, Peers};

use crate::context::{NodeError, RootMember};

/// How long startup waits for a peer. A handshake between zones takes tens of milliseconds, and the peers may all be
/// down, so this is short.
const PREFLIGHT_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns the reason if an error shows that the peer belongs to another cluster.
pub(crate) fn mismatch(error: &CallError) -> Option<String> {
    match error {
        CallError::Transport(TransportError::Untrusted { .. }) => Some(error.to_string()),
        CallError::Refused(refusal) if refusal.code == ErrorCode::WrongCluster => Some(refusal.message.clone()),
        _ => None,
    }
}

/// Succeeds if a peer belongs to this cluster. Another node of this cluster at the peer's address counts too.
pub(crate) async fn ping(peers: &Peers, node: NodeId, timeout: Duration) -> Result<(), CallError> {
    let ask = async || peers.call(node, Channel::Liveness, Kind::Ping, &[], timeout).await.map(drop);
    let Some(addr) = peers.addr(node) else { return ask().await };
    match ask().await {
        Err(error) if mismatch(&error).is_some() => match peers.is_at(None, addr, timeout).await {
            true => Ok(()),
            // The peer's address may have changed meanwhile.
            false if peers.addr(node) != Some(addr) => ask().await,
            false => Err(error),
        },
        other => other,
    }
}

/// Pings the other initial members concurrently, until one matches.
///
/// # Errors
/// [`NodeError::Strangers`] if two of them belong to another cluster, and none to this one.
pub(crate) async fn check(peers: &Peers, members: &[RootMember], me: NodeId) -> Result<(), NodeError> {
    let mut pings = JoinSet::new();
    for node in members.iter().map(|member| member.node).filter(|node| *node != me) {
        let peers = peers.clone();
        pings.spawn(async move { ping(&peers, node, PREFLIGHT_TIMEOUT).await });
    }
    let mut mismatches = Vec::new();
    while let Some(ended) = pings.join_next().await {
        match ended.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic())) {
            Ok(_) => return Ok(()),
            Err(error) => mismatches.extend(mismatch(&error)),
        }
    }
    mismatches.iter().for_each(|why| tracing::error!(why, "a peer does not belong to this cluster"));
    match mismatches.len() {
        0 | 1 => Ok(()),
        _ => Err(NodeError::Strangers { each: mismatches.join("; ") }),
    }
}
