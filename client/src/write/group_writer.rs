//! Writes many rows: splits them by partition, encodes them as batches, and sends each batch to its partition's leader.
//!
//! The batches of one partition are sent one at a time, which keeps them in order and leaves no gap in a session's
//! sequence numbers. Different partitions are written concurrently ([`Pipeline`](crate::pipeline::Pipeline)).

pub(crate) mod rounds;
mod successor;
mod validation;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use stoa_env::{Transport, planted};
use stoa_protocol::checks::CheckResults;
use stoa_protocol::key::{key_prefix, partition_hash};
use stoa_protocol::limits::BATCH_BYTES_MAX;
use stoa_protocol::message::{SessionSequence, WriteAnswer};
use stoa_protocol::timeline::TimelineId;
use stoa_protocol::value::ValueError;
use stoa_protocol::{
    ClusterMap, ErrorCode, FeatureGroup, KeyType, KeyValue, PartitionId, RowBatch, RowBatchBuilder, Value,
};

pub use self::validation::Validation;
use crate::error::{RowsError, WriteError};
use crate::write::pipeline::BATCHES_IN_FLIGHT_MAX;
use crate::write::session_state::{SessionState, SessionStates};
use crate::write::writer::{Group, OnLostAnswer, WriteOptions, is_sealed};

/// Partitions that one call writes to at the same time.
pub const PARTITIONS_IN_FLIGHT_MAX: usize = BATCHES_IN_FLIGHT_MAX;

/// One row to write.
#[derive(Debug, Clone, PartialEq)]
pub struct WriteRow {
    /// The values of the entity's key columns, in their order.
    pub key: Vec<KeyValue>,
    /// Microseconds since 1970-01-01T00:00:00Z.
    pub event_time: i64,
    /// Breaks ties of event time; 0 if the source has none.
    pub sequence: u64,
    /// The values in the order of the writer's features; `None` deletes the row.
    pub values: Option<Vec<Value>>,
}

/// The outcome of one batch.
#[derive(Debug)]
pub struct BatchResult {
    /// The partition.
    pub partition: PartitionId,
    /// The indexes of its rows among those of the call. Empty for a resent batch of an earlier call.
    pub rows: Vec<u32>,
    /// The result.
    pub result: Result<WriteAnswer, WriteError>,
}

/// The settings of a [`GroupWriter`].
#[derive(Debug, Clone, Copy)]
pub struct WriterOptions {
    /// For each batch, as [`WriteOptions::deadline`].
    pub deadline: Duration,
    /// A writer session for exactly-once writes: an ID that no other writer uses. Its sequence numbers start at 1. A
    /// writer that resumes a session asks each partition for the last one.
    pub session: Option<u128>,
    /// As [`WriteOptions::on_lost_answer`].
    pub on_lost_answer: OnLostAnswer,
}

impl Default for WriterOptions {
    fn default() -> Self {
        let WriteOptions { deadline, on_lost_answer, .. } = WriteOptions::default();
        Self { deadline, session: None, on_lost_answer }
    }
}

/// Writes rows of one feature group. Calls may run concurrently. The batches of one partition are sent in order within
/// a call and, with a session, across calls too. Use only one writer at a time for a session.
///
/// Without a session, small concurrent calls through the same client share requests. Each still gets its own result.
pub struct GroupWriter<T: Transport> {
    group: Group<T>,
    pub(crate) features: Vec<u16>,
    types: Vec<KeyType>,
    has_event_id: bool,
    options: WriterOptions,
    sessions: Arc<SessionStates>,
    /// Whether it continues after the batches that partitions have of its session.
    resumes_session: bool,
    /// The writer of the feature group that has taken over the name.
    successor: Mutex<Option<Arc<Self>>>,
    /// The timeline in which it was created.
    timeline: TimelineId,
}

struct Job {
    partition: PartitionId,
    rows: Vec<u32>,
    batch: RowBatch,
    /// The outcome of an earlier call's batch that had to be resolved before this one.
    resolved: Option<Result<WriteAnswer, WriteError>>,
    /// Whether a partition that has since been split or merged may have applied these rows.
    maybe_applied: bool,
}

