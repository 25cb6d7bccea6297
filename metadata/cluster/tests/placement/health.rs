use stoa_protocol::NodeId;
use stoa_protocol::health::{Cause, Fault};
use stoa_protocol::message::MoveStep;
use stoa_protocol::placement::LifecycleRequest::Drain;

use crate::model::Model;

fn can_stop(model: &Model) -> Vec<u64> {
    model.health().nodes.iter().filter(|node| node.stop_blockers.is_empty()).map(|node| node.info.id.0).collect()
}

#[test]
fn a_full_disk_blocks_only_the_nodes_that_depend_on_it() {
    let mut model = Model::new(6, 6);
    assert!(model.health().is_healthy());
    model.node(3).faults.push(Fault::new(Cause::DiskFull, "the disk is full"));
    assert!(!model.health().is_healthy());
    assert_eq!(can_stop(&model), [3, 4, 5, 6]);
    let why = "3 partitions and the metadata group would have no quorum because of node 3 (the disk is full)";
    assert_eq!(model.health().nodes[0].stop_blockers, [why]);
}

#[test]
fn a_broken_link_blocks_the_third_node_and_a_dead_peer_is_not_a_network_fault() {
    let mut model = Model::new(3, 1);
    model.node(2).unreachable.push(NodeId(3));
    assert_eq!((can_stop(&model), model.health().nodes[1].faults[0].cause), (vec![2, 3], Cause::Network));
    model.down.insert(3);
    assert_eq!((can_stop(&model), model.health().nodes[1].faults.len()), (vec![3], 0));
}

#[test]
fn an_incoming_replica_counts_once_the_voters_change() {
    let mut model = Model::new(3, 1);
    model.add([4]);
    model.request(Drain, 1).unwrap();
    model.plan();
    assert!(model.health().is_healthy());
    model.advance(&[MoveStep::CaughtUp]);
    model.down.insert(4);
    assert_eq!(can_stop(&model), [1, 4]);
}
