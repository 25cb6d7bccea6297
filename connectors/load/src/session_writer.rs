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
use stoa_protocol::message::{SessionAnswer, SessionStep, WriteAnswer};
use stoa_protocol::{ErrorCode, LogIndex, PartitionId, RowBatch};
use tokio::sync::OnceCell;

use super::ReadyBatch;

/// The deadline for one batch over all attempts, which allows for the loss of a zone and a leader election.
pub(super) const BATCH_DEADLINE: Duration = Duration::from_secs(30);

/// A batch in the pipeline.
pub(super) struct Step {
    pub ready: ReadyBatch,
    /// Whether an earlier run had written it.
    pub before: bool,
    /// Whether it is sent without the session, and deduplicated by its event IDs.
    pub by_id: bool,
}

/// Writes the batches of one session.
pub(super) struct Steps<'a, T: Transport> {
    client: &'a Client<T>,
    session: u128,
    forwarder: GroupWriter<T>,
    sessionless: GroupWriter<T>,
    lanes: Mutex<BTreeMap<PartitionId, Arc<Lane>>>,
}

/// The progress of one partition.
#[derive(Default)]
struct Lane {
    /// The last sequence number that the partition had applied before this run.
    found: OnceCell<u64>,
    /// Its final sequence number, once it has been retired. `None` if it was deleted before it could be asked.
    reached: OnceCell<Option<u64>>,
    /// The highest sequence number that is known to be written.
    written: AtomicU64,
    /// The highest sequence number whose outcome is unknown, and its error.
    open: Mutex<Option<(u64, WriteError)>>,
    /// The error of a batch that was only partly forwarded. It is not retried, so that no part is sent twice.
    failure: OnceLock<WriteError>,
}

impl<'a, T: Transport> Steps<'a, T> {
    pub fn new(group: &'a Group<T>, session: u128) -> Self {
        let options = WriterOptions { deadline: BATCH_DEADLINE, session: Some(!session), ..WriterOptions::default() };
        let [forwarder, sessionless] = [options, WriterOptions { session: None, ..options }]
            .map(|options| group.writer(&[], options).expect("no feature is named, so none is wrong"));
        Self { client: group.client(), session, forwarder, sessionless, lanes: Mutex::default() }
    }

    /// Writes a batch, unless an earlier run has.
    pub async fn write(&self, Step { ready, by_id, .. }: Step) -> (Step, Result<WriteAnswer, WriteError>) {
        let lane =
            self.lanes.lock().unwrap_or_else(PoisonError::into_inner).entry(ready.partition).or_default().clone();
        let found = async || self.reached(ready.partition).await.map(Option::unwrap_or_default);
        let (before, outcome) = match lane.found.get_or_try_init(found).await {
            Ok(&found) if ready.sequence <= found + u64::from(found > 0 && planted!(SkipBatchOnResume)) => {
                (true, Ok(applied(Vec::new())))
            }
            Ok(_) if by_id => (false, write_whole(&self.sessionless, &ready.batch).await),
            Ok(_) => (false, self.send_or_forward(&lane, &ready).await),
            Err(error) => (false, Err(error)),
        };
        if outcome.is_ok() {
            lane.written.fetch_max(ready.sequence, Ordering::Relaxed);
        }
        (Step { ready, before, by_id }, outcome)
    }

    /// The last sequence number that a partition has applied, or `None` if the partition was deleted.
    async fn reached(&self, partition: PartitionId) -> Result<Option<u64>, WriteError> {
        match self.client.session(partition, self.session, BATCH_DEADLINE).await {
            Ok(SessionAnswer { last, .. }) => Ok(Some(last)),
            Err(_) if self.client.map().partition(partition).is_none() => Ok(None),
            Err(error) => Err(error),
        }
    }

    async fn send_or_forward(&self, lane: &Lane, ready: &ReadyBatch) -> Result<WriteAnswer, WriteError> {
        let ReadyBatch { partition, sequence, .. } = *ready;
        if !self.client.has_left(partition) {
            let sent = self.send(ready).await;
            if let Some(error) = sent.as_ref().err().filter(|error| error.may_have_happened()) {
                let mut open = lane.open.lock().unwrap_or_else(PoisonError::into_inner);
                *open = open.take().filter(|(last, _)| *last > sequence).or_else(|| Some((sequence, error.clone())));
            }
            if sent.is_ok() || !self.client.has_left(partition) {
                return sent;
            }
        }
        let open =
            lane.open.lock().unwrap_or_else(PoisonError::into_inner).clone().filter(|(last, _)| *last >= sequence);
        match (lane.reached.get_or_try_init(|| self.reached(partition)).await.copied(), open) {
            (Ok(Some(reached)), _) if sequence <= reached => Ok(applied(Vec::new())),
            (Ok(None) | Err(_), Some((_, error))) | (Err(error), None) => Err(error),
            // This batch was pipelined ahead of its predecessors. The pipeline retries it in order.
            _ if lane.written.load(Ordering::Relaxed) + 1 < sequence => Err(WriteError::Skipped { partition }),
            _ => match lane.failure.get() {
                Some(error) => Err(error.clone()),
                None => self.forward(ready).await.inspect_err(|error| _ = lane.failure.set(error.clone())),
            },
        }
    }

    async fn forward(&self, ready: &ReadyBatch) -> Result<WriteAnswer, WriteError> {
        write_whole(&self.forwarder, &ready.batch).await
    }

    async fn send(
        &self,
        &ReadyBatch { partition, sequence, ref batch, .. }: &ReadyBatch,
    ) -> Result<WriteAnswer, WriteError> {
        let step = Some(SessionStep { session: self.session, sequence });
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
            && self.reached(partition).await.is_ok_and(|reached| reached > Some(sequence))
        {
            return Ok(applied(Vec::new()));
        }
        // A slow first attempt may have filled the quota, which then refuses the retry.
        if mentions_refusal(&error.to_string())
            && self.reached(partition).await.is_ok_and(|reached| reached >= Some(sequence))
        {
            return Ok(applied(Vec::new()));
        }
        Err(error)
    }
}

/// Writes a batch to the partitions that have its keys now, and combines their row counts.
pub(super) async fn write_whole<T: Transport>(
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
