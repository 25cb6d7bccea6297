//! Each node requests the splits and merges that [`Sizing`] finds due among the partitions it leads, one at a time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use stoa_cluster::health::Survey;
use stoa_cluster::sizing::{ApplyLoad, Candidate, SizeSettings, Sizing};
use stoa_env::BootTime;
use stoa_protocol::PartitionId;
use stoa_protocol::map::PartitionSet;
use stoa_protocol::repartition::RepartitionRequest;
use stoa_protocol::versions::REPARTITION_VERSION;
use stoa_raft::metadata::ClusterMetadata;
use stoa_raft::metadata::repartitions::UNFINISHED_MAX;

use crate::context::Fit;
use crate::placement::Placement;
use crate::placement::scaling::Scaling;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long a partition is skipped after its split or merge was requested. If that is aborted, the cause may persist.
const RETRY_AFTER: Duration = Duration::from_secs(600);

/// How long a partition is skipped after a node lacked the space for its split. Each check surveys all nodes.
const NO_SPACE_RETRY: Duration = Duration::from_secs(30);

/// Requests the splits and merges that are due, once per second.
pub(crate) async fn fit(placement: Arc<Placement>, fit: Fit) {
    let mut fitter = Fitter::default();
    loop {
        Box::pin(fitter.step(&placement, fit)).await;
        placement.ctx.scan_sleep(CHECK_INTERVAL).await;
    }
}

#[derive(Default)]
struct Fitter {
    /// The partitions that are skipped: since when, and for how long.
    paused: BTreeMap<PartitionId, (BootTime, Duration)>,
    loads: BTreeMap<PartitionId, ApplyLoad>,
    last_step: Option<BootTime>,
}

impl Fitter {
    async fn step(&mut self, placement: &Placement, fit: Fit) {
        let (state, now, load) = (placement.ctx.state(), placement.ctx.now(), placement.health.load());
        self.paused.retain(|_, (since, pause)| now.since(*since) < *pause);
        self.observe(placement, &state, now);
        let Scaling { default_split_size, default_minimum, .. } = placement.scaling();
        let Fit { bytes_max: split_bytes, partitions_min } = fit;
        let settings = SizeSettings { split_bytes, default_split_size, partitions_min, default_minimum };
        let candidate = |partition| {
            Some(Candidate {
                bytes: placement.bytes_to_copy(partition).filter(|_| state.move_of(partition).is_none())?,
                apply_load: self.loads.get(&partition)?.average(),
                may_request: placement.table.hosted(partition)?.replica.is_leader()
                    && !self.paused.contains_key(&partition),
            })
        };
        let mut sets = state.map.sets.iter().filter(|set| can_repartition(&state, set));
        let due = sets.find_map(|set| Sizing::new(&state, set, settings, &load).due(candidate));
        let Some((partition, request, reason)) = due else { return };
        if state.has_large_partitions() && matches!(request, RepartitionRequest::Split(_)) {
            let Ok((state, reports)) = placement.health.survey(None).await else { return };
            if let Some(full) = Survey::new(&state, &reports).split_blocker(partition) {
                tracing::info!(
                    partition = partition.0,
                    full_node = full.0,
                    "a split is waiting for memory or disk space"
                );
                self.paused.insert(partition, (now, NO_SPACE_RETRY));
                return;
            }
        }
        match placement.request_repartition(request).await {
            Ok(()) => {
                tracing::info!(asked = ?request, reason, "requested a split or merge");
                self.paused.insert(partition, (now, RETRY_AFTER));
            }
            Err(error) => tracing::debug!(asked = ?request, %error, "split or merge request failed"),
        }
    }

    /// Updates the apply load of each partition. Copying rows into a new partition and catching up do not count as
    /// load.
    fn observe(&mut self, placement: &Placement, state: &ClusterMetadata, now: BootTime) {
        let elapsed = self.last_step.replace(now).map_or(Duration::ZERO, |last| now.since(last));
        let before = std::mem::take(&mut self.loads);
        let hosted = state.map.partitions_in_use().filter_map(|of| placement.table.hosted(of.id));
        for hosted in hosted.filter(|of| of.replica.is_caught_up()) {
            let partition = hosted.replica.partition();
            let mut load = before.get(&partition).copied().unwrap_or_default();
            load.observe(hosted.replica.apply_time(), elapsed);
            self.loads.insert(partition, load);
        }
    }
}

fn can_repartition(state: &ClusterMetadata, set: &PartitionSet) -> bool {
    let unended = || state.unfinished_repartitions().filter(|of| of.set == set.id);
    let is_free = unended().all(|of| of.has_switched()) && unended().count() < UNFINISHED_MAX;
    is_free && !set.is_aside() && state.cluster_version >= REPARTITION_VERSION
}

impl Placement {
    /// The logical size of a partition, if a replica serves here and this node has the memory for a second copy.
    fn bytes_to_copy(&self, partition: PartitionId) -> Option<u64> {
        let hosted = self.table.hosted(partition).filter(|of| of.replica.is_caught_up() && !of.replica.is_halted())?;
        let (reader, usage) = (hosted.view.reader(), self.memory.memory_usage());
        let memory = hosted.is_open(&reader).then(|| reader.memory())?;
        (usage.max == 0 || usage.used + memory.total < usage.max).then_some(memory.logical_bytes)
    }
}
