//! Recovery from the permanent loss of a quorum, as one change of the metadata. [`plan`] decides it.
//!
//! Each affected partition gets three voters at once: its survivor, and empty replicas with new IDs. The survivor is
//! recorded as the **seed**, and its node appends that membership to its log. An empty replica cannot campaign before
//! it has received this entry, and therefore all the entries before it. Nodes act on the metadata alone, so nothing is
//! left to resume after a crash.

pub mod plan;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeSet;

use stoa_protocol::limits::NODES_MAX;
use stoa_protocol::map::{NodeInfo, ReplicaInfo};
use stoa_protocol::message::MoveStage;
use stoa_protocol::repartition::Stage;
use stoa_protocol::tagged::Tag;
use stoa_protocol::{
    ErrorBody, ErrorCode, FeatureGroup, METADATA_PARTITION, MapVersion, NodeId, PartitionId, ReplicaId,
};

use crate::command::Join;
use crate::lifecycle::set_member;
use crate::moves::NO_INCARNATION;
use crate::{ClusterMetadata, reject};

pub(crate) const RECOVERIES: Tag<Recoveries> = Tag::new(4);

/// IDs that are skipped when the metadata group is rebuilt, because the lost nodes may have issued them.
const SKIPPED_IDS: u64 = 100_000_000;

/// What the metadata remembers of recoveries, from cluster version 10.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Recoveries {
    /// The nodes whose data the latest recovery discarded, sorted.
    pub lost: Vec<NodeId>,
    /// The last [`NODES_MAX`] discarded data directories, which may not rejoin.
    pub fenced: Vec<(NodeId, u64)>,
    /// The latest seed of each recovered partition.
    pub seeds: Vec<Seed>,
    /// The version that the metadata group was last rebuilt from.
    pub metadata_seed: Option<MapVersion>,
}
stoa_protocol::wire_struct!(Recoveries { lost: list, fenced: list, seeds: list, metadata_seed });

/// The replica whose log a partition continues from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Seed {
    /// The partition.
    pub partition: PartitionId,
    /// The replica.
    pub replica: ReplicaId,
    /// The epoch that its recovery started.
    pub epoch: u64,
}
stoa_protocol::wire_struct!(Seed { partition, replica, epoch });

/// The command that applies a recovery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recover {
    /// The version that it was planned for.
    pub base: MapVersion,
    /// The nodes whose data is discarded, sorted.
    pub lost: Vec<NodeId>,
    /// Empty nodes that join, with their pools.
    pub replacements: Vec<(Join, String)>,
    /// The Raft groups that have lost their quorum.
    pub groups: Vec<NewVoters>,
    /// Other partitions, whose moves have changed the voters although the metadata does not say so.
    pub switching: Vec<PartitionId>,
    /// Schemas that partitions have and the catalog has lost.
    pub schemas: Vec<FeatureGroup>,
}
stoa_protocol::wire_struct!(Recover {
    base,
    lost: list,
    replacements: list,
    groups: list,
    switching: list,
    schemas: list
});

/// The new voters of a Raft group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewVoters {
    /// The group.
    pub partition: PartitionId,
    /// The survivor. Without one, the first voter starts an empty log.
    pub seed: Option<ReplicaId>,
    /// The node of each voter, and its replica if that is kept. Empty if the partition is discarded.
    pub voters: Vec<(NodeId, Option<ReplicaId>)>,
}
stoa_protocol::wire_struct!(NewVoters { partition, seed, voters: list });

impl ClusterMetadata {
    /// The record of recoveries. Each call decodes it.
    pub fn recoveries(&self) -> Recoveries {
        // The field was validated when the state was decoded.
        self.fields.value(RECOVERIES).ok().flatten().unwrap_or_default()
    }

    /// Whether a node is a member with this data directory.
    pub fn is_registered(&self, node: &NodeInfo) -> bool {
        self.map.node(node.id).is_some_and(|known| known.incarnation == node.incarnation)
    }

    /// Whether a recovery since `before` has excluded this data directory. That includes one whose registration was
    /// lost.
    pub fn fences(&self, node: &NodeInfo, before: &Self) -> bool {
        let is_forgotten =
            || before.is_registered(node) && !self.is_registered(node) && !self.placement().was_removed(node);
        self.map.version.epoch() > before.map.version.epoch()
            && (self.recoveries().fenced.contains(&(node.id, node.incarnation)) || is_forgotten())
    }

