//! Live statistics of a feature group or view: its rows and its readers.

use crate::model::about::{About, Subject};
use crate::wire::ids::{FeatureGroupId, PartitionId};
use crate::wire::tagged::Tag;

/// In a [`StatisticsRequest`], asks for [`OBSERVED_US`].
pub const WANTS_OBSERVED: Tag<bool> = Tag::new(194);
/// In a [`StatisticsAnswer`], the microseconds for which the node has been recording its readers, if it had others before.
pub const OBSERVED_US: Tag<u64> = Tag::new(194);

/// Asks a node for its statistics.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StatisticsRequest {
    /// The feature group or view.
    pub of: Subject,
    /// The partitions whose rows to examine.
    pub partitions: Vec<PartitionId>,
}
crate::wire_struct!(StatisticsRequest { of, partitions: list });

/// Maximum number of example keys. It is enough to try a read, but too few to enumerate a feature group.
pub const EXAMPLES_MAX: usize = 5;

/// Asks a node for some keys that have rows on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExamplesRequest {
    /// The feature group.
    pub group: FeatureGroupId,
}
crate::wire_struct!(ExamplesRequest { group });

/// The statistics of one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StatisticsAnswer {
    /// The object's annotations, limited to what the caller may see.
    pub about: Option<About>,
    /// The requested partitions that the node serves and has examined.
    pub partitions: Vec<PartitionId>,
    /// The statistics of their rows.
    pub rows: RowStatistics,
    /// The principals that have read the object on this node.
    pub readers: Vec<ReaderStatistics>,
}
crate::wire_struct!(StatisticsAnswer { about, partitions: list, rows, readers: list });

/// Statistics of a feature group's rows in some partitions. Times are in microseconds since 1970-01-01T00:00:00Z.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RowStatistics {
    /// The number of rows, including expired rows that have not been removed yet.
    pub rows: u64,
    /// When a write last changed a row. `None` if that was before the snapshots that the replicas started from.
    pub written_us: Option<i64>,
    /// The newest event time that has been written.
    pub newest_event_us: Option<i64>,
    /// The number of rows that were sampled to count nulls.
    pub sampled: u32,
    /// The number of nulls in the sample, by feature position. `None` for features that the caller may not read.
    pub nulls: Vec<Option<u32>>,
}
crate::wire_struct!(RowStatistics { rows, written_us, newest_event_us, sampled, nulls: list });

impl RowStatistics {
    /// Adds the statistics of other partitions.
    pub fn add(&mut self, other: Self) {
        self.rows = self.rows.saturating_add(other.rows);
        self.written_us = self.written_us.max(other.written_us);
        self.newest_event_us = self.newest_event_us.max(other.newest_event_us);
        if self.sampled == 0 {
            self.nulls = other.nulls;
        } else if other.sampled > 0 {
            let sum = |(ours, theirs): (&Option<u32>, Option<u32>)| Some((*ours)?.saturating_add(theirs?));
            self.nulls = self.nulls.iter().zip(other.nulls).map(sum).collect();
        }
        self.sampled = self.sampled.saturating_add(other.sampled);
    }

    /// The share of rows without a value for a feature, from 0 to 1.
    pub fn null_share(&self, feature: usize) -> Option<f64> {
        let nulls = (*self.nulls.get(feature)?)?;
        (self.sampled > 0).then(|| f64::from(nulls) / f64::from(self.sampled))
    }
}

/// The read activity of one principal through one view.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReaderStatistics {
    /// The principal. An empty name aggregates all readers that the caller may not see.
    pub who: String,
    /// The view, or empty if the reads named none.
    pub view: String,
    /// Requests per minute, extrapolated from the last few seconds.
    pub per_minute: u64,
    /// Microseconds since the last request.
    pub idle_us: u64,
}
crate::wire_struct!(ReaderStatistics { who, view, per_minute, idle_us });

impl ReaderStatistics {
    /// Merges entries with the same principal and view, and sorts the busiest first.
    pub fn merged(mut all: Vec<Self>) -> Vec<Self> {
        all.sort_by(|one, other| (&one.who, &one.view).cmp(&(&other.who, &other.view)));
        all.dedup_by(|next, kept| {
            let is_same = (&next.who, &next.view) == (&kept.who, &kept.view);
            if is_same {
                kept.per_minute = kept.per_minute.saturating_add(next.per_minute);
                kept.idle_us = kept.idle_us.min(next.idle_us);
            }
            is_same
        });
        all.sort_by_key(|reader| (std::cmp::Reverse(reader.per_minute), reader.idle_us));
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_statistics_add_up_and_an_empty_partition_changes_nothing() {
        let part = |rows, nulls| RowStatistics {
            rows,
            written_us: Some(rows as i64),
            newest_event_us: None,
            sampled: 4,
            nulls,
        };
        let mut all = RowStatistics::default();
        assert_eq!(all.null_share(0), None);
        for part in [part(9, vec![Some(1), None]), RowStatistics::default(), part(7, vec![Some(3), None, Some(4)])] {
            all.add(part);
        }
        assert_eq!((all.rows, all.written_us), (16, Some(9)));
        assert_eq!([0, 1, 2].map(|at| all.null_share(at)), [Some(0.5), None, None]);
    }

    #[test]
    fn entries_of_one_reader_on_two_nodes_are_merged() {
        let reader = |who: &str, per_minute, idle_us| ReaderStatistics {
            who: who.into(),
            view: String::new(),
            per_minute,
            idle_us,
        };
        let merged = ReaderStatistics::merged(vec![reader("b", 2, 9), reader("a", 3, 1), reader("b", 2, 5)]);
        assert_eq!(merged, [reader("b", 4, 5), reader("a", 3, 1)]);
    }
}
