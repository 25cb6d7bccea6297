//! Request statistics per time interval, and the header of traced requests.

/// The length of an interval, in microseconds.
pub const INTERVAL_US: i64 = 10_000_000;
/// The number of intervals that a node keeps, which covers one hour.
pub const INTERVALS_MAX: usize = 360;
/// The upper bounds of the latency buckets, in seconds. One more bucket holds the overflow.
pub const DURATIONS_S: [f64; 14] =
    [5e-5, 1e-4, 2.5e-4, 5e-4, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0, 5.0];
/// The upper bounds of the staleness buckets, in seconds.
pub const AGES_S: [f64; 10] = [0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0, 30.0, 300.0];

/// A node's recent request statistics.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TrafficAnswer {
    /// Up to [`INTERVALS_MAX`] intervals, oldest first.
    pub intervals: Vec<Interval>,
}
crate::wire_struct!(TrafficAnswer { intervals: list });

/// The requests that a node served in one interval.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Interval {
    /// Its end, in microseconds since 1970-01-01T00:00:00Z: a multiple of [`INTERVAL_US`].
    pub end_us: i64,
    /// The latency histogram of reads, with the buckets of [`DURATIONS_S`].
    pub durations: Vec<u64>,
    /// The staleness histogram of reads whose staleness is known, with the buckets of [`AGES_S`].
    pub ages: Vec<u64>,
    /// Rows that were written.
    pub rows_written: u64,
    /// Requests that were rejected or failed, entirely or in part.
    pub refusals: u64,
}
crate::wire_struct!(Interval { end_us, durations: list, ages: list, rows_written, refusals });

impl Interval {
    /// Replaces each count with `by(own count, other's count)`.
    pub fn combine(&mut self, other: &Self, by: fn(u64, u64) -> u64) {
        for (ours, theirs) in [(&mut self.durations, &other.durations), (&mut self.ages, &other.ages)] {
            ours.resize(ours.len().max(theirs.len()), 0);
            ours.iter_mut().zip(theirs).for_each(|(ours, theirs)| *ours = by(*ours, *theirs));
        }
        self.rows_written = by(self.rows_written, other.rows_written);
        self.refusals = by(self.refusals, other.refusals);
    }
}

/// Estimates a quantile of a histogram by linear interpolation within its bucket. `ends` are the buckets' upper bounds.
/// A quantile in the overflow bucket is reported as the last bound.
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

/// The header of a traced request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TraceHead {
    /// The trace ID.
    pub trace: u128,
    /// The ID of the caller's span.
    pub span: u64,
    /// The kind of the inner request.
    pub kind: u16,
}
crate::wire_struct!(TraceHead { trace, span, kind });

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quantile_is_within_its_bucket_and_an_empty_histogram_has_none() {
        let ends = [1.0, 2.0, 4.0];
        assert_eq!(quantile(&[0, 2, 4, 2], &ends, 0.5), Some(3.0));
        assert_eq!(quantile(&[0, 2, 4, 2], &ends, 0.99), Some(4.0));
        assert_eq!(quantile(&[0; 4], &ends, 0.5), None);
    }
}
