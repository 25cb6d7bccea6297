//! Sends one request of a [`RowWriter`](super::RowWriter) until each of its rows is written or has failed.
//!
//! [`GroupWriter`] handles elections, splits and lost responses. This module isolates rejected rows, retries throttled
//! batches, and reopens a feature group that was replaced.
//!
//! Events for aggregates must not count twice when they are resent, so those without event IDs use a writer session.
//! They do not use origins (a stream and an offset) as Kafka sources do, for two reasons: every key would store an
//! offset per writer, and a restore expects the source to replay events that have origins.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use stoa_env::{BootTime, Transport};
use stoa_protocol::batch::Retarget;
use stoa_protocol::key_status::KeyStatus;
use stoa_protocol::{ErrorBody, ErrorCode, RowBatch, RowOp};

use super::{BufferOptions, FailedRows};
use crate::cluster::leader_call::as_query_error;
use crate::error::WriteError;
use crate::write::group_writer::rounds::as_outcome_unknown;
use crate::write::group_writer::{BatchResult, GroupWriter, WriterOptions};
use crate::write::kept_rows::KeptRows;
use crate::write::writer::{Group, OnLostAnswer};

/// How many times a batch may be sent again because its writer session, feature group or cluster was replaced.
const RESTARTS_MAX: u8 = 3;
/// The pause before a throttled batch is sent again.
const THROTTLE_PAUSE: Duration = Duration::from_millis(100);
/// Part of the error message for an event that cannot be deduplicated, because it is older than the event IDs that are
/// still stored for its key.
const UNCHECKED_EVENT: &str = "may be a duplicate";

/// The feature group to write to. `opened` is the one that the writer was opened with, and `current` is the one that
/// its name referred to at the last lookup. They differ once the feature group has been replaced.
pub(super) struct Target<T: Transport> {
    opened: Arc<Group<T>>,
    current: Mutex<Arc<Group<T>>>,
    deadline: Duration,
    limits_throttling: bool,
}

/// Sends the requests of one queue.
pub(super) struct Delivery<'a, T: Transport> {
    target: &'a Target<T>,
    writer: Option<(Arc<Group<T>>, GroupWriter<T>)>,
    /// Since when every request has been throttled.
    throttled_since: Option<BootTime>,
    /// The keys whose deletes in the last batch were older than what is stored.
    superseded: BTreeSet<Vec<u8>>,
}

struct Attempt {
    rows: RowBatch,
    restarts: u8,
    maybe_applied: bool,
}

impl<T: Transport> Target<T> {
    pub fn new(group: Group<T>, BufferOptions { deadline, limits_throttling, .. }: BufferOptions) -> Self {
        let opened = Arc::new(group);
        Self { current: Mutex::new(opened.clone()), opened, deadline, limits_throttling }
    }

    pub fn current(&self) -> Arc<Group<T>> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Looks up the feature group by name again, unless another request has already replaced `used`. Returns `None` if
    /// the lookup fails or finds an incompatible feature group.
    async fn follow(&self, used: &Arc<Group<T>>) -> Option<()> {
        if !Arc::ptr_eq(used, &self.current()) {
            return Some(());
        }
        let (old, name) = (self.opened.definition(), self.opened.definition().full_name());
        let open = async {
            let owner = used.client().for_project(&name).await;
            owner.as_ref().unwrap_or(used.client()).group(&name).await
        };
        let group = stoa_env::timeout(self.deadline, Box::pin(open)).await.ok()?.ok()?;
        let new = group.definition();
        let fits = old.entity.keys == new.entity.keys
            && old.has_aggregates() == new.has_aggregates()
            && old.event_time.is_some() == new.event_time.is_some();
        fits.then(|| *self.current.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(group))
    }

    fn convert(&self, rows: &RowBatch, to: &Arc<Group<T>>) -> Result<RowBatch, WriteError> {
        if Arc::ptr_eq(to, &self.opened) {
            return Ok(rows.clone());
        }
        let retarget = Retarget::new(rows, self.opened.definition(), to.definition());
        let why = match retarget.apply(rows) {
            Ok(rows) if retarget.is_complete() => return Ok(rows),
            Ok(_) => "a written feature is missing".to_owned(),
            Err(error) => error.to_string(),
        };
        let error = ErrorBody::new(ErrorCode::SchemaMismatch, format!("the feature group was replaced: {why}"));
        Err(WriteError::Group { group: to.definition().full_name(), error })
    }
}

