//! Earlier names of public methods, which existing callers may still use.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use stoa_env::{Disk, Transport};
use stoa_protocol::NodeId;
use stoa_protocol::message::RoomAnswer;
use stoa_raft::Replica;

use crate::context::metrics::Metrics;
use crate::node::Node;

#[doc(hidden)]
impl<D: Disk, T: Transport> Node<D, T> {
    pub async fn hand_over_all(&self, timeout: Duration) {
        self.transfer_all_leadership(timeout).await
    }

    pub fn learn_named(&self, node: NodeId, addr: SocketAddr) {
        self.set_configured_addr(node, addr)
    }

    pub fn root_replica(&self) -> Option<Arc<Replica>> {
        self.metadata_replica()
    }

    pub fn lull(&self, usual: Duration) -> impl Future<Output = ()> + use<D, T> {
        self.idle_sleep(usual)
    }

    pub fn lack(&self) -> Option<String> {
        self.unready_reason()
    }

    pub fn room(&self) -> RoomAnswer {
        self.memory_usage()
    }

    pub fn is_tight(&self) -> bool {
        self.is_any_node_full()
    }

    pub fn turn_coverage(&self) -> Option<Vec<u8>> {
        self.end_coverage_interval()
    }
}

#[doc(hidden)]
impl Metrics {
    pub fn turn(&self, end_us: i64) {
        self.end_interval(end_us)
    }
}
