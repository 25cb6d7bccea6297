//! Tests of whole runs: equal seeds give equal traces, and the checkers detect the failures that they are meant for.

use std::time::Duration;

use stoa_env::{Handler, PeerIdentity};
use stoa_protocol::frame::{FrameHeader, decode_frame, encode_frame};
use stoa_protocol::message::{KIND_ERROR, Kind};
use stoa_protocol::{ErrorBody, ErrorCode, Wire};
use stoa_sim::bugs::environments::{altering_network, forgetful_disks};
use stoa_sim::cluster::world::World;
use stoa_sim::model::history::ConflictRule;
use stoa_sim::plan::{FaultKind, MINIMUM_WORK, Plan};
use stoa_sim::run::{Outcome, RunHooks, run};

const SHORT: Duration = Duration::from_secs(8);

fn run_plan(plan: Plan) -> Outcome {
    run(plan, None, &RunHooks::default()).expect("a run without a trace file needs nothing")
}

fn failed_checkers(outcome: &Outcome) -> Vec<&'static str> {
    let mut names: Vec<_> = outcome.violations.iter().map(|violation| violation.checker).collect();
    names.sort_unstable();
    names.dedup();
    names
}

#[test]
fn a_fault_free_run_ends_with_equal_replicas_and_every_row() {
    let outcome = run_plan(Plan::fault_free(1, 1, SHORT));
    assert_eq!(outcome.violations, []);
    assert!(outcome.recovery_times.is_some() && outcome.compared > 30, "{outcome:?}");
    assert!(outcome.counts.acknowledged > 200 && outcome.counts.rows_read > 500, "{:?}", outcome.counts);
}

