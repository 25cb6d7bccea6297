//! Compares two distributions by the population stability index (PSI) over the training set's bins.
//!
//! PSI is the sum of (p − q) ln(p / q) over the bins, where p and q are the two shares. Without drift, it is distributed
//! as χ² × (1/n + 1/m), where n and m are the sample sizes (Yurdakul, "Statistical Properties of Population Stability
//! Index", 2018). That tells drift from the noise of small samples.

use stoa_protocol::sample::category_hash;

use super::cause::{Finding, MODERATE, SAMPLE_MIN, Z, share_changed};
use super::live::{COUNT_MIN, Live};
use super::profile::Baseline;

/// Numbers are compared by deciles, or by fewer bins if those would have less than `ROWS_PER_BIN`.
const BINS_MAX: u64 = 10;
const ROWS_PER_BIN: u64 = 20;
/// Quartiles count as rescaled if they have changed by at least this factor, and by factors this close to each other.
const FACTOR_MIN: f64 = 1.25;

/// How values are binned.
#[derive(Clone, Copy)]
pub(super) enum Bins {
    /// All in one, which leaves only nulls to compare.
    Single,
    Categories,
    Numbers(Slack),
}

/// How far a number may move without counting as changed.
#[derive(Clone, Copy, Default)]
pub(super) struct Slack {
    pub relative: f64,
    pub down: f64,
    pub up: f64,
}

/// `what` names the values in the plural.
pub(super) fn compare(what: &str, bins: Bins, live: &Live, baseline: &Baseline) -> Finding {
    let training = &baseline.summary;
    let present = training.sampled - baseline.missing;
    if live.sampled.min(present) < SAMPLE_MIN {
        return Finding::too_few_rows();
    }
    let (n, m) = (live.sampled as f64, present as f64);
    // The live sample has no missing rows, and a training set cannot tell them from rows with only nulls. Of the
    // null rates that the training set's stored rows may have had, use the one closest to the live rate.
    let live_nulls = live.nulls as f64 / n;
    let lowest = (training.nulls - baseline.missing) as f64 / m;
    let nulls = (live_nulls, live_nulls.min(training.nulls as f64 / training.sampled as f64).max(lowest));
    let per_value = (1.0 - nulls.1) / (training.sampled - training.nulls).max(1) as f64;
    let non_finite = (live.non_finite as f64 / n, training.non_finite as f64 * per_value);
    let finite = (live.values() as f64 / n, baseline.count() as f64 * per_value);

    let values = match bins {
        Bins::Categories if baseline.count() > 0 => category_bins(live, baseline),
        Bins::Numbers(slack) => number_bins(live, baseline, slack),
        _ => vec![(live.values(), 1.0)],
    };
    let values = values.into_iter().map(|(count, share)| (count as f64 / n, share * finite.1));
    let shares: Vec<_> = values.chain([nulls, non_finite]).filter(|(p, q)| p.max(*q) > 1e-9).collect();

    // An empty bin counts as half a row of the smaller sample.
    let floor = 0.5 / n.min(m);
    let term = |(p, q): (f64, f64)| (p.max(floor) - q.max(floor)) * (p.max(floor) / q.max(floor)).ln();
    let psi: f64 = shares.iter().copied().map(term).sum();
    let (code, message) = if term(nulls) + term(non_finite) + term(finite) < psi / 2.0 {
        explain(what, live, baseline)
    } else if term(nulls) >= term(non_finite) {
        ("nulls", share_changed("rows have no value", nulls.0, nulls.1))
    } else {
        ("non_finite", share_changed(&format!("{what} are NaN or infinite"), non_finite.0, non_finite.1))
    };
    let lacks_bins = matches!(bins, Bins::Numbers(_)) && baseline.points.is_empty() && baseline.count() > 0;
    let finding = match lacks_bins && psi < MODERATE {
        true => Finding::too_few_rows(),
        false => Finding::graded(psi, chi_squared_limit(shares.len()) * (1.0 / n + 1.0 / m), code, message),
    };
    Finding { psi: Some(psi), ..finding }
}

