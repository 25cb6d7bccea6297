//! The metadata group's part in splits and merges: it places the target partitions, and decides when they replace their
//! sources. The leaders of the sources copy the rows and report each [`Stage`].
//!
//! Targets before the switch, and sources after it, belong to an auxiliary partition set ([`PartitionSet::is_aside`]).
//! So nodes host them, their replicas move and clients reach them like any other partition.

use stoa_protocol::limits::SET_PARTITIONS_MAX;
use stoa_protocol::map::{PartitionInfo, PartitionSet, ReplicaInfo};
use stoa_protocol::repartition::{Part, Repartition, RepartitionReport, RepartitionRequest, RepartitionsAnswer, Stage};
use stoa_protocol::{ErrorBody, ErrorCode, LogIndex, MapVersion, NodeId, PartitionId, PartitionSetId, ReplicaId, Wire};

use super::command::INITIAL_REPLICA_ID;
use super::moves::NO_INCARNATION;
use super::{ClusterMetadata, reject};

/// The maximum number of unfinished splits and merges in a partition set. Each stores its rows twice.
pub const UNFINISHED_MAX: usize = 8;

/// The number of splits and merges that are kept so that change stream positions can follow them. They take about 150
/// KiB.
const RETAINED_MAX: usize = 1_024;

/// A request to start or abort a split or merge, with the nodes that its proposer could reach.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Repartitioning {
    /// The request.
    pub asked: RepartitionRequest,
    /// The nodes that may receive new replicas, in addition to those that host the source.
    pub answering: Vec<NodeId>,
}
stoa_protocol::wire_struct!(Repartitioning { asked, answering: list });

impl ClusterMetadata {
    /// Looks up a split or merge by its ID.
    pub fn repartition(&self, id: PartitionSetId) -> Option<&Repartition> {
        self.repartitions.binary_search_by_key(&id, |of| of.id).ok().map(|at| &self.repartitions[at])
    }

    /// The splits and merges that have not reached [`Stage::Ended`].
    pub fn unfinished_repartitions(&self) -> impl Iterator<Item = &Repartition> {
        self.map.sets.iter().filter_map(|set| self.repartition(set.id))
    }

    /// The unfinished split or merge that has this partition as a source.
    pub fn repartition_from(&self, partition: PartitionId) -> Option<&Repartition> {
        self.unfinished_repartitions().find(|of| of.source(partition).is_some())
    }

    /// Whether a partition is the target of a split or merge that has not switched yet.
    pub fn is_pending_target(&self, partition: PartitionId) -> bool {
        self.unfinished_repartitions().any(|of| !of.has_switched() && of.has_target(partition))
    }

    /// Whether a split or merge was started and will never switch. Returns `false` for an ID that is newer than this
    /// state.
    pub fn was_aborted(&self, id: PartitionSetId) -> bool {
        id.0 < self.next_id && self.repartition(id).is_none()
    }

    pub(crate) fn apply_repartition(&mut self, command: &Repartitioning) -> Result<Vec<u8>, ErrorBody> {
        let Repartitioning { asked, ref answering } = *command;
        let issued = self.next_id;
        let (repartitions, changed) = match asked {
            RepartitionRequest::Split(partition) => (vec![self.begin_repartition(partition, 1, answering)?], false),
            RepartitionRequest::Merge(partition) => (vec![self.begin_repartition(partition, 2, answering)?], false),
            RepartitionRequest::Abort(id) => (Vec::new(), self.abort_repartition(id)?),
        };
        let version = MapVersion(self.map.version.0 + u64::from(changed || self.next_id > issued));
        Ok(RepartitionsAnswer { version, repartitions }.to_bytes())
    }

