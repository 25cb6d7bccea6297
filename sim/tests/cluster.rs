//! Tests of whole runs: equal seeds give equal traces, and the checkers detect the failures that they are meant for.

use std::time::Duration;

use stoa_env::{Handler, PeerIdentity};
use stoa_protocol::frame::{FrameHeader, decode_frame, encode_frame};
use stoa_protocol::message::{KIND_ERROR, Kind};
use stoa_protocol::{ErrorBody, ErrorCode, Wire};
use stoa_sim::bugs::environments::{altering_network, forgetful_disks};
use stoa_sim::cluster::world::World;
use stoa_sim::model::history::Rule;
use stoa_sim::plan::{FaultKind, LEAST, Plan};
use stoa_sim::run::{Outcome, Planted, run};

const SHORT: Duration = Duration::from_secs(8);

fn go(plan: Plan) -> Outcome {
    run(plan, None, &Planted::default()).expect("a run without a trace file needs nothing")
}

fn judges(outcome: &Outcome) -> Vec<&'static str> {
    let mut names: Vec<_> = outcome.broken.iter().map(|broken| broken.judge).collect();
    names.sort_unstable();
    names.dedup();
    names
}

#[test]
fn a_calm_cluster_of_one_partition_ends_with_equal_replicas_and_every_row() {
    let outcome = go(Plan::calm(1, 1, SHORT));
    assert_eq!(outcome.broken, []);
    assert!(outcome.alive.is_some() && outcome.compared > 30, "{outcome:?}");
    assert!(outcome.counts.acknowledged > 200 && outcome.counts.rows_read > 500, "{:?}", outcome.counts);
}

#[test]
fn snapshots_have_deltas_that_are_merged_and_nodes_start_from_them() {
    let mut plan = Plan {
        faults: vec![FaultKind::CrashProcess],
        pace: Duration::from_millis(30),
        fault_pause: Some(Duration::from_secs(2)),
        ..Plan::calm(1, 1, SHORT)
    };
    plan.sizes.snapshot_log_bytes = 4 << 10;
    let outcome = go(plan);
    assert_eq!(outcome.broken, []);
    assert!(!outcome.strikes.is_empty() && outcome.judged.deltas > 5 && outcome.judged.merges > 2, "{outcome:?}");
}

#[test]
fn the_same_seed_gives_the_same_trace_and_another_one_another() {
    let traces: Vec<_> = [7, 7, 8].into_iter().map(|seed| go(Plan::calm(seed, 2, SHORT)).trace).collect();
    assert_eq!(traces[0], traces[1]);
    assert_ne!(traces[0], traces[2]);
    let faults: Vec<_> = FaultKind::all().collect();
    let faulty = || {
        go(Plan {
            chaos: SHORT,
            faults: faults.clone(),
            overlap: 3,
            lease_reads: false,
            placement: false,
            ..Plan::draw(1)
        })
    };
    let (first, second) = (faulty(), faulty());
    assert!(!first.strikes.is_empty());
    assert_eq!(first.trace, second.trace);
}

#[test]
fn faults_break_no_promise_on_nodes_that_are_crowded_with_groups() {
    let faults = FaultKind::all().collect();
    let outcome = go(Plan { faults, overlap: 2, keys: 400, ..Plan::calm(1, 150, Duration::from_secs(8)) });
    assert_eq!(outcome.broken, []);
    assert!(!outcome.strikes.is_empty() && outcome.alive.is_some(), "{outcome:?}");
}

#[tokio::test(start_paused = true)]
async fn groups_that_take_seconds_to_start_are_each_formed_by_one_election_of_their_preferred_leader() {
    let (plan, start) = (Plan::calm(1, 200, SHORT), stoa_sim::environment::clock::now());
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
            let found = (replica.standing().term, replica.leader(), replica.rests());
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
    let led = hosted.iter().filter(|hosted| hosted.replica.leads());
    assert_eq!(led.map(|hosted| hosted.replica.standing().term).collect::<Vec<_>>(), [1]);
}

