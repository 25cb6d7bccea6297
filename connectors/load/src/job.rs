//! One load from its record to its outcome, whether its rows come from files, a frame or other processes.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use stoa_client::{AdminError, Group, RunningLoad, WriteError};
use stoa_env::Transport;
use stoa_files::TableRead;
use stoa_protocol::checks::{CheckResults, WriteMark};
use stoa_protocol::generation::{Cause, Fill};
use stoa_protocol::loads::{Load, LoadMode, LoadOutcome};
use stoa_protocol::{ErrorBody, ErrorClass, ErrorCode, FeatureGroup, Wire};
use xxhash_rust::xxh3::xxh3_64;

use super::agreement::is_forbidden;
use super::concurrent_loads::{ReplacementStart, check_not_replaced};
use super::data_age::DataAge;
use super::eviction::log_ends;
use super::identity::{CONCURRENT_QUERIES_MAX, format_options};
use super::later_loads::LaterLoads;
use super::repeat::{Repeat, finished_run};
use super::replacement::Replacement;
use super::report::DIFFERS;
use super::run::{check_load_time, partitions_of};
use super::{InputStats, LoadError, LoadFailure, LoadReport, LoadRequest, OnBad, Replaced, Tolerance, details};

/// How long a load waits for an optional field of its record. It must not depend on the metadata group.
pub(super) const RECORD_LIMIT: Duration = Duration::from_secs(3);

/// The options of a load that [`LoadRequest`] does not have.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct JobOptions {
    /// Replaces all rows.
    pub replace: bool,
    /// What the load may remove or count twice.
    pub tolerance: Tolerance,
    /// For a replacement with the rows that history has for this time.
    pub as_of_us: Option<i64>,
    /// Writes a finished load again even if that changes nothing, unless it applies only once or replaces.
    pub rewrite: bool,
    /// The same as accepting `count-twice` in `tolerance`.
    pub force: bool,
    /// Describes the input in the load's record. The default is its path.
    pub input: Option<String>,
    /// How long the command has run before the job. A replacement is refused if another load has written meanwhile.
    pub prepared_for: Duration,
    /// Set if the input is the changes of a table.
    pub(super) changes: Option<TableRead>,
    /// Whether the input is a frame of a few rows, which are live events rather than a backfill.
    pub(super) is_small: bool,
}

/// What a load did beyond its [`LoadReport`].
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct JobReport {
    /// The estimate of a dry run.
    pub memory: Option<super::MemoryEstimate>,
    /// `None` unless it switched generations.
    pub replaced: Option<Replaced>,
    /// Whether [`LoadReport::rows_not_served`] are archived. Unknown, and false, if there are none.
    pub has_history: bool,
    /// Notes for the user.
    pub notes: Vec<String>,
}

/// A running load. Dropping it is an interruption.
pub struct Job<T: Transport> {
    pub(super) group: Group<T>,
    pub(super) request: LoadRequest,
    pub(super) content: u128,
    pub(super) identity: u64,
    /// Its identities with either value of `on_bad`, which share their sessions.
    pub(super) identities: [u64; 2],
    /// [`details::ROW_FILTER`], or 0.
    pub(super) row_filter: u64,
    pub(super) checks: CheckResults,
    /// Whether checks can refuse it.
    needs_checks: bool,
    tolerance: Tolerance,
    changes: Option<TableRead>,
    pub(super) record: RunningLoad<T>,
    pub(super) replacement: Option<Replacement<T>>,
    pub(super) data_age: Option<DataAge>,
    /// Whether its rows come from history.
    pub(super) is_rollback: bool,
    /// Whether no other load may write between its overlap check and its end.
    pub(super) is_exclusive: bool,
    /// The IDs of the other exclusive loads that had begun to write before its overlap check.
    pub(super) earlier_writers: Vec<u64>,
    /// The earliest start of its sessions, or `i64::MAX` before it has one.
    pub(super) first_session_us: AtomicI64,
    /// For a load that applies once, the result of [`finished_run`].
    finished: Option<(i64, bool)>,
}

