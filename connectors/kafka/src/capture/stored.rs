//! Reads which records wrote the stored values of some keys.

use std::collections::HashMap;

use anyhow::Context;
use stoa_protocol::scan::{SCAN_KEYS_MAX, key_hasher};
use stoa_protocol::stored_rows::{Event, StoredRow};
use stoa_protocol::{ErrorCode, FeatureGroup};
use tokio::sync::Semaphore;

use super::{Pending, Version};
use crate::batches::sequence_of;
use crate::cluster::{Cluster, DEADLINE};

/// What the store has of the features that a change writes.
#[derive(Clone, Default)]
pub struct Stored {
    /// The distinct writes of Kafka records.
    pub versions: Vec<Version>,
    /// The last write of each feature, by any writer.
    pub events: Vec<Option<Event>>,
}

/// One result for each change. Includes every acknowledged write.
pub async fn versions(
    cluster: &Cluster,
    group: &FeatureGroup,
    changes: &[Pending],
    scans: &Semaphore,
) -> anyhow::Result<Vec<Stored>> {
    let mut by_key = HashMap::<&[u8], Vec<usize>>::new();
    changes.iter().enumerate().for_each(|(at, change)| by_key.entry(&change.row.key).or_default().push(at));
    let (client, hash_of) = (cluster.client(), key_hasher(&group.entity));
    let mut keys = Vec::from_iter(by_key.keys().copied());
    keys.sort_by_cached_key(|key| hash_of(key));
    let failed = || format!("cannot read the event times of {}", group.full_name());
    let position = in_time(client.committed_position_of(group, &keys)).await.with_context(failed)?;
    let _permit = scans.acquire().await?;
    let mut versions = vec![Stored::default(); changes.len()];
    for keys in keys.chunks(SCAN_KEYS_MAX) {
        let mut scan = client.scan_times(group, &position, keys);
        while let Some(page) = in_time(scan.next()).await.with_context(failed)? {
            for row in page.rows.decode(scan.definition())? {
                let row = row?;
                for &at in by_key.get(row.key).into_iter().flatten() {
                    versions[at] = of_row(&row, &changes[at].row.features);
                }
            }
        }
    }
    Ok(versions)
}

/// A delete lists no features, and writes all.
fn of_row(row: &StoredRow<'_>, features: &[u16]) -> Stored {
    let written = (0..).zip(&row.values).filter(|(at, _)| features.is_empty() || features.binary_search(at).is_ok());
    let (mut versions, events) = (Vec::new(), Vec::from_iter(written.map(|(_, value)| value.event)));
    for &event in events.iter().flatten() {
        let version = Version { event, is_delete: row.deleted_us.is_some() };
        // Loads and other writers have the sequence 0, and erasures the highest. They compete by event time.
        if (sequence_of(0, 0)..1 << 63).contains(&event.1) && !versions.contains(&version) {
            versions.push(version);
        }
    }
    Stored { versions, events }
}

async fn in_time<T>(call: impl Future<Output = Result<T, stoa_client::ScanError>>) -> anyhow::Result<T> {
    match tokio::time::timeout(DEADLINE, call).await.context("a partition is unavailable")? {
        Err(error) if matches!(error.code(), Some(ErrorCode::Forbidden | ErrorCode::BadRequest)) => {
            anyhow::bail!("{error}. If the nodes are older than this worker, upgrade them")
        }
        result => Ok(result?),
    }
}
