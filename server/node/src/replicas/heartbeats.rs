//! Coalesced heartbeats. One message per peer replaces the heartbeats of all quiescent Raft groups (idle groups whose
//! timers are stopped), and also bounds the staleness of their replicas.
//!
//! A *round* runs once per tick. It visits every replica on this node, collects their heartbeats and starts the
//! elections that are due.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use stoa_env::{BootTime, Channel, JoinSet};
use stoa_protocol::codec::Wire;
use stoa_protocol::heartbeat::{GroupHeartbeat, HeartbeatAnswer, HeartbeatReply, HeartbeatRequest};
use stoa_protocol::message::{Caller, Kind, WalPosition, encode_request};
use stoa_protocol::repartition::Repartition;
use stoa_protocol::versions::WRITES_VERSION;
use stoa_protocol::{ErrorBody, ErrorCode, METADATA_PARTITION, MapVersion, NodeId};
use stoa_raft::{CallError, Peers, Replica};

use super::Replicas;
use super::hosted::HostedReplica;

/// The most elections that a node starts per round: one message batch of votes. More would time out in the queue.
const ELECTIONS_MAX: usize = 256;
/// With more active replicas, the node counts as overloaded. Idle groups then quiesce at once, and calls get longer
/// timeouts.
const AWAKE_MAX: usize = 128;
/// A round is split into parts of this many replicas, each of which delays writes by about a millisecond. The parts are
/// spread over the first third of the tick, so that no heartbeat is late when the number of parts changes. Each part
/// costs a message and a wake-up, so an idle node does not split its rounds.
const PART_REPLICAS: usize = 256;
const PARTS_MAX: usize = 8;

/// The replicas of a node by index, with the metadata replica last. The list is reused between rounds, because cloning
/// a thousand `Arc`s would be a quarter of a round's cost.
struct ReplicaList {
    hosted: Vec<Arc<HostedReplica>>,
    metadata: Option<Arc<Replica>>,
}

impl ReplicaList {
    fn of(replicas: &Replicas, last: Option<Arc<Self>>) -> Arc<Self> {
        let (metadata, all) =
            (replicas.table.metadata_replica(), replicas.table.partitions.read().unwrap_or_else(|e| e.into_inner()));
        let is_same = |last: &Arc<Self>| {
            last.metadata.as_ref().map(Arc::as_ptr) == metadata.as_ref().map(Arc::as_ptr)
                && last.hosted.iter().map(Arc::as_ptr).eq(all.values().map(Arc::as_ptr))
        };
        last.filter(is_same).unwrap_or_else(|| Arc::new(Self { hosted: all.values().cloned().collect(), metadata }))
    }

    fn parts(&self) -> usize {
        self.hosted.len().div_ceil(PART_REPLICAS).clamp(1, PARTS_MAX)
    }

    /// The replicas of one part, with their indexes. The metadata replica comes first, so that its election does too.
    fn part(&self, part: usize, parts: usize) -> impl Iterator<Item = (usize, &Replica)> {
        let metadata = self.metadata.as_deref().filter(|_| part == 0).map(|metadata| (self.hosted.len(), metadata));
        let boundary = |part| self.hosted.len() * part / parts;
        let data = (boundary(part)..boundary(part + 1)).map(|index| (index, &*self.hosted[index].replica));
        metadata.into_iter().chain(data)
    }

    /// Handles the reply to the heartbeat of the replica at an index.
    fn handle_reply(&self, index: usize, beat: &GroupHeartbeat, reply: HeartbeatReply, sent_at: BootTime) {
        let Some(hosted) = self.hosted.get(index) else {
            return self.metadata.iter().for_each(|metadata| metadata.on_heartbeat_reply(beat, reply, sent_at));
        };
        hosted.replica.on_heartbeat_reply(beat, reply, sent_at);
        // If rows expire, readers must keep requesting read indexes, because those make the leader advance partition
        // time.
        if reply == HeartbeatReply::Same && !hosted.view.expires() {
            hosted.freshness.record_confirmed(sent_at, beat.index);
            hosted.freshness.set_check_failed(false);
        }
    }
}

