//! Chooses the comparisons that suit a feature's type, and reports the most severe finding.

use serde::Serialize;
use stoa_protocol::{FeatureType, Storage};
use utoipa::ToSchema;

use super::cause::{DriftCause, Finding, MODERATE};
use super::distribution::{self, Bins, Slack};
use super::live::{Live, Sampled};
use super::profile::{Baseline, UNIQUE_SHARE};
use super::rare::{self, Loss, Values};
use super::{codes, rows};

/// Covers quantization, and the rounding of vectors that were normalized to one length.
const NORM_SLACK: f64 = 0.02;
/// The precision of `float16`, and its smallest positive value.
const FLOAT16_EPSILON: f64 = 1.0 / 1_024.0;
const FLOAT16_MIN: f64 = 6e-8;
const LENGTHS: &str = "lengths";

/// How far the live sample is from the training set.
#[derive(Debug, Serialize, ToSchema)]
pub struct Drift {
    /// The population stability index. Null if either sample has fewer than 30 rows, or if another test set the level.
    pub psi: Option<f64>,
    /// The assessment.
    pub level: DriftLevel,
}

/// For PSI, `none` is below 0.1, `moderate` from 0.1 and `major` from 0.25. `inconclusive`: drift cannot be ruled out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs, reason = "OpenAPI shows only the type's comment")]
pub enum DriftLevel {
    None,
    Moderate,
    Major,
    Inconclusive,
}

/// `larger` is a larger sample of the same feature, in which rare values are counted instead.
pub(super) fn assess(
    ty: FeatureType,
    sampled: &Sampled,
    larger: Option<&Sampled>,
    baseline: &Baseline,
) -> (Drift, Option<DriftCause>) {
    let values = compare_values("values", ty, &sampled.live, sampled, baseline);
    let psi = values.last().and_then(|finding| finding.psi);
    let mut findings = Vec::from_iter(rows::compare(&sampled.live, baseline).filter(|_| !sampled.is_logged));
    findings.extend(unrecorded(ty, baseline).map(Finding::older_profile));
    if sampled.lacks_details && baseline.has_details() {
        let message = "A node is too old to sample this feature in detail; upgrade all nodes.";
        findings.push(Finding::new(DriftLevel::Inconclusive, "older_node", message));
    }
    findings.extend(values);
    findings.extend(compare_arrays(ty, sampled, baseline));
    findings.extend(losses(ty, larger.unwrap_or(sampled), baseline).iter().filter_map(Loss::finding));
    // Of equally severe findings, this takes the first.
    match findings.into_iter().rev().max_by_key(Finding::rank).filter(|worst| worst.level != DriftLevel::None) {
        Some(Finding { level, psi, cause }) => (Drift { psi, level }, Some(cause)),
        None => (Drift { psi, level: DriftLevel::None }, None),
    }
}

/// The kinds of rows that the training set had and the live sample all but lacks.
pub(super) fn losses(ty: FeatureType, sampled: &Sampled, baseline: &Baseline) -> Vec<Loss> {
    let (details, mut losses) = (&sampled.details, Vec::from_iter(rare::of_presence(&sampled.live, baseline)));
    let mut count = |what, ty, live, baseline: &Baseline| {
        let (what, bins) = bins(what, ty, sampled, baseline);
        let values = match what {
            LENGTHS => Values::Measures,
            _ if grows(ty, sampled) => Values::Growing,
            _ => Values::Tracked,
        };
        losses.extend(rare::of_values(what, bins, values, live, baseline));
        if let Some(codes) = baseline.codes.as_ref().filter(|_| !sampled.lacks_details && values == Values::Tracked) {
            losses.extend(rare::of_values(what, Bins::Categories, values, &details.codes, codes));
        }
    };
    count("values", ty, &sampled.live, baseline);
    if sampled.lacks_details {
        return losses;
    }
    if let (FeatureType::Array(item), Some(items)) = (ty, &baseline.items) {
        count("list items", item.as_feature_type(), &details.items, items);
    }
    if let Some(norms) = &baseline.norms {
        let bins = Bins::Numbers(Slack { relative: NORM_SLACK, ..slack(ty, sampled, norms) });
        losses.extend(rare::of_values("vector norms", bins, Values::Measures, &details.norms, norms));
    }
    losses
}

/// How the values of a type are binned, and what is binned if it is not `what`.
fn bins<'a>(what: &'a str, ty: FeatureType, sampled: &Sampled, baseline: &Baseline) -> (&'a str, Bins) {
    match ty {
        FeatureType::Bool | FeatureType::String => (what, Bins::Categories),
        FeatureType::Array(_) | FeatureType::FixedArray { .. } | FeatureType::Json | FeatureType::Binary => {
            (LENGTHS, Bins::Numbers(Slack::default()))
        }
        // New IDs are expected to lie outside the range of the old ones.
        _ if baseline.is_id && baseline.codes.as_ref().is_some_and(|codes| codes.is_unique()) => (what, Bins::Single),
        _ => (what, Bins::Numbers(slack(ty, sampled, baseline))),
    }
}

