use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::join_all;
use stoa_env::RealClock;
use stoa_protocol::change_stream::PartitionChanges;
use stoa_protocol::message::{SessionSequence, WriteAnswer};
use stoa_protocol::{ClusterId, FeatureGroup, FeatureType, KeyType, LogIndex, NodeId, RowBatchBuilder, Value, Wire};
use stoa_store::StoreOptions;

use super::*;
use crate::machine::partition::PartitionMachine;
use crate::replica::changes::ChangeScan;
use crate::runtime::timing::RaftTiming;

const LIMIT: Duration = Duration::from_secs(60);

struct Leader {
    replica: Arc<Replica>,
    metadata: ClusterMetadata,
    /// The last index before the test's writes.
    start: LogIndex,
    _dir: tempfile::TempDir,
}

impl Leader {
    async fn start() -> Self {
        let (machine, _) = PartitionMachine::new(StoreOptions::default(), PACKING_VERSION, Arc::new(RealClock));
        // No entry counts as stalled, however slow the disk is.
        let timing =
            RaftTiming { heartbeat: LIMIT, election_min: LIMIT * 4, election_max: LIMIT * 8, ..RaftTiming::default() };
        let (_dir, replica) = crate::testing::start_machine(machine, timing).await;
        replica.initialize(&[(replica.id(), NodeId(1))]).await.unwrap();
        assert!(replica.wait_until(LIMIT, || replica.is_leader()).await);
        let [first, second] = [1, 2].map(|id| Command::Define(group(id)).encode());
        let start = replica.propose_behind(Some(first), second, LIMIT).await.unwrap().index;
        let mut metadata =
            ClusterMetadata::clone(&crate::machine::metadata::MetadataMachine::new(ClusterId(1), 1).1.borrow());
        metadata.cluster_version = PACKING_VERSION;
        Self { replica, metadata, start, _dir }
    }

    async fn write(&self, write: Command) -> Result<WriteAnswer, ErrorCode> {
        let proposed = self.replica.propose_write(None, write, &self.metadata, LIMIT).await.unwrap();
        proposed
            .reply
            .outcome
            .unwrap()
            .map(|bytes| WriteAnswer::from_bytes(&bytes).unwrap())
            .map_err(|error| error.code)
    }

    /// The event times of each batch in a feature group's change stream.
    async fn changes(&self, id: u64) -> Vec<Vec<i64>> {
        let last = self.replica.propose(Command::Noop.encode(), LIMIT).await.unwrap().index;
        self.replica.wait_applied(last, LIMIT).await.unwrap();
        let PartitionChanges::Found(found) = self.replica.changes(&group(id), self.start, &mut ChangeScan::default())
        else {
            panic!("the log is complete")
        };
        assert!(found.batches.is_sorted_by(|a, b| a.index < b.index));
        found.batches.iter().map(|of| (0..of.rows.rows()).map(|row| of.rows.event_time(row)).collect()).collect()
    }
}

fn group(id: u64) -> FeatureGroup {
    FeatureGroup::simple(id, "g", &[("id", KeyType::Bool)], &[("x", FeatureType::Int64)])
}

fn row(id: u64, event_us: i64, sequence: Option<u64>) -> Command {
    let mut batch = RowBatchBuilder::new(&group(id), &[0]);
    batch.upsert(&[0x10, 1], event_us, 0, &[Value::Int(7)]).unwrap();
    let step = sequence.map(|sequence| SessionSequence { session: 1, sequence });
    Command::Write { stamp_us: event_us, step, batch: batch.finish().unwrap() }
}

#[tokio::test]
async fn packed_writes_keep_their_outcomes_and_only_the_applied_ones_are_streamed() {
    let leader = Leader::start().await;
    // Each batch of the session starts an entry. An outcome has the entry, the applied rows and whether it is a
    // duplicate.
    let cases = [
        (row(1, 5, Some(1)), Ok((1, 1, false))),
        (row(2, 7, None), Ok((1, 1, false))),
        (row(1, 5, Some(1)), Ok((1, 0, true))),
        (row(1, 6, None), Ok((2, 1, false))),
        (row(1, 4, None), Ok((2, 0, false))),
        (row(1, 9, Some(3)), Err(ErrorCode::SessionGap)),
        (row(1, 8, None), Ok((3, 1, false))),
    ];
    let results = join_all(cases.iter().map(|(write, _)| leader.write(write.clone()))).await;
    for (result, (_, expected)) in results.into_iter().zip(cases) {
        assert_eq!(result.map(|of| (of.index.0 - leader.start.0, of.applied, of.repeated)), expected);
    }
    assert_eq!(leader.changes(1).await, [vec![5], vec![6, 4], vec![8]]);
    assert_eq!(leader.changes(2).await, [[7]]);
}

#[tokio::test]
async fn concurrent_writes_fill_entries_in_order_from_the_packing_version_on() {
    for (version, per_entry) in [(PACKING_VERSION - 1, 1), (PACKING_VERSION, Pack::WRITES_MAX)] {
        let (mut leader, times) = (Leader::start().await, Vec::from_iter(0..150));
        leader.metadata.cluster_version = version;
        join_all(times.iter().map(|time| leader.write(row(1, *time, None)))).await;
        assert_eq!(leader.changes(1).await, Vec::from_iter(times.chunks(per_entry)));
    }
}

#[tokio::test]
async fn writes_accumulate_behind_an_entry_in_flight_and_can_expire_or_be_cancelled() {
    let leader = Leader::start().await;
    let (resume, paused) = oneshot::channel::<()>();
    let pause = leader.replica.raft.external_state_machine_request(|_| Box::pin(paused.map(drop)));
    _ = leader.replica.context.run(pause).await;
    let mut writes = Vec::from_iter((0..4).map(|time| Box::pin(leader.write(row(1, time, None)))));
    for write in &mut writes {
        assert!(write.now_or_never().is_none());
        tokio::task::yield_now().await;
    }
    drop(writes.remove(2));
    let expired = leader.replica.propose_write(None, row(1, 9, None), &leader.metadata, Duration::from_millis(1)).await;
    assert_eq!(expired.unwrap_err().code, ErrorCode::NoQuorum);
    resume.send(()).unwrap();
    join_all(writes).await;
    assert_eq!(leader.changes(1).await, [vec![0], vec![1, 3]]);
}

#[tokio::test]
async fn no_write_is_packed_across_another_command_or_a_metadata_change() {
    let leader = Leader::start().await;
    let (old, mut new) = (&leader.metadata, leader.metadata.clone());
    new.map.version.0 += 1;
    let write = || row(1, 1, None);
    let commands = [(write(), old), (Command::Noop, old), (write(), old), (write(), &new), (write(), &new)];
    let results = join_all(commands.map(|(command, of)| leader.replica.propose_write(None, command, of, LIMIT))).await;
    let indexes = results.into_iter().map(|result| result.unwrap().reply.index.0 - leader.start.0);
    assert_eq!(Vec::from_iter(indexes), [1, 2, 3, 4, 4]);
}

#[tokio::test]
async fn a_shutdown_fails_queued_writes() {
    let leader = Leader::start().await;
    let queued = leader.replica.propose_write(None, row(1, 1, None), &leader.metadata, LIMIT);
    let (result, ()) = tokio::join!(biased; queued, leader.replica.shutdown());
    assert_eq!(result.unwrap_err().code, ErrorCode::Halted);
}
