//! Reads from ten nodes per zone.

use stoa_client::ViewAnswer;

use super::*;

/// Reads 100 rows of two feature groups and checks them. Also returns the number of sub-requests in each request.
async fn read(prepare: impl FnOnce(&Cluster)) -> (ViewAnswer, Vec<usize>) {
    let cluster = Cluster::new();
    cluster.state().is_large = true;
    let view = cluster.client().await.view("test/rank@1").await.unwrap();
    prepare(&cluster);
    let mut rows = Rows::new(&["product_id", "household_id"]);
    (0..100_i64).for_each(|id| rows.push(&[id.into(), (99 - id).into()]).unwrap());
    let answer = view.get(&rows, &ReadOptions::default()).await.unwrap();
    for row in 0..100 {
        let values = ["p_units", "h_units"].map(|name| answer.column(name).unwrap().i64(row));
        assert_eq!(values, [Some(row as i64), Some(1_099 - row as i64)]);
    }
    (answer, cluster.state().sections.clone())
}

#[tokio::test(start_paused = true)]
async fn each_node_gets_one_sub_request_per_feature_group() {
    assert_eq!(read(|_| ()).await.1, [2; 10]);
}

#[tokio::test(start_paused = true)]
async fn hedges_and_retries_go_to_the_replicas_of_each_partition_and_are_merged_too() {
    let (hedged, sub_requests) = read(|cluster| cluster.set(4, NodeBehavior::Silent)).await;
    assert!(hedged.stats().hedges > 1);
    assert_eq!(sub_requests, vec![2; 9 + hedged.stats().hedges as usize]);
    let (retried, sub_requests) = read(|cluster| (1..=10).for_each(|node| cluster.set(node, NodeBehavior::Down))).await;
    assert_eq!(sub_requests, vec![2; retried.stats().retries as usize]);
}

#[tokio::test(start_paused = true)]
async fn a_declined_sub_request_is_repeated_by_partition() {
    let (_, sub_requests) = read(|cluster| _ = cluster.state().declining.insert(4)).await;
    assert!(sub_requests[10..].iter().any(|count| *count > 2));
}

#[tokio::test(start_paused = true)]
async fn the_freshest_lagging_replica_wins_although_the_nodes_have_different_partitions() {
    let lag = |node| (node, if node <= 10 { 9 } else { 3 });
    let (answer, _) = read(|cluster| cluster.state().lagging = (1..=30).map(lag).collect()).await;
    assert_eq!(answer.age_max(), Some(Duration::from_secs(3)));
}
