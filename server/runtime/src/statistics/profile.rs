//! A training set's profile, as `python/package/stoa/offline/_statistics.py` writes it and
//! `docs/internals/profiles.md` specifies it.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::{PERCENTILES, Summary};

const VERSION: u32 = 1;
/// Shares of categories are rounded to four digits, so the sum of 20 can be off by this much.
const ROUNDING: f64 = 0.001;

/// The distribution of one feature in a training set, with one row per entity key.
#[derive(Debug, Clone, Default)]
pub(super) struct Baseline {
    pub summary: Summary,
    /// The nulls that may be due to a missing or expired row.
    pub missing: u64,
    /// In ascending order.
    pub points: Vec<Point>,
    /// Categories with their shares of the non-null values, in descending order.
    pub values: Vec<(String, f64)>,
}

/// A point of the cumulative distribution of the finite values.
#[derive(Debug, Clone, Copy, Deserialize)]
pub(super) struct Point {
    pub value: f64,
    /// The share of smaller values.
    pub below: f64,
    /// The share of smaller and equal values.
    pub at_most: f64,
}

#[derive(Deserialize)]
struct Profile<Features> {
    version: u32,
    features: Features,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Entry {
    name: String,
    keys: u32,
    nulls: u32,
    missing: u32,
    non_finite: u32,
    min: Option<f64>,
    max: Option<f64>,
    mean: Option<f64>,
    quantiles: Option<[f64; PERCENTILES.len()]>,
    points: Vec<Point>,
    values: Vec<(String, f64)>,
}

/// The baselines by the features' names in the view.
pub(super) fn parse(text: &str) -> Result<BTreeMap<String, Baseline>, String> {
    let head: Profile<Option<serde::de::IgnoredAny>> = serde_json::from_str(text).map_err(|error| error.to_string())?;
    if head.version != VERSION {
        return Err(format!("it has version {}, and this release reads version {VERSION}", head.version));
    }
    let profile: Profile<Vec<Entry>> = serde_json::from_str(text).map_err(|error| error.to_string())?;
    profile.features.into_iter().map(baseline).collect()
}

fn baseline(entry: Entry) -> Result<(String, Baseline), String> {
    let Entry { name, keys, nulls, missing, non_finite, min, max, mean, quantiles, points, values } = entry;
    let [sampled, nulls, missing, non_finite] = [keys, nulls, missing, non_finite].map(u64::from);
    let shares = || points.iter().flat_map(|point| [point.below, point.at_most]);
    let is_consistent = missing <= nulls
        && nulls + non_finite <= sampled
        && points.is_sorted_by(|one, next| one.value <= next.value)
        && shares().is_sorted()
        && shares().chain(values.iter().map(|(_, share)| *share)).all(|share| (0.0..=1.0).contains(&share));
    if !is_consistent {
        return Err(format!("the entry of feature {name:?} is inconsistent"));
    }
    let quantiles = quantiles.map(Vec::from).unwrap_or_default();
    let summary = Summary { sampled, nulls, non_finite, min, max, mean, quantiles };
    Ok((name, Baseline { summary, missing, points, values }))
}

impl Baseline {
    /// The number of values that are neither null, NaN nor infinite.
    pub fn count(&self) -> u64 {
        self.summary.sampled - self.summary.nulls - self.summary.non_finite
    }

    /// The share of the categories that are not listed.
    pub fn other_share(&self) -> f64 {
        let rest = 1.0 - self.values.iter().map(|(_, share)| share).sum::<f64>();
        if rest > ROUNDING && self.count() > 0 { rest } else { 0.0 }
    }

    /// The share of values below `limit`, interpolated between points. Distinct values differ by at least `gap`.
    pub fn share_below(&self, limit: f64, gap: f64) -> f64 {
        let index = self.points.partition_point(|point| point.value < limit - tolerance(limit));
        let Some(next) = self.points.get(index) else { return self.points.last().map_or(0.0, |last| last.at_most) };
        let (start, share) = match index.checked_sub(1) {
            Some(before) => (self.points[before].value + gap, self.points[before].at_most),
            None => (self.summary.min.unwrap_or(next.value), 0.0),
        };
        if limit <= start {
            return share;
        }
        // Halving keeps the differences from overflowing.
        let progress = (limit / 2.0 - start / 2.0) / (next.value / 2.0 - start / 2.0);
        share + (next.below - share) * progress.abs().min(1.0)
    }
}

/// Numbers this close are equal. JSON parsing and conversion from decimals may differ in the last bits.
pub(super) fn tolerance(number: f64) -> f64 {
    (number.abs() * 4.0 * f64::EPSILON).max(f64::MIN_POSITIVE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_versions_and_inconsistent_entries_are_rejected() {
        let error = |text: &str| parse(text).unwrap_err();
        assert!(error(r#"{"version":2,"features":7}"#).contains("version 2"));
        assert!(error("{}").contains("version"));
        for entry in [r#""keys":1,"nulls":2"#, r#""points":[[2,0,0.5],[1,0.5,1]]"#, r#""values":[["a",1.5]]"#] {
            let text = format!(r#"{{"version":1,"features":[{{"name":"x",{entry}}}]}}"#);
            assert!(error(&text).contains("inconsistent"), "{entry}");
        }
    }

    #[test]
    fn shares_are_interpolated_between_points() {
        let text = r#"{"version":1,"features":[{"name":"x","keys":100,"min":0,"points":[[0,0,0.5],[11,0.9,1]]}]}"#;
        let baseline = &parse(text).unwrap()["x"];
        let shares = [-1.0, 0.0, 1.0, 6.0, 11.0, 12.0].map(|limit| (baseline.share_below(limit, 1.0) * 100.0).round());
        assert_eq!(shares, [0.0, 0.0, 50.0, 70.0, 90.0, 100.0]);
    }
}
