//! One file or frame of a load.

use std::sync::Arc;
use std::time::Duration;

use stoa_client::{Client, Group};
use stoa_env::{BootTime, Clock, RealClock, Transport};
use stoa_files::Remote;
use stoa_protocol::checks::{CheckResults, Checker};
use stoa_protocol::consequence::Accepted;
use stoa_protocol::limits::EVENT_FUTURE_US_MAX;
use stoa_protocol::map::PartitionSet;
use stoa_protocol::table_state::TableState;
use stoa_protocol::{FeatureGroup, Wire};
use xxhash_rust::xxh3::xxh3_64;

use super::frames::is_small;
use super::identity::format_options;
use super::overlap::{OverlapCheck, Shape};
use super::reading::{read_on_a_thread, run_blocking};
use super::removals::MissingFeatures;
use super::repeat::{Repeat, has_kept_session};
use super::replacement::served_from_us;
use super::run::{check_chunks, partitions_of, read_batches, transfer, with_digest};
use super::sync::{TableSync, with_table_results};
use super::{
    BatchSender, Batcher, Frame, HISTORY_TIMEOUT, InputStats, Job, JobOptions, LoadError, LoadFailure, LoadOptions,
    LoadReport, LoadRequest, LoadSession, OnBad, Pacer, Progress, RowOutcomes, Silent, SourceFile, TableInput,
    find_session, run_job,
};

type Opener = dyn Fn(&FeatureGroup, LoadOptions) -> Result<SourceFile, LoadError> + Send + Sync;

/// An input that was opened and matches its feature group. Nothing has been written yet.
pub struct OpenLoad<T: Transport> {
    pub(super) group: Group<T>,
    pub(super) request: LoadRequest,
    pub(super) table: Option<TableInput>,
    /// When opening it began.
    pub(super) opened: BootTime,
    shape: Shape,
    name: String,
    set: PartitionSet,
    open: Arc<Opener>,
    source: Arc<SourceFile>,
    checker: Arc<Checker>,
    digest: u128,
    session: LoadSession,
    history_timeout: Option<Duration>,
    pub(super) report: LoadReport,
    /// The report of a check, and the newest event time.
    pub(super) checked: Option<(LoadReport, Option<i64>)>,
    /// Whether a scan refuses rows that nothing orders. An earlier release may have completed a load with such rows.
    pub(super) checks_order: bool,
    /// For the changes of a table, the results of the checks that judge the whole table.
    table_results: CheckResults,
}

impl<T: Transport> OpenLoad<T> {
    /// Opens the file, and looks up the session of any earlier run.
    ///
    /// # Errors
    /// [`LoadFailure`]; nothing was written.
    pub async fn open(client: &Client<T>, request: &LoadRequest) -> Result<Self, LoadFailure> {
        Self::open_from(None, client, request).await
    }

