//! The data health report as `stoa health` and the HTTP API show it.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::Serialize;
use stoa_client::{AdminError, Client};
use stoa_env::Transport;
use stoa_protocol::about::{FullName, Subject};
use stoa_protocol::data_health::{DataHealth, Freshness, LISTED_MAX, Problem};
use stoa_protocol::escape;
use stoa_protocol::{ErrorCode, FeatureGroup};
use utoipa::ToSchema;

/// Describing a feature group must work without the metadata leader, so it waits only briefly for freshness.
const FRESHNESS_LIMIT: Duration = Duration::from_secs(3);

/// What is wrong with the data that the caller may see.
#[derive(Debug, Default, Serialize, ToSchema)]
pub struct DataHealthReport {
    /// `unhealthy` if there are problems, otherwise `unknown` if something could not be evaluated, otherwise `healthy`.
    status: &'static str,
    /// The time of the evaluation, in microseconds since 1970-01-01T00:00:00Z.
    evaluated_us: i64,
    /// Up to 1,000, errors first.
    problems: Vec<DataProblem>,
    /// Up to 1,000 remarks that do not affect `status`, such as deprecated definitions, and `personal` marks that do not
    /// protect their features.
    notices: Vec<DataProblem>,
    /// The number of problems of each kind, including those that are not listed.
    totals: BTreeMap<String, u64>,
    /// The number of things that were evaluated for each kind.
    evaluated: BTreeMap<String, u64>,
    /// What could not be evaluated.
    unknown: Vec<Undetermined>,
    /// For one feature group or view: its freshness targets.
    freshness: Vec<FreshnessStatus>,
    /// For one feature group or view: the rows that were read in the latest window.
    coverage: Vec<RowCoverage>,
}

#[derive(Debug, Serialize, ToSchema)]
struct DataProblem {
    /// `stale`, `failing`, `drifting`, `empty`, `missing_rows`, `quota`, `erasure` or `deprecated`, and `personal` in a notice.
    kind: String,
    /// Subdivides the kind.
    reason: String,
    /// `error` or `warning`.
    severity: &'static str,
    /// A feature group, view, source or project. Empty for the whole cluster.
    subject: String,
    project: String,
    owner: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    view: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    source: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    feature: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    check: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    training_set: Option<String>,
    /// In a federation, the cluster that has the problem.
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster: Option<String>,
    cause: String,
    remedy: String,
    figures: BTreeMap<String, f64>,
}

#[derive(Debug, Serialize, ToSchema)]
struct Undetermined {
    /// A kind of problem, or `all`.
    kind: String,
    subject: String,
    reason: String,
}

/// The state of one freshness target.
#[derive(Debug, Serialize, ToSchema)]
pub struct FreshnessStatus {
    group: String,
    /// Null for the target of the feature group itself.
    feature: Option<String>,
    freshness_us: i64,
    /// The share of the rows that must meet the target. With 0, one row is enough.
    share: f64,
    /// The event time that this share has reached. Null if nothing was written.
    as_of_us: Option<i64>,
    fresh: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster: Option<String>,
}

#[derive(Debug, Serialize, ToSchema)]
struct RowCoverage {
    view: String,
    group: String,
    found: u64,
    missing: u64,
    expired: u64,
    /// The share that is usually missing or expired. Null until there have been enough reads.
    usual_share: Option<f64>,
    risen: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster: Option<String>,
}

impl DataHealthReport {
    /// Requests the report on a subject, or on everything.
    pub async fn fetch(client: &Client<impl Transport>, subject: Option<&Subject>) -> Result<Self, AdminError> {
        let all = Box::pin(client.all_data_health(subject, super::REQUEST_LIMIT)).await?;
        let mut report = Self { evaluated_us: i64::MAX, ..Self::default() };
        for (cluster, health) in all.found {
            report.add(Some(&cluster).filter(|name| !name.is_empty()), health);
        }
        report.unknown.extend(all.missing.into_iter().map(|(cluster, why)| Undetermined {
            kind: "all".into(),
            subject: String::new(),
            reason: format!("Cluster {cluster} is not included: {why}"),
        }));
        report.problems.sort_by_key(|problem| problem.severity);
        report.problems.truncate(LISTED_MAX);
        report.notices.truncate(LISTED_MAX);
        report.status = match (report.problems.is_empty(), report.unknown.is_empty()) {
            (false, _) => "unhealthy",
            (true, false) => "unknown",
            (true, true) => "healthy",
        };
        Ok(report)
    }

    /// `healthy`, `unhealthy` or `unknown`.
    pub fn status(&self) -> &str {
        self.status
    }

