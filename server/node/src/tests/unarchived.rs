//! The rows of an offline-only feature group, which no archiver takes.

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use stoa_client::{After, ChangesError, ScanError, WriterOptions};
use stoa_definitions::{Changes, Delete, parse_extended};
use stoa_protocol::change_stream::{ChangesAnswer, ChangesRequest, PartitionChanges};
use stoa_protocol::message::{Kind, ReplaceReplica};
use stoa_protocol::{LogIndex, NodeId, Value, Wire};

use super::cluster::{Cluster, until};
use super::fixture::shop;
use super::schemas::{LIMIT, TestClient, client, write};
use crate::context::BLOCKING_CHANNEL;

const GROUP: &str = "shop/row@1";
const ROWS: usize = 5;
/// The value of every row.
const NUMBER: i64 = 0x1122_3344_5566_7788;

async fn with_unarchived_rows() -> (Cluster, TestClient) {
    let cluster = Cluster::formed(1, 3).await;
    let client = client(&cluster).await;
    let wanted = parse_extended("", concat!(shop!(), "event_time: at\nhistory: true\nonline: false\n")).unwrap();
    let request = Changes::find_extended(&client, wanted, Delete::Nothing).await.unwrap().request_extended();
    client.change_extended(&request, LIMIT).await.unwrap();
    until("all nodes know the archiver", || (1..=3).all(|node| !cluster.node(node).state().followers.is_empty())).await;
    let group = client.group(GROUP).await.unwrap();
    let writer = group.writer(&["number"], WriterOptions { deadline: LIMIT, ..WriterOptions::default() }).unwrap();
    for id in 0..ROWS as i64 {
        write(&writer, &client, id, 1, vec![Value::Int(NUMBER)]).await;
    }
    (cluster, client)
}

/// Moves all rows from the logs to the spools.
async fn compact(cluster: &Cluster) {
    let hosted = [1, 2, 3].map(|node| cluster.node(node).services.replicas.table.all_hosted().remove(0));
    let end = hosted.iter().map(|hosted| hosted.view.reader().applied()).max().unwrap();
    for (node, hosted) in (1..).zip(hosted) {
        let replica = &hosted.replica;
        replica.wait_applied(end, LIMIT).await.unwrap();
        replica.start_snapshot().await;
        until("the snapshot is written", || replica.has_snapshot_of(end)).await;
        assert!(cluster.node(node).services.reads.streams.spool_before(|_| Some(end)).await.is_empty());
        replica.compact_through(end).await;
        until("the log is compacted", || replica.is_compacted_through(end)).await;
    }
}

/// Changes a bit of a row in each file of a directory that has one, and returns those files.
fn corrupt(dir: &Path, prefix: &str) -> Vec<PathBuf> {
    let files = dir.read_dir().unwrap().map(|entry| entry.unwrap());
    let files = files.filter(|file| file.file_name().to_str().unwrap().starts_with(prefix)).map(|file| file.path());
    let change = |path: &PathBuf| {
        let bytes = std::fs::read(path).unwrap_or_default();
        let Some(at) = bytes.windows(8).position(|word| word == NUMBER.to_le_bytes()) else { return false };
        std::fs::File::options().write(true).open(path).unwrap().write_all_at(&[bytes[at] ^ 1], at as u64).unwrap();
        true
    };
    files.filter(change).collect()
}

/// What one node answers to another, after an index or else from the start of the history.
async fn changes(cluster: &Cluster, (asker, node): (u64, u64), after: Option<LogIndex>) -> PartitionChanges {
    let (asker, state) = (cluster.node(asker), cluster.node(asker).state());
    let group = state.followers[0].group;
    let start = state.log_marks().start_of(group).unwrap().ranges[0];
    let after = vec![(start.partition, after.or(Some(start.index)))];
    let request = ChangesRequest { group, incarnation: 0, wait_ms: 0, after };
    let response = asker.services.ctx.call(NodeId(node), BLOCKING_CHANNEL, Kind::Changes, &request, LIMIT).await;
    ChangesAnswer::from_bytes(&response.unwrap()).unwrap().partitions.remove(0)
}

/// The number of rows that one node serves, from the start of the history up to its first gap.
async fn rows_on(cluster: &Cluster, node: u64) -> usize {
    let (mut after, mut rows) = (None, 0);
    loop {
        match changes(cluster, (2, node), after).await {
            PartitionChanges::Found(range) if Some(range.through) > after => {
                rows += range.batches.iter().map(|batch| batch.rows.rows()).sum::<usize>();
                after = Some(range.through);
            }
            _ => return rows,
        }
    }
}

