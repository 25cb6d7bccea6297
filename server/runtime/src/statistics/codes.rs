//! Compares strings and ID codes that have too many distinct values for a profile to list.

use serde::Deserialize;
use stoa_protocol::sample::{category_hash, mix};

use super::DriftLevel;
use super::cause::{Finding, Z, percent};
use super::distribution::{self, Bins, Slack};
use super::live::{Details, Live};
use super::profile::Baseline;

/// Serial numbers gain digits over time, and labels may cover only the recent ones.
const SERIAL_LENGTH: Slack = Slack { relative: 0.0, down: 1.0, up: 3.0 };
/// The shares of distinct or known values whose loss is moderate and major drift. Some turnover is normal.
const LOSS_MODERATE: f64 = 0.3;
const LOSS_MAJOR: f64 = 0.5;
/// The bits of a shape that stand for lowercase and uppercase letters.
const LETTERS: u8 = 3;

/// A SimHash of the values that a profile does not list. See `docs/internals/profiles.md`.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct Vocabulary {
    pub signs: Vec<u32>,
    norm: f64,
    expected: f64,
    collisions: f64,
}

/// The findings, with the more specific causes first.
pub(super) fn compare(what: &str, live: &Live, details: &Details, baseline: &Baseline) -> Vec<Finding> {
    let shapes = baseline.shapes.as_ref().map(|shapes| compare_shapes(what, &details.shapes, shapes));
    let slack = if baseline.is_unique() { SERIAL_LENGTH } else { Slack::default() };
    let lengths = baseline.lengths.as_ref().map(|lengths| compare_lengths(what, slack, &details.lengths, lengths));
    [shapes, lengths, collapse(what, live, baseline), renaming(what, live, baseline)].into_iter().flatten().collect()
}

fn compare_shapes(what: &str, live: &Live, baseline: &Baseline) -> Finding {
    let mut finding = distribution::compare(what, Bins::Categories, live, baseline);
    let now = live.frequent().first().and_then(|(shape, _)| shape.parse::<u8>().ok());
    let then = baseline.values.first().and_then(|(shape, _)| shape.parse::<u8>().ok());
    let is_recased = |(a, b): (u8, u8)| (1..=LETTERS).contains(&(a ^ b)) && a & LETTERS > 0 && b & LETTERS > 0;
    if finding.level != DriftLevel::Inconclusive {
        (finding.cause.code, finding.cause.message) = match now.zip(then).is_some_and(is_recased) {
            true => ("recased", format!("The letter case of the {what} has changed.")),
            false => ("format", format!("The {what} have other kinds of characters than in the training set.")),
        };
    }
    finding
}

fn compare_lengths(what: &str, slack: Slack, live: &Live, baseline: &Baseline) -> Finding {
    let mut finding = distribution::compare(what, Bins::Numbers(slack), live, baseline);
    let (now, then) = (live.summary(), &baseline.summary);
    if let Some((mean, earlier)) = now.mean.zip(then.mean).filter(|_| finding.level != DriftLevel::Inconclusive) {
        finding.cause.code = if now.max < then.max { "truncated" } else { "format" };
        finding.cause.message =
            format!("The {what} have {mean:.1} characters on average, against {earlier:.1} in the training set.");
    }
    finding
}

/// Compares the numbers of distinct values in samples of equal size. More are normal if labels cover a subset.
fn collapse(what: &str, live: &Live, baseline: &Baseline) -> Option<Finding> {
    let &(size, then) = baseline.distinct.iter().rfind(|(size, _)| *size <= live.values())?;
    let left_out = 1.0 - size as f64 / live.values() as f64;
    let now: f64 = live.categories.values().map(|(count, _)| 1.0 - left_out.powf(*count as f64)).sum();
    // The variance of a number of distinct values is at most its mean.
    let level = level_of(1.0 - now / then).filter(|_| then - now > Z * (then + now).sqrt())?;
    let message = format!("Of {size} {what}, {now:.0} are distinct, against {then:.0} in the training set.");
    Some(Finding::new(level, "collapsed", message))
}

/// Estimates how much of the live sample the training set has seen, relative to a new sample of its own population.
fn renaming(what: &str, live: &Live, baseline: &Baseline) -> Option<Finding> {
    let vocabulary = baseline.vocabulary.as_ref()?;
    let listed: Vec<u32> = baseline.values.iter().map(|(text, _)| category_hash(text)).collect();
    let (bits, mut rows, mut squares, mut agreement) = (32.0 * vocabulary.signs.len() as f64, 0.0, 0.0, 0.0);
    for (hash, (count, _)) in live.categories.iter().filter(|(hash, _)| !listed.contains(hash)) {
        let differing = |(word, signs): (u64, &u32)| (mix(word << 32 | u64::from(*hash)) as u32 ^ signs).count_ones();
        let (differing, count) = ((0..).zip(&vocabulary.signs).map(differing).sum::<u32>(), *count as f64);
        agreement += count * (1.0 - 2.0 * f64::from(differing) / bits);
        (rows, squares) = (rows + count, squares + count * count);
    }
    // Values that are added to a vocabulary dilute the known ones as much as they lower the collision rate.
    let dilution = ((squares - rows) / (rows * (rows - 1.0)) / vocabulary.collisions).min(1.0);
    let expected = rows * vocabulary.expected * dilution / vocabulary.norm * std::f64::consts::FRAC_2_PI.sqrt();
    let pairs = vocabulary.expected * baseline.other_share() * baseline.count() as f64 / 2.0;
    let (lost, variance) = (1.0 - agreement / expected, squares / bits / expected.powi(2) + 1.0 / pairs);
    let share = lost.min(1.0) * rows / live.values() as f64;
    let level = level_of(share).filter(|_| lost > Z * variance.sqrt())?;
    let message =
        format!("About {} of the {what} were replaced by ones that the training set does not have.", percent(share));
    Some(Finding::new(level, "renamed", message))
}

fn level_of(loss: f64) -> Option<DriftLevel> {
    (loss >= LOSS_MODERATE).then_some(if loss >= LOSS_MAJOR { DriftLevel::Major } else { DriftLevel::Moderate })
}
