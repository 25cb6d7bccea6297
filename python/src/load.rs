//! Runs the loader on a frame, in this process.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use pyo3::prelude::*;
use pyo3::types::PyDict;
use stoa_client::{Accepted, Group};
use stoa_env::{Clock, RealClock, RealTransport};
use stoa_files::csv::Delimiter;
use stoa_files::{DateOrder, DecimalSign, LoadOptions};
use stoa_load::{
    BadRow, Frame, JobOptions, JobReport, LoadFailure, LoadReport, LoadRequest, MemoryEstimate, OnBad, OpenLoad,
    PreviewInput, Progress, Replaced, TextOptions, Tolerance, UnknownColumns,
};
use stoa_protocol::checks::CheckResults;

use crate::checks::Checked;
use crate::engine::Engine;
use crate::error::{accepted, invalid, of_load};

/// How often the caller's progress function is called and Ctrl-C is checked.
const WATCH_EVERY: Duration = Duration::from_millis(20);
/// The same for a small frame. While its thread waits for the GIL, writes that share its requests wait too.
const WATCH_SMALL_EVERY: Duration = Duration::from_millis(90);
/// As for `stoa load`.
const ROWS_PER_BATCH: usize = 1_000;

/// The options of `Group.write` that are set.
#[derive(FromPyObject)]
#[pyo3(crate = "crate::fork_safe::derive", from_item_all)]
pub struct Options {
    #[pyo3(default)]
    name: Option<String>,
    #[pyo3(default)]
    on_bad: Option<String>,
    #[pyo3(default)]
    ignore_unknown: bool,
    pub dry_run: bool,
    #[pyo3(default)]
    pub replace: bool,
    /// The rows are successive writes from another history or a buffered writer, which checks do not apply to.
    #[pyo3(default)]
    pub is_copy: bool,
    #[pyo3(default)]
    max_shrink: Option<f64>,
    #[pyo3(default, from_py_with = accepted_kinds)]
    accept: Accepted,
    #[pyo3(default)]
    force: bool,
    #[pyo3(default)]
    map: Vec<String>,
    #[pyo3(default)]
    unit: Vec<String>,
    #[pyo3(default)]
    dates: Option<String>,
    #[pyo3(default)]
    decimal: Option<String>,
    #[pyo3(default)]
    delimiter: Option<String>,
    #[pyo3(default)]
    encoding: Option<String>,
    #[pyo3(default)]
    at: Option<i64>,
    #[pyo3(default)]
    rows_per_batch: Option<usize>,
    #[pyo3(default)]
    no_wait_for_history: bool,
    #[pyo3(default)]
    history_timeout: Option<u64>,
}

/// The fields of `WriteReport`.
#[derive(IntoPyObject)]
#[pyo3(crate = "crate::fork_safe::derive")]
pub struct Report {
    rows_read: u64,
    rows_written: u64,
    rows_unchanged: u64,
    rows_before: u64,
    rows_deleted: u64,
    rows_expired: u64,
    rows_bad: u64,
    /// The 0-based row and the reason, for every invalid row.
    bad: Vec<(u64, String)>,
    notes: Vec<String>,
    ignored_columns: Vec<String>,
    checks: Vec<Checked>,
    loaded_before: bool,
    warning: Option<&'static str>,
    dry_run: bool,
    memory: Option<Memory>,
    rows_history_only: u64,
    replaced: Option<ReplacedRows>,
}

#[derive(IntoPyObject)]
#[pyo3(crate = "crate::fork_safe::derive")]
pub struct ReplacedRows {
    rows_before: u64,
    rows_after: u64,
}

impl From<Replaced> for ReplacedRows {
    fn from(Replaced { rows_before, rows_after, .. }: Replaced) -> Self {
        Self { rows_before, rows_after }
    }
}

#[derive(IntoPyObject)]
#[pyo3(crate = "crate::fork_safe::derive")]
pub struct Memory {
    node: u64,
    needed_bytes: u64,
    free_bytes: Option<u64>,
    limited_by: &'static str,
    fits: Option<bool>,
}

impl From<MemoryEstimate> for Memory {
    fn from(MemoryEstimate { node, needed_bytes, free_bytes, limited_by, fits, .. }: MemoryEstimate) -> Self {
        Self { node, needed_bytes, free_bytes, limited_by, fits }
    }
}

