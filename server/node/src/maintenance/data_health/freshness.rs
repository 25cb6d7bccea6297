//! Finds stale and empty feature groups. The verdict comes from the stored rows, so it follows restarts, splits,
//! restores and rollbacks without any state of its own. Load records tell which rows only repeat earlier data.

use std::collections::BTreeSet;

use stoa_catalog::Catalog;
use stoa_protocol::about::Subject;
use stoa_protocol::data_health::{Freshness, Problem, kind};
use stoa_protocol::freshness::{FeatureFreshness, FreshnessShare, GroupProbe, TimeSample};
use stoa_protocol::loaded_data::{LOADED_DATA, LoadedData, REPEATS_ROWS};
use stoa_protocol::loads::{Load, LoadOutcome};
use stoa_protocol::tagged::{Tag, TaggedFields};
use stoa_protocol::{FeatureGroup, NodeId, Wire};
use stoa_raft::metadata::ClusterMetadata;

use super::findings::Findings;
use super::{DataHealthMonitor, duration, name_of, percent, subject_of, yield_periodically};

/// The default share of rows that must be fresh. It is low enough for incremental jobs to reach, and too high for a few
/// manual corrections.
const SHARE_DEFAULT: f64 = 0.01;
/// The rows sampled per feature group. About 41 of them then make up the default share.
const SAMPLE_ROWS: usize = 4_096;
/// The sample is reduced so that about this many event times are returned for all targets of a feature group.
const TIMES_MAX: f64 = 4_096.0;
/// The feature groups per request. This limits a response to about 2 MiB.
const PAGE_GROUPS: usize = 64;
const REMEDY_UNCHANGED: &str = "Its loads run, but their input has not changed. Start the job that writes that input.";

/// A freshness target, preceded by the position of its feature, or by `None` if it is for the whole feature group.
type Target = (Option<u16>, Freshness);

impl DataHealthMonitor {
    pub(super) async fn evaluate_rows(
        &self,
        state: &ClusterMetadata,
        groups: &[&FeatureGroup],
        mut responsive: BTreeSet<NodeId>,
        findings: &mut Findings,
    ) {
        let (catalog, mut sampled) = (&state.catalog, Vec::new());
        let with_sources = BTreeSet::from_iter(catalog.sources().map(|source| source.group));
        for (at, &group) in groups.iter().enumerate() {
            yield_periodically(at).await;
            let is_primary = catalog.is_primary(&group.project);
            // After its grant was revoked, a view still refers to a feature group of which this cluster gets no rows.
            let is_mirrored = || {
                catalog.wants_mirror(group)
                    && catalog.federation().is_some_and(|of| !catalog.features_at(&of.name, group).is_empty())
            };
            // A log is empty or idle whenever its view's callers are.
            if group.is_log() || (!is_primary && (catalog.is_offline(group) || !is_mirrored())) {
                continue;
            }
            let targets = targets(catalog, group, with_sources.contains(&group.id));
            if !catalog.is_offline(group)
                && (state.is_restoring(group.id) || catalog.check_readable(group.id, &[]).is_err())
            {
                add_unknown(group, &targets, "Its rows are still being restored or copied.", findings);
            } else {
                sampled.push((group, targets));
            }
        }
        for set in &state.map.sets {
            let in_set = Vec::from_iter(sampled.iter().filter(|(group, _)| group.set == set.id));
            for page in in_set.chunks(PAGE_GROUPS) {
                let probes = Vec::from_iter(page.iter().map(|(of, targets)| match catalog.is_offline(of) {
                    true => GroupProbe::new(of.id, 0, vec![(None, 0)]),
                    false => probe(of, targets, set.partitions.len()),
                }));
                let found = self.sample_set(set, &probes, &mut responsive).await;
                for (at, (group, targets)) in page.iter().enumerate() {
                    let Some(times) = found.as_ref().map(|found| &found[at]) else {
                        add_unknown(group, targets, "Some of its partitions have no available replica.", findings);
                        continue;
                    };
                    if catalog.is_offline(group) {
                        let streamed_us = times.targets.first().and_then(|sample| sample.newest_us);
                        evaluate_offline(state, group, (targets.clone(), streamed_us), findings);
                        continue;
                    }
                    findings.add_evaluated(kind::EMPTY, Some(subject_of(group)), None);
                    if !times.has_rows || state.unserved(group).is_some() {
                        findings.problems.extend(empty(state, group));
                    }
                    let loaded = if targets.is_empty() { Vec::new() } else { loaded_data(state, group, findings) };
                    for ((_, target), sample) in targets.iter().zip(&times.targets) {
                        let basis = match target.share > 0.0 {
                            true => format!("Fewer than {} of the rows have", percent(target.share)),
                            false => "No row has".into(),
                        };
                        let as_of_us = as_of(sample, target.share);
                        let repeated = loaded.iter().find(|of| as_of_us.is_some_and(|us| of.repeats_us.contains(&us)));
                        let (as_of_us, remedy) = match repeated {
                            Some(data) => (Some(data.first_us), REMEDY_UNCHANGED),
                            None => (as_of_us, remedy(target, sample.newest_us, findings)),
                        };
                        evaluate_target(target.clone(), as_of_us, &basis, remedy, findings);
                    }
                }
            }
        }
    }
}

