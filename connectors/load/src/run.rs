//! Runs a load from file to acknowledgement, for `stoa load` and the demo.
//!
//! The rows become batches, each for one partition and with a sequence number in it. A batch is written in the load's
//! writer session, so it is applied atomically, and only once however often it is sent. A second run asks each
//! partition for its last sequence number, and continues from there.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use stoa_client::{Client, Group, WriteError};
use stoa_env::Transport;
use stoa_protocol::checks::CheckResults;
use stoa_protocol::map::PartitionSet;
use stoa_protocol::{FeatureGroup, PartitionId};

use super::eviction::EvictionCheck;
use super::reading::{Input, Item, Output, ReadEnd, read_on_a_thread};
use super::repeat::can_repeat_by_id;
use super::report::{BAD_ROWS_SHOWN, LoadReport};
use super::{
    BadRow, BatchFailure, BatchSender, Batcher, ColumnChunk, ColumnMap, JobOptions, LoadError, LoadIdentity,
    LoadOptions, OpenLoad, Pacer, SourceFile, TextOptions, UnknownColumns, run_job,
};

/// The batch number in the failure of a write that cannot be repeated safely.
pub(super) const NO_SESSION: u64 = 0;

/// Part of a partition's refusal of an event whose ID it cannot check.
const UNCHECKED_EVENT: &str = "may be a duplicate";

/// What to do with a row that cannot be written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnBad {
    /// Report it and write the others.
    Skip,
    /// Write nothing at all: the file is checked to its end before the first batch is sent.
    Abort,
}

/// What is to be loaded, and how.
#[derive(Debug, Clone)]
pub struct LoadRequest {
    /// The group's full name.
    pub group: String,
    /// The file.
    pub file: PathBuf,
    /// A named load applies only once. An unnamed one is skipped only if it would change nothing, or has aggregates.
    pub name: Option<String>,
    /// What to do with bad rows.
    pub on_bad: OnBad,
    /// What to do with columns that are not in the feature group.
    pub unknown_columns: UnknownColumns,
    /// Explicit mappings for columns that do not match by name.
    pub map: Vec<ColumnMap>,
    /// Overrides for format detection.
    pub text: TextOptions,
    /// The maximum number of rows in a batch.
    pub rows_per_batch: usize,
    /// The event time for a feature group without an event time column, in microseconds since the Unix epoch. The
    /// default is the start of the load's first run. Other feature groups refuse a load that has one.
    pub at_us: Option<i64>,
}

impl LoadRequest {
    pub(super) fn identity<'a>(
        &'a self,
        name: &'a str,
        file_digest: u128,
        group: &'a FeatureGroup,
        set: &'a PartitionSet,
    ) -> LoadIdentity<'a> {
        let Self { rows_per_batch, at_us, ref map, ref text, .. } = *self;
        LoadIdentity { name, file_digest, group, set, rows_per_batch, at_us, map, text }
    }

    /// The options for reading the file with this load time.
    pub(super) fn options(&self, load_time_us: i64) -> LoadOptions {
        let Self { unknown_columns, map, text, .. } = self;
        LoadOptions { load_time_us, unknown_columns: *unknown_columns, map: map.clone(), text: text.clone() }
    }
}

impl LoadFailure {
    /// The report up to the failure, if the load had started reading rows.
    pub fn report(&self) -> Option<&LoadReport> {
        match self {
            Self::File(_) | Self::Group(_) | Self::Session(_) | Self::Unaccepted(_) => None,
            Self::BadRows(report) | Self::Interrupted { report, .. } | Self::Write { report, .. } => Some(report),
        }
    }
}