#[test]
fn snapshots_have_deltas_that_are_merged_and_nodes_start_from_them() {
    let mut plan = Plan {
        faults: vec![FaultKind::CrashProcess],
        pace: Duration::from_millis(30),
        fault_pause: Some(Duration::from_secs(2)),
        ..Plan::fault_free(1, 1, SHORT)
    };
    plan.sizes.snapshot_log_bytes = 4 << 10;
    let outcome = run_plan(plan);
    assert_eq!(outcome.violations, []);
    assert!(
        !outcome.fault_counts.is_empty() && outcome.check_counts.deltas > 5 && outcome.check_counts.merges > 2,
        "{outcome:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn groups_that_take_seconds_to_start_are_each_formed_by_one_election_of_their_preferred_leader() {
    let (plan, start) = (Plan::fault_free(1, 200, SHORT), stoa_sim::environment::clock::now());
    let mut world = World::new(plan, stoa_sim::environment::trace::Trace::new(start, None).unwrap(), start);
    for machine in &mut world.machines {
        machine.disk.set_delay(Duration::from_millis(20));
        machine.start();
    }
    world.pass(Duration::from_secs(20)).await;
    for node in world.machines.iter().map(|machine| machine.node().unwrap()) {
        let state = node.state();
        assert_eq!(state.map.sets[0].partitions.len(), 200);
        for partition in &state.map.sets[0].partitions {
            let replica = node.hosted(partition.id).unwrap().replica.clone();
            let found = (replica.raft_status().term, replica.leader(), replica.is_quiescent());
            assert_eq!(found, (1, Some(partition.replicas[0].node), true), "partition {}", partition.id);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_joins_last_forms_its_groups_by_one_election_too() {
    // This seed has four nodes. The last one gets its replicas before its disk rollback check has completed.
    let start = stoa_sim::environment::clock::now();
    let mut world = World::new(Plan::draw(2819), stoa_sim::environment::trace::Trace::new(start, None).unwrap(), start);
    world.machines.iter_mut().for_each(|machine| machine.start());
    world.pass(Duration::from_secs(8)).await;
    let hosted = world.machines[3].node().unwrap().all_hosted();
    let led = hosted.iter().filter(|hosted| hosted.replica.is_leader());
    assert_eq!(led.map(|hosted| hosted.replica.raft_status().term).collect::<Vec<_>>(), [1]);
}

/// A formed cluster, and the header of a read request for it.
async fn formed() -> (World, FrameHeader) {
    let start = stoa_sim::environment::clock::now();
    let mut world = World::new(
        Plan::fault_free(1, 1, SHORT),
        stoa_sim::environment::trace::Trace::new(start, None).expect("no file"),
        start,
    );
    for machine in &mut world.machines {
        machine.start();
    }
    world.pass(Duration::from_secs(3)).await;
    let state = world.machines[0].node().expect("it runs").state();
    let (cluster, map_version) = (state.map.cluster, state.map.version);
    (world, FrameHeader { kind: Kind::Read as u16, request_id: 1, cluster, map_version, remaining_us: 50_000 })
}

#[tokio::test(start_paused = true)]
async fn reads_that_are_refused_together_each_get_their_own_error_with_a_time_to_come_back() {
    let ((world, read), mut refusal) = (formed().await, Vec::new());
    for read in [7, 8, 1 << 40].map(|request_id| FrameHeader { request_id, ..read }) {
        world.machines[0].node().unwrap().refuse(&encode_frame(&read, b"keys"), &mut refusal);
        let (header, body) = decode_frame(&refusal.clone().into()).unwrap();
        let timeline = world.machines[0].node().unwrap().state().timelines().current();
        assert_eq!(header, FrameHeader { kind: KIND_ERROR, remaining_us: timeline.bits(), ..read });
        let error = ErrorBody::from_bytes(&body).unwrap();
        assert_eq!((error.code, error.retry_after_ms), (ErrorCode::Overloaded, 50));
    }
}

#[tokio::test(start_paused = true)]
async fn a_read_whose_time_has_passed_in_the_queue_is_not_even_decoded() {
    let (world, read) = formed().await;
    let (node, request) = (world.machines[0].node().unwrap(), encode_frame(&read, b"no keys"));
    let error_after = |ms| {
        let answer = node.answer_now(&PeerIdentity::Node(2), &request, Duration::from_millis(ms))?;
        Some(ErrorBody::from_bytes(&decode_frame(&answer).unwrap().1).unwrap().code)
    };
    assert_eq!([50, 51].map(error_after), [None, Some(ErrorCode::DeadlineExceeded)]);
}

#[test]
fn checkers_that_expect_the_oldest_event_to_win_report_violations() {
    let hooks = RunHooks { rule: ConflictRule::Oldest, ..RunHooks::default() };
    let outcome = run(Plan::fault_free(3, 1, SHORT), None, &hooks).expect("as above");
    assert!(failed_checkers(&outcome).contains(&"the newest event time wins"), "{:?}", failed_checkers(&outcome));
    assert!(failed_checkers(&outcome).contains(&"no acknowledged row lost"), "{:?}", failed_checkers(&outcome));
}

#[test]
fn rows_lost_by_disks_that_ignore_syncs_are_reported() {
    let hooks = RunHooks { world: forgetful_disks, ..RunHooks::default() };
    let lost = (1..=40).find(|seed| {
        let plan = Plan { faults: vec![FaultKind::PowerLossOfAll], ..Plan::fault_free(*seed, 1, SHORT) };
        let outcome = run(plan, None, &hooks).expect("as above");
        // The loss shows as missing values, or as a write that is applied over a newer acknowledged one.
        let data = [
            "no acknowledged row lost",
            "own writes are read",
            "the newest event time wins",
            "absent features keep their values",
            "strong reads are linearizable",
        ];
        failed_checkers(&outcome).iter().any(|checker| data.contains(checker))
    });
    assert!(lost.is_some(), "forty runs with power losses on lying disks, and no checker reports a missing row");
}

#[test]
fn a_network_that_exchanges_values_is_seen() {
    let hooks = RunHooks { world: altering_network, ..RunHooks::default() };
    let outcome = run(Plan::fault_free(5, 1, SHORT), None, &hooks).expect("as above");
    assert!(failed_checkers(&outcome).contains(&"no half row"), "{:?}", failed_checkers(&outcome));
}

#[test]
fn a_panic_in_a_task_is_a_violation() {
    fn spawn_panicking_task(world: &mut World) {
        world.net.set_tamper(Box::new({
            let mut armed = true;
            move |_, _, bytes| {
                if std::mem::take(&mut armed) {
                    stoa_env::spawn("a task that dies", async { panic!("planted") });
                }
                bytes
            }
        }));
    }
    let hooks = RunHooks { world: spawn_panicking_task, ..RunHooks::default() };
    let outcome = run(Plan::fault_free(6, 1, SHORT), None, &hooks).expect("as above");
    assert_eq!(failed_checkers(&outcome), ["nothing panics"]);
}

#[test]
fn an_exit_that_no_fault_justifies_is_reported() {
    fn fail(world: &mut World) {
        world.machines[0].disk.fail_sync(200);
    }
    let hooks = RunHooks { world: fail, ..RunHooks::default() };
    let outcome = run(Plan::fault_free(11, 1, SHORT), None, &hooks).expect("as above");
    assert!(failed_checkers(&outcome).contains(&"a node goes on"), "{:?}", failed_checkers(&outcome));
}

/// Turns a linearizable read request into a local one, which imitates a node that skips the leader's confirmation.
fn downgrade_to_local(bytes: bytes::Bytes) -> bytes::Bytes {
    use stoa_protocol::message::{decode_request, encode_request};
    use stoa_protocol::read::{ReadLevel, ReadRequest};
    let Ok((header, body)) = decode_frame(&bytes) else { return bytes };
    let Ok((caller, request)) = decode_request::<ReadRequest>(&body) else { return bytes };
    match (header.kind == Kind::Read as u16, request.level) {
        (true, ReadLevel::Linearizable { .. }) => {
            let request = ReadRequest { level: ReadLevel::default(), ..request };
            encode_frame(&header, &encode_request(&caller, &request))
        }
        _ => bytes,
    }
}

/// Sets every staleness in a read response to zero, which imitates a node that wrongly believes that it is up to date.
fn zero_staleness(bytes: bytes::Bytes) -> bytes::Bytes {
    use stoa_protocol::codec::put_list;
    use stoa_protocol::message::ANSWER;
    use stoa_protocol::read::{ReplicaProgress, SubResponse, SubResponseHeader};
    use stoa_protocol::row_block::parse_answer;
    let Ok((header, body)) = decode_frame(&bytes) else { return bytes };
    if header.kind != Kind::Read as u16 | ANSWER {
        return bytes;
    }
    let sections = parse_answer(body.clone()).expect("a node's answer").into_iter().map(|section| match section {
        Ok(rows) => {
            let head = SubResponseHeader { age: Some(Duration::ZERO), stale: false, ..rows.head };
            let fresh =
                rows.reaches().filter_map(|reach| ReplicaProgress::new(reach.partition(), reach.applied(), head.age));
            if rows.reaches().len() == 0 { SubResponse::Rows(head) } else { SubResponse::Mixed(head, fresh.collect()) }
        }
        Err(error) => SubResponse::Failed(error),
    });
    let sections: Vec<_> = sections.collect();
    // The sub-requests' results follow their rows, and keep their size.
    let mut heads = Vec::new();
    put_list(&sections, &mut heads);
    let mut answer = body.to_vec();
    let end = answer.len() - heads.len();
    answer.truncate(end);
    answer.extend_from_slice(&heads);
    encode_frame(&header, &answer)
}

/// The first of twenty seeds with isolated zones in which `checker` detects the change to the world.
fn first_seed_detected_by(checker: &str, world: fn(&mut World)) -> Option<u64> {
    let hooks = RunHooks { world, ..RunHooks::default() };
    (1..=20).find(|seed| {
        let plan = Plan { faults: vec![FaultKind::CutZone], ..Plan::fault_free(*seed, 1, SHORT) };
        failed_checkers(&run(plan, None, &hooks).expect("as above")).contains(&checker)
    })
}

#[test]
fn strong_reads_that_are_served_as_local_ones_are_seen() {
    fn tamper(world: &mut World) {
        world.net.set_tamper(Box::new(
            |from, _, bytes| if from.starts_with('c') { downgrade_to_local(bytes) } else { bytes },
        ));
    }
    let seen = first_seed_detected_by("strong reads are linearizable", tamper);
    assert!(seen.is_some(), "twenty runs with cuts, and no checker reports a missing row");
}

#[test]
fn replicas_that_think_they_are_up_to_date_are_seen() {
    fn tamper(world: &mut World) {
        let own = |from: &str, to: &str| from.starts_with('n') && to.starts_with('c');
        world
            .net
            .set_tamper(Box::new(move |from, to, bytes| if own(from, to) { zero_staleness(bytes) } else { bytes }));
    }
    let seen = first_seed_detected_by("no staler than said", tamper);
    assert!(seen.is_some(), "twenty runs with cuts, and no checker reports a missing row");
}

#[test]
fn a_fault_free_run_reads_at_every_consistency_level() {
    let counts = run_plan(Plan::fault_free(9, 2, SHORT)).counts.levels;
    let all = [counts.local, counts.bounded, counts.read_index, counts.heartbeat, counts.lease];
    assert!(all.iter().all(|rows| *rows > 50), "{counts}");
    assert_eq!(run_plan(Plan { lease_reads: false, ..Plan::fault_free(9, 2, SHORT) }).counts.levels.lease, 0);
}

mod slow {
    use super::*;

    #[test]
    fn the_same_seed_gives_the_same_trace_and_another_one_another() {
        let traces: Vec<_> =
            [7, 7, 8].into_iter().map(|seed| run_plan(Plan::fault_free(seed, 2, SHORT)).trace).collect();
        assert_eq!(traces[0], traces[1]);
        assert_ne!(traces[0], traces[2]);
        let faults: Vec<_> = FaultKind::all().collect();
        let faulty = || {
            run_plan(Plan {
                chaos: SHORT,
                faults: faults.clone(),
                overlap: 3,
                lease_reads: false,
                placement: false,
                ..Plan::draw(1)
            })
        };
        let (first, second) = (faulty(), faulty());
        assert!(!first.fault_counts.is_empty());
        assert_eq!(first.trace, second.trace);
    }

    #[test]
    fn faults_violate_no_invariant() {
        for seed in 1..=4 {
            let outcome = run_plan(Plan {
                overlap: 3,
                lease_reads: false,
                faults: FaultKind::all().collect(),
                chaos: SHORT,
                placement: false,
                ..Plan::draw(seed)
            });
            assert_eq!(outcome.violations, [], "seed {seed}");
        }
    }

    #[test]
    fn faults_violate_no_invariant_on_nodes_with_many_partitions() {
        let faults = FaultKind::all().collect();
        let outcome =
            run_plan(Plan { faults, overlap: 2, keys: 400, ..Plan::fault_free(1, 150, Duration::from_secs(8)) });
        assert_eq!(outcome.violations, []);
        assert!(!outcome.fault_counts.is_empty() && outcome.recovery_times.is_some(), "{outcome:?}");
    }

    /// Fails one sync of the node or its replicas during the first start. If it is a sync of the log, the node exits
    /// and is restarted. The same process retries any other.
    #[test]
    fn a_cluster_forms_despite_a_failed_sync() {
        let fail = |world: &mut World| {
            world.machines[0].expect_exit("Input/output error");
            world.machines[0].disk.fail_sync(world.plan.seed);
        };
        for nth in [4, 8, 12, 16, 20, 24].into_iter().chain(36..=44) {
            let hooks = RunHooks { world: fail, ..RunHooks::default() };
            let plan = Plan { lease_reads: true, ..Plan::fault_free(nth, 2, Duration::from_secs(2)) };
            let outcome = run(plan, None, &hooks).expect("a run without a trace file needs nothing");
            let unavailable = |violation: &&stoa_sim::checkers::Violation| {
                violation.checker == "nothing is unavailable in a calm cluster"
            };
            assert_eq!(
                outcome.violations.iter().filter(|violation| !unavailable(violation)).count(),
                0,
                "{nth}: {:?}",
                outcome.violations
            );
        }
    }

    #[test]
    fn a_cluster_whose_nodes_cannot_communicate_fails_every_liveness_check() {
        fn mute(world: &mut World) {
            let mut left = 2_000u32;
            world.net.set_tamper(Box::new(move |from, to, bytes| {
                if !(from.starts_with('n') && to.starts_with('n')) {
                    return bytes;
                }
                left = left.saturating_sub(1);
                if left > 0 { bytes } else { bytes::Bytes::from_static(b"no frame of ours") }
            }));
        }
        let hooks = RunHooks { world: mute, ..RunHooks::default() };
        let plan = Plan { minimum_work: MINIMUM_WORK, ..Plan::fault_free(10, 1, SHORT) };
        let failed = failed_checkers(&run(plan, None, &hooks).expect("as above"));
        for checker in ["liveness", "clients get work done", "nothing is unavailable in a calm cluster"] {
            assert!(failed.contains(&checker), "{checker}: {failed:?}");
        }
    }
}
