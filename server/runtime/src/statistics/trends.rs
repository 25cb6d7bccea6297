//! The figures of a drift check that are kept, and their JSON form.

use serde::Serialize;
use stoa_client::plan::ViewPlan;
use stoa_protocol::trends::{Trend, TrendPoint, ViewTrends, level};
use utoipa::ToSchema;

use super::{DriftLevel, FeatureReport, Measure};

const LEVELS: [(DriftLevel, u8); 4] = [
    (DriftLevel::None, level::NONE),
    (DriftLevel::Inconclusive, level::INCONCLUSIVE),
    (DriftLevel::Moderate, level::MODERATE),
    (DriftLevel::Major, level::MAJOR),
];

/// The past results of a view's drift checks.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Trends {
    /// The view.
    name: String,
    /// The requested features that the caller may read, hidden or not. Empty before the first check.
    features: Vec<FeatureTrend>,
}

/// The past results for one feature.
#[derive(Debug, Serialize, ToSchema)]
struct FeatureTrend {
    /// Its name in the view.
    name: String,
    /// What the means measure.
    kind: Measure,
    /// Oldest first.
    points: Vec<FeatureCheck>,
}

/// The result of one check of a feature.
#[derive(Debug, Serialize, ToSchema)]
struct FeatureCheck {
    /// When it ended, in microseconds since 1970.
    at_us: i64,
    /// The drift from the training set that was then the newest. Null if that had no profile of the feature, or if the
    /// caller may not read the whole view.
    level: Option<DriftLevel>,
    /// Whether that drift was no problem, because of `ignore_drift` or because the feature grows by nature.
    ignored: bool,
    /// The population stability index. Null if `level` is, if there were too few rows, or if another test set the level.
    psi: Option<f64>,
    /// From 0 to 1. Null if there were no rows.
    null_share: Option<f64>,
    /// The rounded mean, with values clipped to the 10th from each end. Null for categories, and below 30 values.
    mean: Option<f64>,
}

impl Trends {
    /// Lists the features in the order of the view.
    pub(crate) fn new(view: &ViewPlan, found: &ViewTrends) -> Self {
        let features = view.columns.iter().filter_map(|column| {
            let at = found.features.binary_search_by(|trend| trend.name.cmp(&column.name)).ok()?;
            let points = found.features[at].points.iter().map(FeatureCheck::new).collect();
            Some(FeatureTrend { name: column.name.clone(), kind: Measure::of(column.ty), points })
        });
        Self { name: view.name.clone(), features: features.collect() }
    }
}

impl FeatureCheck {
    fn new(point: &TrendPoint) -> Self {
        let level = LEVELS.iter().find(|(_, code)| *code == point.level).map(|(level, _)| *level);
        let TrendPoint { at_us, is_ignored: ignored, psi, null_share, mean, .. } = *point;
        Self { at_us, level, ignored, psi, null_share, mean }
    }
}

impl FeatureReport {
    /// A trend with this result as its only point. The node sets the time.
    pub(crate) fn to_trend(&self) -> Trend {
        let (live, drift, mut point) = (&self.statistics.live, self.statistics.drift.as_ref(), TrendPoint::default());
        let known = LEVELS.iter().find(|(level, _)| drift.is_some_and(|drift| drift.level == *level));
        point.level = known.map_or(level::UNKNOWN, |(_, code)| *code);
        point.is_ignored = self.drift_cause.as_ref().is_some_and(|cause| cause.ignored);
        point.psi = drift.and_then(|drift| drift.psi);
        point.null_share = (live.sampled > 0).then(|| live.nulls as f64 / live.sampled as f64);
        point.mean = self.clipped_mean;
        Trend::new(self.statistics.name.clone(), vec![point])
    }
}