/// Why a load failed. Acknowledged rows remain written. The same load can be run again, unless it is a small frame
/// without a name for aggregates without an event ID.
#[derive(Debug, thiserror::Error)]
pub enum LoadFailure {
    /// The file cannot be loaded. Nothing was written.
    #[error(transparent)]
    File(#[from] LoadError),
    /// There are invalid rows under [`OnBad::Abort`], or checks have rejected the load. Nothing was written.
    #[error("{}", describe_bad_rows(.0))]
    BadRows(Box<LoadReport>),
    /// The group cannot be opened, or the caller may not write to it. Nothing was written.
    #[error("{0}")]
    Group(WriteError),
    /// A partition could not be asked for the session of an earlier run. Nothing was written.
    #[error("a partition could not be asked whether this load had already started, so nothing was written: {0}")]
    Session(WriteError),
    /// The load would remove rows or values or count events twice, and that was not accepted. No served row has changed.
    #[error(transparent)]
    Unaccepted(#[from] stoa_protocol::consequence::Unaccepted),
    /// The file could not be read to its end.
    #[error("{error}. {} rows were acknowledged; run the same load again to resume", .report.rows_acknowledged)]
    Interrupted {
        /// The read error.
        error: LoadError,
        /// What was acknowledged until then.
        report: Box<LoadReport>,
    },
    /// A batch was not acknowledged. The error says whether it may have been written, and running the load again
    /// resolves that.
    #[error(
        "batch {sequence} of partition {partition} was not acknowledged: {error}. {}",
        if *.sequence == NO_SESSION {
            "Some events may have been counted, and would count again if you repeated this write, even with a name. \
             To make later writes repeatable, give them a name or define an event_id"
        }
        else if error.contains(UNCHECKED_EVENT) { "Repeating this write will fail again" }
        else { "Unconfirmed rows may have been written. Run the same load again to resume" }
    )]
    Write {
        /// The partition.
        partition: PartitionId,
        /// The batch's sequence number within the partition.
        sequence: u64,
        /// The error message.
        error: String,
        /// What was acknowledged until then.
        report: Box<LoadReport>,
    },
}

fn describe_bad_rows(report @ LoadReport { rows_bad, rows_read, .. }: &LoadReport) -> String {
    report.check_refusal().cloned().unwrap_or_else(|| {
        format!("{rows_bad} of {rows_read} rows are invalid; no rows were written. Fix them or use --on-bad skip")
    })
}

/// Receives the progress of a load. Its methods are called often, so they should be cheap.
pub trait Progress: Send + Sync + 'static {
    /// The following calls are about this input.
    fn begin_input(&self, _file: &Path) {}
    /// Receives the number of rows validated so far, and the total if it is known.
    fn checked(&self, rows: u64, total: Option<u64>);
    /// Receives the number of rows acknowledged so far, and the total if it is known.
    fn acknowledged(&self, rows: u64, total: Option<u64>);
    /// Receives every invalid row once, in input order. A report keeps only the first few.
    fn bad_rows(&self, _rows: &[BadRow]) {}
    /// Receives the results of the feature group's checks for further rows, also if the load fails.
    fn check_results(&self, _results: &CheckResults) {}
    /// Called repeatedly while the load waits for history to be archived.
    fn waiting_for_history(&self) {}
    /// Called repeatedly with the input of another load, which must end before this one can be checked for overlaps.
    fn waiting_for_load(&self, _input: &str) {}
    /// Receives the error that [`LoadFailure::Write`] has as text, if the batch was sent.
    fn write_failed(&self, _error: &WriteError) {}
    /// Return true after dropping a load, to stop the thread that checks its input.
    fn is_cancelled(&self) -> bool {
        false
    }
}

/// A [`Progress`] that ignores all updates.
pub struct Silent;

impl Progress for Silent {
    fn checked(&self, _rows: u64, _total: Option<u64>) {}
    fn acknowledged(&self, _rows: u64, _total: Option<u64>) {}
}

/// Runs a load.
///
/// # Errors
/// [`LoadFailure`], which says what was written until then.
pub async fn load<T: Transport>(
    client: &Client<T>,
    request: &LoadRequest,
    progress: Arc<dyn Progress>,
) -> Result<LoadReport, LoadFailure> {
    let input = OpenLoad::open(client, request).await?;
    Ok(run_job(vec![input], &JobOptions::default(), progress).await.single()?.0)
}

/// Refuses an explicit time for rows that have their own. It would only move the limit on future event times.
pub(super) fn check_load_time(group: &FeatureGroup, at_us: Option<i64>) -> Result<(), LoadError> {
    match (&group.event_time, at_us) {
        (Some(column), Some(_)) => {
            let why = format!("it takes its event times from the column {column}; leave out --at");
            Err(LoadError::Csv { path: group.full_name().into(), why })
        }
        _ => Ok(()),
    }
}

/// The current partitions of a feature group.
pub(super) fn partitions_of<T: Transport>(opened: &Group<T>) -> Result<PartitionSet, LoadError> {
    let group = opened.definition();
    let missing = || LoadError::Partitions { group: group.full_name(), wanted: group.set.0, given: 0, partitions: 0 };
    opened.client().map().set(group.set).cloned().ok_or_else(missing)
}

/// Opens a file, and takes its digest for the load's identity.
///
/// # Errors
/// If it does not fit the group, or cannot be read.
pub fn open_file(file: &Path, group: &FeatureGroup, options: LoadOptions) -> Result<(SourceFile, u128), LoadError> {
    with_digest(SourceFile::open(file, group, options)?)
}

