//! Scripted replica moves, for situations that random runs rarely reach.

use std::time::Duration;

use stoa_protocol::message::{AbortMove, ReplaceReplica};
use stoa_protocol::{ErrorCode, NodeId, PartitionId, ReplicaId};
use stoa_sim::cluster::machine::Crash;
use stoa_sim::cluster::world::{SimClient, World};
use stoa_sim::environment::clock::now;
use stoa_sim::environment::links::{Effect, Rule, Selector};
use stoa_sim::environment::trace::Trace;
use stoa_sim::plan::{FaultKind, Moves, Plan};
use stoa_sim::run::liveness::LIVENESS_LIMIT;
use stoa_sim::run::{Outcome, RunHooks, run};
use tokio::runtime::{Builder, RngSeed};

const SHORT: Duration = Duration::from_secs(10);
const CALL: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(1);

fn run_plan(plan: Plan) -> Outcome {
    run(plan, None, &RunHooks::default()).expect("a run without a trace file needs nothing")
}

#[test]
fn replicas_move_in_a_fault_free_run_without_violations() {
    let outcome = run_plan(Plan { nodes: 6, moves: Moves::InPlaceToo, ..Plan::fault_free(11, 3, SHORT) });
    assert_eq!(outcome.violations, []);
    assert!(outcome.moves.begun >= 3, "{:?}", outcome.moves);
}

/// A formed cluster of six nodes and one partition, without faults, and an administrator's client.
struct TestCluster {
    world: World,
    client: SimClient,
    partition: PartitionId,
}

/// Runs a script on a new cluster.
fn run_script<F: Future<Output = ()>>(seed: u64, script: impl FnOnce(TestCluster) -> F) {
    let runtime = Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .rng_seed(RngSeed::from_bytes(&seed.to_le_bytes()))
        .build()
        .expect("a runtime without I/O needs nothing");
    runtime.block_on(async {
        let plan = Plan { nodes: 6, ..Plan::fault_free(seed, 1, SHORT) };
        let trace = Trace::new(now(), None).expect("a trace without a file needs nothing");
        let mut world = World::new(plan, trace, now());
        world.machines.iter_mut().for_each(|machine| machine.start());
        let client = loop {
            match world.client(0).await {
                Ok(client) => break client,
                Err(_) => world.pass(Duration::from_millis(50)).await,
            }
        };
        let partition = client.map().sets[0].partitions[0].id;
        let mut cluster = TestCluster { world, client, partition };
        cluster.until("the partition is whole", TestCluster::is_converged).await;
        script(cluster).await;
    });
}

impl TestCluster {
    fn is_converged(&self) -> bool {
        self.world.unfinished_move().is_none() && self.world.unconverged_replica().is_none()
    }

    /// Waits up to the liveness limit for a condition, and then asserts that no checker has failed.
    async fn until(&mut self, description: &str, mut condition: impl FnMut(&TestCluster) -> bool) {
        let end = now() + LIVENESS_LIMIT;
        while !condition(self) {
            let reason = (self.world.unfinished_move(), self.world.unconverged_replica());
            assert!(now() < end, "{description}: not within {LIVENESS_LIMIT:?}: {reason:?}");
            tokio::time::sleep(POLL).await;
        }
        self.world.compare();
        self.world.check_exits();
        assert_eq!(self.world.violations, []);
        assert_eq!(self.world.observer.take_violations(), []);
    }

    /// The machine index and ID of each replica of the partition.
    fn hosts(&self) -> Vec<(usize, ReplicaId)> {
        let replica_on = |index: usize| {
            let hosted = self.world.machines[index].node()?.hosted(self.partition)?;
            Some((index, hosted.replica.id()))
        };
        (0..self.world.machines.len()).filter_map(replica_on).collect()
    }

    fn leader(&self) -> Option<(usize, ReplicaId)> {
        let leads = |index: usize| {
            self.world.machines[index]
                .node()
                .and_then(|n| n.hosted(self.partition))
                .is_some_and(|h| h.replica.is_leader())
        };
        self.hosts().into_iter().find(|(index, _)| leads(*index))
    }

    /// The other machine in the same zone.
    fn partner(&self, index: usize) -> usize {
        (index + 3) % 6
    }

    fn node(&self, index: usize) -> NodeId {
        NodeId(self.world.machines[index].id())
    }

    fn replacement(&self, (_, replica): (usize, ReplicaId), to: usize) -> ReplaceReplica {
        ReplaceReplica { partition: self.partition, replica, to: self.node(to) }
    }

    /// Whether the machine's replica has a joint configuration.
    fn is_joint(&self, index: usize) -> bool {
        let hosted = self.world.machines[index].node().and_then(|node| node.hosted(self.partition));
        hosted.is_some_and(|hosted| hosted.replica.members().voters.len() > 1)
    }

