//! Cluster time. [`cluster_clock`] derives it from the nodes' clocks, and the loop in [`sync`] samples those.
//! [`stamps`] timestamps commands, [`skew`] reports and repairs wrong time, and [`jumps`] orders the writes that follow
//! a repair.

mod cluster_clock;
mod jumps;
mod skew;
pub(crate) mod stamps;
mod sync;

use std::sync::{Arc, Mutex};

use self::sync::{Time, run};
use super::table::ReplicaTable;
use crate::access::Access;
use crate::context::NodeContext;

/// Cluster time: an estimate of the median of the nodes' wall clocks. Leaders stamp commands with it.
pub(crate) struct ClusterTime {
    pub(crate) ctx: Arc<NodeContext>,
    access: Arc<Access>,
    pub(crate) table: Arc<ReplicaTable>,
    time: Mutex<Time>,
}

impl ClusterTime {
    pub(crate) fn new(access: &Arc<Access>, table: &Arc<ReplicaTable>) -> Arc<Self> {
        Arc::new(Self { ctx: table.ctx.clone(), access: access.clone(), table: table.clone(), time: Mutex::default() })
    }

    pub(crate) fn start(self: &Arc<Self>) {
        self.ctx.spawn_critical("sample clocks", run(self.clone()));
    }
}
