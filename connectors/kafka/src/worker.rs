//! `stoa ingest`: runs a thread for each source, follows changes in the catalog, and reports progress.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use stoa_client::{AdminError, ConnectError};
use stoa_protocol::source_counts::CountsReport;
use stoa_protocol::source_status::{REPORT_INTERVAL_US, ReportKind, SourceReport, SourceStatus};
use stoa_protocol::{MapVersion, Wire};
use tokio::runtime::Handle;
use tokio::signal::unix::{SignalKind, signal};

use crate::cluster::Cluster;
use crate::job::ClusterOptions;
use crate::kafka::Kafka;
use crate::memory::Memory;
use crate::progress::Progress;
use crate::run::Run;
use crate::source::Source;

/// How often the catalog is checked and progress is reported.
const TICK: Duration = Duration::from_millis(500);
/// How long a failed run waits before it is started again.
const RESTART_DELAY: Duration = Duration::from_secs(10);
/// The least time between two log lines for one stall. Its cause, such as a TLS error, may be known only after the first.
const STALL_LOG_INTERVAL: Duration = Duration::from_secs(30);
/// How long a shutdown waits for writes in flight, and then for the consumers to leave their groups.
const SHUTDOWN_WAIT: Duration = Duration::from_secs(7);
/// The counters in one report, which becomes one log entry. Further ones wait for the next tick.
const COUNTS_BYTES_MAX: usize = 512 << 10;

/// Runs the sources in `only`, or all that the caller may write, until a signal arrives.
pub fn run(
    runtime: &Handle,
    options: &ClusterOptions,
    kafka: Kafka,
    only: &[String],
    name: Option<String>,
) -> anyhow::Result<u8> {
    let signals = watch_signals(runtime)?;
    let cluster = loop {
        match connect(runtime, options, only) {
            Err(error) if is_outage(&error) => tracing::warn!("waiting for the cluster: {error:#}"),
            result => break result?,
        }
        if signals.recv_timeout(TICK).is_ok() {
            return Ok(0);
        }
    };
    let name = name.unwrap_or_else(|| format!("{}-{}", stoa_env::os::host_name(), std::process::id()));
    tracing::info!("worker {name} started");
    let mut worker = Worker {
        cluster,
        kafka: Arc::new(kafka),
        memory: Arc::default(),
        only,
        name,
        version: None,
        running: BTreeMap::new(),
    };
    worker.cluster.enter_timeline();
    let mut last_error = None;
    loop {
        worker.forget_failed_runs();
        let error = worker.tick().err();
        match (&error, &last_error) {
            (Some(error), None) => tracing::warn!("cannot store checkpoints; retrying: {error:#}"),
            (None, Some(_)) => tracing::info!("storing checkpoints again"),
            _ => {}
        }
        last_error = error;
        if signals.recv_timeout(TICK).is_ok() {
            worker.shut_down();
            return Ok(0);
        }
    }
}

fn connect(runtime: &Handle, options: &ClusterOptions, only: &[String]) -> anyhow::Result<Cluster> {
    let cluster = Cluster::connect(runtime, options)?;
    only.iter().try_for_each(|name| cluster.runnable_source(name).map(drop))?;
    if !cluster.sources(None)?.sources.iter().any(|source| source.may_run) {
        tracing::warn!("there is no source whose feature group this worker may write; waiting for `stoa apply`");
    }
    Ok(cluster)
}

fn is_outage(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(ConnectError::NotReached { .. }))
        || matches!(error.downcast_ref(), Some(AdminError::NotDone { .. }))
}

fn watch_signals(runtime: &Handle) -> anyhow::Result<Receiver<()>> {
    let (_context, (sender, receiver)) = (runtime.enter(), mpsc::channel());
    for kind in [SignalKind::terminate(), SignalKind::interrupt()] {
        let (mut signals, sender) = (signal(kind)?, sender.clone());
        runtime.spawn(async move {
            while signals.recv().await.is_some() {
                _ = sender.send(());
            }
        });
    }
    Ok(receiver)
}

struct Worker<'a> {
    cluster: Cluster,
    kafka: Arc<Kafka>,
    memory: Arc<Memory>,
    only: &'a [String],
    name: String,
    /// The version of the cluster metadata that `running` reflects.
    version: Option<MapVersion>,
    running: BTreeMap<String, Running>,
}

