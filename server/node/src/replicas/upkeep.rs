//! Propagates schema changes from the catalog to the partitions that this node leads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use stoa_env::{BootTime, JoinSet};
use stoa_protocol::codec::Wire;
use stoa_protocol::message::{BarrierAnswer, BarrierRequest, Caller, Kind, encode_request};
use stoa_protocol::read::ConfirmBy;
use stoa_protocol::versions::CATALOG_VERSION;
use stoa_protocol::{ErrorBody, ErrorClass, FeatureGroup, LogIndex, MapVersion, NodeId, PartitionId};
use stoa_raft::root::RootState;
use stoa_raft::{Replica, partition_entry};
use stoa_store::Command;

use super::Replicas;
use super::hosted::HostedReplica;
use super::table::ReplicaTable;
use crate::context::tasks::join_each;
use crate::context::{BLOCKING_CHANNEL, LOOP_INTERVAL, PEER_TIMEOUT};

/// The timeout of a read index request. A replica that gets no index asks again.
const READ_INDEX_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a replica that has reached its barrier waits for a recent partition time. If the clocks disagree, or no
/// leader can log a timestamp, it then serves with the time in its log.
const TIME_WAIT_MAX: Duration = Duration::from_secs(3);

/// Proposes newer schemas as soon as the catalog has them. Each partition gets its own task, so that one without a
/// quorum does not delay the others.
pub(crate) async fn propagate_schemas(replicas: Arc<Replicas>) {
    let mut catalog = replicas.ctx.state.subscribe();
    let mut proposals: JoinSet<PartitionId> = JoinSet::new();
    let mut in_progress: BTreeSet<PartitionId> = BTreeSet::new();
    // The catalog version and the partition's schemas at the last check. Both matter, because a first write can log an
    // outdated schema.
    let mut up_to_date: BTreeMap<PartitionId, (MapVersion, Arc<Vec<FeatureGroup>>)> = BTreeMap::new();
    loop {
        let state = catalog.borrow_and_update().clone();
        for hosted in replicas.table.hosted_where(|hosted| hosted.replica.leads() && !hosted.replica.is_out()) {
            let partition = hosted.replica.partition();
            let known = hosted.view.definitions();
            let is_same = |(version, then): &(MapVersion, Arc<Vec<FeatureGroup>>)| {
                *version == state.map.version && Arc::ptr_eq(then, &known)
            };
            if in_progress.contains(&partition) || up_to_date.get(&partition).is_some_and(is_same) {
                continue;
            }
            let outdated = outdated_groups(&state, partition, &known);
            if outdated.is_empty() {
                up_to_date.insert(partition, (state.map.version, known));
            } else {
                in_progress.insert(partition);
                proposals.spawn(propose_schemas(hosted, outdated, state.cluster_version));
            }
        }
        let pause = replicas.ctx.scan_sleep(replicas.table.scan_interval());
        tokio::select! {
            biased;
            Some(ended) = proposals.join_next(), if !proposals.is_empty() => {
                let partition = ended.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));
                in_progress.remove(&partition);
            }
            Ok(()) = catalog.changed() => {}
            () = pause => {}
        }
    }
}

async fn propose_schemas(hosted: Arc<HostedReplica>, groups: Vec<FeatureGroup>, cluster_version: u32) -> PartitionId {
    let partition = hosted.replica.partition();
    for group in &groups {
        if let Err(error) = propose_schema(&hosted, group, cluster_version, PEER_TIMEOUT).await {
            match error.code.class() {
                ErrorClass::Stop => tracing::error!(partition = partition.0, %error, "cannot propagate a schema"),
                _ => tracing::debug!(partition = partition.0, %error, "cannot propagate a schema"),
            }
            break;
        }
    }
    let known = hosted.view.definitions();
    if !groups.iter().all(|group| is_known(&known, group)) {
        // Without a pause, a failed proposal would be retried immediately.
        stoa_env::sleep(LOOP_INTERVAL).await;
    }
    partition
}