    fn follower(&self) -> (usize, ReplicaId) {
        let leader = self.leader().expect("the partition is whole");
        self.hosts().into_iter().find(|host| *host != leader).expect("the partition is whole")
    }
}

#[test]
fn a_leader_that_dies_between_joint_and_final_leaves_no_joint_configuration() {
    for (seed, crash_kind) in [(1, Crash::Process), (2, Crash::Power), (3, Crash::Process), (4, Crash::Power)] {
        run_script(seed, async |mut cluster| {
            let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
            let to = cluster.partner(follower.0);
            cluster.client.replace_replica(cluster.replacement(follower, to), CALL).await.unwrap();
            cluster.until("the leader's configuration is joint", |cluster| cluster.is_joint(leader.0)).await;
            cluster.world.machines[leader.0].crash(crash_kind);
            cluster
                .until("another leader has done the rest", |cluster| {
                    let joint = (0..6).any(|index| cluster.is_joint(index));
                    let placed = cluster.hosts().iter().any(|(index, _)| *index == to);
                    !joint
                        && placed
                        && cluster.leader().is_some_and(|now| {
                            now != leader && cluster.world.machines[now.0].node().unwrap().state().moves.is_empty()
                        })
                })
                .await;
            cluster.world.heal();
            cluster.until("all is whole again", TestCluster::is_converged).await;
            assert!(cluster.hosts().iter().all(|(index, _)| *index != follower.0));
        });
    }
}

#[test]
fn a_move_to_a_dead_node_waits_and_can_be_aborted_cleanly() {
    run_script(5, async |mut cluster| {
        let follower = cluster.follower();
        let to = cluster.partner(follower.0);
        cluster.world.machines[to].crash(Crash::Process);
        let request = cluster.replacement(follower, to);
        let moved = cluster.client.replace_replica(request, CALL).await.unwrap().moves[0];
        let learners = |cluster: &TestCluster| {
            let leader = cluster.leader().map(|(index, _)| cluster.world.machines[index].node().unwrap());
            leader.and_then(|node| node.hosted(cluster.partition)).map(|h| h.replica.members().learners.len())
        };
        cluster.until("it is a learner", |cluster| learners(cluster) == Some(1)).await;
        // A second move is rejected while this one waits.
        let (leader, _) = cluster.leader().unwrap();
        let other = cluster.replacement(cluster.leader().unwrap(), cluster.partner(leader));
        let refused = cluster.client.replace_replica(other, CALL).await.unwrap_err();
        assert_eq!(code(&refused), Some(ErrorCode::MoveUnderWay));
        let abort = AbortMove { partition: cluster.partition, replica: moved.to.id };
        cluster.client.abort_move(abort, CALL).await.unwrap();
        cluster.until("nobody learns", |cluster| learners(cluster) == Some(0)).await;
        cluster.world.heal();
        cluster.until("all is as it was", TestCluster::is_converged).await;
        assert!(cluster.hosts().contains(&follower));
    });
}

fn code(error: &stoa_client::AdminError) -> Option<ErrorCode> {
    match error {
        stoa_client::AdminError::Rejected { error, .. } => error.refusal().map(|body| body.code),
        _ => None,
    }
}

#[test]
fn a_new_voter_that_dies_while_the_voters_change_holds_nothing_up() {
    run_script(6, async |mut cluster| {
        let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
        let to = cluster.partner(follower.0);
        cluster.client.replace_replica(cluster.replacement(follower, to), CALL).await.unwrap();
        cluster.until("the configuration is joint", |cluster| cluster.is_joint(leader.0)).await;
        cluster.world.machines[to].crash(Crash::Power);
        cluster
            .until("the change is done without it", |cluster| {
                !cluster.is_joint(leader.0) && cluster.world.machines[leader.0].node().unwrap().state().moves.is_empty()
            })
            .await;
        cluster.world.heal();
        cluster.until("all is whole again", TestCluster::is_converged).await;
        assert!(cluster.hosts().iter().any(|(index, _)| *index == to));
    });
}

#[test]
fn the_leaders_own_replica_is_replaced_on_another_node_and_on_its_own() {
    for (seed, in_place) in [(7, false), (8, true)] {
        run_script(seed, async |mut cluster| {
            let leader = cluster.leader().unwrap();
            let to = if in_place { leader.0 } else { cluster.partner(leader.0) };
            cluster.client.replace_replica(cluster.replacement(leader, to), CALL).await.unwrap();
            cluster
                .until("it has another replica", |cluster| cluster.is_converged() && !cluster.hosts().contains(&leader))
                .await;
            assert!(cluster.hosts().iter().any(|(index, _)| *index == to));
            assert!(cluster.leader().is_some());
        });
    }
}

