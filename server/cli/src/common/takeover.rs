//! Describes what the confirmation of a restore or promotion does to history.

use stoa_protocol::about::FullName;

/// Feature groups that a line names.
const NAMED_MAX: usize = 20;

/// The plan for some feature groups with history, each with whether it has aggregates. `gap` says when the gap is.
pub(crate) fn describe(groups: &[(&FullName, bool)], cluster: &str, gap: &str) -> String {
    let list = |names: Vec<String>| match names.len().saturating_sub(NAMED_MAX) {
        0 => names.join(", "),
        more => format!("{} and {more} more", names[..NAMED_MAX].join(", ")),
    };
    let all = list(groups.iter().map(|(name, _)| name.to_string()).collect());
    let mut lines = vec![
        format!("  take over the history tables of cluster {cluster} for {all}"),
        format!("  accept their gap {gap}, so that training sets work again"),
    ];
    let values = list(groups.iter().filter(|(_, has)| !has).map(|(name, _)| name.to_string()).collect());
    if !values.is_empty() {
        lines.push(format!("  refill {values}, if history has newer values to serve"));
    }
    let aggregates = list(groups.iter().filter(|(_, has)| *has).map(|(name, _)| name.to_string()).collect());
    if !aggregates.is_empty() {
        lines.push(format!("  rebuild the aggregates of {aggregates}, if history has events that they lack"));
    }
    lines.join("\n")
}
