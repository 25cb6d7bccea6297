//! Classifies acknowledged rows as written, unchanged, deleted or expired.

use std::time::Duration;

use stoa_client::Group;
use stoa_env::Transport;
use stoa_protocol::RowBatch;
use stoa_protocol::batch::RowOp;
use stoa_protocol::fate::KeyFate;

use super::Fates;

/// The maximum number of unchanged keys per partition whose status is queried. That is enough to notice rows blocked by
/// tombstones, without slowing down a repeated load much. Further rows count as unchanged.
const ASKED_MAX: usize = 10_000;
/// The timeout for that query. It is short because the result only affects the report.
const ASK_DEADLINE: Duration = Duration::from_secs(2);

/// Classifies the rows of one partition.
pub(super) struct Judge<T: Transport> {
    group: Group<T>,
    /// Rows with an earlier event time have expired.
    expired_before_us: i64,
    /// The keys of unchanged rows, whose status is queried at the end.
    stood: Vec<Vec<u8>>,
}

impl<T: Transport> Judge<T> {
    /// Creates a classifier that evaluates expiry at `now_us`.
    pub fn new(group: Group<T>, now_us: i64) -> Self {
        let expired_before_us = group.definition().expired_before(now_us);
        Self { group, expired_before_us, stood: Vec::new() }
    }

    /// Classifies the rows of a batch. `unchanged` has the ascending indexes of the rows that this run did not write,
    /// because an earlier run had written them or the stored row is newer.
    pub fn fates(&mut self, batch: &RowBatch, stood: &[u32]) -> Fates {
        let is_upsert = |row: usize| batch.op(row) == RowOp::Upsert;
        let is_expired = |row: &usize| batch.event_time(*row) < self.expired_before_us && is_upsert(*row);
        let expired = (0..batch.rows()).filter(is_expired).count();
        let stood: Vec<u32> = stood.iter().copied().filter(|row| !is_expired(&(*row as usize))).collect();
        let written = batch.rows() - stood.len() - expired;
        let asked = stood.iter().filter(|row| is_upsert(**row as usize)).take(ASKED_MAX - self.stood.len());
        self.stood.extend(asked.map(|row| batch.key(*row as usize).to_vec()));
        Fates { written: written as u64, unchanged: stood.len() as u64, expired: expired as u64, ..Fates::default() }
    }

    /// Counts the rows classified as unchanged that were actually blocked by a tombstone.
    pub async fn kept_out(self) -> Fates {
        let mut fates = Fates::default();
        if self.stood.is_empty() {
            return fates;
        }
        // Nodes of an earlier release do not support this request.
        for fate in self.group.fates(&self.stood, ASK_DEADLINE).await.unwrap_or_default() {
            if let KeyFate::Deleted(deletion) = fate {
                fates.deleted += 1;
                fates.deleted_until_us = fates.deleted_until_us.max(Some(deletion.until_us));
            }
        }
        fates
    }
}
