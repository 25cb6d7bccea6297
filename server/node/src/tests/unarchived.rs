//! The rows of an offline-only feature group, which no archiver takes.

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
        write(&writer, &client, id, 1, vec![Value::Int(id)]).await;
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

/// The number of rows that one node serves, from the start of the history up to its first gap.
async fn rows_on(cluster: &Cluster, node: u64) -> usize {
    let (asker, state) = (cluster.node(2), cluster.node(2).state());
    let group = state.followers[0].group;
    let start = state.log_marks().start_of(group).unwrap().ranges[0];
    let (mut after, mut rows) = (start.index, 0);
    loop {
        let request = ChangesRequest { group, incarnation: 0, wait_ms: 0, after: vec![(start.partition, Some(after))] };
        let response = asker.services.ctx.call(NodeId(node), BLOCKING_CHANNEL, Kind::Changes, &request, LIMIT).await;
        match ChangesAnswer::from_bytes(&response.unwrap()).unwrap().partitions.remove(0) {
            PartitionChanges::Found(range) if range.through > after => {
                rows += range.batches.iter().map(|batch| batch.rows.rows()).sum::<usize>();
                after = range.through;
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
async fn scans_and_snapshots_are_refused() {
    let (_cluster, client) = with_unarchived_rows().await;
    let cursor = client.scan_stored(GROUP).await.unwrap().cursor().clone();
    for scan in [client.scan(GROUP).await, client.resume_scan(GROUP, cursor).await] {
        assert!(matches!(scan, Err(ScanError::Unserved(why)) if why.contains("is offline-only")));
    }
    assert!(matches!(client.changes(GROUP, After::Snapshot).await, Err(ChangesError::Unserved(_))));
}
