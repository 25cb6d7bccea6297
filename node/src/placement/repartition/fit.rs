//! Partitions that fit their rows: each node asks for the split or merge of those that it leads, one at a time.

use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;

use stoa_env::{BootTime, Disk, Transport};
use stoa_protocol::PartitionId;
use stoa_protocol::map::PartitionSet;
use stoa_protocol::repartition::RepartitionRequest;
use stoa_protocol::versions::REPARTITION_VERSION;
use stoa_raft::root::RootState;
use stoa_raft::root::repartitions::UNENDED_MAX;

use crate::Node;

const LOOK_PAUSE: Duration = Duration::from_secs(1);

/// How long a partition is left alone whose split or merge was begun and given up: the reason may last.
const AGAIN_AFTER: Duration = Duration::from_secs(600);

/// No narrower range is split: its rows are those of a few keys, which stay together however it is cut.
const HASHES_MIN: u64 = 1 << 48;

/// The sizes that partitions should have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fit {
    /// One with more logical bytes is split. Neighbours with less than a quarter of it together are merged, so that neither undoes the other.
    pub bytes_max: u64,
    /// A set with no more partitions than this merges none.
    pub partitions_min: usize,
}

/// Asks for what is due, second by second.
pub(crate) async fn fit<D: Disk, T: Transport>(node: Weak<Node<D, T>>, fit: Fit) {
    let mut begun: BTreeMap<PartitionId, BootTime> = BTreeMap::new();
    loop {
        let Some(strong) = node.upgrade() else { return };
        let (state, now) = (strong.state(), strong.now());
        begun.retain(|_, at| now.since(*at) < AGAIN_AFTER);
        let may_ask = |partition| {
            strong.hosted(partition).is_some_and(|of| of.replica.leads()) && !begun.contains_key(&partition)
        };
        let bytes = |partition| strong.bytes_to_copy(partition).filter(|_| state.move_of(partition).is_none());
        let mut sets = state.map.sets.iter().filter(|set| takes_another(&state, set));
        if let Some((partition, asked)) = sets.find_map(|set| fit.due(set, may_ask, bytes)) {
            match strong.ask_repartition(asked).await {
                Ok(()) => {
                    tracing::info!(?asked, "requested a split or merge because of partition size");
                    begun.insert(partition, now);
                }
                Err(error) => tracing::debug!(?asked, %error, "split or merge request failed"),
            }
        }
        let pause = strong.lull_of_scan(LOOK_PAUSE);
        drop((strong, state));
        pause.await;
    }
}

fn takes_another(state: &RootState, set: &PartitionSet) -> bool {
    let unended = || state.unended().filter(|of| of.set == set.id);
    let is_free = unended().all(|of| of.has_switched()) && unended().count() < UNENDED_MAX;
    is_free && !set.is_aside() && state.cluster_version >= REPARTITION_VERSION
}

impl<D: Disk, T: Transport> Node<D, T> {
    /// The logical bytes of a partition, if a replica of it serves here and the node has room for it once more.
    fn bytes_to_copy(&self, partition: PartitionId) -> Option<u64> {
        let hosted = self.hosted(partition).filter(|of| of.replica.is_caught_up() && !of.replica.is_out())?;
        let (reader, room) = (hosted.view.reader(), self.room());
        let memory = hosted.is_open(&reader).then(|| reader.memory())?;
        (room.max == 0 || room.used + memory.total < room.max).then_some(memory.logical_bytes)
    }
}

impl Fit {
    /// The split of the largest partition that is too large, or else the merge of the smallest neighbours that are too small.
    fn due(
        self,
        set: &PartitionSet,
        may_ask: impl Fn(PartitionId) -> bool,
        bytes: impl Fn(PartitionId) -> Option<u64>,
    ) -> Option<(PartitionId, RepartitionRequest)> {
        let ours = || set.partitions.iter().enumerate().filter(|(_, of)| may_ask(of.id));
        let wide = ours().filter(|(at, of)| set.last_hash(*at) - of.first_hash >= HASHES_MIN);
        if let Some((_, id)) =
            wide.filter_map(|(_, of)| Some((bytes(of.id)?, of.id))).max().filter(|(bytes, _)| *bytes > self.bytes_max)
        {
            return Some((id, RepartitionRequest::Split(id)));
        }
        let pairs = ours().filter_map(|(at, of)| {
            let sum = bytes(of.id)? + bytes(set.partitions.get(at + 1)?.id)?;
            (sum < self.bytes_max / 4).then(|| (set.last_hash(at + 1) - of.first_hash, of.id))
        });
        let (_, id) = pairs.min().filter(|_| set.partitions.len() > self.partitions_min)?;
        Some((id, RepartitionRequest::Merge(id)))
    }
}

#[cfg(test)]
mod tests {
    use stoa_protocol::PartitionSetId;
    use stoa_protocol::map::PartitionInfo;

    use super::*;

    fn due(partitions_min: usize, partitions: &[(u64, Option<u64>)]) -> Option<RepartitionRequest> {
        let info = |(id, (first_hash, _)): (u64, &(u64, _))| PartitionInfo {
            id: PartitionId(id),
            first_hash: *first_hash,
            replicas: vec![],
        };
        let set = PartitionSet {
            id: PartitionSetId(1),
            name: "s".into(),
            incarnation: 0,
            partitions: (0..).zip(partitions).map(info).collect(),
        };
        Fit { bytes_max: 100, partitions_min }
            .due(&set, |_| true, |id| partitions[id.0 as usize].1)
            .map(|(_, asked)| asked)
    }

    #[test]
    fn the_largest_is_split_unless_it_is_narrow_and_small_neighbours_merge_down_to_the_least_number() {
        let (split, merge) = (
            |id| Some(RepartitionRequest::Split(PartitionId(id))),
            |id| Some(RepartitionRequest::Merge(PartitionId(id))),
        );
        assert_eq!(due(1, &[(0, Some(101)), (1 << 62, Some(300)), (1 << 63, Some(0))]), split(1));
        assert_eq!(due(1, &[(0, Some(300)), (1 << 40, Some(100))]), None);
        assert_eq!(due(1, &[(0, Some(0)), (1 << 63, Some(12)), (3 << 62, Some(12))]), merge(1), "the narrowest first");
        assert_eq!(due(3, &[(0, Some(0)), (1 << 63, Some(12)), (3 << 62, Some(12))]), None);
        assert_eq!(due(1, &[(0, Some(13)), (1 << 63, Some(12)), (3 << 62, None)]), None);
    }
}
