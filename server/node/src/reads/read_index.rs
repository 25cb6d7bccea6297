//! Batched ReadIndex. One message requests the commit indexes of all partitions that a peer leads. Linearizable reads
//! need them, and [staleness](crate::replicas::freshness) is measured from them.
//!
//! Such a message and its response are a *round*. One round per leader is in flight at a time. Reads that arrive
//! meanwhile join the next, because a result is valid only for reads that arrived before its round began. A hundred
//! reads thus cost one message.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use stoa_env::{BootTime, Bounds, Gauge, planted};
use stoa_protocol::limits::NODES_MAX;
use stoa_protocol::message::ReadIndexRequest;
use stoa_protocol::read::ConfirmBy;
use stoa_protocol::{LogIndex, NodeId, PartitionId};
use tokio::sync::oneshot;

use super::Reads;
use crate::context::lock;
use crate::replicas::HostedReplica;

/// The timeout of a round. It normally takes a few milliseconds, and a read that queues behind a round to a dead node
/// must not use up its whole deadline.
pub(crate) const ROUND_TIMEOUT: Duration = Duration::from_millis(300);

/// The most reads that wait for one round. Further ones fail. Each takes one pointer here, and has already been
/// admitted by the transport.
const WAITING_MAX: usize = 4_096;

/// The number of possible round keys: three confirmation methods and two values of `last_failed` per node. It only
/// sizes a gauge.
const QUEUES_MAX: usize = 6 * NODES_MAX;

/// Partitions with the same key share a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RoundKey {
    leader: NodeId,
    by: ConfirmBy,
    /// Partitions whose last round failed are kept separate, because the leader waits for the quorum of every partition
    /// in a round, so they would delay the healthy ones.
    last_failed: bool,
}

impl RoundKey {
    /// The key of a replica's partition, or `None` if it knows no leader.
    pub(crate) fn of(hosted: &HostedReplica, by: ConfirmBy) -> Option<Self> {
        let leader = hosted.replica.leader()?;
        Some(Self { leader, by, last_failed: hosted.freshness.last_check_failed() })
    }
}

/// The indexes that a round has confirmed.
pub(crate) type Confirmed = BTreeMap<PartitionId, LogIndex>;

/// Delivers the result of a round to a read.
type Waiter = oneshot::Sender<Arc<Confirmed>>;

/// The next round for each key. A key is present while one of its rounds is in flight.
#[derive(Debug)]
pub(crate) struct ReadIndexBatcher {
    queues: Mutex<BTreeMap<RoundKey, PendingRound>>,
    queues_gauge: Gauge,
    waiters_gauge: Gauge,
}

/// The partitions and reads that wait for a round.
#[derive(Debug, Default)]
struct PendingRound {
    wanted: BTreeSet<PartitionId>,
    waiting: Vec<Waiter>,
}

impl ReadIndexBatcher {
    pub(crate) fn new(bounds: &Bounds) -> Self {
        Self {
            queues: Mutex::default(),
            queues_gauge: bounds.node_gauge("rounds of confirmation on their way", QUEUES_MAX as u64),
            waiters_gauge: bounds.gauge("requests that wait for a round of confirmation", WAITING_MAX as u64),
        }
    }

    /// Adds partitions and a waiter to the next round. Returns true if none is in flight, so that the caller must start
    /// it. A waiter beyond the limit is dropped, which fails its read.
    fn join(&self, key: RoundKey, partitions: impl IntoIterator<Item = PartitionId>, waiter: Option<Waiter>) -> bool {
        let mut queues = lock(&self.queues);
        let begins = !queues.contains_key(&key);
        let next = queues.entry(key).or_default();
        next.wanted.extend(partitions);
        if next.waiting.len() < WAITING_MAX {
            next.waiting.extend(waiter);
        }
        self.waiters_gauge.observe_len(next.waiting.len());
        self.queues_gauge.observe_len(queues.len());
        begins
    }

    /// Takes the next round, or removes the key if that is empty.
    fn take(&self, key: RoundKey) -> Option<PendingRound> {
        let mut queues = lock(&self.queues);
        let next = std::mem::take(queues.get_mut(&key)?);
        if next.wanted.is_empty() {
            queues.remove(&key);
            return None;
        }
        Some(next)
    }
}

impl Reads {
    /// Adds partitions to the next round for a key. `waiter` receives its result.
    pub(crate) fn join_round(
        self: &Arc<Self>,
        key: RoundKey,
        partitions: impl IntoIterator<Item = PartitionId>,
        waiter: Option<Waiter>,
    ) {
        if self.rounds.join(key, partitions, waiter) {
            self.ctx.spawn_critical("confirm read indexes", run_rounds(self.clone(), key));
        }
    }

    /// Returns commit indexes that were confirmed after this call began. Partitions that are not confirmed by
    /// `deadline` are left out.
    pub(crate) async fn confirmed(
        self: &Arc<Self>,
        partitions: impl IntoIterator<Item = PartitionId>,
        by: ConfirmBy,
        deadline: BootTime,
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
        // Waiting in sequence takes no longer than in parallel, because all share one deadline.
        for (partitions, receiver) in rounds {
            let left = deadline.since(self.ctx.now());
            if let Ok(Ok(indexes)) = stoa_env::timeout(left, receiver).await {
                let index = |partition| Some((partition, *indexes.get(&partition)?));
                confirmed.extend(partitions.into_iter().filter_map(index));
            }
        }
        confirmed
    }

    async fn fetch_indexes(&self, key: RoundKey, wanted: BTreeSet<PartitionId>) -> Confirmed {
        let request = ReadIndexRequest { by: key.by, partitions: wanted.into_iter().collect() };
        let committed = self.replicas.request_read_indexes(key.leader, &request, ROUND_TIMEOUT).await;
        let indexes = request.partitions.into_iter().zip(committed);
        indexes.filter_map(|(partition, index)| Some((partition, index?))).collect()
    }

    /// Updates the staleness of replicas from a round. Lease reads do not count, because staleness must not depend on
    /// another node's clock.
    fn record_round(&self, key: RoundKey, sent_at: BootTime, wanted: &BTreeSet<PartitionId>, confirmed: &Confirmed) {
        for partition in wanted {
            let Some(hosted) = self.table.hosted(*partition) else { continue };
            let index = confirmed.get(partition);
            hosted.freshness.set_check_failed(index.is_none());
            if let Some(index) = index.filter(|_| key.by != ConfirmBy::Lease) {
                hosted.freshness.record_confirmed(sent_at, *index);
            }
        }
    }
}

/// Runs the rounds for a key one after another, until none is pending.
async fn run_rounds(reads: Arc<Reads>, key: RoundKey) {
    while let Some(PendingRound { wanted, waiting }) = reads.rounds.take(key) {
        // Take the time before the request is sent, because staleness counts from here.
        let sent_at = reads.ctx.now();
        let confirmed = reads.fetch_indexes(key, wanted.clone()).await;
        // The injected bug uses the arrival of the response, which does not show when the index was current.
        let sent_at = if planted!(StalenessByLocalClock) { reads.ctx.now() } else { sent_at };
        reads.record_round(key, sent_at, &wanted, &confirmed);
        let confirmed = Arc::new(confirmed);
        // A read that has timed out no longer listens.
        waiting.into_iter().for_each(|waiter| drop(waiter.send(confirmed.clone())));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_serves_only_the_reads_that_arrived_before_it_began() {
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
        // A round is in flight, so these join the next one without starting it.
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
    fn the_waiters_of_a_round_are_limited() {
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
