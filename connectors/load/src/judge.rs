//! What became of the rows of a batch.

use std::time::Duration;

use stoa_client::Group;
use stoa_env::Transport;
use stoa_protocol::RowBatch;
use stoa_protocol::batch::RowOp;
use stoa_protocol::fate::KeyFate;

use super::Fates;

/// Keys that a partition is asked about, for rows that changed nothing: enough to tell that a delete keeps rows out, and no load that is
/// repeated takes much longer for it. Rows beyond count as unchanged.
const ASKED_MAX: usize = 10_000;
/// How long such a question may take. It is for a message alone.
const ASK_DEADLINE: Duration = Duration::from_secs(2);

/// Says what became of rows of one partition.
pub(super) struct Judge<T: Transport> {
    group: Group<T>,
    /// Rows with an earlier event time have expired.
    expired_before_us: i64,
    /// Keys of rows that changed nothing, to be asked about.
    stood: Vec<Vec<u8>>,
}

impl<T: Transport> Judge<T> {
    /// One that judges by what the time is now.
    pub fn new(group: Group<T>, now_us: i64) -> Self {
        let expired_before_us = group.definition().expired_before(now_us);
        Self { group, expired_before_us, stood: Vec::new() }
    }

    /// The fates of a batch's rows. Those in the places `stood`, ascending, were not written by this run: an earlier run of the
    /// load had written them, or something newer stands.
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

    /// Of the rows that were called unchanged: those that a delete keeps out.
    pub async fn kept_out(self) -> Fates {
        let mut fates = Fates::default();
        if self.stood.is_empty() {
            return fates;
        }
        // Nodes of an earlier version cannot say.
        for fate in self.group.fates(&self.stood, ASK_DEADLINE).await.unwrap_or_default() {
            if let KeyFate::Deleted(deletion) = fate {
                fates.deleted += 1;
                fates.deleted_until_us = fates.deleted_until_us.max(Some(deletion.until_us));
            }
        }
        fates
    }
}
