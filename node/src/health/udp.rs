//! The fault for peers that answer on TCP but not on UDP. The process runtime probes them, because that needs sockets.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use stoa_env::{Disk, Transport};
use stoa_protocol::NodeId;
use stoa_protocol::health::{Cause, Fault};

use super::lock;
use crate::Node;

impl<D: Disk, T: Transport> Node<D, T> {
    /// The peers that this node needs and that do not answer its health probes.
    pub fn silent_peers(&self) -> Vec<(NodeId, SocketAddr)> {
        let silent = lock(&self.health.findings).silent.clone();
        silent.into_iter().filter_map(|peer| Some((peer, self.env.peers.addr(peer)?))).collect()
    }

    /// Records which [silent peers](Self::silent_peers) answer on TCP only.
    pub fn note_tcp_only(&self, peers: BTreeMap<NodeId, SocketAddr>) {
        let before = std::mem::replace(&mut *lock(&self.health.tcp_only), peers);
        if let Some(fault) = self.udp_fault().filter(|_| before.is_empty()) {
            tracing::warn!(cause = fault.name(), "this node is unhealthy: {fault}");
        }
    }

    /// The Kubernetes controller looks for the words "on TCP but not on UDP".
    pub(crate) fn udp_fault(&self) -> Option<Fault> {
        let mut peers = lock(&self.health.tcp_only).clone();
        peers.retain(|peer, _| lock(&self.health.findings).silent.contains(peer));
        let (peer, addr) = peers.pop_first()?;
        let answer = if peers.is_empty() { "answers".to_owned() } else { format!("and {} more answer", peers.len()) };
        let detail = format!(
            "node {peer} ({addr}) {answer} on TCP but not on UDP; allow UDP on that port between all nodes, in \
             firewalls, security groups and network policies"
        );
        Some(Fault::new(Cause::Network, detail))
    }
}