    /// Starts a split or merge of `count` adjacent partitions, beginning with `first`.
    fn begin_repartition(
        &mut self,
        first: PartitionId,
        count: usize,
        answering: &[NodeId],
    ) -> Result<Repartition, ErrorBody> {
        let is_same = |of: &&Repartition| of.sources.len() == count && of.sources[0].0.partition == first;
        if let Some(known) = self.repartitions.iter().find(is_same) {
            return Ok(known.clone());
        }
        let place = |set: &PartitionSet| set.partitions.iter().position(|of| of.id == first);
        let found = self.map.sets.iter().filter(|set| !set.is_aside()).find_map(|set| Some((set.clone(), place(set)?)));
        let Some((set, at)) = found else {
            return reject(ErrorCode::NotFound, format!("there is no partition {first} in use"));
        };
        let Some(sources) = set.partitions.get(at..at + count) else {
            let message = format!(
                "partition {first} is the last in its partition set; specify the first of two adjacent partitions"
            );
            return reject(ErrorCode::BadRequest, message);
        };
        let (first_hash, last_hash) = (sources[0].first_hash, set.last_hash(at + count - 1));
        let hashes = match count {
            1 if first_hash == last_hash => {
                return reject(
                    ErrorCode::BadRequest,
                    format!("partition {first} covers only one hash and cannot be split"),
                );
            }
            1 => vec![first_hash, first_hash.midpoint(last_hash) + 1],
            _ => vec![first_hash],
        };
        self.check_repartition(&set, sources)?;
        let id = PartitionSetId(self.issue_id());
        let mut aside = set.aside(id);
        for first_hash in hashes {
            let nodes = if aside.partitions.is_empty() {
                nodes_of(&sources[0])
            } else {
                self.least_loaded_nodes(&sources[0], answering)
            };
            let replicas =
                (INITIAL_REPLICA_ID.0..).zip(nodes).map(|(id, node)| ReplicaInfo { id: ReplicaId(id), node });
            aside.partitions.push(PartitionInfo {
                id: PartitionId(self.issue_id()),
                first_hash,
                replicas: replicas.collect(),
            });
        }
        let sources = parts(sources, last_hash).into_iter().map(|part| (part, Stage::Copying)).collect();
        let repartition = Repartition { id, set: set.id, sources, targets: parts(&aside.partitions, last_hash) };
        let (_, seed) = *self.seeds.iter().find(|(of, _)| *of == set.id).expect("a seed for each set");
        self.seeds.push((id, seed));
        self.map.sets.push(aside);
        self.repartitions.push(repartition.clone());
        Ok(repartition)
    }

    /// Checks that a split or merge may start. Only one per set copies at a time, so that a target has a higher ID than
    /// every partition in the set.
    fn check_repartition(&self, set: &PartitionSet, sources: &[PartitionInfo]) -> Result<(), ErrorBody> {
        let busy = |why: String| reject(ErrorCode::MoveUnderWay, format!("{why}; try again later"));
        let unfinished: Vec<_> = self.unfinished_repartitions().filter(|of| of.set == set.id).collect();
        if let Some(other) = unfinished.iter().find(|of| !of.has_switched()) {
            return busy(format!("partition {} is being split or merged", other.sources[0].0.partition));
        }
        if unfinished.len() >= UNFINISHED_MAX {
            return busy(format!(
                "the source partitions of the last {UNFINISHED_MAX} splits and merges are still retained"
            ));
        }
        if let Some(moved) = sources.iter().find_map(|of| self.move_of(of.id)) {
            return busy(format!("a replica of partition {} is being replaced", moved.partition));
        }
        if self.partition_count() + 2 > SET_PARTITIONS_MAX {
            return reject(ErrorCode::TooLarge, format!("a cluster can have at most {SET_PARTITIONS_MAX} partitions"));
        }
        Ok(())
    }

    /// Chooses the nodes for the second half of a split. In each zone of `partition`, that is the responsive node of
    /// its pool with the fewest replicas. The result is rotated, so that the preferred leader is in another zone.
    pub(crate) fn least_loaded_nodes(&self, partition: &PartitionInfo, answering: &[NodeId]) -> Vec<NodeId> {
        let placed = || self.map.partitions_in_use().flat_map(|of| &of.replicas);
        let placement = self.placement();
        let emptiest = |source_node: NodeId| {
            let zone = &self.map.node(source_node).expect("a replica lies on a known node").zone;
            let nodes = self
                .nodes_of(self.pool_of(source_node))
                .filter(|of| of.zone == *zone && of.incarnation != NO_INCARNATION);
            let nodes = nodes.map(|of| of.id).filter(|node| *node == source_node || answering.contains(node));
            let nodes = nodes.filter(|node| placement.is_active(*node));
            nodes.min_by_key(|node| placed().filter(|of| of.node == *node).count()).unwrap_or(source_node)
        };
        let mut nodes: Vec<NodeId> = nodes_of(partition).into_iter().map(emptiest).collect();
        nodes.rotate_left(1);
        nodes
    }

