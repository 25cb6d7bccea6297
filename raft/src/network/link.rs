//! Openraft's network interface: the RPCs from one replica to another.
//!
//! Every request has a timeout. A lost request is reported as a network error, because reporting an unreachable peer
//! would make openraft back off for 200 ms.
//!
//! # Timeouts and sizes of appends
//!
//! Openraft allows every AppendEntries request one heartbeat interval (100 ms). On a slow link or a busy disk, 4 MiB of
//! entries miss that timeout, and would miss it on every retry. So appends have their own timeout and an adaptive size:
//! - Heartbeats keep openraft's timeout, plus the [extra time](super::batcher) of an overloaded node. They have their
//!   own connection and tasks, and renew the lease when appends do not. So a slow append delays no election and no
//!   lease.
//! - An append gets the heartbeat interval, plus the time to send its bytes and some of those ahead of it at
//!   [`APPEND_RATE_MIN`]. The loss of a small append on an idle link is still noticed in about one heartbeat interval,
//!   and only this follower's replication waits for it.
//! - An append is limited by a window that starts small, doubles after each success and halves after each failure. A
//!   link below that rate ends up sending one entry at a time, which works as long as the entry meets its timeout: an
//!   entry of 2 MiB needs 1 MiB/s.
//!
//! If only some entries fit in the window, the result is a partial success, and openraft sends the rest.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use openraft::EntryPayload;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::type_config::alias::SnapshotOf;
use stoa_env::{Bounds, Channel, Gauge, planted};
use stoa_protocol::{NodeId, PartitionId, ReplicaId};

use crate::log::group_log::REPLICATION_BYTES_MAX;
use crate::log::types::{Command, Entry, LogId, Member, StoaTypes, Vote, encode_snapshot_meta};
use crate::network::backoff::BackoffInterrupt;
use crate::network::batcher::{MessageBatcher, Route};
use crate::network::envelope::{Envelope, RaftRequest, RaftResponse, decode_envelope, decode_message};
use crate::network::messages::AppendResponse;
use crate::network::pacing::{Pacing, Schedule};
use crate::network::peers::Peers;
use crate::network::rollback_checks::RollbackChecks;
use crate::network::throttle::RESERVE_WAIT;
use crate::snapshot::handle::SnapshotHandle;

/// How long the sender waits for a snapshot to be installed before it asks again, in case the response was lost. The
/// receiver continues the installation, and answers the new request when it has finished.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(3);

/// How many times a chunk is sent before the transfer is aborted. If the leader has a newer snapshot by then,
/// everything sent so far is wasted.
const CHUNK_ATTEMPTS: u32 = 8;

/// The delay before a chunk is sent again. It doubles with each attempt, up to [`CHUNK_PAUSE_MAX`].
const CHUNK_PAUSE: Duration = Duration::from_millis(50);

/// The longest delay between attempts. Most retries follow a restart of the receiver, which then waits for up to this
/// long.
const CHUNK_PAUSE_MAX: Duration = Duration::from_millis(500);

/// The timeout of a snapshot request, excluding the time for its bytes. It allows for a write and a sync on a busy
/// disk. A request to a node that has died stalls the transfer for this long.
const TRANSFER_CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// Snapshot slices covered by one reservation at the receiver, which costs a round trip.
const SLICES_RESERVED: usize = 8;

/// The delay before entries are sent again to a node whose WAL is full.
const WAL_FULL_PAUSE: Duration = Duration::from_millis(20);

/// The delay after a node has rejected an append.
const REFUSED_PAUSE: Duration = Duration::from_millis(100);

/// The delay before entries are sent again to an unresponsive node. Heartbeats continue, and the first response from
/// that node ends the delay.
const UNRESPONSIVE_PAUSE: Duration = Duration::from_secs(10);
/// The delay before retrying a peer that has not yet checked this node for a disk rollback.
const ROLLBACK_CHECK_PAUSE: Duration = Duration::from_millis(20);

/// How long a new commit index waits for entries to travel with, while at least [`BUSY_APPENDS`] appends of this node
/// are in flight. Sent alone, it costs almost as much as an append with entries, and those would queue behind it.
const COMMIT_LINGER: Duration = Duration::from_millis(8);
const BUSY_APPENDS: usize = 3;
/// The slowest supported link, in bytes per second. It transfers the largest row batch in 2 s.
pub const APPEND_RATE_MIN: usize = 1 << 20;

/// The initial window, which takes a quarter of a second at the slowest rate.
const WINDOW_BYTES_FIRST: usize = 256 << 10;