/// The counts of one round.
#[derive(Debug, Default, Clone, Copy)]
struct Tally {
    /// The elections that were due, whether or not they were started.
    elections: usize,
    awake: usize,
    /// Serving replicas that are quiescent.
    quiescent: usize,
    replicas: usize,
}

/// The request for each peer, with the indexes of the replicas in it.
type Requests = BTreeMap<NodeId, (Vec<usize>, HeartbeatRequest)>;

impl Tally {
    /// Collects the heartbeats of one part, and starts elections that are due. `last` is the tally of the previous
    /// round.
    async fn collect(&mut self, list: &ReplicaList, (part, parts): (usize, usize), last: Self) -> Requests {
        // If this node has a backlog of elections, so does the node of the other follower. Each node then campaigns
        // only where its replica is the designated successor (rank 0).
        let is_behind = last.elections > ELECTIONS_MAX;
        let mut requests = Requests::new();
        for (index, replica) in list.part(part, parts) {
            let mut may_campaign = |rank| {
                let is_turn = rank == 0 || !is_behind;
                self.elections += usize::from(is_turn);
                is_turn && self.elections <= ELECTIONS_MAX
            };
            replica.campaign_if_first(|| may_campaign(0)).await;
            let beats = replica.coalesced_heartbeats(last.is_overloaded(), may_campaign);
            self.replicas += 1;
            self.awake += usize::from(beats.is_none());
            self.quiescent += usize::from(beats.is_some() && (index == list.hosted.len() || replica.is_caught_up()));
            for (to, beat) in beats.into_iter().flatten() {
                let (indexes, request) = requests.entry(to).or_default();
                indexes.push(index);
                request.beats.push(beat);
            }
        }
        requests
    }

    fn is_overloaded(self) -> bool {
        self.awake > AWAKE_MAX
    }
}

/// Sends coalesced heartbeats. A round does not wait for earlier replies, so an unresponsive peer cannot delay the
/// heartbeats to other peers.
pub(crate) async fn send_heartbeats(replicas: Arc<Replicas>) {
    let mut sent = JoinSet::new();
    let (mut last_list, mut last, mut last_position) = (None, Tally::default(), None);
    for number in 0..=u64::MAX {
        while let Some(ended) = sent.try_join_next() {
            ended.unwrap_or_else(|error: tokio::task::JoinError| std::panic::resume_unwind(error.into_panic()));
        }
        let (clock, timing) = (replicas.ctx.env.context.clock.clone(), replicas.ctx.options.timing);
        let (began, wall) = (clock.boot(), clock.wall());
        let (list, mut tally) = (ReplicaList::of(&replicas, last_list.take()), Tally::default());
        replicas.table.serving.renew(&list.hosted);
        let is_idle = replicas.ctx.idle_backoff.is_idle() && last_position == Some(replicas.position());
        let parts = if is_idle { 1 } else { list.parts() };
        for part in 0..parts {
            let pause = began.plus(timing.tick() / 3 * part as u32 / parts as u32).since(clock.boot());
            if !pause.is_zero() {
                stoa_env::sleep(pause).await;
            }
            // Taken before any log is examined, because staleness counts from here.
            let sent_at = replicas.ctx.now();
            let requests = tally.collect(&list, (part, parts), last).await;
            for (to, (indexes, request)) in requests.into_iter().filter(|(to, _)| replicas.passed_rollback_check(*to)) {
                sent.spawn(send_to_peer(
                    replicas.ctx.env.peers.clone(),
                    (to, timing.lease()),
                    (list.clone(), indexes),
                    request,
                    sent_at,
                ));
            }
            let is_overloaded = last.is_overloaded() || tally.is_overloaded();
            replicas.ctx.env.batcher.set_extra_timeout(if is_overloaded {
                timing.overload_timeout_extension()
            } else {
                Duration::ZERO
            });
        }
        let idle = replicas.end_round(number, tally, &mut last_position);
        (last_list, last) = (Some(list), tally);
        // Idle nodes align their rounds. Each then wakes once to both send and reply, while its replicas are in the CPU
        // cache.
        let period = if idle { wall.until_aligned(timing.tick(), timing.tick() / 16) } else { timing.tick() };
        stoa_env::sleep(began.plus(period).since(clock.boot()).max(timing.tick() / 32)).await;
    }
}

