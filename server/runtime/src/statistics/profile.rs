//! A training set's profile, as `python/package/stoa/offline/_training/profile.py` writes it and
//! `docs/internals/profiles.md` specifies it.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::codes::Vocabulary;
use super::rows::RowCount;
use super::vectors::Directions;
use super::{PERCENTILES, Summary};

const VERSION: u32 = 1;
/// Values count as unique if this share of a sample is distinct.
pub(super) const UNIQUE_SHARE: f64 = 0.95;
/// Bounds the work of comparing a vocabulary.
const SIGN_WORDS_MAX: usize = 256;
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
    /// Whether the profile predates the fields below.
    pub is_older: bool,
    pub online_rows: Option<RowCount>,
    pub is_id: bool,
    pub is_float32: bool,
    /// Sample sizes in ascending order, each with its expected number of distinct values.
    pub distinct: Vec<(u64, f64)>,
    pub vocabulary: Option<Vocabulary>,
    pub directions: Option<Directions>,
    pub items: Option<Box<Self>>,
    pub codes: Option<Box<Self>>,
    pub lengths: Option<Box<Self>>,
    pub shapes: Option<Box<Self>>,
    pub norms: Option<Box<Self>>,
}

/// A point of the cumulative distribution of the finite values.
#[derive(Debug, Clone, Copy, Deserialize)]
pub(super) struct Point {
    #[serde(deserialize_with = "exact")]
    pub value: f64,
    /// The share of smaller values.
    pub below: f64,
    /// The share of smaller and equal values.
    pub at_most: f64,
}

#[derive(Deserialize)]
struct Profile<Features> {
    version: u32,
    revision: Option<u32>,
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
    min: Option<Exact>,
    max: Option<Exact>,
    mean: Option<Exact>,
    quantiles: Option<[Exact; PERCENTILES.len()]>,
    points: Vec<Point>,
    values: Vec<(String, f64)>,
    online_rows: Option<RowCount>,
    id: bool,
    float32: bool,
    distinct: Vec<(u64, f64)>,
    vocabulary: Option<Vocabulary>,
    directions: Option<Directions>,
    items: Option<Box<Self>>,
    codes: Option<Box<Self>>,
    lengths: Option<Box<Self>>,
    shapes: Option<Box<Self>>,
    norms: Option<Box<Self>>,
}

#[derive(Deserialize)]
struct Exact(#[serde(deserialize_with = "exact")] f64);

/// `serde_json` may be off in the last bits, which would move a bin limit past the values that equal it.
fn exact<'de, D: Deserializer<'de>>(input: D) -> Result<f64, D::Error> {
    let number = <&RawValue>::deserialize(input)?.get().parse().ok().filter(|number: &f64| number.is_finite());
    number.ok_or_else(|| serde::de::Error::custom("expected a finite number"))
}

/// The baselines by the features' names in the view.
pub(super) fn parse(text: &str) -> Result<BTreeMap<String, Baseline>, String> {
    let head: Profile<Option<serde::de::IgnoredAny>> = serde_json::from_str(text).map_err(|error| error.to_string())?;
    if head.version != VERSION {
        return Err(format!("it has version {}, and this release reads version {VERSION}", head.version));
    }
    let profile: Profile<Vec<Entry>> = serde_json::from_str(text).map_err(|error| error.to_string())?;
    let named = |entry: Entry| {
        let name = entry.name.clone();
        let found = baseline(entry).ok_or_else(|| format!("the entry of feature {name:?} is inconsistent"))?;
        let is_older = head.revision.is_none();
        let has_id_name = matches!(name.rsplit('_').next(), Some("id" | "ids" | "code" | "codes"));
        Ok((name, Baseline { is_older, is_id: found.is_id || (is_older && has_id_name), ..found }))
    };
    profile.features.into_iter().map(named).collect()
}

fn baseline(entry: Entry) -> Option<Baseline> {
    let Entry { keys, nulls, missing, non_finite, min, max, mean, quantiles, points, values, .. } = entry;
    let [sampled, nulls, missing, non_finite] = [keys, nulls, missing, non_finite].map(u64::from);
    let shares = || points.iter().flat_map(|point| [point.below, point.at_most]);
    let is_consistent = missing <= nulls
        && nulls + non_finite <= sampled
        && points.is_sorted_by(|one, next| one.value <= next.value)
        && entry.directions.as_ref().is_none_or(Directions::is_consistent)
        && entry.vocabulary.as_ref().is_none_or(|of| of.signs.len() <= SIGN_WORDS_MAX)
        && shares().is_sorted()
        && shares().chain(values.iter().map(|(_, share)| *share)).all(|share| (0.0..=1.0).contains(&share));
    let quantiles = quantiles.into_iter().flatten().map(|number| number.0).collect();
    let [min, max, mean] = [min, max, mean].map(|number| Some(number?.0));
    let nested = |entry: Option<Box<Entry>>| entry.map_or(Some(None), |entry| Some(Some(Box::new(baseline(*entry)?))));
    is_consistent.then_some(Baseline {
        summary: Summary { sampled, nulls, non_finite, min, max, mean, quantiles },
        missing,
        points,
        values,
        is_older: false,
        online_rows: entry.online_rows,
        is_id: entry.id,
        is_float32: entry.float32,
        distinct: entry.distinct,
        vocabulary: entry.vocabulary,
        directions: entry.directions,
        items: nested(entry.items)?,
        codes: nested(entry.codes)?,
        lengths: nested(entry.lengths)?,
        shapes: nested(entry.shapes)?,
        norms: nested(entry.norms)?,
    })
}

impl Baseline {
    /// Whether a comparison needs the details of the live sample.
    pub fn has_details(&self) -> bool {
        [&self.items, &self.codes, &self.lengths, &self.norms].iter().any(|part| part.is_some())
    }

    /// Whether nearly every key has its own value.
    pub fn is_unique(&self) -> bool {
        self.distinct.last().is_some_and(|(size, distinct)| *distinct >= UNIQUE_SHARE * *size as f64)
    }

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
            Some(before) => {
                let Point { value, below, at_most } = self.points[before];
                (value + if below < at_most { gap } else { gap / 2.0 }, at_most)
            }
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

/// A histogram treats numbers this close as equal, so that rounding errors do not cross its round limits.
pub(super) fn tolerance(number: f64) -> f64 {
    (number.abs() * f64::EPSILON * 4.0).max(f64::MIN_POSITIVE)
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