const WINDOW_BYTES_MIN: usize = 16 << 10;

const _: () = assert!(WINDOW_BYTES_MIN <= WINDOW_BYTES_FIRST && WINDOW_BYTES_FIRST <= REPLICATION_BYTES_MAX);

/// Creates the links from one replica to the other members of its group.
#[derive(Clone)]
pub struct GroupNetwork {
    peers: Peers,
    batcher: MessageBatcher,
    rollback_checks: RollbackChecks,
    partition: PartitionId,
    from: ReplicaId,
    /// Counts this replica's snapshot transfers, to give each an ID.
    transfers: Arc<AtomicU64>,
    acknowledged: Arc<Acknowledged>,
    /// Tracks the bytes of entries per append.
    append_bytes: Gauge,
    pub(crate) backoff: BackoffInterrupt,
    pacing: Arc<Pacing>,
}

impl GroupNetwork {
    /// Creates the network of the replica `from`.
    pub(crate) fn new(
        partition: PartitionId,
        from: ReplicaId,
        peers: Peers,
        batcher: MessageBatcher,
        rollback_checks: RollbackChecks,
        pacing: Arc<Pacing>,
        bounds: &Bounds,
    ) -> Self {
        let (transfers, acknowledged) = Default::default();
        let append_bytes = bounds.gauge("bytes of entries of an append", REPLICATION_BYTES_MAX as u64);
        Self {
            peers,
            batcher,
            rollback_checks,
            partition,
            from,
            transfers,
            acknowledged,
            append_bytes,
            backoff: BackoffInterrupt::new(),
            pacing,
        }
    }
}

/// The term and highest index that each follower has acknowledged to this leader.
///
/// A follower whose files were truncated or rolled back may lack entries that it has acknowledged. Openraft considers
/// that impossible and would halt the leader, which is the healthy replica. So such a response is treated as lost: the
/// follower counts toward no quorum, and visibly falls behind.
#[derive(Default)]
struct Acknowledged {
    highest_index: Mutex<BTreeMap<ReplicaId, (u64, u64)>>,
    /// The last term in which each follower's loss of entries was logged.
    logged: Mutex<BTreeMap<ReplicaId, u64>>,
}

impl Acknowledged {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<ReplicaId, (u64, u64)>> {
        self.highest_index.lock().unwrap_or_else(|e| e.into_inner())
    }

    /// Records that `replica` has acknowledged all entries up to `index` in `term`.
    fn record(&self, replica: ReplicaId, term: u64, index: u64) {
        let mut all = self.lock();
        let highest = all.entry(replica).or_default();
        *highest = (term, index).max(*highest);
    }

    /// Returns `true` only for the first call per replica and term, so that a loss is logged once.
    fn should_log(&self, replica: ReplicaId, term: u64) -> bool {
        let mut logged = self.logged.lock().unwrap_or_else(|e| e.into_inner());
        logged.insert(replica, term) != Some(term)
    }

    /// Whether `replica` has acknowledged the entry at `index` in this same term.
    fn has(&self, replica: ReplicaId, term: u64, index: u64) -> bool {
        self.lock().get(&replica).is_some_and(|&(acked_term, acked)| acked_term == term && index <= acked)
    }
}

/// The link to one other replica.
pub struct ReplicaLink {
    group: GroupNetwork,
    envelope: Envelope,
    node: NodeId,
    window: Window,
    /// Whether the last response was not ready when the peer answered the batch that carried the request.
    is_slow: bool,
    /// Whether the peer rejected the last request, as it does until its replica has started.
    is_refused: bool,
    /// The number of consecutive appends without a response.
    unanswered: u32,
    /// The progress of a learner since its last failed append.
    catch_up: Option<Schedule>,
}

/// The maximum bytes of entries in the next append.
#[derive(Debug, Clone, Copy)]
struct Window(usize);

impl Window {
    fn grow(&mut self) {
        self.0 = (self.0 * 2).min(REPLICATION_BYTES_MAX);
    }

    fn shrink(&mut self) {
        self.0 = (self.0 / 2).max(WINDOW_BYTES_MIN);
    }

    /// The number and bytes of the leading entries that fit. At least one is always allowed, because every entry fits
    /// in a frame.
    fn fitting(self, entries: &[Entry]) -> (usize, usize) {
        let (mut count, mut bytes) = (0, 0);
        for entry in entries {
            let more = entry_bytes(entry);
            if count > 0 && bytes + more > self.0 {
                break;
            }
            (count, bytes) = (count + 1, bytes + more);
        }
        (count, bytes)
    }
}

