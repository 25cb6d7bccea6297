//! Estimates cluster time (the time on the partition leaders' clocks), so that a write needs no extra request for it.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use stoa_env::{BootTime, Transport};
use stoa_protocol::PartitionId;
use tokio::sync::Mutex;

use crate::cluster::client::Client;

/// The interval between synchronizations. Clocks drift by well under a millisecond in this time.
const SYNC_EVERY: Duration = Duration::from_secs(10);
/// The shorter interval after a synchronization that failed or was slow.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// The longest round trip that gives a good sample.
const PRECISE_US_MAX: i64 = 10_000;
/// Backward steps below this size are hidden, to keep the time increasing. The limit exceeds the error of any sample.
const STEP_HIDDEN_US_MAX: i64 = 1_000_000;
/// The timeout of one sample. A partition without a leader must not hold up writes to the others for long.
const ANSWER_LIMIT: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(crate) struct ClusterClock {
    /// Cluster time minus boot time, in microseconds.
    offset_us: OnceLock<AtomicI64>,
    last_us: AtomicI64,
    /// Locked while the leaders are being asked.
    next_sync: Mutex<Option<BootTime>>,
}

impl ClusterClock {
    /// Makes the next use ask the leaders, because cluster time may have been set back.
    pub(crate) fn invalidate(&self) {
        if let Ok(mut next_sync) = self.next_sync.try_lock() {
            *next_sync = None;
        }
    }
}

impl<T: Transport> Client<T> {
    /// Cluster time, in microseconds since 1970. Use it as the event time of rows that have
    /// none, so that the later of two writes wins even if they come from machines with different clocks.
    ///
    /// The nodes are normally asked every ten seconds, and the error is below one round trip. Until a node has
    /// responded, this is the local time. It increases with each call, unless the nodes' clocks are set back.
    pub async fn cluster_time_us(&self) -> i64 {
        let shared = &*self.inner.shared;
        let clock = &shared.cluster_clock;
        let next_sync = match clock.offset_us.get() {
            Some(_) => clock.next_sync.try_lock().ok(),
            None => Some(clock.next_sync.lock().await),
        };
        if let Some(mut next_sync) = next_sync.filter(|next| next.is_none_or(|next| next <= shared.now())) {
            let pause = self.sync_clock().await;
            *next_sync = Some(shared.now().plus(pause));
        }
        self.next_time_us()
    }

    /// Like [`Self::cluster_time_us`], but `None` if that would ask the nodes first.
    pub fn try_cluster_time_us(&self) -> Option<i64> {
        let (clock, now) = (&self.inner.shared.cluster_clock, self.inner.shared.now());
        let is_due = clock.next_sync.try_lock().is_ok_and(|next| next.is_none_or(|next| next <= now));
        (!is_due && clock.offset_us.get().is_some()).then(|| self.next_time_us())
    }

    fn next_time_us(&self) -> i64 {
        let (shared, clock) = (&*self.inner.shared, &self.inner.shared.cluster_clock);
        let offset_us = clock.offset_us.get().expect("the first call has set it");
        let estimate = micros(shared.now()).saturating_add(offset_us.load(Ordering::Relaxed));
        // A new estimate can be behind the previous one. A larger step is a correction of the nodes' clocks.
        let after = |last: i64| match last.checked_sub(estimate) {
            Some(0..STEP_HIDDEN_US_MAX) => last + 1,
            _ => estimate,
        };
        let (Ok(last) | Err(last)) =
            clock.last_us.try_update(Ordering::Relaxed, Ordering::Relaxed, |last| Some(after(last)));
        after(last)
    }

    /// Asks one partition of each node, and returns the time until the next sync.
    async fn sync_clock(&self) -> Duration {
        let map = self.map();
        let by_node = map.partitions_in_use().filter_map(|of| Some((of.replicas.first()?.node, of.id)));
        let one_per_node = by_node.collect::<BTreeMap<_, _>>().into_values();
        let samples = join_all(one_per_node.map(|partition| self.sample_clock(partition))).await;
        let is_precise = |(_, error_us): &(i64, i64)| *error_us <= PRECISE_US_MAX;
        let has_precise = samples.iter().flatten().any(is_precise);
        let best = samples.iter().flatten().filter(|sample| !has_precise || is_precise(sample));
        let latest = best.map(|(offset_us, _)| *offset_us).max();
        let offset_us = &self.inner.shared.cluster_clock.offset_us;
        let offset_us = offset_us.get_or_init(|| latest.unwrap_or(self.local_offset_us()).into());
        latest.inspect(|latest| offset_us.store(*latest, Ordering::Relaxed));
        if has_precise { SYNC_EVERY } else { RETRY_AFTER }
    }

    /// The offset of a leader's clock, and its greatest possible error.
    async fn sample_clock(&self, partition: PartitionId) -> Option<(i64, i64)> {
        let sent = micros(self.inner.shared.now());
        let time_us = self.newest_session(partition, 0, ANSWER_LIMIT).await.ok()??.time_us;
        let received = micros(self.inner.shared.now());
        // The leader read its clock between the request and the response. If the local clock is consistent with that,
        // it is the best estimate. Otherwise use the earliest possible time: a write that is dated too early is
        // reported as superseded, while one that is dated in the future would hide the writes of others.
        let (earliest, local) = (time_us.saturating_sub(received), self.local_offset_us());
        let fits = (earliest..=time_us.saturating_sub(sent)).contains(&local);
        Some((if fits { local } else { earliest }, received - sent))
    }

    fn local_offset_us(&self) -> i64 {
        self.inner.shared.clock.wall().0 - micros(self.inner.shared.now())
    }
}

fn micros(time: BootTime) -> i64 {
    (time.0 / 1_000) as i64
}