#[test]
fn of_two_requests_at_once_one_is_taken() {
    run_script(9, async |mut cluster| {
        let hosts = cluster.hosts();
        let request: Vec<_> = hosts.iter().map(|host| cluster.replacement(*host, cluster.partner(host.0))).collect();
        let (one, two) = tokio::join!(
            cluster.client.replace_replica(request[0], CALL),
            cluster.client.replace_replica(request[1], CALL)
        );
        let refused: Vec<_> = [&one, &two].into_iter().filter_map(|answer| answer.as_ref().err()).map(code).collect();
        assert_eq!(refused, [Some(ErrorCode::MoveUnderWay)], "{one:?} {two:?}");
        // Repeating the request returns the same move.
        let taken = if one.is_ok() { request[0] } else { request[1] };
        let first = one.or(two).unwrap();
        if let Ok(again) = cluster.client.replace_replica(taken, CALL).await {
            assert_eq!(again.moves[0].to, first.moves[0].to);
        }
        cluster.until("all is whole again", TestCluster::is_converged).await;
        let wrong_zone = cluster.hosts()[0];
        let request = cluster.replacement(wrong_zone, (wrong_zone.0 + 1) % 6);
        let refused = cluster.client.replace_replica(request, CALL).await.unwrap_err();
        assert_eq!(code(&refused), Some(ErrorCode::WrongZone));
    });
}

#[test]
fn a_replica_that_was_replaced_while_it_was_cut_off_disturbs_nobody_and_serves_nothing_after_a_restart() {
    run_script(10, async |mut cluster| {
        let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
        let to = cluster.partner(follower.0);
        let zone = cluster.world.machines[follower.0].zone().to_owned();
        // The destination is in the same zone, so stop only this machine. It restarts later with its old data.
        cluster.world.machines[follower.0].crash(Crash::Power);
        cluster.client.replace_replica(cluster.replacement(follower, to), CALL).await.unwrap();
        cluster
            .until("it is replaced", |cluster| {
                cluster.world.machines[leader.0].node().unwrap().state().moves.is_empty()
                    && cluster.hosts().iter().any(|(index, _)| *index == to)
            })
            .await;
        let term = |cluster: &TestCluster| {
            cluster.world.machines[leader.0].node().unwrap().hosted(cluster.partition).unwrap().replica.status().term
        };
        let before = term(&cluster);
        // At first it can reach only its own zone, so only the destination can tell it that it was replaced.
        for other in stoa_sim::cluster::world::ZONES.into_iter().filter(|other| *other != zone) {
            let ends = [zone.clone(), other.to_owned()].map(Selector::Zone);
            for (from, to) in [(0, 1), (1, 0)] {
                let (from, to) = (ends[from].clone(), ends[to].clone());
                let rule = Rule { fault: FaultKind::CutZone, from, to, effect: Effect::Cut };
                cluster.world.net.links(|links| links.add(rule));
            }
        }
        cluster.world.machines[follower.0].start_if_down();
        let end = now() + Duration::from_secs(5);
        while now() < end {
            let node = cluster.world.machines[follower.0].node();
            if let Some(hosted) = node.and_then(|node| node.hosted(cluster.partition)) {
                assert!(!hosted.replica.is_caught_up(), "it serves, and is no member");
                assert!(!hosted.replica.is_leader());
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        cluster.world.heal();
        cluster
            .until("it has learnt of it and gone", |cluster| {
                cluster.is_converged() && cluster.hosts().iter().all(|(index, _)| *index != follower.0)
            })
            .await;
        assert_eq!(term(&cluster), before, "nobody campaigned in its favour");
        let left = cluster.world.machines[leader.0].node().unwrap();
        assert!(left.hosted(cluster.partition).unwrap().replica.is_leader());
    });
}

mod slow {
    use super::*;

    #[test]
    fn replicas_move_while_everything_crashes() {
        let faults = vec![FaultKind::CrashProcess, FaultKind::PowerLoss, FaultKind::PowerLossOfAll, FaultKind::CutZone];
        let mut begun = 0;
        for seed in 1..=4 {
            let moves = if seed % 2 == 0 { Moves::Between } else { Moves::InPlaceToo };
            let outcome = run_plan(Plan {
                nodes: 6,
                faults: faults.clone(),
                moves,
                chaos: SHORT,
                placement: false,
                ..Plan::draw(seed)
            });
            assert_eq!(outcome.violations, [], "seed {seed}");
            begun += outcome.moves.begun;
        }
        assert!(begun >= 4, "{begun}");
    }

    #[test]
    fn a_machine_that_loses_its_disk_is_rebuilt_in_time() {
        for seed in 1..=4 {
            let plan = Plan {
                faults: vec![FaultKind::LostDisk],
                moves: Moves::None,
                chaos: SHORT,
                placement: false,
                ..Plan::draw(seed)
            };
            let outcome = run_plan(plan);
            assert_eq!(outcome.violations, [], "seed {seed}");
            let moves = outcome.moves;
            assert!(
                moves.lost == 1 && moves.rebuilds == 1 && outcome.recovery_times.is_some(),
                "seed {seed}: {moves:?}"
            );
        }
    }
}
