pub mod model;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use stoa_protocol::NodeId;
use stoa_protocol::health::{Cause, Fault};
use stoa_protocol::placement::NodeState;

use crate::settings::Separation;
use crate::state::State;
use crate::units::{Bytes, GIB};
use model::Model;

const NONE: [&str; 0] = [];

fn expire_machines(model: &mut Model) {
    let pods = model.world.sets.iter_mut().flat_map(|set| &mut set.pods);
    pods.for_each(|pod| pod.must_move = pod.machine.is_some());
}

fn warnings(model: &Model) -> Vec<&'static str> {
    let decisions = super::cluster(&model.world).into_iter();
    decisions.filter(|decision| decision.effect == super::Effect::Warn).map(|decision| decision.reason).collect()
}

#[test]
fn an_upgrade_goes_zone_by_zone_and_is_finalized_later() {
    let mut model = Model::install("v1", 2);
    model.deploy("v2", 12);
    model.run(3_000);
    assert_eq!(model.decided("RestartingPod"), ["a-1", "a-0", "b-1", "b-0", "c-1", "c-0"]);
    assert_eq!(model.version, 11);
    model.run(2_000);
    assert_eq!((model.version, &model.decided("RestartingPod")[6..]), (12, &["a-0"][..]));
    model.assert_settled(2);

    model.deploy("v1", 11);
    model.run(600);
    assert_eq!(model.decided("RestartingPod").len(), 7);
    assert_ne!(model.decided("RollbackRefused"), NONE);
}

#[test]
fn a_rollout_waits_for_hydration_without_a_warning() {
    let mut model = Model::install("v1", 1);
    model.hydrating = Some(NodeId(1));
    model.deploy("v2", 11);
    model.run(200);
    assert_eq!(model.decided("RestartingPod"), ["a-0"]);
    model.log.clear();
    model.run(3_000);
    assert_eq!(model.decided("RestartingPod"), NONE);
    assert_eq!(model.decided("RolloutStalled"), NONE);
    assert_eq!(model.decided("ClusterUnhealthy"), NONE);
    model.hydrating = None;
    model.run(1_000);
    model.assert_settled(1);
}

#[test]
fn hydration_after_a_move_is_no_warning_and_hides_none() {
    let mut model = Model::install("v1", 1);
    model.hydrating = Some(NodeId(1));
    model.run(3_000);
    assert_eq!(model.decided("ClusterUnhealthy"), NONE);
    model.world.cluster.as_mut().unwrap().health.nodes[2].stop_blockers = vec!["no quorum".into()];
    assert_eq!(super::cluster(&model.world), [super::Decision::warn("ClusterUnhealthy", "no quorum")]);
}

#[test]
fn a_rollback_cancels_finalization() {
    let mut model = Model::install("v1", 1);
    model.deploy("v2", 12);
    model.run(3_000);
    model.deploy("v1", 11);
    model.run(5_000);
    model.deploy("v3", 12);
    model.run(3_000);
    assert_eq!(model.version, 11);
}

#[test]
fn a_bad_image_stops_after_one_pod_and_is_rolled_back_or_fixed() {
    for (bad, next) in [("crash", "v1"), ("crash", "v2"), ("unready", "v1"), ("unready", "v2")] {
        let mut model = Model::install("v1", 2);
        model.deploy(bad, 12);
        model.run(100);
        // An old pod that fails meanwhile must keep its working image.
        model.stuck.insert(NodeId(2));
        model.wanted = 3;
        model.run(5_000);
        assert_eq!(model.world.pods().filter(|(_, pod)| pod.revision == bad).count(), 1);
        assert_ne!(model.decided("RolloutStalled"), NONE);
        model.stuck.clear();
        model.deploy(next, 11);
        model.run(1_000);
        model.assert_settled(3);
    }
}

#[test]
fn a_release_that_is_ready_but_unhealthy_stops_after_one_pod_and_is_fixed() {
    for next in ["v1", "v3"] {
        let mut model = Model::install("v1", 2);
        model.deploy("v2", 11);
        model.run(20);
        model.faults.insert(NodeId(4), Cause::Network);
        model.wanted = 3;
        model.run(1_000);
        assert_eq!(model.decided("ScalingOut"), NONE);
        model.wanted = 2;
        assert_eq!(model.decided("RestartingPod"), ["a-1"]);
        model.deploy(next, 11);
        model.run(1_000);
        model.assert_settled(2);
    }
}

