//! The buffered writer for applications.
//!
//! It uses the queues of a [`BufferedWriter`](crate::BufferedWriter), whose caller can replay its input. An application
//! cannot, so this writer also bounds its memory, gives up on rows that cannot be written, and hands those back.
//!
//! A row joins an open batch (`open.rs`), which is queued by size or age (`buffer.rs`) and then sent (`delivery.rs`).

mod buffer;
mod delivery;
mod open;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use stoa_env::Transport;
use stoa_protocol::aggregate::STATE_FEATURE;
use stoa_protocol::limits::DEADLINE_US_MAX;
use stoa_protocol::{KeyValue, RowBatch, Value};
use tokio::sync::Notify;

use self::buffer::Buffer;
use self::delivery::{Delivery, Target};
use self::open::Row;
use crate::error::{RowsError, WriteError};
use crate::write::checks::invalid_row;
use crate::write::group_writer::{WriteRow, WriterOptions};
use crate::write::writer::Group;

/// The settings of a [`RowWriter`].
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct BufferOptions {
    /// How long a row waits for others of its partition: 5 ms by default, up to 60 s.
    pub linger: Duration,
    /// Writes wait while the unacknowledged rows have this size. The default is 32 MiB.
    pub bytes_max: usize,
    /// How long a request is retried: 30 s by default, up to 60 s. Waiting in the buffer or for a rate quota does not
    /// count.
    pub deadline: Duration,
    /// Whether rows also fail once their partition has been throttled for as long as the deadline.
    pub(crate) limits_throttling: bool,
}

impl Default for BufferOptions {
    fn default() -> Self {
        Self {
            linger: Duration::from_millis(5),
            bytes_max: 32 << 20,
            deadline: Duration::from_secs(30),
            limits_throttling: false,
        }
    }
}

/// Why a call of a [`RowWriter`] failed. The call has added no rows.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum BufferError {
    /// The rows of this call are invalid.
    #[error(transparent)]
    Rows(#[from] RowsError),
    /// Earlier rows have failed. Every call returns this until [`RowWriter::take_failed`] is called.
    #[error("{rows} buffered rows failed; take_failed() returns them. First error: {error}")]
    #[non_exhaustive]
    Failed {
        /// Their number.
        rows: usize,
        /// The first error.
        error: Box<WriteError>,
    },
    /// The writer is closed, or its runtime has shut down.
    #[error("the writer is closed")]
    Closed,
}

/// Rows that a [`RowWriter`] has given up on.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct FailedRows {
    /// The rows. Pass them to [`RowWriter::write_batches`] again, unless they may have been written and are events for
    /// aggregates without an event ID.
    pub rows: RowBatch,
    /// Why the rows failed. They were not written, unless [`WriteError::may_have_happened`].
    pub error: WriteError,
}

/// Collects single rows and deletes, and writes them in the background. Tasks and threads can share it.
///
/// A row is durable only once [`flush`](Self::flush) or [`close`](Self::close) has succeeded. Each key ends up as if
/// its rows had been written one by one, and aggregates count each event once. A cancelled call has added all of its
/// rows or none. A dropped writer still sends its rows while the runtime lasts, and logs an error for those that it
/// loses.
pub struct RowWriter<T: Transport> {
    shared: Arc<Shared<T>>,
    /// The positions of its features, ascending.
    features: Vec<u16>,
    /// For each feature, its index in a row's values. `None` if the values are already in that order.
    order: Option<Vec<usize>>,
}

struct Shared<T: Transport> {
    /// The definition that rows are encoded with.
    group: Group<T>,
    buffer: Mutex<Buffer>,
    has_work: Notify,
    progressed: Notify,
}

impl<T: Transport> Group<T> {
    /// A buffered writer for rows with these features. It runs as a task of the current Tokio runtime.
    ///
    /// # Errors
    /// As for [`Group::writer`], or [`WriteError::Deadline`] if the deadline or the linger time is out of range.
    pub fn row_writer(&self, features: &[&str], options: BufferOptions) -> Result<RowWriter<T>, WriteError> {
        let longest = options.deadline.max(options.linger);
        if options.deadline.is_zero() || longest > Duration::from_micros(DEADLINE_US_MAX) {
            return Err(WriteError::Deadline {
                given: if options.deadline.is_zero() { options.deadline } else { longest },
            });
        }
        let named = self.writer(features, WriterOptions::default())?;
        let order = named.order();
        let features = order.iter().map(|at| named.features[*at]).collect();
        let buffer = Mutex::new(Buffer::new(self.definition(), self.partition_ranges()?, options));
        let shared =
            Arc::new(Shared { group: self.clone(), buffer, has_work: Notify::new(), progressed: Notify::new() });
        stoa_env::spawn("row writer", Sender(shared.clone()).run(options));
        Ok(RowWriter { shared, features, order: Some(order).filter(|order| !order.is_sorted()) })
    }
}