impl<T: Transport> Job<T> {
    /// Records the load and, for a replacement, stages a generation. `content` is a digest of the input.
    ///
    /// # Errors
    /// If a replacement cannot start, or the request has a time although the rows have their own.
    pub async fn begin(
        group: &Group<T>,
        request: &LoadRequest,
        content: u128,
        options: &JobOptions,
    ) -> Result<Self, LoadFailure> {
        check_load_time(group.definition(), request.at_us)?;
        let checks = group.checker().checks();
        let marked = (!checks.all.is_empty()).then(|| group.clone().marked(WriteMark::Checked(checks.fingerprint())));
        let group = marked.as_ref().unwrap_or(group);
        let (client, identity) = (group.client(), identity_of(request, content, options));
        let mode = match (options.replace, options.changes) {
            (true, _) => LoadMode::Replace,
            (_, Some(_)) => LoadMode::Changes,
            _ => LoadMode::Merge,
        };
        let input = options.input.clone().unwrap_or_else(|| request.file.display().to_string());
        let mut load = Load::new(group.definition(), mode, &input);
        (load.name, load.identity) = (request.name.clone().unwrap_or_default(), identity);
        details::set(&mut load, details::IS_PREPARING, &true);
        if options.is_small {
            details::set(&mut load, details::IS_SMALL, &true);
        }
        if group.definition().has_aggregates() {
            details::set(&mut load, details::LOG_ENDS, &log_ends(group).await);
        }
        if let Some(as_of_us) = &options.as_of_us {
            details::set(&mut load, details::ROLLBACK_TO, as_of_us);
        }
        let row_filter = if request.on_bad == OnBad::Skip { checks.row_fingerprint() } else { 0 };
        if row_filter != 0 {
            details::set(&mut load, details::ROW_FILTER, &row_filter);
        }
        let is_exclusive =
            options.checks_overlap(group.definition()) && !group.definition().has_event_id() && !options.is_small;
        if is_exclusive {
            details::set(&mut load, details::WANTS_EXCLUSION, &true);
        }
        let record = client.begin_load(load).await;
        let mut job = Self {
            group: group.clone(),
            request: request.clone(),
            content,
            identity,
            identities: [OnBad::Abort, OnBad::Skip]
                .map(|on_bad| identity_of(&LoadRequest { on_bad, ..request.clone() }, content, options)),
            row_filter,
            checks: CheckResults::default(),
            needs_checks: options.as_of_us.is_none() && checks.fingerprint() != 0,
            tolerance: options.tolerance,
            changes: options.changes,
            record,
            replacement: None,
            data_age: None,
            is_rollback: options.as_of_us.is_some(),
            is_exclusive,
            earlier_writers: Vec::new(),
            first_session_us: i64::MAX.into(),
            finished: None,
        };
        if options.replace {
            let fill = match options.as_of_us {
                Some(as_of_us) => Fill::new(Cause::History, identity, as_of_us),
                None => Fill::new(Cause::Replace, identity, client.cluster_time_us().await),
            };
            let start = ReplacementStart { record: job.record_id(), identity, prepared_for: options.prepared_for };
            match Box::pin(Replacement::begin(group, request, fill, start)).await {
                Ok(replacement) => job.replacement = Some(replacement),
                Err(failure) => return Err(job.fail(&LoadReport::default(), failure).await),
            }
            job.record.update(|load| load.generation = job.target().definition().id);
        } else if job.once().is_some() {
            job.finished = finished_run(group, identity).await;
        }
        if !options.replace && job.needs_rows() {
            let wait = Box::pin(await_leader_clocks(group, job.record_id()));
            if let Ok(Some(())) = stoa_env::timeout(RECORD_LIMIT, wait).await {
                job.record.update(|load| details::set(load, details::EXACT_START, &true));
            }
        }
        Ok(job)
    }