/// The timeout of an append with `bytes` of entries.
pub(crate) fn append_timeout(heartbeat: Duration, bytes: usize) -> Duration {
    heartbeat + Duration::from_secs(1) * bytes as u32 / APPEND_RATE_MIN as u32
}

impl RaftNetworkFactory<StoaTypes> for GroupNetwork {
    type Network = ReplicaLink;

    async fn new_client(&mut self, target: u64, member: &Member) -> Self::Network {
        ReplicaLink {
            group: self.clone(),
            envelope: Envelope { partition: self.partition, to: ReplicaId(target), from: self.from },
            node: member.node(),
            window: Window(WINDOW_BYTES_FIRST),
            is_slow: false,
            is_refused: false,
            unanswered: 0,
            catch_up: None,
        }
    }
}

fn network_error(why: impl ToString) -> NetworkError<StoaTypes> {
    NetworkError::new(&std::io::Error::other(why.to_string()))
}

impl ReplicaLink {
    /// Sends a request. The time to transfer its entries is added to `timeout`.
    async fn call(
        &mut self,
        channel: Channel,
        call: RaftRequest,
        timeout: Duration,
    ) -> Result<RaftResponse, NetworkError<StoaTypes>> {
        if !self.group.rollback_checks.has_passed(self.node) {
            // Pause before failing, because openraft would retry immediately.
            stoa_env::sleep(ROLLBACK_CHECK_PAUSE.min(timeout)).await;
            return Err(network_error(format!(
                "node {} has not yet checked this data directory for a disk rollback",
                self.node
            )));
        }
        let bytes = match &call {
            RaftRequest::Append(append) => append.entries.iter().map(entry_bytes).sum(),
            _ => 0,
        };
        let route = Route { node: self.node, channel, timeout, is_slow: self.is_slow };
        let GroupNetwork { batcher, peers, .. } = &self.group;
        let response = batcher.call(peers, route, (self.envelope, call), bytes).await.map_err(network_error)?;
        self.is_slow = response.is_empty();
        if self.is_slow {
            return Err(network_error("the response was not ready in time"));
        }
        let (envelope, message) = decode_envelope(&response).map_err(network_error)?;
        // A response from or for a replica with another ID must never count toward a quorum.
        if (envelope.partition, envelope.from, envelope.to)
            != (self.envelope.partition, self.envelope.to, self.envelope.from)
        {
            return Err(network_error(format!("response from an unexpected sender: {envelope:?}")));
        }
        let response = decode_message(&message).map_err(network_error)?;
        self.is_refused = matches!(response, RaftResponse::Refused(_));
        match response {
            RaftResponse::Refused(why) => Err(network_error(why)),
            response => Ok(response),
        }
    }

    async fn send_snapshot(
        &mut self,
        vote: Vote,
        handle: SnapshotHandle,
    ) -> Result<SnapshotResponse<StoaTypes>, NetworkError<StoaTypes>> {
        // The ID is unique because a term has at most one leader.
        let transfer = vote.leader_id.term << 20 | (self.group.transfers.fetch_add(1, Ordering::Relaxed) & 0xfffff);
        let meta = encode_snapshot_meta(&handle.meta);
        let begin = RaftRequest::SnapshotBegin { transfer, vote, meta, chunks: handle.chunks.to_vec() };
        let mut next = match self.call_with_retries(&begin).await? {
            RaftResponse::SnapshotContinue { next } => next as usize,
            RaftResponse::SnapshotInstalled(response) => return Ok(response),
            other => return Err(network_error(format!("unexpected response: {other:?}"))),
        };
        let mut schedule = self.group.pacing.schedule(handle.bytes());
        while next < handle.chunks.len() {
            let chunk = handle.read_chunk(next).await.map_err(network_error)?;
            self.send_chunk(transfer, next as u32, chunk, &mut schedule).await?;
            next += 1;
        }
        match self.call(Channel::Snapshot, RaftRequest::SnapshotEnd { transfer, vote }, INSTALL_TIMEOUT).await? {
            RaftResponse::SnapshotInstalled(response) => Ok(response),
            other => Err(network_error(format!("unexpected response: {other:?}"))),
        }
    }

