//! The driver and the parts of a load that several processes write. `stoa/_load_job.py` is their interface.

use std::sync::Arc;
use std::time::Duration;

use pyo3::prelude::*;
use stoa_env::RealTransport;
use stoa_load::{InputStats, Job, LoadFailure, LoadReport, MemoryEstimate, Part, Replaced, RowOutcomes, Ticket};
use stoa_protocol::Wire;
use tokio::sync::oneshot;

use crate::checks::Checked;
use crate::connection::decode;
use crate::engine::{Engine, ProcessLocal};
use crate::error::{invalid, of_load};
use crate::frame::with_frame;
use crate::group::Group;
use crate::load::{Memory, Options, ReplacedRows};

/// Keeps the result of a part small. The distinct keys of a larger input are estimated within about 3%.
const SAMPLE_MAX: usize = 2_048;

/// The rows, sizes, level, sample and features of an [`InputStats`].
type Measured = (u64, (u64, u64, u64), u32, Vec<u64>, Vec<u16>);

/// The fields of `Part` that a job needs.
#[derive(FromPyObject, IntoPyObject)]
#[pyo3(crate = "crate::fork_safe::derive")]
pub struct Counts {
    rows_read: u64,
    rows_bad: u64,
    rows_written: u64,
    rows_unchanged: u64,
    rows_before: u64,
    rows_deleted: u64,
    rows_expired: u64,
    notes: Vec<String>,
    ignored_columns: Vec<String>,
    checks: Vec<Checked>,
}

#[pyclass]
pub struct LoadJob {
    /// `None` in a dry run, and at the end. The sender keeps the connection driven, which renews the lease.
    job: ProcessLocal<Option<(Job<RealTransport>, oneshot::Sender<()>)>>,
    group: Py<Group>,
    options: Options,
    content: u128,
    memory: Option<MemoryEstimate>,
}

#[pymethods]
impl LoadJob {
    #[new]
    #[pyo3(signature = (group, options, input, content, as_of_us, prepared_for_us = 0))]
    fn new(
        group: Py<Group>,
        options: &Bound<'_, PyAny>,
        input: String,
        content: u128,
        as_of_us: Option<i64>,
        prepared_for_us: u64,
    ) -> PyResult<Self> {
        let (py, options, Group { group: opened, engine, .. }) = (options.py(), Options::of(options)?, group.get());
        let (request, mut of_job, mut job) = (options.request()?, options.job(), None);
        (of_job.input, of_job.as_of_us) = (Some(input), as_of_us);
        of_job.prepared_for = Duration::from_micros(prepared_for_us);
        if !options.dry_run {
            let (running, ended) = oneshot::channel();
            engine.spawn(async { _ = ended.await });
            job = Some((engine.wait(py, Job::begin(opened, &request, content, &of_job))?.map_err(of_load)?, running));
        }
        Ok(Self { job: job.into(), group, options, content, memory: None })
    }

    /// The encoded ticket, the load time, and whether an earlier run has written rows.
    fn ticket(&mut self, py: Python<'_>) -> PyResult<(Vec<u8>, i64, bool)> {
        let Group { group, engine, .. } = self.group.get();
        let ticket = match &mut *self.job {
            Some((job, _)) => engine.wait(py, job.ticket())?.map_err(of_load)?,
            None => engine
                .wait(py, Ticket::for_checks(group, &self.options.request()?, self.content, &self.options.job()))?
                .map_err(|error| of_load(error.into()))?,
        };
        Ok((ticket.to_bytes(), ticket.load_time_us, ticket.is_resumed))
    }

    fn was_completed(&self) -> bool {
        self.job.as_ref().is_some_and(|(job, _)| job.was_completed())
    }

    fn needs_rows(&self) -> bool {
        self.job.as_ref().is_none_or(|(job, _)| job.needs_rows())
    }

    fn has_other_load_since(&self, py: Python<'_>, before_start_us: u64) -> PyResult<bool> {
        let Some((job, _)) = &*self.job else { return Ok(false) };
        self.group
            .get()
            .engine
            .wait(py, job.has_other_load_since(Duration::from_micros(before_start_us)))?
            .map_err(of_load)
    }

    /// Checks that a replacement fits. Returns its row counts in a dry run.
    fn accept(&mut self, py: Python<'_>, parts: Vec<Measured>) -> PyResult<Option<ReplacedRows>> {
        let (Group { group, engine, .. }, mut stats) = (self.group.get(), InputStats::default());
        for (rows, (bytes, keys, values), level, sample, features) in parts {
            let mut part = InputStats::default();
            (part.rows, part.bytes, part.level, part.sample) = (rows, bytes, level, sample.into_iter().collect());
            (part.key_memory, part.value_memory) = (keys, values);
            part.features = features.into_iter().collect();
            stats.merge(&part);
        }
        if self.options.dry_run {
            self.memory = engine.wait(py, MemoryEstimate::new(group, &stats, self.options.replace))?;
        }
        let checked = match &mut *self.job {
            Some((job, _)) => engine.wait(py, job.check_input(&stats))?.map(|()| None),
            None if self.options.replace => {
                engine.wait(py, Replaced::preview(group, &stats, self.options.job().tolerance))?.map(Some)
            }
            None => Ok(None),
        };
        Ok(checked.map_err(of_load)?.map(ReplacedRows::from))
    }

