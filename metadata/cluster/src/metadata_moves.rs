//! Moves of the metadata group's own replicas. They use the same steps as [other moves](crate::moves).
//!
//! A metadata replica belongs to one data directory. An initial replica uses that directory's incarnation as its ID,
//! because nothing can issue IDs yet. From cluster version 9, later replicas get issued IDs, so a node can remove its
//! replica and receive another without reusing an ID.

use stoa_protocol::map::{NodeInfo, ReplicaInfo};
use stoa_protocol::message::{MoveInfo, MoveStage};
use stoa_protocol::versions::PLACEMENT_VERSION;
use stoa_protocol::{ErrorBody, ErrorCode, METADATA_PARTITION, NodeId, ReplicaId};

use crate::moves::NO_INCARNATION;
use crate::{ClusterMetadata, reject};

impl ClusterMetadata {
    /// The data directory that a metadata replica belongs to.
    pub fn metadata_disk(&self, replica: ReplicaId) -> u64 {
        self.placement().metadata_disks.iter().find(|(id, _)| *id == replica).map_or(replica.0, |(_, disk)| *disk)
    }

    /// Whether the data directory of a metadata replica has been discarded.
    pub(crate) fn has_lost_disk(&self, replica: &ReplicaInfo) -> bool {
        self.incarnation_of(replica.node) != self.metadata_disk(replica.id)
    }

    fn incarnation_of(&self, node: NodeId) -> u64 {
        self.map.node(node).map_or(NO_INCARNATION, |node| node.incarnation)
    }

    /// The metadata replica that a node with this data directory should run.
    pub fn metadata_replica_on(&self, node: &NodeInfo) -> Option<ReplicaId> {
        let incoming = self.move_of(METADATA_PARTITION).map(|moved| &moved.to);
        let here = incoming.into_iter().chain(&self.map.root).filter(|replica| replica.node == node.id);
        here.map(|replica| replica.id).find(|id| self.metadata_disk(*id) == node.incarnation)
    }

    /// Whether a metadata replica found on a node will never be a member again. An outdated copy of the state can only
    /// err towards `false`.
    pub fn is_obsolete_metadata_replica(&self, node: &NodeInfo, replica: ReplicaId) -> bool {
        let known = replica.0 == node.incarnation || self.knows_replica(replica);
        known
            && self.cluster_version >= PLACEMENT_VERSION
            && !self.map.root.is_empty()
            && self.metadata_replica_on(node) != Some(replica)
    }

    /// Starts to rebuild a metadata replica whose node has returned with a new data directory.
    pub(crate) fn rebuild_lost_metadata_replica(&mut self) {
        let returned =
            |replica: &&ReplicaInfo| self.has_lost_disk(replica) && self.incarnation_of(replica.node) != NO_INCARNATION;
        if self.move_of(METADATA_PARTITION).is_none()
            && let Some(from) = self.map.root.iter().find(returned).copied()
        {
            self.begin_metadata_move(from, from.node);
        }
    }

    /// Moves a metadata replica to another node of its zone. Also returns whether the state has changed.
    pub(crate) fn move_metadata_replica(
        &mut self,
        from: ReplicaInfo,
        to: NodeId,
    ) -> Result<(MoveInfo, bool), ErrorBody> {
        if self.incarnation_of(to) == NO_INCARNATION {
            return reject(ErrorCode::Conflict, format!("node {to} has not rejoined since its data was given up"));
        }
        match self.move_of(METADATA_PARTITION) {
            Some(moved) if moved.from == from && moved.to.node == to => return Ok((*moved, false)),
            Some(moved) if moved.from != from || moved.stage != MoveStage::Adding || !self.has_lost_disk(&from) => {
                let message = format!("the metadata replica on node {} is already being replaced", moved.from.node);
                return reject(ErrorCode::MoveUnderWay, message);
            }
            _ if to == from.node && !self.has_lost_disk(&from) => {
                let message = "a metadata replica cannot be rebuilt in its own data directory; move it to another \
                               node, or restart the node with an empty data directory";
                return reject(ErrorCode::BadRequest, message);
            }
            _ => self.moves.retain(|moved| moved.partition != METADATA_PARTITION),
        }
        Ok((self.begin_metadata_move(from, to), true))
    }

    fn begin_metadata_move(&mut self, from: ReplicaInfo, node: NodeId) -> MoveInfo {
        let disk = self.incarnation_of(node);
        let mut id = ReplicaId(disk);
        if self.cluster_version >= PLACEMENT_VERSION {
            id = ReplicaId(self.issue_id());
            self.update_placement(|placement| placement.metadata_disks.push((id, disk)));
        }
        let moved =
            MoveInfo { partition: METADATA_PARTITION, from, to: ReplicaInfo { id, node }, stage: MoveStage::Adding };
        self.moves.push(moved);
        moved
    }

    /// Rejects discarding the data of a metadata voter while another voter has lost its data.
    pub(crate) fn check_no_second_metadata_loss(&self, node: NodeId) -> Result<(), ErrorBody> {
        let switching = self.move_of(METADATA_PARTITION).filter(|moved| moved.stage == MoveStage::Switching);
        let incoming = switching.filter(|moved| moved.to.node != moved.from.node).map(|moved| &moved.to);
        let voters = || self.map.root.iter().chain(incoming);
        if voters().any(|voter| voter.node == node)
            && let Some(other) = voters().find(|voter| voter.node != node && self.has_lost_disk(voter))
        {
            let message = format!(
                "the metadata group has lost its replica on node {} and has not recovered yet: replacing node {node} \
                 as well could lose cluster metadata",
                other.node
            );
            return reject(ErrorCode::MoveUnderWay, message);
        }
        Ok(())
    }
}
