//! Lets a replica serve once it has applied its *barrier*: a read index that it requests from the leader after it
//! starts. Also confirms the read indexes that other nodes request.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use stoa_env::{BootTime, JoinSet};
use stoa_protocol::codec::Wire;
use stoa_protocol::message::{Caller, Kind, ReadIndexAnswer, ReadIndexRequest, encode_request};
use stoa_protocol::read::ConfirmBy;
use stoa_protocol::{LogIndex, NodeId, PartitionId};
use stoa_raft::Replica;

use super::Replicas;
use super::hosted::HostedReplica;
use super::table::ReplicaTable;
use crate::context::{BLOCKING_CHANNEL, join_each, lock};

/// The timeout of a read index request. A replica that gets no index asks again.
const READ_INDEX_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a replica that has reached its barrier waits for a recent partition time. If the clocks disagree, or no
/// leader can log a timestamp, it then serves with the time in its log.
const TIME_WAIT_MAX: Duration = Duration::from_secs(3);

/// The longest that hydration and snapshots yield to replicas that are catching up after a start.
pub(crate) const HYDRATION_DELAY_MAX: Duration = Duration::from_secs(30);

/// The period after a start in which replicas catch up. They get the CPU and the disk ahead of snapshots and hydration,
/// because clients are waiting for them.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StartupCatchUp {
    until: Option<BootTime>,
}

impl StartupCatchUp {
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
/// Hydration, which loads rows from snapshot files into memory, begins when `StartupCatchUp` is over.
pub(crate) async fn catch_up(replicas: Arc<Replicas>) {
    let (mut startup, mut hydrates) = (StartupCatchUp::of(&replicas.table), false);
    loop {
        if !hydrates && startup.is_over(&replicas.table) {
            replicas.ctx.env.hydration_permits.add_permits(stoa_env::background::parallelism());
            hydrates = true;
        }
        let mut calls = JoinSet::new();
        for (leader, waiting) in replicas.without_barrier() {
            calls.spawn(replicas.clone().fetch_barriers(leader, waiting));
        }
        // Created first, so that a change of the metadata during the calls ends an idle sleep.
        let pause = replicas.ctx.scan_sleep(replicas.table.scan_interval());
        join_each(calls, |()| {}).await;
        pause.await;
    }
}

impl Replicas {
    /// Marks the replicas that have reached their barriers as caught up. Returns those that need a barrier, by leader.
    fn without_barrier(&self) -> BTreeMap<NodeId, Vec<Arc<HostedReplica>>> {
        let mut waiting: BTreeMap<NodeId, Vec<Arc<HostedReplica>>> = BTreeMap::new();
        for hosted in self.table.hosted_where(|hosted| !hosted.replica.is_caught_up() && !hosted.replica.is_halted()) {
            let replica: &Replica = &hosted.replica;
            let barrier = lock(&hosted.barrier).index;
            if barrier.is_some_and(|index| hosted.view.reader().applied() >= index) {
                if self.clock.knows_time(&hosted) || !self.waits_for_time(&hosted) {
                    replica.set_caught_up();
                    continue;
                }
                // Another request makes the leader log a timestamp.
                lock(&hosted.barrier).index = None;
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
        let mut barrier = lock(&hosted.barrier);
        let now = self.ctx.now();
        now.since(*barrier.time_awaited_since.get_or_insert(now)) < TIME_WAIT_MAX
    }

    async fn fetch_barriers(self: Arc<Self>, leader: NodeId, waiting: Vec<Arc<HostedReplica>>) {
        let partitions: Vec<PartitionId> = waiting.iter().map(|hosted| hosted.replica.partition()).collect();
        let request = ReadIndexRequest { by: ConfirmBy::ReadIndex, partitions };
        let committed = self.request_read_indexes(leader, &request, READ_INDEX_TIMEOUT).await;
        for (hosted, index) in waiting.iter().zip(committed) {
            lock(&hosted.barrier).index = index;
        }
    }

    /// Asks `leader`, which may be this node, for the read index of each partition. Empty if the call fails.
    pub(crate) async fn request_read_indexes(
        &self,
        leader: NodeId,
        request: &ReadIndexRequest,
        timeout: Duration,
    ) -> Vec<Option<LogIndex>> {
        if leader == self.ctx.info.id {
            return self.confirm_read_indexes(request, timeout).await.committed;
        }
        let body = encode_request(&Caller::default(), request);
        let sent = self.ctx.env.peers.call(leader, BLOCKING_CHANNEL, Kind::Barrier, &body, timeout).await;
        sent.ok().and_then(|bytes| ReadIndexAnswer::from_bytes(&bytes).ok()).map_or_else(Vec::new, |of| of.committed)
    }

    /// Confirms the commit indexes of partitions that this node leads, concurrently. Those that take more than three
    /// quarters of `timeout` are left out, so that the others reach the caller in time.
    pub(crate) async fn confirm_read_indexes(&self, request: &ReadIndexRequest, timeout: Duration) -> ReadIndexAnswer {
        let timeout = timeout / 4 * 3;
        let deadline = self.ctx.now().plus(timeout);
        // The request comes from a peer, so it may have duplicates and unknown partitions.
        let wanted: BTreeMap<PartitionId, Arc<HostedReplica>> = request
            .partitions
            .iter()
            .filter_map(|partition| Some((*partition, self.table.hosted(*partition)?)))
            .collect();
        let by = request.by;
        let calls = wanted.into_iter().map(|(partition, hosted)| async move {
            // Log the time first, so that a replica that has applied the read index also has a recent time.
            self.clock.stamp_if_due(&hosted, timeout / 2).await;
            Some((partition, hosted.replica.confirm_leadership(by, deadline.since(self.ctx.now())).await.ok()?))
        });
        let calls: FuturesUnordered<_> = calls.collect();
        let confirmed: BTreeMap<PartitionId, LogIndex> = calls.filter_map(std::future::ready).collect().await;
        let index = |partition| confirmed.get(partition).copied();
        ReadIndexAnswer { committed: request.partitions.iter().map(index).collect() }
    }
}