fn targets(catalog: &Catalog, group: &FeatureGroup, has_source: bool) -> Vec<Target> {
    let (subject, mut targets) = (subject_of(group), Vec::new());
    let options = catalog.extensions(&subject);
    if let Some(target_us) = catalog.about(&subject).and_then(|about| about.fresh_us) {
        // A federation member that only has a grant does not know the sources, so it assumes that there is one. The
        // project's own cluster applies the stricter share.
        let may_stream = group.has_aggregates()
            || has_source
            || catalog.federation().is_some_and(|of| !of.is_home() && !catalog.hosts(&of.name, &group.project));
        let share = options.and_then(|options| options.value::<FreshnessShare>().ok()?);
        let share = share.map_or(if may_stream { 0.0 } else { SHARE_DEFAULT }, FreshnessShare::value);
        targets.push((None, Freshness::new(name_of(group), None, target_us, share)));
    }
    let features = options.and_then(|options| options.value::<FeatureFreshness>().ok()?).unwrap_or_default();
    for (name, (target_us, share)) in features.targets {
        let Some((at, _)) = group.live_features().find(|(_, feature)| feature.name == name) else { continue };
        if catalog.check_readable(group.id, &[at]).is_ok() {
            let share = share.map_or(if group.has_aggregates() { 0.0 } else { SHARE_DEFAULT }, FreshnessShare::value);
            targets.push((Some(at), Freshness::new(name_of(group), Some(name), target_us, share)));
        }
    }
    targets
}

fn probe(group: &FeatureGroup, targets: &[Target], partitions: usize) -> GroupProbe {
    let shares: f64 = targets.iter().map(|(_, target)| target.share).sum();
    let needs_sample = targets.iter().any(|(feature, target)| feature.is_some() || target.share > 0.0);
    let rows = if needs_sample { SAMPLE_ROWS.min((TIMES_MAX / shares.max(1.0)).ceil() as usize) } else { 0 };
    let rows = rows.div_ceil(partitions.max(1));
    let wanted = |(feature, target): &Target| (*feature, rank(rows * partitions, target.share) as u32);
    GroupProbe::new(group.id, rows as u32, targets.iter().map(wanted).collect())
}

/// How many sampled rows must be fresh to reach `share`: at least two if there are that many, or 0 for a share of 0.
fn rank(sampled: usize, share: f64) -> usize {
    if share > 0.0 { ((sampled as f64 * share).ceil() as usize).max(2).min(sampled) } else { 0 }
}

/// The event time that `share` of the sampled rows have reached, or the newest known time for a share of 0.
fn as_of(sample: &TimeSample, share: f64) -> Option<i64> {
    match rank(sample.sampled as usize, share).checked_sub(1) {
        Some(at) => sample.times_us.get(at).copied(),
        None => sample.newest_us,
    }
}

/// What the recorded loads say about the age of their data.
fn loaded_data(state: &ClusterMetadata, group: &FeatureGroup, findings: &Findings) -> Vec<LoadedData> {
    let loads = state.loads.list(group, &state.catalog, findings.now_us).loads;
    loads.iter().filter_map(|load| detail(load, LOADED_DATA)).collect()
}

fn detail<V: Wire>(load: &Load, tag: Tag<V>) -> Option<V> {
    TaggedFields::from_bytes(&load.details).ok()?.value(tag).ok()?
}

/// What to do if a target is missed, given the time of the newest data.
fn remedy(target: &Freshness, newest_us: Option<i64>, findings: &Findings) -> &'static str {
    match is_within(target, newest_us, findings) {
        true => "Restart the job that writes it. If that job updates only a few rows, set `freshness_share: 0`.",
        false => "Start the job or source that writes it.",
    }
}

fn is_within(target: &Freshness, time_us: Option<i64>, findings: &Findings) -> bool {
    time_us.is_some_and(|us| findings.now_us.saturating_sub(us) <= target.target_us)
}

