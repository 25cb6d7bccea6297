//! What is so now of a group or a view, beside what its definition says: its rows, and who reads them.

use crate::about::{About, Subject};
use crate::ids::{FeatureGroupId, PartitionId};

/// Asks a node for the facts that it has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FactsRequest {
    /// A group or a view.
    pub of: Subject,
    /// The partitions whose rows it is to look at.
    pub partitions: Vec<PartitionId>,
}
crate::wire_struct!(FactsRequest { of, partitions: list });

/// Keys that are told as examples: enough to try a read, and no way to list a group.
pub const EXAMPLES_MAX: usize = 5;

/// Asks a node for keys that have rows there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExamplesRequest {
    /// Of this group.
    pub group: FeatureGroupId,
}
crate::wire_struct!(ExamplesRequest { group });

/// The facts that one node has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FactsAnswer {
    /// What people are told of it, as far as the asker may see that.
    pub about: Option<About>,
    /// The partitions that were looked at: those asked for that the node serves.
    pub partitions: Vec<PartitionId>,
    /// Their rows.
    pub rows: RowFacts,
    /// Who has read at this node since its start.
    pub readers: Vec<ReaderFacts>,
}
crate::wire_struct!(FactsAnswer { about, partitions: list, rows, readers: list });

/// The rows of a group in some partitions. Times are microseconds since 1970-01-01T00:00:00Z.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RowFacts {
    /// How many there are, with those that have expired and are not removed yet.
    pub rows: u64,
    /// When a write last changed one; `None` if that was before the snapshots that the replicas started from.
    pub written_us: Option<i64>,
    /// The newest event time that one was written with.
    pub newest_event_us: Option<i64>,
    /// How many were looked at for nulls.
    pub sampled: u32,
    /// How many of those have no value, by the place of the feature; `None` where the asker may not read it.
    pub nulls: Vec<Option<u32>>,
}
crate::wire_struct!(RowFacts { rows, written_us, newest_event_us, sampled, nulls: list });

impl RowFacts {
    /// Adds those of other partitions.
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

/// One who reads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReaderFacts {
    /// Who; empty for all readers together of whom the asker is not told.
    pub who: String,
    /// By which view; empty if none was named.
    pub view: String,
    /// Requests a minute, at the pace of the last seconds.
    pub per_minute: u64,
    /// Microseconds since the last one.
    pub idle_us: u64,
}
crate::wire_struct!(ReaderFacts { who, view, per_minute, idle_us });

impl ReaderFacts {
    /// Makes one of all that are of the same reader and view; the busiest comes first.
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
    fn partitions_add_up_and_an_empty_one_takes_nothing_away() {
        let part =
            |rows, nulls| RowFacts { rows, written_us: Some(rows as i64), newest_event_us: None, sampled: 4, nulls };
        let mut all = RowFacts::default();
        assert_eq!(all.null_share(0), None);
        for part in [part(9, vec![Some(1), None]), RowFacts::default(), part(7, vec![Some(3), None, Some(4)])] {
            all.add(part);
        }
        assert_eq!((all.rows, all.written_us), (16, Some(9)));
        assert_eq!([0, 1, 2].map(|at| all.null_share(at)), [Some(0.5), None, None]);
    }

    #[test]
    fn one_who_reads_at_two_nodes_is_one_reader() {
        let reader =
            |who: &str, per_minute, idle_us| ReaderFacts { who: who.into(), view: String::new(), per_minute, idle_us };
        let merged = ReaderFacts::merged(vec![reader("b", 2, 9), reader("a", 3, 1), reader("b", 2, 5)]);
        assert_eq!(merged, [reader("b", 4, 5), reader("a", 3, 1)]);
    }
}
