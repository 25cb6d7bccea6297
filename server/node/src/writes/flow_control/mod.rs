//! Heavy writers wait for a node that lags.
//!
//! A write needs two replicas of three, and only its leader applies it before it is acknowledged. So writers that go as fast as they can would
//! leave the third zone ever further behind, and a node that has restarted would never catch up.
//!
//! While a node takes more than the [free rate](crate::write::rates), it asks the other voters of what it leads how far they have applied. If one [lags](crate::write::lag),
//! writes to the partitions that it has replicas of wait for their turn at that rate, bulk writes first. None is refused, and none waits for longer than
//! `log.hold_ms_max`.

pub(crate) mod lag;
pub(crate) mod rates;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use stoa_env::{BootTime, planted};
use stoa_protocol::codec::Wire;
use stoa_protocol::message::{Caller, Empty, Kind, NodeStatus, encode_request};
use stoa_protocol::{LogIndex, NodeId, PartitionId};
use tokio::sync::{Notify, Semaphore};

use self::lag::{Lag, Place};
use self::rates::{Rates, Traffic};
use super::Writes;
use crate::context::HELD_CALLS;
use crate::context::tasks::lock;
use crate::replicas::hosted::HostedReplica;

/// Of its time a write keeps a third for itself, and no less than this.
const LEFT_MIN: Duration = Duration::from_millis(200);
/// Bytes of the batches that wait; further ones go. With those that are proposed they leave room among the node's requests for reads.
const HELD_BYTES_MAX: usize = 64 << 20;
/// Between two questions to the other nodes, and how long an answer may take.
const ASK_PAUSE: Duration = Duration::from_millis(100);
const ASK_LIMIT: Duration = Duration::from_millis(500);
/// Between two lines of the log about one node.
const TELL_PAUSE: Duration = Duration::from_secs(60);

/// The pace of the writes that a node leads.
#[derive(Debug)]
pub(crate) struct Pace {
    rates: Mutex<Rates>,
    /// Notified of writes beyond the free rate.
    heavy: Arc<Notify>,
    lagging: Mutex<BTreeSet<NodeId>>,
    /// Wakes batches in their order, unlike a watch: the steps of a load must keep it.
    changed: Notify,
    room: Semaphore,
}

impl Default for Pace {
    fn default() -> Self {
        let (rates, heavy, lagging, changed) = Default::default();
        Self { rates, heavy, lagging, changed, room: Semaphore::new(HELD_BYTES_MAX) }
    }
}

impl Pace {
    pub(crate) fn lags(&self, node: NodeId) -> bool {
        lock(&self.lagging).contains(&node)
    }

    fn set_lagging(&self, nodes: BTreeSet<NodeId>) {
        if std::mem::replace(&mut *lock(&self.lagging), nodes.clone()) != nodes {
            self.changed.notify_waiters();
        }
    }

    /// Holds a batch while one of these nodes lags, up to `wait`. Says whether it did.
    async fn hold(&self, nodes: &[NodeId], bytes: usize, wait: Duration) -> bool {
        let Ok(_room) = self.room.try_acquire_many(bytes as u32) else { return false };
        let mut was_held = false;
        let kept_up = async {
            loop {
                let changed = self.changed.notified();
                if !nodes.iter().any(|node| self.lags(*node)) {
                    break;
                }
                was_held = true;
                changed.await;
            }
        };
        let _goes_anyhow = stoa_env::timeout(wait, kept_up).await;
        was_held
    }
}

/// Finds out who lags, for as long as writes are heavy.
pub(crate) async fn watch_followers(writes: Arc<Writes>) {
    let heavy = writes.pace.heavy.clone();
    let mut told: BTreeMap<NodeId, BootTime> = BTreeMap::new();
    loop {
        heavy.notified().await;
        let mut lags = BTreeMap::new();
        loop {
            let is_heavy = lock(&writes.pace.rates).exceed_free_rate(writes.ctx.now());
            let lagging = if is_heavy { writes.ask_followers(&mut lags).await } else { BTreeSet::new() };
            let now = writes.ctx.now();
            told.retain(|_, when| now.since(*when) < TELL_PAUSE);
            for node in &lagging {
                told.entry(*node).or_insert_with(|| {
                    tracing::info!(node = node.0, "throttling heavy writers because a node is lagging");
                    now
                });
            }
            writes.pace.set_lagging(lagging);
            if !is_heavy {
                break;
            }
            let pause = ASK_PAUSE.max(writes.table.long_pause());
            stoa_env::sleep(pause).await;
        }
    }
}