impl<T: Transport> Group<T> {
    /// A writer for the named features, in the order in which rows give their values. It keeps working after a schema
    /// change: values must have the types from when the group was opened, and values of features that were dropped
    /// since are ignored.
    ///
    /// # Errors
    /// [`WriteError::Rows`] if the group has no such feature, or one is named twice.
    pub fn writer(&self, features: &[&str], options: WriterOptions) -> Result<GroupWriter<T>, WriteError> {
        let definition = self.definition();
        let known = if features.is_empty() { Default::default() } else { definition.places() };
        let (mut places, mut given) = (Vec::with_capacity(features.len()), BTreeSet::new());
        for name in features {
            let place = *known.get(name).ok_or_else(|| RowsError::Unknown {
                column: (*name).to_owned(),
                of: definition.full_name(),
                wanted: definition.writable_features().map(|(_, feature)| feature.name.clone()).collect(),
            })?;
            if !given.insert(place) {
                return Err(RowsError::Twice { column: (*name).to_owned() }.into());
            }
            places.push(place);
        }
        Ok(GroupWriter {
            types: definition.entity.key_types(),
            has_event_id: definition.has_event_id(),
            group: self.clone(),
            features: places,
            options,
            sessions: Arc::new(SessionStates::new(self.client.bounds_registry())),
            resumes_session: true,
            successor: Mutex::default(),
            timeline: self.client.inner.shared.timelines.current(),
        })
    }
}

impl<T: Transport> GroupWriter<T> {
    /// Numbers the batches of its session from 1, whatever partitions have of it. If several such writers send the same
    /// batches, each batch is applied once, and a writer that falls behind fails with `SessionConflict`.
    #[must_use]
    pub fn without_resuming(self) -> Self {
        Self { resumes_session: false, ..self }
    }

    /// Writes rows. The results are per batch, in the order in which they became known; every row is in one of them. If
    /// a batch fails, the later ones of its partition are not sent.
    ///
    /// If a group from [`Client::group`](crate::Client::group) is gone, the rows go to the one that has its name now,
    /// provided that the keys and the written features have the same names and types.
    ///
    /// # Errors
    /// [`WriteError::Rows`] if a row does not fit; nothing was sent then.
    pub async fn write_rows(&self, rows: &[WriteRow]) -> Result<Vec<BatchResult>, WriteError> {
        if self.group.follows_name { self.write_by_name(rows).await } else { self.write_to_own_group(rows).await }
    }

    /// Evaluates the [checks](Group::checker) without writing. Without this call, each leader rejects only its own
    /// batch, and warnings are not returned. A rejection is also [reported](Group::report_checks).
    ///
    /// # Errors
    /// [`WriteError::Rows`] for the first row that a check rejects.
    pub async fn check_rows(&self, rows: &[WriteRow]) -> Result<CheckResults, WriteError> {
        let mut validation = self.validation();
        if !self.group.checker().is_empty() {
            validation.add(rows)?;
        }
        validation.finish().await
    }

    async fn write_to_own_group(&self, rows: &[WriteRow]) -> Result<Vec<BatchResult>, WriteError> {
        let map = self.group.client.map();
        let jobs = self.build_batches(rows, 0, &map)?;
        let results = self.write_jobs(jobs).await;
        Ok(results.into_iter().skip(usize::from(planted!(DropFirstOutcome))).collect())
    }

    /// Errors number the rows from `first_row`, and the jobs number them from 0.
    fn build_batches(&self, rows: &[WriteRow], first_row: usize, map: &ClusterMap) -> Result<Vec<Job>, WriteError> {
        let group = self.group.definition();
        let mut jobs = Vec::new();
        let mut open: BTreeMap<PartitionId, (Vec<u32>, RowBatchBuilder)> = BTreeMap::new();
        let order = self.order();
        let is_sorted = order.is_sorted();
        let (mut key, mut sorted) = (Vec::new(), Vec::new());
        for (at, row) in rows.iter().enumerate() {
            key.clear();
            self.group.encode_key(first_row + at, &row.key, &mut key)?;
            let partition = self.partition_of(map, &key)?;
            let new = || (Vec::new(), RowBatchBuilder::new(group, &self.features));
            let (places, builder) = open.entry(partition).or_insert_with(new);
            if builder.is_full(key.len() + row_bytes(row)) {
                let (places, builder) = (std::mem::take(places), std::mem::replace(builder, new().1));
                jobs.extend(finish(partition, places, builder));
            }
            match &row.values {
                None => builder.delete(&key, row.event_time, row.sequence),
                Some(values) => {
                    let values = if is_sorted && values.len() == order.len() {
                        values
                    } else {
                        self.sort_values(first_row + at, values, &order, &mut sorted)?;
                        &sorted
                    };
                    let added = builder.upsert(&key, row.event_time, row.sequence, values);
                    added.map_err(|error| invalid_value(group, first_row + at, error))?;
                    check_row_fits(group, first_row + at, builder)?;
                }
            }
            places.push(at as u32);
        }
        for (partition, (places, builder)) in open {
            jobs.extend(finish(partition, places, builder));
        }
        Ok(jobs)
    }

