//! Timelines distinguish a cluster's current history from one that a rebuild or a volume rollback has erased.
//!
//! A cluster starts a timeline when it forms, and whenever all its nodes have been down. `docs/internals/timelines.md`
//! describes the protocol.

use crate::topology::change_position::ChangePosition;
use crate::topology::position::PartitionPosition;
use crate::wire::codec::{DecodeError, Reader, Wire};
use crate::wire::envelope::Empty;
use crate::wire::frame::FrameHeader;
use crate::wire::ids::{LogIndex, MapVersion, PartitionId};
use crate::wire::tagged::Tag;

/// In the cluster metadata, and in the response to a `Map` request with [`WANTS_TIMELINES`].
pub const TIMELINES: Tag<Timelines> = Tag::new(24);
/// In a `Map` request, asks for [`TIMELINES`].
pub const WANTS_TIMELINES: Tag<Empty> = Tag::new(24);

/// A timeline skips at least this many map versions. A node never lags that far within one timeline.
pub const SKIPPED_VERSIONS_MIN: u64 = 1 << 16;
/// A timeline skips at least this many IDs.
pub const SKIPPED_IDS_MIN: u64 = 1 << 16;
/// Maximum number of timelines that a cluster remembers. Positions from older ones count as lost.
const TIMELINES_MAX: usize = 64;
/// Maximum number of log indexes in all timelines together, although two timelines are always kept. They are sent with
/// every metadata change.
const LOG_ENDS_MAX: usize = 4_096;
/// The low bits of a position's incarnation count recoveries. The others hold its timeline.
const INCARNATION_BITS: u32 = 10;

/// The random ID of a timeline.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct TimelineId(u32);

impl TimelineId {
    /// Not known, or from before cluster version 15.
    pub const NONE: Self = Self(0);
    const MASK: u32 = u32::MAX >> INCARNATION_BITS;

    /// The ID in the low 22 bits.
    #[inline]
    pub fn from_bits(bits: u64) -> Self {
        Self(bits as u32 & Self::MASK)
    }

    /// Its number.
    #[inline]
    pub fn bits(self) -> u64 {
        self.0.into()
    }

    /// The timeline that a node has confirmed. Responses carry it in place of the remaining time.
    #[inline]
    pub fn of_response(header: &FrameHeader) -> Self {
        Self::from_bits(header.remaining_us)
    }

    /// The incarnation for a position in this timeline.
    pub fn label(self, incarnation: u32) -> u32 {
        self.0 << INCARNATION_BITS | incarnation & ((1 << INCARNATION_BITS) - 1)
    }
}

const _: () = assert!(TimelineId::MASK as u64 <= crate::wire::limits::DEADLINE_US_MAX, "frames must stay valid");

impl Wire for TimelineId {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
    }

    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        match u32::get(input)? {
            id @ ..=Self::MASK => Ok(Self(id)),
            id => Err(DecodeError::invalid("a timeline ID", id, format_args!("up to {}", Self::MASK))),
        }
    }
}

macro_rules! labelled {
    ($($position:ty),*) => {$(
        impl $position {
            /// The timeline in which it was taken.
            pub fn timeline(&self) -> TimelineId {
                TimelineId(self.incarnation >> INCARNATION_BITS)
            }

            /// The incarnation of the partition set, without the timeline.
            pub fn set_incarnation(&self) -> u32 {
                TimelineId::NONE.label(self.incarnation)
            }
        }
    )*};
}
labelled!(ChangePosition, PartitionPosition);

/// A timeline, and how much it inherited from the previous one.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Timeline {
    id: TimelineId,
    /// The map versions between these two were skipped.
    previous_version: MapVersion,
    first_version: MapVersion,
    /// The previous timeline had issued the IDs below this.
    previous_next_id: u64,
    /// Where each log ended on disk, once its replicas have reported that. Sorted.
    log_ends: Vec<(PartitionId, Option<LogIndex>)>,
}
crate::wire_struct!(Timeline { id, previous_version, first_version, previous_next_id, log_ends: list });

impl Timeline {
    fn log_end(&self, partition: PartitionId) -> Option<Option<LogIndex>> {
        crate::topology::map::find_partition(&self.log_ends, partition).copied()
    }
}

/// Whether a position is part of the cluster's history. When several are combined, the greatest applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum PositionStatus {
    /// The position is part of the history, or it names no timeline.
    Kept,
    /// Too few replicas have started to tell.
    Pending,
    /// The position was rolled back, or belongs to another cluster.
    Lost,
}

