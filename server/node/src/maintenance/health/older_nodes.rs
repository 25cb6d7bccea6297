//! Derives health reports from the `Status` responses of nodes whose release cannot send such reports. This is needed
//! during a rolling upgrade.

use std::collections::BTreeMap;
use std::time::Duration;

use stoa_cluster::health::Reports;
use stoa_protocol::health::{Cause, Fault, NodeReport, ReplicaReport};
use stoa_protocol::message::{Empty, Kind, NodeStatus, ReplicaStatus};
use stoa_protocol::{LogIndex, METADATA_PARTITION, NodeId, PartitionId};
use stoa_raft::metadata::ClusterMetadata;

use super::Health;
use super::survey::REPORT_TIMEOUT;

/// How long an older node gets to reach its peers' commit indexes. Such a node does not detect its own lag.
const CATCH_UP: Duration = Duration::from_millis(500);

type Committed = BTreeMap<PartitionId, LogIndex>;

fn lags(replica: &ReplicaStatus, committed: &Committed) -> bool {
    committed.get(&replica.partition).is_some_and(|committed| replica.last.max(replica.applied) < *committed)
}

impl Health {
    pub(super) async fn add_legacy_reports(&self, state: &ClusterMetadata, legacy: &[NodeId], reports: &mut Reports) {
        let running = reports.iter().filter(|(_, report)| report.is_ok()).map(|(node, _)| node).chain(legacy);
        let running: Vec<NodeId> = running.copied().collect();
        let mut statuses = self.ctx.broadcast::<NodeStatus>(&running, Kind::Status, &Empty, REPORT_TIMEOUT).await;
        let mut committed = Committed::new();
        for replica in statuses.values().flatten().chain([&self.status()]).flat_map(|status| &status.replicas) {
            let known = committed.entry(replica.partition).or_default();
            *known = replica.committed.max(*known);
        }
        statuses.retain(|node, _| legacy.contains(node));
        if statuses.values().flatten().flat_map(|status| &status.replicas).any(|replica| lags(replica, &committed)) {
            stoa_env::sleep(CATCH_UP).await;
            statuses = self.ctx.broadcast(legacy, Kind::Status, &Empty, REPORT_TIMEOUT).await;
        }
        for (node, status) in statuses {
            reports
                .insert(node, status.map(|of| from_status(state, &of, &committed)).map_err(|error| error.to_string()));
        }
    }
}

fn from_status(state: &ClusterMetadata, status: &NodeStatus, committed: &Committed) -> NodeReport {
    let mut report =
        NodeReport { incarnation: status.node.incarnation, map_version: status.map_version, ..NodeReport::default() };
    let groups =
        state.map.partitions_in_use().map(|of| (of.id, &of.replicas)).chain([(METADATA_PARTITION, &state.map.root)]);
    for (partition, replicas) in groups {
        let Some(assigned) = replicas.iter().find(|replica| replica.node == status.node.id) else { continue };
        let running = status.replicas.iter().rfind(|replica| replica.partition == partition);
        let (cause, trouble) = match running {
            None => (Cause::CatchingUp, "not started"),
            Some(replica) if replica.trouble.is_empty() && lags(replica, committed) => {
                (Cause::Lagging, "behind its peers")
            }
            Some(replica) => (Cause::Other, replica.trouble.as_str()),
        };
        if !trouble.is_empty() && report.faults.is_empty() {
            report.faults.push(Fault::new(cause, format!("partition {partition}: {trouble}")));
        }
        report.replicas.extend(running.map(|replica| ReplicaReport {
            partition,
            id: assigned.id,
            in_sync: trouble.is_empty(),
            leads: replica.leader == Some(status.node.id),
            bytes: replica.bytes,
            keys_per_s: 0,
        }));
    }
    report.replicas.sort_by_key(|replica| replica.partition);
    report
}
