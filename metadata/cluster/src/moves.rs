//! Replica moves. Each move is recorded in the cluster metadata, so it survives the failure of whichever node drives
//! it. Only a partition's Raft group can change its own membership: the metadata holds the intended change and the
//! progress that the group's leader has reported.
//!
//! Every step of a move can be interrupted and repeated:
//! 1. [`ClusterMetadata::replace_replica`] issues the ID of the new replica. Its node starts it empty, and the partition's
//!    leader adds it as a learner. The move can still be aborted: the leader removes a learner that belongs to no move.
//! 2. The leader reports that the learner has caught up, and the stage becomes [`MoveStage::Switching`]. The move can
//!    no longer be aborted, so a leader with outdated metadata never carries out an aborted membership change.
//! 3. The leader changes the voters by joint consensus: first to the old and the new three, then to the new three. Both
//!    sets have one voter in each of three zones, because the new replica is in the old one's zone.
//! 4. The leader reports that the new configuration has committed, and the new replica replaces the old one in the map.
//!    The old replica's node stops it and deletes its data.
//!
//! A replica is **retired** if its data is lost, or is to be discarded, before its move has finished. It remains a
//! voter until step 3. A replica that has lost its data is never started again. A replica that is rebuilt on its own
//! node is retired when the move begins, and keeps running until its group can do without it.
//!
//! Issued replica IDs only increase. If a node finds files with a lower ID than it expects, they belong to an earlier
//! replica. If it finds a higher ID, its copy of the metadata is outdated.

use std::collections::BTreeSet;

use stoa_planted::planted;
use stoa_protocol::map::{PartitionInfo, ReplicaInfo};
use stoa_protocol::message::{
    AbortMove, MoveInfo, MoveReport, MoveStage, MoveStep, PlacementAnswer, ReplaceNode, ReplaceReplica,
};
use stoa_protocol::versions::PLACEMENT_VERSION;
use stoa_protocol::{ErrorBody, ErrorCode, METADATA_PARTITION, MapVersion, NodeId, PartitionId, ReplicaId, Wire};

use super::{ClusterMetadata, reject};

/// The incarnation of a node whose data was discarded. The next data directory that joins with its ID is accepted.
pub const NO_INCARNATION: u64 = 0;

/// The maximum number of active moves to one node. Each may transfer a whole snapshot.
pub const MOVES_PER_NODE_MAX: usize = 4;

impl ClusterMetadata {
    /// The move of a partition, if one is under way.
    pub fn move_of(&self, partition: PartitionId) -> Option<&MoveInfo> {
        self.moves.iter().find(|moved| moved.partition == partition)
    }

    /// The moves to execute now: the oldest [`MOVES_PER_NODE_MAX`] of each target node.
    pub fn active_moves(&self) -> Vec<MoveInfo> {
        let mut busy: Vec<NodeId> = Vec::new();
        let mut active = Vec::new();
        for moved in &self.moves {
            // A move that has begun to change voters never waits, and neither does a move of a metadata replica.
            let full = busy.iter().filter(|node| **node == moved.to.node).count() >= MOVES_PER_NODE_MAX;
            if moved.stage == MoveStage::Switching || moved.partition == METADATA_PARTITION || !full {
                busy.push(moved.to.node);
                active.push(*moved);
            }
        }
        active
    }

    /// Whether a replica must never be started again, though its group may still count it among its voters.
    pub fn is_retired(&self, partition: PartitionId, replica: ReplicaId) -> bool {
        self.retired.contains(&(partition, replica))
    }

    /// The replica of a partition that a node should run, if it should run one.
    pub fn replica_on(&self, partition: &PartitionInfo, node: NodeId) -> Option<ReplicaId> {
        let incoming = self.move_of(partition.id).map(|moved| moved.to);
        let placed = incoming.into_iter().chain(partition.replicas.iter().copied());
        let mut here = placed.filter(|replica| replica.node == node);
        here.find(|replica| !self.is_retired(partition.id, replica.id)).map(|replica| replica.id)
    }

    /// Whether this state has issued the replica ID. If not, the ID comes from a newer state.
    pub fn knows_replica(&self, replica: ReplicaId) -> bool {
        replica.0 < self.next_id
    }