#[test]
fn a_bad_pod_is_fixed_while_another_zone_is_down() {
    let mut model = Model::install("v1", 1);
    model.deploy("crash", 11);
    model.world.sets[2].pods.clear();
    model.run(100);
    model.stuck.insert(NodeId(1));
    model.deploy("v2", 11);
    model.run(600);
    assert!(model.world.sets[2].pods[0].ready);
}

#[test]
fn a_failed_installation_is_fixed_by_an_upgrade() {
    for bad in ["crash", "unready"] {
        let mut model = Model::install(bad, 1);
        model.deploy("v1", 11);
        model.run(600);
        model.assert_settled(1);
    }
}

#[test]
fn a_faulty_node_restarts_first_and_full_memory_blocks_nothing() {
    let mut model = Model::install("v1", 1);
    model.faults.extend([(NodeId(1), Cause::MemoryFull), (NodeId(2), Cause::MemoryFull), (NodeId(3), Cause::Lagging)]);
    model.deploy("v2", 11);
    model.run(600);
    assert_eq!(model.decided("RestartingPod"), ["c-0", "a-0", "b-0"]);
}

#[test]
fn scaling_stays_within_bounds_and_reuses_retained_volumes() {
    let mut model = Model::install("v1", 9);
    model.run(5);
    assert_eq!((model.members.len(), model.decided("ScaleLimitReached").len()), (12, 3));
    model.world.sets.iter_mut().for_each(|set| set.limits.min_nodes = 2);
    for (wanted, size) in [(1, 2), (3, 3)] {
        model.wanted = wanted;
        model.run(1_000);
        model.assert_settled(size);
    }
    assert_eq!(model.decided("ClusterUnhealthy"), NONE);
}

#[test]
fn a_short_spike_adds_no_node_but_delays_scale_in() {
    let mut model = Model::install("v1", 2);
    (model.wanted, model.peak) = (4, 4);
    model.run(20);
    model.wanted = 1;
    model.run(600);
    assert_eq!(model.decided("ScalingOut"), NONE);
    model.assert_settled(2);
}

#[test]
fn a_new_pod_without_a_machine_does_not_block_a_rollout() {
    let mut model = Model::install("v1", 1);
    (model.wanted, model.stuck) = (2, [NodeId(5)].into());
    model.run(200);
    model.deploy("v2", 11);
    model.run(1_000);
    assert!(model.world.pods().all(|(_, pod)| pod.revision == "v2"));
}

#[test]
fn a_bad_image_does_not_spread_once_its_node_is_rebuilt_elsewhere() {
    let mut model = Model::install("v1", 2);
    model.deploy("crash", 11);
    model.run(600);
    let node = model.members.get_mut(&NodeId(4)).unwrap();
    (node.state, node.replicas) = (NodeState::Lost, 0);
    model.run(600);
    assert_eq!(model.world.pods().filter(|(_, pod)| pod.revision == "crash").count(), 1);
}

#[test]
fn a_failed_pod_is_not_a_drained_one() {
    let mut model = Model::install("v1", 2);
    model.stuck.insert(NodeId(4));
    model.wanted = 1;
    model.run(1_000);
    assert_eq!((model.members.len(), model.world.pods().count()), (6, 6));
}

#[test]
fn rising_load_cancels_a_drain() {
    let mut model = Model::install("v1", 2);
    model.wanted = 1;
    model.run(15);
    assert_ne!(model.decided("DrainingNode"), NONE);
    model.wanted = 2;
    model.run(100);
    assert_eq!(model.decided("RemovingNode"), NONE);
    model.assert_settled(2);
}

#[test]
fn a_lost_node_gets_a_substitute() {
    let mut model = Model::install("v1", 1);
    model.stuck.insert(NodeId(2));
    model.members.get_mut(&NodeId(2)).unwrap().state = NodeState::Lost;
    model.run(600);
    assert_eq!(model.decided("ScalingOut"), ["b"]);
}

#[test]
fn lost_state_and_reset_replica_counts_are_restored() {
    let mut model = Model::install("v1", 3);
    let before = std::mem::take(&mut model.world.state);
    model.run(100);
    assert_eq!(model.world.state, before);
    assert_ne!(before, State::default());
    model.world.sets.iter_mut().for_each(|set| (set.replicas, set.pods) = (0, Vec::new()));
    model.run(200);
    model.assert_settled(3);
}

