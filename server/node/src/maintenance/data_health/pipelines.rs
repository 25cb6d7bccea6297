//! The data health problems that the metadata leader finds without asking other nodes, such as failed loads, lagging
//! mirrors and overdue erasures.

use std::collections::BTreeSet;

use stoa_protocol::FeatureGroup;
use stoa_protocol::about::Subject;
use stoa_protocol::checks::CheckOutcome;
use stoa_protocol::data_health::{Problem, kind};
use stoa_protocol::federation_status::MirrorStatus;
use stoa_protocol::history::{HistoryState, HistoryStatus};
use stoa_protocol::loads::{Load, LoadOutcome, Loads};
use stoa_protocol::restore_step::HistoryTakeovers;
use stoa_protocol::source_status::{SourceState, SourceStatus};
use stoa_raft::metadata::ClusterMetadata;

use super::event_ids::horizon_notice;
use super::findings::Findings;
use super::local::check_problem;
use super::{DataHealthMonitor, duration, subject_of};

/// A failed load is reported until the next one ends, or for this long: a weekend.
const FAILED_LOAD_US_MAX: i64 = 3 * 86_400_000_000;
/// The most overdue erasures that are counted, because their states are costly to compute.
const ERASURES_MAX: usize = 100;
/// The threshold of the alert `StoaMirrorLagging`.
const MIRROR_LAG_US_MAX: i64 = 30_000_000;

impl DataHealthMonitor {
    pub(super) async fn evaluate_pipelines(
        &self,
        state: &ClusterMetadata,
        groups: &[&FeatureGroup],
        findings: &mut Findings,
    ) {
        let (catalog, now_us) = (&state.catalog, findings.now_us);
        let ids = |of: HistoryTakeovers| BTreeSet::from_iter(of.all.iter().filter_map(|of| state.group_id(&of.group)));
        let (undecided, unfinished) = (ids(state.undecided_takeovers()), ids(state.takeovers()));
        let (skipped_rebuilds, corrections) = (state.skipped_rebuilds(), state.corrections());
        for page in groups.chunks(64) {
            for group in page.iter().filter(|group| catalog.is_primary(&group.project)) {
                findings.add_evaluated(kind::FAILING, Some(subject_of(group)), None);
                evaluate_loads(state, group, findings);
                findings.notices.extend(horizon_notice(group));
                let skipped_us = skipped_rebuilds.get(&group.id);
                findings.problems.extend(match group.has_aggregates() {
                    true => skipped_us.and_then(|us| skipped_rebuild_problem(group, now_us - us)),
                    false => skipped_us.map(|_| skipped_refill_problem(group)),
                });
                findings.problems.extend(undecided.contains(&group.id).then(|| undecided_takeover_problem(group)));
                findings.problems.extend(unfinished.contains(&group.id).then(|| unfinished_takeover_problem(group)));
                let corrected_us = corrections.get(&group.id);
                findings.problems.extend(corrected_us.and_then(|us| correction_problem(state, group, now_us - us)));
                let history = catalog.history(group.id).filter(|_| !state.is_restoring(group.id));
                findings.problems.extend(history.and_then(|of| history_problem(&state.records.status(of, now_us))));
            }
            tokio::task::yield_now().await;
        }
        for source in catalog.sources().filter(|source| catalog.is_primary(&source.definition.project)) {
            let mismatches = state.progress.counts(source.epoch).mismatches().len();
            findings.problems.extend(source_problem(&state.progress.status(source, now_us), mismatches));
        }
        findings.problems.extend(
            self.federation.status_of(state, &stoa_catalog::Principal::Node).mirrors.iter().filter_map(mirror_problem),
        );
        if !state.erasures.is_empty() {
            findings.add_evaluated(kind::ERASURE, None, None);
        }
        findings.problems.extend(erasure_problem(state, now_us));
    }
}

