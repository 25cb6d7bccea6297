//! Rounds of confirmation: this node asks another for the commit indices of partitions that the other leads, in one
//! message for all of them. Reads of the strong level need them, and ages are counted from them
//! ([`freshness`](crate::read::freshness)).
//!
//! To each node there is one round on its way at a time. Whoever comes meanwhile is in the next one: a verdict serves only
//! requests that came before its round began, and a hundred readers cost one message.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use stoa_env::{BootTime, Bounds, Gauge, planted};
use stoa_protocol::codec::Wire;
use stoa_protocol::limits::NODES_MAX;
use stoa_protocol::message::{BarrierAnswer, BarrierRequest, Caller, Kind, encode_request};
use stoa_protocol::read::ConfirmBy;
use stoa_protocol::{LogIndex, NodeId, PartitionId};
use tokio::sync::oneshot;

use super::Reads;
use crate::context::BLOCKING_CHANNEL;
use crate::replicas::hosted::HostedReplica;

/// How long one round may take. A round is a few milliseconds in health; whoever waits behind one to a node that is gone
/// must not lose all of its time.
pub(crate) const ROUND_LIMIT: Duration = Duration::from_millis(300);

/// Requests that may wait for the next round of a lane; further ones are refused. Each holds a pointer here, and each is a
/// request that the transport has let in.
const WAITING_MAX: usize = 4_096;

/// Lanes that there may be: three ways to confirm and two states of doubt for each node. Nobody is refused here, as no other
/// leader is known.
const QUEUES_MAX: usize = 6 * NODES_MAX;

/// Partitions that are asked about together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RoundKey {
    leader: NodeId,
    by: ConfirmBy,
    /// Partitions whose last round brought nothing: a leader waits for the quorum of each, and the others need not wait.
    last_failed: bool,
}

impl RoundKey {
    /// The lane of a replica's partition; `None` if it knows no leader.
    pub(crate) fn of(hosted: &HostedReplica, by: ConfirmBy) -> Option<Self> {
        let leader = hosted.replica.leader()?;
        Some(Self { leader, by, last_failed: hosted.freshness.last_check_failed() })
    }
}

/// The indices that a round has brought.
pub(crate) type Confirmed = BTreeMap<PartitionId, LogIndex>;

/// Tells a request what its round has brought.
type Waiter = oneshot::Sender<Arc<Confirmed>>;

/// The rounds of a node. A lane is here while a round of it is on its way.
#[derive(Debug)]
pub(crate) struct ReadIndexBatcher {
    queues: Mutex<BTreeMap<RoundKey, PendingRound>>,
    /// Counts the lanes.
    queues_gauge: Gauge,
    /// Counts the requests that wait in one.
    waiters_gauge: Gauge,
}

/// The next round of a lane.
#[derive(Debug, Default)]
struct PendingRound {
    wanted: BTreeSet<PartitionId>,
    waiting: Vec<Waiter>,
}

impl ReadIndexBatcher {
    /// None is on its way.
    pub(crate) fn new(bounds: &Bounds) -> Self {
        Self {
            queues: Mutex::default(),
            queues_gauge: bounds.node_gauge("rounds of confirmation on their way", QUEUES_MAX as u64),
            waiters_gauge: bounds.gauge("requests that wait for a round of confirmation", WAITING_MAX as u64),
        }
    }

    /// Puts partitions and a request into the next round of a lane. Whether the caller must begin it, as none is on its way.
    /// A request that finds no room is dropped, and so told.
    fn join(&self, key: RoundKey, partitions: impl IntoIterator<Item = PartitionId>, waiter: Option<Waiter>) -> bool {
        let mut queues = self.lock();
        let begins = !queues.contains_key(&key);
        let next = queues.entry(key).or_default();
        next.wanted.extend(partitions);
        if next.waiting.len() < WAITING_MAX {
            next.waiting.extend(waiter);
        }
        self.waiters_gauge.note_len(next.waiting.len());
        self.queues_gauge.note_len(queues.len());
        begins
    }

    /// Takes what is to be asked; the lane ends if nothing is.
    fn take(&self, key: RoundKey) -> Option<PendingRound> {
        let mut queues = self.lock();
        let next = std::mem::take(queues.get_mut(&key)?);
        if next.wanted.is_empty() {
            queues.remove(&key);
            return None;
        }
        Some(next)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<RoundKey, PendingRound>> {
        self.queues.lock().unwrap_or_else(|e| e.into_inner())
    }
}

impl Reads {
    /// Puts partitions into the next round of a lane; `waiter` is told what it has brought.
    pub(crate) fn join_round(
        self: &Arc<Self>,
        key: RoundKey,
        partitions: impl IntoIterator<Item = PartitionId>,
        waiter: Option<Waiter>,
    ) {
        if self.rounds.join(key, partitions, waiter) {
            self.ctx.spawn_vital("confirm read indexes", run_rounds(self.clone(), key));
        }
    }

