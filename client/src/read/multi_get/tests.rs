//! Scripted reads of partitions 2, 3, … on three nodes, one per zone. The client is in zone a, with node 1.

use stoa_protocol::LogIndex;
use stoa_protocol::read::{SubResponse, SubResponseHeader};
use stoa_protocol::read_hints::cold_replica;
use stoa_protocol::row_block::{AnswerWriter, BlockLayout, parse_answer};

use super::*;
use crate::cluster::budget::{HEDGE_BURST, HedgeBudget};
use crate::cluster::peers::{HEDGE_DELAY, PINGS_TO_RETURN, SILENCE_MIN, UNREADY_FOR};
use crate::cluster::routes::Routes;
use crate::cluster::routes::tests::map_of;

const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);
const C: NodeId = NodeId(3);

struct Script {
    routes: Routes,
    peers: Peers,
    budget: HedgeBudget,
    read: MultiGet,
    now: BootTime,
    sent: Vec<(usize, NodeId, Reason)>,
    maps_wanted: Vec<MapVersion>,
}

fn answer_of(index: u64) -> SubResponseRows {
    let (layout, mut writer) = (BlockLayout::packed(std::iter::empty()), AnswerWriter::default());
    let (block, rows) = writer.block(&layout, 1);
    rows.finish();
    let (schema_version, applied, incarnation) = (1, LogIndex(index), 0);
    let head = SubResponseHeader {
        schema_version,
        applied,
        incarnation,
        age: None,
        stale: false,
        block,
        first_row: 0,
        rows: 1,
    };
    parse_answer(writer.finish(&[SubResponse::Rows(head)]).into_body().into()).unwrap().remove(0).unwrap()
}

impl Script {
    fn new(sub_requests: u64) -> Self {
        let mut script = Self {
            routes: Routes::new(map_of(8), "a", 0),
            peers: Peers::default(),
            budget: HedgeBudget::default(),
            read: MultiGet::new(std::iter::empty(), BootTime(0)),
            now: BootTime(1_000_000_000),
            sent: Vec::new(),
            maps_wanted: Vec::new(),
        };
        script.begin(sub_requests);
        script
    }

    /// Starts a new read of the same client, with a deadline of 50 ms.
    fn begin(&mut self, sub_requests: u64) {
        self.begin_for(sub_requests, Duration::from_millis(50));
    }

    fn begin_for(&mut self, sub_requests: u64, deadline: Duration) {
        let sub_requests = (0..sub_requests).map(|at| (PartitionId(2 + at), SubRequestWeight::default()));
        self.read = MultiGet::new(sub_requests, self.now.plus(deadline));
        self.sent.clear();
        self.step(|read, now, context| read.start(now, context));
    }

