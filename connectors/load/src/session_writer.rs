//! Writes the batches of a load in its writer session. A sequence number denotes the same rows in every run of the
//! load, so a partition that has reached it has those rows, whichever run sent them.
//!
//! A load keeps the partitions that it started with. If one is split or merged meanwhile, its batches are
//! **forwarded**: they are repartitioned one at a time, and written in a second session.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use stoa_client::{BatchResult, Client, Group, GroupWriter, WriteError, WriteOptions, WriterOptions};
use stoa_env::{Transport, planted};
use stoa_protocol::memory_quota::mentions_refusal;
use stoa_protocol::message::{SessionAnswer, SessionSequence, WriteAnswer};
use stoa_protocol::{ErrorCode, LogIndex, PartitionId, RowBatch};
use tokio::sync::OnceCell;

use super::ReadyBatch;
use super::repeat::counts_repeats;

/// The deadline for one batch over all attempts, which allows for the loss of a zone and a leader election.
pub(super) const BATCH_DEADLINE: Duration = Duration::from_secs(30);

/// A batch in the pipeline.
pub(super) struct PendingBatch {
    pub ready: ReadyBatch,
    /// Whether an earlier run had written it.
    pub was_written: bool,
    /// Whether it is sent without the session, and deduplicated by its event IDs.
    pub by_id: bool,
}

/// Writes the batches of one session.
pub(super) struct SessionWriter<'a, T: Transport> {
    client: &'a Client<T>,
    session: u128,
    forwarder: GroupWriter<T>,
    sessionless: GroupWriter<T>,
    partitions: Mutex<BTreeMap<PartitionId, Arc<PartitionProgress>>>,
}

/// The progress of one partition.
#[derive(Default)]
struct PartitionProgress {
    /// The last sequence number that the partition had applied before this run.
    resumed_at: OnceCell<u64>,
    /// Its final sequence number, once it has been retired. `None` if it was deleted before it could be asked.
    last_applied: OnceCell<Option<u64>>,
    /// The highest sequence number that is known to be written.
    written: AtomicU64,
    /// The highest sequence number whose outcome is unknown, and its error.
    in_doubt: Mutex<Option<(u64, WriteError)>>,
    /// The error of a batch that was only partly forwarded. It is not retried, so that no part is sent twice.
    failure: OnceLock<WriteError>,
}

impl<'a, T: Transport> SessionWriter<'a, T> {
    pub fn new(group: &'a Group<T>, session: u128) -> Self {
        let options = WriterOptions { deadline: BATCH_DEADLINE, session: Some(!session), ..WriterOptions::default() };
        let [forwarder, sessionless] = [options, WriterOptions { session: None, ..options }]
            .map(|options| group.writer(&[], options).expect("no feature is named, so none is wrong"));
        // Another run of the load may be forwarding the same batches.
        let forwarder = if counts_repeats(group.definition()) { forwarder.without_resuming() } else { forwarder };
        Self { client: group.client(), session, forwarder, sessionless, partitions: Mutex::default() }
    }

    /// Writes a batch, unless an earlier run has.
    pub async fn write(
        &self,
        PendingBatch { ready, by_id, .. }: PendingBatch,
    ) -> (PendingBatch, Result<WriteAnswer, WriteError>) {
        let progress =
            self.partitions.lock().unwrap_or_else(PoisonError::into_inner).entry(ready.partition).or_default().clone();
        let found = async || self.last_applied(ready.partition).await.map(Option::unwrap_or_default);
        let (was_written, outcome) = match progress.resumed_at.get_or_try_init(found).await {
            Ok(&found) if ready.sequence <= found + u64::from(found > 0 && planted!(SkipBatchOnResume)) => {
                (true, Ok(applied(Vec::new())))
            }
            Ok(_) if by_id => (false, write_repartitioned(&self.sessionless, &ready.batch).await),
            Ok(_) => (false, self.send_or_forward(&progress, &ready).await),
            Err(error) => (false, Err(error)),
        };
        if outcome.is_ok() {
            progress.written.fetch_max(ready.sequence, Ordering::Relaxed);
        }
        (PendingBatch { ready, was_written, by_id }, outcome)
    }

    /// The last sequence number that a partition has applied, or `None` if the partition was deleted.
    async fn last_applied(&self, partition: PartitionId) -> Result<Option<u64>, WriteError> {
        match self.client.session(partition, self.session, BATCH_DEADLINE).await {
            Ok(SessionAnswer { last, .. }) => Ok(Some(last)),
            Err(_) if self.client.map().partition(partition).is_none() => Ok(None),
            Err(error) => Err(error),
        }
    }