#[test]
fn a_stopped_cluster_that_has_lost_its_state_starts_all_its_members() {
    let mut model = Model::install("v1", 3);
    // This leaves the volumes of removed nodes.
    model.wanted = 2;
    model.run(2_000);
    model.assert_settled(2);
    model.world.sets.iter_mut().for_each(|set| (set.replicas, set.pods) = (0, Vec::new()));
    model.world.state = State::default();
    model.run(5_000);
    model.assert_settled(2);
}

#[test]
fn nothing_changes_while_paused() {
    let mut model = Model::install("v1", 1);
    (model.world.settings.paused, model.wanted) = (true, 2);
    model.deploy("v2", 12);
    model.run(600);
    assert_eq!(model.log, []);
}

#[test]
fn a_lost_volume_is_replaced_after_a_delay_and_only_while_both_other_zones_are_up() {
    let mut model = Model::install("v1", 1);
    model.world.sets[0].claims[0].lost = Some("gone".into());
    model.run(250);
    model.stuck.insert(NodeId(2));
    model.run(1_000);
    assert_eq!(model.decided("ReplacingVolume"), NONE);
    model.stuck.clear();
    model.run(200);
    assert_eq!(model.decided("ReplacingVolume"), ["a-0"]);
    model.assert_settled(1);
}

#[test]
fn a_volume_grows_once_per_measurement_and_up_to_its_limit() {
    let mut model = Model::install("v1", 1);
    let mut request = |capacity: u64, free: u64, seconds| {
        let claim = &mut model.world.sets[0].claims[0];
        (claim.capacity, claim.changed_at) = (Some(Bytes(capacity * GIB)), model.world.now);
        model.members.get_mut(&NodeId(1)).unwrap().load.disk_free_bytes = Some(free * GIB);
        model.run(seconds);
        model.world.sets[0].claims[0].requested.0 / GIB
    };
    assert_eq!(request(10, 900, 100), 0, "the machine's own disk");
    assert_eq!(request(10, 9, 100), 20, "minSize");
    assert_eq!(request(20, 7, 100), 20);
    assert_eq!(request(20, 5, 100), 30);
    assert_eq!(request(30, 5, 10), 30, "the measurement is from before the resize");
    assert_eq!(request(30, 5, 100), 40);
    assert_eq!(request(40, 5, 100), 40);
    assert_eq!(model.decided("GrowingVolume").len(), 3);
    assert_ne!(model.decided("VolumeLimitReached"), NONE);
}

#[test]
fn a_new_volume_grows_to_fit_its_share_of_the_rows() {
    let mut model = Model::install("v1", 2);
    model.members.get_mut(&NodeId(1)).unwrap().bytes = 24 * GIB;
    model.run(100);
    assert_eq!(model.world.sets[0].claims[1].requested, Bytes(36 * GIB));
}

#[test]
fn pods_leave_expired_machines_zone_by_zone_and_wait_for_hydration() {
    let mut model = Model::install("v1", 2);
    model.hydrating = Some(NodeId(1));
    expire_machines(&mut model);
    model.run(1_000);
    assert_eq!(model.decided("MovingPod"), ["a-1", "a-0"]);
    model.hydrating = None;
    model.run(1_000);
    assert_eq!(model.decided("MovingPod"), ["a-1", "a-0", "b-1", "b-0", "c-1", "c-0"]);
    assert_eq!(model.decided("MachineDrainStalled"), NONE);
    model.assert_settled(2);
}

#[test]
fn a_pod_that_cannot_leave_an_expired_machine_is_reported() {
    let obstacles: [fn(&mut Model); 3] = [
        |model| model.stuck = [NodeId(2)].into(),
        |model| model.world.settings.paused = true,
        |model| model.world.sets[0].pods[0].tolerates_removal = true,
    ];
    for obstacle in obstacles {
        let mut model = Model::install("v1", 1);
        obstacle(&mut model);
        model.world.sets[0].pods[0].must_move = true;
        model.run(600);
        assert_eq!(model.decided("MovingPod"), NONE);
        assert!(warnings(&model).contains(&"MachineDrainStalled"));
    }
}