/// The report, and for a failed write the message and whether the input is to blame.
pub type Outcome = (Report, Option<(String, bool)>);

#[derive(Default)]
pub struct Observed(Mutex<Seen>);

#[derive(Default)]
struct Seen {
    progress: Option<(&'static str, u64, u64)>,
    bad: Vec<(u64, String)>,
    checks: CheckResults,
    is_cancelled: bool,
}

/// `watch` receives the phase, the rows done and the total, or `None`. If it raises, the write is interrupted.
pub fn write(
    engine: &Engine,
    group: &Group<RealTransport>,
    frame: Frame,
    options: &Options,
    watch: &Bound<'_, PyAny>,
) -> PyResult<Outcome> {
    let (py, request, observed) = (watch.py(), options.request()?, Arc::new(Observed::default()));
    let mut load = Box::pin(async {
        if !options.dry_run {
            let (job, timeout) = (options.job(), options.history_timeout());
            return stoa_load::run_frame_job(group, &frame, &request, &job, timeout, observed.clone()).await;
        }
        let (input, checker) = (PreviewInput::Frame(frame.clone()), stoa_load::load_checker(group, options.replace));
        let report =
            stoa_load::preview_checked(input, group.definition(), checker, &request, observed.clone()).await?.0.report;
        LoadFailure::of_checks(&observed.seen().checks, options.replace, &report).map_or(Ok(()), Err)?;
        if report.rows_bad > 0 && request.on_bad == OnBad::Abort {
            return Err(LoadFailure::BadRows(Box::new(report)));
        }
        let mut job = JobReport::default();
        if options.replace {
            let input = OpenLoad::of_frame(group, &frame, &request).await?;
            job.replaced = Some(stoa_load::preview_replacement(vec![input], options.job().tolerance).await?);
        }
        if let Ok(input) = OpenLoad::of_frame(group, &frame, &request).await {
            stoa_load::preview_overlap(std::slice::from_ref(&input), &options.job()).await?;
            job.memory = MemoryEstimate::of_inputs(vec![input], job.replaced.is_some()).await;
        }
        Ok((report, job))
    });
    let every = if frame.rows() <= stoa_load::FRAME_ROWS_DIRECT_MAX as u64 { WATCH_SMALL_EVERY } else { WATCH_EVERY };
    let mut run = || loop {
        match engine.wait(py, async { stoa_env::timeout(every, &mut load).await })? {
            Ok(result) => return PyResult::Ok(result),
            Err(_elapsed) => py.check_signals()?,
        }
        let progress = observed.seen().progress;
        watch.call1((progress,))?;
    };
    let result = run().inspect_err(|_| observed.seen().is_cancelled = true)?;
    let (written, job) = match result {
        Ok(reports) => reports,
        Err(failure @ LoadFailure::Unaccepted(_)) => return Err(of_load(failure)),
        Err(failure) => return Ok(observed.outcome(Err(failure), options)),
    };
    let rows_history_only = if job.has_history { written.rows_not_served() } else { 0 };
    let (report, _) = observed.outcome(Ok(written), options);
    Ok((
        Report {
            rows_history_only,
            memory: job.memory.map(Memory::from),
            replaced: job.replaced.map(ReplacedRows::from),
            ..report
        },
        None,
    ))
}

impl Report {
    fn new(report: LoadReport, bad: Vec<(u64, String)>, warning: Option<&'static str>, options: &Options) -> Self {
        Self {
            rows_read: report.rows_read,
            rows_written: report.fates.written,
            rows_unchanged: report.fates.unchanged,
            rows_before: report.rows_before,
            rows_deleted: report.fates.deleted,
            rows_expired: report.fates.expired,
            rows_bad: report.rows_bad,
            bad,
            checks: Vec::new(),
            loaded_before: report.was_loaded_before(),
            notes: report.notes,
            ignored_columns: report.ignored_columns,
            warning,
            dry_run: options.dry_run,
            memory: None,
            rows_history_only: 0,
            replaced: None,
        }
    }
}

impl Options {
    pub fn of(options: &Bound<'_, PyAny>) -> PyResult<Self> {
        let py = options.py();
        options.extract().map_err(|error: PyErr| {
            let cause = error.cause(py).map(|cause| format!(": {}", cause.value(py)));
            invalid(format!("invalid option: {}{}", error.value(py), cause.unwrap_or_default()))
        })
    }

