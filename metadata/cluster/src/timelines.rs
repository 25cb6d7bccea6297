//! Starts [timelines](stoa_protocol::timeline), and records where the logs ended before them.

use std::collections::BTreeMap;

use stoa_protocol::timeline::{SKIPPED_IDS_MIN, SKIPPED_VERSIONS_MIN, TIMELINES, TimelineId, Timelines};
use stoa_protocol::{ErrorBody, ErrorCode, LogIndex, MapVersion, NodeId, PartitionId};

use crate::{ClusterMetadata, reject};

/// A timeline skips up to one in this many of the remaining IDs and map versions, so they never run out.
const SKIPPED_SHARE: u64 = 1_024;
/// Multi-partition reads need partition IDs below this.
const SMALL_IDS_END: u64 = 1 << 32;

/// Starts a timeline.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BeginTimeline {
    /// The timeline that it follows.
    pub after: TimelineId,
    /// Its ID.
    pub id: TimelineId,
    /// Decides how many IDs and map versions it skips.
    pub random: u64,
}
stoa_protocol::wire_struct!(BeginTimeline { after, id, random });

/// Where logs ended before a timeline.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogEnds {
    /// The timeline.
    pub before: TimelineId,
    /// The last index of each.
    pub ends: Vec<(PartitionId, LogIndex)>,
}
stoa_protocol::wire_struct!(LogEnds { before, ends: list });

impl ClusterMetadata {
    /// The recent timelines. Each call decodes them.
    pub fn timelines(&self) -> Timelines {
        // The field was validated when the state was decoded.
        self.fields.value(TIMELINES).ok().flatten().unwrap_or_default()
    }

    /// The pending log ends that these node reports determine. A committed entry is on two disks, so one report may be
    /// missing.
    pub fn settle_log_ends(&self, reports: &BTreeMap<(PartitionId, NodeId), LogIndex>) -> LogEnds {
        let end_of = |partition| {
            // The partition was split or merged meanwhile. Change streams report any entries that they miss from it.
            let Some(info) = self.map.partition(partition) else { return Some(LogIndex(u64::MAX)) };
            let moving = self.move_of(partition).into_iter().flat_map(|moved| [moved.from.node, moved.to.node]);
            let nodes = info.replicas.iter().map(|replica| replica.node).chain(moving);
            let ends: BTreeMap<_, _> = nodes.map(|node| (node, reports.get(&(partition, node)).copied())).collect();
            let missing = ends.values().filter(|end| end.is_none()).count();
            ends.into_values().flatten().max().filter(|_| missing <= 1)
        };
        let timelines = self.timelines();
        let ends = timelines.pending().filter_map(|partition| Some((partition, end_of(partition)?))).collect();
        LogEnds { before: timelines.current(), ends }
    }

    pub(crate) fn begin_timeline(&mut self, begin: &BeginTimeline) -> Result<(), ErrorBody> {
        let mut timelines = self.timelines();
        if begin.after != timelines.current() || begin.id == TimelineId::NONE || timelines.contains(begin.id) {
            return reject(ErrorCode::NotReady, "the cluster is starting another timeline");
        }
        self.require_member_checks();
        let share_of = |left: u64| begin.random % (left / SKIPPED_SHARE).max(1);
        let left = MapVersion::of_epoch(self.map.version.epoch() + 1).0 - self.map.version.0;
        let version = self.map.version.0 + SKIPPED_VERSIONS_MIN.min(left / SKIPPED_SHARE) + share_of(left / 2);
        // Like every change, this one raises the version by one afterwards.
        timelines.begin(begin.id, &self.map, self.next_id, MapVersion(version.saturating_add(1)));
        self.map.version = MapVersion(version);
        let ids_left = SMALL_IDS_END.checked_sub(self.next_id).unwrap_or(SMALL_IDS_END);
        self.next_id = self.next_id.saturating_add(SKIPPED_IDS_MIN + share_of(ids_left));
        self.fields.set(TIMELINES, Some(&timelines));
        Ok(())
    }