    /// Like [`Self::open`]. With `remote`, the file of the request is a URL in that storage.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub async fn open_from(
        remote: Option<&Remote>,
        client: &Client<T>,
        request: &LoadRequest,
    ) -> Result<Self, LoadFailure> {
        let opened = client.group(&request.group).await.map_err(LoadFailure::Group)?;
        let (remote, file) = (remote.cloned(), request.file.clone());
        let open = move |group: &_, options| SourceFile::open_from(remote.as_ref(), &file, group, options);
        Self::open_with(opened, request, Arc::new(open)).await
    }

    /// Like [`Self::open`], for a frame, which `request.file` names in messages.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub async fn of_frame(group: &Group<T>, frame: &Frame, request: &LoadRequest) -> Result<Self, LoadFailure> {
        let shape = if is_small(frame, request) { Shape::Live } else { Shape::Batch };
        let (frame, name) = (frame.clone(), request.file.clone());
        let open = move |group: &_, options| SourceFile::of_frame(frame.clone(), &name, group, options);
        Ok(Self { shape, ..Self::open_with(group.clone(), request, Arc::new(open)).await? })
    }

    /// Like [`Self::open`], for the table at `request.file`.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub async fn of_table(client: &Client<T>, table: &TableInput, request: &LoadRequest) -> Result<Self, LoadFailure> {
        let opened = client.group(&request.group).await.map_err(LoadFailure::Group)?;
        let (input, of_input) = (table.clone(), request.clone());
        let open = move |group: &_, options| input.open(&of_input, group, options);
        let mut load = Self { table: Some(table.clone()), ..Self::open_with(opened, request, Arc::new(open)).await? };
        if let Some(missing) = MissingFeatures::of(table, &load.source, load.group())
            && Box::pin(missing.have_no_writer(&load.group, &load.source)).await?
        {
            load.delete_removed_keys()?;
        }
        Ok(load)
    }

    fn delete_removed_keys(&mut self) -> Result<(), LoadError> {
        let source = Arc::get_mut(&mut self.source).expect("nothing has cloned a source that was just opened");
        source.delete_removed_keys();
        (self.digest, self.report.notes) = (source.digest()?, source.notes().to_vec());
        let open = self.open.clone();
        self.open = Arc::new(move |group: &_, options| {
            let mut source = open(group, options)?;
            source.delete_removed_keys();
            Ok(source)
        });
        Ok(())
    }

    async fn open_with(group: Group<T>, request: &LoadRequest, open: Arc<Opener>) -> Result<Self, LoadFailure> {
        let (opened, own_now_us) = (RealClock.boot(), RealClock.wall().0);
        let (options, definition) = (request.options(request.at_us.unwrap_or(own_now_us)), group.definition().clone());
        let opener = open.clone();
        let (source, digest) =
            run_blocking("open the file", move || with_digest(opener(&definition, options)?)).await??;
        let (set, file) = (partitions_of(&group)?, request.file.file_name().unwrap_or_default().to_string_lossy());
        let name = request.name.clone().unwrap_or_else(|| format!("{}:{file}", group.definition().full_name()));
        let identity = request.identity(&name, digest, group.definition(), &set);
        let (session, _) = find_session(group.client(), &identity, own_now_us).await.map_err(LoadFailure::Session)?;
        let (report, source, history_timeout) = (LoadReport::of(&source), Arc::new(source), Some(HISTORY_TIMEOUT));
        let mut load = Self {
            checker: group.checker().clone(),
            group,
            request: request.clone(),
            table: None,
            opened,
            shape: if source.table().is_some_and(|read| read.since.is_some()) { Shape::Batch } else { Shape::Export },
            name,
            set,
            open,
            source,
            digest,
            session,
            history_timeout,
            report,
            checked: None,
            checks_order: true,
            table_results: CheckResults::default(),
        };
        load.set_load_time(request.at_us.unwrap_or(session.now_us)).await?;
        Ok(load)
    }

    /// Sets how long the load waits for an archiver that makes no progress; the default is [`HISTORY_TIMEOUT`]. With
    /// `None` it never waits, and may cause gaps in history.
    pub fn set_history_timeout(&mut self, timeout: Option<Duration>) {
        self.history_timeout = timeout;
    }

    /// The target feature group.
    pub fn group(&self) -> &FeatureGroup {
        self.group.definition()
    }

    /// The file.
    pub fn source(&self) -> &Arc<SourceFile> {
        &self.source
    }

    /// The load's writer session when it was opened. [`Self::write`] decides whether to continue it or start another.
    pub fn session(&self) -> LoadSession {
        self.session
    }

    /// Validates the whole file, and returns its number of rows.
    ///
    /// # Errors
    /// [`LoadFailure::BadRows`], if any of them cannot be written; [`LoadFailure::File`].
    pub async fn check(&mut self, progress: Arc<dyn Progress>) -> Result<u64, LoadFailure> {
        let stats = self.scan(progress).await?;
        self.bad_rows().map_or(Ok(stats.rows), Err)
    }

    /// For the changes of a table, checks that no earlier removal would hide a key that the table has.
    ///
    /// # Errors
    /// If one would, or the cluster cannot be asked.
    pub async fn check_changes(&mut self, tolerance: super::Tolerance) -> Result<(), LoadFailure> {
        let Some(table) = &self.table else { return Ok(()) };
        if let Some(read) = self.source.table() {
            tolerance.check_changes(self.group(), table, read)?;
        }
        let check =
            super::reinserts::check(&self.group, table, &self.request, self.source.clone(), self.session.now_us);
        self.report.notes.extend(Box::pin(check).await?);
        Ok(())
    }

    /// Writes the valid rows of the file.
    ///
    /// # Errors
    /// [`LoadFailure`], with a report of what was written until then.
    pub async fn write(mut self, progress: Arc<dyn Progress>) -> Result<LoadReport, LoadFailure> {
        self.request.on_bad = OnBad::Skip;
        Ok(run_job(vec![self], &JobOptions::default(), progress).await.single()?.0)
    }

    /// Its share of a job's identity. Aggregates would count a renamed file again, because it has another session.
    pub(super) fn content(&self) -> Vec<u8> {
        (self.digest, self.group().has_aggregates().then(|| self.name.clone())).to_bytes()
    }

    /// What decides its events, whatever its name is.
    pub(super) fn events_digest(&self) -> u32 {
        let mut bytes = (self.digest, self.request.at_us).to_bytes();
        format_options(&self.request.map, &self.request.text).iter().for_each(|option| option.put(&mut bytes));
        xxh3_64(&bytes) as u32
    }

    /// Whether a load into aggregates would continue the session of an earlier run, which may be from another schema.
    pub(super) async fn is_repeat(&self) -> Result<bool, LoadFailure> {
        if self.session.is_known || (self.group().schema_version == 1 && self.request.at_us.is_none()) {
            return Ok(self.session.is_known);
        }
        let identity = self.request.identity(&self.name, self.digest, self.group(), &self.set);
        Box::pin(has_kept_session(&self.group, &identity)).await
    }

    /// See [`OverlapCheck::run`]. A resumed load is not checked, because it would find its own events.
    pub(super) async fn check_overlap(
        &self,
        accepted: Accepted,
        progress: Arc<dyn Progress>,
    ) -> Result<(), LoadFailure> {
        if self.is_repeat().await? {
            return Ok(());
        }
        let Self { group, request, source, shape, .. } = self;
        Box::pin(OverlapCheck { group, request, source: source.clone(), shape: *shape, accepted, progress }.run()).await
    }

    /// The upper half of its sessions, if it may be written more than once.
    pub(super) fn session_prefix(&self, job: &Job<T>) -> u64 {
        let identity = self.request.identity(&self.name, job.session_digest(self.digest), self.group(), &self.set);
        identity.hash_under(Repeat::Always.schema(&identity))
    }

    pub(super) async fn set_checker(&mut self, checker: Arc<Checker>) -> Result<(), LoadError> {
        if self.checker.is_empty() && checker.is_empty() {
            return Ok(());
        }
        self.checker = checker;
        self.set_load_time(self.request.at_us.unwrap_or(self.session.now_us)).await
    }

    pub(super) async fn set_load_time(&mut self, time_us: i64) -> Result<(), LoadError> {
        self.report.began_us = self.request.at_us.is_none().then_some(time_us);
        if let Some(source) = Arc::get_mut(&mut self.source) {
            source.set_load_time(time_us);
            source.set_checker(self.checker.clone());
        } else {
            // The caller has kept a clone.
            let (open, group, options) = (self.open.clone(), self.group().clone(), self.request.options(time_us));
            let mut source = run_blocking("open the file", move || open(&group, options)).await??;
            source.set_checker(self.checker.clone());
            self.source = Arc::new(source);
        }
        Ok(())
    }

    pub(super) async fn scan(&mut self, progress: Arc<dyn Progress>) -> Result<InputStats, LoadError> {
        let (source, mut report, now_us) = (self.source.clone(), self.report.clone(), self.session.now_us);
        let (served_from_us, expired_before_us) =
            (served_from_us(self.group(), now_us), self.group().expired_before(now_us));
        let (aborts, checks_order) = (self.request.on_bad == OnBad::Abort, self.checks_order);
        let check = move || {
            let (mut stats, mut order) =
                (InputStats::default(), checks_order.then(|| source.order_check()).transpose()?);
            let features = source.features();
            let found = check_chunks(&source, &*progress, |chunk| {
                stats.add(chunk, &features, served_from_us);
                order.iter_mut().for_each(|order| order.add(chunk));
                report.add_event_times(&chunk.rows.event_times, expired_before_us);
            })?;
            // Invalid rows are reported first.
            if let Some(order) = order.filter(|_| !(aborts && found.rows_bad > 0)) {
                order.finish()?;
            }
            report.add_rows(found.rows_read, found.rows_bad, found.bad);
            Ok::<_, LoadError>((report, stats))
        };
        let (report, stats) = run_blocking("check the file", check).await??;
        self.checked = Some((report, stats.newest_event_us));
        Ok(stats)
    }

    pub(super) fn check_results(&self) -> CheckResults {
        with_table_results(self.source.check_results(), &self.table_results)
    }

    /// For the changes of a table, evaluates the checks with `mostly` for all of its rows.
    pub(super) async fn check_table(&mut self) -> Result<(), LoadError> {
        let rows_bad = self.checked.as_ref().map(|(report, _)| report.rows_bad);
        self.table_results = self.with_table(move |table| table.table_results(rows_bad)).await?;
        Ok(())
    }

    /// For a table that was written with this many invalid rows: its new state, and notes for the report.
    pub(super) async fn table_outcome(&self, rows_bad: u64) -> Result<(Option<TableState>, Vec<String>), LoadError> {
        let results = self.check_results();
        self.with_table(move |table| table.outcome(rows_bad, results)).await
    }

    async fn with_table<R: Default + Send + 'static>(
        &self,
        work: impl FnOnce(TableSync<'_>) -> Result<R, LoadError> + Send + 'static,
    ) -> Result<R, LoadError> {
        let Some(input) = self.table.clone() else { return Ok(R::default()) };
        let (source, group) = (self.source.clone(), self.group().clone());
        let (request, checker) = (self.request.clone(), self.checker.clone());
        let work = move || {
            work(TableSync { input: &input, source: &source, group: &group, request: &request, checker: &checker })
        };
        run_blocking("check the table", work).await?
    }

    pub(super) fn bad_rows(&self) -> Option<LoadFailure> {
        let (report, _) = self.checked.clone().filter(|(report, _)| report.rows_bad > 0)?;
        Some(LoadFailure::BadRows(Box::new(LoadReport { fates: RowOutcomes::default(), ..report })))
    }

    pub(super) fn report_as_written_before(&self) -> LoadReport {
        let (report, _) = self.checked.clone().unwrap_or_default();
        let (rows, fates) = (
            report.rows_read - report.rows_bad,
            RowOutcomes { written: 0, unchanged: report.fates.written, ..report.fates },
        );
        LoadReport { rows_acknowledged: rows, rows_before: rows, fates, ..report }
    }

    /// Adds the upper half of its session to `earlier_inputs`.
    pub(super) async fn write_for(
        &mut self,
        job: &Job<T>,
        repeat: Repeat<'_>,
        earlier_inputs: &mut Vec<u64>,
        progress: Arc<dyn Progress>,
    ) -> Result<LoadReport, LoadFailure> {
        let (target, name, set) = (job.target(), self.name.clone(), partitions_of(job.target())?);
        let identity = job.request.identity(&name, job.session_digest(self.digest), target.definition(), &set);
        let mut found = repeat.session(job, &identity).await?;
        if job.once().is_none() && found.is_of_other_run && self.had_future_rows(found.session.at_us()).await? {
            found = found.restarted(&identity, repeat.schema(&identity));
        }
        let time_us = job.fixed_time_us().unwrap_or(found.session.at_us());
        self.set_load_time(time_us).await?;
        let check = Box::pin(job.begin_session(&found, earlier_inputs)).await?;
        earlier_inputs.push(found.session.prefix());
        let source = self.source.clone();
        let batcher = Batcher::new(target.definition(), &source.features(), &found.set, self.request.rows_per_batch)?;
        let mut batcher = batcher.counted(target.client().bounds_registry());
        batcher.rows_hash = job.data_age.as_ref().map(|age| age.begin_write(job, &self.request.file, time_us));
        // Backlogs are listed under the current generation.
        let pacer = self.history_timeout.map(|timeout| (Pacer::new(self.group.clone(), timeout), progress.clone()));
        let rows_total = self.checked.as_ref().map(|(report, _)| report.rows_read).or(source.rows_total());
        let sender = BatchSender::new(target.clone(), found.session, progress.clone(), rows_total);
        let input = read_on_a_thread(move |send| read_batches(&source, batcher, &*progress, send))?;
        transfer(input, sender, (&check, target, found.session.id), pacer, self.report.clone()).await
    }

    /// Whether a run at this time rejected rows that are valid now.
    async fn had_future_rows(&mut self, time_us: i64) -> Result<bool, LoadError> {
        if self.group().event_time.is_none() {
            return Ok(false);
        }
        let newest_us = match self.checked {
            Some((_, newest_us)) => newest_us,
            None => self.scan(Arc::new(Silent)).await?.newest_event_us,
        };
        Ok(newest_us > Some(time_us.saturating_add(EVENT_FUTURE_US_MAX)))
    }
}
