//! Makes the recorded start of a load earlier than all of its writes, so that a rollback to that time undoes them.
//!
//! The metadata leader dates the start, and partition leaders date the writes. Their clocks can differ slightly.

use std::time::Duration;

use futures_util::{StreamExt, stream};
use stoa_client::Group;
use stoa_env::Transport;

use super::identity::CONCURRENT_QUERIES_MAX;
use super::job::RECORD_LIMIT;
use super::run::partitions_of;

/// Waits until every partition leader's clock has passed the start of a record. `None` if that cannot be confirmed.
pub(super) async fn await_leader_clocks<T: Transport>(group: &Group<T>, record: u64) -> Option<()> {
    let client = group.client();
    let loads = client.loads(&group.definition().full_name()).await.ok()?.loads;
    let started_us = loads.iter().find(|load| load.id == record)?.started_us;
    let partitions = Vec::from_iter(partitions_of(group).ok()?.partitions.iter().map(|partition| partition.id));
    let waits = stream::iter(partitions).map(|partition| async move {
        loop {
            let now_us = client.newest_session(partition, 0, RECORD_LIMIT).await.ok()??.time_us;
            if now_us > started_us {
                return Some(());
            }
            stoa_env::sleep(Duration::from_micros(started_us.abs_diff(now_us) + 1)).await;
        }
    });
    waits.buffer_unordered(CONCURRENT_QUERIES_MAX).collect::<Vec<_>>().await.into_iter().collect()
}
