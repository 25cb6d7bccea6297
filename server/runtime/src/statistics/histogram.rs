//! Histograms with bins of equal width and round limits. Outliers go into open-ended bins.

use serde::Serialize;
use stoa_protocol::FeatureType;
use utoipa::ToSchema;

use super::live::Live;
use super::profile::{Baseline, tolerance};

const BINS_MAX: f64 = 32.0;
/// A day, an hour, a minute and a second in microseconds.
const TIME_UNITS: [f64; 4] = [86_400e6, 3_600e6, 60e6, 1e6];

/// A bin of a histogram.
#[derive(Debug, PartialEq, Serialize, ToSchema)]
pub struct Bin {
    /// The inclusive lower limit, or null if there is none.
    pub from: Option<f64>,
    /// The exclusive upper limit, or null if there is none.
    pub to: Option<f64>,
    /// Values of the live sample.
    pub count: u64,
    /// The estimated share of the training set's finite values.
    pub training_share: Option<f64>,
}

pub(super) fn bins(ty: FeatureType, live: &Live, baseline: Option<&Baseline>) -> Vec<Bin> {
    let summaries = [Some(live.summary()), baseline.map(|baseline| baseline.summary.clone())];
    let ranges = summaries.iter().flatten().filter_map(|summary| {
        Some([summary.min?, *summary.quantiles.first()?, *summary.quantiles.last()?, summary.max?])
    });
    let union = |a: [f64; 4], b: [f64; 4]| [a[0].min(b[0]), a[1].min(b[1]), a[2].max(b[2]), a[3].max(b[3])];
    let Some([min, low, high, max]) = ranges.reduce(union) else { return Vec::new() };
    // The range is that of the middle 98%, extended to an extreme that is near.
    let margin = if low < high { high / 4.0 - low / 4.0 } else { f64::INFINITY };
    let (low, high) = (if low - min <= margin { min } else { low }, if max - high <= margin { max } else { high });

    let gap = match ty {
        FeatureType::Float32 | FeatureType::Float64 => 0.0,
        FeatureType::Decimal128 { scale } => 10_f64.powi(-i32::from(scale)),
        _ => 1.0,
    };
    let largest = live.values().max(baseline.map_or(0, Baseline::count));
    let wanted = (2.0 * (largest as f64).sqrt()).clamp(8.0, BINS_MAX);
    let width = if low < high { high / wanted - low / wanted } else { gap.max(f64::from(gap == 0.0)) };
    let units = if ty == FeatureType::Timestamp { &TIME_UNITS[..] } else { &[] };
    let unit = units.iter().copied().find(|unit| width >= unit / 2.0).unwrap_or(1.0);
    let width = width.max(gap).max(low.abs().max(high.abs()) * 1e-12).max(1e-300);
    let limits = round_limits(low / unit, high / unit, if unit > 1.0 { (width / unit).max(1.0) } else { width });

    let below = |limit: Option<f64>| {
        let limit = limit.unwrap_or(f64::INFINITY);
        let share = baseline.filter(|baseline| baseline.count() > 0).map(|baseline| match limit.is_finite() {
            true => baseline.share_below(limit, gap),
            false => 1.0,
        });
        (if limit.is_finite() { live.count_below(limit - tolerance(limit)) } else { live.values() }, share)
    };
    let (mut from, mut before) = (None, (0, 0.0));
    let mut bins = Vec::new();
    for to in limits.into_iter().map(|limit| limit * unit).filter(|limit| limit.is_finite()).map(Some).chain([None]) {
        let (count, share) = below(to);
        let training_share = share.map(|share| ((share - before.1).max(0.0) * 1e4).round() / 1e4);
        let bin = Bin { from, to, count: count.saturating_sub(before.0), training_share };
        if (from.is_some() && to.is_some()) || bin.count > 0 || training_share.is_some_and(|share| share > 0.0) {
            bins.push(bin);
        }
        (from, before) = (to, (count, share.unwrap_or(0.0)));
    }
    bins
}

/// Multiples of 1, 2 or 5 times a power of ten that are at least `width` apart, from `low` or below to above `high`.
fn round_limits(low: f64, high: f64, width: f64) -> Vec<f64> {
    let exponent = width.log10().floor() as i32;
    // Parsing gives the nearest float, whereas 3.0 * 0.1 is above 0.3.
    let scaled = |digits: i64| format!("{digits}e{exponent}").parse::<f64>().expect("it is a number");
    let factor = [1, 2, 5].into_iter().find(|factor| scaled(*factor) >= width - tolerance(width)).unwrap_or(10);
    let index = |number: f64| ((number + tolerance(number)).min(f64::MAX) / scaled(factor)).floor() as i64;
    (index(low)..=index(high) + 1).map(|index| scaled(index * factor)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(ty: FeatureType, numbers: impl IntoIterator<Item = f64>) -> Vec<(Option<f64>, Option<f64>, u64)> {
        let numbers: Vec<f64> = numbers.into_iter().collect();
        let live = Live { sampled: numbers.len() as u64, numbers, ..Live::default() };
        let bins = bins(ty, &live, None);
        assert_eq!(bins.iter().map(|bin| bin.count).sum::<u64>(), live.sampled, "{bins:?}");
        assert!(bins.len() <= BINS_MAX as usize + 4, "{bins:?}");
        bins.into_iter().map(|bin| (bin.from, bin.to, bin.count)).collect()
    }

    #[test]
    fn limits_are_round_and_outliers_get_an_open_bin() {
        let bins = of(FeatureType::Float64, (0..1_000).map(|n| f64::from(n) / 400.0).chain([1e9]));
        assert_eq!(bins[2], (Some(0.2), Some(0.3), 40));
        assert_eq!(bins.last(), Some(&(Some(2.5), None, 1)));
        assert_eq!(of(FeatureType::Int8, [1.0, 1.0, 2.0]), [(Some(1.0), Some(2.0), 2), (Some(2.0), Some(3.0), 1)]);
    }

    #[test]
    fn constant_and_extreme_values_fit() {
        assert_eq!(of(FeatureType::Float64, []), []);
        assert_eq!(of(FeatureType::Float64, [-0.0, 0.0]), [(Some(0.0), Some(1.0), 2)]);
        for numbers in [[f64::MIN, f64::MAX], [f64::MAX, f64::MAX], [5e-324, 1e-320], [1e18, 1e18 + 256.0]] {
            of(FeatureType::Float64, numbers);
        }
        of(FeatureType::Timestamp, [i64::MIN as f64, i64::MAX as f64]);
    }
}