    fn step<R>(&mut self, step: impl FnOnce(&mut MultiGet, BootTime, &mut ReadContext<'_>) -> R) -> R {
        let Self { routes, peers, budget, read, now, .. } = self;
        let result = step(read, *now, &mut ReadContext { routes, peers, budget, random: 7 });
        while let Some(action) = self.read.poll_action() {
            match action {
                Action::Send { request, node, reason } => self.sent.push((request, node, reason)),
                Action::RefreshMap { newer_than } => self.maps_wanted.push(newer_than),
            }
        }
        self.read.check();
        self.peers.check();
        self.budget.check();
        result
    }

    /// Advances the time, and calls the timer whenever the read asks for it.
    fn pass(&mut self, ms: f64) {
        let end = self.now.plus(Duration::from_secs_f64(ms / 1_000.0));
        loop {
            let wake = self.read.poll_timeout(self.now, &mut self.peers);
            if wake > end || self.read.is_done(self.now) {
                break;
            }
            assert!(wake > self.now, "a timer that is due at once would spin");
            self.now = wake;
            self.step(|read, now, context| read.on_timer(now, context));
        }
        self.now = end;
    }

    fn answer(&mut self, request: usize, index: u64) {
        let results = self.read.sub_requests_of(request).iter().map(|_| Ok(answer_of(index))).collect();
        self.step(|read, now, context| read.on_answer(request, results, now, context));
    }

    fn refuse(&mut self, request: usize, code: ErrorCode) {
        let error = ErrorBody::new(code, "as the script says");
        let results = self.read.sub_requests_of(request).iter().map(|_| Err(error.clone())).collect();
        self.step(|read, now, context| read.on_answer(request, results, now, context));
    }

    fn fail(&mut self, request: usize, failure: PeerFailure) {
        let failure = RequestFailure::Peer(failure);
        self.step(|read, now, context| read.on_failure(request, failure, now, context));
    }

    fn finish(&mut self) -> (Vec<Option<u64>>, ReadStats) {
        let read = std::mem::replace(&mut self.read, MultiGet::new(std::iter::empty(), BootTime(0)));
        let Self { routes, peers, budget, now, .. } = self;
        let (answers, stats) = read.finish(*now, &mut ReadContext { routes, peers, budget, random: 7 }).unwrap();
        self.peers.check();
        (answers.into_iter().map(|answer| answer.map(|answer| answer.head.applied.0)).collect(), stats)
    }

    fn done(&self) -> bool {
        self.read.is_done(self.now)
    }

    /// The node that gets all sub-requests of a new read.
    fn first_choice(&mut self) -> NodeId {
        self.begin(4);
        assert_eq!(self.sent.len(), 1);
        let node = self.sent[0].1;
        self.answer(0, 1);
        node
    }
}

#[test]
fn one_request_to_the_local_zone_carries_all_sub_requests() {
    let mut script = Script::new(6);
    assert_eq!(script.sent, [(0, A, Reason::First)]);
    assert_eq!(script.read.sub_requests_of(0), [0, 1, 2, 3, 4, 5]);
    script.pass(0.5);
    script.answer(0, 9);
    assert!(script.done());
    let (answers, stats) = script.finish();
    assert_eq!(answers, [Some(9); 6]);
    assert_eq!((stats.requests, stats.hedges), (1, 0));
}

#[test]
fn an_empty_read_is_done_immediately() {
    let script = Script::new(0);
    assert!(script.done());
    assert!(script.sent.is_empty());
}

#[test]
fn an_oversized_request_is_divided() {
    let mut script = Script::new(0);
    let weight = SubRequestWeight { request_bytes: 64, answer_bytes: 1 << 20 };
    script.read =
        MultiGet::new((0..8).map(|at| (PartitionId(2 + at), weight)), script.now.plus(Duration::from_secs(1)));
    script.step(|read, now, context| read.start(now, context));
    assert_eq!(script.sent.len(), 2);
    assert!(script.sent.iter().all(|(_, node, _)| *node == A));
}

#[test]
fn a_slow_replica_is_hedged_in_another_zone_and_the_first_answer_wins() {
    let mut script = Script::new(3);
    script.pass(HEDGE_DELAY.1.as_secs_f64() * 1_000.0 - 0.1);
    assert_eq!(script.sent.len(), 1);
    script.pass(0.2);
    assert_eq!(script.sent[1..], [(1, B, Reason::Hedge)]);
    script.answer(1, 20);
    assert!(script.done());
    script.answer(0, 10);
    let (answers, stats) = script.finish();
    assert_eq!(answers, [Some(20); 3], "a later answer changes nothing");
    assert_eq!((stats.requests, stats.hedges), (2, 1));
}

#[test]
fn with_hedging_off_a_slow_replica_is_waited_for_until_its_node_is_ejected() {
    let mut script = Script::new(3);
    script.read.set_hedging(Hedging::Off);
    script.pass(19.9);
    assert_eq!(script.sent.len(), 1, "the budget is full, and not used");
    script.pass(0.2);
    assert_eq!(script.sent[1..], [(1, B, Reason::Ejected)]);
}

#[test]
fn only_what_is_still_missing_is_hedged() {
    let mut script = Script::new(3);
    // Node A serves one sub-request and fails two. They go to B, which is slow.
    let error = || Err(ErrorBody::new(ErrorCode::NotReady, "replaying"));
    let results = vec![error(), Ok(answer_of(1)), error()];
    script.step(|read, now, context| read.on_answer(0, results, now, context));
    assert_eq!(script.sent[1..], [(1, B, Reason::Retry)]);
    assert_eq!(script.read.sub_requests_of(1), [0, 2]);
    script.pass(6.0);
    assert_eq!(script.sent[2..], [(2, C, Reason::Hedge)]);
    assert_eq!(script.read.sub_requests_of(2), [0, 2]);
    script.answer(1, 2);
    assert_eq!(script.finish().0, [Some(2), Some(1), Some(2)]);
}

#[test]
fn without_budget_nothing_is_hedged_until_the_silent_peer_is_ejected() {
    let mut script = Script::new(2);
    while script.budget.spend() {}
    script.pass(19.9);
    assert_eq!(script.sent.len(), 1, "the budget is used up");
    script.pass(0.2);
    assert_eq!(script.sent[1..], [(1, B, Reason::Ejected)], "re-sends of ejected peers are outside the budget");
    script.answer(1, 5);
    let (answers, stats) = script.finish();
    assert_eq!(answers, [Some(5), Some(5)]);
    assert_eq!((stats.hedges, stats.ejected), (0, 1));
}

#[test]
fn a_dead_zone_costs_three_hedges_and_then_nothing() {
    let mut script = Script::new(0);
    for _ in 0..200 {
        script.begin(4);
        script.pass(0.6);
        script.answer(0, 1);
        script.finish();
        script.pass(14.0);
    }
    // Zone a falls silent. Reads come every 14 ms; the other zones answer within 1 ms.
    let mut late = 0;
    let mut hedges = 0;
    for _ in 0..350 {
        script.begin(4);
        let started = script.now;
        while !script.done() {
            script.pass(1.0);
            let others: Vec<usize> = script.sent.iter().filter(|(_, node, _)| *node != A).map(|sent| sent.0).collect();
            others.into_iter().for_each(|request| script.answer(request, 1));
        }
        late += u32::from(script.now.since(started) > Duration::from_millis(10));
        let (answers, stats) = script.finish();
        assert!(answers.iter().all(Option::is_some));
        hedges += stats.hedges;
        let rest = Duration::from_millis(14).saturating_sub(script.now.since(started));
        script.pass(rest.as_secs_f64() * 1_000.0);
    }
    assert_eq!(late, 0, "of 350 reads in the 5 s after the loss");
    assert!((1..=3).contains(&hedges), "{hedges} hedges, of a burst of {HEDGE_BURST}");
    assert!(script.peers.is_ejected(A));
}

#[test]
fn an_ejected_peer_is_asked_last_and_returns_after_good_pings() {
    let mut script = Script::new(1);
    script.fail(0, PeerFailure::Connection);
    assert_eq!(script.sent[1..], [(1, B, Reason::Retry)]);
    script.answer(1, 1);
    assert_eq!(script.first_choice(), B);
    for _ in 0..3 {
        script.pass(200.0);
        let now = script.now;
        assert_eq!(script.peers.pings_due(now), [A]);
        script.peers.on_ping(A, true, now);
    }
    assert_eq!(script.first_choice(), A);
    for node in [A, B, C] {
        script.peers.eject(node, script.now);
    }
    assert_eq!(script.first_choice(), A, "nothing else is left");
}

#[test]
fn where_all_are_ejected_a_read_is_not_sent_thrice_and_answers_bring_a_peer_back() {
    let mut script = Script::new(0);
    [A, B, C].into_iter().for_each(|node| script.peers.eject(node, script.now));
    script.begin(1);
    script.pass(19.9);
    assert_eq!(script.sent, [(0, A, Reason::First)]);
    script.pass(0.2);
    assert_eq!(script.sent[1..], [(1, B, Reason::Ejected)]);
    for _ in 0..PINGS_TO_RETURN {
        assert!(script.peers.is_ejected(A));
        assert_eq!(script.first_choice(), A);
    }
    assert!(!script.peers.is_ejected(A) && script.peers.is_ejected(B));
}

#[test]
fn where_all_are_ejected_reads_turn_to_the_one_that_answers() {
    let mut script = Script::new(0);
    [A, B, C].into_iter().for_each(|node| script.peers.eject(node, script.now));
    let mut asked = Vec::new();
    for _ in 0..12 {
        script.begin(1);
        asked.extend(script.sent.iter().map(|(_, node, _)| *node));
        match script.sent[0].1 {
            C => script.answer(0, 1),
            silent => script.peers.on_failure(silent, script.now, PeerFailure::Silent, script.now),
        }
    }
    assert_eq!(asked, [A, A, A, B, B, B, C, C, C, C, C, C]);
    assert!(!script.peers.is_ejected(C));
}

#[test]
fn a_long_stall_does_not_make_a_node_that_is_ejected_after_it_the_first_choice() {
    let mut script = Script::new(0);
    [A, B, C].into_iter().for_each(|node| script.peers.eject(node, script.now));
    (0..900).for_each(|_| script.begin(1));
    (0..PINGS_TO_RETURN).for_each(|_| assert_eq!(script.first_choice(), A));
    assert!(!script.peers.is_ejected(A));
    script.peers.eject(A, script.now);
    assert_eq!(script.first_choice(), B);
}

#[test]
fn reads_that_may_wait_also_rotate_among_ejected_nodes() {
    let mut script = Script::new(0);
    [A, B, C].into_iter().for_each(|node| script.peers.eject(node, script.now));
    for _ in 0..7 {
        let sub_requests = [(PartitionId(2), SubRequestWeight::default())].into_iter();
        script.read = MultiGet::new(sub_requests, script.now.plus(Duration::from_millis(10)));
        script.read.expect_waits();
        script.step(|read, now, context| read.start(now, context));
    }
    assert_eq!(script.sent.iter().map(|(_, node, _)| *node).collect::<Vec<_>>(), [A, A, A, B, B, B, C]);
}

/// Runs a read every 30 ms. The local zone responds to each one `after_ms` after its hedge was sent.
fn hedges_that_lose(script: &mut Script, reads: usize, after_ms: f64) {
    for _ in 0..reads {
        script.budget = HedgeBudget::default();
        script.begin(1);
        script.pass(HEDGE_DELAY.1.as_secs_f64() * 1_000.0 + after_ms);
        script.answer(0, 1);
        script.finish();
        script.pass(30.0);
    }
}

#[test]
fn hedges_that_had_no_time_to_be_answered_eject_nobody() {
    let mut script = Script::new(0);
    hedges_that_lose(&mut script, 100, 0.5);
    hedges_that_lose(&mut script, 4, 1.5);
    hedges_that_lose(&mut script, 1, 6.0);
    assert_eq!(script.sent[1], (1, B, Reason::Hedge));
    assert!(!script.peers.is_ejected(B));
}

#[test]
fn hedges_that_had_their_time_eject_a_silent_node() {
    let mut script = Script::new(0);
    hedges_that_lose(&mut script, 4, 6.0);
    assert!(script.peers.is_ejected(B));
}

#[test]
fn a_replica_that_is_not_ready_is_left_out_for_a_while() {
    let mut script = Script::new(4);
    script.refuse(0, ErrorCode::NotReady);
    assert_eq!(script.sent[1..], [(1, B, Reason::Retry)]);
    script.answer(1, 1);
    assert_eq!(script.first_choice(), B);
    script.pass(600.0);
    assert_eq!(script.first_choice(), A);
}

#[test]
fn a_read_that_all_replicas_refuse_asks_ever_more_rarely_until_its_deadline() {
    let mut script = Script::new(2);
    let start = script.now;
    let mut refused = 0;
    while !script.done() {
        while refused < script.sent.len() {
            script.refuse(script.sent[refused].0, ErrorCode::NoQuorum);
            refused += 1;
        }
        script.pass(0.5);
    }
    assert!(script.now.since(start) >= Duration::from_millis(50), "it gave up after {:?}", script.now.since(start));
    assert!((10..=18).contains(&refused), "{refused} requests in 50 ms");
    let nodes: Vec<_> = script.sent.iter().map(|sent| sent.1).collect();
    assert_eq!(nodes[..6], [A, B, C, A, B, C]);
    assert_eq!(script.read.last_errors().count(), 2);
    assert_eq!(script.finish().0, [None, None]);
}

#[test]
fn a_partition_that_comes_back_before_the_deadline_is_asked_once_more() {
    for back_ms in [2, 15, 500, 1_000, 1_500, 1_900] {
        let mut script = Script::new(2);
        script.begin_for(2, Duration::from_secs(2));
        let start = script.now;
        let mut answered = 0;
        while !script.done() {
            for request in std::mem::replace(&mut answered, script.sent.len())..script.sent.len() {
                match script.now.since(start) < Duration::from_millis(back_ms) {
                    true => script.refuse(script.sent[request].0, ErrorCode::NoQuorum),
                    false => script.answer(script.sent[request].0, 1),
                }
            }
            script.pass(0.5);
        }
        assert_eq!(script.finish().0, [Some(1), Some(1)], "back after {back_ms} ms of 2,000");
    }
}

#[test]
fn an_overloaded_cluster_is_not_asked_more_than_the_budget_allows() {
    let mut script = Script::new(4);
    script.refuse(0, ErrorCode::Overloaded);
    assert_eq!(script.sent[1..], [(1, B, Reason::Retry)], "four sections for one token");
    while script.budget.spend() {}
    script.refuse(1, ErrorCode::Overloaded);
    assert_eq!(script.sent.len(), 2);
    script.pass(10.0);
    assert_eq!(script.sent.len(), 3, "after a pause");
}

#[test]
fn a_read_that_is_told_to_retry_after_its_deadline_ends_immediately() {
    let mut script = Script::new(4);
    while script.budget.spend() {}
    let error = ErrorBody { retry_after_ms: 60_000, ..ErrorBody::new(ErrorCode::Overloaded, "") };
    script.step(|read, now, context| read.on_failure(0, RequestFailure::Refused(error), now, context));
    assert!(script.read.is_done(script.now) && script.sent.len() == 1);
}

#[test]
fn a_stale_map_is_fetched_again_and_the_new_one_is_followed() {
    let mut script = Script::new(1);
    for request in 0..3 {
        script.refuse(request, ErrorCode::NotHere);
    }
    assert_eq!(script.maps_wanted, [MapVersion(5)], "once");
    assert_eq!(script.sent.len(), 3);
    let mut map = map_of(8);
    map.version = MapVersion(6);
    map.nodes.push(stoa_protocol::map::NodeInfo {
        id: NodeId(4),
        zone: "a".into(),
        addr: map.nodes[0].addr,
        incarnation: 4,
    });
    map.sets[0].partitions[0].replicas[0].node = NodeId(4);
    script.routes = Routes::new(map, "a", 0);
    script.step(|read, now, context| read.on_map(now, context));
    assert_eq!(script.sent[3..], [(3, NodeId(4), Reason::Retry)]);
    script.answer(3, 8);
    assert_eq!(script.finish().0, [Some(8)]);
}

#[test]
fn a_partition_that_the_map_lacks_waits_for_a_newer_map() {
    let mut script = Script::new(9); // the ninth has no replicas
    assert_eq!(script.maps_wanted, [MapVersion(5)]);
    script.answer(0, 1);
    assert!(!script.done());
    script.pass(50.0);
    assert!(script.done());
    let (answers, _) = script.finish();
    assert_eq!(answers.iter().filter(|answer| answer.is_none()).count(), 1);
}

#[test]
fn the_deadline_brings_a_partial_answer() {
    let mut script = Script::new(2);
    let results = vec![Ok(answer_of(3)), Err(ErrorBody::new(ErrorCode::NotCaughtUp, "behind"))];
    script.step(|read, now, context| read.on_answer(0, results, now, context));
    script.pass(49.9);
    assert!(!script.done());
    script.pass(0.2);
    assert!(script.done());
    assert_eq!(script.finish().0, [Some(3), None]);
}

#[test]
fn a_rejection_ends_the_read_with_the_nodes_error() {
    let mut script = Script::new(2);
    script.refuse(0, ErrorCode::Forbidden);
    assert!(script.done());
    let Script { routes, mut peers, mut budget, now, read, .. } = script;
    let mut context = ReadContext { routes: &routes, peers: &mut peers, budget: &mut budget, random: 7 };
    let error = read.finish(now, &mut context).unwrap_err();
    assert_eq!(error.code, ErrorCode::Forbidden);
}

#[test]
fn the_rows_of_a_lagging_replica_are_no_fallback_for_a_dropped_group() {
    let mut script = Script::new(1);
    script.read.expect_lag_reports(OnStale::Serve);
    let mut lagging = answer_of(1);
    lagging.head.stale = true;
    script.step(|read, now, context| read.on_answer(0, vec![Ok(lagging)], now, context));
    script.refuse(1, ErrorCode::NotFound);
    assert!(script.done());
    let Script { routes, mut peers, mut budget, now, read, .. } = script;
    let mut context = ReadContext { routes: &routes, peers: &mut peers, budget: &mut budget, random: 7 };
    assert_eq!(read.finish(now, &mut context).unwrap_err().code, ErrorCode::NotFound);
}

#[test]
fn two_dead_zones_leave_the_third() {
    let mut script = Script::new(2);
    assert!(SILENCE_MIN * 2 < Duration::from_millis(50));
    script.pass(6.0);
    assert_eq!(script.sent[1], (1, B, Reason::Hedge));
    script.pass(30.0);
    assert_eq!(script.sent.last().map(|sent| sent.1), Some(C));
    script.answer(2, 4);
    assert_eq!(script.finish().0, [Some(4), Some(4)]);
}

#[test]
fn a_read_that_needs_leaders_asks_them_first_and_takes_their_waiting_for_no_silence() {
    let mut script = Script::new(0);
    let sub_requests = (0..2).map(|at| (PartitionId(2 + at), SubRequestWeight::default()));
    script.read = MultiGet::new(sub_requests, script.now.plus(Duration::from_millis(200)));
    script.read.expect_waits();
    script.read.prefer(|partition| (partition == PartitionId(2)).then_some(C));
    while script.budget.spend() {}
    script.step(|read, now, context| read.start(now, context));
    assert_eq!(
        script.sent,
        [(0, A, Reason::First), (1, C, Reason::First)],
        "the nearest, where the leader is not known"
    );
    script.answer(0, 1);
    script.pass(99.0);
    assert!(!script.peers.is_ejected(C), "it may be waiting for its quorum");
    assert_eq!(script.sent.len(), 2);
    script.pass(2.0);
    assert!(script.peers.is_ejected(C), "by half of the time it must have answered");
    assert_eq!(script.sent[2..], [(2, A, Reason::Ejected)]);
    script.answer(2, 7);
    assert_eq!(script.finish().0, [Some(7), Some(1)]);
}

#[test]
fn a_replica_that_is_too_old_is_left_for_another_one() {
    let mut script = Script::new(2);
    script.refuse(0, ErrorCode::Stale);
    assert_eq!(script.sent[1..], [(1, B, Reason::Retry)]);
    script.refuse(1, ErrorCode::Stale);
    assert_eq!(script.sent[2..], [(2, C, Reason::Retry)]);
    script.answer(2, 3);
    assert_eq!(script.finish().0, [Some(3), Some(3)]);
}

impl Script {
    fn decline(&mut self, request: usize) {
        assert!(self.read.avoids_cold(request));
        let results = self.read.sub_requests_of(request).iter().map(|_| Err(cold_replica())).collect();
        self.step(|read, now, context| read.on_answer(request, results, now, context));
    }

