//! The data health problems that each node detects locally, and the merging of those from all nodes.

use std::collections::BTreeSet;

use stoa_protocol::FeatureGroup;
use stoa_protocol::about::Subject;
use stoa_protocol::checks::{Check, CheckResult};
use stoa_protocol::data_health::{NodeFindings, Problem, kind};
use stoa_protocol::memory_quota::{ProjectMemory, mib};
use stoa_raft::metadata::ClusterMetadata;

use super::findings::Findings;
use super::{DataHealthMonitor, subject_of};
use crate::writes::RefusedBatch;

/// The share of a memory quota from which it counts as nearly full.
const NEAR_SHARE: f64 = 0.8;
/// Ends the advice for failing writes. The problem clears only with time: unlike a successful load, a write that passes does
/// not show that the failing writer was corrected.
const WRITES_CLEAR: &str = " This problem clears 15 minutes after the last failing write.";

impl DataHealthMonitor {
    pub(crate) async fn local_findings(&self, subject: Option<&Subject>) -> NodeFindings {
        let unsearched = self.writes.search_incomplete_rows().await;
        let mut findings = NodeFindings::default();
        findings.problems.extend(self.writes.memory.project_memory().iter().filter_map(memory_problem));
        findings.problems.extend(self.writes.memory.refused_batches().iter().filter_map(refusal_problem));
        let catalog = &self.ctx.state().catalog;
        for (name, result) in self.writes.failing_checks() {
            let Some(known) = catalog.group_named(&name.project, &name.name, name.version) else { continue };
            let mut problem = check_problem(&known.group, &result, "recent writes");
            problem.remedy.push_str(WRITES_CLEAR);
            findings.problems.push(problem);
        }
        for ((id, feature), (check, rows)) in self.writes.incomplete_rows() {
            let group = catalog.group(id).map(|known| &known.group);
            findings.problems.extend(group.and_then(|group| incomplete_problem(group, feature, &check, rows)));
        }
        for known in unsearched.into_iter().filter_map(|id| catalog.group(id)) {
            let cause = "Its rows are still being searched for missing required features.".into();
            findings.unknown.push(Problem::new(kind::FAILING, "", Some(subject_of(&known.group)), cause));
        }
        findings.problems.extend(self.forgotten_id_problems());
        findings.problems.extend(self.overdue_problems(catalog));
        self.ctx.coverage.report(subject, &mut findings);
        findings
    }
}

/// Adds the problems of all nodes. Among duplicates it keeps the worst, ranked by their first figure.
pub(crate) fn merge(mut problems: Vec<Problem>, state: &ClusterMetadata, findings: &mut Findings) {
    let size = |problem: &Problem| problem.figures.first().map_or(0.0, |(_, value)| *value);
    problems.sort_by(|one, other| one.is_warning.cmp(&other.is_warning).then(size(other).total_cmp(&size(one))));
    let mut seen = BTreeSet::new();
    problems.retain(|of| seen.insert((of.kind.clone(), of.subject.clone(), of.labels.clone())));
    findings.problems.extend(problems);
    for (project, _) in state.catalog.memory_quotas() {
        findings.add_evaluated(kind::QUOTA, Some(Subject::Project(project.into())), None);
    }
}

pub(crate) fn check_problem(group: &FeatureGroup, result: &CheckResult, writes: &str) -> Problem {
    let mut problem = Problem::new(kind::FAILING, "check", Some(subject_of(group)), format!("In {writes}, {result}."));
    problem.is_warning = result.warns;
    let remedy = match group.has_aggregates() {
        true => "Correct the data or the check, and write only the events that were refused: the others have counted.",
        false => "Correct the data or the check, and write the rows again unless you already have.",
    };
    problem
        .with_remedy(remedy)
        .with_label("check", &result.name)
        .with_figure("rows_failed", result.failed as f64)
        .with_figure("rows_checked", result.checked as f64)
}

fn incomplete_problem(group: &FeatureGroup, feature: u16, check: &Check, rows: usize) -> Option<Problem> {
    let (feature, check) = (&group.features.get(usize::from(feature))?.name, &check.name);
    let count = if rows == 1 { "1 row".into() } else { format!("{rows} rows") };
    let cause = format!("Partial writes have left at least {count} without `{feature}`, which check {check} requires.");
    let remedy = format!(
        "Write `{feature}` for those rows, or delete them; `stoa dump {}` shows which they are. If some rows may lack \
         it, give the check a `mostly` share.",
        group.full_name()
    );
    let mut problem = Problem::new(kind::FAILING, "check", Some(subject_of(group)), cause).with_remedy(&remedy);
    problem.is_warning = true;
    Some(problem.with_label("check", check).with_label("feature", feature).with_figure("rows_failed", rows as f64))
}

fn refusal_problem(RefusedBatch { usage, bytes, .. }: &RefusedBatch) -> Option<Problem> {
    let cause = format!("A batch that needs at least {} was refused: {}.", mib(*bytes), usage.summary());
    let problem = Problem::new(kind::QUOTA, "full", Some(Subject::Project(usage.project.clone())), cause).with_remedy(
        "Have admin raise quota.memory_mib, free memory, or send fewer rows per batch. \
         This problem clears a minute after the last refusal.",
    );
    Some(problem.with_figure("used_bytes", usage.used as f64).with_figure("limit_bytes", usage.limit? as f64))
}

fn memory_problem(memory: &ProjectMemory) -> Option<Problem> {
    let (used, limit) = (memory.used as f64, memory.limit? as f64);
    let (reason, state, remedy) = match memory.blocked {
        true => ("full", "Upserts are refused", memory.remedy()),
        false if used < limit * NEAR_SHARE => return None,
        false if memory.is_mirror_limit() => ("near", "Close to the limit", memory.remedy()),
        false => ("near", "Close to the limit", "Have admin raise quota.memory_mib, or free memory; see `stoa quotas`"),
    };
    let subject = Some(Subject::Project(memory.project.clone()));
    let mut problem = Problem::new(kind::QUOTA, reason, subject, format!("{state}: {}.", memory.summary()));
    problem.is_warning = !memory.blocked;
    Some(problem.with_remedy(&format!("{remedy}.")).with_figure("used_bytes", used).with_figure("limit_bytes", limit))
}
