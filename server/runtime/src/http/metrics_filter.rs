//! Hides the metrics of closed projects from callers who have no role in them.
//!
//! A series belongs to a project through a `project` label, or a `view`, `group` or `source` label of the form
//! `PROJECT/NAME`. Hidden counters and histograms are added to the `other` series, so totals and latency alerts stay
//! correct. Hidden gauges are omitted, because a sum of states or delays means nothing.

use std::collections::BTreeMap;

use prometheus::proto::{LabelPair, Metric, MetricFamily, MetricType};
use stoa_catalog::{Catalog, Principal};
use stoa_node::metrics::OTHER;

use super::auth::GUEST;
use crate::config::HttpConfig;

/// Whether the caller may see the metrics of all projects.
pub(super) fn sees_all(config: &HttpConfig, who: &Principal) -> bool {
    let Some(readers) = &config.metrics_readers else {
        return matches!(who, Principal::Certificate(name) if !(config.guests && name == GUEST));
    };
    match who {
        Principal::Cluster(_) => false,
        Principal::Key { name, project, .. } => readers.contains(&format!("key:{project}/{name}")),
        Principal::Token(names) => names.iter().any(|name| readers.contains(name)),
        Principal::Certificate(name) if matches!(name.split_once(':'), Some(("key" | "user" | "group", _))) => false,
        Principal::Certificate(name) => who.is_administrator() || readers.contains(name),
        Principal::Node => true,
    }
}

pub(super) fn hide_closed_projects(families: &mut Vec<MetricFamily>, catalog: &Catalog, who: &Principal) {
    // Series outlive a dropped project, which may have been closed.
    let is_visible = |project: &str| {
        catalog.project(project).is_some()
            && (catalog.access(project).is_none() || catalog.role(who, project).is_some())
    };
    let is_hidden = |label: &LabelPair| project_of(label).is_some_and(|project| !is_visible(project));
    for family in families.iter_mut() {
        if !matches!(family.get_field_type(), MetricType::COUNTER | MetricType::HISTOGRAM) {
            family.mut_metric().retain(|series| !series.get_label().iter().any(is_hidden));
            continue;
        }
        let mut merged = BTreeMap::<Vec<String>, Metric>::new();
        for mut series in family.take_metric() {
            for label in series.mut_label().iter_mut().filter(|label| is_hidden(label)) {
                label.set_value(OTHER.to_owned());
            }
            let labels = series.get_label().iter().map(|label| label.value().to_owned()).collect();
            merged.entry(labels).and_modify(|sum| add(sum, &series)).or_insert(series);
        }
        family.set_metric(merged.into_values().collect());
    }
    families.retain(|family| !family.get_metric().is_empty());
}

fn project_of(label: &LabelPair) -> Option<&str> {
    match label.name() {
        "project" => Some(label.value()).filter(|name| !name.is_empty()),
        "view" | "group" | "source" => label.value().split_once('/').map(|(project, _)| project),
        _ => None,
    }
}

/// Adds both the counter and the histogram; the one that the family does not use is empty.
fn add(sum: &mut Metric, series: &Metric) {
    let mut counter = sum.get_counter().clone();
    counter.set_value(counter.get_value() + series.get_counter().get_value());
    sum.set_counter(counter);
    let (mut histogram, other) = (sum.get_histogram().clone(), series.get_histogram());
    let mut buckets = histogram.get_bucket().to_vec();
    for (bucket, other) in buckets.iter_mut().zip(other.get_bucket()) {
        bucket.set_cumulative_count(bucket.cumulative_count() + other.cumulative_count());
    }
    histogram.set_bucket(buckets);
    histogram.set_sample_count(histogram.get_sample_count() + other.get_sample_count());
    histogram.set_sample_sum(histogram.get_sample_sum() + other.get_sample_sum());
    sum.set_histogram(histogram);
}
