use std::collections::BTreeSet;

use proptest::prelude::*;
use stoa_cluster::outcomes::Once;
use stoa_cluster::{ClusterMetadata, MetadataCommand};
use stoa_protocol::message::{MoveStep, ReplaceNode};
use stoa_protocol::placement::LifecycleRequest::{self, Drain, Remove, Undrain};
use stoa_protocol::{ClusterId, ErrorCode, NodeId, Wire};

use crate::model::{Model, STEP, info, join};

#[test]
fn unsafe_requests_are_refused() {
    let mut model = Model::new(3, 2);
    assert!(model.request(Drain, 1).unwrap_err().message.contains("add a node there first"));
    assert_eq!(model.request(Remove, 9).unwrap_err().code, ErrorCode::NotFound);
    model.add([4]);
    assert!(model.request(Remove, 1).unwrap_err().message.contains("stoa node drain 1"));
    model.request(Drain, 1).unwrap();
    assert_eq!(model.request(Remove, 1).unwrap_err().code, ErrorCode::MoveUnderWay);
    for request in [Drain, Remove] {
        assert_eq!(model.request(request, 4).unwrap_err().code, ErrorCode::Conflict, "node 1 needs it");
    }
}

#[test]
fn a_removed_node_rejoins_only_with_a_new_data_directory() {
    let mut model = Model::new(6, 6);
    model.request(Drain, 1).unwrap();
    model.settle();
    (0..2).for_each(|_| model.request(Remove, 1).unwrap());
    assert_eq!(model.apply(join(1, 0)).unwrap_err().code, ErrorCode::WrongIdentity);
    model.apply(join(1, 1)).unwrap();
    assert_eq!(model.settle(), 3);
}

#[test]
fn a_metadata_replica_that_returns_to_a_node_has_a_new_id() {
    let mut model = Model::new(4, 1);
    let (initial, mut ids) = (model.state.clone(), vec![model.state.map.root[0].id]);
    for node in [1, 4] {
        model.request(Drain, node).unwrap();
        model.settle();
        model.request(Undrain, node).unwrap();
        ids.push(model.state.map.root[0].id);
    }
    assert_eq!(BTreeSet::from_iter(&ids).len(), 3);
    assert_eq!(model.state.metadata_replica_on(&info(1, 0)), Some(ids[2]));
    assert_eq!(model.state.metadata_replica_on(&info(1, 1)), None, "another disk must not vote with this ID");
    assert!(model.state.is_obsolete_metadata_replica(&info(1, 0), ids[0]));
    assert!(!initial.is_obsolete_metadata_replica(&info(1, 0), ids[2]), "outdated metadata must not erase it");
    model.apply(join(1, 0)).unwrap();
}

#[test]
fn a_retry_is_not_applied_again() {
    let once = |id, command| MetadataCommand::Once(Once { id, command: Box::new(command) });
    let drain = |id| once(id, MetadataCommand::Lifecycle(Drain(NodeId(1))));
    let mut model = Model::new(4, 1);
    let first = model.apply(drain(7)).unwrap();
    model.request(Undrain, 1).unwrap();
    assert_eq!(model.apply(drain(7)).unwrap(), first);
    assert!(model.state.placement().draining.is_empty());

    for id in 100..228 {
        model.apply(drain(id)).unwrap();
        model.request(Undrain, 1).unwrap();
    }
    assert_eq!([7, 100].map(|id| model.state.outcome(id).is_some()), [false, true]);
    assert!(MetadataCommand::from_bytes(&once(1, drain(2)).to_bytes()).is_err());
}

#[test]
fn only_new_clusters_split_by_default() {
    assert!(Model::new(3, 1).state.placement().splits_by_default);
    let mut upgraded = ClusterMetadata::new(ClusterId(1));
    for command in [join(1, 0), MetadataCommand::RaiseVersion(8), MetadataCommand::RaiseVersion(9)] {
        upgraded.apply(&command).unwrap();
    }
    assert!(!upgraded.placement().splits_by_default);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, rng_seed: proptest::test_runner::RngSeed::Fixed(9), ..ProptestConfig::default() })]

    #[test]
    fn any_history_ends_healthy_once_nodes_are_back(steps in prop::collection::vec((0..10_usize, 1..=9_u64), 0..80)) {
        let mut model = Model::new(6, 6);
        model.policy.lost_after = STEP;
        let requests: [fn(NodeId) -> LifecycleRequest; 3] = [Drain, Undrain, Remove];
        for ((step, node), disk) in steps.into_iter().zip(1..) {
            match step {
                0..3 => drop(model.request(requests[step], node)),
                3 => _ = model.down.remove(&node) || model.down.insert(node),
                4 => {
                    let incarnation = model.state.map.node(NodeId(node)).map_or(0, |known| known.incarnation);
                    drop(model.apply(MetadataCommand::ReplaceNode(ReplaceNode { node: NodeId(node), incarnation })));
                    drop(model.apply(join(node, disk)));
                }
                5 => model.advance(&[MoveStep::CaughtUp]),
                6 => model.advance(&[MoveStep::CaughtUp, MoveStep::Switched]),
                _ => drop(model.plan()),
            }
        }
        model.down.clear();
        model.settle();
        prop_assert!(model.health().is_healthy(), "{:?}", model.health());
        prop_assert!(model.state.placement().draining.iter().all(|node| model.count(node.0) == 0));
    }
}