    /// Sends a chunk, in slices if it is subject to the rate limit.
    async fn send_chunk(
        &mut self,
        transfer: u64,
        number: u32,
        chunk: Bytes,
        schedule: &mut Schedule,
    ) -> Result<(), NetworkError<StoaTypes>> {
        let (mut offset, mut reserved) = (0, 0);
        loop {
            let left = chunk.len() - offset;
            let is_sliced =
                self.group.pacing.throttle.has_flow_control() && self.group.pacing.applies_to(self.envelope.to);
            let bytes = if is_sliced { left.min(self.message_bytes(*schedule)) } else { left };
            let reserve = if offset < reserved { 0 } else { left.min(bytes * SLICES_RESERVED) };
            reserved = reserved.max(offset + reserve);
            self.pace(schedule, bytes, reserve).await;
            let slice = Command::new(chunk.slice(offset..offset + bytes));
            let call = match bytes == chunk.len() {
                true => RaftRequest::SnapshotChunk { transfer, number, chunk: slice },
                false => RaftRequest::SnapshotSlice { transfer, number, offset: offset as u32, slice },
            };
            self.call_with_retries(&call).await?;
            offset += bytes;
            if offset == chunk.len() {
                return Ok(());
            }
        }
    }

    /// The size of the next message to a learner. It grows when round trips keep a transfer behind its schedule.
    fn message_bytes(&self, schedule: Schedule) -> usize {
        self.group.pacing.throttle.slice_bytes().max(self.group.pacing.overdue(schedule))
    }

    /// Waits until the receiver has granted `reserve` more bytes and this node may send `bytes`. The wait comes before
    /// the call, so it does not count toward the call's timeout.
    async fn pace(&mut self, schedule: &mut Schedule, bytes: usize, reserve: usize) {
        let (pacing, to) = (self.group.pacing.clone(), self.envelope.to);
        let quota = async {
            if reserve > 0 && pacing.throttle.has_flow_control() {
                let call = RaftRequest::Reserve(reserve as u32);
                // Errors are left to the call that follows, which has the retry logic.
                while let Ok(RaftResponse::Reserved(false)) =
                    self.call(Channel::Snapshot, call.clone(), RESERVE_WAIT * 2).await
                {}
            }
            pacing.throttle.send(&*pacing.clock, bytes).await;
        };
        pacing.wait(to, *schedule, quota).await;
        schedule.sent += bytes as u64;
    }

    /// Sends a snapshot request, and retries if it fails. The receiver ignores duplicates.
    async fn call_with_retries(&mut self, call: &RaftRequest) -> Result<RaftResponse, NetworkError<StoaTypes>> {
        let mut pause = CHUNK_PAUSE;
        for _ in 1..CHUNK_ATTEMPTS {
            match self.call(Channel::Snapshot, call.clone(), transfer_timeout(call)).await {
                Ok(response) => return Ok(response),
                Err(error) => tracing::debug!(node = self.node.0, %error, "resending part of a snapshot"),
            }
            stoa_env::sleep(pause).await;
            pause = (pause * 2).min(CHUNK_PAUSE_MAX);
        }
        self.call(Channel::Snapshot, call.clone(), transfer_timeout(call)).await
    }

    /// Remembers what the follower has acknowledged, and rejects a response that contradicts an earlier
    /// acknowledgement. The request had the entries after `before`, up to `last`.
    fn check_response(
        &self,
        response: AppendResponse,
        term: u64,
        before: Option<LogId>,
        last: Option<LogId>,
    ) -> Result<AppendResult<StoaTypes>, NetworkError<StoaTypes>> {
        let to = self.envelope.to;
        let result =
            response.result(before, last).ok_or_else(|| network_error(format!("unexpected response: {response:?}")))?;
        match &result {
            Ok(Some(matched)) => self.group.acknowledged.record(to, term, matched.index),
            Err(AppendError::Conflict { log_id, .. }) if self.group.acknowledged.has(to, term, log_id.index) => {
                let why = format!(
                    "replica {to} on node {} is missing entry {} of partition {}, which it has acknowledged: its \
                     files were truncated or rolled back; replace this replica",
                    self.node, log_id.index, self.envelope.partition
                );
                if self.group.acknowledged.should_log(to, term) {
                    tracing::error!("{why}");
                }
                return Err(network_error(why));
            }
            _ => {}
        }
        Ok(result)
    }

    /// Sends an append. After a rejection, it first probes with an empty one, so that a node that is starting up does
    /// not have to receive and discard entries.
    async fn probe_and_send(
        &mut self,
        rpc: AppendEntriesRequest<StoaTypes>,
        heartbeat: Duration,
    ) -> Result<RaftResponse, NetworkError<StoaTypes>> {
        if std::mem::take(&mut self.is_refused) {
            let probe = AppendEntriesRequest { entries: Vec::new(), ..rpc };
            self.call(Channel::Append, RaftRequest::Append(probe), heartbeat).await?;
        }
        self.call(Channel::Append, RaftRequest::Append(rpc), heartbeat).await
    }

