//! Compares a feature group's served rows with their number when the training set was saved.

use serde::Deserialize;

use super::DriftLevel;
use super::cause::{Finding, MAJOR, Z, percent};
use super::live::Live;
use super::profile::Baseline;

/// The stored rows, and the served and expired rows of a sample.
#[derive(Debug, Clone, Copy, Deserialize)]
pub(super) struct RowCount(u64, u64, u64);

impl RowCount {
    /// The estimated number of served rows, and its variance.
    fn served(self) -> (f64, f64) {
        let [stored, sampled, expired] = [self.0, self.1, self.2].map(|count| count as f64);
        let drawn = (sampled + expired).max(1.0);
        let share = 1.0 - expired / drawn;
        (stored * share, stored * (stored - drawn).max(0.0) * share * (1.0 - share) / drawn)
    }
}

pub(super) fn compare(live: &Live, baseline: &Baseline) -> Option<Finding> {
    if live.is_partial {
        let message = "Some partitions are unavailable, so the rows cannot be counted.";
        return Some(Finding::new(DriftLevel::Inconclusive, "incomplete", message));
    }
    let (now, variance) = RowCount(live.stored, live.sampled, live.expired).served();
    let Some((then, earlier_variance)) = baseline.online_rows.map(RowCount::served) else {
        // Labels span time, so their keys need not have had rows all at once. Fewer rows are only a hint.
        let keys = (baseline.summary.sampled - baseline.missing) as f64;
        let lacks = "the number of online rows, which is now lower than the number of its keys";
        return (now < keys * (1.0 - MAJOR)).then(|| Finding::older_profile(lacks));
    };
    let lost = (then - now) / then.max(1.0);
    // The last term allows for keys that come and go at random.
    let noise = Z * (variance + earlier_variance + then).sqrt() / then.max(1.0);
    let has_expired = live.stored as f64 - now >= (then - now) / 2.0;
    let (code, verb) = if has_expired { ("rows_expired", "have expired") } else { ("rows_lost", "are gone") };
    let message = format!(
        "{} of the rows {verb}: {now:.0} are served, against {then:.0} when the training set was saved.",
        percent(lost)
    );
    Some(Finding::graded(lost, noise, code, message))
}