    /// Returns whether the split or merge was in progress.
    pub(crate) fn abort_repartition(&mut self, id: PartitionSetId) -> Result<bool, ErrorBody> {
        match self.repartition(id).map(Repartition::has_switched) {
            None if self.was_aborted(id) => Ok(false),
            None => reject(ErrorCode::NotFound, format!("there is no split or merge {id}")),
            Some(true) => reject(ErrorCode::Conflict, format!("split or merge {id} has already completed")),
            Some(false) => {
                self.remove_auxiliary_set(id);
                self.repartitions.retain(|of| of.id != id);
                Ok(true)
            }
        }
    }

    pub(crate) fn report_repartition(&mut self, report: &RepartitionReport) -> Result<(), ErrorBody> {
        let RepartitionReport { id, source, stage, ref indices } = *report;
        let found = self.repartitions.iter_mut().find(|of| of.id == id).and_then(|repartition| {
            Some((repartition.sources.iter().position(|(part, _)| part.partition == source)?, repartition))
        });
        let Some((at, repartition)) = found else {
            return reject(ErrorCode::NotFound, format!("partition {source} is not a source of split or merge {id}"));
        };
        if stage <= repartition.sources[at].1 {
            return Ok(());
        }
        let wanted = if stage == Stage::Switched { 1 + repartition.targets.len() } else { 0 };
        if stage as u8 != repartition.stage() as u8 + 1 || indices.len() != wanted {
            return reject(ErrorCode::Conflict, format!("split or merge {id} is not ready for {stage:?}"));
        }
        repartition.sources[at].1 = stage;
        if let Some((sealed, opened)) = indices.split_first() {
            repartition.sources[at].0.index = *sealed;
            repartition
                .targets
                .iter_mut()
                .zip(opened)
                .for_each(|(target, index)| target.index = target.index.max(*index));
        }
        match repartition.clone() {
            repartition if repartition.stage() != stage => {}
            repartition if stage == Stage::Switched => self.switch(&repartition),
            _ if stage == Stage::Ended => self.end_repartition(id),
            _ => {}
        }
        Ok(())
    }

    /// Swaps the sources and the targets between the partition set and its auxiliary set.
    fn switch(&mut self, repartition: &Repartition) {
        let place = |id| self.map.sets.iter().position(|set| set.id == id).expect("it has not ended");
        let places = [place(repartition.set), place(repartition.id)];
        let [set, aside] = self.map.sets.get_disjoint_mut(places).expect("they are two");
        let first = set.partitions.iter().position(|of| repartition.source(of.id).is_some()).expect("one at a time");
        let targets = std::mem::take(&mut aside.partitions);
        aside.partitions = set.partitions.splice(first..first + repartition.sources.len(), targets).collect();
    }

    pub(crate) fn end_repartition(&mut self, id: PartitionSetId) {
        self.remove_auxiliary_set(id);
        // Remove only the oldest: a stream position is translated through every later split and merge.
        while self.repartitions.len() > RETAINED_MAX && self.repartitions[0].stage() == Stage::Ended {
            self.repartitions.remove(0);
        }
    }

    fn remove_auxiliary_set(&mut self, id: PartitionSetId) {
        let at = self.map.sets.iter().position(|set| set.id == id).expect("it has not ended");
        let aside = self.map.sets.remove(at);
        let stays = |partition: PartitionId| aside.partitions.iter().all(|of| of.id != partition);
        self.seeds.retain(|(set, _)| *set != id);
        self.moves.retain(|moved| stays(moved.partition));
        self.retired.retain(|(partition, _)| stays(*partition));
    }

