//! Classifies acknowledged rows as written, unchanged, deleted or expired.

use std::time::Duration;

use stoa_client::Group;
use stoa_env::Transport;
use stoa_protocol::key_status::KeyStatus;
use stoa_protocol::{RowBatch, RowOp};

use super::RowOutcomes;

/// The maximum number of unchanged keys per partition whose status is queried. That is enough to notice rows blocked by
/// tombstones, without slowing down a repeated load much. Further rows count as unchanged.
const QUERIED_KEYS_MAX: usize = 10_000;
/// The timeout for that query. It is short because the result only affects the report.
const QUERY_DEADLINE: Duration = Duration::from_secs(2);
/// The timeout for the erasure lists, which a client downloads in pages the first time.
const ERASURES_DEADLINE: Duration = Duration::from_secs(10);

pub(super) const ERASED: &str = "some of the rows that were not written belong to keys that `stoa forget` has erased. \
    They are stored nowhere, not even in history, and stay blocked permanently";

/// How many of the rows that were not written are blocked by an erasure. 0 if that cannot be determined.
pub(super) async fn count_erased<T: Transport>(classifiers: &[RowClassifier<T>]) -> u64 {
    let Some(group) = classifiers.iter().find(|of| !of.unwritten.is_empty()).map(|of| &of.group) else { return 0 };
    let Ok(Ok(erasures)) =
        stoa_env::timeout(ERASURES_DEADLINE, group.client().erasure_filter(group.definition())).await
    else {
        return 0;
    };
    classifiers.iter().flat_map(|of| &of.unwritten).filter(|(key, time_us)| erasures.blocks(key, *time_us)).count()
        as u64
}

/// Classifies the rows of one partition.
pub(super) struct RowClassifier<T: Transport> {
    group: Group<T>,
    /// Rows with an earlier event time have expired.
    expired_before_us: i64,
    /// The keys of unchanged rows, whose status is queried at the end.
    unchanged: Vec<Vec<u8>>,
    /// The keys and event times of as many rows that were not written, including expired ones.
    unwritten: Vec<(Vec<u8>, i64)>,
}

impl<T: Transport> RowClassifier<T> {
    /// Creates a classifier that evaluates expiry at `now_us`.
    pub fn new(group: Group<T>, now_us: i64) -> Self {
        let expired_before_us = group.definition().expired_before(now_us);
        Self { group, expired_before_us, unchanged: Vec::new(), unwritten: Vec::new() }
    }

    /// Classifies the rows of a batch. `unchanged` has the ascending indexes of the rows that this run did not write,
    /// because an earlier run had written them or the stored row is newer.
    pub fn classify(&mut self, batch: &RowBatch, unchanged: &[u32]) -> RowOutcomes {
        let is_upsert = |row: usize| batch.op(row) == RowOp::Upsert;
        let is_expired = |row: &usize| batch.event_time(*row) < self.expired_before_us && is_upsert(*row);
        let expired = (0..batch.rows()).filter(is_expired).count();
        let unwritten = unchanged.iter().map(|row| *row as usize).filter(|row| is_upsert(*row));
        let unwritten = unwritten.take(QUERIED_KEYS_MAX - self.unwritten.len());
        self.unwritten.extend(unwritten.map(|row| (batch.key(row).to_vec(), batch.event_time(row))));
        let unchanged: Vec<u32> = unchanged.iter().copied().filter(|row| !is_expired(&(*row as usize))).collect();
        let written = batch.rows() - unchanged.len() - expired;
        let queried =
            unchanged.iter().filter(|row| is_upsert(**row as usize)).take(QUERIED_KEYS_MAX - self.unchanged.len());
        self.unchanged.extend(queried.map(|row| batch.key(*row as usize).to_vec()));
        RowOutcomes {
            written: written as u64,
            unchanged: unchanged.len() as u64,
            expired: expired as u64,
            ..RowOutcomes::default()
        }
    }

    /// Counts the rows classified as unchanged that were actually blocked by a tombstone.
    pub async fn tombstoned(self) -> RowOutcomes {
        let mut outcomes = RowOutcomes::default();
        if self.unchanged.is_empty() {
            return outcomes;
        }
        // Nodes of an earlier release do not support this request.
        for status in self.group.key_statuses(&self.unchanged, QUERY_DEADLINE).await.unwrap_or_default() {
            if let KeyStatus::Deleted(deletion) = status {
                outcomes.deleted += 1;
                outcomes.deleted_until_us = outcomes.deleted_until_us.max(Some(deletion.until_us));
            }
        }
        outcomes
    }
}
