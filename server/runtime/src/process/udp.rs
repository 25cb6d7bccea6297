//! Finds out whether silent peers answer on TCP, which means that something drops the UDP traffic between nodes.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Weak;
use std::time::Duration;

use futures_util::future::join_all;
use stoa_env::transport::ClientProtocol;
use stoa_env::{Channel, Credentials, QuicOptions, RealDisk, RealTransport, TransportError};
use stoa_node::Node;
use stoa_protocol::message::Kind;
use stoa_protocol::{ClusterId, NodeId};
use stoa_raft::{CallError, Peers};
use tokio::sync::watch;

const ROUND_PAUSE: Duration = Duration::from_secs(2);
const PING_LIMIT: Duration = Duration::from_secs(2);
/// Peers probed in one round. Each takes a file descriptor.
const PEERS_MAX: usize = 16;

pub(super) async fn watch(node: Weak<Node<RealDisk>>, cluster: ClusterId, credentials: watch::Receiver<Credentials>) {
    let mut suspects: BTreeMap<NodeId, SocketAddr> = BTreeMap::new();
    for round in 0.. {
        tokio::time::sleep(ROUND_PAUSE).await;
        let Some(silent) = node.upgrade().map(|node| node.silent_peers()) else { return };
        let credentials = credentials.borrow().clone();
        let mut found = find_tcp_only(select(silent, &suspects, round), cluster, credentials).await;
        // A peer that stops or stalls between the two pings looks the same, but not twice in a row.
        let before = std::mem::replace(&mut suspects, found.clone());
        found.retain(|peer, _| before.contains_key(peer));
        let Some(node) = node.upgrade() else { return };
        node.note_tcp_only(found);
    }
}

/// Selects the suspects, and the other peers in turn, so that dead nodes cannot hide a blocked one.
fn select(
    mut silent: Vec<(NodeId, SocketAddr)>,
    suspects: &BTreeMap<NodeId, SocketAddr>,
    round: usize,
) -> Vec<(NodeId, SocketAddr)> {
    let first = round % silent.len().max(1);
    silent.rotate_left(first);
    silent.sort_by_key(|(peer, _)| !suspects.contains_key(peer));
    silent.truncate(PEERS_MAX);
    // A node alternates between the addresses of a silent peer. Keep the one that has answered.
    for (peer, addr) in &mut silent {
        *addr = suspects.get(peer).copied().unwrap_or(*addr);
    }
    silent
}

async fn find_tcp_only(
    peers: Vec<(NodeId, SocketAddr)>,
    cluster: ClusterId,
    credentials: Credentials,
) -> BTreeMap<NodeId, SocketAddr> {
    if peers.is_empty() {
        return BTreeMap::new();
    }
    // A new transport has no stale connections or backoff. Only its client channel uses TCP.
    let options = QuicOptions { over: ClientProtocol::Tcp, ..QuicOptions::default() };
    let Ok(transport) = RealTransport::client_only(credentials, options) else { return BTreeMap::new() };
    let probes = peers.into_iter().map(|(peer, addr)| probe(transport.clone(), cluster, peer, addr));
    let found = join_all(probes).await;
    transport.close().await;
    found.into_iter().flatten().collect()
}

/// Returns the peer if it answers on TCP only.
async fn probe(
    transport: RealTransport,
    cluster: ClusterId,
    peer: NodeId,
    addr: SocketAddr,
) -> Option<(NodeId, SocketAddr)> {
    let peers = Peers::new(transport, cluster).at(peer, addr);
    peers.call(peer, Channel::Client, Kind::Ping, &[], PING_LIMIT).await.ok()?;
    let error = peers.call(peer, Channel::Liveness, Kind::Ping, &[], PING_LIMIT).await.err()?;
    matches!(error, CallError::Transport(TransportError::NotSent { .. } | TransportError::TimedOut { .. }))
        .then_some((peer, addr))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_silent_peer_gets_a_turn_and_a_suspect_gets_all() {
        let addr = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let silent = Vec::from_iter((1..=40).map(|id| (NodeId(id), addr(1))));
        let suspect = (NodeId(30), addr(2));
        let rounds = Vec::from_iter((0..40).map(|round| select(silent.clone(), &BTreeMap::from([suspect]), round)));
        assert!(rounds.iter().all(|peers| peers.len() == PEERS_MAX && peers.contains(&suspect)));
        assert_eq!(BTreeMap::from_iter(rounds.concat()).len(), silent.len());
    }
}
