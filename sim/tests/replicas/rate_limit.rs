//! The per-node transfer rate limit, in virtual time.

use std::ops::Range;
use std::time::Duration;

use stoa_protocol::map::ReplicaInfo;
use stoa_protocol::message::{MoveInfo, MoveStage};
use stoa_protocol::{NodeId, PartitionId, ReplicaId};
use stoa_raft::wal::RecoveredGroup;
use stoa_raft::{CompactionLimits, Replica};

use super::harness::*;
use super::{bytes, compact, disks};

const MIB: u64 = 1 << 20;

struct Nodes {
    net: Net,
    processes: Vec<Process>,
}

/// A group with one voter, and the replica that is to replace it.
struct Move {
    leader: Member,
    learner: Member,
}

impl Nodes {
    async fn without_flow_control(limits: &[u64]) -> Self {
        let (net, mut processes) = (Net::default(), Vec::new());
        for ((disk, limit), node) in disks(limits.len()).iter().zip(limits).zip(1..) {
            let options = stoa_raft::wal::WalOptions { queue_bytes: 16 << 20, ..wal_options() };
            let (process, _) = Process::open(disk, &net, node, options).await.unwrap();
            process.env.limit_transfers(*limit);
            processes.push(process);
        }
        Self { net, processes }
    }

    async fn new(limits: &[u64]) -> Self {
        let nodes = Self::without_flow_control(limits).await;
        nodes.processes.iter().for_each(|process| process.env.enable_flow_control());
        nodes
    }

    async fn group(&self, partition: u64, from: u64, to: u64) -> Move {
        let start = async |node: u64| {
            let (env, empty) = (&self.processes[node as usize - 1].env, &mut RecoveredGroup::default());
            let started = Replica::start(env, PartitionId(partition), ReplicaId(node), Tape::default(), empty).await;
            started.inspect(|member| self.net.add(member)).unwrap()
        };
        let (leader, learner) = (start(from).await, start(to).await);
        leader.initialize(&[(leader.id(), NodeId(from))]).await.unwrap();
        until("a leader", || leader.is_leader()).await;
        Move { leader, learner }
    }
}

impl Move {
    async fn with_snapshot(self, mib: u8) -> Self {
        write(&self.leader, vec![b'B', mib]).await;
        compact(&self.leader).await;
        self
    }

    async fn with_log(self, mib: u8) -> Self {
        for _ in 0..mib * 16 {
            write(&self.leader, bytes("entry", 64 << 10)).await;
        }
        self
    }

    async fn drive(&self, stage: MoveStage) {
        let info = |member: &Member| ReplicaInfo { id: member.id(), node: NodeId(member.id().0) };
        let (from, to) = (info(&self.leader), info(&self.learner));
        self.leader.drive_move(&MoveInfo { partition: self.leader.partition(), from, to, stage }, LIMIT).await.unwrap();
    }
}

#[allow(clippy::disallowed_methods)] // tokio's time is paused
async fn assert_takes(seconds: Range<f64>, work: impl Future<Output = ()>) {
    let start = tokio::time::Instant::now();
    work.await;
    let took = start.elapsed().as_secs_f64();
    assert!(seconds.contains(&took), "took {took} s of virtual time, expected {seconds:?}");
}

async fn copy(moves: &[Move]) {
    for one in moves {
        one.drive(MoveStage::Adding).await;
    }
    for Move { leader, learner } in moves {
        applied(learner, tape(leader).await.count).await;
        assert_eq!(tape(learner).await, tape(leader).await);
    }
}

#[test]
fn snapshots_and_logs_of_all_groups_share_the_senders_limit() {
    for (limit, seconds) in [(MIB, 12.5..14.5), (0, 0.0..1.0)] {
        run_process(async {
            let nodes = Nodes::new(&[limit, 0, 0]).await;
            let moves =
                [nodes.group(7, 1, 2).await.with_snapshot(9).await, nodes.group(8, 1, 3).await.with_log(4).await];
            assert_takes(seconds, copy(&moves)).await;
            assert_eq!(nodes.net.calls("begin"), 1);
            assert!(limit == 0 || nodes.net.calls("slice") == 9 * 16, "a slice was sent twice");
        });
    }
}