/// Proposes a schema, and waits until this node has applied or rejected the entry. It is idempotent.
pub(crate) async fn propose_schema(
    hosted: &HostedReplica,
    group: &FeatureGroup,
    cluster_version: u32,
    limit: Duration,
) -> Result<(), ErrorBody> {
    let Some(command) = schema_entry(group, cluster_version) else { return Ok(()) };
    if let Some(Err(error)) = hosted.replica.propose(command, limit).await?.outcome {
        tracing::error!(group = group.full_name(), %error, "a schema was rejected");
    }
    Ok(())
}

/// The entry that defines a schema, or `None` if it cannot be decoded. Such an entry would halt every replica.
pub(crate) fn schema_entry(group: &FeatureGroup, cluster_version: u32) -> Option<Bytes> {
    let command = partition_entry(Command::Define(group.clone()), cluster_version);
    if let Err(error) = Command::decode(&command) {
        tracing::error!(group = group.full_name(), %error, "cannot propose a schema");
        return None;
    }
    Some(command)
}

/// The catalog's newer schemas of the feature groups that a partition has. It gets other feature groups with their
/// first write, except in older clusters, whose readers expect it to have all.
fn outdated_groups(state: &RootState, partition: PartitionId, known: &[FeatureGroup]) -> Vec<FeatureGroup> {
    if state.cluster_version < CATALOG_VERSION {
        let set = state.map.sets.iter().find(|set| set.partitions.iter().any(|p| p.id == partition)).map(|set| set.id);
        let all = state.catalog.groups().map(|known| &known.group).filter(|group| Some(group.set) == set);
        return all.filter(|group| !is_known(known, group)).cloned().collect();
    }
    let newer = |known: &FeatureGroup| {
        let newest = state.catalog.stored_group(known.id).map(|newest| &newest.group)?;
        (newest.schema_version > known.schema_version).then(|| newest.clone())
    };
    known.iter().filter_map(newer).collect()
}

fn is_known(known: &[FeatureGroup], group: &FeatureGroup) -> bool {
    known.iter().any(|known| known.id == group.id && known.schema_version >= group.schema_version)
}

/// The longest that hydration and snapshots yield to replicas that are catching up after a start.
pub(crate) const HYDRATION_DELAY_MAX: Duration = Duration::from_secs(30);

/// The period after a start in which replicas catch up. They get the CPU and the disk ahead of snapshots and hydration,
/// because clients are waiting for them.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StartupCatchUp {
    until: Option<BootTime>,
}

impl StartupCatchUp {
    /// Starts the period.
    pub(crate) fn of(table: &ReplicaTable) -> Self {
        Self { until: Some(table.ctx.now().plus(HYDRATION_DELAY_MAX)) }
    }

    /// Whether all replicas have caught up once, or the time limit has passed.
    pub(crate) fn is_over(&mut self, table: &ReplicaTable) -> bool {
        self.until = self.until.filter(|until| table.is_catching_up() && table.ctx.now() < *until);
        self.until.is_none()
    }
}

/// Lets started replicas serve once they have applied a read index from their leader, with one request per leader node.
/// Hydration begins when all are serving.
pub(crate) async fn catch_up(replicas: Arc<Replicas>) {
    let (mut first, mut hydrates) = (StartupCatchUp::of(&replicas.table), false);
    loop {
        if !hydrates && first.is_over(&replicas.table) {
            replicas.ctx.env.thawing.add_permits(stoa_env::background::parallelism());
            hydrates = true;
        }
        let mut calls = JoinSet::new();
        for (leader, waiting) in replicas.without_barrier() {
            calls.spawn(replicas.clone().fetch_barriers(leader, waiting));
        }
        let pause = replicas.ctx.scan_sleep(replicas.table.scan_interval());
        join_each(calls, |()| {}).await;
        pause.await;
    }
}

