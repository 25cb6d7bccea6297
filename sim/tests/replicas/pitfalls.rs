//! Provokes known pitfalls of openraft.

use std::time::Duration;

use stoa_protocol::ErrorCode;
use stoa_sim::environment::disk::SimDisk;

use super::harness::*;

async fn pause(ms: u64) {
    tokio::time::sleep(Duration::from_millis(ms)).await;
}

/// Stops a process and restarts it on the same disk.
async fn restart(process: Process, member: Member, net: &Net, node: u64) -> (Process, Member) {
    net.cut(node, true);
    member.shutdown().await;
    process.wal.close().await.unwrap();
    let started = start(&process.disk, net, node, wal_options()).await.unwrap();
    net.cut(node, false);
    started
}

#[test]
fn heartbeats_that_are_answered_after_their_interval_count_only_with_slack() {
    let disks: Vec<SimDisk> = (0..3).map(|_| SimDisk::new()).collect();
    let net = Net::default();
    run_process(async {
        let all = group(&disks, &net, &wal_options()).await;
        let (leader, timing) = (leader(&all), all[0].0.env.timing);
        let set_slack = |slack| all.iter().for_each(|(process, _)| process.env.batcher.set_extra_timeout(slack));
        set_slack(timing.overload_timeout_extension());
        // A heartbeat now takes between one and three intervals.
        net.set_speed(Some(600));
        pause(3_000).await;
        leader.read_index(timing.lease()).await.unwrap();
        set_slack(Duration::ZERO);
        pause(500).await;
        leader.read_index(timing.lease()).await.unwrap_err();
    });
}

#[test]
fn appends_stand_for_heartbeats_while_they_come() {
    let disks: Vec<SimDisk> = (0..3).map(|_| SimDisk::new()).collect();
    let net = Net::default();
    run_process(async {
        let all = group(&disks, &net, &wal_options()).await;
        let leader = leader(&all);
        write(&leader, "first").await;
        pause(10).await;
        let before = net.calls("heartbeat");
        for _ in 0..100 {
            write(&leader, "next").await;
            pause(10).await;
        }
        assert_eq!(net.calls("heartbeat") - before, 200, "the news of each commit, to two followers");
        pause(1_000).await;
        assert!(net.calls("heartbeat") - before > 200 + 14);
    });
}

#[test]
fn a_leader_that_has_just_been_elected_takes_two_commands_in_their_order_with_one_append() {
    let disks: Vec<SimDisk> = (0..3).map(|_| SimDisk::new()).collect();
    let net = Net::default();
    run_process(async {
        let all = group(&disks, &net, &wal_options()).await;
        let successor = all.iter().map(|(_, member)| member).find(|member| !member.is_leader()).unwrap();
        pause(100).await;
        net.set_speed(Some(10_000));
        assert!(leader(&all).start_leadership_transfer(successor.id()).await);
        until("it is elected", || successor.is_leader()).await;
        assert_eq!(successor.raft_status().quorum_age, None, "Raft would refuse a proposal");
        successor.propose("first".into(), LIMIT).await.unwrap();
        pause(100).await;
        let before = net.calls("append");
        successor.propose_behind(Some("a".into()), "b".into(), LIMIT).await.unwrap();
        assert_eq!(net.calls("append") - before, 2, "one for each follower");
        let sum = b"firstab".iter().fold(0, |sum, byte| sum * 31 + u64::from(*byte));
        assert_eq!(successor.query_machine(|tape: &Tape| (tape.count, tape.sum)).await.unwrap(), (3, sum));
    });
}

#[test]
fn a_replica_that_started_a_moment_ago_grants_no_vote_and_does_not_campaign() {
    let disks: Vec<SimDisk> = (0..3).map(|_| SimDisk::new()).collect();
    let net = Net::default();
    run_process(async {
        let mut all = group(&disks, &net, &wal_options()).await;
        write(&leader(&all), "one").await;
        let at = all.iter().position(|(_, member)| member.is_leader()).unwrap();
        let (_old, old_leader) = all.swap_remove(at);
        for (_, member) in &all {
            applied(member, 1).await;
        }
        // The third replica would campaign in 1000 to 1200 ms. The second restarts before that, and forgets that it has
        // just acknowledged the leader.
        net.cut(old_leader.id().0, true);
        pause(950).await;
        let (process, member) = all.remove(0);
        let node = member.id().0;
        let restarted = restart(process, member, &net, node).await;
        for ms in 0..600 {
            assert!(!all[0].1.is_leader() && !restarted.1.is_leader(), "a leader {ms} ms after the start");
            pause(1).await;
        }
        until("a leader once the silence is over", || all[0].1.is_leader() || restarted.1.is_leader()).await;
    });
}

#[test]
fn a_command_that_panics_or_cannot_be_read_halts_that_group_loudly_and_nothing_else() {
    for poison in ["PANIC", "UNREADABLE"] {
        let net = Net::default();
        let disk = SimDisk::new();
        run_process(async {
            let all = group(std::slice::from_ref(&disk), &net, &wal_options()).await;
            let (process, member) = &all[0];
            write(member, "one").await;
            assert!(member.propose(poison.into(), LIMIT).await.is_err(), "{poison}");
            until("the halt to be seen", || member.halt_reason().is_some()).await;
            assert_eq!(member.propose("two".into(), LIMIT).await.unwrap_err().code, ErrorCode::ReplicaOut);
            process.wal.save_vote(99, "another group's".into()).await.unwrap();
        });
    }
}

#[test]
fn leadership_goes_to_a_voter_that_has_caught_up_and_to_no_other() {
    let disks: Vec<SimDisk> = (0..3).map(|_| SimDisk::new()).collect();
    let net = Net::default();
    run_process(async {
        let all = group(&disks, &net, &wal_options()).await;
        let old = leader(&all);
        let (_, to) = all.iter().find(|(_, member)| !member.is_leader()).unwrap();
        net.cut(to.id().0, true);
        write(&old, "what the target lacks").await;
        assert!(!old.start_leadership_transfer(to.id()).await, "it lags");
        assert!(!old.start_leadership_transfer(stoa_protocol::ReplicaId(9)).await, "it is no voter");
        write(&old, "and the leader leads on").await;
        net.cut(to.id().0, false);
        applied(to, 2).await;
        for _ in 0..100 {
            if old.start_leadership_transfer(to.id()).await {
                break;
            }
            pause(10).await;
        }
        until("the target to lead", || to.is_leader() && !old.is_leader()).await;
    });
}

#[test]
fn a_transfer_whose_target_dies_costs_an_election_and_no_more() {
    let disks: Vec<SimDisk> = (0..3).map(|_| SimDisk::new()).collect();
    let net = Net::default();
    run_process(async {
        let all = group(&disks, &net, &wal_options()).await;
        let old = leader(&all);
        write(&old, "one").await;
        for (_, member) in &all {
            applied(member, 1).await;
        }
        pause(200).await;
        let (_, to) = all.iter().find(|(_, member)| !member.is_leader()).unwrap();
        net.cut(to.id().0, true);
        assert!(old.start_leadership_transfer(to.id()).await);
        let others = || all.iter().map(|(_, member)| member).filter(|member| member.id() != to.id());
        let mut took = 0;
        'write: loop {
            for member in others() {
                if member.propose("after".into(), Duration::from_millis(200)).await.is_ok() {
                    break 'write;
                }
            }
            pause(10).await;
            took += 1;
            assert!(took < 1_000, "nobody leads any more");
        }
        net.cut(to.id().0, false);
        applied(to, 2).await;
    });
}