    fn add(&mut self, cluster: Option<&String>, health: DataHealth) {
        self.evaluated_us = self.evaluated_us.min(health.evaluated_us);
        for (kind, (evaluated, problems)) in health.counts {
            *self.evaluated.entry(kind.clone()).or_default() += evaluated;
            *self.totals.entry(kind).or_default() += problems;
        }
        let convert = |problem: Problem| DataProblem {
            severity: if problem.is_warning { "warning" } else { "error" },
            subject: subject_name(&problem),
            project: problem.label("project").unwrap_or_default(),
            group: problem.label("group"),
            view: problem.label("view"),
            source: problem.label("source"),
            feature: problem.label("feature"),
            check: problem.label("check"),
            training_set: problem.label("training_set"),
            cluster: cluster.cloned(),
            kind: problem.kind,
            reason: problem.reason,
            owner: problem.owner,
            cause: problem.cause,
            remedy: problem.remedy,
            figures: problem.figures.into_iter().collect(),
        };
        self.problems.extend(health.problems.into_iter().map(convert));
        self.notices.extend(health.notices.into_iter().map(convert));
        self.unknown.extend(health.unknown.into_iter().map(|finding| Undetermined {
            subject: subject_name(&finding),
            kind: finding.kind,
            reason: cluster.map(|name| format!("Cluster {name}: ")).unwrap_or_default() + &finding.cause,
        }));
        self.freshness
            .extend(health.freshness.iter().map(|of| FreshnessStatus { cluster: cluster.cloned(), ..of.into() }));
        self.coverage.extend(health.coverage.into_iter().map(|of| RowCoverage {
            view: of.view,
            group: of.group,
            found: of.recent.found,
            missing: of.recent.missing,
            expired: of.recent.expired,
            usual_share: of.usual_share,
            risen: of.has_risen,
            cluster: cluster.cloned(),
        }));
    }
}

impl fmt::Display for DataHealthReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let or_cluster = |subject: &str| if subject.is_empty() { "cluster".to_owned() } else { subject.to_owned() };
        let problems = self.problems.iter().map(|problem| (problem.severity, problem));
        for (severity, problem) in problems.chain(self.notices.iter().map(|notice| ("notice", notice))) {
            let DataProblem { kind, subject, owner, cluster, cause, remedy, .. } = problem;
            write!(f, "{severity}: {}: {}", kind.replace('_', " "), or_cluster(subject))?;
            cluster.iter().try_for_each(|name| write!(f, " in {name}"))?;
            if !owner.is_empty() {
                write!(f, " (owner: {owner})")?;
            }
            writeln!(f, "\n  {}\n  {}", escape::line(cause), escape::line(remedy))?;
        }
        for Undetermined { kind, subject, reason } in &self.unknown {
            writeln!(f, "unknown: {}: {}\n  {}", kind.replace('_', " "), or_cluster(subject), escape::line(reason))?;
        }
        let (total, evaluated) = (self.totals.values().sum::<u64>(), self.evaluated.values().sum::<u64>());
        write!(f, "{}: {total} problem{} in {evaluated} evaluations", self.status, if total == 1 { "" } else { "s" })?;
        if total > self.problems.len() as u64 {
            write!(f, "; the first {} are listed", self.problems.len())?;
        }
        Ok(())
    }
}

impl From<&Freshness> for FreshnessStatus {
    fn from(target: &Freshness) -> Self {
        Self {
            group: target.group.to_string(),
            feature: target.feature.clone(),
            freshness_us: target.target_us,
            share: target.share,
            as_of_us: target.as_of_us,
            fresh: target.is_met,
            cluster: None,
        }
    }
}

/// The freshness targets of a feature group that can be evaluated now, or `None` before cluster version 18.
pub async fn freshness(client: &Client<impl Transport>, group: &FeatureGroup) -> Option<Vec<Freshness>> {
    let name = FullName { project: group.project.clone(), name: group.name.clone(), version: group.version };
    match Box::pin(client.data_health(Some(&Subject::Group(name)), FRESHNESS_LIMIT)).await {
        Ok(report) => Some(report.freshness),
        Err(error) => (super::rejection(&error) != Some(ErrorCode::WrongVersion)).then(Vec::new),
    }
}

fn subject_name(problem: &Problem) -> String {
    match &problem.subject {
        Some(Subject::Group(name) | Subject::View(name)) => name.to_string(),
        Some(Subject::Project(name) | Subject::Source(name) | Subject::Entity(name)) => name.clone(),
        None => String::new(),
    }
}