    /// The node of each request so far, and whether it may decline.
    fn hints(&self) -> Vec<(NodeId, bool)> {
        self.sent.iter().map(|(request, node, _)| (*node, self.read.avoids_cold(*request))).collect()
    }
}

#[test]
fn a_cold_replica_is_skipped_for_a_while() {
    let mut script = Script::new(2);
    script.decline(0);
    assert_eq!(script.hints(), [(A, true), (B, true)]);
    script.answer(1, 1);
    script.begin(2);
    assert_eq!(script.hints(), [(B, true)]);
    script.answer(0, 1);
    script.now = script.now.plus(UNREADY_FOR);
    script.begin(2);
    assert_eq!(script.hints(), [(A, true)]);
}

#[test]
fn the_nearest_replica_serves_when_all_are_cold() {
    let mut script = Script::new(2);
    (0..3).for_each(|request| script.decline(request));
    assert_eq!(script.hints(), [(A, true), (B, true), (C, true), (A, false)]);
    script.answer(3, 1);
    script.begin(2);
    assert_eq!(script.hints(), [(A, false)]);
}

#[test]
fn a_replica_declines_once_however_slow_the_others_are() {
    let mut script = Script::new(0);
    script.begin_for(1, Duration::from_secs(60));
    for request in 0..3 {
        script.now = script.now.plus(UNREADY_FOR);
        script.decline(request);
    }
    assert_eq!(script.hints(), [(A, true), (B, true), (C, true), (A, false)]);
}

#[test]
fn a_cold_replica_serves_when_the_warm_one_is_overloaded() {
    let mut script = Script::new(1);
    while script.budget.spend() {}
    script.decline(0);
    script.refuse(1, ErrorCode::Overloaded);
    assert_eq!(script.hints(), [(A, true), (B, true), (A, false)]);
}

#[test]
fn a_cold_replica_is_asked_again_without_a_pause_when_the_others_fail() {
    let mut script = Script::new(1);
    script.decline(0);
    script.fail(1, PeerFailure::Connection);
    script.refuse(2, ErrorCode::NotReady);
    assert_eq!(script.hints(), [(A, true), (B, true), (C, true), (A, false)]);
}

#[test]
fn a_hedge_that_is_declined_goes_to_the_next_replica() {
    let mut script = Script::new(1);
    script.pass(5.0);
    script.decline(1);
    assert_eq!(script.hints(), [(A, true), (B, true), (C, true)]);
}

#[test]
fn only_sub_requests_without_an_alternative_accept_a_cold_replica() {
    let mut script = Script::new(0);
    [B, C].into_iter().for_each(|node| script.peers.on_unready(node, PartitionId(3), script.now));
    script.begin(3);
    assert_eq!(script.hints(), [(A, true), (A, false)]);
    assert_eq!(script.read.sub_requests_of(1), [1]);
}

#[test]
fn a_read_that_accepts_cold_replicas_lets_none_decline() {
    let mut script = Script::new(1);
    script.read.accept_cold();
    script.fail(0, PeerFailure::Connection);
    assert_eq!(script.hints(), [(A, true), (B, false)]);
}