/// A cluster's recent timelines.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Timelines {
    /// The timelines, oldest first.
    all: Vec<Timeline>,
}
crate::wire_struct!(Timelines { all: list });

impl Timelines {
    /// The newest.
    pub fn current(&self) -> TimelineId {
        self.all.last().map_or(TimelineId::NONE, |timeline| timeline.id)
    }

    /// The first map version of the newest.
    pub fn first_version(&self) -> MapVersion {
        self.all.last().map_or(MapVersion(0), |timeline| timeline.first_version)
    }

    /// Whether all nodes have been down since the first one began.
    pub fn has_restarted(&self) -> bool {
        self.all.len() > 1
    }

    /// Whether this is one of them.
    pub fn contains(&self, id: TimelineId) -> bool {
        self.all.iter().any(|timeline| timeline.id == id)
    }

    /// Whether the two have a timeline in common.
    pub fn overlaps(&self, other: &Self) -> bool {
        self.all.iter().any(|timeline| other.contains(timeline.id))
    }

    /// Whether a map version was skipped, so that only a lost history can have issued it.
    pub fn skipped(&self, version: MapVersion) -> bool {
        self.all.iter().any(|timeline| timeline.previous_version < version && version < timeline.first_version)
    }

    /// Checks a log index that was observed in the timeline `seen_in`.
    pub fn check_index(&self, seen_in: TimelineId, partition: PartitionId, index: LogIndex) -> PositionStatus {
        if seen_in == TimelineId::NONE || seen_in == self.current() {
            return PositionStatus::Kept;
        }
        let Some(next) = self.after(seen_in) else { return PositionStatus::Lost };
        match next.log_end(partition) {
            Some(Some(end)) if index <= end => PositionStatus::Kept,
            Some(None) => PositionStatus::Pending,
            // It had been split or merged.
            None if partition.0 < next.previous_next_id => PositionStatus::Kept,
            _ => PositionStatus::Lost,
        }
    }

    /// Checks a change stream position and its feature group.
    pub fn check_position(&self, position: &ChangePosition) -> PositionStatus {
        let seen_in = position.timeline();
        // A higher ID is that of a later generation, to which the position was carried over.
        let skipped_by = self.after(seen_in).and_then(|next| position.group.0.checked_sub(next.previous_next_id));
        if skipped_by.is_some_and(|count| count < SKIPPED_IDS_MIN) {
            return PositionStatus::Lost;
        }
        let ranges = position.ranges.iter();
        ranges
            .map(|range| self.check_index(seen_in, range.partition, range.index))
            .max()
            .unwrap_or(PositionStatus::Kept)
    }

    /// The index after which the newest timeline's entries begin, or `None` while that is pending.
    pub fn start_of(&self, partition: PartitionId) -> Option<LogIndex> {
        self.all.last().and_then(|timeline| timeline.log_end(partition)).unwrap_or(Some(LogIndex(0)))
    }

    /// The partitions with an unreported log end. They can repeat.
    pub fn pending(&self) -> impl Iterator<Item = PartitionId> {
        let ends = self.all.iter().flat_map(|timeline| &timeline.log_ends);
        ends.filter(|(_, end)| end.is_none()).map(|(partition, _)| *partition)
    }

    /// Adds a timeline that follows `map` and starts at `first_version`.
    pub fn begin(
        &mut self,
        id: TimelineId,
        map: &crate::topology::map::ClusterMap,
        previous_next_id: u64,
        first_version: MapVersion,
    ) {
        // No position can name a timeline before the first.
        let partitions = map.sets.iter().flat_map(|set| &set.partitions).filter(|_| !self.all.is_empty());
        let mut log_ends: Vec<_> = partitions.map(|partition| (partition.id, None)).collect();
        log_ends.sort_unstable();
        self.all.push(Timeline { id, previous_version: map.version, first_version, previous_next_id, log_ends });
        let size = |all: &[Timeline]| all.iter().map(|timeline| timeline.log_ends.len()).sum::<usize>();
        while self.all.len() > TIMELINES_MAX || (self.all.len() > 2 && size(&self.all) > LOG_ENDS_MAX) {
            self.all.remove(0);
        }
    }

    /// Fills in pending log ends. A recorded one never changes.
    pub fn record(&mut self, end_of: impl Fn(PartitionId) -> Option<LogIndex>) {
        for (partition, end) in self.all.iter_mut().flat_map(|timeline| &mut timeline.log_ends) {
            *end = end.or_else(|| end_of(*partition));
        }
    }

    fn after(&self, id: TimelineId) -> Option<&Timeline> {
        self.all.get(self.all.iter().position(|timeline| timeline.id == id)? + 1)
    }
}