    pub(crate) fn replace_replica(&mut self, request: &ReplaceReplica) -> Result<Vec<u8>, ErrorBody> {
        let ReplaceReplica { partition, replica, to } = *request;
        if partition == METADATA_PARTITION && self.cluster_version < PLACEMENT_VERSION {
            let message = format!(
                "metadata replicas can only move from cluster version {PLACEMENT_VERSION}; to rebuild one that has \
                 lost its data, replace the node"
            );
            return reject(ErrorCode::BadRequest, message);
        }
        let Some(replicas) = self.replicas_of(partition) else {
            return reject(ErrorCode::NotFound, format!("there is no partition {partition}"));
        };
        let Some(from) = replicas.iter().find(|other| other.id == replica).copied() else {
            let message = format!("partition {partition} has no replica {replica}: it may have been replaced already");
            return reject(ErrorCode::NotFound, message);
        };
        let zone = |node: NodeId| self.map.node(node).map(|node| node.zone.clone());
        let (Some(here), Some(there)) = (zone(from.node), zone(to)) else {
            return reject(ErrorCode::NotFound, format!("there is no node {to}"));
        };
        if here != there {
            let message = format!(
                "replica {replica} of partition {partition} is in zone {here}, but node {to} is in zone {there}: a \
                 partition must have one voter in each of three zones"
            );
            return reject(ErrorCode::WrongZone, message);
        }
        let (here, there) = (self.pool_of(from.node), self.pool_of(to));
        if here != there {
            return reject(
                ErrorCode::Conflict,
                format!("partition {partition} is in pool {here}, but node {to} is in pool {there}"),
            );
        }
        if to != from.node && !self.placement().is_active(to) {
            return reject(ErrorCode::Conflict, format!("node {to} is draining or lost, and cannot receive replicas"));
        }
        if partition == METADATA_PARTITION {
            let (moved, changed) = self.move_metadata_replica(from, to)?;
            return Ok(self.placement_response(vec![moved], changed));
        }
        if let Some(at) = self.moves.iter().position(|moved| moved.partition == partition) {
            return self.redirect_move(at, from, to);
        }
        if to == from.node {
            self.retire(partition, from.id);
        }
        let moved = self.begin_move(partition, from, to);
        Ok(self.placement_response(vec![moved], true))
    }

    /// Handles a replacement request for a partition that already has a move. Repeating the same request changes
    /// nothing. If the old replica is retired and the voters have not begun to change, the move may be redirected to
    /// another node.
    fn redirect_move(&mut self, at: usize, from: ReplicaInfo, to: NodeId) -> Result<Vec<u8>, ErrorBody> {
        let moved = self.moves[at];
        if moved.from == from && moved.to.node == to {
            return Ok(self.placement_response(vec![moved], false));
        }
        let can_redirect = moved.stage == MoveStage::Adding && self.is_retired(moved.partition, from.id);
        if moved.from != from || !can_redirect {
            let message = format!(
                "replica {} of partition {} on node {} is being replaced by one on node {}; a partition's replicas \
                 can only be replaced one at a time",
                moved.from.id, moved.partition, moved.from.node, moved.to.node
            );
            return reject(ErrorCode::MoveUnderWay, message);
        }
        let id = ReplicaId(self.issue_id());
        self.moves[at].to = ReplicaInfo { id, node: to };
        let moved = self.moves[at];
        Ok(self.placement_response(vec![moved], true))
    }

    pub(crate) fn replace_node(&mut self, request: &ReplaceNode) -> Result<Vec<u8>, ErrorBody> {
        let node = request.node;
        let Some(known) = self.map.node(node) else {
            return reject(ErrorCode::NotFound, format!("there is no node {node}"));
        };
        if known.incarnation == NO_INCARNATION {
            return Ok(self.placement_response(self.moves_to(node), false));
        }
        if known.incarnation != request.incarnation {
            let message = format!(
                "node {node} now has data directory {:016x}, not {:016x}",
                known.incarnation, request.incarnation
            );
            return reject(ErrorCode::Conflict, message);
        }
        self.check_no_second_loss(node)?;
        self.discard_node_data(node);
        Ok(self.placement_response(self.moves_to(node), true))
    }