    pub(crate) fn recover(&mut self, command: &Recover) -> Result<(), ErrorBody> {
        if command.base != self.map.version {
            return reject(ErrorCode::NotReady, "the metadata changed while the recovery was being planned");
        }
        let epoch = self.map.version.epoch() + 1;
        self.map.version = MapVersion::of_epoch(epoch);
        let affected: BTreeSet<PartitionId> = command.groups.iter().map(|group| group.partition).collect();
        let mut record = Recoveries { lost: command.lost.clone(), ..self.recoveries() };
        if affected.contains(&METADATA_PARTITION) {
            self.next_id += SKIPPED_IDS;
            // Like every change, this one raises the version by one afterwards.
            record.metadata_seed = Some(MapVersion(self.map.version.0 + 1));
        }
        for moved in self.moves.iter_mut().filter(|moved| command.switching.contains(&moved.partition)) {
            moved.stage = MoveStage::Switching;
        }
        command.schemas.iter().for_each(|group| self.catalog.adopt_schema(group));
        self.recover_sources(&affected)?;
        self.raise_incarnations(&affected);
        self.stop_repartitions(&affected)?;
        self.replace_lost_nodes(command, &mut record.fenced)?;

        self.moves.retain(|moved| !affected.contains(&moved.partition));
        self.retired.retain(|(partition, _)| !affected.contains(partition));
        record.seeds.retain(|seed| !affected.contains(&seed.partition) && self.map.partition(seed.partition).is_some());
        for group in command.groups.iter().filter(|group| !group.voters.is_empty()) {
            let first = self.set_voters(group)?;
            let seed = Seed { partition: group.partition, replica: group.seed.unwrap_or(first), epoch };
            record.seeds.extend((group.partition != METADATA_PARTITION).then_some(seed));
        }
        self.fields.set(RECOVERIES, Some(&record));
        Ok(())
    }

    /// Log indices of these partitions may be reused, so positions in their sets become invalid.
    fn raise_incarnations(&mut self, affected: &BTreeSet<PartitionId>) {
        let sets = self.map.sets.iter().map(|set| {
            let parent = self.repartition(set.id).map_or(set.id, |of| of.set);
            (parent, set.partitions.iter().any(|of| affected.contains(&of.id)))
        });
        let sets: Vec<_> = sets.collect();
        for (set, (parent, _)) in self.map.sets.iter_mut().zip(&sets) {
            set.incarnation += u32::from(sets.contains(&(*parent, true)));
        }
    }

    /// The progress of a copy refers to log entries that may be lost, so it cannot resume.
    fn stop_repartitions(&mut self, affected: &BTreeSet<PartitionId>) -> Result<(), ErrorBody> {
        let involved = self
            .unfinished_repartitions()
            .filter(|of| of.source_parts().chain(&of.targets).any(|part| affected.contains(&part.partition)));
        for (id, has_switched) in involved.map(|of| (of.id, of.has_switched())).collect::<Vec<_>>() {
            if has_switched {
                let sources = self.repartitions.iter_mut().filter(|of| of.id == id).flat_map(|of| &mut of.sources);
                sources.for_each(|(_, stage)| *stage = Stage::Ended);
                self.end_repartition(id);
            } else {
                self.abort_repartition(id)?;
            }
        }
        Ok(())
    }

    /// Marks nodes as lost and adds their replacements. Groups that still have a quorum replace their lost replica with
    /// an ordinary move.
    fn replace_lost_nodes(&mut self, command: &Recover, fenced: &mut Vec<(NodeId, u64)>) -> Result<(), ErrorBody> {
        let replacements = || command.replacements.iter().map(|(join, _)| &join.node);
        for &node in &command.lost {
            let incarnation = self.known_node(node)?.incarnation;
            if incarnation != NO_INCARNATION {
                fenced.push((node, incarnation));
                self.discard_node_data(node);
            }
            let stays_lost = replacements().all(|new| new.id != node);
            self.update_placement(|placement| set_member(&mut placement.lost, node, stays_lost));
        }
        fenced.drain(..fenced.len().saturating_sub(NODES_MAX));
        for old in self.map.nodes.iter_mut().filter(|old| old.incarnation == NO_INCARNATION) {
            if replacements().any(|new| new.addr == old.addr) {
                old.addr = crate::state::placeholder_addr(old.id);
            }
        }
        command.replacements.iter().try_for_each(|(join, pool)| self.join_pool(join, pool))
    }

    /// Installs the new voters of a group in the map, and returns the first.
    fn set_voters(&mut self, group: &NewVoters) -> Result<ReplicaId, ErrorBody> {
        let (mut voters, mut zones) = (Vec::new(), BTreeSet::new());
        for &(node, kept) in &group.voters {
            let NodeInfo { zone, incarnation, .. } = self.known_node(node)?.clone();
            let id = kept.unwrap_or_else(|| ReplicaId(self.issue_id()));
            if group.partition == METADATA_PARTITION {
                self.update_placement(|placement| placement.metadata_disks.push((id, incarnation)));
            }
            voters.push(ReplicaInfo { id, node });
            zones.insert(zone);
        }
        let mut partitions = self.map.sets.iter_mut().flat_map(|set| &mut set.partitions);
        let replicas = match group.partition {
            METADATA_PARTITION => Some(&mut self.map.root),
            id => partitions.find(|of| of.id == id).map(|of| &mut of.replicas),
        };
        let Some(replicas) = replicas.filter(|_| (voters.len(), zones.len()) == (3, 3)) else {
            let message = format!("partition {} must exist and get one voter in each of three zones", group.partition);
            return reject(ErrorCode::BadRequest, message);
        };
        *replicas = voters;
        Ok(replicas[0].id)
    }
}