    fn finish(&mut self, py: Python<'_>, total: Counts) -> PyResult<Finished> {
        self.job.iter_mut().for_each(|(job, _)| job.set_checks(Checked::sum(&total.checks)));
        let total = LoadReport::from(total);
        let report = match self.job.take() {
            Some((job, _running)) => self.group.get().engine.wait(py, job.finish(&total))?.map_err(of_load)?,
            None => stoa_load::JobReport::default(),
        };
        Ok(Finished {
            memory: self.memory.map(Memory::from),
            rows_history_only: if report.has_history { total.rows_not_served() } else { 0 },
            loaded_before: total.was_loaded_before() && report.replaced.is_none(),
            replaced: report.replaced.map(ReplacedRows::from),
            warning: total.warning(),
            notes: [total.notes, report.notes].concat(),
        })
    }

    /// Has no effect after `finish`.
    fn abort(&mut self, py: Python<'_>, total: Counts, can_resume: bool) -> PyResult<()> {
        self.job.iter_mut().for_each(|(job, _)| job.set_checks(Checked::sum(&total.checks)));
        let (engine, total) = (&self.group.get().engine, LoadReport::from(total));
        match self.job.take() {
            Some((job, _running)) if can_resume => engine.wait(py, job.suspend(&total)),
            Some((job, _running)) => engine.wait(py, job.cancel(&total)),
            None => Ok(()),
        }
    }
}

/// The fields of `WriteReport` that are not sums over the parts.
#[derive(IntoPyObject)]
#[pyo3(crate = "crate::fork_safe::derive")]
pub struct Finished {
    memory: Option<Memory>,
    rows_history_only: u64,
    loaded_before: bool,
    replaced: Option<ReplacedRows>,
    warning: Option<&'static str>,
    notes: Vec<String>,
}

/// The generation that a ticket writes to, on the connection of `group`.
#[pyfunction]
pub fn load_target(group: &Group, ticket: &[u8]) -> PyResult<Group> {
    let target = group.group.client().group_of(decode::<Ticket>("ticket", ticket)?.group().clone());
    Ok(Group {
        group: target.into(),
        engine: group.engine.clone().into(),
        opened_at: group.opened_at,
        deprecation: None,
    })
}

#[pyclass]
pub struct LoadPart {
    part: ProcessLocal<Option<Part>>,
    written: ProcessLocal<Option<oneshot::Receiver<Result<LoadReport, LoadFailure>>>>,
    engine: ProcessLocal<Arc<Engine>>,
}

#[pymethods]
impl LoadPart {
    /// Without a number, it only checks the rows.
    #[new]
    fn new(group: &Group, ticket: &[u8], options: &Bound<'_, PyAny>, number: Option<u8>) -> PyResult<Self> {
        let options = Options::of(options)?;
        let mut part = Part::new(decode("ticket", ticket)?, options.request()?);
        if options.replace {
            part.set_replacing();
        }
        let written = number.map(|number| {
            let (writer, (done, written)) =
                (part.writer(group.group.client(), number, options.history_timeout()), oneshot::channel());
            group.engine.spawn(async { _ = done.send(writer.await) });
            written
        });
        Ok(Self { part: Some(part).into(), written: written.into(), engine: group.engine.clone().into() })
    }

    /// Returns the invalid rows, or `None` if a write has failed. `finish` then raises the error.
    fn push(&mut self, batch: &Bound<'_, PyAny>) -> PyResult<Option<Vec<(u64, String)>>> {
        let (py, part) = (batch.py(), self.part.as_mut().ok_or_else(closed)?);
        let bad = with_frame(batch, |frame| py.detach(|| part.push(frame)).map_err(|error| of_load(error.into())))?;
        Ok(bad.map(|rows| rows.into_iter().map(|row| (row.line - 1, row.reason)).collect()))
    }

    fn finish(&mut self, py: Python<'_>) -> PyResult<(Counts, Measured)> {
        let part = self.part.take().ok_or_else(closed)?;
        let checks = Checked::all(part.check_results().all.clone());
        let (mut report, mut stats) = py.detach(|| part.finish());
        if let Some(written) = self.written.take() {
            let written = self.engine.wait(py, written)?.map_err(|_| closed())?.map_err(of_load)?;
            (report.fates, report.rows_before) = (written.fates, written.rows_before);
            report.notes.extend(written.notes);
        }
        stats.limit(SAMPLE_MAX);
        Ok((
            Counts { checks, ..report.into() },
            (
                stats.rows,
                (stats.bytes, stats.key_memory, stats.value_memory),
                stats.level,
                stats.sample.into_iter().collect(),
                stats.features.into_iter().collect(),
            ),
        ))
    }

    /// Sends no incomplete batch, because another attempt would give its number to a complete one.
    fn close(&mut self) {
        *self.part = None;
    }
}

impl From<LoadReport> for Counts {
    fn from(LoadReport { rows_read, rows_bad, rows_before, fates, notes, ignored_columns, .. }: LoadReport) -> Self {
        let RowOutcomes {
            written: rows_written,
            unchanged: rows_unchanged,
            deleted: rows_deleted,
            expired: rows_expired,
            ..
        } = fates;
        Self {
            rows_read,
            rows_bad,
            rows_written,
            rows_unchanged,
            rows_before,
            rows_deleted,
            rows_expired,
            notes,
            ignored_columns,
            checks: Vec::new(),
        }
    }
}

impl From<Counts> for LoadReport {
    fn from(counts: Counts) -> Self {
        let Counts {
            rows_written: written,
            rows_unchanged: unchanged,
            rows_deleted: deleted,
            rows_expired: expired,
            ..
        } = counts;
        let Counts { rows_read, rows_bad, rows_before, notes, .. } = counts;
        let fates = RowOutcomes { written, unchanged, deleted, expired, deleted_until_us: None };
        let rows_acknowledged = written + unchanged + deleted + expired;
        Self { rows_read, rows_bad, rows_before, rows_acknowledged, fates, notes, ..Self::default() }
    }
}

fn closed() -> PyErr {
    invalid("the part is closed")
}