    /// Retires all replicas of a known node, and starts to rebuild them in place.
    pub(crate) fn discard_node_data(&mut self, node: NodeId) {
        let at = self.map.nodes.binary_search_by_key(&node, |n| n.id).expect("the node is known");
        self.map.nodes[at].incarnation = NO_INCARNATION;
        self.moves
            .retain(|m| m.partition != METADATA_PARTITION || m.to.node != node || m.stage == MoveStage::Switching);
        for at in 0..self.moves.len() {
            let moved = self.moves[at];
            if moved.to.node != node || moved.partition == METADATA_PARTITION {
                continue;
            }
            match moved.stage {
                MoveStage::Adding => self.moves[at].to.id = ReplicaId(self.issue_id()),
                // The target may already be a voter, now without its data. Finish this move, then replace it.
                MoveStage::Switching => self.retire(moved.partition, moved.to.id),
            }
        }
        let here = |partition: &PartitionInfo| {
            let replica = partition.replicas.iter().find(|replica| replica.node == node)?;
            Some((partition.id, *replica))
        };
        let lost: Vec<_> = self.map.sets.iter().flat_map(|set| &set.partitions).filter_map(here).collect();
        for (partition, replica) in lost {
            self.retire(partition, replica.id);
            if self.move_of(partition).is_none() {
                self.begin_move(partition, replica, node);
            }
        }
        if self.cluster_version >= PLACEMENT_VERSION {
            self.rebuild_lost_metadata_replica();
        }
    }

    /// Rejects discarding a node's data while a partition in which it votes is still recovering from the loss of
    /// another node. An acknowledged write may have been stored on only these two nodes.
    fn check_no_second_loss(&self, node: NodeId) -> Result<(), ErrorBody> {
        for (partition, lost) in &self.retired {
            let replicas = self.replicas_of(*partition).unwrap_or_default();
            let moved = self.move_of(*partition);
            let placed = replicas.iter().copied().chain(moved.map(|moved| moved.to));
            let lost_node = placed.clone().find(|replica| replica.id == *lost).map(|replica| replica.node);
            // Once the voters are changing, the new replica's data counts like that of any other voter.
            let is_learner = |replica: &ReplicaInfo| {
                moved.is_some_and(|moved| moved.to.id == replica.id && moved.stage == MoveStage::Adding)
            };
            let mut votes = placed.filter(|replica| !is_learner(replica));
            if let Some(lost_node) = lost_node.filter(|lost_node| *lost_node != node)
                && votes.any(|replica| replica.node == node)
            {
                let message = format!(
                    "partition {partition} has lost its replica on node {lost_node} and has not recovered yet: replacing \
                     node {node} as well could lose acknowledged writes"
                );
                return reject(ErrorCode::MoveUnderWay, message);
            }
        }
        self.check_no_second_metadata_loss(node)
    }

    pub(crate) fn abort_move(&mut self, request: &AbortMove) -> Result<Vec<u8>, ErrorBody> {
        let AbortMove { partition, replica } = *request;
        let Some(at) = self.moves.iter().position(|m| m.partition == partition && m.to.id == replica) else {
            let message = format!("no move to replica {replica} of partition {partition} is in progress");
            return reject(ErrorCode::NotFound, message);
        };
        let moved = self.moves[at];
        if moved.stage != MoveStage::Adding || partition == METADATA_PARTITION && moved.from.node == moved.to.node {
            let message = format!(
                "cannot abort: the membership change of partition {partition} has already started; the move will \
                 complete automatically"
            );
            return reject(ErrorCode::Conflict, message);
        }
        if self.is_retired(partition, moved.from.id) {
            let message = format!(
                "the data of replica {} on node {} is already marked for deletion; rebuild the replica on another \
                 node in the same zone instead",
                moved.from.id, moved.from.node
            );
            return reject(ErrorCode::Conflict, message);
        }
        self.moves.remove(at);
        self.rebuild_retired_replica(partition);
        Ok(self.placement_response(vec![moved], true))
    }

    pub(crate) fn report_move(&mut self, report: &MoveReport) -> Result<(), ErrorBody> {
        let MoveReport { partition, replica, step } = *report;
        let Some(at) = self.moves.iter().position(|m| m.partition == partition && m.to.id == replica) else {
            if self.replicas_of(partition).is_some_and(|all| all.iter().any(|other| other.id == replica)) {
                return Ok(());
            }
            let message = format!("no move to replica {replica} of partition {partition} is in progress");
            return reject(ErrorCode::NotFound, message);
        };
        match (self.moves[at].stage, step) {
            (MoveStage::Adding, MoveStep::CaughtUp) => self.moves[at].stage = MoveStage::Switching,
            (MoveStage::Switching, MoveStep::CaughtUp) => {}
            (MoveStage::Switching, MoveStep::Switched) => self.finish_move(at),
            (MoveStage::Adding, MoveStep::Switched) => {
                let message = format!(
                    "the voters of partition {partition} must not change until the new replica is recorded as \
                         caught up"
                );
                return reject(ErrorCode::Conflict, message);
            }
        }
        Ok(())
    }

