//! The online sample of one feature, merged from the nodes' parts.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use stoa_protocol::Storage;
use stoa_protocol::sample::{FeatureDetails, FeatureSample, SampleAnswer};

use super::{PERCENTILES, Summary};

/// Rarer values are not shown, because they could identify a person.
pub(super) const COUNT_MIN: u64 = 10;
const FREQUENT_MAX: usize = 20;
/// A clipped mean needs this many values, so that it still averages a dozen.
const CLIPPED_VALUES_MIN: usize = 30;

/// All that is known of a feature's online values.
#[derive(Debug, Default)]
pub(super) struct Sampled {
    pub live: Live,
    pub details: Details,
    /// Whether a node did not send the details that it was asked for.
    pub lacks_details: bool,
    pub storage: Option<Storage>,
    /// Whether it is a lifetime count, sum or maximum.
    pub is_total: bool,
    /// Whether it is in its feature group's `ignore_drift`.
    pub is_ignored: bool,
    /// Whether the values are from a log, whose size says nothing about lost rows.
    pub is_logged: bool,
}

/// The merged [`FeatureDetails`].
#[derive(Debug, Default)]
pub(super) struct Details {
    pub items: Live,
    pub codes: Live,
    pub lengths: Live,
    pub shapes: Live,
    pub norms: Live,
    pub directions: Vec<u8>,
}

impl Details {
    pub fn add(&mut self, part: &FeatureDetails) {
        self.items.add_values(&part.items);
        self.codes.add_values(&part.codes);
        self.lengths.add_values(&part.lengths);
        self.shapes.add_values(&part.shapes);
        self.norms.add_values(&part.norms);
        self.directions.extend(&part.directions);
    }
}

#[derive(Debug, Default)]
pub(super) struct Live {
    /// Whether partitions are missing.
    pub is_partial: bool,
    pub stored: u64,
    pub expired: u64,
    pub sampled: u64,
    pub nulls: u64,
    pub non_finite: u64,
    /// In ascending order.
    pub numbers: Vec<f64>,
    /// Counts and texts by hash.
    pub categories: BTreeMap<u32, (u64, Option<String>)>,
}

impl Live {
    pub fn add(&mut self, part: &SampleAnswer, feature: &FeatureSample) {
        self.stored += part.stored;
        self.expired += u64::from(part.expired);
        self.add_values(feature);
    }

    fn add_values(&mut self, feature: &FeatureSample) {
        self.sampled += u64::from(feature.nulls) + u64::from(feature.non_finite) + feature.numbers.len() as u64;
        self.nulls += u64::from(feature.nulls);
        self.non_finite += u64::from(feature.non_finite);
        self.numbers.extend(&feature.numbers);
        self.numbers.sort_by(f64::total_cmp);
        for category in &feature.categories {
            let (count, text) = self.categories.entry(category.hash).or_default();
            self.sampled += u64::from(category.count);
            *count += u64::from(category.count);
            *text = text.take().or_else(|| category.text.clone());
        }
    }

    pub fn summary(&self) -> Summary {
        let count = self.numbers.len();
        let (min, max) = (self.numbers.first().copied(), self.numbers.last().copied());
        // Dividing first keeps the sum from overflowing.
        let mean = self.numbers.iter().map(|number| number / count as f64).sum::<f64>();
        let quantile = |percent: &usize| self.numbers.get((percent * count).div_ceil(100).checked_sub(1)?).copied();
        Summary {
            sampled: self.sampled,
            nulls: self.nulls,
            non_finite: self.non_finite,
            min,
            max,
            mean: min.zip(max).map(|(min, max)| mean.max(min).min(max)),
            quantiles: PERCENTILES.iter().filter_map(quantile).collect(),
        }
    }

    /// A mean that reveals no single row, for figures that outlast an erasure. Values are clipped to the 10th from each
    /// end, and the result is rounded to between 0.1% and 1% of the remaining range.
    pub fn clipped_mean(&self) -> Option<f64> {
        let count = Some(self.numbers.len()).filter(|count| *count >= CLIPPED_VALUES_MIN)?;
        let (low, high) = (self.numbers[COUNT_MIN as usize - 1], self.numbers[count - COUNT_MIN as usize]);
        if low == high {
            return Some(low);
        }
        let mean = self.numbers.iter().map(|number| number.max(low).min(high) / count as f64).sum::<f64>();
        let exponent = (high / 100.0 - low / 100.0).log10().floor();
        // Powers of ten are exact from 1 up, so a fraction is divided by one instead.
        let power = 10_f64.powf(exponent.abs());
        let rounded = if exponent < 0.0 { (mean * power).round() / power } else { (mean / power).round() * power };
        rounded.is_finite().then_some(rounded)
    }

    /// The number of values that are neither null, NaN nor infinite.
    pub fn values(&self) -> u64 {
        self.sampled.saturating_sub(self.nulls + self.non_finite)
    }

    pub fn count_below(&self, limit: f64) -> u64 {
        self.numbers.partition_point(|number| *number < limit) as u64
    }

    pub fn count_at_most(&self, limit: f64) -> u64 {
        self.numbers.partition_point(|number| *number <= limit) as u64
    }

    pub fn count_of(&self, hash: u32) -> u64 {
        self.categories.get(&hash).map_or(0, |(count, _)| *count)
    }

    /// The most frequent categories with their counts, in descending order.
    pub fn frequent(&self) -> Vec<(&str, u64)> {
        let common = self.categories.values().filter(|(count, _)| *count >= COUNT_MIN);
        let mut all: Vec<_> = common.filter_map(|(count, text)| Some((text.as_deref()?, *count))).collect();
        all.sort_by_key(|(text, count)| (Reverse(*count), *text));
        all.truncate(FREQUENT_MAX);
        all
    }
}