/// Records whether a target is met, and adds a problem if not. `basis` begins the sentence that states the cause.
fn evaluate_target(mut target: Freshness, as_of_us: Option<i64>, basis: &str, remedy: &str, findings: &mut Findings) {
    let age_us = as_of_us.map(|us| findings.now_us.saturating_sub(us));
    (target.as_of_us, target.is_met) = (as_of_us, age_us.is_some_and(|us| us <= target.target_us));
    let (subject, feature) = (Some(Subject::Group(target.group.clone())), target.feature.as_deref());
    findings.add_evaluated(kind::STALE, subject.clone(), feature.map(|name| ("feature", name)));
    if !target.is_met {
        let (what, limit) = (feature.map_or("data".into(), |name| format!("`{name}`")), duration(target.target_us));
        let cause = match age_us {
            Some(us) => format!("{basis} {what} from the last {}; the target is {limit}.", duration(us)),
            None => format!("No {what} has been written; the freshness target is {limit}."),
        };
        let mut problem = Problem::new(kind::STALE, feature.map_or("group", |_| "feature"), subject, cause)
            .with_remedy(remedy)
            .with_figure("target_seconds", target.target_us as f64 / 1e6);
        problem.figures.extend(age_us.map(|us| ("age_seconds".into(), us as f64 / 1e6)));
        problem.labels.extend(feature.map(|name| ("feature".into(), name.into())));
        findings.problems.push(problem);
    }
    findings.freshness.push(target);
}

/// Nodes have no rows of an offline-only feature group, so its load records stand in for them, together with
/// `streamed_us`, the newest event time of the rows that the nodes have accepted since they started.
fn evaluate_offline(
    state: &ClusterMetadata,
    group: &FeatureGroup,
    (targets, streamed_us): (Vec<Target>, Option<i64>),
    findings: &mut Findings,
) {
    let rows = |load: &Load| load.counts.written.max(load.counts.history_only) as f64;
    let mut loads = state.loads.list(group, &state.catalog, findings.now_us).loads;
    let is_repeat = |load: &Load| load.outcome == LoadOutcome::Skipped || detail(load, REPEATS_ROWS).is_some();
    let repeats = Vec::from_iter(loads.iter().filter(|load| is_repeat(load)).map(|load| load.updated_us));
    loads.retain(|load| load.outcome == LoadOutcome::Finished && rows(load) > 0.0 && !is_repeat(load));
    let history = state.catalog.history(group.id).map(|history| state.records.status(history, findings.now_us));
    let is_new =
        streamed_us.is_none() && history.is_none_or(|history| history.from_creation && history.report.rows == 0);
    findings.add_evaluated(kind::EMPTY, Some(subject_of(group)), None);
    if loads.is_empty() && is_new {
        findings.problems.extend(empty(state, group));
    }
    let largest = loads.iter().map(rows).fold(0.0, f64::max);
    // Once repeats have displaced all other records, the data is older than the oldest of them.
    let (oldest_repeat_us, newest_repeat_us) = (repeats.iter().copied().min(), repeats.iter().copied().max());
    for (_, target) in targets {
        let is_long_unchanged = oldest_repeat_us.is_some() && !is_within(&target, oldest_repeat_us, findings);
        if let Some(feature) = &target.feature {
            let cause = format!("It is offline-only, so the freshness of `{feature}` is not measured.");
            findings
                .unknown
                .push(Problem::new(kind::STALE, "", Some(subject_of(group)), cause).with_label("feature", feature));
        } else if loads.is_empty() && !is_new && !is_long_unchanged && streamed_us.is_none() {
            let cause = "It is offline-only, and this cluster has no record of a finished load or a write.";
            findings.add_unknown(kind::STALE, Some(subject_of(group)), cause.into());
        } else {
            let large = loads.iter().filter(|load| rows(load) >= largest * target.share);
            let as_of_us = large.map(|load| load.updated_us).max().or(oldest_repeat_us.filter(|_| !is_new));
            let newest_us = loads.iter().map(|load| load.updated_us).max();
            let remedy = match newest_repeat_us > newest_us && is_within(&target, newest_repeat_us, findings) {
                true => REMEDY_UNCHANGED,
                false => remedy(&target, newest_us, findings),
            };
            let basis = if streamed_us > as_of_us { "No row has" } else { "No load of the usual size has added" };
            evaluate_target(target, as_of_us.max(streamed_us), basis, remedy, findings);
        }
    }
}

fn empty(state: &ClusterMetadata, group: &FeatureGroup) -> Option<Problem> {
    let (subject, is_read) = (subject_of(group), state.catalog.readers(group.id).next().is_some());
    if !is_read && state.catalog.about(&subject).is_some_and(|about| about.deprecated.is_some()) {
        return None;
    }
    let (reason, cause, remedy) = match is_read {
        true => ("no_rows", "It has no rows to serve, but views use it.", "Load it, or start its source."),
        false => ("unused", "It has no rows, and no view uses it.", "Load it, or drop it."),
    };
    let unfilled = state.unserved(group).filter(|why| !why.is_offline()).map(|why| why.explain(&group.full_name()));
    let mut problem = Problem::new(kind::EMPTY, reason, Some(subject), cause.into());
    problem.is_warning = !is_read;
    Some(problem.with_remedy(unfilled.as_deref().unwrap_or(remedy)))
}

fn add_unknown(group: &FeatureGroup, targets: &[Target], cause: &str, findings: &mut Findings) {
    findings.add_unknown(kind::EMPTY, Some(subject_of(group)), cause.into());
    if !targets.is_empty() {
        findings.add_unknown(kind::STALE, Some(subject_of(group)), cause.into());
    }
}