    /// The number of partitions in all sets, including auxiliary ones.
    pub(crate) fn partition_count(&self) -> usize {
        self.map.sets.iter().map(|set| set.partitions.len()).sum()
    }

    /// Asserts the invariants of splits and merges.
    pub(crate) fn check_repartitions(&self) {
        assert!(self.repartitions.is_sorted_by(|one, next| one.id < next.id));
        for aside in self.map.sets.iter().filter(|set| set.is_aside()) {
            let repartition = self.repartition(aside.id).expect("a set aside is that of a repartition");
            let parts: Vec<&Part> = match repartition.stage() {
                Stage::Copying | Stage::Sealing => repartition.targets.iter().collect(),
                Stage::Switched => repartition.source_parts().collect(),
                Stage::Ended => Vec::new(),
            };
            let has = aside.partitions.iter().map(|of| (of.id, of.first_hash));
            assert!(
                has.eq(parts.iter().map(|of| (of.partition, of.first_hash))),
                "{aside:?} is not of {repartition:?}"
            );
        }
    }
}

pub(crate) fn nodes_of(partition: &PartitionInfo) -> Vec<NodeId> {
    partition.replicas.iter().map(|replica| replica.node).collect()
}

/// The hash ranges of adjacent partitions, the last of which ends at `last_hash`.
fn parts(partitions: &[PartitionInfo], last_hash: u64) -> Vec<Part> {
    let ends = partitions.iter().skip(1).map(|next| next.first_hash - 1).chain([last_hash]);
    let part = |(of, last_hash): (&PartitionInfo, u64)| Part {
        partition: of.id,
        first_hash: of.first_hash,
        last_hash,
        index: LogIndex(0),
    };
    partitions.iter().zip(ends).map(part).collect()
}

#[cfg(test)]
mod tests {
    use stoa_protocol::ClusterId;
    use stoa_protocol::message::ReplaceReplica;
    use stoa_protocol::versions::REPARTITION_VERSION;

    use super::*;
    use crate::MetadataCommand;
    use crate::command::{CreateSet, Join};
    use crate::state::tests::node;

    fn cluster(partitions: u32) -> ClusterMetadata {
        let mut state = ClusterMetadata { cluster_version: REPARTITION_VERSION, ..ClusterMetadata::new(ClusterId(1)) };
        for id in 1..=6 {
            let join = Join {
                node: node(id, ["c", "a", "b"][id as usize % 3]),
                version_min: 1,
                version_max: REPARTITION_VERSION,
            };
            state.apply(&MetadataCommand::Join(join)).unwrap();
        }
        state.apply(&MetadataCommand::CreateSet(CreateSet { name: "shared".into(), partitions, seed: 7 })).unwrap();
        state
    }

    fn apply(state: &mut ClusterMetadata, command: &MetadataCommand) -> Result<Vec<u8>, ErrorCode> {
        let mut next = state.clone();
        let answer = next.apply(command).map_err(|error| error.code)?;
        next.check();
        *state = ClusterMetadata::from_bytes(&next.to_bytes()).unwrap();
        assert_eq!(*state, next);
        Ok(answer)
    }

    fn ask(state: &mut ClusterMetadata, asked: RepartitionRequest) -> Result<Option<Repartition>, ErrorCode> {
        apply(state, &MetadataCommand::Repartition(Repartitioning { asked, answering: vec![NodeId(4), NodeId(5)] }))
            .map(|bytes| RepartitionsAnswer::from_bytes(&bytes).unwrap().repartitions.pop())
    }

    fn report(state: &mut ClusterMetadata, of: &Repartition, source: usize, stage: Stage) -> Result<(), ErrorCode> {
        let indices =
            vec![LogIndex(9 - source as u64); if stage == Stage::Switched { 1 + of.targets.len() } else { 0 }];
        let report = RepartitionReport { id: of.id, source: of.sources[source].0.partition, stage, indices };
        apply(state, &MetadataCommand::ReportRepartition(report)).map(drop)
    }

    fn in_use(state: &ClusterMetadata) -> Vec<PartitionInfo> {
        state.map.partitions_in_use().cloned().collect()
    }

