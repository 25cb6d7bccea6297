//! Loads of rows that are in memory.
//!
//! A large or named frame is loaded like a file, in a resumable writer session. A small one is written directly: a
//! session would cost several more round trips, and partitions remember only a limited number of sessions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use stoa_client::pipeline::BATCHES_IN_FLIGHT_MAX;
use stoa_client::{Group, GroupWriter, OnLostAnswer, WriteError, WriterOptions};
use stoa_env::Transport;
use stoa_files::OrderCheck;
use stoa_protocol::{FeatureGroup, PartitionId};

use super::classifier::{ERASED, RowClassifier, count_erased};
use super::overlap::{OverlapCheck, Shape};
use super::run::{NO_SESSION, check_load_time, partitions_of};
use super::sender::is_denial;
use super::session_writer::{BATCH_DEADLINE, write_repartitioned};
use super::{
    Batcher, Frame, HISTORY_TIMEOUT, JobOptions, JobReport, LoadError, LoadFailure, LoadReport, LoadRequest, OnBad,
    OpenLoad, Preview, PreviewInput, Progress, ReadyBatch, Silent, SourceFile, preview_checked, run_job,
};

/// The most rows that are written without a session. It is the default size of a batch.
pub const FRAME_ROWS_DIRECT_MAX: usize = 1_000;

/// Writes a frame to `group` under the rules of [`load`](super::load). `request.file` names the frame in messages, and
/// `request.group` is not used.
///
/// Without `request.name`, repeating an interrupted write resumes it, and repeating a completed one writes the rows
/// again. With a name, the rows are written only once. So are those of a large frame whose group has aggregates. A small
/// frame without a name is never resumed. For aggregates without an event ID, a frame that has the newest event of one
/// of its keys is refused.
///
/// # Errors
/// [`LoadFailure`], which says what was written until then.
pub async fn write_frame<T: Transport>(
    group: &Group<T>,
    frame: &Frame,
    request: &LoadRequest,
    progress: Arc<dyn Progress>,
) -> Result<LoadReport, LoadFailure> {
    write_frame_with_history_timeout(group, frame, request, Some(HISTORY_TIMEOUT), progress).await
}

/// Like [`write_frame`], with the timeout of [`OpenLoad::set_history_timeout`]. Small frames never wait.
///
/// # Errors
/// As for [`write_frame`].
pub async fn write_frame_with_history_timeout<T: Transport>(
    group: &Group<T>,
    frame: &Frame,
    request: &LoadRequest,
    history_timeout: Option<Duration>,
    progress: Arc<dyn Progress>,
) -> Result<LoadReport, LoadFailure> {
    Ok(run_frame_job(group, frame, request, &JobOptions::default(), history_timeout, progress).await?.0)
}

/// Like [`write_frame_with_history_timeout`], with the options and the report of a job.
///
/// # Errors
/// As for [`write_frame`].
pub async fn run_frame_job<T: Transport>(
    group: &Group<T>,
    frame: &Frame,
    request: &LoadRequest,
    options: &JobOptions,
    history_timeout: Option<Duration>,
    progress: Arc<dyn Progress>,
) -> Result<(LoadReport, JobReport), LoadFailure> {
    let is_small = is_small(frame, request);
    if is_small && request.name.is_none() && !options.replace {
        let report = write_directly(group, frame, request, options, &*progress).await?;
        let has_history = report.rows_not_served() > 0 && group.client().has_history(group.definition().id).await;
        return Ok((report, JobReport { has_history, ..JobReport::default() }));
    }
    let mut input = OpenLoad::of_frame(group, frame, request).await?;
    input.set_history_timeout(history_timeout.filter(|_| frame.rows() > FRAME_ROWS_DIRECT_MAX as u64));
    let options = JobOptions { rewrite: true, is_small, ..options.clone() };
    Box::pin(run_job(vec![input], &options, progress)).await.single()
}

/// Like [`preview`](super::preview), for a frame.
///
/// # Errors
/// If the frame's columns do not fit the feature group.
pub async fn preview_frame(
    group: &FeatureGroup,
    frame: &Frame,
    request: &LoadRequest,
    progress: Arc<dyn Progress>,
) -> Result<Preview, LoadError> {
    Ok(preview_checked(PreviewInput::Frame(frame.clone()), group, Arc::default(), request, progress).await?.0)
}

/// Checks a part of a large input for events that would count twice, before any part is written. It cannot tell the
/// events of an earlier run of the same load from others.
///
/// # Errors
/// [`LoadFailure::Unaccepted`] if it has such events.
pub async fn check_frame_overlap<T: Transport>(
    group: &Group<T>,
    frame: Frame,
    request: &LoadRequest,
    options: &JobOptions,
) -> Result<(), LoadFailure> {
    if !options.checks_overlap(group.definition()) {
        return Ok(());
    }
    let load_time_us = request.at_us.unwrap_or(group.client().cluster_time_us().await);
    let source = SourceFile::of_frame(frame, &request.file, group.definition(), request.options(load_time_us))?;
    check_overlap(group, source, request, options, Shape::Batch).await
}

pub(super) fn is_small(frame: &Frame, request: &LoadRequest) -> bool {
    frame.rows() <= FRAME_ROWS_DIRECT_MAX.min(request.rows_per_batch) as u64
}