    /// Starts to rebuild a retired replica of the partition, unless a move is in progress.
    fn rebuild_retired_replica(&mut self, partition: PartitionId) {
        if partition == METADATA_PARTITION {
            return self.rebuild_lost_metadata_replica();
        }
        let lost = self.replicas_of(partition).and_then(|all| all.iter().find(|r| self.is_retired(partition, r.id)));
        if let Some(lost) = lost.copied()
            && self.move_of(partition).is_none()
        {
            self.begin_move(partition, lost, lost.node);
        }
    }

    fn finish_move(&mut self, at: usize) {
        let MoveInfo { partition, from, to, .. } = self.moves.remove(at);
        let sets = self.map.sets.iter_mut().flat_map(|set| &mut set.partitions);
        let replicas = match partition {
            METADATA_PARTITION => Some(&mut self.map.root),
            _ => sets.filter(|info| info.id == partition).map(|info| &mut info.replicas).next(),
        };
        let place = replicas.and_then(|all| all.iter_mut().find(|replica| replica.id == from.id));
        // Keep the position in the list, because the first replica is the preferred leader.
        *place.expect("the replica that goes is in the map until it has gone") = to;
        self.retired.retain(|gone| *gone != (partition, from.id));
        // A directory that handed its metadata replica to another node stays valid.
        if partition == METADATA_PARTITION && (self.cluster_version < PLACEMENT_VERSION || self.has_lost_disk(&from)) {
            self.root_gone.push(ReplicaId(self.metadata_disk(from.id)));
        }
        self.rebuild_retired_replica(partition);
    }

    fn begin_move(&mut self, partition: PartitionId, from: ReplicaInfo, node: NodeId) -> MoveInfo {
        let new = self.issue_id();
        let placed = |id: &u64| self.replicas_of(partition).is_some_and(|all| all.iter().any(|r| r.id.0 == *id));
        let id = if planted!(ReuseReplicaId) { (1..new).find(|id| !placed(id)).unwrap_or(new) } else { new };
        let to = ReplicaInfo { id: ReplicaId(id), node };
        let moved = MoveInfo { partition, from, to, stage: MoveStage::Adding };
        self.moves.push(moved);
        moved
    }

    fn retire(&mut self, partition: PartitionId, replica: ReplicaId) {
        if !self.is_retired(partition, replica) {
            self.retired.push((partition, replica));
        }
    }

    fn replicas_of(&self, partition: PartitionId) -> Option<&[ReplicaInfo]> {
        match partition {
            METADATA_PARTITION => Some(&self.map.root),
            _ => self.map.partition(partition).map(|info| &info.replicas[..]),
        }
    }

    fn moves_to(&self, node: NodeId) -> Vec<MoveInfo> {
        self.moves.iter().filter(|moved| moved.to.node == node).copied().collect()
    }

    fn placement_response(&self, moves: Vec<MoveInfo>, changed: bool) -> Vec<u8> {
        let version = MapVersion(self.map.version.0 + u64::from(changed));
        PlacementAnswer { version, moves }.to_bytes()
    }

    /// Asserts the invariants of moves.
    pub(crate) fn check_moves(&self) {
        let mut moving = BTreeSet::new();
        for moved in &self.moves {
            let MoveInfo { partition, from, to, .. } = moved;
            assert!(moving.insert(*partition), "one move of partition {partition} at a time");
            let replicas = self.replicas_of(*partition).expect("moves are of partitions that exist");
            assert!(replicas.contains(from), "what goes is in the map: {moved:?}");
            assert!(replicas.iter().all(|replica| replica.id != to.id), "what comes is not: {moved:?}");
            let zone = |node| self.map.node(node).map(|node| &node.zone);
            assert!(zone(to.node).is_some() && zone(from.node) == zone(to.node), "in one zone: {moved:?}");
            let in_place = from.node == to.node && *partition != METADATA_PARTITION;
            assert!(!in_place || self.is_retired(*partition, from.id), "two replicas on one node: {moved:?}");
        }
        for (at, (partition, replica)) in self.retired.iter().enumerate() {
            assert!(!self.retired[..at].contains(&(*partition, *replica)), "retired twice");
            let placed = self.replicas_of(*partition).is_some_and(|all| all.iter().any(|r| r.id == *replica));
            let incoming = self.move_of(*partition).is_some_and(|moved| moved.to.id == *replica);
            assert!(placed || incoming, "replica {replica} of partition {partition} is nowhere");
            assert!(moving.contains(partition), "replica {replica} of partition {partition} is lost for good");
        }
    }
}

#[cfg(test)]
mod tests;