struct Running {
    run: Arc<Run>,
    thread: JoinHandle<()>,
    started: Instant,
    /// The last report that the cluster stored, and when.
    reported: Option<(SourceReport, i64)>,
    /// The last problem that was logged, and when.
    logged: Option<(String, Instant)>,
    /// Sent unchanged until the cluster confirms it, so that it counts once.
    counts: Option<CountsReport>,
}

impl Worker<'_> {
    /// The next tick starts them again.
    fn forget_failed_runs(&mut self) {
        let has_failed = |running: &Running| running.thread.is_finished() && running.started.elapsed() > RESTART_DELAY;
        if self.running.extract_if(.., |_, running| has_failed(running)).count() > 0 {
            self.version = None;
        }
    }

    fn tick(&mut self) -> anyhow::Result<()> {
        if self.cluster.has_left_timeline() {
            tracing::info!("the cluster has started a new timeline; continuing from its stored checkpoints");
            self.running.clear();
            self.version = None;
            self.cluster.enter_timeline();
        }
        let taken_us = self.cluster.now_us();
        let snapshot =
            |(name, running): (&String, &mut Running)| (name.clone(), running.run.clone(), running.snapshot(taken_us));
        let snapshots = Vec::from_iter(self.running.iter_mut().map(snapshot));

        // Progress counts only if the definitions were still current afterwards. Otherwise the next run reads those
        // records again, so a record produced after `stoa apply` is always decoded by the new definition.
        if self.version != Some(self.cluster.report(&self.name, Vec::new())?) {
            self.follow_catalog()?;
        }
        let now_us = self.cluster.now_us();
        let reports = Vec::from_iter(snapshots.into_iter().filter_map(|(name, run, progress)| {
            let running = self.running.get(&name).filter(|running| Arc::ptr_eq(&running.run, &run))?;
            let report = progress.report(run.source.status.epoch, now_us);
            running.is_news(&report, now_us).then_some((name, report))
        }));
        self.report(reports.iter().map(|(_, report)| report.clone()).collect())?;
        for (name, report) in reports {
            self.running.entry(name.clone()).and_modify(|running| running.was_reported(&name, report, now_us));
        }
        Ok(())
    }

    /// Sends reports, with the counters that have waited longest.
    fn report(&mut self, reports: Vec<SourceReport>) -> anyhow::Result<()> {
        let (mut counts, mut bytes) =
            (Vec::from_iter(self.running.values().filter_map(|running| running.counts.clone())), 0);
        counts.sort_by_key(|counts| counts.id);
        counts.retain(|counts| {
            bytes += counts.to_bytes().len();
            bytes <= COUNTS_BYTES_MAX
        });
        if !reports.is_empty() || !counts.is_empty() {
            self.cluster.report_counts(&self.name, reports, &counts)?;
        }
        for running in self.running.values_mut() {
            running.counts.take_if(|own| counts.iter().any(|sent| sent.epoch == own.epoch));
        }
        Ok(())
    }

    fn follow_catalog(&mut self) -> anyhow::Result<()> {
        self.version = None;
        let details = self.cluster.source_details(None)?;
        let is_wanted =
            |source: &SourceStatus| self.only.is_empty() || self.only.contains(&source.definition.full_name());
        let wanted = details.answer.sources.iter().filter(|source| source.may_run && is_wanted(source));
        let wanted: BTreeMap<_, _> = wanted.map(|source| (source.definition.full_name(), source)).collect();
        for (name, _) in self.running.extract_if(.., |name, _| !wanted.contains_key(name)) {
            tracing::info!(
                "source {name} was dropped or moved to another cluster, or this worker may no longer run it"
            );
        }
        for (name, source) in wanted {
            let group = self.cluster.group(source)?;
            let extensions = details.extensions(source);
            let is_active = !source.paused && source.stopped.is_none();
            let is_same = |run: &Run| {
                run.source.matches(source, &extensions)
                    && run.source.group.definition() == group.definition()
                    && run.source.has_checks_of(&group)
            };
            if let Some(running) = self.running.get(&name).filter(|running| is_same(&running.run)) {
                running.run.is_active.store(is_active, Ordering::Relaxed);
                continue;
            }
            tracing::info!("source {name} writes topic {} to {}", source.definition.topic, source.definition.group);
            let source = Source { status: source.clone(), extensions, group };
            let (must_end, has_ended, progress) = Default::default();
            let run = Arc::new(Run { source, is_active: AtomicBool::new(is_active), must_end, has_ended, progress });
            let thread = self.spawn(&name, run.clone())?;
            self.running.insert(
                name,
                Running { run, thread, started: Instant::now(), reported: None, logged: None, counts: None },
            );
        }
        self.version = Some(details.answer.version);
        Ok(())
    }

    fn spawn(&self, name: &str, run: Arc<Run>) -> std::io::Result<JoinHandle<()>> {
        let (cluster, kafka, worker) = (self.cluster.clone(), self.kafka.clone(), self.name.clone());
        let memory = self.memory.clone();
        let span = tracing::error_span!("source", name);
        std::thread::Builder::new().name("source".into()).stack_size(8 << 20).spawn(move || {
            let read = std::panic::AssertUnwindSafe(|| span.in_scope(|| run.read(&cluster, &kafka, &memory, &worker)));
            match std::panic::catch_unwind(read) {
                Ok(Ok(())) => {}
                Ok(Err(error)) => run.progress().stalled = Some(format!("{error:#}")),
                Err(_) => run.progress().stalled = Some("internal error; see the worker's log".into()),
            }
            run.has_ended.store(true, Ordering::Release);
        })
    }

    fn shut_down(mut self) {
        tracing::info!("shutting down");
        self.running.values().for_each(|running| running.run.must_end.store(true, Ordering::Relaxed));
        self.wait_for(|running| running.run.has_ended.load(Ordering::Acquire));
        let leave = |worker: &Self| {
            let report = |epoch| SourceReport { epoch, kind: ReportKind::Leave, partitions: Vec::new(), problem: None };
            worker.cluster.report(
                &worker.name,
                worker.running.values().map(|running| report(running.run.source.status.epoch)).collect(),
            )
        };
        if let Err(error) = self.tick().and_then(|()| leave(&self)) {
            tracing::warn!("cannot store the last checkpoints, so some records will be read again: {error:#}");
        }
        // The last tick may have started new runs.
        self.running.values().for_each(|running| running.run.must_end.store(true, Ordering::Relaxed));
        self.wait_for(|running| running.thread.is_finished());
    }

    fn wait_for(&self, is_done: impl Fn(&Running) -> bool) {
        let started = Instant::now();
        while !self.running.values().all(&is_done) && started.elapsed() < SHUTDOWN_WAIT {
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

impl Running {
    /// Copies the progress, and takes the counters that belong to its checkpoints.
    fn snapshot(&mut self, now_us: i64) -> Progress {
        let mut progress = self.run.progress();
        if self.counts.is_none() && !progress.counts.is_empty() {
            let counts = std::mem::take(&mut progress.counts);
            self.counts = Some(CountsReport::new(self.run.source.status.epoch, now_us as u64, counts));
        }
        progress.clone()
    }

    fn is_news(&self, report: &SourceReport, now_us: i64) -> bool {
        let is_due = |at_us| !(0..REPORT_INTERVAL_US - TICK.as_micros() as i64).contains(&(now_us - at_us));
        self.reported.as_ref().is_none_or(|(last, at_us)| last != report || is_due(at_us))
    }

    fn was_reported(&mut self, name: &str, report: SourceReport, now_us: i64) {
        let had_problem =
            self.reported.as_ref().is_some_and(|(last, _)| last.kind == ReportKind::Progress && last.problem.is_some());
        let is_new = |problem: &String| {
            self.logged.as_ref().is_none_or(|(last, at)| last != problem && at.elapsed() >= STALL_LOG_INTERVAL)
        };
        match (&report.problem, report.kind) {
            (Some(reason), ReportKind::Stop) => {
                tracing::error!("source {name} stopped: {reason}");
                // The cluster's state decides from here on; the stop has raised its version.
                self.run.is_active.store(false, Ordering::Relaxed);
                self.run.progress().must_stop = None;
            }
            (Some(problem), _) if !had_problem || is_new(problem) => {
                tracing::warn!("source {name} is stalled: {problem}");
                self.logged = Some((problem.clone(), Instant::now()));
            }
            (None, _) if had_problem => tracing::info!("source {name} is no longer stalled"),
            _ => {}
        }
        self.reported = Some((report, now_us));
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.run.must_end.store(true, Ordering::Relaxed);
    }
}