impl Writes {
    /// Holds a batch back while a voter of its partition lags, for a part of `limit`.
    pub(crate) async fn keep_pace(&self, hosted: &HostedReplica, traffic: Traffic, bytes: usize, limit: Duration) {
        let wait = lock(&self.pace.rates)
            .count(traffic, bytes, self.ctx.options.hold_max, self.ctx.now())
            .min(limit.saturating_sub(LEFT_MIN.max(limit / 3)));
        if wait.is_zero() || planted!(OutrunFollowers) {
            return;
        }
        self.pace.heavy.notify_one();
        if lock(&self.pace.lagging).is_empty() {
            return;
        }
        let voters: Vec<_> = hosted.replica.voters().into_iter().map(|(_, node)| node).collect();
        if self.pace.hold(&voters, bytes, wait).await {
            self.ctx.metrics.held.inc();
            self.ctx.metrics.held_bulk.inc_by(u64::from(traffic == Traffic::Bulk));
        }
    }

    /// The nodes that lag. One that gives no answer holds nobody up.
    async fn ask_followers(&self, lags: &mut BTreeMap<NodeId, Lag>) -> BTreeSet<NodeId> {
        let mut led: BTreeMap<NodeId, Vec<(PartitionId, LogIndex)>> = BTreeMap::new();
        for hosted in self.table.all_leading() {
            for (_, node) in hosted.replica.voters().into_iter().filter(|(_, node)| *node != self.ctx.info.id) {
                led.entry(node).or_default().push((hosted.replica.partition(), hosted.view.reader().applied()));
            }
        }
        let (asked, body) = (self.ctx.now(), encode_request(&Caller::default(), &Empty));
        let answers =
            join_all(led.keys().map(|to| self.ctx.env.peers.call(*to, HELD_CALLS, Kind::Status, &body, ASK_LIMIT)));
        let (answers, mut lagging) = (answers.await, BTreeSet::new());
        lags.retain(|node, _| led.contains_key(node));
        for ((node, led), answer) in led.into_iter().zip(answers) {
            let lag = lags.entry(node).or_default();
            let Ok(Ok(status)) = answer.map(|bytes| NodeStatus::from_bytes(&bytes)) else {
                lag.note_silence();
                continue;
            };
            let applied: BTreeMap<_, _> = status.replicas.iter().map(|of| (of.partition, of.applied)).collect();
            // A replica that has not started yet has applied nothing.
            let theirs = |partition| applied.get(&partition).copied().unwrap_or(LogIndex(0));
            let places = led.into_iter().map(|(partition, ours)| Place { partition, ours, theirs: theirs(partition) });
            if lag.note(places, asked) {
                lagging.insert(node);
            }
        }
        lagging
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_batch_is_held_until_its_own_voters_keep_up_or_its_time_is_over_unless_too_many_are() {
        let (pace, ms) = (Pace::default(), Duration::from_millis);
        pace.set_lagging([2, 3].map(NodeId).into());
        let ends = Mutex::new(Vec::new());
        let hold = async |name, node, bytes, wait| {
            let was_held = pace.hold(&[NodeId(node)], bytes, ms(wait)).await;
            lock(&ends).push((name, was_held));
        };
        let catch_up = async {
            stoa_env::sleep(ms(500)).await;
            pace.set_lagging([NodeId(3)].into());
        };
        tokio::join!(
            biased;
            hold("longest", 3, 1, 1_000),
            hold("let go", 2, 1, 2_000),
            hold("short", 2, 1, 100),
            hold("elsewhere", 4, 1, 1_000),
            hold("no room", 2, HELD_BYTES_MAX, 1_000),
            catch_up
        );
        let wanted = [("elsewhere", false), ("no room", false), ("short", true), ("let go", true), ("longest", true)];
        assert_eq!(*lock(&ends), wanted);
    }
}