/// Each check is evaluated on the last load that it applied to, so that one job cannot hide the failure of another.
fn evaluate_loads(state: &ClusterMetadata, group: &FeatureGroup, findings: &mut Findings) {
    let now_us = findings.now_us;
    let Loads { mut loads, tables, .. } = state.loads.list(group, &state.catalog, now_us);
    findings.problems.extend(super::tables::table_problems(group, &tables));
    loads.retain(|load| load.outcome != LoadOutcome::Running && now_us - load.updated_us < FAILED_LOAD_US_MAX);
    loads.sort_by_key(|load| std::cmp::Reverse(load.updated_us));
    let mut failure = loads.first().and_then(|load| load_problem(group, load, now_us));
    let mut unevaluated = state.catalog.checks(group).all;
    for (at, load) in loads.iter().enumerate().filter(|(_, load)| load.outcome != LoadOutcome::RolledBack) {
        for result in load.checks().iter().filter(|result| result.outcome() != CheckOutcome::Skipped) {
            let is_last = unevaluated.extract_if(.., |check| check.name == result.name).count() > 0;
            if !is_last || result.outcome() == CheckOutcome::Passed {
                continue;
            }
            // If this check refused the latest load, report only the check, because it gives the reason.
            failure.take_if(|_| at == 0 && !result.warns && load.counts.written == 0);
            let writes = format!("the load of {} {} ago", load.input, duration(now_us - load.updated_us));
            let problem = check_problem(group, result, &writes);
            findings.problems.retain(|other| (&other.subject, &other.labels) != (&problem.subject, &problem.labels));
            findings.problems.push(problem);
        }
    }
    findings.problems.extend(failure);
}

fn load_problem(group: &FeatureGroup, load: &Load, now_us: i64) -> Option<Problem> {
    let outcome = match load.outcome {
        LoadOutcome::Failed => "failed",
        LoadOutcome::Interrupted => "was interrupted",
        _ => return None,
    };
    let cause = format!("The last load, of {}, {outcome} {} ago.", load.input, duration(now_us - load.updated_us));
    let unchanged = match group.has_aggregates() && !group.has_event_id() {
        true => " with the same input and options, or with `--replace`. Otherwise events count twice",
        false => "",
    };
    let problem = Problem::new(kind::FAILING, "load", Some(Subject::Group(load.group.clone())), cause)
        .with_remedy(&format!("See `stoa loads {}` and the job's output, then run it again{unchanged}.", load.group))
        .with_figure("rows_read", load.counts.read as f64)
        .with_figure("rows_written", load.counts.written as f64);
    Some(problem)
}

fn history_problem(history: &HistoryStatus) -> Option<Problem> {
    let (cause, remedy) = match history.state() {
        HistoryState::NoArchiver => ("Its history has no archiver.".into(), "Start `stoa archive`."),
        HistoryState::Stalled => (
            format!("Its archiver is stalled: {}", history.report.problem),
            "Fix the cause; the archiver then continues.",
        ),
        HistoryState::Archiving if history.report.open_gaps == 0 => return None,
        HistoryState::Archiving => ("Its history has an open gap.".into(), "Review it with `stoa history gaps`."),
    };
    let mut problem = Problem::new(kind::FAILING, "history", Some(Subject::Group(history.group.clone())), cause);
    problem.is_warning = history.state() == HistoryState::Archiving;
    Some(problem.with_remedy(remedy).with_figure("open_gaps", history.report.open_gaps as f64))
}

fn undecided_takeover_problem(group: &FeatureGroup) -> Problem {
    let cause = "It was recovered without a decision about its history, which may have newer values.";
    let remedy = "If this cluster replaces the original, run `stoa history takeover --confirm`, and the archiver refills \
                  it. For a staging copy, run `stoa history takeover --decline`.";
    Problem::new(kind::FAILING, "takeover", Some(subject_of(group)), cause.into()).with_remedy(remedy)
}

fn unfinished_takeover_problem(group: &FeatureGroup) -> Problem {
    let cause = "The archiver has yet to finish its takeover, so it may lack writes that its history has.";
    let step = if group.has_aggregates() { "rebuild" } else { "refill" };
    let remedy = format!("Keep the archiver running. If its {step} does not finish, its log says why.");
    Problem::new(kind::FAILING, "takeover", Some(subject_of(group)), cause.into()).with_remedy(&remedy)
}

/// The problem ends when the rows are replaced.
fn skipped_refill_problem(group: &FeatureGroup) -> Problem {
    let name = group.full_name();
    let cause = "A recovery has undone a replacement or rollback of its rows, which a refill cannot repeat.";
    let remedy = format!(
        "Replace the rows again, or run `stoa rollback {name} --to TIME` with a time just before the loss. To keep \
         them, run `stoa history takeover {name} --decline`."
    );
    Problem::new(kind::FAILING, "refill", Some(subject_of(group)), cause.into()).with_remedy(&remedy)
}