    /// Sends as many of the entries as fit in the window.
    async fn append_window(
        &mut self,
        mut rpc: AppendEntriesRequest<StoaTypes>,
        heartbeat: Duration,
    ) -> Result<AppendResult<StoaTypes>, NetworkError<StoaTypes>> {
        let is_paced = self.group.pacing.applies_to(self.envelope.to);
        let mut schedule = is_paced.then(|| self.catch_up.take().unwrap_or_else(|| self.group.pacing.schedule(0)));
        let window = schedule.map_or(self.window, |schedule| Window(self.window.0.min(self.message_bytes(schedule))));
        let (fitting, bytes) = window.fitting(&rpc.entries);
        rpc.entries.truncate(fitting);
        if let Some(schedule) = &mut schedule {
            // Boxed to keep the futures of voters' links small.
            Box::pin(self.pace(schedule, bytes, bytes)).await;
        }
        self.group.append_bytes.observe_len(bytes);
        let last = rpc.entries.last().map(|entry| entry.log_id);
        let (term, before) = (rpc.vote.leader_id.term, rpc.prev_log_id);
        let sent = self.probe_and_send(rpc, heartbeat).await;
        self.catch_up = schedule.filter(|_| sent.as_ref().is_ok_and(RaftResponse::is_append_accepted));
        self.unanswered = if sent.is_ok() { 0 } else { self.unanswered.saturating_add(1) };
        match sent {
            Ok(RaftResponse::Append(response)) => {
                self.window.grow();
                self.check_response(response, term, before, last)
            }
            Ok(RaftResponse::WalFull(why)) => {
                // The peer is healthy but its WAL is full. Send less, after a delay.
                self.window.shrink();
                stoa_env::sleep(WAL_FULL_PAUSE).await;
                Err(network_error(why))
            }
            Ok(other) => Err(network_error(format!("unexpected response: {other:?}"))),
            // This injected bug treats a lost append as acknowledged, so that a follower without the entries counts
            // toward the quorum.
            Err(_) if planted!(AckOnOneReplica) => Ok(Ok(last)),
            Err(error) => {
                self.window.shrink();
                if self.is_refused {
                    stoa_env::sleep(REFUSED_PAUSE).await;
                } else if self.unanswered > 1 {
                    tokio::select! {
                        biased;
                        () = self.group.backoff.interrupted() => {}
                        _ = stoa_env::timeout(UNRESPONSIVE_PAUSE, self.group.peers.next_response(self.node)) => {}
                    }
                }
                Err(error)
            }
        }
    }
}

/// The timeout of a snapshot request: [`TRANSFER_CALL_TIMEOUT`] plus the time for its bytes at the slowest rate.
fn transfer_timeout(call: &RaftRequest) -> Duration {
    let bytes = match call {
        RaftRequest::SnapshotChunk { chunk, .. } | RaftRequest::SnapshotSlice { slice: chunk, .. } => chunk.bytes.len(),
        RaftRequest::SnapshotBegin { meta, chunks, .. } => meta.len() + std::mem::size_of_val(&chunks[..]),
        _ => 0,
    };
    TRANSFER_CALL_TIMEOUT + Duration::from_secs_f64(bytes as f64 / APPEND_RATE_MIN as f64)
}

fn entry_bytes(entry: &Entry) -> usize {
    32 + match &entry.payload {
        EntryPayload::Normal(command) => command.bytes.len(),
        EntryPayload::Blank => 0,
        EntryPayload::Membership(membership) => membership.nodes().count() * 64,
    }
}