    /// The partition of a key. A malformed key can go to any partition, because every node rejects it.
    fn partition_of(&self, map: &ClusterMap, key: &[u8]) -> Result<PartitionId, WriteError> {
        let group = self.group.definition();
        let missing = |what: String| WriteError::NoPartition { what, map_version: map.version.0 };
        let set = map.set(group.set).ok_or_else(|| missing(format!("no partition set {}", group.set)))?;
        let hash = partition_hash(key_prefix(&self.types, key, usize::from(group.entity.partition_by)).unwrap_or(key));
        set.partition_of(hash).map(|of| of.id).ok_or_else(|| missing(format!("partition set {} is empty", set.name)))
    }

    /// For each feature of a batch, in ascending order: the index of its value in a row.
    pub(crate) fn order(&self) -> Vec<usize> {
        let mut order: Vec<usize> = (0..self.features.len()).collect();
        order.sort_by_key(|&at| self.features[at]);
        order
    }

    fn sort_values(&self, at: usize, values: &[Value], order: &[usize], out: &mut Vec<Value>) -> Result<(), RowsError> {
        if values.len() != order.len() {
            let name = |place: &u16| self.group.definition().features[usize::from(*place)].name.clone();
            let columns = self.features.iter().map(name).collect();
            return Err(RowsError::Count { row: at, given: values.len(), columns });
        }
        out.clear();
        out.extend(order.iter().map(|&place| values[place].clone()));
        Ok(())
    }

    async fn write(&self, job: Job) -> (Job, Result<WriteAnswer, WriteError>) {
        let (resolved, result) = match self.options.session {
            None => (None, self.write_plain(job.partition, &job.batch).await),
            Some(session) => match self.write_in_session(job.partition, session, &job.batch).await {
                // The batch was not applied. The next attempt asks the partition for the session's last sequence
                // number.
                (resolved, Err(error)) if self.was_rolled_back(resolved.as_ref(), &error) => {
                    let (earlier, result) = Box::pin(self.write_in_session(job.partition, session, &job.batch)).await;
                    (resolved.or(earlier), result)
                }
                outcome => outcome,
            },
        };
        (Job { resolved, ..job }, result)
    }

    /// Whether a batch was not applied because the partition lacks earlier ones, which a rollback can explain.
    fn was_rolled_back(&self, resolved: Option<&Result<WriteAnswer, WriteError>>, error: &WriteError) -> bool {
        let cause = resolved.and_then(|resolved| resolved.as_ref().err()).unwrap_or(error);
        has_code(cause, ErrorCode::SessionGap)
            && !error.may_have_happened()
            && self.timeline != self.group.client.inner.shared.timelines.current()
    }

    async fn write_plain(&self, partition: PartitionId, batch: &RowBatch) -> Result<WriteAnswer, WriteError> {
        let on_lost_answer = if self.may_resend(batch) { OnLostAnswer::Resend } else { OnLostAnswer::Report };
        let options = WriteOptions { deadline: self.options.deadline, step: None, on_lost_answer };
        self.group.client.write_coalesced(partition, batch, options).await
    }

    /// Whether the batch may be applied twice.
    fn may_resend(&self, batch: &RowBatch) -> bool {
        let WriterOptions { session, on_lost_answer, .. } = self.options;
        let is_wanted = on_lost_answer == OnLostAnswer::Resend;
        session.is_none() && (self.has_event_id || (is_wanted && batch.is_idempotent(self.group.definition())))
    }

    /// Writes a batch with the session's next sequence number. If an earlier batch still has an unknown outcome, that
    /// batch is resolved first, and its outcome is the first result. If that fails, this batch is not sent.
    async fn write_in_session(
        &self,
        partition: PartitionId,
        session: u128,
        batch: &RowBatch,
    ) -> (Option<Result<WriteAnswer, WriteError>>, Result<WriteAnswer, WriteError>) {
        let deadline = self.options.deadline;
        let locked = self.sessions.of(partition);
        let Ok(mut locked) = stoa_env::timeout(deadline, locked.lock()).await else {
            return (None, Err(WriteError::Busy { partition, waited: deadline }));
        };
        let state = match &mut *locked {
            Some(state) => state,
            unknown if !self.resumes_session => unknown.insert(SessionState::unused()),
            unknown => match self.group.client.session(partition, session, deadline).await {
                Ok(answer) => unknown.insert(SessionState::new(answer.last)),
                Err(error) => return (None, Err(error)),
            },
        };
        let resolved = match state.unresolved() {
            Some(unresolved) => {
                Some(self.send_in_session(partition, session, state, &unresolved, SentBefore::Yes).await)
            }
            None => None,
        };
        let result = match &resolved {
            // The earlier batch stays unresolved, and is sent before this one to the partitions that now own its keys.
            Some(Err(error)) if is_sealed(error) => return (None, Err(error.clone())),
            Some(Err(_)) => Err(WriteError::Skipped { partition }),
            _ => self.send_in_session(partition, session, state, batch, SentBefore::No).await,
        };
        let errors = [resolved.as_ref().and_then(|resolved| resolved.as_ref().err()), result.as_ref().err()];
        let lost = |error| has_code(error, ErrorCode::SessionGap) || has_code(error, ErrorCode::SessionConflict);
        if errors.into_iter().flatten().any(lost) {
            // The partition has evicted the session, or another writer uses it too, so the cached session state is
            // invalid.
            *locked = None;
        }
        (resolved, result)
    }