impl<T: Transport> RowWriter<T> {
    /// Adds a row or a delete, after waiting for room in the buffer. Values that are newer than a delete are kept.
    ///
    /// # Errors
    /// [`BufferError`]. The [checks](Group::checker) are those from when the feature group was opened.
    pub async fn write(&self, row: &WriteRow) -> Result<(), BufferError> {
        let unsorted = self.order.as_ref().zip(row.values.as_ref()).filter(|(order, of)| order.len() == of.len());
        let sorted = unsorted.map(|(order, values)| Vec::from_iter(order.iter().map(|at| values[*at].clone())));
        // A loop of writes must let the sender run.
        tokio::task::coop::consume_budget().await;
        while !self.add(&self.features, row, sorted.as_deref().or(row.values.as_deref()))? {
            self.shared.wait(|buffer| (buffer.has_room() != Ok(false)).then_some(())).await;
        }
        Ok(())
    }

    /// Adds deletes as of [now](Group::delete_time_us), after waiting for room in the buffer. A delete fails later with
    /// `Conflict` if its row stays because it is dated in the future, and the message has the time that deletes it.
    ///
    /// # Errors
    /// As for [`write`](Self::write).
    pub async fn delete(&self, keys: &[Vec<KeyValue>]) -> Result<(), BufferError> {
        let Shared { group, has_work, .. } = &*self.shared;
        self.check_deletable()?;
        let time_us = group.delete_time_us().await;
        let batches = group.delete_batches(keys, time_us)?;
        let add = |buffer: &mut Buffer| {
            buffer.has_room().map(|has| has.then(|| buffer.submit_as_of_now(&batches, time_us))).transpose()
        };
        self.shared.wait(add).await?;
        has_work.notify_one();
        Ok(())
    }

    /// Adds a row with any features, given by their positions in the feature group. Returns false if the buffer is
    /// full.
    ///
    /// # Errors
    /// As for [`write`](Self::write).
    ///
    /// # Panics
    /// If the positions do not ascend or do not exist.
    pub fn try_write(&self, features: &[u16], row: &WriteRow) -> Result<bool, BufferError> {
        assert!(features.is_sorted_by(|a, b| a < b), "the positions of the features must ascend");
        self.add(features, row, row.values.as_deref())
    }

    /// Waits for room, then adds all of these batches, even if they exceed the buffer's limit. They may have any keys.
    ///
    /// # Errors
    /// As for [`write`](Self::write).
    ///
    /// # Panics
    /// If a batch is of another feature group.
    pub async fn write_batches(&self, batches: &[RowBatch]) -> Result<(), BufferError> {
        let Shared { group, has_work, .. } = &*self.shared;
        assert!(batches.iter().all(|batch| batch.group() == group.definition().id), "a batch of another feature group");
        if let Some((error, results)) = group.first_rejection(batches) {
            self.shared.buffer().failed_checks.extend(results.all);
            has_work.notify_one();
            return Err(error.into());
        }
        let add = |buffer: &mut Buffer| buffer.has_room().map(|has| has.then(|| buffer.submit(batches))).transpose();
        self.shared.wait(add).await?;
        has_work.notify_one();
        Ok(())
    }

    /// Sends the rows so far, and waits until each is durable or has failed. It does not wait for later rows.
    ///
    /// # Errors
    /// [`BufferError::Failed`], also if another caller takes the failed rows in the meantime.
    pub async fn flush(&self) -> Result<(), BufferError> {
        let flush = self.shared.buffer().begin_flush();
        self.shared.has_work.notify_one();
        self.shared.wait(|buffer| buffer.outcome(&flush)).await
    }

    /// Rejects further rows, and flushes.
    ///
    /// # Errors
    /// As for [`flush`](Self::flush).
    pub async fn close(&self) -> Result<(), BufferError> {
        self.shared.close();
        self.flush().await
    }

    /// Removes the rows that have failed. The writer then accepts rows again.
    pub fn take_failed(&self) -> Vec<FailedRows> {
        self.shared.buffer().take_failed()
    }

    /// The size of the rows that are neither written nor failed.
    pub fn buffered_bytes(&self) -> usize {
        self.shared.buffer().bytes()
    }

    /// Waits until no rows are buffered, without sending any early.
    pub async fn wait_until_empty(&self) {
        self.shared.wait(|buffer| (buffer.bytes() == 0 || buffer.has_stopped).then_some(())).await;
    }

    fn add(&self, features: &[u16], row: &WriteRow, values: Option<&[Value]>) -> Result<bool, BufferError> {
        let (group, mut key) = (&self.shared.group, Vec::new());
        group.encode_key(0, &row.key, &mut key)?;
        match values {
            Some(values) => self.check(features, values)?,
            None => self.check_deletable()?,
        }
        let row = Row { key: &key, event_time: row.event_time, sequence: row.sequence, features, values };
        let mut buffer = self.shared.buffer();
        if !buffer.has_room()? {
            return Ok(false);
        }
        if buffer.add(group.definition(), &row, || group.client.inner.shared.now())? {
            self.shared.has_work.notify_one();
        }
        Ok(true)
    }

