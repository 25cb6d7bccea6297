//! The time on the partition leaders' clocks, without a request for every write.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use stoa_env::{BootTime, Transport};
use stoa_protocol::{MapVersion, PartitionId};
use tokio::sync::Mutex;

use crate::client::Client;

/// Clocks drift by well under a millisecond in this time.
const SYNC_EVERY: Duration = Duration::from_secs(10);
/// A partition without a leader must not hold up writes to the others for long.
const ANSWER_LIMIT: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(crate) struct ClusterClock {
    /// Cluster time minus boot time, in microseconds.
    offset_us: OnceLock<AtomicI64>,
    /// Locked while the leaders are being asked.
    next_sync: Mutex<Option<BootTime>>,
}

impl<T: Transport> Client<T> {
    /// The latest time on the nodes' clocks, in microseconds since 1970. Use it as the event time of rows that have
    /// none, so that the later of two writes wins even if they come from machines with different clocks.
    ///
    /// The nodes are asked at most every ten seconds, and the error is below one round trip. Until a node has
    /// responded, this is the local time.
    pub async fn cluster_time_us(&self) -> i64 {
        let shared = &*self.inner.shared;
        let clock = &shared.cluster_clock;
        let next_sync = match clock.offset_us.get() {
            Some(_) => clock.next_sync.try_lock().ok(),
            None => Some(clock.next_sync.lock().await),
        };
        if let Some(mut next_sync) = next_sync.filter(|next| next.is_none_or(|next| next <= shared.now())) {
            let map = self.map();
            let led = map.partitions_in_use().filter_map(|of| Some((of.replicas.first()?.node, of.id)));
            let one_per_node = led.collect::<BTreeMap<_, _>>().into_values();
            let offsets = join_all(one_per_node.map(|partition| self.clock_offset_us(partition))).await;
            let latest = offsets.into_iter().flatten().max();
            let offset_us = clock.offset_us.get_or_init(|| latest.unwrap_or(self.local_offset_us()).into());
            latest.inspect(|latest| offset_us.store(*latest, Ordering::Relaxed));
            *next_sync = Some(shared.now().plus(SYNC_EVERY));
        }
        let offset_us = clock.offset_us.get().expect("the first call has set it");
        micros(shared.now()).saturating_add(offset_us.load(Ordering::Relaxed))
    }

    /// The newest catalog version that any response has mentioned. It increases whenever a definition changes.
    pub fn catalog_version(&self) -> MapVersion {
        self.inner.shared.newest_heard()
    }

    async fn clock_offset_us(&self, partition: PartitionId) -> Option<i64> {
        let sent = micros(self.inner.shared.now());
        let time_us = self.newest_session(partition, 0, ANSWER_LIMIT).await.ok()??.time_us;
        let received = micros(self.inner.shared.now());
        // The leader read its clock at some point in between. If the local clock fits that, it is the best estimate.
        Some(self.local_offset_us().clamp(time_us.saturating_sub(received), time_us.saturating_sub(sent)))
    }

    fn local_offset_us(&self) -> i64 {
        self.inner.shared.clock.wall().0 - micros(self.inner.shared.now())
    }
}

fn micros(time: BootTime) -> i64 {
    (time.0 / 1_000) as i64
}