/// The most specific description of how the finite values differ.
fn explain(what: &str, live: &Live, baseline: &Baseline) -> (&'static str, String) {
    let zeros = (live.count_at_most(0.0) - live.count_below(0.0)) as f64 / live.values().max(1) as f64;
    let zero = baseline.points.iter().find(|point| point.value == 0.0);
    let earlier_zeros = zero.map_or(0.0, |point| point.at_most - point.below);
    if zeros - earlier_zeros > (1.0 - earlier_zeros) * earlier_zeros.max(MODERATE) {
        return ("zeroed", share_changed(&format!("{what} are zero"), zeros, earlier_zeros));
    }
    let (now, then) = (live.summary(), &baseline.summary);
    let factors: Vec<f64> = now.quantiles.iter().zip(&then.quantiles).skip(2).take(3).map(|(a, b)| a / b).collect();
    let is_near_one = |factor: f64| (1.0 / FACTOR_MIN..FACTOR_MIN).contains(&factor);
    if is_recased(live, baseline) {
        ("recased", format!("The letter case of the {what} has changed."))
    } else if live.categories.len() == 1 || (now.min.is_some() && now.min == now.max && then.min != then.max) {
        ("constant", format!("All {what} are the same."))
    } else if let [lower, _, upper] = factors[..]
        && is_near_one(lower / upper)
        && !is_near_one(upper)
    {
        let rounded = format!("{:.1e}", lower.midpoint(upper)).parse().unwrap_or(upper);
        let factor = format!("{rounded:?}");
        ("rescaled", format!("The {what} are about {} times those of the training set.", factor.trim_end_matches(".0")))
    } else {
        ("distribution", format!("The distribution of the {what} has changed."))
    }
}

/// Whether other spellings of the listed categories, in letter case only, make up most of what those have lost.
fn is_recased(live: &Live, baseline: &Baseline) -> bool {
    let (listed, rows) = (&baseline.values, live.values() as f64);
    let mut new = live.frequent();
    new.retain(|(text, _)| listed.iter().all(|(known, _)| known != text));
    let (mut lost, mut recased) = (0.0, 0.0);
    for (known, share) in listed {
        let missing = (share * rows - live.count_of(category_hash(known)) as f64).max(0.0);
        let variants = new.iter().filter(|(text, _)| text.to_lowercase() == known.to_lowercase());
        lost += missing;
        recased += missing.min(variants.map(|(_, count)| *count as f64).sum());
    }
    recased > lost / 2.0
}

/// The live count and the training share of bins with about equal training shares. A frequent value is a bin by itself.
fn number_bins(live: &Live, baseline: &Baseline, slack: Slack) -> Vec<(u64, f64)> {
    let target = 1.0 / (live.values().min(baseline.count()) / ROWS_PER_BIN).clamp(2, BINS_MAX) as f64;
    let limit = |value: f64, share: f64, count: fn(&Live, f64) -> u64| {
        let margin = value.abs() * slack.relative;
        Limit { share, least: count(live, value - margin - slack.down), most: count(live, value + margin + slack.up) }
    };
    let mut cumulative = vec![Limit { share: 0.0, least: 0, most: 0 }];
    for point in &baseline.points {
        let is_frequent = point.at_most - point.below >= target / 2.0;
        if is_frequent {
            cumulative.push(limit(point.value, point.below, Live::count_below));
        }
        let is_full = point.at_most - cumulative[cumulative.len() - 1].share >= target * 0.99;
        if is_frequent || (is_full && 1.0 - point.at_most >= target / 2.0) {
            cumulative.push(limit(point.value, point.at_most, Live::count_at_most));
        }
    }
    cumulative.push(Limit { share: 1.0, least: live.values(), most: live.values() });
    settle(&mut cumulative);
    cumulative
        .windows(2)
        .map(|pair| (pair[1].least.saturating_sub(pair[0].least), pair[1].share - pair[0].share))
        .collect()
}

/// A bin limit with the training share below it, and the live counts below it that the slack allows.
#[derive(Clone, Copy)]
struct Limit {
    share: f64,
    least: u64,
    most: u64,
}

/// Sets `least` of the inner limits to the counts that give the lowest PSI. They lie on the shortest path through the
/// allowed ranges (the taut string), which touches the range that is farthest from the straight line.
fn settle(limits: &mut [Limit]) {
    let (first, last) = (limits[0], limits[limits.len() - 1]);
    let slope = last.least.saturating_sub(first.least) as f64 / (last.share - first.share).max(1e-9);
    let candidate = |at: usize| {
        let straight = first.least + ((limits[at].share - first.share) * slope).round() as u64;
        let count = straight.min(limits[at].most).max(limits[at].least);
        (count.abs_diff(straight), at, count)
    };
    if let Some((_, at, count)) = (1..limits.len() - 1).map(candidate).max() {
        limits[at].least = count;
        settle(&mut limits[..=at]);
        settle(&mut limits[at..]);
    }
}

/// The bins of the training set's categories, new frequent ones, and the rest.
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

/// The quantile of χ² for [`Z`] and this many bins, by the Wilson–Hilferty approximation.
fn chi_squared_limit(bins: usize) -> f64 {
    let freedom = bins.saturating_sub(1).max(1) as f64;
    let variance = 2.0 / (9.0 * freedom);
    freedom * (1.0 - variance + Z * variance.sqrt()).powi(3)
}