fn grows(ty: FeatureType, sampled: &Sampled) -> bool {
    sampled.is_total || matches!(ty, FeatureType::Date | FeatureType::Timestamp)
}

/// What an older profile would need for this feature.
fn unrecorded(ty: FeatureType, baseline: &Baseline) -> Option<&'static str> {
    match ty {
        _ if !baseline.is_older || baseline.count() == 0 => None,
        FeatureType::Array(_) | FeatureType::FixedArray { .. } => Some("the items of arrays"),
        FeatureType::String if baseline.other_share() >= MODERATE => Some("infrequent strings"),
        _ => None,
    }
}

/// Whether an older profile leaves open that a feature is a unique integer ID.
fn may_be_serial(ty: FeatureType, baseline: &Baseline) -> bool {
    baseline.is_older
        && baseline.is_id
        && matches!(ty, FeatureType::Int8 | FeatureType::Int16 | FeatureType::Int32 | FeatureType::Int64)
        && baseline.points.iter().all(|point| point.at_most - point.below <= 1.0 - UNIQUE_SHARE)
}

/// Compares a feature's values, or the items of its lists. The last finding is about their distribution.
fn compare_values(what: &str, ty: FeatureType, live: &Live, sampled: &Sampled, baseline: &Baseline) -> Vec<Finding> {
    let details = &sampled.details;
    let (what, bins) = bins(what, ty, sampled, baseline);
    let mut overall = distribution::compare(what, bins, live, baseline);
    let mut findings = Vec::new();
    let is_explained = overall.level == DriftLevel::Major && overall.cause.code != "distribution";
    if !is_explained && !sampled.lacks_details {
        match &baseline.codes {
            Some(of) => {
                findings = codes::compare(what, &details.codes, details, of);
                findings.push(distribution::compare(what, Bins::Categories, &details.codes, of));
            }
            None => findings = codes::compare(what, live, details, baseline),
        }
    }
    if may_be_serial(ty, baseline)
        && overall.level != DriftLevel::None
        && matches!(overall.cause.code, "distribution" | "rescaled")
    {
        findings.push(distribution::compare(what, Bins::Single, live, baseline));
        overall = Finding::older_profile("whether these IDs are unique");
    }
    // New keys start low, so the upper quartile is compared with the training set's median.
    if grows(ty, sampled) && live.summary().quantiles.get(4) >= baseline.summary.quantiles.get(3) {
        overall.cause.ignored = matches!(overall.cause.code, "distribution" | "rescaled" | "constant");
        findings.extend(overall.cause.ignored.then(|| distribution::compare(what, Bins::Single, live, baseline)));
    }
    findings.push(overall);
    findings
}

fn compare_arrays(ty: FeatureType, sampled: &Sampled, baseline: &Baseline) -> Vec<Finding> {
    let (details, mut findings) = (&sampled.details, Vec::new());
    if sampled.lacks_details {
        return findings;
    }
    if let Some(norms) = &baseline.norms {
        let slack = Slack { relative: NORM_SLACK, ..slack(ty, sampled, norms) };
        findings.extend(baseline.directions.as_ref().map(|directions| directions.compare(&details.directions)));
        findings.push(distribution::compare("vector norms", Bins::Numbers(slack), &details.norms, norms));
    }
    if let (FeatureType::Array(item), Some(items)) = (ty, &baseline.items) {
        findings.extend(compare_values("list items", item.as_feature_type(), &details.items, sampled, items));
    }
    findings
}

/// The rounding error that a number of this feature may have.
fn slack(ty: FeatureType, sampled: &Sampled, baseline: &Baseline) -> Slack {
    let relative = match ty {
        _ if sampled.storage == Some(Storage::Float16) => {
            return Slack { relative: FLOAT16_EPSILON, down: FLOAT16_MIN, up: FLOAT16_MIN };
        }
        // DuckDB's own conversion of decimals, which older profiles used, is not correctly rounded.
        FeatureType::Decimal128 { .. } if baseline.is_older => 4.0 * f64::EPSILON,
        FeatureType::Float64 if baseline.is_float32 => f32::EPSILON.into(),
        // A sum depends on the order of its terms. In a narrow range, however, the last bits are all that varies.
        FeatureType::Float64 => {
            let range = baseline.summary.min.zip(baseline.summary.max).filter(|(min, max)| min < max);
            range.map_or(1.0, |(min, max)| (1.0 - min / max).abs() / 100.0).min(4.0 * f64::EPSILON)
        }
        _ => 0.0,
    };
    Slack { relative, ..Slack::default() }
}