    /// The generation to write to.
    pub fn target(&self) -> &Group<T> {
        self.replacement.as_ref().and_then(|replacement| replacement.staged.as_ref()).unwrap_or(&self.group)
    }

    /// False if an earlier run is known to have written all rows.
    pub fn needs_rows(&self) -> bool {
        self.finished.is_none() && self.replacement.as_ref().is_none_or(Replacement::needs_rows)
    }

    /// Whether an earlier run has completed the load, so that checks have nothing left to refuse.
    pub fn was_completed(&self) -> bool {
        self.finished.is_some() || self.replacement.as_ref().is_some_and(|replacement| replacement.staged.is_none())
    }

    /// Checks the input of a replacement, and discards previous generations if its quota needs that.
    ///
    /// # Errors
    /// If it would clear a feature, or there is no memory for it.
    pub async fn check_input(&mut self, input: &InputStats) -> Result<(), LoadFailure> {
        match self.replacement.as_mut().filter(|replacement| replacement.needs_rows()) {
            Some(replacement) => Box::pin(replacement.check_input(input, self.tolerance)).await,
            None => Ok(()),
        }
    }

    /// Switches to the rows of a replacement, and records the outcome. `total` covers the whole input.
    ///
    /// # Errors
    /// If a replacement is incomplete, shrinks the feature group too much, or cannot switch. For any other load, if a
    /// replacement removes some of its rows.
    pub async fn finish(mut self, total: &LoadReport) -> Result<JobReport, LoadFailure> {
        let mut report = JobReport::default();
        let session_us = self.first_session_us.load(Ordering::Relaxed);
        if self.replacement.is_none()
            && self.needs_rows()
            && total.rows_acknowledged > 0
            && let Err(failure) = Box::pin(check_not_replaced(&self.group, session_us)).await
        {
            return Err(self.fail(total, failure).await);
        }
        self.data_age.iter().for_each(|age| age.end(&self, total.rows_read));
        match Box::pin(self.switch(total)).await {
            Ok(replaced) => report.replaced = replaced,
            Err(failure) => return Err(self.fail(total, failure).await),
        }
        report.notes.extend(self.replacement.iter_mut().flat_map(|replacement| replacement.notes.drain(..)));
        if report.replaced.is_some() && total.rows_bad > 0 {
            report
                .notes
                .push("keys that had only invalid rows were removed; `stoa rollback` undoes the replacement".into());
        }
        if let Some((_, true)) = self.finished {
            report
                .notes
                .push(format!("{DIFFERS}this load applies only once, and a replacement has since removed its rows"));
        } else if let (Some((started_us, _)), Some(name)) = (self.finished, &self.request.name)
            && !self.group.definition().has_aggregates()
            && LaterLoads::find(&self.group, (name, self.identity), started_us).await == LaterLoads::WithSameName
        {
            report.notes.push(LaterLoads::note());
        }
        let id = self.target().definition().id;
        report.has_history = total.rows_not_served() > 0 && self.group.client().has_history(id).await;
        self.record.update(|load| {
            load.counts.history_only = if report.has_history { total.rows_not_served() } else { 0 };
            let removed = self.changes.map_or(0, |read| read.rows_removed);
            load.counts.removed = report.replaced.map_or(removed, |of| of.rows_before.saturating_sub(of.rows_after));
        });
        let has_no_changes = self.changes.is_some() && total.rows_read == 0;
        let is_skipped =
            report.replaced.is_none() && (!self.needs_rows() || total.was_loaded_before() || has_no_changes);
        if let Err(error) = self.end(total, if is_skipped { LoadOutcome::Skipped } else { LoadOutcome::Finished }).await
        {
            report.notes.push(format!("the outcome was not recorded for `stoa loads`: {error}"));
        }
        Ok(report)
    }