    fn check_deletable(&self) -> Result<(), RowsError> {
        if self.shared.group.definition().has_aggregates() {
            let why = "aggregated events cannot be deleted; use `stoa forget` to erase a key".into();
            return Err(RowsError::Value { row: 0, feature: STATE_FEATURE.into(), why });
        }
        Ok(())
    }

    fn check(&self, features: &[u16], values: &[Value]) -> Result<(), RowsError> {
        let (all, checker) = (&self.shared.group.definition().features, self.shared.group.checker());
        let features_of = features.iter().map(|at| &all[usize::from(*at)]);
        if values.len() != features.len() {
            let columns = features_of.map(|feature| feature.name.clone()).collect();
            return Err(RowsError::Count { row: 0, given: values.len(), columns });
        }
        // Checks need values of the right types. Others are rejected when the row is encoded.
        let mut encoded = Vec::new();
        if checker.is_empty() || features_of.zip(values).any(|(of, value)| value.encode(of.ty, &mut encoded).is_err()) {
            return Ok(());
        }
        let mut results = checker.no_results();
        let Some(why) = checker.check_row((features, values), &mut Vec::new(), &mut results) else { return Ok(()) };
        self.shared.buffer().failed_checks.extend(results.all);
        self.shared.has_work.notify_one();
        Err(invalid_row(0, why))
    }
}

impl<T: Transport> Drop for RowWriter<T> {
    fn drop(&mut self) {
        self.shared.close();
    }
}

impl<T: Transport> Shared<T> {
    fn buffer(&self) -> MutexGuard<'_, Buffer> {
        self.buffer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn wait<V>(&self, mut poll: impl FnMut(&mut Buffer) -> Option<V>) -> V {
        loop {
            let progressed = self.progressed.notified();
            if let Some(value) = poll(&mut self.buffer()) {
                return value;
            }
            progressed.await;
        }
    }

    fn close(&self) {
        self.buffer().is_closed = true;
        self.has_work.notify_one();
    }
}

impl<T: Transport> Drop for Shared<T> {
    fn drop(&mut self) {
        let (buffer, group) = (self.buffer(), self.group.definition().full_name());
        if let Some(error) = buffer.failure() {
            tracing::error!(group, %error, "a buffered writer was dropped with failed rows");
        }
        if buffer.bytes() > 0 {
            tracing::error!(group, bytes = buffer.bytes(), "the runtime shut down before buffered rows were written");
        }
    }
}

/// The background task. However it ends, callers stop waiting for it.
struct Sender<T: Transport>(Arc<Shared<T>>);

impl<T: Transport> Sender<T> {
    async fn run(self, options: BufferOptions) {
        let (shared, target) = (&*self.0, Target::new(self.0.group.clone(), options));
        let (mut in_flight, mut reports) = (FuturesUnordered::new(), FuturesUnordered::new());
        let mut idle = BTreeMap::<_, Delivery<'_, T>>::new();
        loop {
            let (now, ranges) = (shared.group.client.inner.shared.now(), target.current().partition_ranges());
            let wake_at = {
                let mut buffer = shared.buffer();
                // Without a partition set, the requests fail and report that.
                if ranges.is_ok_and(|ranges| buffer.route(ranges, now)) {
                    idle.clear();
                }
                for request in buffer.start(now) {
                    let mut delivery = idle.remove(&request.partition()).unwrap_or_else(|| Delivery::new(&target));
                    let deletes = buffer.deletes_as_of_now(&request.batch);
                    in_flight.push(async move {
                        let failed = delivery.send(&request.batch).await;
                        let kept = delivery.kept_rows(&request.batch, deletes, &failed).await;
                        (failed, kept, request, delivery)
                    });
                }
                if reports.is_empty() && !buffer.failed_checks.all.is_empty() {
                    let results = std::mem::take(&mut buffer.failed_checks);
                    reports.push(async move { shared.group.report_checks(&results).await });
                }
                if buffer.is_closed && buffer.bytes() == 0 && reports.is_empty() {
                    return;
                }
                buffer.wake_at()
            };
            shared.progressed.notify_waiters();
            tokio::select! {
                biased;
                Some((failed, kept, request, delivery)) = in_flight.next() => {
                    shared.buffer().finish(&request, failed, kept);
                    idle.insert(request.partition(), delivery);
                }
                Some(()) = reports.next() => {}
                () = shared.has_work.notified() => {}
                () = stoa_env::sleep(wake_at.unwrap_or(now).since(now)), if wake_at.is_some() => {}
            }
        }
    }
}

impl<T: Transport> Drop for Sender<T> {
    fn drop(&mut self) {
        self.0.buffer().has_stopped = true;
        self.0.progressed.notify_waiters();
    }
}