    pub(crate) fn record_log_ends(&mut self, reported: &LogEnds) -> Result<(), ErrorBody> {
        let mut timelines = self.timelines();
        if reported.before != timelines.current() {
            return reject(ErrorCode::NotReady, "the cluster has started another timeline");
        }
        let ends: BTreeMap<_, _> = reported.ends.iter().copied().collect();
        timelines.record(|partition| ends.get(&partition).copied());
        self.fields.set(TIMELINES, Some(&timelines));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use stoa_protocol::timeline::PositionStatus::{Kept, Lost, Pending};
    use stoa_protocol::{ClusterId, Wire};

    use super::*;
    use crate::MetadataCommand;
    use crate::command::{CreateSet, Join};
    use crate::state::tests::node;

    const PARTITION: PartitionId = PartitionId(3);

    fn formed() -> ClusterMetadata {
        let mut state = ClusterMetadata::new(ClusterId(1));
        for (id, zone) in [(1, "a"), (2, "b"), (3, "c")] {
            state.join(&Join { node: node(id, zone), version_min: 1, version_max: 1 }).unwrap();
        }
        state.apply(&MetadataCommand::CreateSet(CreateSet { name: "shared".into(), partitions: 1, seed: 7 })).unwrap();
        state
    }

    fn begin(state: &mut ClusterMetadata, id: u64) -> TimelineId {
        let (id, random) = (TimelineId::from_bits(id), xxhash_rust::xxh3::xxh3_64(&id.to_le_bytes()));
        state.begin_timeline(&BeginTimeline { after: state.timelines().current(), id, random }).unwrap();
        state.raise_version();
        id
    }

    fn report(state: &mut ClusterMetadata, ends: &[(u64, u64)]) {
        let reports = ends.iter().map(|(node, end)| ((PARTITION, NodeId(*node)), LogIndex(*end))).collect();
        state.record_log_ends(&state.settle_log_ends(&reports)).unwrap();
    }

    #[test]
    fn a_position_is_kept_up_to_the_longest_log_of_a_quorum() {
        let mut state = formed();
        let (old, new) = (begin(&mut state, 1), begin(&mut state, 2));
        let judge =
            |state: &ClusterMetadata, id| [9, 10].map(|at| state.timelines().judge(id, PARTITION, LogIndex(at)));
        report(&mut state, &[(1, 7)]);
        assert_eq!(judge(&state, old), [Pending; 2]);
        report(&mut state, &[(1, 7), (3, 9)]);
        assert_eq!(judge(&state, old), [Kept, Lost]);
        begin(&mut state, 3);
        report(&mut state, &[(1, 50), (2, 50)]);
        assert_eq!(judge(&state, old), [Kept, Lost], "also after the log has overtaken it");
        assert_eq!([new, TimelineId::NONE].map(|id| judge(&state, id)), [[Kept; 2]; 2]);
        assert_eq!(judge(&state, TimelineId::from_bits(99)), [Lost; 2]);
        assert_eq!(ClusterMetadata::from_bytes(&state.to_bytes()).unwrap(), state);
    }

    #[test]
    fn a_rollback_reuses_no_id_or_version() {
        let mut state = formed();
        let old = begin(&mut state, 1);
        let (version, lost_id) = (state.map.version, state.clone().issue_id());
        begin(&mut state, 2);
        assert!(state.was_dropped(stoa_protocol::FeatureGroupId(lost_id)));
        let timelines = state.timelines();
        assert_eq!(timelines.judge(old, PartitionId(lost_id), LogIndex(0)), Lost);
        let versions = [version, MapVersion(version.0 + 1), state.map.version];
        assert_eq!(versions.map(|version| timelines.skipped(version)), [false, true, false]);
    }

    #[test]
    fn thousands_of_restarts_keep_numbers_and_the_metadata_small() {
        let mut state = formed();
        (1..=3_000).for_each(|id| _ = begin(&mut state, id));
        assert!(state.next_id < SMALL_IDS_END && state.map.version.epoch() == 0);
        assert!(state.to_bytes().len() < 4_096);
    }
}