#[test]
fn zones_that_share_a_failure_domain_are_reported_at_the_chosen_level() {
    let mut model = Model::install("v1", 2);
    let mut place = |set: usize, ordinal: usize, machine: &str| {
        let pod = &mut model.world.sets[set].pods[ordinal];
        (pod.machine, pod.availability_zone) = (Some(machine.into()), Some("eu-north-1a".into()));
        [Separation::None, Separation::Machine, Separation::AvailabilityZone].map(|level| {
            model.world.settings.zone_separation = level;
            warnings(&model) == ["ZonesNotSeparated"]
        })
    };
    assert_eq!([place(0, 0, "x"), place(0, 1, "x")], [[false; 3]; 2]);
    assert_eq!(place(2, 1, "y"), [false, false, true]);
    assert_eq!(place(2, 1, "x"), [false, true, true]);
}

#[test]
fn a_configured_id_applies_only_to_a_new_cluster() {
    let mut model = Model::install("v1", 1);
    model.world.settings.cluster_id = Some(model.world.state.cluster_id.clone());
    assert_eq!(warnings(&model), NONE);
    model.world.settings.cluster_id = Some("18".into());
    assert_eq!(warnings(&model), ["ClusterIdMismatch"]);

    model.world.state = State::default();
    model.world.cluster = Err("down".into());
    model.world.sets.iter_mut().for_each(|set| set.pods.clear());
    let state = State { cluster_id: "18".into(), version_pin: 11, ..State::default() };
    assert_eq!(super::cluster(&model.world)[0].effect, super::Effect::Act(super::Action::Save(state)));
}

#[test]
fn blocked_udp_is_reported_before_its_symptoms() {
    let mut model = Model::install("v1", 1);
    let text = "node 2 (10.0.0.2:7001) answers on TCP but not on UDP";
    model.world.cluster.as_mut().unwrap().health.nodes[2].faults.push(Fault::new(Cause::Network, text));
    assert_eq!(warnings(&model), ["UdpBlocked", "ClusterUnhealthy"]);
    model.world.cluster = Err(format!("the cluster has not been formed yet; {text}"));
    assert_eq!(warnings(&model), ["UdpBlocked", "ClusterUnreachable"]);
}

#[test]
fn a_waiting_drain_is_a_warning_once_it_has_stalled() {
    let mut model = Model::install("v1", 2);
    let mut wait_for = |why: &str| {
        model.world.cluster.as_mut().unwrap().health.planner.as_mut().unwrap().waiting.push(why.into());
        warnings(&model)
    };
    assert_eq!(wait_for("placement is paused"), NONE);
    assert_eq!(wait_for("the drain of node 4 has made no progress for 5 min"), ["DrainStalled"]);
}

#[test]
fn the_removal_of_a_drained_node_waits_a_while_for_its_pod() {
    let mut model = Model::install("v1", 2);
    model.wanted = 1;
    model.run(15);
    model.stuck.extend(model.world.state.draining.keys().copied().map(NodeId));
    model.run(250);
    assert_eq!(model.decided("RemovingNode"), NONE);
    model.run(1_000);
    model.assert_settled(1);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn any_sequence_of_changes_and_faults_is_safe_and_converges(
        steps in prop::collection::vec((0..10_u8, 0..12_usize, prop_oneof![5..30_i64, 5..400_i64]), 1..25),
    ) {
        let mut model = Model::install("v0", 2);
        for (kind, choice, seconds) in steps {
            let set = &mut model.world.sets[choice % 3];
            match kind {
                0 => model.deploy(["v0", "v1", "v2", "crash1", "crash2", "unready"][choice % 6], 11),
                1 | 2 => model.wanted = 1 + choice as u32 % 4,
                3 => set.pods.retain(|pod| pod.ordinal as usize != choice / 3),
                4 => model.stuck = [NodeId(1 + choice as u64)].into(),
                5 => model.stuck.clear(),
                6 => model.crashes ^= true,
                7 => set.replicas = 1 + choice as u32 / 3,
                8 => expire_machines(&mut model),
                _ => model.world.sets[1].claims.iter_mut().take(choice % 3).for_each(|of| of.lost = Some("gone".into())),
            }
            model.run(seconds);
        }
        model.stuck.clear();
        model.crashes = false;
        model.deploy("v1", 11);
        model.run(2_500);
        model.assert_settled(model.wanted as usize);
    }
}
