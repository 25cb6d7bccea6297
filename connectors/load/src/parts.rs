//! Loads whose parts are checked and written by other processes.
//!
//! Each part has one writer session. All attempts at a part must supply the same rows in the same order. They then send
//! the same batches, and a partition applies each of them once.

use std::sync::Arc;
use std::time::Duration;

use stoa_client::Client;
use stoa_env::Transport;
use stoa_protocol::FeatureGroup;
use stoa_protocol::checks::{CheckResults, Checker, Checks, WriteMark};
use stoa_protocol::loads::{Load, LoadOutcome};
use stoa_protocol::map::PartitionSet;

use super::data_age::DataAge;
use super::eviction::EvictionCheck;
use super::job::identity_of;
use super::reading::{Output, channel};
use super::repeat::{Repeat, can_repeat_by_id, unsafe_repeat};
use super::replacement::served_from_us;
use super::run::{check_load_time, partitions_of, transfer};
use super::{
    BadRow, BatchSender, Batcher, Frame, InputStats, Job, JobOptions, LoadError, LoadFailure, LoadReport, LoadRequest,
    LoadSession, Pacer, Progress, Silent, SourceFile,
};

/// All that a process needs to check or write a part. It has no credentials, and is valid only within one release.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Ticket {
    /// The event time of rows that have none.
    pub load_time_us: i64,
    /// Whether an earlier run of the load has written some of it.
    pub is_resumed: bool,
    current: FeatureGroup,
    target: FeatureGroup,
    set: PartitionSet,
    /// The lowest byte is 0. A part puts its number there.
    session: u128,
    now_us: i64,
    check: EvictionCheck,
    checks: Checks,
}
stoa_protocol::wire_struct!(Ticket { load_time_us, is_resumed, current, target, set, session, now_us, check, checks });

impl<T: Transport> Job<T> {
    /// Fixes the sessions and the load time of the parts. A load into aggregates without event IDs first waits for others.
    ///
    /// # Errors
    /// If a partition is unavailable, or the load could count events twice.
    pub async fn ticket(&mut self) -> Result<Ticket, LoadFailure> {
        Box::pin(self.exclude_other_loads(&Silent)).await?;
        if !self.is_rollback && self.needs_rows() {
            self.data_age = Box::pin(DataAge::of_parts(self)).await;
        }
        let (target, set) = (self.target(), partitions_of(self.target())?);
        let name = self.request.name.as_deref().unwrap_or_default();
        let identity = self.request.identity(name, self.session_digest(self.content), target.definition(), &set);
        let found = self.once().unwrap_or(Repeat::Always).session(self, &identity).await?;
        let LoadSession { id, is_known, now_us } = found.session;
        let session = if is_known { id & !0xff } else { id.next_multiple_of(0x100) };
        let load_time_us = self.fixed_time_us().unwrap_or(session as i64);
        if let Some(age) = &self.data_age {
            age.begin_write(self, &self.request.file, load_time_us);
        }
        Ok(Ticket {
            load_time_us,
            is_resumed: is_known,
            current: self.group.definition().clone(),
            target: target.definition().clone(),
            check: Box::pin(self.begin_session(&found, &[])).await?,
            set: found.set,
            checks: self.group.checker().checks().clone(),
            session,
            now_us,
        })
    }
}

impl Ticket {
    /// One for a dry run, whose parts are only checked. The arguments are those of [`Job::begin`].
    ///
    /// # Errors
    /// If the feature group has no partitions, or there is a time although the rows have their own.
    pub async fn for_checks<T: Transport>(
        group: &stoa_client::Group<T>,
        request: &LoadRequest,
        content: u128,
        options: &JobOptions,
    ) -> Result<Self, LoadError> {
        let (at_us, identity) = (request.at_us, identity_of(request, content, options));
        check_load_time(group.definition(), at_us)?;
        let is_earlier_run = |load: &Load| load.identity == identity && load.outcome == LoadOutcome::Finished;
        let is_resumed = options.checks_overlap(group.definition())
            && (group.client().loads(&group.definition().full_name()).await)
                .is_ok_and(|listed| listed.loads.iter().any(is_earlier_run));
        let (now_us, set, current) =
            (group.client().cluster_time_us().await, partitions_of(group)?, group.definition().clone());
        Ok(Self {
            load_time_us: at_us.unwrap_or(now_us),
            is_resumed,
            target: current.clone(),
            current,
            set,
            session: 0,
            checks: group.checker().checks().clone(),
            check: EvictionCheck::default(),
            now_us,
        })
    }

    /// The definition that the rows must fit.
    pub fn group(&self) -> &FeatureGroup {
        &self.target
    }
}