    /// Records a failure. The staged rows of a replacement stay, so that it can be resumed.
    pub async fn suspend(self, total: &LoadReport) {
        _ = self.end(total, LoadOutcome::Failed).await;
    }

    /// Records a failure, and deletes the staged rows of a replacement.
    pub async fn cancel(self, total: &LoadReport) {
        if let Some(replacement) = &self.replacement {
            replacement.discard().await;
        }
        self.suspend(total).await;
    }

    /// Suspends or cancels the load, depending on the failure. Returns the failure to report.
    pub(super) async fn fail(self, total: &LoadReport, mut failure: LoadFailure) -> LoadFailure {
        if let (LoadFailure::Write { .. }, Some(replacement)) = (&failure, &self.replacement)
            && replacement.was_discarded().await
        {
            let why = "nothing was replaced: the staged rows were discarded, by another command or because a node ran out \
                       of memory. See `stoa status --memory`";
            failure = refused(self.group.definition(), why.into());
        }
        // The staged rows would keep the project at its quota.
        if let (LoadFailure::Write { error, .. }, Some(_)) = (&failure, &self.replacement)
            && stoa_protocol::memory_quota::mentions_refusal(error)
        {
            let why = format!("nothing was replaced, and the staged rows were discarded: {error}");
            failure = refused(self.group.definition(), why);
        }
        match &failure {
            LoadFailure::File(LoadError::Csv { .. }) | LoadFailure::BadRows(_) | LoadFailure::Unaccepted(_) => {
                self.cancel(total).await
            }
            LoadFailure::Group(WriteError::Group { error, .. }) if error.code.class() == ErrorClass::Reject => {
                self.cancel(total).await;
            }
            _ => self.suspend(total).await,
        }
        failure
    }

    pub(super) fn record_id(&self) -> u64 {
        let mut id = 0;
        self.record.update(|load| id = load.id);
        id
    }

    /// Tells replacements that it is about to write. If that fails, [`check_not_replaced`] still protects its rows.
    pub(super) async fn end_preparation(&self) {
        let mut was_preparing = false;
        self.record.update(|load| {
            was_preparing = details::get(load, details::IS_PREPARING) == Some(true);
            details::set(load, details::IS_PREPARING, &false);
        });
        if was_preparing && self.replacement.is_none() && self.record.is_recorded() {
            _ = self.record.save().await;
        }
    }

    /// The load time, unless it is the start of the writer session.
    pub(super) fn fixed_time_us(&self) -> Option<i64> {
        let started_us = self.replacement.as_ref().map(|replacement| replacement.started_us);
        self.request.at_us.or(started_us).or(self.finished.map(|(started_us, _)| started_us))
    }

    /// The rule for a load that must not be written twice.
    pub(super) fn once(&self) -> Option<Repeat<'static>> {
        let is_once = self.request.name.is_some() || self.group.definition().has_aggregates();
        if self.replacement.is_some() {
            Some(Repeat::Never)
        } else {
            is_once.then_some(Repeat::IfUndone(self.identity))
        }
    }

    async fn switch(&mut self, total: &LoadReport) -> Result<Option<Replaced>, LoadFailure> {
        let Some(replacement) = &mut self.replacement else { return Ok(None) };
        LoadFailure::of_checks(&self.checks, true, total)
            .filter(|_| replacement.staged.is_some())
            .map_or(Ok(()), Err)?;
        if total.rows_bad > 0 && self.request.on_bad == OnBad::Abort && replacement.staged.is_some() {
            return Err(LoadFailure::BadRows(Box::new(total.clone())));
        }
        if self.needs_checks && self.checks.all.is_empty() && total.rows_read > 0 && replacement.staged.is_some() {
            let why = "nothing was replaced: the results of its checks are missing; pass them to `Job::set_checks`";
            return Err(refused(self.group.definition(), why.into()));
        }
        let (valid, received) = (total.rows_read - total.rows_bad, total.rows_acknowledged);
        if valid != received {
            let why =
                format!("nothing was replaced: the input has {valid} valid rows, but the cluster received {received}");
            return Err(refused(self.group.definition(), why));
        }
        replacement.switch(received, self.tolerance).await
    }

    async fn end(self, total: &LoadReport, outcome: LoadOutcome) -> Result<(), AdminError> {
        self.record.update(|Load { counts, .. }| {
            (counts.read, counts.bad, counts.written) = (total.rows_read, total.rows_bad, total.fates.written);
            (counts.unchanged, counts.deleted, counts.expired) =
                (total.fates.unchanged, total.fates.deleted, total.fates.expired);
        });
        let recorded = self.record.end(outcome).await;
        if let Some(replacement) = self.replacement {
            replacement.release().await;
        }
        recorded
    }
}

