//! High-water marks of limits that several services contribute to.

use stoa_env::{Bounds, Gauge};
use stoa_protocol::limits::{NODES_MAX, SET_PARTITIONS_MAX, WRITER_SESSIONS_MAX};

use crate::replicas::freshness::AWAITED_MAX;

/// Counts what a node bounds in many places.
#[derive(Debug)]
pub(crate) struct NodeGauges {
    /// Indices that a replica has yet to apply to know its age.
    pub awaited: Gauge,
    /// Writer sessions that a partition remembers.
    pub sessions: Gauge,
    /// Watches of the root state that this node has at others.
    pub watches: Gauge,
    /// Replicas of partitions.
    pub replicas: Gauge,
    /// Nodes whose addresses are known.
    pub addresses: Gauge,
    /// Nodes that vouch for this one.
    pub vouched: Gauge,
}

impl NodeGauges {
    pub(super) fn new(bounds: &Bounds) -> Self {
        Self {
            awaited: bounds.gauge("answers of a leader that a replica has yet to apply", AWAITED_MAX as u64),
            sessions: bounds.gauge("writer sessions of a partition", WRITER_SESSIONS_MAX as u64),
            watches: bounds.node_gauge("watches of the root state at other nodes", NODES_MAX as u64),
            replicas: bounds.node_gauge("replicas of partitions", SET_PARTITIONS_MAX as u64),
            addresses: bounds.node_gauge("addresses of other nodes", NODES_MAX as u64),
            vouched: bounds.node_gauge("nodes that vouch for this one", NODES_MAX as u64),
        }
    }
}