/// Converts the frames of one part.
pub struct Part {
    ticket: Ticket,
    request: LoadRequest,
    /// With the features of the first frame.
    batcher: Option<(Vec<u16>, Batcher)>,
    output: Option<Output>,
    report: LoadReport,
    stats: InputStats,
    checker: Arc<Checker>,
    check_results: CheckResults,
}

impl Part {
    /// It only checks the rows, unless [`Self::writer`] is called first.
    pub fn new(ticket: Ticket, request: LoadRequest) -> Self {
        let checker = Arc::new(Checker::new(&ticket.checks, &ticket.target));
        Self {
            check_results: checker.no_results(),
            checker,
            ticket,
            request,
            batcher: None,
            output: None,
            report: LoadReport::default(),
            stats: InputStats::default(),
        }
    }

    /// For a part of a replacement, whose omitted features are checked with their defaults.
    pub fn set_replacing(&mut self) {
        self.checker = Arc::new(Checker::for_load(&self.ticket.checks, &self.ticket.target, true));
    }

    /// The results so far. Their sum over all parts is for [`Job::set_checks`].
    pub fn check_results(&self) -> &CheckResults {
        &self.check_results
    }

    /// The task that writes the rows as part `number`. It must run on another thread than [`Self::push`].
    pub fn writer<T: Transport>(
        &mut self,
        client: &Client<T>,
        number: u8,
        history_timeout: Option<Duration>,
    ) -> impl Future<Output = Result<LoadReport, LoadFailure>> + use<T> {
        let ((output, input), client) = (channel(), client.clone());
        let Ticket { current, target, set, session, is_resumed, now_us, mut check, checks, .. } = self.ticket.clone();
        self.output = Some(output);
        async move {
            if target.has_aggregates() && set.partitions.iter().any(|partition| client.is_retired(partition.id)) {
                if !can_repeat_by_id(&target) {
                    return Err(unsafe_repeat(&target, "its partitions were split or merged since then"));
                }
                check.needs_ids = true;
            }
            let session = LoadSession { id: session | u128::from(number), is_known: is_resumed, now_us };
            let progress: Arc<dyn Progress> = Arc::new(Silent);
            let pacer =
                history_timeout.map(|timeout| (Pacer::new(client.group_of(current), timeout), progress.clone()));
            let mut target = client.group_of(target);
            if !checks.all.is_empty() {
                target = target.marked(WriteMark::Checked(checks.fingerprint()));
            }
            let sender = BatchSender::new(target.clone(), session, progress, None);
            transfer(input, sender, (&check, &target, session.id), pacer, LoadReport::default()).await
        }
    }

    /// Returns the frame's invalid rows, numbered within the part, or `None` if the writer has failed. Blocks.
    ///
    /// # Errors
    /// If the columns do not fit the feature group, or differ from those of the first frame.
    pub fn push(&mut self, frame: Frame) -> Result<Option<Vec<BadRow>>, LoadError> {
        let (Ticket { target, set, load_time_us, now_us, .. }, request) = (&self.ticket, &self.request);
        let mut source = SourceFile::of_frame(frame, &request.file, target, request.options(*load_time_us))?;
        source.set_checker(self.checker.clone());
        if self.batcher.is_none() {
            self.batcher =
                Some((source.features(), Batcher::new(target, &source.features(), set, request.rows_per_batch)?));
            self.report = LoadReport::of(&source);
        }
        let Some((_, batcher)) = self.batcher.as_mut().filter(|(features, _)| *features == source.features()) else {
            return Err(LoadError::Csv {
                path: request.file.clone(),
                why: "its batches have different columns".into(),
            });
        };
        let (first, mut bad) = (self.report.rows_read, Vec::new());
        for chunk in source.column_chunks()? {
            let chunk = chunk?;
            self.report.add_rows(chunk.len() as u64, chunk.bad.len() as u64, Vec::new());
            if let Some(output) = &mut self.output {
                if batcher.push(&chunk).into_iter().try_for_each(|batch| output.batch(batch)).is_err() {
                    return Ok(None);
                }
            } else {
                self.stats.add(&chunk, &source.features(), served_from_us(target, *now_us));
                self.report.add_event_times(&chunk.rows.event_times, target.expired_before(*now_us));
            }
            bad.extend(chunk.bad.into_iter().map(|row| BadRow { line: first + row.line, ..row }));
        }
        self.check_results.extend(source.check_results().all);
        Ok(Some(bad))
    }

    /// Passes the last batches to the writer, whose report says what was written. This one says what was read. Blocks.
    pub fn finish(self) -> (LoadReport, InputStats) {
        if let Some(mut output) = self.output {
            let mut rest = self.batcher.into_iter().flat_map(|(_, batcher)| batcher.finish());
            _ = rest.try_for_each(|batch| output.batch(batch)).and_then(|()| output.end());
        }
        (self.report, self.stats)
    }
}