/// A formed cluster, and the header of a read request for it.
async fn formed() -> (World, FrameHeader) {
    let start = stoa_sim::environment::clock::now();
    let mut world = World::new(
        Plan::calm(1, 1, SHORT),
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
fn faults_break_no_promise() {
    for seed in 1..=4 {
        let outcome = go(Plan {
            overlap: 3,
            lease_reads: false,
            faults: FaultKind::all().collect(),
            chaos: SHORT,
            placement: false,
            ..Plan::draw(seed)
        });
        assert_eq!(outcome.broken, [], "seed {seed}");
    }
}

/// Fails one sync of the node or its replicas during the first start. If it is a sync of the log, the node exits and is
/// restarted. The same process retries any other.
#[test]
fn a_sync_that_fails_while_a_cluster_forms_is_got_over() {
    let fail = |world: &mut World| {
        world.machines[0].excuse("Input/output error");
        world.machines[0].disk.fail_sync(world.plan.seed);
    };
    for nth in [4, 8, 12, 16, 20, 24].into_iter().chain(36..=44) {
        let planted = Planted { world: fail, ..Planted::default() };
        let plan = Plan { lease_reads: true, ..Plan::calm(nth, 2, Duration::from_secs(2)) };
        let outcome = run(plan, None, &planted).expect("a run without a trace file needs nothing");
        let unavailable =
            |broken: &&stoa_sim::checkers::Broken| broken.judge == "nothing is unavailable in a calm cluster";
        assert_eq!(
            outcome.broken.iter().filter(|broken| !unavailable(broken)).count(),
            0,
            "{nth}: {:?}",
            outcome.broken
        );
    }
}

#[test]
fn judges_that_believe_in_the_oldest_event_see_the_newest_win() {
    let planted = Planted { rule: Rule::Oldest, ..Planted::default() };
    let outcome = run(Plan::calm(3, 1, SHORT), None, &planted).expect("as above");
    assert!(judges(&outcome).contains(&"the newest event time wins"), "{:?}", judges(&outcome));
    assert!(judges(&outcome).contains(&"no acknowledged row lost"), "{:?}", judges(&outcome));
}

#[test]
fn disks_that_lie_about_syncs_lose_acknowledged_rows_and_the_judge_sees_it() {
    let planted = Planted { world: forgetful_disks, ..Planted::default() };
    let lost = (1..=40).find(|seed| {
        let plan = Plan { faults: vec![FaultKind::PowerLossOfAll], ..Plan::calm(*seed, 1, SHORT) };
        let outcome = run(plan, None, &planted).expect("as above");
        // The loss shows as missing values, or as a write that is applied over a newer acknowledged one.
        let data = [
            "no acknowledged row lost",
            "own writes are read",
            "the newest event time wins",
            "absent features keep their values",
            "strong reads are linearizable",
        ];
        judges(&outcome).iter().any(|judge| data.contains(judge))
    });
    assert!(lost.is_some(), "forty runs with power losses on lying disks, and no judge misses a row");
}

#[test]
fn a_network_that_exchanges_values_is_seen() {
    let planted = Planted { world: altering_network, ..Planted::default() };
    let outcome = run(Plan::calm(5, 1, SHORT), None, &planted).expect("as above");
    assert!(judges(&outcome).contains(&"no half row"), "{:?}", judges(&outcome));
}

#[test]
fn a_panic_in_the_product_breaks_a_promise() {
    fn faint(world: &mut World) {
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
    let planted = Planted { world: faint, ..Planted::default() };
    let outcome = run(Plan::calm(6, 1, SHORT), None, &planted).expect("as above");
    assert_eq!(judges(&outcome), ["nothing panics"]);
}

#[test]
fn a_cluster_whose_nodes_cannot_speak_to_each_other_any_more_breaks_every_promise_of_life() {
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
    let planted = Planted { world: mute, ..Planted::default() };
    let plan = Plan { least: LEAST, ..Plan::calm(10, 1, SHORT) };
    let judges = judges(&run(plan, None, &planted).expect("as above"));
    for judge in ["liveness", "clients get work done", "nothing is unavailable in a calm cluster"] {
        assert!(judges.contains(&judge), "{judge}: {judges:?}");
    }
}

#[test]
fn a_node_that_ends_for_no_fault_of_the_plan_is_seen() {
    fn fail(world: &mut World) {
        world.machines[0].disk.fail_sync(200);
    }
    let planted = Planted { world: fail, ..Planted::default() };
    let outcome = run(Plan::calm(11, 1, SHORT), None, &planted).expect("as above");
    assert!(judges(&outcome).contains(&"a node goes on"), "{:?}", judges(&outcome));
}

/// Turns a linearizable read request into a local one, which imitates a node that skips the leader's confirmation.
fn weaken(bytes: bytes::Bytes) -> bytes::Bytes {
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
fn rejuvenate(bytes: bytes::Bytes) -> bytes::Bytes {
    use stoa_protocol::codec::put_list;
    use stoa_protocol::message::ANSWER;
    use stoa_protocol::read::{Reach, SectionHead, SectionResult};
    use stoa_protocol::row_block::parse_answer;
    let Ok((header, body)) = decode_frame(&bytes) else { return bytes };
    if header.kind != Kind::Read as u16 | ANSWER {
        return bytes;
    }
    let sections = parse_answer(body.clone()).expect("a node's answer").into_iter().map(|section| match section {
        Ok(rows) => {
            let head = SectionHead { age: Some(Duration::ZERO), stale: false, ..rows.head };
            let young = rows.reaches().filter_map(|reach| Reach::new(reach.partition(), reach.applied(), head.age));
            if rows.reaches().len() == 0 {
                SectionResult::Rows(head)
            } else {
                SectionResult::Mixed(head, young.collect())
            }
        }
        Err(error) => SectionResult::Failed(error),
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
fn first_seen_by(judge: &str, world: fn(&mut World)) -> Option<u64> {
    let planted = Planted { world, ..Planted::default() };
    (1..=20).find(|seed| {
        let plan = Plan { faults: vec![FaultKind::CutZone], ..Plan::calm(*seed, 1, SHORT) };
        judges(&run(plan, None, &planted).expect("as above")).contains(&judge)
    })
}

#[test]
fn strong_reads_that_are_served_as_local_ones_are_seen() {
    fn tamper(world: &mut World) {
        world.net.set_tamper(Box::new(|from, _, bytes| if from.starts_with('c') { weaken(bytes) } else { bytes }));
    }
    let seen = first_seen_by("strong reads are linearizable", tamper);
    assert!(seen.is_some(), "twenty runs with cuts, and no judge misses a row");
}

#[test]
fn replicas_that_think_they_are_up_to_date_are_seen() {
    fn tamper(world: &mut World) {
        let own = |from: &str, to: &str| from.starts_with('n') && to.starts_with('c');
        world.net.set_tamper(Box::new(move |from, to, bytes| if own(from, to) { rejuvenate(bytes) } else { bytes }));
    }
    let seen = first_seen_by("no staler than said", tamper);
    assert!(seen.is_some(), "twenty runs with cuts, and no judge misses a row");
}

#[test]
fn every_level_is_read_in_a_calm_cluster_and_nothing_is_refused() {
    let counts = go(Plan::calm(9, 2, SHORT)).counts.levels;
    let all = [counts.local, counts.bounded, counts.read_index, counts.heartbeat, counts.lease];
    assert!(all.iter().all(|rows| *rows > 50), "{counts}");
    assert_eq!(go(Plan { lease_reads: false, ..Plan::calm(9, 2, SHORT) }).counts.levels.lease, 0);
}
