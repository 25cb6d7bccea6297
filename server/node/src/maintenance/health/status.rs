//! Builds this node's response to `stoa status`: the log position and any trouble of each replica.

use stoa_protocol::METADATA_PARTITION;
use stoa_protocol::health::Cause;
use stoa_protocol::message::{NodeStatus, ReplicaStatus};
use stoa_raft::Replica;

use super::Health;
use crate::context::lock;

impl Health {
    /// The status of one replica. Its `trouble` includes lag and disk faults, because earlier releases of the CLI judge
    /// health by that text alone.
    fn replica_status(&self, replica: &Replica, disk: Option<&str>) -> ReplicaStatus {
        let mut status = replica.status();
        if status.trouble.is_empty() {
            let lag = self.finding(replica).behind.filter(|(cause, _)| *cause == Cause::Lagging);
            let lag = lag.map(|(_, lag)| format!("is {} s behind", lag.as_secs()));
            status.trouble = disk.map(str::to_owned).or(lag).unwrap_or_default();
        }
        status
    }

    /// This node's identity and versions, and the position of each of its replicas.
    pub(crate) fn status(&self) -> NodeStatus {
        let (state, disk) = (self.ctx.state(), self.table.disk_fault().map(|fault| fault.detail));
        let mut replicas = Vec::new();
        if let Some(metadata_replica) = self.table.metadata_replica() {
            metadata_replica.set_caught_up();
            replicas.push(self.replica_status(&metadata_replica, disk.as_deref()));
        }
        for hosted in self.table.all_hosted() {
            let reader = hosted.view.reader();
            let mut status = self.replica_status(&hosted.replica, disk.as_deref());
            // Raft only learns the applied index after a whole batch of entries has been applied.
            status.applied = status.applied.max(reader.applied().min(status.committed));
            status.rows = reader.rows();
            status.bytes = reader.memory().total;
            let leaderless = hosted.leaderless_for(self.ctx.now());
            let silence = hosted.replica.quorum_acked().map(|at| self.ctx.now().since(at));
            if let Some(silence) =
                silence.filter(|silence| status.trouble.is_empty() && *silence > self.ctx.leaderless_max())
            {
                status.trouble = format!(
                    "is the leader but has had no quorum for {} s; writes are rejected and reads may be that stale",
                    silence.as_secs()
                );
            }
            if status.trouble.is_empty() && leaderless > self.ctx.leaderless_max() {
                status.trouble =
                    format!("has had no leader for {} s; reads are served but may be that stale", leaderless.as_secs());
            }
            replicas.push(status);
        }
        if let Some(mismatch) = self.metadata.identity_check.problem() {
            // An identity mismatch overrides whatever the replicas report.
            replicas.iter_mut().for_each(|replica| replica.trouble.clone_from(&mismatch));
        }
        for (partition, failure) in lock(&self.table.failures).iter() {
            replicas.push(failed_status(*partition, failure.why.clone()));
        }
        if let Some(why) = lock(&self.table.rejection).clone() {
            replicas.push(failed_status(METADATA_PARTITION, why));
        }
        NodeStatus {
            node: self.ctx.current_info(),
            build: env!("CARGO_PKG_VERSION").into(),
            map_version: state.map.version,
            cluster_version: state.cluster_version,
            replicas,
            moves: state.moves.clone(),
        }
    }
}

fn failed_status(partition: stoa_protocol::PartitionId, trouble: String) -> ReplicaStatus {
    let zero = stoa_protocol::LogIndex(0);
    ReplicaStatus {
        partition,
        leader: None,
        term: 0,
        last: zero,
        committed: zero,
        applied: zero,
        rows: 0,
        bytes: 0,
        trouble,
    }
}