impl<'a, T: Transport> Delivery<'a, T> {
    pub fn new(target: &'a Target<T>) -> Self {
        Self { target, writer: None, throttled_since: None, superseded: BTreeSet::new() }
    }

    /// Writes a batch, with retries, and returns the rows that failed.
    pub async fn send(&mut self, batch: &RowBatch) -> Vec<FailedRows> {
        let mut stack = vec![Attempt { rows: batch.clone(), restarts: 0, maybe_applied: false }];
        let (mut failed, mut stopped_by) = (Vec::new(), None);
        let mut throttled_since = self.throttled_since.take();
        self.superseded.clear();
        while let Some(Attempt { rows, restarts, maybe_applied }) = stack.pop() {
            let mut fail = |rows, error| {
                failed.push(FailedRows { rows, error: if maybe_applied { as_outcome_unknown(error) } else { error } });
            };
            if let Some(error) = stopped_by.clone() {
                fail(rows, error);
                continue;
            }
            let group = self.target.current();
            for FailedRows { rows, error } in self.write(&group, &rows).await {
                let is_unknown = error.may_have_happened();
                if is_unknown {
                    // Drop the writer. Its session would send the batch again, after the application has been told that
                    // the batch failed.
                    self.writer = None;
                }
                let again = |rows, restarts| Attempt { rows, restarts, maybe_applied: maybe_applied || is_unknown };
                let may_repeat = !is_unknown || rows.is_idempotent(self.target.opened.definition());
                if may_repeat && is_row_error(&error) && rows.rows() > 1 {
                    // Halving finds the rows that the leader rejects, and writes the others in order.
                    let all = Vec::from_iter(0..rows.rows() as u32);
                    let halves = all.rchunks(all.len().div_ceil(2)).filter_map(|half| rows.select(half));
                    stack.extend(halves.map(|half| again(half, restarts)));
                } else if may_repeat && is_throttled(&error) && self.may_wait(&mut throttled_since) {
                    stoa_env::sleep(THROTTLE_PAUSE).await;
                    stack.push(again(rows, restarts));
                } else if may_repeat && restarts < RESTARTS_MAX && self.restart(&group, &error).await {
                    stack.push(again(rows, restarts + 1));
                } else {
                    // The rows on the stack are not sent, so their outcome is known.
                    stopped_by = stopped_by.or_else(|| (!is_row_error(&error)).then(|| as_query_error(error.clone())));
                    fail(rows, error);
                }
            }
        }
        failed
    }

    /// Those of these deletes in the last batch whose rows have stayed, because they are dated in the future.
    ///
    /// The lookup follows the write, because the batch itself may have such a row. So it is compared with the current time.
    pub async fn kept_rows(&self, batch: &RowBatch, mut deletes: Vec<usize>, failed: &[FailedRows]) -> Vec<FailedRows> {
        if deletes.is_empty() {
            return Vec::new();
        }
        let unsent = failed.iter().flat_map(|part| (0..part.rows.rows()).map(|row| part.rows.key(row)));
        let unsent = BTreeSet::from_iter(unsent);
        deletes.retain(|row| !unsent.contains(batch.key(*row)));
        let (group, keys) = (self.target.current(), Vec::from_iter(deletes.iter().map(|row| batch.key(*row).to_vec())));
        let stored = group.stored_rows(&keys, self.target.deadline).await;
        let older = BTreeSet::from_iter((0..keys.len()).filter(|at| self.superseded.contains(&keys[*at])));
        let Some(kept) = stored.kept_rows(group.delete_time_us().await, &older) else { return Vec::new() };
        let upserts = (0..batch.rows()).filter(|row| batch.op(*row) == RowOp::Upsert);
        let last_upserts = BTreeMap::from_iter(upserts.map(|row| ((batch.key(row), batch.event_time(row)), row)));
        // A row that was added after the delete is meant to stay.
        let was_added_later = |at: usize| match stored.status(at) {
            Some(KeyStatus::Row(time_us)) => last_upserts.get(&(&keys[at][..], time_us)) > Some(&deletes[at]),
            _ => false,
        };
        let rows = Vec::from_iter(kept.rows.iter().filter(|at| !was_added_later(**at)).map(|at| deletes[*at] as u32));
        let why = KeptRows { rows: Vec::from_iter(0..rows.len()), ..kept }.to_string();
        let (group, error) = (group.definition().full_name(), ErrorBody::new(ErrorCode::Conflict, why));
        let rows = batch.select(&rows).filter(|rows| rows.rows() > 0);
        Vec::from_iter(rows.map(|rows| FailedRows { rows, error: WriteError::Group { group, error } }))
    }