#[test]
fn all_senders_share_the_receivers_limit() {
    run_process(async {
        let nodes = Nodes::new(&[100 * MIB, 100 * MIB, MIB]).await;
        let moves = [nodes.group(7, 1, 3).await.with_snapshot(9).await, nodes.group(8, 2, 3).await.with_log(4).await];
        assert_takes(12.0..14.5, copy(&moves)).await;
        assert_eq!(nodes.net.calls("begin"), 1);
    });
}

#[test]
fn timer_granularity_does_not_lower_a_high_limit() {
    run_process(async {
        let nodes = Nodes::new(&[100 * MIB; 2]).await;
        assert_takes(0.38..0.48, copy(&[nodes.group(7, 1, 2).await.with_snapshot(40).await])).await;
    });
}

#[test]
fn older_nodes_get_whole_chunks_at_the_senders_limit() {
    run_process(async {
        let nodes = Nodes::without_flow_control(&[MIB, 0]).await;
        assert_takes(7.5..9.5, copy(&[nodes.group(7, 1, 2).await.with_snapshot(9).await])).await;
        assert_eq!(["slice", "reserve", "chunk"].map(|call| nodes.net.calls(call)), [0, 0, 4]);
    });
}

#[test]
fn a_transfer_survives_lost_answers_to_slices_and_reservations() {
    // Inside a chunk, at its end, and often enough to restart the transfer.
    for (skip, lost) in [(5, 2), (63, 2), (70, 12)] {
        run_process(async {
            let nodes = Nodes::new(&[MIB; 2]).await;
            nodes.net.lose("slice", skip, lost);
            nodes.net.lose("reserve", 3, 2);
            copy(&[nodes.group(7, 1, 2).await.with_snapshot(5).await]).await;
            assert!(nodes.net.calls("slice") <= 5 * 16 + lost + 8, "a complete chunk was sent again");
        });
    }
}

#[test]
fn a_learner_catches_up_with_writes_above_the_limit_and_the_log_stays_bounded() {
    run_process(async {
        let nodes = Nodes::new(&[MIB; 2]).await;
        let moved = nodes.group(7, 1, 2).await.with_snapshot(12).await;
        let bounds = CompactionLimits { after_max: 2 * MIB, kept_max: 0, lagging_max: 4 * MIB };
        moved.leader.compact_log(bounds).await;
        moved.drive(MoveStage::Adding).await;
        for _ in 0..120 {
            write(&moved.leader, bytes("3 MiB/s", 64 << 10)).await;
            moved.leader.compact_log(bounds).await;
            assert!(moved.leader.log_size().bytes <= bounds.lagging_max);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        assert_eq!(tape(&moved.learner).await, tape(&moved.leader).await);
        assert_eq!(nodes.net.calls("begin"), 1);
    });
}

#[test]
fn promotion_ends_a_learners_wait() {
    run_process(async {
        let nodes = Nodes::new(&[1 << 10; 2]).await;
        let moved = nodes.group(7, 1, 2).await.with_log(2).await;
        moved.drive(MoveStage::Adding).await;
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert!(tape(&moved.learner).await.count < 3);
        assert_takes(0.0..0.2, moved.drive(MoveStage::Switching)).await;
        assert_eq!(moved.leader.voters(), [(ReplicaId(2), NodeId(2))]);
    });
}

#[test]
fn voters_replicate_and_recover_without_the_limit() {
    run_process(async {
        let net = Net::default();
        let all = group(&disks(3), &net, &wal_options()).await;
        for (process, _) in &all {
            process.env.limit_transfers(1 << 10);
            process.env.enable_flow_control();
        }
        let (leader, (_, late)) = (leader(&all), all.iter().find(|(_, member)| !member.is_leader()).unwrap());
        net.cut(late.id().0, true);
        let writes = async {
            for _ in 0..20 {
                write(&leader, bytes("B\x09", 16 << 10)).await;
            }
        };
        assert_takes(0.0..0.5, writes).await;
        compact(&leader).await;
        net.cut(late.id().0, false);
        assert_takes(0.0..5.0, applied(late, 20)).await;
        assert_eq!(["slice", "reserve", "chunk"].map(|call| net.calls(call)), [0, 0, 4]);
    });
}
