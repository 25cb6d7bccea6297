//! Runs a [`Job`] whose inputs are files or frames of this process.

use std::sync::Arc;
use std::time::Duration;

use stoa_env::{Clock, RealClock, Transport};
use stoa_protocol::checks::CheckResults;
use xxhash_rust::xxh3::xxh3_128;

use super::data_age::DataAge;
use super::repeat::Repeat;
use super::{
    BadRow, InputStats, Job, JobOptions, JobReport, LoadFailure, LoadReport, OnBad, OpenLoad, Progress, Replaced,
    Silent, Tolerance, copies, details, load_checker,
};

/// The result of [`run_job`].
#[derive(Debug)]
#[non_exhaustive]
pub struct JobOutcome {
    /// The reports of the first inputs, which were written in full, and how long each took.
    pub written: Vec<(LoadReport, Duration)>,
    /// A failure comes with the position of the input that caused it, if one did.
    pub result: Result<JobReport, (Option<usize>, LoadFailure)>,
}

impl JobOutcome {
    /// The reports of a job with one input.
    ///
    /// # Errors
    /// Its failure.
    pub fn single(mut self) -> Result<(LoadReport, JobReport), LoadFailure> {
        let job = self.result.map_err(|(_, failure)| failure)?;
        Ok((self.written.remove(0).0, job))
    }
}

/// Checks all inputs, and then writes them in order. They must have the same feature group and options.
///
/// # Panics
/// If there is no input.
pub async fn run_job<T: Transport>(
    mut inputs: Vec<OpenLoad<T>>,
    options: &JobOptions,
    progress: Arc<dyn Progress>,
) -> JobOutcome {
    let (mut options, mut written, mut at) = (options.clone(), Vec::new(), None);
    options.prepared_for = options.prepared_for.max(RealClock.boot().since(inputs[0].opened));
    options.input.get_or_insert(Vec::from_iter(inputs.iter().map(|of| of.request.file.to_string_lossy())).join(", "));
    options.changes = inputs[0].source().table().filter(|read| read.since.is_some());
    let content = xxh3_128(&Vec::from_iter(inputs.iter().flat_map(OpenLoad::content)));
    let mut job = match Job::begin(&inputs[0].group, &inputs[0].request, content, &options).await {
        Ok(job) => job,
        Err(failure) => return JobOutcome { written, result: Err((None, failure)) },
    };
    if let Some(digests) = copies::digests(&inputs) {
        job.record.update(|load| details::set(load, details::EVENT_DIGESTS, &digests));
    }
    let mut has_begun = false;
    let state = (&mut written, &mut at, &mut has_begun);
    let result = Box::pin(write_all(&mut job, &mut inputs, &options, progress.clone(), state)).await;
    job.set_checks(check_results(&inputs));
    progress.check_results(&job.checks);
    let mut total = LoadReport::default();
    written.iter().map(|(report, _)| report).for_each(|report| total.add(report));
    let result = match result {
        Ok(()) => job.finish(&total).await.map_err(|failure| (None, failure)),
        Err(failure) => {
            failure.report().into_iter().for_each(|report| total.add(report));
            if !has_begun {
                job.record.update(|load| details::set(load, details::WROTE_NOTHING, &true));
            }
            Err((at, job.fail(&total, failure).await))
        }
    };
    if let (Ok(job), Some((last, _))) = (&result, written.last_mut()) {
        last.notes.extend_from_slice(&job.notes);
    }
    JobOutcome { written, result }
}

/// [`Replaced::preview`] for the inputs of [`run_job`].
///
/// # Errors
/// If the replacement would be refused.
pub async fn preview_replacement<T: Transport>(
    mut inputs: Vec<OpenLoad<T>>,
    tolerance: Tolerance,
) -> Result<Replaced, LoadFailure> {
    let mut stats = InputStats::default();
    for input in &mut inputs {
        stats.merge(&input.scan(Arc::new(Silent)).await?);
    }
    Replaced::preview(&inputs[0].group, &stats, tolerance).await
}

/// Checks the inputs of [`run_job`] for events that would count twice.
///
/// # Errors
/// If the job would be refused for that.
pub async fn preview_overlap<T: Transport>(inputs: &[OpenLoad<T>], options: &JobOptions) -> Result<(), LoadFailure> {
    if inputs.first().is_some_and(|input| options.checks_overlap(input.group())) {
        copies::check(inputs, options.tolerance.accepted).await?;
        for input in inputs {
            input.check_overlap(options.tolerance.accepted, Arc::new(Silent)).await?;
        }
    }
    Ok(())
}

