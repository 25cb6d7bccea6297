//! The former names of renamed methods.

use crate::about::About;
use crate::catalog::Definition;
use crate::change_position::ChangePosition;
use crate::ids::{LogIndex, PartitionId, PartitionSetId, ViewId};
use crate::map::{NodeInfo, PartitionSet};
use crate::operations::Permission;
use crate::timeline::{PositionStatus, TimelineId};

macro_rules! former_methods {
    ($(impl $owner:ty { $($(#[$attribute:meta])* fn $name:ident $parameters:tt -> $result:ty = $call:expr;)* })*) => {$(
        impl $owner {
            $($(#[$attribute])* #[doc(hidden)] #[inline] pub fn $name $parameters -> $result { $call })*
        }
    )*};
}

former_methods! {
    impl About {
        fn nothing(subject: crate::about::Subject) -> Self = Self::empty(subject);
        #[must_use] fn over(&self, current: Option<&Self>) -> Self = self.replacing(current);
    }
    impl crate::added_operations::AnyKind { fn right(self) -> Permission = self.permission(); }
    impl crate::operations::Kind { fn right(self) -> Permission = self.permission(); }
    impl crate::backlog::Backlog { fn room(&self) -> u64 = self.bulk_bytes_left(); }
    impl crate::health::Load { fn room(&self) -> u64 = self.free_bytes(); }
    impl crate::message::Caller { fn behalf(&self) -> (&str, Option<ViewId>) = self.project_and_view(); }
    impl crate::ClusterMap { fn root_nodes(&self) -> impl Iterator<Item = &NodeInfo> = self.metadata_nodes(); }
    impl Definition { fn has_more(&self) -> bool = self.has_evolution_fields(); }
    impl crate::Feature { fn has_more(&self) -> bool = self.has_evolution_fields(); }
    impl crate::FeatureGroup { fn places(&self) -> std::collections::BTreeMap<&str, u16> = self.feature_positions(); }
    impl PartitionSet {
        fn is_aside(&self) -> bool = self.is_auxiliary();
        #[must_use] fn aside(&self, id: PartitionSetId) -> Self = self.new_auxiliary(id);
        fn is_as_made(&self) -> bool = self.has_initial_partitions();
        fn place_of(&self, hash: u64) -> Option<usize> = self.partition_index(hash);
    }
    impl crate::Pool { fn piece(&self, bytes: usize) -> Vec<u8> = self.take_buffer(bytes); }
    impl crate::read::ReadRequest { fn is_mixed(&self) -> bool = self.is_multi_partition(); }
    impl crate::row_block::AnswerWriter {
        #[must_use] fn with_reaches(self, partitions: usize) -> Self = self.with_progress_capacity(partitions);
    }
    impl crate::row_block::SubResponseRows {
        fn reaches(&self) -> impl ExactSizeIterator<Item = crate::read::ReplicaProgress> = self.progress();
    }
    impl crate::timeline::Timelines {
        fn judge(&self, seen_in: TimelineId, partition: PartitionId, index: LogIndex) -> PositionStatus =
            self.check_index(seen_in, partition, index);
        fn judge_position(&self, position: &ChangePosition) -> PositionStatus = self.check_position(position);
    }
}