    pub fn job(&self) -> JobOptions {
        let mut options = JobOptions::default();
        options.replace = self.replace;
        options.tolerance =
            Tolerance { max_shrink: self.max_shrink.unwrap_or(stoa_load::MAX_SHRINK), accepted: self.accept };
        options.force = self.force;
        options
    }

    pub fn history_timeout(&self) -> Option<Duration> {
        (!self.no_wait_for_history)
            .then(|| self.history_timeout.map_or(stoa_load::HISTORY_TIMEOUT, Duration::from_secs))
    }

    /// For reading an input without loading it.
    pub fn reading(options: &Bound<'_, PyAny>) -> PyResult<LoadOptions> {
        let options = options.cast::<PyDict>()?.copy()?;
        options.set_item("dry_run", true)?;
        let LoadRequest { map, text, .. } = Self::of(&options)?.request()?;
        Ok(LoadOptions { map, text, ..LoadOptions::new(RealClock.wall().0) })
    }

    pub fn request(&self) -> PyResult<LoadRequest> {
        let text = TextOptions {
            encoding: parsed("encoding", &self.encoding, TextOptions::parse_encoding)?.pop(),
            delimiter: parsed("delimiter", &self.delimiter, Delimiter::parse)?.pop(),
            decimal: parsed("decimal", &self.decimal, DecimalSign::parse)?.pop(),
            dates: parsed("dates", &self.dates, DateOrder::parse)?.pop(),
            units: parsed("unit", &self.unit, TextOptions::parse_unit)?,
        };
        Ok(LoadRequest {
            group: String::new(),
            file: "the frame".into(),
            name: self.name.clone(),
            on_bad: if self.on_bad.as_deref() == Some("skip") { OnBad::Skip } else { OnBad::Abort },
            unknown_columns: if self.ignore_unknown { UnknownColumns::Ignore } else { UnknownColumns::Refuse },
            map: parsed("map", &self.map, str::parse)?,
            text,
            rows_per_batch: self.rows_per_batch.unwrap_or(ROWS_PER_BATCH),
            at_us: self.at,
        })
    }
}

fn accepted_kinds(names: &Bound<'_, PyAny>) -> PyResult<Accepted> {
    accepted(&names.extract::<Vec<String>>()?)
}

fn parsed<'a, V, E: std::fmt::Display>(
    option: &str,
    given: impl IntoIterator<Item = &'a String>,
    parse: impl Fn(&'a str) -> Result<V, E>,
) -> PyResult<Vec<V>> {
    let parse = |text: &'a String| parse(text).map_err(|why| invalid(format!("invalid {option} {text:?}: {why}")));
    given.into_iter().map(parse).collect()
}

impl Observed {
    pub fn outcome(&self, result: Result<LoadReport, LoadFailure>, options: &Options) -> Outcome {
        let (report, failure) = match result {
            Ok(report) => (report, None),
            Err(failure) => {
                let is_input = matches!(failure, LoadFailure::File(_) | LoadFailure::BadRows(_));
                (failure.report().cloned().unwrap_or_default(), Some((failure.to_string(), is_input)))
            }
        };
        let bad = std::mem::take(&mut self.seen().bad);
        let warning = report.warning().filter(|_| failure.is_none());
        let checks = Checked::all(std::mem::take(&mut self.seen().checks.all));
        (Report { checks, ..Report::new(report, bad, warning, options) }, failure)
    }

    fn seen(&self) -> MutexGuard<'_, Seen> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Progress for Observed {
    fn checked(&self, rows: u64, total: Option<u64>) {
        self.seen().progress = total.map(|total| ("checking", rows, total));
    }

    fn acknowledged(&self, rows: u64, total: Option<u64>) {
        self.seen().progress = total.map(|total| ("loading", rows, total));
    }

    fn waiting_for_history(&self) {
        let mut seen = self.seen();
        // The rows that were checked have not been loaded.
        let waiting = |(phase, rows, total)| ("waiting for history", if phase == "checking" { 0 } else { rows }, total);
        seen.progress = seen.progress.map(waiting);
    }

    fn check_results(&self, results: &CheckResults) {
        self.seen().checks.extend(results.all.clone());
    }

    fn is_cancelled(&self) -> bool {
        self.seen().is_cancelled
    }

    fn bad_rows(&self, rows: &[BadRow]) {
        self.seen().bad.extend(rows.iter().map(|bad| (bad.line - 1, bad.reason.clone())));
    }
}
