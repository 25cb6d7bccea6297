//! The fault for peers that answer on TCP but not on UDP. The process runtime probes them, because that needs sockets.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use stoa_cluster::health::Reports;
use stoa_protocol::NodeId;
use stoa_protocol::health::{Cause, Fault};

use super::Health;
use crate::context::lock;

/// The end of the fault's message. The Kubernetes controller looks for the words "on TCP but not on UDP".
const BLOCKED: &str = "on TCP but not on UDP; allow UDP on that port between all nodes, in firewalls, security groups \
                       and network policies";
/// How long a node that missed a survey stays listed for probing. This is long, because only the metadata leader
/// surveys without being asked.
const UNREPORTED_FOR: Duration = Duration::from_secs(300);

impl Health {
    /// The peers that do not answer this node's health probes or surveys. Only surveys reach nodes without replicas.
    pub(crate) fn silent_peers(&self) -> Vec<(NodeId, SocketAddr)> {
        let mut silent = BTreeSet::from_iter(lock(&self.findings).silent.iter().copied());
        let unreported = lock(&self.unreported).clone();
        silent.extend(
            unreported.iter().filter(|(_, at)| self.ctx.now().since(*at) < UNREPORTED_FOR).map(|(peer, _)| *peer),
        );
        silent.into_iter().filter_map(|peer| Some((peer, self.ctx.env.peers.addr(peer)?))).collect()
    }

    /// Records which [silent peers](Self::silent_peers) answer on TCP only.
    pub(crate) fn note_tcp_only(&self, peers: BTreeMap<NodeId, SocketAddr>) {
        let before = std::mem::replace(&mut *lock(&self.tcp_only), peers);
        if let Some(fault) = self.udp_fault().filter(|_| before.is_empty()) {
            tracing::warn!(cause = fault.cause.name(), "this node is unhealthy: {fault}");
        }
    }

    /// Marks the nodes without a report for probing, and adds the results of earlier probes to their errors.
    pub(super) fn explain_missing(&self, reports: &mut Reports) {
        let mut unreported = Vec::new();
        for (peer, report) in reports {
            let Err(why) = report else { continue };
            unreported.push((*peer, self.ctx.now()));
            if let Some(addr) = lock(&self.tcp_only).get(peer) {
                *why = format!("node {peer} ({addr}) answers {BLOCKED}");
            }
        }
        *lock(&self.unreported) = unreported;
    }

    pub(crate) fn udp_fault(&self) -> Option<Fault> {
        let mut peers = lock(&self.tcp_only).clone();
        peers.retain(|peer, _| lock(&self.findings).silent.contains(peer));
        let (peer, addr) = peers.pop_first()?;
        let verb = if peers.is_empty() { "answers".to_owned() } else { format!("and {} more answer", peers.len()) };
        Some(Fault::new(Cause::Network, format!("node {peer} ({addr}) {verb} {BLOCKED}")))
    }
}
