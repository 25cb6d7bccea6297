use stoa_cluster::health::{Hydrations, Survey};
use stoa_protocol::health::{Cause, Fault};
use stoa_protocol::hydration::Hydration;
use stoa_protocol::message::MoveStep;
use stoa_protocol::placement::LifecycleRequest::Drain;
use stoa_protocol::{METADATA_PARTITION, NodeId};

use crate::model::Model;

fn can_stop(model: &Model) -> Vec<u64> {
    model.health().nodes.iter().filter(|node| node.stop_blockers.is_empty()).map(|node| node.info.id.0).collect()
}

/// The other nodes report nothing, like those of earlier releases.
fn hydrating(model: &Model, nodes: &[u64]) -> Hydrations {
    let of = |node: NodeId| {
        let mut hydration = Hydration::default();
        let replicas = model.reports()[&node].clone().unwrap().replicas;
        hydration.partitions = replicas.iter().map(|of| of.partition).filter(|id| *id != METADATA_PARTITION).collect();
        (node, hydration)
    };
    nodes.iter().copied().map(NodeId).map(of).collect()
}

fn can_stop_during(model: &Model, hydrations: &Hydrations) -> Vec<u64> {
    let health = Survey::new(&model.state, &model.reports()).assess_with(hydrations);
    health.nodes.iter().filter(|node| node.stop_blockers.is_empty()).map(|node| node.info.id.0).collect()
}

#[test]
fn hydration_blocks_only_the_nodes_that_serve_the_same_partitions() {
    let mut model = Model::new(6, 6);
    assert_eq!(can_stop_during(&model, &hydrating(&model, &[3])), [3, 4, 5, 6]);
    assert_eq!(can_stop_during(&model, &hydrating(&model, &[1, 2, 3])), [4, 5, 6]);
    model.down.insert(1);
    assert_eq!(can_stop_during(&model, &hydrating(&model, &[3])), [1, 4, 5, 6]);
}

#[test]
fn hydration_that_has_stalled_or_filled_the_memory_blocks_no_node() {
    let mut model = Model::new(3, 2);
    let mut stalled = hydrating(&model, &[3]);
    stalled.get_mut(&NodeId(3)).unwrap().stalled = true;
    assert_eq!(can_stop_during(&model, &stalled), [1, 2, 3]);
    model.node(3).faults.push(Fault::new(Cause::MemoryFull, "its memory is full"));
    assert_eq!(can_stop_during(&model, &hydrating(&model, &[3])), [1, 2, 3]);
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