impl RaftNetworkV2<StoaTypes> for ReplicaLink {
    type SnapshotData = SnapshotHandle;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<StoaTypes>,
        option: RPCOption,
    ) -> Result<AppendResult<StoaTypes>, RPCError<StoaTypes>> {
        if !rpc.entries.is_empty() {
            return Ok(self.append_window(rpc, option.hard_ttl()).await?);
        }
        let (term, before) = (rpc.vote.leader_id.term, rpc.prev_log_id);
        match self.call(Channel::Liveness, RaftRequest::Append(rpc), option.hard_ttl()).await? {
            RaftResponse::Append(response) => Ok(self.check_response(response, term, before, before)?),
            other => Err(network_error(format!("unexpected response: {other:?}")).into()),
        }
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<StoaTypes>, RPCError<StoaTypes>>>, RPCError<StoaTypes>>>
    where
        S: Stream<Item = AppendEntriesRequest<StoaTypes>> + Send + Unpin + 'static,
    {
        let next = |(mut input, batcher): (futures_util::stream::Fuse<S>, MessageBatcher)| async move {
            let mut append = input.next().await?;
            // The next append of the stream starts where the empty one does and carries its commit index, so it can be
            // sent in place of the empty one. Openraft applies a response to all earlier requests.
            if append.entries.is_empty()
                && batcher.appends_in_flight() >= BUSY_APPENDS
                && let Ok(Some(next)) = stoa_env::timeout(COMMIT_LINGER, input.next()).await
            {
                append = next;
            }
            Some((append, (input, batcher)))
        };
        let input = Box::pin(futures_util::stream::unfold((input.fuse(), self.group.batcher.clone()), next));
        stream_append_sequential(self, input, option)
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<StoaTypes>,
        option: RPCOption,
    ) -> Result<VoteResponse<StoaTypes>, RPCError<StoaTypes>> {
        match self.call(Channel::Liveness, RaftRequest::Vote(rpc.into()), option.hard_ttl()).await? {
            RaftResponse::Vote(response) => Ok(response),
            other => Err(network_error(format!("unexpected response: {other:?}")).into()),
        }
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<StoaTypes>,
        option: RPCOption,
    ) -> Result<VoteResponse<StoaTypes>, RPCError<StoaTypes>> {
        match self.call(Channel::Liveness, RaftRequest::PreVote(rpc.into()), option.hard_ttl()).await? {
            RaftResponse::Vote(response) => Ok(response),
            other => Err(network_error(format!("unexpected response: {other:?}")).into()),
        }
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<StoaTypes>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<StoaTypes>, RPCError<StoaTypes>> {
        match self.call(Channel::Liveness, RaftRequest::Transfer(rpc), option.hard_ttl()).await? {
            RaftResponse::Transfer(response) => Ok(response),
            other => Err(network_error(format!("unexpected response: {other:?}")).into()),
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<StoaTypes, SnapshotHandle>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<StoaTypes>, StreamingError<StoaTypes>> {
        let response = tokio::select! {
            biased;
            closed = cancel => return Err(StreamingError::Closed(closed)),
            sent = self.send_snapshot(vote, snapshot.snapshot) => sent?,
        };
        if let Some(last) = snapshot.meta.last_log_id.filter(|_| response.vote == vote) {
            self.group.acknowledged.record(self.envelope.to, vote.leader_id.term, last.index);
        }
        Ok(response)
    }
}

#[cfg(test)]
mod tests {
    use stoa_protocol::limits::DEADLINE_US_MAX;

    use super::*;
    use crate::log::group_log::COMMAND_BYTES_MAX;
    use crate::log::types::log_id;

    fn entries(count: u64, bytes: usize) -> Vec<Entry> {
        let payload = || EntryPayload::Normal(Command::new(vec![0; bytes].into()));
        (1..=count).map(|index| Entry { log_id: log_id(1, index), payload: payload() }).collect()
    }

    #[test]
    fn the_window_follows_what_goes_through_and_always_lets_one_entry_pass() {
        let mut window = Window(WINDOW_BYTES_FIRST);
        assert_eq!(window.fitting(&entries(3, 100 << 10)).0, 2);
        (0..10).for_each(|_| window.grow());
        assert_eq!(window.fitting(&entries(3, COMMAND_BYTES_MAX)).0, 1, "a frame holds no more");
        assert_eq!(window.fitting(&entries(41, 100 << 10)).0, 40);
        (0..20).for_each(|_| window.shrink());
        assert_eq!(window.fitting(&entries(3, 2 << 20)).0, 1);
        assert_eq!(window.fitting(&entries(300, 32)).0, WINDOW_BYTES_MIN / 64);
    }

    #[test]
    fn a_small_append_has_about_a_heartbeat_and_a_large_one_the_time_of_its_bytes() {
        let heartbeat = Duration::from_millis(100);
        assert!(append_timeout(heartbeat, 1_000) < Duration::from_millis(102));
        assert_eq!(append_timeout(heartbeat, 2 << 20), Duration::from_millis(2_100));
        assert!(append_timeout(heartbeat, REPLICATION_BYTES_MAX).as_micros() < u128::from(DEADLINE_US_MAX));
    }
}