    /// Whether throttled rows are sent again. `since` is when the throttling began, if it has.
    fn may_wait(&mut self, since: &mut Option<BootTime>) -> bool {
        let now = self.target.opened.client().inner.shared.now();
        let is_late = now.since(*since.get_or_insert(now)) > self.target.deadline && self.target.limits_throttling;
        self.throttled_since = since.filter(|_| !is_late);
        !is_late
    }

    /// Returns whether another attempt can succeed with a new session or a replacement of the feature group. Looks up
    /// the replacement if necessary.
    async fn restart(&self, group: &Arc<Group<T>>, error: &WriteError) -> bool {
        let is_gone = matches!(error.code(), Some(ErrorCode::NotFound | ErrorCode::WrongCluster));
        if is_gone || group.client().is_outdated() {
            return self.target.follow(group).await.is_some();
        }
        // The partition has evicted the session. The next attempt asks it for the last sequence number.
        error.code() == Some(ErrorCode::SessionGap)
    }

    /// Makes one attempt to write the rows, and returns the parts that failed. No two parts have a key in common.
    async fn write(&mut self, group: &Arc<Group<T>>, rows: &RowBatch) -> Vec<FailedRows> {
        let target = self.target;
        let results = async { self.writer_for(group).write_batch(&target.convert(rows, group)?).await };
        let failure =
            |part: BatchResult| Some(FailedRows { error: part.result.err()?, rows: rows.select(&part.rows)? });
        let results = results.await;
        match results {
            Ok(parts) => {
                for part in &parts {
                    let older = part.result.iter().flat_map(|answer| &answer.older);
                    let older = older.filter_map(|at| Some(*part.rows.get(*at as usize)? as usize));
                    let deletes = older.filter(|row| rows.op(*row) != RowOp::Upsert);
                    self.superseded.extend(deletes.map(|row| rows.key(row).to_vec()));
                }
                parts.into_iter().filter_map(failure).collect()
            }
            Err(error) => vec![FailedRows { rows: rows.clone(), error }],
        }
    }

    fn writer_for(&mut self, group: &Arc<Group<T>>) -> &GroupWriter<T> {
        self.writer.take_if(|(of, _)| !Arc::ptr_eq(of, group));
        let new = || {
            let random = || u128::from(group.client.inner.shared.entropy.next_u64());
            let needs_session = group.definition().has_aggregates() && !group.definition().has_event_id();
            let session = needs_session.then(|| random() << 64 | random());
            let options =
                WriterOptions { deadline: self.target.deadline, session, on_lost_answer: OnLostAnswer::Resend };
            (group.clone(), group.writer(&[], options).expect("no feature is named"))
        };
        &self.writer.get_or_insert_with(new).1
    }
}

/// Whether the error is caused by particular rows, so that other rows for the same partition could succeed.
pub(super) fn is_row_error(error: &WriteError) -> bool {
    match error.code() {
        Some(ErrorCode::Conflict) => error.to_string().contains(UNCHECKED_EVENT),
        code => matches!(code, Some(ErrorCode::BadKey | ErrorCode::BadValue | ErrorCode::EventInFuture)),
    }
}

fn is_throttled(error: &WriteError) -> bool {
    matches!(error, WriteError::Overloaded { .. }) || error.code() == Some(ErrorCode::QuotaExceeded)
}
