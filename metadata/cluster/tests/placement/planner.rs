use stoa_cluster::MetadataCommand;
use stoa_cluster::health::Survey;
use stoa_cluster::lifecycle::Action;
use stoa_cluster::planner::{History, check_drain};
use stoa_cluster::repartitions::Repartitioning;
use stoa_protocol::NodeId;
use stoa_protocol::health::{Cause, Fault};
use stoa_protocol::message::{MoveStep, ReplaceNode};
use stoa_protocol::placement::LifecycleRequest::{Drain, Pause, Resume, Undrain};
use stoa_protocol::placement::{MoveReason, NodeState};
use stoa_protocol::repartition::RepartitionRequest;

use crate::model::{MIB, Model, STEP, info, join};

/// A reproducible number in `range`.
fn draw(seed: u64, of: u64, range: std::ops::Range<u64>) -> u64 {
    range.start + xxhash_rust::xxh3::xxh3_64_with_seed(&of.to_le_bytes(), seed) % (range.end - range.start)
}

#[test]
fn three_hundred_nodes_converge_to_within_ten_percent_and_stay_there() {
    let mut model = Model::new(150, 4_096);
    model.policy.lost_after = STEP;
    for (partition, size) in &mut model.sizes {
        let hot = if draw(3, partition.0, 0..50) == 0 { 5 } else { 1 };
        *size = (draw(1, partition.0, 128..512) * MIB, draw(2, partition.0, 5_000..20_000) * hot);
    }
    let converge = |model: &mut Model, what: &str, necessary: usize| {
        let (moves, deviation) = (model.settle(), model.deviation());
        println!("{what}: {moves} moves ({necessary} by count); deviation of bytes and load: {deviation:.3?}");
        assert!(deviation.iter().all(|deviation| *deviation <= 0.1), "{what}");
        assert!(moves <= necessary * 3 / 2, "{what}");
    };
    model.add(151..=300);
    converge(&mut model, "150 to 300 nodes", 4_096 * 3 / 2);

    // Every sample of every partition's load is off by up to 30%.
    let steady = model.sizes.clone();
    let noisy = (10..20).map(|seed| {
        model.sizes.iter_mut().for_each(|(id, size)| size.1 = steady[id].1 * draw(seed, id.0, 70..131) / 100);
        model.plan().actions.len()
    });
    let moves: usize = noisy.sum();
    println!("noise: {moves} moves");
    assert!(moves <= 12, "more than one replica in a thousand moved");
    model.sizes = steady;

    model.down.extend([1, 40, 199]);
    (271..=300).for_each(|node| model.request(Drain, node).unwrap());
    let leaving = || [1, 40, 199].into_iter().chain(271..=300);
    let necessary = leaving().map(|node| model.count(node)).sum();
    converge(&mut model, "3 lost and 30 drained", necessary);
    assert!(leaving().all(|node| model.count(node) == 0));
}

#[test]
fn an_odd_replica_does_not_move_back_and_forth() {
    let mut model = Model::new(3, 5);
    model.add(4..=6);
    assert_eq!(model.settle(), 6);
    for seed in 0..50 {
        model.sizes.iter_mut().for_each(|(id, size)| size.0 = draw(seed, id.0, 93..108) * MIB);
        assert_eq!(model.settle(), 0);
    }
}

#[test]
fn a_lost_node_is_repaired_in_its_zone_after_the_delay_and_may_return() {
    let mut model = Model::new(6, 6);
    model.down.insert(1);
    assert_eq!(model.plan().status.waiting, ["node 1 is down and will be declared lost in 600 s"]);
    (1..60).for_each(|_| assert_eq!(model.plan().actions, []));
    model.policy.moves_per_node = 1;
    assert_eq!(model.plan().actions[0], Action::Lost(NodeId(1)));
    assert!(!model.health().is_healthy());

    // A new metadata leader continues the repair without waiting again.
    model.history = History::default();
    assert_eq!((model.settle(), model.count(1), model.count(4)), (3, 0, 7));
    assert!(model.health().is_healthy());
    assert_eq!(model.health().nodes[0].state, NodeState::Lost);

    model.down.clear();
    model.settle();
    assert_eq!((model.health().nodes[0].state, model.count(1)), (NodeState::Active, 3));
}

#[test]
fn repair_comes_before_drain_and_drain_before_balance() {
    let mut model = Model::new(9, 18);
    (model.policy.lost_after, model.policy.settle) = Default::default();
    model.add([12]);
    model.down.insert(5);
    model.request(Drain, 1).unwrap();
    let reason = |action| if let Action::Move((_, reason)) = action { Some(reason) } else { None };
    let mut reasons: Vec<_> = model.plan().actions.into_iter().filter_map(reason).collect();
    reasons.dedup();
    assert_eq!(reasons, [MoveReason::Repair, MoveReason::Drain, MoveReason::Balance]);
    for moved in model.health().moves {
        assert_eq!(moved.reason == MoveReason::Balance, moved.info.to.node == NodeId(12), "{moved:?}");
    }
}