    async fn send_in_session(
        &self,
        partition: PartitionId,
        session: u128,
        state: &mut SessionState,
        batch: &RowBatch,
        sent_before: SentBefore,
    ) -> Result<WriteAnswer, WriteError> {
        let WriterOptions { deadline, on_lost_answer, .. } = self.options;
        // This runs at most twice: a number is contested only until it is used, and a conflict on an uncontested one is
        // not retried.
        loop {
            let step = Some(SessionSequence { session, sequence: state.next() });
            state.on_send(batch);
            let result =
                self.group.client.write(partition, batch, &WriteOptions { deadline, step, on_lost_answer }).await;
            match result {
                Ok(answer) => {
                    state.on_applied();
                    return Ok(answer);
                }
                Err(error) if error.may_have_happened() => return Err(error),
                // Another batch has used this number. This batch was not applied, and the next number is free.
                Err(error) if has_code(&error, ErrorCode::SessionConflict) && state.on_conflict() => {}
                Err(error) if sent_before == SentBefore::No => {
                    state.on_not_applied();
                    return Err(error);
                }
                Err(error) => return self.resolve_rejected(partition, session, state, error).await,
            }
        }
    }

    /// Handles an error for a batch that an earlier attempt may have applied. Only a quorum read can tell its outcome.
    async fn resolve_rejected(
        &self,
        partition: PartitionId,
        session: u128,
        state: &mut SessionState,
        refused: WriteError,
    ) -> Result<WriteAnswer, WriteError> {
        let WriteError::Rejected(last) = &refused else {
            // This attempt was not accepted, but a later one may be.
            return Err(refused);
        };
        if has_code(&refused, ErrorCode::SessionGap) {
            return Err(WriteError::OutcomeUnknown { waited: Duration::ZERO, last: last.clone() });
        }
        let Ok(answer) = self.group.client.session(partition, session, self.options.deadline).await else {
            return Err(WriteError::OutcomeUnknown { waited: self.options.deadline, last: last.clone() });
        };
        if answer.last < state.next() {
            state.on_given_up();
            return Err(refused);
        }
        if !state.on_used() {
            // The number was contested, so the applied batch may be another one. This batch counts as rejected, and the
            // next number is uncontested.
            return Err(refused);
        }
        let incarnation = self.group.client.map().set(self.group.definition().set).map_or(0, |set| set.incarnation);
        Ok(WriteAnswer { index: answer.index, incarnation, applied: 0, older: Vec::new(), repeated: true })
    }
}

/// Whether an earlier call has already sent the batch, with an unknown outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SentBefore {
    Yes,
    No,
}

fn has_code(error: &WriteError, code: ErrorCode) -> bool {
    error.code() == Some(code)
}

pub(crate) fn invalid_value(group: &FeatureGroup, row: usize, (feature, error): (u16, ValueError)) -> RowsError {
    let feature = group.features[usize::from(feature)].name.clone();
    match error {
        ValueError::Storage(why) => RowsError::Storage { row, feature, why },
        other => RowsError::Value { row, feature, why: other.to_string() },
    }
}

/// Fails if the row that was just added has made its batch too large. Such a row is always the only one.
pub(crate) fn check_row_fits(group: &FeatureGroup, row: usize, batch: &RowBatchBuilder) -> Result<(), RowsError> {
    if batch.bytes() <= BATCH_BYTES_MAX {
        return Ok(());
    }
    let last = batch.features().last().expect("a key alone fits a batch");
    let why = format!("the row has {} bytes, over the limit of {BATCH_BYTES_MAX}", batch.bytes());
    Err(RowsError::Value { row, feature: group.features[usize::from(last)].name.clone(), why })
}

fn finish(partition: PartitionId, rows: Vec<u32>, builder: RowBatchBuilder) -> Option<Job> {
    builder.finish().map(|batch| Job { partition, rows, batch, resolved: None, maybe_applied: false })
}

/// An upper bound on the bytes of a row's variable-width values.
fn row_bytes(row: &WriteRow) -> usize {
    row.values.iter().flatten().map(value_bytes).sum()
}

pub(crate) fn value_bytes(value: &Value) -> usize {
    match value {
        Value::String(text) => text.len() + 4,
        Value::Binary(bytes) => bytes.len() + 4,
        Value::Array(items) => items.iter().map(value_bytes).sum(),
        Value::FixedArray(items) => items.len() * 4,
        _ => 16,
    }
}
