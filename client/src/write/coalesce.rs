//! Combines the small batches of concurrent calls into one request per partition.
//!
//! A batch is sent at once if no other batch of its kind is in flight. Otherwise it joins a queue, and the first caller
//! to get the permit sends the whole queue. Batches in a writer session are never combined.

use std::time::Duration;

use stoa_env::{BootTime, Transport};
use stoa_protocol::limits::{BATCH_BYTES_MAX, BATCH_ROWS_MAX};
use stoa_protocol::message::WriteAnswer;
use stoa_protocol::timeline::TimelineId;
use stoa_protocol::{PartitionId, RowBatch, RowOp};
use tokio::sync::oneshot;

use crate::cluster::client::Client;
use crate::cluster::write_queues::{BatchKey, Queue, Waiting, locked};
use crate::error::{WriteError, local_error};
use crate::write::writer::{OnLostAnswer, WriteOptions};

/// Larger batches gain little from sharing a request.
const SMALL_ROWS_MAX: usize = 64;
const SMALL_BYTES_MAX: usize = 16 << 10;
/// The most batches in one request.
const COMBINED_MAX: usize = 64;
const _: () = assert!(COMBINED_MAX * SMALL_ROWS_MAX <= BATCH_ROWS_MAX);
const _: () = assert!(COMBINED_MAX * SMALL_BYTES_MAX <= BATCH_BYTES_MAX);
/// The longest wait behind a slow request, which also bounds how much the deadlines in one request differ.
const WAIT_MAX: Duration = Duration::from_millis(20);

type Outcome = Result<WriteAnswer, WriteError>;

impl<T: Transport> Client<T> {
    /// Like [`Client::write`] without a session, but a small batch may share its request with others.
    pub(crate) async fn write_coalesced(
        &self,
        partition: PartitionId,
        batch: &RowBatch,
        options: WriteOptions,
    ) -> Outcome {
        let shared = &*self.inner.shared;
        let timeline = shared.timelines.current();
        if batch.rows() > SMALL_ROWS_MAX || batch.bytes().len() > SMALL_BYTES_MAX || shared.is_outdated() {
            return self.write(partition, batch, &options).await;
        }
        let queue = shared.queues.of(BatchKey::of(timeline, partition, batch, &options));
        if let Ok(_permit) = queue.permit.try_acquire() {
            return self.write(partition, batch, &options).await;
        }
        let (since, (reply, mut replied)) = (shared.now(), oneshot::channel());
        locked(&queue.waiting).push_back(Waiting { batch: batch.clone(), since, reply });
        let wait = WAIT_MAX.min(options.deadline / 10);
        let outcome = tokio::select! {
            biased;
            outcome = &mut replied => outcome,
            permit = stoa_env::timeout(wait, queue.permit.clone().acquire_owned()) => {
                let mut permit = permit.ok();
                while let Some(batches) = queue.take() {
                    // Spawn a task, because cancelling this call must not cancel the other calls that share the
                    // request.
                    let (client, held) = (self.clone(), (queue.clone(), permit.take()));
                    stoa_env::spawn("combined write", async move {
                        client.write_combined(partition, batches, options).await;
                        drop(held);
                    });
                }
                drop(permit);
                replied.await
            }
        };
        match outcome {
            Ok(Some(outcome)) => outcome,
            Ok(None) => self.write(partition, batch, &self.remaining(options, since)).await,
            Err(_ended) => {
                let last = Box::new(local_error("the task that sent the batch ended early".to_owned()));
                Err(WriteError::OutcomeUnknown { waited: shared.now().since(since), last })
            }
        }
    }

    async fn write_combined(&self, partition: PartitionId, batches: Vec<Waiting>, options: WriteOptions) {
        let combined = match &batches[..] {
            [only] => only.batch.clone(),
            all => RowBatch::concat(all.iter().map(|waiting| &waiting.batch)).expect("no queue is taken empty"),
        };
        let outcome = self.write(partition, &combined, &self.remaining(options, batches[0].since)).await;
        // One caller's invalid row must not fail the others, and row numbers in the error must be the caller's.
        let is_separate = batches.len() > 1 && matches!(outcome, Err(WriteError::Rejected(_)));
        let mut first = 0;
        for Waiting { batch, reply, .. } in batches {
            let rows = batch.rows() as u32;
            let own = outcome.as_ref().map(|answer| part_of(answer, first, rows)).map_err(Clone::clone);
            drop(reply.send((!is_separate).then_some(own)));
            first += rows;
        }
    }

    fn remaining(&self, options: WriteOptions, since: BootTime) -> WriteOptions {
        let left = options.deadline.saturating_sub(self.inner.shared.now().since(since));
        WriteOptions { deadline: left.max(Duration::from_millis(1)).min(options.deadline), ..options }
    }
}

/// The result for `rows` rows that start at row `first` of a combined batch.
fn part_of(answer: &WriteAnswer, first: u32, rows: u32) -> WriteAnswer {
    let own = answer.older.iter().filter(|row| (first..first + rows).contains(row));
    let older: Vec<u32> = own.map(|row| row - first).collect();
    WriteAnswer { applied: rows.saturating_sub(older.len() as u32), older, ..*answer }
}

impl BatchKey {
    fn of(timeline: TimelineId, partition: PartitionId, batch: &RowBatch, options: &WriteOptions) -> Self {
        Self {
            timeline,
            partition,
            group: batch.group(),
            schema_version: batch.schema_version(),
            features: batch.columns().iter().map(|column| column.feature).collect(),
            only_deletes: (0..batch.rows()).all(|row| batch.op(row) == RowOp::Delete),
            deadline: options.deadline,
            resend: options.on_lost_answer == OnLostAnswer::Resend,
        }
    }
}

impl Queue {
    /// The batches for one request, without those of cancelled calls.
    fn take(&self) -> Option<Vec<Waiting>> {
        let mut waiting = locked(&self.waiting);
        let wanted = std::iter::from_fn(|| waiting.pop_front()).filter(|one| !one.reply.is_closed());
        Some(wanted.take(COMBINED_MAX).collect::<Vec<_>>()).filter(|batches| !batches.is_empty())
    }
}
