//! Collects the reports of all nodes. Any node can, so health is available without a metadata leader.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use stoa_cluster::health::{Reports, Survey};
use stoa_env::{Disk, Transport};
use stoa_protocol::codec::Wire;
use stoa_protocol::health::{Cause, ClusterHealth, ClusterSummary, Fault, NodeReport, ReplicaReport};
use stoa_protocol::message::{Caller, Empty, Kind, NodeStatus, encode_request};
use stoa_protocol::tagged::Tagged;
use stoa_protocol::{ErrorBody, ErrorCode, NodeId, ROOT_PARTITION};
use stoa_raft::CallError;
use stoa_raft::root::RootState;

use super::lock;
use crate::{HELD_CALLS, Node};

/// How long a node has to send its report.
const REPORT_LIMIT: Duration = Duration::from_secs(1);
/// How long the metadata leader's summary stays valid.
const SUMMARY_VALID: Duration = Duration::from_secs(30);

impl<D: Disk, T: Transport> Node<D, T> {
    /// Assesses the cluster from reports made after this call began.
    ///
    /// # Errors
    /// If another node has newer metadata and this one cannot fetch it.
    pub async fn cluster_health(&self) -> Result<ClusterHealth, ErrorBody> {
        let asked = self.now();
        let mut assessed = self.health.assessed.lock().await;
        if let Some((health, _)) = assessed.as_ref().filter(|(_, began)| *began > asked) {
            return Ok(health.clone());
        }
        let began = self.now();
        let (state, reports) = self.survey(None).await?;
        Ok(assessed.insert((Survey::new(&state, &reports).assess(), began)).0.clone())
    }

    /// The reports of all nodes, and metadata that is at least as new. Passes `summary` on to them.
    pub(crate) async fn survey(&self, summary: Option<ClusterSummary>) -> Result<(Arc<RootState>, Reports), ErrorBody> {
        let (state, body) = (self.state(), encode_request(&Caller::default(), &summary));
        self.formed_map(&state)?;
        let nodes: Vec<NodeId> = state.map.nodes.iter().map(|node| node.id).collect();
        let fetches: Vec<_> = nodes.iter().map(|node| self.fetch_report(&state, *node, &body)).collect();
        let reports: Reports = nodes.into_iter().zip(join_all(fetches).await).collect();
        let newest = reports.values().flatten().map(|report| report.map_version).max().unwrap_or_default();
        self.wait_version(newest, REPORT_LIMIT).await?;
        Ok((self.state(), reports))
    }

    /// Boxed, because a request handler that calls other nodes would otherwise have a recursive type.
    fn fetch_report<'a>(
        &'a self,
        state: &'a RootState,
        node: NodeId,
        body: &'a [u8],
    ) -> BoxFuture<'a, Result<NodeReport, String>> {
        async move {
            if node == self.info.id {
                return Ok(self.report());
            }
            let decoded = match self.env.peers.call(node, HELD_CALLS, Kind::Report, body, REPORT_LIMIT).await {
                Ok(bytes) => Tagged::from_bytes(&bytes).map(|report| report.message),
                Err(CallError::Refused(error)) if error.code == ErrorCode::BadRequest => {
                    let body = encode_request(&Caller::default(), &Empty);
                    let answer = self.env.peers.call(node, HELD_CALLS, Kind::Status, &body, REPORT_LIMIT).await;
                    NodeStatus::from_bytes(&answer.map_err(|error| error.to_string())?)
                        .map(|of| from_status(state, &of))
                }
                Err(error) => return Err(error.to_string()),
            };
            decoded.map_err(|error| error.to_string())
        }
        .boxed()
    }

    pub(crate) fn note_summary(&self, summary: ClusterSummary) {
        *lock(&self.health.summary) = Some((summary, self.now()));
    }

    /// The metadata leader's latest summary, unless it is outdated.
    pub(crate) fn summary(&self) -> Option<ClusterSummary> {
        let summary = lock(&self.health.summary).clone();
        summary.filter(|(_, at)| self.now().since(*at) < SUMMARY_VALID).map(|(summary, _)| summary)
    }
}

/// The report of a node that runs a release without the health model. Such a node does not detect lag.
fn from_status(state: &RootState, status: &NodeStatus) -> NodeReport {
    let mut report =
        NodeReport { incarnation: status.node.incarnation, map_version: status.map_version, ..NodeReport::default() };
    let groups =
        state.map.partitions_in_use().map(|of| (of.id, &of.replicas)).chain([(ROOT_PARTITION, &state.map.root)]);
    for (partition, replicas) in groups {
        let Some(assigned) = replicas.iter().find(|replica| replica.node == status.node.id) else { continue };
        let running = status.replicas.iter().rfind(|replica| replica.partition == partition);
        let trouble = running.map_or("not started", |replica| &replica.trouble);
        if !trouble.is_empty() && report.faults.is_empty() {
            report.faults.push(Fault::new(Cause::Other, format!("partition {partition}: {trouble}")));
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
