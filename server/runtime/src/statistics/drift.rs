//! Drift: the population stability index (PSI) of a live sample over a training set's bins.
//!
//! PSI is the sum of (p − q) ln(p / q) over the bins, where p and q are the two shares. Without drift, it is distributed
//! as χ² × (1/n + 1/m), where n and m are the sample sizes (Yurdakul, "Statistical Properties of Population Stability
//! Index", 2018). That tells drift from the noise of small samples.

use serde::Serialize;
use stoa_protocol::sample::category_hash;
use utoipa::ToSchema;

use super::Measure;
use super::live::{COUNT_MIN, Live};
use super::profile::{Baseline, tolerance};

const MODERATE: f64 = 0.1;
const MAJOR: f64 = 0.25;
/// Rows that each side needs for a comparison.
const SAMPLE_MIN: u64 = 30;
/// Numbers are compared by deciles, or by fewer bins if those would have less than `ROWS_PER_BIN`.
const BINS_MAX: u64 = 10;
const ROWS_PER_BIN: u64 = 20;
/// The standard normal quantile for 99.9%. At most one in 1,000 features without drift exceeds the noise limit.
const Z: f64 = 3.09;

/// How far the live sample is from the training set.
#[derive(Debug, Serialize, ToSchema)]
pub struct Drift {
    /// The population stability index. Null if either sample has fewer than 30 rows.
    pub psi: Option<f64>,
    /// The assessment.
    pub level: DriftLevel,
}

/// `none`: PSI below 0.1. `moderate`: from 0.1. `major`: from 0.25. `inconclusive`: the samples are too small to tell.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs, reason = "OpenAPI shows only the type's comment")]
pub enum DriftLevel {
    None,
    Moderate,
    Major,
    Inconclusive,
}

impl Drift {
    pub(super) fn new(kind: Measure, live: &Live, baseline: &Baseline) -> Self {
        let training = &baseline.summary;
        let present = training.sampled - baseline.missing;
        if live.sampled.min(present) < SAMPLE_MIN {
            return Self { psi: None, level: DriftLevel::Inconclusive };
        }
        let (n, m) = (live.sampled as f64, present as f64);
        // The live sample has no missing rows, and a training set cannot tell them from rows with only nulls. Of the
        // null rates that the training set's stored rows may have had, use the one closest to the live rate.
        let live_nulls = live.nulls as f64 / n;
        let lowest = (training.nulls - baseline.missing) as f64 / m;
        let nulls = live_nulls.min(training.nulls as f64 / training.sampled as f64).max(lowest);
        let per_value = (1.0 - nulls) / (training.sampled - training.nulls).max(1) as f64;

        let values = match kind {
            _ if baseline.count() == 0 => vec![(live.values(), 0.0)],
            Measure::Category => category_bins(live, baseline),
            _ => number_bins(live, baseline),
        };
        let values = values.into_iter().map(|(count, share)| (count, share * baseline.count() as f64 * per_value));
        let bins = values.chain([(live.nulls, nulls), (live.non_finite, training.non_finite as f64 * per_value)]);
        let bins: Vec<_> = bins.map(|(count, q)| (count as f64 / n, q)).filter(|(p, q)| p.max(*q) > 1e-9).collect();

        // An empty bin counts as half a row of the smaller sample.
        let floor = 0.5 / n.min(m);
        let psi: f64 =
            bins.iter().map(|(p, q)| (p.max(floor), q.max(floor))).map(|(p, q)| (p - q) * (p / q).ln()).sum();
        let level = match psi {
            ..MODERATE => DriftLevel::None,
            _ if psi < chi_squared_limit(bins.len()) * (1.0 / n + 1.0 / m) => DriftLevel::Inconclusive,
            ..MAJOR => DriftLevel::Moderate,
            _ => DriftLevel::Major,
        };
        Self { psi: Some(psi), level }
    }
}

/// The live count and the training share of bins with about equal training shares. A frequent value is a bin by itself.
fn number_bins(live: &Live, baseline: &Baseline) -> Vec<(u64, f64)> {
    let target = 1.0 / (live.values().min(baseline.count()) / ROWS_PER_BIN).clamp(2, BINS_MAX) as f64;
    let mut cumulative = vec![(0, 0.0)];
    for point in &baseline.points {
        let is_frequent = point.at_most - point.below >= target / 2.0;
        if is_frequent {
            cumulative.push((live.count_below(point.value - tolerance(point.value)), point.below));
        }
        let is_full = point.at_most - cumulative[cumulative.len() - 1].1 >= target * 0.99;
        if is_frequent || (is_full && 1.0 - point.at_most >= target / 2.0) {
            cumulative.push((live.count_below(point.value + tolerance(point.value)), point.at_most));
        }
    }
    cumulative.push((live.values(), 1.0));
    cumulative.windows(2).map(|pair| (pair[1].0.saturating_sub(pair[0].0), pair[1].1 - pair[0].1)).collect()
}

/// The same for the training set's categories, new frequent ones, and the rest.
fn category_bins(live: &Live, baseline: &Baseline) -> Vec<(u64, f64)> {
    let mut bins: Vec<_> =
        baseline.values.iter().map(|(text, share)| (live.count_of(category_hash(text)), *share)).collect();
    // A category that the profile does not list had at most this share.
    let least_listed = baseline.values.last().map_or(0.0, |(_, share)| *share);
    let unlisted_max = least_listed.max(COUNT_MIN as f64 / baseline.count() as f64);
    let mut other = baseline.other_share();
    for (text, count) in live.frequent() {
        let share = unlisted_max.min(other);
        if count as f64 > share * live.values() as f64 && baseline.values.iter().all(|(listed, _)| listed != text) {
            bins.push((count, share));
            other -= share;
        }
    }
    bins.push((live.values().saturating_sub(bins.iter().map(|(count, _)| count).sum()), other));
    bins
}

/// The 99.9% quantile of χ² for this many bins, by the Wilson–Hilferty approximation.
fn chi_squared_limit(bins: usize) -> f64 {
    let freedom = bins.saturating_sub(1).max(1) as f64;
    let variance = 2.0 / (9.0 * freedom);
    freedom * (1.0 - variance + Z * variance.sqrt()).powi(3)
}
