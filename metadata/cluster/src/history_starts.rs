//! Where the change stream of a feature group's history starts.
//!
//! The feature groups of a partition set share their logs, so a stream from index 0 would report everything that was
//! compacted before the group existed as a gap. Instead:
//! 1. Before it proposes a definition with history, a node asks the replicas what they have applied, and commits that as
//!    a mark.
//! 2. The history starts at the newest mark of its set. Every entry up to there was committed before history was
//!    enabled, so none is a write to a feature group that was created along with it.
//!
//! A mark that is old or too low, because a replica did not respond, can cause a false gap but never hides a real one.

use std::collections::BTreeMap;

use stoa_protocol::change_position::ChangePosition;
use stoa_protocol::history::HISTORY_CONSUMER;
use stoa_protocol::map::PartitionSet;
use stoa_protocol::tagged::Tag;
use stoa_protocol::{FeatureGroupId, LogIndex, PartitionId, PartitionSetId};

use crate::{ClusterMetadata, MetadataCommand};

pub(crate) const LOG_MARKS: Tag<LogMarks> = Tag::new(16);

/// Log indexes that replicas have applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppliedIndexes {
    /// The incarnation of each partition set when they were asked.
    pub incarnations: Vec<(PartitionSetId, u32)>,
    /// The highest index of each partition.
    pub indexes: Vec<(PartitionId, LogIndex)>,
}
stoa_protocol::wire_struct!(AppliedIndexes { incarnations: list, indexes: list });

/// The marks that are in use, and the newest of each partition set.
#[derive(Debug, Default)]
pub struct LogMarks {
    /// Oldest first.
    marks: Vec<Mark>,
}
stoa_protocol::wire_struct!(LogMarks { marks: list });

#[derive(Debug)]
struct Mark {
    set: PartitionSetId,
    /// The feature group in this position is a placeholder.
    position: ChangePosition,
    /// The feature groups that start here.
    groups: Vec<FeatureGroupId>,
}
stoa_protocol::wire_struct!(Mark { set, position, groups: list });

impl LogMarks {
    /// A position before every write since history was enabled. It may be forgotten once rows have been archived.
    pub fn start_of(&self, group: FeatureGroupId) -> Option<ChangePosition> {
        let mark = self.marks.iter().find(|mark| mark.groups.contains(&group))?;
        Some(ChangePosition { group, ..mark.position.clone() })
    }
}

impl ClusterMetadata {
    /// The start positions of history. Each call decodes them.
    pub fn log_marks(&self) -> LogMarks {
        self.fields.value(LOG_MARKS).ok().flatten().unwrap_or_default()
    }

    pub(crate) fn mark_logs(&mut self, applied: &AppliedIndexes) {
        let LogMarks { mut marks } = self.log_marks();
        // Marks travel with every change of the metadata, so they are kept only until an archiver has its own position.
        marks.iter_mut().for_each(|mark| mark.groups.retain(|group| self.awaits_archiver(*group)));
        marks.retain(|mark| !mark.groups.is_empty());
        let indexes: BTreeMap<_, _> = applied.indexes.iter().copied().collect();
        for set in self.map.sets.iter().filter(|set| applied.incarnations.contains(&(set.id, set.incarnation))) {
            marks.push(self.mark(set, &indexes));
        }
        self.fields.set(LOG_MARKS, Some(&LogMarks { marks }));
    }

    /// Gives a start position to the histories that a command has enabled. Their consumers have IDs from `first_id`.
    /// One that comes back from a drop continues where it was.
    pub(crate) fn start_histories(&mut self, first_id: u64, command: &MetadataCommand) {
        let consumers = self.followers.iter().filter(|of| of.id >= first_id && of.name == HISTORY_CONSUMER);
        let mut created: Vec<_> = consumers.map(|consumer| consumer.group).collect();
        created.retain(|group| !matches!(command, MetadataCommand::KeptDrop(of) if of.id() == (*group).into()));
        if created.is_empty() {
            return;
        }
        let LogMarks { mut marks } = self.log_marks();
        marks.iter_mut().for_each(|mark| mark.groups.retain(|group| !created.contains(group)));
        for group in created {
            let Some(set) = self.catalog.group(group).and_then(|known| self.map.set(known.group.set)) else { continue };
            let fits = |mark: &Mark| mark.set == set.id && mark.position.incarnation == set.incarnation;
            let newest = marks.iter().rposition(fits).unwrap_or_else(|| {
                marks.push(self.mark(set, &BTreeMap::new()));
                marks.len() - 1
            });
            marks[newest].groups.push(group);
        }
        self.fields.set(LOG_MARKS, Some(&LogMarks { marks }));
    }

    fn mark(&self, set: &PartitionSet, indexes: &BTreeMap<PartitionId, LogIndex>) -> Mark {
        let mut position = ChangePosition::start(self.map.cluster, FeatureGroupId(0), set);
        for range in &mut position.ranges {
            range.index = indexes.get(&range.partition).copied().unwrap_or_default();
        }
        Mark { set: set.id, position, groups: Vec::new() }
    }

    fn awaits_archiver(&self, group: FeatureGroupId) -> bool {
        if self.catalog.kept_group(group).is_some() {
            return true;
        }
        // After loads, the archiver still starts with the first generation.
        let inherited = || self.catalog.history(self.catalog.current_generation(group)).filter(|of| of.from_creation);
        self.catalog.history(group).or_else(inherited).is_some_and(|history| {
            let has_moved_here = self.catalog.is_primary(&history.definition.group.project)
                && self.mirroring.checkpoint(group).is_some();
            has_moved_here || self.records.status(history, 0).report.rows == 0
        })
    }
}
