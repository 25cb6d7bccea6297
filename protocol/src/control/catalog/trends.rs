//! *Trends*: the past results of a view's drift checks. See `docs/internals/data-health.md`.

use crate::model::about::FullName;
use crate::wire::ids::ViewId;

/// The levels of drift. They are ordered by severity, and a release that does not know one shows no level.
pub mod level {
    /// The feature was not compared.
    pub const UNKNOWN: u8 = 0;
    /// It has not drifted.
    pub const NONE: u8 = 10;
    /// Drift can be neither shown nor ruled out.
    pub const INCONCLUSIVE: u8 = 20;
    /// It has drifted moderately.
    pub const MODERATE: u8 = 30;
    /// It has drifted far.
    pub const MAJOR: u8 = 40;
}

/// The trends of a view's features.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct ViewTrends {
    /// The view's ID. A view that is dropped and defined again has another.
    pub id: ViewId,
    /// The view's name.
    pub view: FullName,
    /// Its stored features, hidden or not. Nodes return them sorted by name.
    pub features: Vec<Trend>,
}
crate::wire_struct!(ViewTrends { id, view, features: list });

impl ViewTrends {
    /// The trends of a view.
    pub fn new(id: ViewId, view: FullName, features: Vec<Trend>) -> Self {
        Self { id, view, features }
    }
}

/// The past results for one feature.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Trend {
    /// The feature's name in the view.
    pub name: String,
    /// Oldest first.
    pub points: Vec<TrendPoint>,
}
crate::wire_struct!(Trend { name, points: list });

impl Trend {
    /// The trend of a feature.
    pub fn new(name: String, points: Vec<TrendPoint>) -> Self {
        Self { name, points }
    }
}

/// The result of one check of a feature. Erasure does not change it, so it must not have the value of a single row.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
#[non_exhaustive]
pub struct TrendPoint {
    /// The cluster time of the check.
    pub at_us: i64,
    /// One of [`level`].
    pub level: u8,
    /// Whether that drift was no problem, because of `ignore_drift` or because the feature grows by nature.
    pub is_ignored: bool,
    /// The population stability index, if it set the level.
    pub psi: Option<f64>,
    /// The share of nulls, unless the sample was empty.
    pub null_share: Option<f64>,
    /// The mean, with the extreme values clipped.
    pub mean: Option<f64>,
}
crate::wire_struct!(TrendPoint { at_us, level, is_ignored, psi, null_share, mean });

/// A view, and the names of some of its features. No names select all.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TrendsRequest {
    /// The view.
    pub view: FullName,
    /// The names in the view.
    pub features: Vec<String>,
}
crate::wire_struct!(TrendsRequest { view, features: list });

impl TrendsRequest {
    /// A request for these features, or for all if there are none.
    pub fn new(view: FullName, features: Vec<String>) -> Self {
        Self { view, features }
    }
}