    /// Commit indices of partitions, confirmed after this call began; those that were not confirmed by `end` are missing.
    pub(crate) async fn confirmed(
        self: &Arc<Self>,
        partitions: impl IntoIterator<Item = PartitionId>,
        by: ConfirmBy,
        end: BootTime,
    ) -> Confirmed {
        let mut queues: BTreeMap<RoundKey, BTreeSet<PartitionId>> = BTreeMap::new();
        for partition in partitions {
            if let Some(key) = self.table.hosted(partition).and_then(|hosted| RoundKey::of(&hosted, by)) {
                queues.entry(key).or_default().insert(partition);
            }
        }
        let mut rounds = Vec::with_capacity(queues.len());
        for (key, partitions) in queues {
            let (waiter, receiver) = oneshot::channel();
            self.join_round(key, partitions.iter().copied(), Some(waiter));
            rounds.push((partitions, receiver));
        }
        let mut confirmed = Confirmed::new();
        // One after the other is side by side: nothing is done but waiting, and they have one end.
        for (partitions, receiver) in rounds {
            let left = end.since(self.ctx.env.context.clock.boot());
            if let Ok(Ok(indexes)) = stoa_env::timeout(left, receiver).await {
                let index = |partition| Some((partition, *indexes.get(&partition)?));
                confirmed.extend(partitions.into_iter().filter_map(index));
            }
        }
        confirmed
    }

    /// Asks the lane's node about these partitions.
    async fn fetch_indexes(&self, key: RoundKey, wanted: BTreeSet<PartitionId>) -> Confirmed {
        let request = BarrierRequest { by: key.by, partitions: wanted.into_iter().collect() };
        let response = match key.leader == self.ctx.info.id {
            true => Some(self.replicas.confirm_read_indexes(&request, ROUND_LIMIT).await),
            false => {
                let body = encode_request(&Caller::default(), &request);
                let sent = self.ctx.env.peers.call(key.leader, BLOCKING_CHANNEL, Kind::Barrier, &body, ROUND_LIMIT).await;
                sent.ok().and_then(|bytes| BarrierAnswer::from_bytes(&bytes).ok())
            }
        };
        let committed = response.map(|response| response.committed).unwrap_or_default();
        request
            .partitions
            .into_iter()
            .zip(committed)
            .filter_map(|(partition, index)| Some((partition, index?)))
            .collect()
    }

    /// Notes what a round says of the age of this node's replicas. A lease says nothing: an age rests on no clock but this
    /// node's own.
    fn note_round(&self, key: RoundKey, sent_at: BootTime, wanted: &BTreeSet<PartitionId>, confirmed: &Confirmed) {
        for partition in wanted {
            let Some(hosted) = self.table.hosted(*partition) else { continue };
            let index = confirmed.get(partition);
            hosted.freshness.set_check_failed(index.is_none());
            if let Some(index) = index.filter(|_| key.by != ConfirmBy::Lease) {
                hosted.freshness.note(sent_at, *index);
            }
        }
    }
}

/// Runs the rounds of a lane, one after the other, until nobody waits for another.
async fn run_rounds(reads: Arc<Reads>, key: RoundKey) {
    while let Some(PendingRound { wanted, waiting }) = reads.rounds.take(key) {
        // Before the question goes out: the age counts from here.
        let sent_at = reads.ctx.env.context.clock.boot();
        let confirmed = reads.fetch_indexes(key, wanted.clone()).await;
        // By when the answer came, which says nothing of when it was true.
        let sent_at = if planted!(StalenessByLocalClock) { reads.ctx.env.context.clock.boot() } else { sent_at };
        reads.note_round(key, sent_at, &wanted, &confirmed);
        let confirmed = Arc::new(confirmed);
        // A request that has given up does not listen any more.
        waiting.into_iter().for_each(|waiter| drop(waiter.send(confirmed.clone())));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_serves_those_alone_who_came_before_it_began() {
        let rounds = ReadIndexBatcher::new(&Bounds::default());
        let key = RoundKey { leader: NodeId(1), by: ConfirmBy::ReadIndex, last_failed: false };
        let join = |partition| {
            let (waiter, receiver) = oneshot::channel();
            (rounds.join(key, [PartitionId(partition)], Some(waiter)), receiver)
        };
        let (begins, _first) = join(2);
        assert!(begins);
        let round = rounds.take(key).unwrap();
        assert_eq!((round.wanted.len(), round.waiting.len()), (1, 1));
        // It is on its way: these are in the next one, and begin none.
        let others: Vec<_> = [2, 3, 3].into_iter().map(join).collect();
        assert!(others.iter().all(|(begins, _)| !begins));
        let round = rounds.take(key).unwrap();
        assert_eq!(
            (round.wanted.into_iter().collect::<Vec<_>>(), round.waiting.len()),
            (vec![PartitionId(2), PartitionId(3)], 3)
        );
        assert!(rounds.take(key).is_none(), "nobody came");
        assert!(join(2).0, "the next one begins again");
    }

    #[test]
    fn no_more_wait_than_there_is_room_for() {
        let rounds = ReadIndexBatcher::new(&Bounds::default());
        let key = RoundKey { leader: NodeId(1), by: ConfirmBy::Lease, last_failed: false };
        let receivers: Vec<_> = (0..WAITING_MAX + 1)
            .map(|_| {
                let (waiter, receiver) = oneshot::channel();
                rounds.join(key, [PartitionId(2)], Some(waiter));
                receiver
            })
            .collect();
        assert_eq!(rounds.take(key).unwrap().waiting.len(), WAITING_MAX);
        drop(receivers);
    }
}