pub(super) fn with_digest(source: SourceFile) -> Result<(SourceFile, u128), LoadError> {
    source.digest().map(|digest| (source, digest))
}

/// Reads a file on a dedicated thread and groups its rows into batches, without sending them.
///
/// # Errors
/// If no thread can be started.
pub fn read_file(source: Arc<SourceFile>, batcher: Batcher) -> Result<Input, LoadError> {
    read_on_a_thread(move |send| read_batches(&source, batcher, &Silent, send))
}

/// Reads the whole file to find its bad rows, and counts them all.
///
/// # Errors
/// If it cannot be read to its end.
pub fn check_file(source: &SourceFile, progress: &dyn Progress) -> Result<LoadReport, LoadError> {
    check_chunks(source, progress, |_| {})
}

pub(super) fn check_chunks(
    source: &SourceFile,
    progress: &dyn Progress,
    mut visit: impl FnMut(&ColumnChunk),
) -> Result<LoadReport, LoadError> {
    let mut report = LoadReport::default();
    for chunk in source.column_chunks()?.take_while(|_| !progress.is_cancelled()) {
        let chunk = chunk?;
        visit(&chunk);
        progress.bad_rows(&chunk.bad);
        report.add_rows(chunk.len() as u64, chunk.bad.len() as u64, chunk.bad);
        progress.checked(report.rows_read, source.rows_total());
    }
    Ok(report)
}

/// Reads the file, and sends its row counts and batches to `send`.
pub(super) fn read_batches(
    source: &SourceFile,
    mut batcher: Batcher,
    progress: &dyn Progress,
    send: &mut Output,
) -> Result<(), ReadEnd> {
    let mut chunks = source.column_chunks()?;
    while let Some(chunk) = chunks.next().transpose()? {
        let batches = batcher.push_as(&chunk, chunks.op());
        progress.bad_rows(&chunk.bad);
        let read = chunk.len() as u64;
        let bad = chunk.bad.len() as u64;
        // Counts go first, so that a failed load has counted every row that it sent.
        send.rows(read, bad, chunk.bad.into_iter().take(BAD_ROWS_SHOWN).collect())?;
        batches.into_iter().try_for_each(|batch| send.batch(batch))?;
    }
    batcher.finish().into_iter().try_for_each(|batch| send.batch(batch))
}

/// Forwards the reader's batches to the partitions. Even after a failure, the report says what was acknowledged.
pub(super) async fn transfer<T: Transport>(
    mut items: Input,
    mut sender: BatchSender<T>,
    (check, group, session): (&EvictionCheck, &Group<T>, u128),
    mut pacer: Option<(Pacer<T>, Arc<dyn Progress>)>,
    mut report: LoadReport,
) -> Result<LoadReport, LoadFailure> {
    let (mut failure, mut stalled, mut refusal) = (None, None, None);
    loop {
        match items.next().await {
            Item::Batch(batch) => {
                let (partition, sequence) = (batch.partition, batch.sequence);
                match Box::pin(check.refusal(group, session, &batch)).await {
                    Ok(found) if check.needs_ids || (found.is_some() && can_repeat_by_id(group.definition())) => {
                        sender.rely_on_ids(partition)
                    }
                    Ok(found) => refusal = found,
                    Err(error) => stalled = Some(BatchFailure { partition, sequence, error: error.to_string() }),
                }
                if refusal.is_some() || stalled.is_some() {
                    break;
                }
                if let Some((pacer, progress)) = &mut pacer
                    && let Err(error) =
                        pacer.admit(batch.batch.bytes().len(), || sender.pending_bytes(), &**progress).await
                {
                    stalled = Some(BatchFailure { partition, sequence, error: error.to_string() });
                    break;
                }
                if !sender.send(batch).await {
                    break;
                }
            }
            Item::Rows { read, bad, first_bad } => report.add_rows(read, bad, first_bad),
            Item::End => break,
            Item::Failed(error) => {
                failure = Some(error);
                break;
            }
        }
    }
    // This stops the reader if it is still running.
    drop(items);
    let failed = sender.join(&mut report).await.or(stalled);
    if let Some(error) = sender.denial() {
        return Err(LoadFailure::Group(error));
    }
    report.notes.extend(pacer.and_then(|(pacer, _)| pacer.note()));
    match (failed, failure) {
        (Some(BatchFailure { partition, sequence, error }), _) => {
            Err(LoadFailure::Write { partition, sequence, error, report: Box::new(report) })
        }
        (None, Some(error)) => Err(LoadFailure::Interrupted { error, report: Box::new(report) }),
        (None, None) => refusal.map_or(Ok(report), Err),
    }
}

#[cfg(test)]
mod tests;