#[tokio::test]
async fn a_move_ends_only_once_the_new_replica_has_the_rows() {
    let (mut cluster, client) = with_unarchived_rows().await;
    compact(&cluster).await;
    cluster.net.lose(4, Kind::Changes);
    cluster.start(4).await;
    until("node 4 has joined", || client.map().node(NodeId(4)).is_some()).await;
    let partition = client.map().sets[0].partitions[0].clone();
    let replica = partition.replicas.iter().find(|replica| replica.node == NodeId(1)).unwrap().id;
    client.replace_replica(ReplaceReplica { partition: partition.id, replica, to: NodeId(4) }, LIMIT).await.unwrap();
    until("it asks for the rows", || !cluster.net.channels_of(Kind::Changes).is_empty()).await;
    let learner = cluster.node(4).services.replicas.table.hosted(partition.id).unwrap();
    assert!(!learner.replica.is_receiving_snapshot() && learner.view.reader().applied() == LogIndex(0));
    drop(learner);

    cluster.stop(4).await;
    cluster.net.lose_nothing_more();
    cluster.start(4).await;
    until("the old replica is gone", || cluster.node(1).services.replicas.table.hosted(partition.id).is_none()).await;
    assert_eq!(rows_on(&cluster, 4).await, ROWS);
}

#[tokio::test]
async fn a_move_waits_for_its_outgoing_replica_if_the_other_spools_are_corrupt() {
    let (mut cluster, client) = with_unarchived_rows().await;
    compact(&cluster).await;
    let partition = client.map().sets[0].partitions[0].clone();
    let hosted = |cluster: &Cluster, node| cluster.node(node).services.replicas.table.hosted(partition.id);
    let metadata_leader = cluster.metadata_leader().await.info().id.0;
    let leads = |node: u64| node == metadata_leader || hosted(&cluster, node).unwrap().replica.is_leader();
    let holder = (1..=3).find(|node| !leads(*node)).unwrap();
    for node in (1..=3).filter(|node| *node != holder) {
        cluster.net.lose(node, Kind::Changes);
        assert_eq!(corrupt(&cluster.dir(node), "spool-").len(), 1);
        // A gap in the first answer would also cover the files after the corrupt one.
        assert!(matches!(changes(&cluster, (holder, node), None).await, PartitionChanges::Unavailable));
        assert!(matches!(changes(&cluster, (holder, node), None).await, PartitionChanges::Gone(_)));
    }

    let new = holder + 3;
    cluster.start(new).await;
    until("the new node has joined", || client.map().node(NodeId(new)).is_some()).await;
    cluster.net.cut(new, holder);
    let replica = partition.replicas.iter().find(|replica| replica.node == NodeId(holder)).unwrap().id;
    client.replace_replica(ReplaceReplica { partition: partition.id, replica, to: NodeId(new) }, LIMIT).await.unwrap();
    let has_asked_again = || cluster.net.sent_by(new, Kind::Changes) > 4;
    until("it has found the gap", || has_asked_again() || hosted(&cluster, holder).is_none()).await;
    cluster.net.cut_nothing_more();
    until("the old replica is gone", || hosted(&cluster, holder).is_none()).await;
    cluster.net.lose_nothing_more();
    assert_eq!(rows_on(&cluster, new).await, ROWS);
}

#[tokio::test]
async fn a_stopped_archiver_does_not_keep_a_damaged_segment() {
    let (mut cluster, _client) = with_unarchived_rows().await;
    let applied = |node| cluster.node(node).services.replicas.table.all_hosted()[0].view.reader().applied();
    until("all replicas have the rows", || applied(1) == applied(2) && applied(2) == applied(3)).await;
    let (dir, mut damaged) = (cluster.dir(1).join("wal"), Vec::new());
    until("the log has a row", || {
        damaged = corrupt(&dir, "");
        !damaged.is_empty()
    })
    .await;
    cluster.node(1).services.ctx.env.wal.rewrite().await.unwrap();
    until("the segment is deleted", || !damaged[0].exists()).await;
    assert_eq!(cluster.node(1).services.ctx.env.wal.stats().segments_damaged, 1);
    assert_eq!(rows_on(&cluster, 1).await, ROWS);
}

#[tokio::test]
async fn scans_and_snapshots_are_refused() {
    let (_cluster, client) = with_unarchived_rows().await;
    let cursor = client.scan_stored(GROUP).await.unwrap().cursor().clone();
    for scan in [client.scan(GROUP).await, client.resume_scan(GROUP, cursor).await] {
        assert!(matches!(scan, Err(ScanError::Unserved(why)) if why.contains("is offline-only")));
    }
    assert!(matches!(client.changes(GROUP, After::Snapshot).await, Err(ChangesError::Unserved(_))));
}