    #[test]
    fn the_halves_of_a_split_lie_on_other_nodes_and_keep_their_seeds_at_the_switch() {
        let mut state = cluster(1);
        let source_partition = in_use(&state).remove(0);
        let split = ask(&mut state, RepartitionRequest::Split(source_partition.id)).unwrap().unwrap();
        let seed = state.index_seed(split.targets[1].partition);
        assert_eq!(
            ask(&mut state, RepartitionRequest::Split(source_partition.id)),
            Ok(Some(split.clone())),
            "asked twice"
        );
        assert_eq!(report(&mut state, &split, 0, Stage::Switched), Err(ErrorCode::Conflict));
        for stage in [Stage::Sealing, Stage::Switched, Stage::Sealing] {
            report(&mut state, &split, 0, stage).unwrap();
        }
        let [low, high] = &in_use(&state)[..] else { panic!("{state:?}") };
        assert_eq!((low.first_hash, high.first_hash, state.index_seed(high.id)), (0, 1 << 63, seed));
        assert_eq!(nodes_of(low), nodes_of(&source_partition));
        assert_eq!(nodes_of(high), [5, 3, 4].map(NodeId), "node 6 does not answer");
        assert_eq!(ask(&mut state, RepartitionRequest::Abort(split.id)), Err(ErrorCode::Conflict));
        assert_eq!(state.map.partition(source_partition.id), Some(&source_partition));
        report(&mut state, &split, 0, Stage::Ended).unwrap();
        assert_eq!((state.map.sets.len(), state.was_aborted(split.id)), (1, false));
    }

    #[test]
    fn a_merge_switches_when_both_sources_are_sealed_and_an_aborted_one_leaves_nothing() {
        let mut state = cluster(3);
        let before = in_use(&state);
        assert_eq!(ask(&mut state, RepartitionRequest::Merge(before[2].id)), Err(ErrorCode::BadRequest));
        let merge = ask(&mut state, RepartitionRequest::Merge(before[1].id)).unwrap().unwrap();
        assert_eq!(ask(&mut state, RepartitionRequest::Split(before[0].id)), Err(ErrorCode::MoveUnderWay));
        report(&mut state, &merge, 0, Stage::Sealing).unwrap();
        assert_eq!(report(&mut state, &merge, 0, Stage::Switched), Err(ErrorCode::Conflict));
        report(&mut state, &merge, 1, Stage::Sealing).unwrap();
        report(&mut state, &merge, 0, Stage::Switched).unwrap();
        assert_eq!(in_use(&state), before);

        let mut aborted = state.clone();
        let target = state.map.partition(merge.targets[0].partition).unwrap();
        let rebuild =
            ReplaceReplica { partition: target.id, replica: target.replicas[0].id, to: target.replicas[0].node };
        apply(&mut aborted, &MetadataCommand::ReplaceReplica(rebuild)).unwrap();
        (0..2).for_each(|_| assert_eq!(ask(&mut aborted, RepartitionRequest::Abort(merge.id)), Ok(None)));
        assert_eq!(report(&mut aborted, &merge, 1, Stage::Switched), Err(ErrorCode::NotFound));
        assert_eq!(aborted, ClusterMetadata { next_id: aborted.next_id, ..cluster(3) });

        report(&mut state, &merge, 1, Stage::Switched).unwrap();
        assert_eq!(
            in_use(&state).iter().map(|of| of.id).collect::<Vec<_>>(),
            [before[0].id, merge.targets[0].partition]
        );
        assert_eq!(state.repartitions[0].targets[0].index, LogIndex(9), "the later of both");
    }

    #[test]
    fn the_number_of_retained_sources_is_limited() {
        let mut state = cluster(16);
        let before = in_use(&state);
        for source in &before[..UNFINISHED_MAX] {
            let split = ask(&mut state, RepartitionRequest::Split(source.id)).unwrap().unwrap();
            [Stage::Sealing, Stage::Switched]
                .into_iter()
                .for_each(|stage| report(&mut state, &split, 0, stage).unwrap());
        }
        assert_eq!(ask(&mut state, RepartitionRequest::Split(before[15].id)), Err(ErrorCode::MoveUnderWay));
    }
}
