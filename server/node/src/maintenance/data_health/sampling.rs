//! Samples event times from one replica of every partition, so that freshness targets can be evaluated.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use stoa_protocol::NodeId;
use stoa_protocol::added_operations::{AddedKind, AnyKind};
use stoa_protocol::freshness::{GroupProbe, GroupTimes, TimesAnswer, TimesRequest};
use stoa_protocol::map::PartitionSet;

use super::DataHealthMonitor;

/// How long a node has for one request.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(5);
/// The rows that are sampled before other tasks get a turn.
const STEP_ROWS: u32 = 1_024;

impl DataHealthMonitor {
    /// Runs the probes on one replica of each partition. Returns `None` if no replica of some partition can run them.
    /// Nodes that fail are removed from `responsive`.
    pub(super) async fn sample_set(
        &self,
        set: &PartitionSet,
        probes: &[GroupProbe],
        responsive: &mut BTreeSet<NodeId>,
    ) -> Option<Vec<GroupTimes>> {
        let mut missing = BTreeSet::from_iter(set.partitions.iter().map(|partition| partition.id));
        let mut sums = vec![GroupTimes::default(); probes.len()];
        for round in 0..set.partitions.iter().map(|partition| partition.replicas.len()).max()? {
            let mut requests = BTreeMap::<NodeId, TimesRequest>::new();
            for (at, partition) in set.partitions.iter().enumerate().filter(|(_, of)| missing.contains(&of.id)) {
                let node = partition.replicas[(at + round).checked_rem(partition.replicas.len())?].node;
                if responsive.contains(&node) {
                    requests.entry(node).or_default().partitions.push(partition.id);
                }
            }
            let ask = |(node, mut request): (NodeId, TimesRequest)| async move {
                request.groups = probes.to_vec();
                if node == self.ctx.info.id {
                    return (node, Some(self.sample_times(&request).await));
                }
                let kind = AnyKind::Added(AddedKind::SampleTimes);
                let mut responses = self.ctx.broadcast(&[node], kind, &request, SAMPLE_TIMEOUT).await;
                (node, responses.remove(&node).and_then(Result::ok))
            };
            for (node, response) in join_all(requests.into_iter().map(ask)).await {
                let Some(response) = response else {
                    responsive.remove(&node);
                    continue;
                };
                response.partitions.iter().for_each(|partition| _ = missing.remove(partition));
                sums.iter_mut()
                    .zip(response.groups)
                    .zip(probes)
                    .for_each(|((sum, times), probe)| sum.add(times, probe));
            }
        }
        missing.is_empty().then_some(sums)
    }

    pub(crate) async fn sample_times(&self, request: &TimesRequest) -> TimesAnswer {
        let (mut response, now_us, mut work) = (TimesAnswer::default(), self.clock.cluster_time_us(), 0);
        response.groups.resize_with(request.groups.len(), GroupTimes::default);
        for &partition in &request.partitions {
            let Some(hosted) = self.table.hosted(partition) else { continue };
            let reader = hosted.view.reader();
            let is_current = hosted.replica.is_caught_up()
                && hosted.replica.halt_reason().is_none()
                && hosted.is_open(&reader)
                && !hosted.behind.load(Ordering::Relaxed);
            if !is_current || request.groups.iter().any(|of| !of.targets.is_empty() && reader.is_hydrating(of.group)) {
                continue;
            }
            response.partitions.push(partition);
            for (sum, probe) in response.groups.iter_mut().zip(&request.groups) {
                if sum.has_rows && probe.targets.is_empty() {
                    continue;
                }
                sum.add(self.ctx.background().run_unpaced(|| reader.event_times(probe, now_us)), probe);
                work += probe.rows.clamp(1, STEP_ROWS);
                if work >= STEP_ROWS {
                    work = 0;
                    tokio::task::yield_now().await;
                }
            }
        }
        response
    }
}