async fn check_overlap<T: Transport>(
    group: &Group<T>,
    source: SourceFile,
    request: &LoadRequest,
    options: &JobOptions,
    shape: Shape,
) -> Result<(), LoadFailure> {
    let (source, accepted, progress) = (Arc::new(source), options.tolerance.accepted, Arc::new(Silent));
    Box::pin(OverlapCheck { group, request, source, shape, accepted, progress }.run()).await
}

async fn write_directly<T: Transport>(
    group: &Group<T>,
    frame: &Frame,
    request: &LoadRequest,
    job: &JobOptions,
    progress: &dyn Progress,
) -> Result<LoadReport, LoadFailure> {
    check_load_time(group.definition(), request.at_us)?;
    let now_us = group.client().cluster_time_us().await;
    let options = request.options(request.at_us.unwrap_or(now_us));
    let mut source = SourceFile::of_frame(frame.clone(), &request.file, group.definition(), options)?;
    source.set_checker(group.checker().clone());
    let mut report = LoadReport { began_us: request.at_us.is_none().then_some(now_us), ..LoadReport::of(&source) };
    let mut order = source.order_check()?;
    let batches = batches_of(group, &source, &mut order, progress, &mut report)?;
    let results = source.check_results();
    progress.check_results(&results);
    group.report_checks(&results).await;
    LoadFailure::of_checks(&results, false, &report).map_or(Ok(()), Err)?;
    if report.rows_bad > 0 && request.on_bad == OnBad::Abort {
        return Err(LoadFailure::BadRows(Box::new(report)));
    }
    order.finish()?;
    // Outside a session, partitions refuse the events whose IDs they cannot check.
    if job.checks_overlap(group.definition()) && !group.definition().has_event_id() {
        check_overlap(group, source, request, job, Shape::Live).await?;
    }
    // The rows have their event times, so sending one twice undoes nothing newer.
    let options = WriterOptions { deadline: BATCH_DEADLINE, session: None, on_lost_answer: OnLostAnswer::Resend };
    let writer = group.writer(&[], options).map_err(LoadFailure::Group)?;
    let writes: Vec<_> = batches.into_values().map(|batches| write_in_order(&writer, batches)).collect();
    let outcomes: Vec<Vec<_>> = stream::iter(writes).buffer_unordered(BATCHES_IN_FLIGHT_MAX).collect().await;
    let maybe_written =
        outcomes.iter().flatten().any(|(_, outcome)| outcome.as_ref().err().is_none_or(WriteError::may_have_happened));
    let (mut classifier, mut failed) = (RowClassifier::new(group.clone(), now_us), None);
    for (ReadyBatch { partition, sequence, batch, .. }, outcome) in outcomes.into_iter().flatten() {
        match outcome {
            Ok(older) => {
                report.rows_acknowledged += batch.rows() as u64;
                report.rows_older += older.len() as u64;
                report.fates.add(&classifier.classify(&batch, &older));
            }
            Err(error) => failed = failed.or(Some((partition, sequence, error))),
        }
    }
    if let Some((partition, sequence, error)) = failed {
        progress.write_failed(&error);
        if is_denial(&error) && !maybe_written {
            return Err(LoadFailure::Group(error));
        }
        let counts_again = group.definition().has_aggregates() && !group.definition().has_event_id();
        let sequence = if counts_again { NO_SESSION } else { sequence };
        return Err(LoadFailure::Write { partition, sequence, error: error.to_string(), report: Box::new(report) });
    }
    report.rows_erased = count_erased(std::slice::from_ref(&classifier)).await;
    report.notes.extend(report.has_erased().then(|| ERASED.into()));
    report.fates.correct(&classifier.tombstoned().await);
    progress.acknowledged(report.rows_acknowledged, Some(report.rows_read));
    Ok(report)
}

fn batches_of<T: Transport>(
    group: &Group<T>,
    source: &SourceFile,
    order: &mut OrderCheck<'_>,
    progress: &dyn Progress,
    report: &mut LoadReport,
) -> Result<BTreeMap<PartitionId, Vec<ReadyBatch>>, LoadError> {
    let mut batcher = Batcher::new(group.definition(), &source.features(), &partitions_of(group)?, usize::MAX)?;
    let mut ready = Vec::new();
    for chunk in source.column_chunks()? {
        let chunk = chunk?;
        order.add(&chunk);
        ready.extend(batcher.push(&chunk));
        progress.bad_rows(&chunk.bad);
        report.add_rows(chunk.len() as u64, chunk.bad.len() as u64, chunk.bad);
    }
    let mut batches = BTreeMap::<_, Vec<_>>::new();
    ready.into_iter().chain(batcher.finish()).for_each(|one| batches.entry(one.partition).or_default().push(one));
    Ok(batches)
}

/// Writes the batches of one partition up to the first failure. Each comes back with the rows that were older.
async fn write_in_order<T: Transport>(
    writer: &GroupWriter<T>,
    batches: Vec<ReadyBatch>,
) -> Vec<(ReadyBatch, Result<Vec<u32>, WriteError>)> {
    let mut outcomes = Vec::with_capacity(batches.len());
    for ready in batches {
        let outcome = write_repartitioned(writer, &ready.batch).await.map(|answer| answer.older);
        let has_failed = outcome.is_err();
        outcomes.push((ready, outcome));
        if has_failed {
            break;
        }
    }
    outcomes
}
