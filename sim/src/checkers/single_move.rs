//! A partition has at most one move at a time, from one of its replicas to a new replica. The check reads a node's
//! cluster metadata without using the metadata's own validation.

use stoa_protocol::METADATA_PARTITION;
use stoa_raft::metadata::ClusterMetadata;

/// Checks the moves in the metadata of `node`.
pub fn check(node: u64, state: &ClusterMetadata) -> Option<String> {
    let moves = &state.moves;
    let duplicate =
        moves.iter().enumerate().find(|(at, one)| moves[..*at].iter().any(|m| m.partition == one.partition));
    if let Some((_, one)) = duplicate {
        return Some(format!("node {node} knows of two moves of partition {}: {moves:?}", one.partition));
    }
    let invalid = moves.iter().find(|one| {
        let replicas = match one.partition {
            METADATA_PARTITION => Some(&state.map.root),
            partition => state.map.partition(partition).map(|info| &info.replicas),
        };
        !replicas.is_some_and(|all| all.contains(&one.from) && all.iter().all(|replica| replica.id != one.to.id))
    });
    invalid.map(|one| format!("node {node} knows of a move that does not fit its map: {one:?}"))
}

#[cfg(test)]
mod tests {
    use stoa_protocol::map::ReplicaInfo;
    use stoa_protocol::message::{MoveInfo, MoveStage};
    use stoa_protocol::{ClusterId, NodeId, ReplicaId};

    use super::*;

    #[test]
    fn concurrent_moves_and_moves_that_contradict_the_map_are_reported() {
        let replica = |id, node| ReplicaInfo { id: ReplicaId(id), node: NodeId(node) };
        let of = |from, to| MoveInfo { partition: METADATA_PARTITION, from, to, stage: MoveStage::Adding };
        let mut state = ClusterMetadata::new(ClusterId(1));
        state.map.root = vec![replica(1, 1), replica(2, 2), replica(3, 3)];
        state.moves.push(of(replica(1, 1), replica(4, 1)));
        assert_eq!(check(1, &state), None);
        state.moves.push(of(replica(2, 2), replica(5, 2)));
        assert!(check(1, &state).is_some_and(|message| message.contains("two moves")));
        state.moves = vec![of(replica(9, 1), replica(4, 1))];
        assert!(check(1, &state).is_some_and(|message| message.contains("does not fit")));
        state.moves = vec![of(replica(1, 1), replica(3, 1))];
        assert!(check(1, &state).is_some_and(|message| message.contains("does not fit")));
    }
}