    async fn send_or_forward(
        &self,
        progress: &PartitionProgress,
        ready: &ReadyBatch,
    ) -> Result<WriteAnswer, WriteError> {
        let ReadyBatch { partition, sequence, .. } = *ready;
        if !self.client.is_retired(partition) {
            let sent = self.send(ready).await;
            if let Some(error) = sent.as_ref().err().filter(|error| error.may_have_happened()) {
                let mut in_doubt = progress.in_doubt.lock().unwrap_or_else(PoisonError::into_inner);
                *in_doubt =
                    in_doubt.take().filter(|(last, _)| *last > sequence).or_else(|| Some((sequence, error.clone())));
            }
            if sent.is_ok() || !self.client.is_retired(partition) {
                return sent;
            }
        }
        let in_doubt = progress
            .in_doubt
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
            .filter(|(last, _)| *last >= sequence);
        match (progress.last_applied.get_or_try_init(|| self.last_applied(partition)).await.copied(), in_doubt) {
            (Ok(Some(last_applied)), _) if sequence <= last_applied => Ok(applied(Vec::new())),
            (Ok(None) | Err(_), Some((_, error))) | (Err(error), None) => Err(error),
            // This batch was pipelined ahead of its predecessors. The pipeline retries it in order.
            _ if progress.written.load(Ordering::Relaxed) + 1 < sequence => Err(WriteError::Skipped { partition }),
            _ => match progress.failure.get() {
                Some(error) => Err(error.clone()),
                None => self.forward(ready).await.inspect_err(|error| _ = progress.failure.set(error.clone())),
            },
        }
    }

    async fn forward(&self, ready: &ReadyBatch) -> Result<WriteAnswer, WriteError> {
        write_repartitioned(&self.forwarder, &ready.batch).await
    }

    async fn send(
        &self,
        &ReadyBatch { partition, sequence, ref batch, .. }: &ReadyBatch,
    ) -> Result<WriteAnswer, WriteError> {
        let step = Some(SessionSequence { session: self.session, sequence });
        let options = WriteOptions { deadline: BATCH_DEADLINE, step, ..WriteOptions::default() };
        let error = loop {
            match self.client.write(partition, batch, &options).await {
                // Keep retrying, so that the load runs as fast as the project's quota allows.
                Err(error @ WriteError::NotTaken { .. }) if error.code() == Some(ErrorCode::QuotaExceeded) => {}
                Err(error) => break error,
                answer => return answer,
            }
        };
        // The response was lost, and a later batch has been applied since. A partition remembers only its last batch's
        // response.
        if error.code() == Some(ErrorCode::SessionConflict)
            && self.last_applied(partition).await.is_ok_and(|last_applied| last_applied > Some(sequence))
        {
            return Ok(applied(Vec::new()));
        }
        // A slow first attempt may have filled the quota, which then refuses the retry.
        if mentions_refusal(&error.to_string())
            && self.last_applied(partition).await.is_ok_and(|last_applied| last_applied >= Some(sequence))
        {
            return Ok(applied(Vec::new()));
        }
        Err(error)
    }
}

/// Writes a batch to the partitions that have its keys now, and combines their row counts.
pub(super) async fn write_repartitioned<T: Transport>(
    writer: &GroupWriter<T>,
    batch: &RowBatch,
) -> Result<WriteAnswer, WriteError> {
    let (mut older, mut unchecked) = (Vec::new(), 0);
    // Results without rows belong to other batches, whose failure was already reported.
    for BatchResult { rows, result, .. } in
        writer.write_batch(batch).await?.into_iter().filter(|of| !of.rows.is_empty())
    {
        let answer = result?;
        unchecked += answer.unchecked(rows.len());
        older.extend(answer.older.iter().filter_map(|at| rows.get(*at as usize)));
    }
    older.sort_unstable();
    let count = batch.rows().saturating_sub(older.len() + unchecked) as u32;
    Ok(WriteAnswer { applied: count, repeated: false, ..applied(older) })
}

/// A substitute response for an applied batch. A load uses only its list of older rows.
fn applied(older: Vec<u32>) -> WriteAnswer {
    WriteAnswer { index: LogIndex(0), incarnation: 0, applied: 0, older, repeated: true }
}
