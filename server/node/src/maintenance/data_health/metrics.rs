//! Exports an evaluation of data health as Prometheus metrics. The data alerts use `stoa_data_problems`, so they always
//! agree with the report.

use prometheus::proto::MetricFamily;
use prometheus::{GaugeVec, Opts, Registry};
use stoa_catalog::Catalog;
use stoa_protocol::about::Subject;
use stoa_protocol::data_health::kind;

use super::drift::PENDING;
use super::findings::{Findings, owner};
use crate::context::metrics::{OTHER, register};

/// The most problems, and the most freshness targets, that get their own Prometheus labels. The worst come first.
const NAMED_MAX: usize = 2_000;
const SUBJECT_LABELS: [&str; 5] = ["group", "view", "source", "feature", "check"];

pub(crate) fn export(findings: &Findings, catalog: &Catalog) -> Vec<MetricFamily> {
    let registry = Registry::new();
    let options = |name: &str, help: &str| Opts::new(name, format!("{help} Exported by the metadata leader."));
    let gauge = |name, help, labels: &[&str]| register(&registry, GaugeVec::new(options(name, help), labels));

    let problems = gauge(
        "stoa_data_problems",
        "1 for each problem that `stoa health` lists. Those beyond the first 2,000 are counted per project, with \
         `other` as their subject.",
        &[&["kind", "reason", "project", "owner"][..], &SUBJECT_LABELS].concat(),
    );
    for (at, problem) in findings.problems.iter().enumerate() {
        let (project, is_named) = (problem.label("project").unwrap_or_default(), at < NAMED_MAX);
        let owner =
            if is_named { problem.owner.clone() } else { owner(catalog, &Subject::Project(project.clone()), None) };
        let mut labels = vec![problem.kind.clone(), problem.reason.clone(), project, owner];
        let label = |name| problem.label(name).map(|value| if is_named { value } else { OTHER.into() });
        labels.extend(SUBJECT_LABELS.map(label).map(Option::unwrap_or_default));
        problems.with_label_values(&labels).inc();
    }

    let unknown = gauge(
        "stoa_data_unknown",
        "Number of things that `stoa health` could not evaluate. `view` names up to 2,000 views that await their \
         first drift comparison.",
        &["kind", "view"],
    );
    kind::ALL.iter().for_each(|kind| unknown.with_label_values(&[*kind, ""]).set(0.0));
    let mut named = 0;
    for finding in &findings.unknown {
        let view = finding.label("view").filter(|_| finding.reason == PENDING && named < NAMED_MAX);
        named += usize::from(view.is_some());
        unknown.with_label_values(&[finding.kind.as_str(), view.as_deref().unwrap_or_default()]).inc();
    }

    let labels = ["project", "owner", "group", "feature"];
    let timestamps = gauge(
        "stoa_freshness_timestamp_seconds",
        "Event time that the required share of the rows has reached, or 0 if nothing was written. `feature` is empty \
         for the feature group's own target. Limited to 2,000 targets, starting with the missed ones.",
        &labels,
    );
    let targets = gauge("stoa_freshness_target_seconds", "The `freshness` of a feature group or feature.", &labels);
    for target in findings.freshness.iter().take(NAMED_MAX) {
        let feature = target.feature.as_deref();
        let (owner, group) = (owner(catalog, &Subject::Group(target.group.clone()), feature), target.group.to_string());
        let labels = [target.group.project.as_str(), &owner, &group, feature.unwrap_or_default()];
        timestamps.with_label_values(&labels).set(target.as_of_us.unwrap_or(0) as f64 / 1e6);
        targets.with_label_values(&labels).set(target.target_us as f64 / 1e6);
    }
    registry.gather()
}