/// Records a load that was refused before its [`Job`] could begin, so that data health reports it.
pub async fn record_refusal<T: Transport>(group: &Group<T>, mode: LoadMode, input: &str) {
    let mut load = Load::new(group.definition(), mode, input);
    details::set(&mut load, details::WROTE_NOTHING, &true);
    _ = stoa_env::timeout(RECORD_LIMIT, group.client().begin_load(load).await.end(LoadOutcome::Failed)).await;
}

pub(super) fn identity_of(request: &LoadRequest, content: u128, options: &JobOptions) -> u64 {
    let mut bytes = ((content, request.name.clone()), (request.at_us, options.as_of_us)).to_bytes();
    (request.rows_per_batch as u64, request.on_bad == OnBad::Skip).put(&mut bytes);
    format_options(&request.map, &request.text).iter().for_each(|option| option.put(&mut bytes));
    xxh3_64(&bytes)
}

/// A refusal that no acceptance can override uses the variant for unusable input.
pub(super) fn refused(group: &FeatureGroup, why: String) -> LoadFailure {
    LoadError::Csv { path: group.full_name().into(), why }.into()
}

/// Converts the error of a metadata request, and keeps its code.
pub(super) fn failed(group: &FeatureGroup) -> impl Fn(AdminError) -> LoadFailure {
    |error| {
        let error = match error {
            AdminError::Rejected { error, .. } => error.to_body(),
            other => ErrorBody::new(ErrorCode::NoQuorum, format!("{other}; run the same load again")),
        };
        LoadFailure::Group(WriteError::Group { group: format!("a generation of {}", group.full_name()), error })
    }
}

/// Ignores a missing permission, which the write reports.
pub(super) fn unless_forbidden<V: Default>(result: Result<V, AdminError>) -> Result<V, AdminError> {
    result.or_else(|error| if is_forbidden(&error) { Ok(V::default()) } else { Err(error) })
}

/// Waits until every partition leader's clock has passed the start of a record. `None` if that cannot be confirmed.
///
/// The start must be earlier than all writes of the load, so that a rollback to that time undoes them. The metadata
/// leader dates the start, partition leaders date the writes, and their clocks can differ slightly.
async fn await_leader_clocks<T: Transport>(group: &Group<T>, record: u64) -> Option<()> {
    let client = group.client();
    let loads = client.loads(&group.definition().full_name()).await.ok()?.loads;
    let started_us = loads.iter().find(|load| load.id == record)?.started_us;
    let partitions = Vec::from_iter(partitions_of(group).ok()?.partitions.iter().map(|partition| partition.id));
    let waits = stream::iter(partitions).map(|partition| async move {
        loop {
            let now_us = client.newest_session(partition, 0, RECORD_LIMIT).await.ok()??.time_us;
            if now_us > started_us {
                return Some(());
            }
            stoa_env::sleep(Duration::from_micros(started_us.abs_diff(now_us) + 1)).await;
        }
    });
    waits.buffer_unordered(CONCURRENT_QUERIES_MAX).collect::<Vec<_>>().await.into_iter().collect()
}