impl Replicas {
    /// Marks the replicas that have reached their barriers as caught up. Returns those that need a barrier, by leader.
    fn without_barrier(&self) -> BTreeMap<NodeId, Vec<Arc<HostedReplica>>> {
        let mut waiting: BTreeMap<NodeId, Vec<Arc<HostedReplica>>> = BTreeMap::new();
        for hosted in self.table.hosted_where(|hosted| !hosted.replica.is_caught_up() && !hosted.replica.is_out()) {
            let replica: &Replica = &hosted.replica;
            let barrier = hosted.barrier.lock().unwrap_or_else(|e| e.into_inner()).index;
            if barrier.is_some_and(|index| hosted.view.reader().applied() >= index) {
                if self.clock.knows_time(&hosted) || !self.waits_for_time(&hosted) {
                    replica.set_caught_up();
                    continue;
                }
                // Another request makes the leader log a timestamp.
                hosted.barrier.lock().unwrap_or_else(|e| e.into_inner()).index = None;
            } else if barrier.is_some() {
                continue;
            }
            if let Some(leader) = replica.leader() {
                waiting.entry(leader).or_default().push(hosted);
            }
        }
        waiting
    }

    /// Whether a replica that has reached its barrier should keep waiting for partition time.
    fn waits_for_time(&self, hosted: &HostedReplica) -> bool {
        let mut barrier = hosted.barrier.lock().unwrap_or_else(|e| e.into_inner());
        let now = self.ctx.now();
        now.since(*barrier.timeless.get_or_insert(now)) < TIME_WAIT_MAX
    }

    async fn fetch_barriers(self: Arc<Self>, leader: NodeId, waiting: Vec<Arc<HostedReplica>>) {
        let partitions: Vec<PartitionId> = waiting.iter().map(|hosted| hosted.replica.partition()).collect();
        let request = BarrierRequest { by: ConfirmBy::ReadIndex, partitions };
        let response = match leader == self.ctx.info.id {
            true => Some(self.confirm_read_indexes(&request, READ_INDEX_TIMEOUT).await),
            false => {
                let body = encode_request(&Caller::default(), &request);
                let sent =
                    self.ctx.env.peers.call(leader, BLOCKING_CHANNEL, Kind::Barrier, &body, READ_INDEX_TIMEOUT).await;
                sent.ok().and_then(|bytes| BarrierAnswer::from_bytes(&bytes).ok())
            }
        };
        for (hosted, index) in waiting.iter().zip(response.map(|a| a.committed).unwrap_or_default()) {
            hosted.barrier.lock().unwrap_or_else(|e| e.into_inner()).index = index;
        }
    }

    /// Confirms the commit indexes of partitions that this node leads, concurrently. Those that take more than three
    /// quarters of `limit` are left out, so that the others reach the caller in time.
    pub(crate) async fn confirm_read_indexes(&self, request: &BarrierRequest, limit: Duration) -> BarrierAnswer {
        let limit = limit / 4 * 3;
        let end = self.ctx.now().plus(limit);
        // The request comes from a peer, so it may have duplicates and unknown partitions.
        let wanted: BTreeMap<PartitionId, Arc<HostedReplica>> = request
            .partitions
            .iter()
            .filter_map(|partition| Some((*partition, self.table.hosted(*partition)?)))
            .collect();
        let by = request.by;
        let calls = wanted.into_iter().map(|(partition, hosted)| async move {
            // Log the time first, so that a replica that has applied the index has it.
            self.clock.stamp_if_due(&hosted, limit / 2).await;
            Some((partition, hosted.replica.confirm(by, end.since(self.ctx.now())).await.ok()?))
        });
        let calls: FuturesUnordered<_> = calls.collect();
        let confirmed: BTreeMap<PartitionId, LogIndex> = calls.filter_map(std::future::ready).collect().await;
        let index = |partition| confirmed.get(partition).copied();
        BarrierAnswer { committed: request.partitions.iter().map(index).collect() }
    }
}