impl Replicas {
    /// The metadata version and the WAL position. If neither changes between rounds, the node has had no activity.
    fn position(&self) -> (MapVersion, WalPosition) {
        (self.ctx.map_version(), self.ctx.env.wal.height())
    }

    /// Ends a round, and returns whether the node is idle. `last_position` is its position after the previous round.
    fn end_round(&self, number: u64, tally: Tally, last_position: &mut Option<(MapVersion, WalPosition)>) -> bool {
        let state = self.ctx.state();
        if state.cluster_version >= WRITES_VERSION {
            self.ctx.env.batcher.enable_batching();
        }
        // A group may have woken and quiesced again between two rounds.
        let found = self.position();
        let idle = last_position.replace(found) == Some(found)
            && tally.quiescent == tally.replicas
            && tally.replicas > 0
            && state.moves.is_empty()
            && state.unfinished_repartitions().all(Repartition::has_switched);
        self.ctx.idle_backoff.update(number, idle, tally.quiescent as u32);
        idle
    }

    /// Responds to the coalesced heartbeat of a peer.
    pub(crate) fn handle_heartbeat(
        &self,
        from: NodeId,
        request: &HeartbeatRequest,
    ) -> Result<HeartbeatAnswer, ErrorBody> {
        if !self.passed_rollback_check(from) {
            return Err(ErrorBody::new(
                ErrorCode::NotReady,
                format!("node {from} has not yet confirmed that this data directory is up to date"),
            ));
        }
        let (now, metadata) = (self.ctx.now(), self.table.metadata_replica());
        let all = self.table.partitions.read().unwrap_or_else(|e| e.into_inner());
        let reply = |beat: &GroupHeartbeat| {
            if beat.partition == METADATA_PARTITION {
                return Some(metadata.as_ref()?.handle_coalesced_heartbeat(from, beat));
            }
            let hosted = all.get(&beat.partition)?;
            let reply = hosted.replica.handle_coalesced_heartbeat(from, beat);
            if beat.leads && reply == HeartbeatReply::Same {
                hosted.leader_seen_at.store(now.0, Ordering::Relaxed);
            }
            Some(reply)
        };
        Ok(HeartbeatAnswer {
            echoes: request.beats.iter().map(|beat| reply(beat).unwrap_or(HeartbeatReply::Absent)).collect(),
        })
    }
}

async fn send_to_peer(
    peers: Peers,
    (to, timeout): (NodeId, Duration),
    (list, indexes): (Arc<ReplicaList>, Vec<usize>),
    request: HeartbeatRequest,
    sent_at: BootTime,
) {
    let body = encode_request(&Caller::default(), &request);
    let response = peers.call(to, Channel::Liveness, Kind::Pulse, &body, timeout).await;
    let echoes = match response.map(|bytes| HeartbeatAnswer::from_bytes(&bytes)) {
        Ok(Ok(response)) if response.echoes.len() == indexes.len() => response.echoes,
        // The peer is alive but needs ordinary heartbeats: it runs an earlier release, or has just started.
        Ok(_) | Err(CallError::Refused(_)) => vec![HeartbeatReply::Differs; indexes.len()],
        Err(_) => return,
    };
    for ((index, beat), reply) in indexes.into_iter().zip(&request.beats).zip(echoes) {
        list.handle_reply(index, beat, reply, sent_at);
    }
}
