//! The data health report, which alerts, the console and `stoa health` all show. See `docs/internals/data-health.md`.

use crate::model::about::{FullName, Subject};
use crate::wire::codec::{DecodeError, Reader, Wire, get_list, put_list};

pub use crate::rows::read_counts::RowCounts;

/// The kinds of problems. They are strings on the wire, so that clients can show those of newer releases.
pub mod kind {
    /// A freshness target is missed.
    pub const STALE: &str = "stale";
    /// A check, load, source, history or mirror fails, a view has lost a grant, or a key has forgotten event IDs.
    pub const FAILING: &str = "failing";
    /// A feature differs from its training set.
    pub const DRIFTING: &str = "drifting";
    /// A feature group has no rows.
    pub const EMPTY: &str = "empty";
    /// A view finds fewer rows than usual.
    pub const MISSING_ROWS: &str = "missing_rows";
    /// A memory quota is nearly or fully used.
    pub const QUOTA: &str = "quota";
    /// Erased values are still in files after their deadline.
    pub const ERASURE: &str = "erasure";
    /// A view or feature group is read after its removal date. In a notice, it is deprecated.
    pub const DEPRECATED: &str = "deprecated";
    /// A `personal` mark does not protect its feature. This is the kind of a notice, and never of a problem.
    pub const PERSONAL: &str = "personal";
    /// Keys forget event IDs that their windows need. It is the kind of a notice, and a reason of [`FAILING`].
    pub const EVENT_IDS: &str = "event_ids";
    /// Every kind of problem.
    pub const ALL: &[&str] = &[STALE, FAILING, DRIFTING, EMPTY, MISSING_ROWS, QUOTA, ERASURE, DEPRECATED];
}

/// Maximum number of entries in each list of a report, so that the report fits one frame.
pub const LISTED_MAX: usize = 1_000;

/// One cluster's report, limited to what the caller may see.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct DataHealth {
    /// The cluster time of the evaluation.
    pub evaluated_us: i64,
    /// Errors come before warnings.
    pub problems: Vec<Problem>,
    /// The items whose health could not be determined. Only their kind, subject and cause are set.
    pub unknown: Vec<Problem>,
    /// For each kind, the number of things evaluated and of problems, including those beyond [`LISTED_MAX`].
    pub counts: Vec<(String, (u64, u64))>,
    /// Only in the report on one feature group or view.
    pub freshness: Vec<Freshness>,
    /// Also only in the report on one feature group or view.
    pub coverage: Vec<Coverage>,
    /// Definitions that are deprecated, or probably do not do what their author expects. They do not make the data
    /// unhealthy.
    pub notices: Vec<Problem>,
}

/// The notices come last and only if there are any, because clients before cluster version 22 cannot decode them.
impl Wire for DataHealth {
    fn put(&self, out: &mut Vec<u8>) {
        self.evaluated_us.put(out);
        put_list(&self.problems, out);
        put_list(&self.unknown, out);
        put_list(&self.counts, out);
        put_list(&self.freshness, out);
        put_list(&self.coverage, out);
        if !self.notices.is_empty() {
            put_list(&self.notices, out);
        }
    }

    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            evaluated_us: Wire::get(input)?,
            problems: get_list(input, "problems")?,
            unknown: get_list(input, "unknown")?,
            counts: get_list(input, "counts")?,
            freshness: get_list(input, "freshness")?,
            coverage: get_list(input, "coverage")?,
            notices: if input.left() > 0 { get_list(input, "notices")? } else { Vec::new() },
        })
    }
}

/// Something that is wrong with data.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct Problem {
    /// One of [`kind`].
    pub kind: String,
    /// Subdivides the kind.
    pub reason: String,
    /// Whether it is less than an error.
    pub is_warning: bool,
    /// `None` for the whole cluster.
    pub subject: Option<Subject>,
    /// The owner of the feature, the subject or the project. It may be empty.
    pub owner: String,
    /// Labels that narrow down the subject: `group`, `feature`, `check` or `training_set`.
    pub labels: Vec<(String, String)>,
    /// A description of the cause.
    pub cause: String,
    /// The recommended action.
    pub remedy: String,
    /// The measurements behind it.
    pub figures: Vec<(String, f64)>,
}
crate::wire_struct!(Problem { kind, reason, is_warning, subject, owner, labels: list, cause, remedy, figures: list });

impl Problem {
    /// An error without labels and figures.
    pub fn new(kind: &str, reason: &str, subject: Option<Subject>, cause: String) -> Self {
        Self { kind: kind.into(), reason: reason.into(), subject, cause, ..Self::default() }
    }

    /// Sets the remedy.
    #[must_use]
    pub fn with_remedy(self, remedy: &str) -> Self {
        Self { remedy: remedy.into(), ..self }
    }

    /// Adds a label.
    #[must_use]
    pub fn with_label(mut self, name: &str, value: &str) -> Self {
        self.labels.push((name.into(), value.into()));
        self
    }

    /// Adds a figure.
    #[must_use]
    pub fn with_figure(mut self, name: &str, value: f64) -> Self {
        self.figures.push((name.into(), value));
        self
    }

    /// The value of a label. The subject provides `project`, and one of `group`, `view` and `source`.
    pub fn label(&self, name: &str) -> Option<String> {
        match (name, &self.subject) {
            ("project", Some(subject)) => subject.project().map(Into::into),
            ("group", Some(Subject::Group(name))) | ("view", Some(Subject::View(name))) => Some(name.to_string()),
            ("source", Some(Subject::Source(name))) => Some(name.clone()),
            _ => self.labels.iter().find(|(label, _)| label == name).map(|(_, value)| value.clone()),
        }
    }
}

/// The state of one freshness target.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Freshness {
    /// The feature group.
    pub group: FullName,
    /// `None` for the target of the feature group itself.
    pub feature: Option<String>,
    /// The maximum age in microseconds.
    pub target_us: i64,
    /// The share of the rows that must meet it.
    pub share: f64,
    /// The event time that this share has reached, or `None` if nothing was written.
    pub as_of_us: Option<i64>,
    /// Whether the target is met.
    pub is_met: bool,
}
crate::wire_struct!(Freshness { group, feature, target_us, share, as_of_us, is_met });

impl Freshness {
    /// A target that has not been evaluated.
    pub fn new(group: FullName, feature: Option<String>, target_us: i64, share: f64) -> Self {
        Self { group, feature, target_us, share, as_of_us: None, is_met: false }
    }
}

/// How many of the rows that a view reads from a feature group are there.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct Coverage {
    /// The view's full name.
    pub view: String,
    /// The feature group's full name.
    pub group: String,
    /// The rows of the latest window.
    pub recent: RowCounts,
    /// The microseconds since that window began.
    pub age_us: i64,
    /// The share that is usually missing or expired, once it is known.
    pub usual_share: Option<f64>,
    /// Whether the share has risen.
    pub has_risen: bool,
    /// The microseconds for which a node has observed the rise or, without one, the usual share.
    pub observed_us: i64,
}
crate::wire_struct!(Coverage { view, group, recent, age_us, usual_share, has_risen, observed_us });

/// One node's contribution to a report.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct NodeFindings {
    /// The problems that it sees by itself.
    pub problems: Vec<Problem>,
    /// The items whose health the node could not determine.
    pub unknown: Vec<Problem>,
    /// The coverage of the reads that this node has served.
    pub coverage: Vec<Coverage>,
}
crate::wire_struct!(NodeFindings { problems: list, unknown: list, coverage: list });
