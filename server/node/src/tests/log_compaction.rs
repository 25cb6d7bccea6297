//! When nodes compact their logs, and what they report if they cannot.

use bytes::Bytes;
use stoa_protocol::PartitionId;
use stoa_protocol::health::Cause;

use super::cluster::{Cluster, TestNode, until};
use crate::replicas::{Failure, StartupCatchUp};

fn gauge(node: &TestNode, name: &str) -> f64 {
    let family = node.gather().into_iter().find(|family| family.name() == name).unwrap();
    family.get_metric()[0].get_gauge().get_value()
}

#[tokio::test]
async fn there_is_no_budget_while_replicas_catch_up_after_a_start() {
    let mut cluster = Cluster::formed(1, 3).await;
    let budget = cluster.options(1).replay_log_bytes;
    for node in 1..=3 {
        cluster.stop(node).await;
    }
    // On its own, it has no leader to catch up with.
    let node = cluster.start(1).await;
    let mut first = StartupCatchUp::of(&node.services.replicas.table);
    assert_eq!(node.services.maintenance.gc.replay_budget(&mut first), u64::MAX);
    for other in 2..=3 {
        cluster.start(other).await;
    }
    cluster.settle().await;
    assert_eq!(node.services.maintenance.gc.replay_budget(&mut first), budget);
}

#[tokio::test]
async fn a_log_at_its_size_limit_is_a_fault_until_it_has_space() {
    const UNUSED_GROUP: u64 = 1 << 40;
    let mut cluster = Cluster::formed(1, 3).await;
    cluster.stop(1).await;
    let mut options = cluster.options(1);
    options.wal.max_live_bytes = 1 << 20;
    let node = cluster.start_with(options).await.unwrap();
    until("a healthy node", || node.faults().is_empty()).await;

    node.wal().append(UNUSED_GROUP, vec![(1, Bytes::from(vec![0; 1 << 20]))], drop).unwrap();
    until("a log that rejects writes", || node.wal().admit(1).is_err()).await;
    assert!(node.faults().iter().any(|fault| fault.cause == Cause::LogFull), "{:?}", node.faults());
    assert_eq!(gauge(&node, "stoa_log_full"), 1.0);
    assert!(!cluster.node(2).cluster_health().await.unwrap().is_healthy());

    node.wal().forget(UNUSED_GROUP).await.unwrap();
    node.wal().rewrite().await.unwrap();
    until("a healthy node", || node.faults().is_empty()).await;
    assert_eq!(gauge(&node, "stoa_log_full"), 0.0);
}

#[tokio::test]
async fn snapshots_replace_the_entries_of_a_segment_that_is_damaged_while_the_node_runs() {
    let mut cluster = Cluster::formed(2, 3).await;
    let files = std::fs::read_dir(cluster.dir(1).join("wal")).unwrap().map(|file| file.unwrap().path());
    let oldest = files.min().unwrap();
    std::os::unix::fs::FileExt::write_all_at(&std::fs::File::options().write(true).open(&oldest).unwrap(), b"rot", 0)
        .unwrap();
    let log = cluster.node(1).wal().clone();
    log.rewrite().await.unwrap();
    until("a clean log", || !log.stats().is_rewriting).await;
    assert_eq!(log.stats().segments_damaged, 1);
    assert!(!oldest.exists());

    cluster.stop(1).await;
    let node = cluster.start(1).await;
    cluster.settle().await;
    until("a healthy node", || node.faults().is_empty()).await;
}

#[tokio::test]
async fn a_replica_that_cannot_start_is_troubled_but_not_leaderless() {
    let cluster = Cluster::formed(1, 3).await;
    let node = cluster.node(1);
    node.services.replicas.table.fail_replica(PartitionId(99), Failure::of_log("its log is damaged".into()));
    until("leaders", || gauge(&node, "stoa_replicas_leaderless") == 0.0).await;
    assert!(gauge(&node, "stoa_replicas_troubled") >= 1.0);
}