#[test]
fn nothing_moves_while_a_zone_is_down() {
    let mut model = Model::new(6, 6);
    model.policy.lost_after = STEP;
    model.request(Drain, 1).unwrap();
    model.down.extend([3, 6]);
    assert_eq!(model.settle(), 0);
    let waiting = model.plan().status.waiting.join("\n");
    assert!(
        waiting.contains("cannot leave node 1 until node 3 is healthy") && waiting.contains("in zone c"),
        "{waiting}"
    );
}

#[test]
fn a_drain_is_reported_while_no_replica_leaves() {
    let mut model = Model::new(6, 6);
    (model.policy.moves_per_node, model.policy.transfer_bytes_per_s) = (1, MIB);
    model.request(Drain, 1).unwrap();
    // The metadata replica moves first. The next one has 100 MiB, and gets another 200 s.
    for (steps, minutes) in [(30, 5), (50, 8)] {
        (0..steps).for_each(|_| assert_eq!(model.plan().status.stalled_drains().count(), 0));
        assert_eq!(
            model.plan().status.waiting[0],
            format!("the drain of node 1 has made no progress for {minutes} min")
        );
        model.advance(&[MoveStep::CaughtUp, MoveStep::Switched]);
    }
    model.settle();
    (0..40).for_each(|_| assert_eq!(model.plan().status.stalled_drains().count(), 0));
}

#[test]
fn a_pause_stops_moves_and_keeps_the_estimate() {
    let mut model = Model::new(3, 8);
    model.policy.transfer_bytes_per_s = 10 * MIB;
    model.add([4]);
    model.apply(MetadataCommand::Lifecycle(Pause)).unwrap();
    assert_eq!(model.settle(), 0);
    let status = model.plan().status;
    assert_eq!((status.moves_left, status.bytes_left, status.seconds_left), (4, 400 * MIB, 41));
    model.apply(MetadataCommand::Lifecycle(Resume)).unwrap();
    assert_eq!((model.settle(), model.plan().status.moves_left), (4, 0));
}

#[test]
fn moves_to_a_node_that_dies_go_elsewhere() {
    let mut model = Model::new(3, 3);
    model.add([4]);
    model.request(Drain, 1).unwrap();
    model.plan();
    model.down.insert(4);
    model.add([7]);
    (0..4).for_each(|_| drop(model.plan()));
    model.settle();
    assert_eq!([1, 4, 7].map(|node| model.count(node)), [0, 0, 4]);
}

#[test]
fn a_rebuild_in_place_is_redirected_when_its_node_is_lost() {
    let mut model = Model::new(3, 3);
    model.policy.lost_after = STEP;
    model
        .apply(MetadataCommand::ReplaceNode(ReplaceNode { node: NodeId(1), incarnation: info(1, 0).incarnation }))
        .unwrap();
    model.apply(join(1, 1)).unwrap();
    model.down.insert(1);
    model.add([4]);
    model.settle();
    assert_eq!([1, 4].map(|node| model.count(node)), [0, 4]);
}

#[test]
fn moves_respect_memory_and_disk_and_relieve_a_full_node() {
    let mut model = Model::new(3, 8);
    model.add([4]);
    model.node(1).faults.push(Fault::new(Cause::MemoryFull, ""));
    model.node(4).load.memory_limit_bytes = 300 * MIB;
    let refusal = check_drain(&Survey::new(&model.state, &model.reports()), NodeId(1)).unwrap_err();
    assert!(refusal.message.contains("800 MiB must move") && refusal.message.contains("270 MiB"), "{refusal}");
    model.node(4).load.disk_free_bytes = Some(199 * MIB);
    assert_eq!(model.settle(), 0);
    model.node(4).load.disk_free_bytes = None;
    assert_eq!(model.settle(), 2);
}

#[test]
fn a_split_starts_during_other_moves_and_is_left_alone() {
    let mut model = Model::new(3, 8);
    model.add([4]);
    model.request(Drain, 1).unwrap();
    model.plan();
    let idle = *model.sizes.keys().find(|id| model.state.move_of(**id).is_none()).unwrap();
    let split = Repartitioning { asked: RepartitionRequest::Split(idle), answering: vec![NodeId(4)] };
    model.apply(MetadataCommand::Repartition(split)).unwrap();
    model.settle();
    assert_eq!(model.count(1), 2, "the source and its first target");
}

#[test]
fn a_target_that_keeps_failing_is_tried_less_and_less_often() {
    let mut model = Model::new(3, 2);
    model.add([4]);
    model.node(4).unreachable.push(NodeId(2));
    let starts: Vec<_> = (0..40).filter(|_| matches!(model.plan().actions[..], [Action::Move(_)])).collect();
    assert_eq!(starts, [1, 8, 18, 34]);
}

#[test]
fn a_metadata_move_returns_to_its_emptied_source_when_the_target_is_lost() {
    let mut model = Model::new(4, 1);
    model.policy.lost_after = STEP;
    model.request(Drain, 1).unwrap();
    model.plan();
    model.request(Undrain, 1).unwrap();
    model
        .apply(MetadataCommand::ReplaceNode(ReplaceNode { node: NodeId(1), incarnation: info(1, 0).incarnation }))
        .unwrap();
    model.apply(join(1, 1)).unwrap();
    model.down.insert(4);
    model.settle();
    assert!(model.count(4) == 0 && model.health().is_healthy());
}