async fn write_all<T: Transport>(
    job: &mut Job<T>,
    inputs: &mut [OpenLoad<T>],
    options: &JobOptions,
    progress: Arc<dyn Progress>,
    (written, current, has_begun): (&mut Vec<(LoadReport, Duration)>, &mut Option<usize>, &mut bool),
) -> Result<(), LoadFailure> {
    let quiet: Arc<dyn Progress> = Arc::new(WithoutBadRows(progress.clone()));
    Box::pin(job.exclude_other_loads(&*progress)).await?;
    // The remaining inputs of a resumed load would overlap the events of its first ones.
    let may_overlap = job.needs_rows() && options.checks_overlap(job.group.definition());
    let mut checks_overlap = may_overlap && !Box::pin(job.has_written_events()).await?;
    if checks_overlap {
        match Box::pin(copies::check(inputs, options.tolerance.accepted)).await {
            Ok(sample) if sample.all.is_empty() => {}
            Ok(sample) => job.record.update(|load| details::set(load, details::EVENT_SAMPLE, &sample)),
            Err(_) if Box::pin(job.has_written_events()).await? => {}
            Err(failure) => return Err(failure),
        }
    }
    let (mut stats, mut checks) = (InputStats::default(), Vec::new());
    let (replaces, enforces_checks) = (options.replace, !job.was_completed());
    // A check that is newer than a completed load must not fail its retry.
    let checker = if enforces_checks || (job.row_filter != 0 && !replaces) {
        load_checker(&job.group, replaces)
    } else {
        Arc::default()
    };
    let has_mostly = checker.checks().all.iter().any(|check| !check.warns && !check.rejects_rows());
    let mut invalid = None;
    for (at, input) in inputs.iter_mut().enumerate() {
        let (start, aborts) = (RealClock.boot(), input.request.on_bad == OnBad::Abort);
        *current = Some(at);
        input.set_checker(checker.clone()).await?;
        input.checks_order = enforces_checks;
        if let Some(time_us) = job.fixed_time_us() {
            input.set_load_time(time_us).await?;
        }
        if aborts || replaces || has_mostly || !job.needs_rows() || input.source().needs_order_check() {
            progress.begin_input(&input.request.file);
            let progress = if aborts || !job.needs_rows() { progress.clone() } else { quiet.clone() };
            stats.merge(&input.scan(progress).await?);
            invalid = invalid.or_else(|| Some((at, input.bad_rows().filter(|_| aborts)?)));
            // `mostly` needs all inputs.
            if invalid.is_some() && !has_mostly {
                break;
            }
        }
        if job.needs_rows() {
            Box::pin(input.check_table()).await?;
        }
        if checks_overlap && invalid.is_none() {
            match input.check_overlap(options.tolerance.accepted, quiet.clone()).await {
                Ok(()) => {}
                // The events are those of a concurrent run.
                Err(_) if Box::pin(job.has_written_events()).await? => checks_overlap = false,
                Err(failure) => return Err(failure),
            }
        }
        checks.push(RealClock.boot().since(start));
    }
    *current = None;
    if let Some(refused) = refusal(inputs, replaces).filter(|_| enforces_checks) {
        // Skipped rows are otherwise listed during the write.
        for input in inputs
            .iter_mut()
            .filter(|of| of.request.on_bad == OnBad::Skip && of.bad_rows().is_some() && job.needs_rows())
        {
            progress.begin_input(&input.request.file);
            input.scan(progress.clone()).await?;
        }
        invalid = Some(refused);
    }
    if let Some((at, failure)) = invalid {
        *current = Some(at);
        return Err(failure);
    }
    job.check_input(&stats).await?;
    job.data_age = Box::pin(DataAge::of_inputs(job, inputs)).await;
    let sessions = Vec::from_iter(inputs.iter().map(|input| input.session_prefix(job)));
    let mut earlier = Vec::new();
    for (at, input) in inputs.iter_mut().enumerate() {
        let (start, repeat) = (RealClock.boot(), job.once().unwrap_or(Repeat::IfChanged(&sessions[at + 1..])));
        *current = Some(at);
        progress.begin_input(&input.request.file);
        let table = input.table.clone().filter(|_| job.needs_rows());
        if let Some(table) = table.as_ref().filter(|_| !options.replace) {
            input.check_changes(options.tolerance).await?;
            table.begin(job.target()).await?;
        }
        *has_begun = true;
        let earlier_sessions_us = *job.first_session_us.get_mut();
        let mut report = match job.needs_rows() {
            true => input.write_for(job, repeat, &mut earlier, progress.clone()).await?,
            false => input.report_as_written_before(),
        };
        if options.rewrite && job.once().is_none() && report.was_loaded_before() {
            // The new session has all rows, so a replacement since the old one removes none.
            *job.first_session_us.get_mut() = earlier_sessions_us;
            report = input.write_for(job, Repeat::Always, &mut earlier, quiet.clone()).await?;
        }
        if let Some(table) = table {
            let is_repeat =
                matches!(repeat, Repeat::IfUndone(_)) && report.was_loaded_before() && table.follows_completed_load();
            let (state, notes) = Box::pin(input.table_outcome(report.rows_bad)).await?;
            report.notes.extend(notes);
            table.end(job.target(), input.source().table().filter(|_| !is_repeat).map(|read| (read, state))).await?;
        } else if let Some(table) = &input.table {
            report.notes.extend(Box::pin(table.describe_stored(job.target())).await?);
        }
        written.push((report, checks[at] + RealClock.boot().since(start)));
    }
    Ok(())
}

fn check_results<T: Transport>(inputs: &[OpenLoad<T>]) -> CheckResults {
    inputs.iter().flat_map(|input| input.check_results().all).collect()
}

/// If checks refuse the inputs together, the failure, with the report of the first input that they would refuse.
fn refusal<T: Transport>(inputs: &[OpenLoad<T>], replaces: bool) -> Option<(usize, LoadFailure)> {
    let at = inputs.iter().position(|input| input.check_results().refusal(replaces).is_some()).unwrap_or(0);
    Some((at, LoadFailure::of_checks(&check_results(inputs), replaces, &inputs[at].checked.as_ref()?.0)?))
}

/// Progress of a pass whose invalid rows another pass reports.
struct WithoutBadRows(Arc<dyn Progress>);

impl Progress for WithoutBadRows {
    fn checked(&self, rows: u64, total: Option<u64>) {
        self.0.checked(rows, total);
    }

    fn acknowledged(&self, rows: u64, total: Option<u64>) {
        self.0.acknowledged(rows, total);
    }

    fn bad_rows(&self, _rows: &[BadRow]) {}

    fn waiting_for_history(&self) {
        self.0.waiting_for_history();
    }

    fn write_failed(&self, error: &stoa_client::WriteError) {
        self.0.write_failed(error);
    }

    fn is_cancelled(&self) -> bool {
        self.0.is_cancelled()
    }
}