/// The problem ends when the lost events have left every window.
fn skipped_rebuild_problem(group: &FeatureGroup, age_us: i64) -> Option<Problem> {
    is_in_a_window(group, age_us).then(|| {
        let cause = "Its aggregates lack events that a recovery has lost. The archiver could not rebuild them.";
        let remedy = format!("Run `stoa rebuild {}`, which says what history lacks.", group.full_name());
        let mut problem = Problem::new(kind::FAILING, "rebuild", Some(subject_of(group)), cause.into());
        problem.is_warning = true;
        problem.with_remedy(&remedy)
    })
}

/// The problem ends when the earlier records have left every window.
fn correction_problem(state: &ClusterMetadata, group: &FeatureGroup, age_us: i64) -> Option<Problem> {
    is_in_a_window(group, age_us).then(|| {
        let cause = "A source was corrected, and its aggregates still have the earlier records as they were read then.";
        let remedy = match state.catalog.is_offline(group) {
            true => "Define a new version, with a source that reads the records again.".into(),
            false => format!(
                "Run `stoa rebuild {}`. If Kafka no longer has those records, replace the rows, or accept the records \
                 as they are with --allow-incomplete.",
                group.full_name()
            ),
        };
        let mut problem = Problem::new(kind::FAILING, "correction", Some(subject_of(group)), cause.into());
        problem.is_warning = true;
        problem.with_remedy(&remedy)
    })
}

fn is_in_a_window(group: &FeatureGroup, age_us: i64) -> bool {
    group.aggregates().any(|(_, of)| of.covers(age_us))
}

fn source_problem(source: &SourceStatus, mismatches: usize) -> Option<Problem> {
    let name = source.definition.full_name();
    let status = format!("See `stoa source status {name}`.");
    let (cause, remedy) = match source.state() {
        SourceState::NoWorker => ("No worker runs this source.".into(), "Start `stoa ingest`."),
        SourceState::Stopped => (format!("It has stopped: {}", source.stopped.as_ref()?), status.as_str()),
        SourceState::Stalled => (format!("It is stalled: {}", source.problem()?), status.as_str()),
        SourceState::Running if mismatches > 0 => ("A path or its filter matches nothing.".into(), status.as_str()),
        SourceState::Running | SourceState::Paused => return None,
    };
    let mut problem = Problem::new(kind::FAILING, "source", Some(Subject::Source(name)), cause).with_remedy(remedy);
    problem.is_warning = source.state() == SourceState::Running;
    Some(
        problem
            .with_label("group", &source.definition.group.to_string())
            .with_figure("lag_records", source.lag() as f64),
    )
}

/// The problem for overdue erasures. Every caller sees it, so it names no erasure, entity or table.
fn erasure_problem(state: &ClusterMetadata, now_us: i64) -> Option<Problem> {
    let deadlines = Vec::from_iter(state.overdue_erasures(now_us).take(ERASURES_MAX).map(|of| of.deadline_us));
    let late_us = now_us.saturating_sub(*deadlines.iter().min()?);
    let cause = match deadlines.len() {
        1 => format!("An erasure is {} past its deadline.", duration(late_us)),
        count => format!("At least {count} erasures are up to {} past their deadlines.", duration(late_us)),
    };
    let problem = Problem::new(kind::ERASURE, "overdue", None, cause)
        .with_remedy("Run `stoa forget purge`, which names what it is waiting for.");
    Some(problem.with_figure("erasures", deadlines.len() as f64).with_figure("overdue_seconds", late_us as f64 / 1e6))
}

fn mirror_problem(mirror: &MirrorStatus) -> Option<Problem> {
    let cause = match (&mirror.problem, mirror.lag_us) {
        (Some(problem), _) => format!("Its mirror is stalled: {problem}"),
        (None, Some(us)) if us > MIRROR_LAG_US_MAX => {
            format!("Its mirror is {} behind cluster {}.", duration(us), mirror.source)
        }
        _ => return None,
    };
    let mut problem = Problem::new(kind::FAILING, "mirror", Some(Subject::Group(mirror.group.clone())), cause);
    problem.is_warning = mirror.problem.is_none();
    problem.figures.extend(mirror.lag_us.map(|us| ("lag_seconds".into(), us as f64 / 1e6)));
    Some(problem.with_remedy("See `stoa federation status`."))
}
