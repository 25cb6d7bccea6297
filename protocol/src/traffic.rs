//! How requests fare: all of them by intervals, and single ones in traces.

/// The length of an interval, in microseconds.
pub const INTERVAL_US: i64 = 10_000_000;
/// Intervals that a node keeps: an hour.
pub const INTERVALS_MAX: usize = 360;
/// The upper ends of the buckets of durations, in seconds; one more bucket has the rest.
pub const DURATIONS_S: [f64; 14] =
    [5e-5, 1e-4, 2.5e-4, 5e-4, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0, 5.0];
/// The same of ages.
pub const AGES_S: [f64; 10] = [0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0, 30.0, 300.0];

/// What a node has answered, the oldest first.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TrafficAnswer {
    /// Up to [`INTERVALS_MAX`].
    pub intervals: Vec<Interval>,
}
crate::wire_struct!(TrafficAnswer { intervals: list });

/// What was answered in one interval.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Interval {
    /// Its end, in microseconds since 1970-01-01T00:00:00Z: a multiple of [`INTERVAL_US`].
    pub end_us: i64,
    /// Reads, by [`DURATIONS_S`].
    pub durations: Vec<u64>,
    /// Reads whose age is known, by [`AGES_S`].
    pub ages: Vec<u64>,
    /// Rows that were written.
    pub rows_written: u64,
    /// Requests that were refused or failed, in whole or in part.
    pub refusals: u64,
}
crate::wire_struct!(Interval { end_us, durations: list, ages: list, rows_written, refusals });

impl Interval {
    /// Makes each count what `by` makes of it and the other's.
    pub fn combine(&mut self, other: &Self, by: fn(u64, u64) -> u64) {
        for (ours, theirs) in [(&mut self.durations, &other.durations), (&mut self.ages, &other.ages)] {
            ours.resize(ours.len().max(theirs.len()), 0);
            ours.iter_mut().zip(theirs).for_each(|(ours, theirs)| *ours = by(*ours, *theirs));
        }
        self.rows_written = by(self.rows_written, other.rows_written);
        self.refusals = by(self.refusals, other.refusals);
    }
}

/// The value below which `share` of all lie, if they lie evenly within each bucket; the last end for those beyond it.
pub fn quantile(counts: &[u64], ends: &[f64], share: f64) -> Option<f64> {
    let mut left = counts.iter().map(|count| *count as f64).sum::<f64>() * share;
    if left <= 0.0 {
        return None;
    }
    let mut start = 0.0;
    for (count, end) in counts.iter().map(|count| *count as f64).zip(ends) {
        if left <= count {
            return Some(start + (end - start) * left / count);
        }
        (left, start) = (left - count, *end);
    }
    Some(start)
}

/// What stands before a request that is part of a trace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TraceHead {
    /// The trace.
    pub trace: u128,
    /// The caller's span.
    pub span: u64,
    /// The kind of the request.
    pub kind: u16,
}
crate::wire_struct!(TraceHead { trace, span, kind });

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quantile_lies_within_its_bucket_and_there_is_none_of_nothing() {
        let ends = [1.0, 2.0, 4.0];
        assert_eq!(quantile(&[0, 2, 4, 2], &ends, 0.5), Some(3.0));
        assert_eq!(quantile(&[0, 2, 4, 2], &ends, 0.99), Some(4.0));
        assert_eq!(quantile(&[0; 4], &ends, 0.5), None);
    }
}
