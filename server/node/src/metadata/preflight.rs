//! Before a node touches its data directory: whether those that should be its neighbours are of the same cluster.
//!
//! Certificates of another authority, or another cluster's id, can be seen only from outside. If two first members are not
//! of this node's cluster and none is, it is this node that is wrong, and it must say so rather than wait for ever. One by
//! itself is named in the log, and the node starts: one bad node must not keep the others down. It goes on looking then
//! (strangers.rs).

use std::time::Duration;

use stoa_env::{Channel, JoinSet, TransportError};
use stoa_protocol::message::Kind;
use stoa_protocol::{ErrorCode, NodeId};
use stoa_raft::{CallError, Peers};

use crate::context::error::NodeError;
use crate::context::options::RootMember;

/// How long a start waits for a sign of a neighbour: handshakes between zones take some ten milliseconds. Nobody may be
/// there yet, or any more, so this is short.
const PREFLIGHT_LIMIT: Duration = Duration::from_millis(500);

/// Why a node is not of this cluster, if that is what the error says.
pub(crate) fn mismatch(error: &CallError) -> Option<String> {
    match error {
        CallError::Transport(TransportError::Untrusted { .. }) => Some(error.to_string()),
        CallError::Refused(refusal) if refusal.code == ErrorCode::WrongCluster => Some(refusal.message.clone()),
        _ => None,
    }
}

/// Whether a neighbour is of this cluster. Another node of it may have the neighbour's address by now, which is as good a sign.
pub(crate) async fn ping(peers: &Peers, node: NodeId, limit: Duration) -> Result<(), CallError> {
    let ask = async || peers.call(node, Channel::Liveness, Kind::Ping, &[], limit).await.map(drop);
    let Some(addr) = peers.addr(node) else { return ask().await };
    match ask().await {
        Err(error) if mismatch(&error).is_some() => match peers.is_at(None, addr, limit).await {
            true => Ok(()),
            // It may be known by another address as well.
            false if peers.addr(node) != Some(addr) => ask().await,
            false => Err(error),
        },
        other => other,
    }
}

/// Asks the other first members for a sign of life, all at once, until one is of this cluster.
///
/// # Errors
/// [`NodeError::Strangers`] if two of them answered that they are not of this cluster, and none that it is.
pub(crate) async fn check(peers: &Peers, root: &[RootMember], me: NodeId) -> Result<(), NodeError> {
    let mut pings = JoinSet::new();
    for node in root.iter().map(|member| member.node).filter(|node| *node != me) {
        let peers = peers.clone();
        pings.spawn(async move { ping(&peers, node, PREFLIGHT_LIMIT).await });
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
