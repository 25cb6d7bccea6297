//! Sends the batches of one call until each has an outcome. If a partition is split or merged before it accepts a
//! batch, the batch is divided by the newer map, and its parts are sent in the next round. So is a batch with an
//! unknown outcome, if it may be resent.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use stoa_env::Transport;
use stoa_protocol::{ErrorClass, PartitionId, RowBatch};

use super::{BatchResult, GroupWriter, Job, SentBefore};
use crate::error::{WriteError, local_error};
use crate::write::pipeline::{Order, Pipeline};
use crate::write::writer::is_sealed;

/// The most rounds of one call. A partition is rarely replaced while a batch is in flight, and its successor almost
/// never is too.
const ROUNDS_MAX: usize = 3;

impl<T: Transport> GroupWriter<T> {
    /// Writes the rows of a batch that was built for partitions which may have been split or merged since. In other
    /// respects it is like [`write_rows`](Self::write_rows). The batch may have any features of the group.
    ///
    /// # Errors
    /// [`WriteError::NoPartition`] if the map has none for the group; nothing was sent then.
    pub async fn write_batch(&self, batch: &RowBatch) -> Result<Vec<BatchResult>, WriteError> {
        let rows: Vec<u32> = (0..batch.rows() as u32).collect();
        Ok(self.write_jobs(self.divide(batch, &rows)?).await)
    }

    /// As [`write_batch`](Self::write_batch) for several batches, in order. The results do not list their rows.
    ///
    /// # Errors
    /// As for [`write_batch`](Self::write_batch).
    pub async fn write_batches(&self, batches: &[RowBatch]) -> Result<Vec<BatchResult>, WriteError> {
        let jobs: Result<Vec<_>, _> = batches.iter().map(|batch| self.divide(batch, &[])).collect();
        Ok(self.write_jobs(jobs?.into_iter().flatten().collect()).await)
    }

    pub(super) async fn write_jobs(&self, mut jobs: Vec<Job>) -> Vec<BatchResult> {
        let (client, mut results) = (&self.group.client, Vec::with_capacity(jobs.len()));
        for round in 1..=ROUNDS_MAX {
            let earlier = self.resolve_retired(&mut results).await;
            let mut pipeline = Pipeline::new(Order::OneByOne, client.bounds_registry(), |_, job| self.write(job));
            earlier
                .into_iter()
                .chain(jobs.drain(..))
                .for_each(|job| pipeline.push(job.partition, job.batch.bytes().len(), job));
            let mut rerouted = BTreeSet::new();
            while let Some((Job { partition, rows, batch, resolved, maybe_applied }, result)) = pipeline.next().await {
                let resolved = resolved.map(|result| result.map_err(still_unknown));
                results.extend(resolved.map(|result| BatchResult { partition, rows: Vec::new(), result }));
                let is_rerouted = match &result {
                    Err(WriteError::Skipped { .. }) => rerouted.contains(&partition),
                    Err(error) => round < ROUNDS_MAX && self.may_reroute(&batch, error) && client.is_retired(partition),
                    Ok(_) => false,
                };
                match is_rerouted.then(|| self.divide(&batch, &rows)) {
                    Some(Ok(parts)) => {
                        rerouted.insert(partition);
                        let maybe_applied = maybe_applied || result.is_err_and(|error| error.may_have_happened());
                        jobs.extend(parts.into_iter().map(|part| Job { maybe_applied, ..part }));
                    }
                    _ => {
                        let result = if maybe_applied { result.map_err(as_outcome_unknown) } else { result };
                        results.push(BatchResult { partition, rows, result });
                    }
                }
            }
            if jobs.is_empty() {
                break;
            }
        }
        results
    }

    /// Whether a failed batch may be sent to the partitions that replaced its own.
    fn may_reroute(&self, batch: &RowBatch, error: &WriteError) -> bool {
        if error.may_have_happened() { self.may_resend(batch) } else { error.class() != ErrorClass::Reject }
    }

    /// Forgets the session's state in retired partitions. A batch with an unknown outcome there is added to `results`,
    /// or returned in parts to be sent again.
    async fn resolve_retired(&self, results: &mut Vec<BatchResult>) -> Vec<Job> {
        let (Some(session), mut jobs) = (self.options.session, Vec::new()) else { return Vec::new() };
        let routes = self.group.client.inner.shared.routes();
        for (partition, locked) in self.sessions.in_retired(&routes) {
            // Another call is resolving it.
            let Ok(mut locked) = locked.try_lock() else { continue };
            if let Some((unresolved, state)) = locked.as_mut().and_then(|state| Some((state.unresolved()?, state))) {
                let result = self.send_in_session(partition, session, state, &unresolved, SentBefore::Yes).await;
                match result.as_ref().is_err_and(is_sealed).then(|| self.divide(&unresolved, &[])) {
                    Some(Ok(parts)) => jobs.extend(parts),
                    _ => {
                        results.push(BatchResult { partition, rows: Vec::new(), result: result.map_err(still_unknown) })
                    }
                }
            }
            *locked = None;
            self.sessions.forget(partition);
        }
        jobs
    }

    /// Divides a batch by the current map. `rows` has the indexes of its rows in the call, and is empty for a batch of
    /// an earlier call.
    fn divide(&self, batch: &RowBatch, rows: &[u32]) -> Result<Vec<Job>, WriteError> {
        let (map, mut parts) = (self.group.client.map(), BTreeMap::<PartitionId, Vec<u32>>::new());
        for at in 0..batch.rows() {
            parts.entry(self.partition_of(&map, batch.key(at))?).or_default().push(at as u32);
        }
        let job = |(partition, places): (PartitionId, Vec<u32>)| {
            let rows = places.iter().filter_map(|at| rows.get(*at as usize).copied()).collect();
            let batch = if places.len() == batch.rows() { batch.clone() } else { batch.select(&places)? };
            Some(Job { partition, rows, batch, resolved: None, maybe_applied: false })
        };
        Ok(parts.into_iter().filter_map(job).collect())
    }
}

/// Like [`still_unknown`], but without a session not even a rejection resolves an earlier attempt.
pub(crate) fn as_outcome_unknown(error: WriteError) -> WriteError {
    match error {
        WriteError::Rejected(last) => WriteError::OutcomeUnknown { waited: Duration::ZERO, last },
        other => still_unknown(other),
    }
}

/// Keeps the outcome unknown: that this attempt was not accepted says nothing about an earlier one.
fn still_unknown(error: WriteError) -> WriteError {
    match error {
        WriteError::Rejected(_) | WriteError::OutcomeUnknown { .. } => error,
        WriteError::NotTaken { waited, last, .. } => WriteError::OutcomeUnknown { waited, last },
        other => WriteError::OutcomeUnknown { waited: Duration::ZERO, last: Box::new(local_error(other.to_string())) },
    }
}
