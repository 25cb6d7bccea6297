//! Concurrent small writes through one client, and the clock that gives them their event times.

use futures_util::future::join_all;

use super::*;

const LATENCY: Duration = Duration::from_millis(2);

/// A cluster that takes a while to respond, a writer, and 200 keys of one partition.
async fn setup() -> (Cluster, GroupWriter<Cluster>, Vec<i64>) {
    let cluster = Cluster::new();
    let group = cluster.client().await.group("test/product@1").await.unwrap();
    let ids = (1_000..).filter(|id| batch(&cluster, *id).0 == batch(&cluster, 0).0).take(200).collect();
    set_all(&cluster, &NodeBehavior::Slow(LATENCY));
    (cluster, group.writer(&["p_name", "p_units"], WriterOptions::default()).unwrap(), ids)
}

async fn write(writer: &GroupWriter<Cluster>, id: i64) -> Result<u32, WriteError> {
    writer.write_rows(&[row(id, id)]).await?.remove(0).result.map(|answer| answer.applied)
}

fn is_written(cluster: &Cluster, id: i64) -> bool {
    cluster.state().rows.get(&(product().id, key(id))) == Some(&(id as i32))
}

#[tokio::test(start_paused = true)]
async fn concurrent_writes_share_requests() {
    let (cluster, writer, ids) = setup().await;
    let results = join_all(ids.iter().map(|id| write(&writer, *id))).await;
    assert!(results.iter().all(|applied| *applied == Ok(1)));
    assert!(ids.iter().all(|id| is_written(&cluster, *id)));
    assert_eq!(cluster.state().batches, 1 + 199_usize.div_ceil(64));
}

#[tokio::test(start_paused = true)]
async fn writes_of_different_features_are_not_combined() {
    let cluster = Cluster::new();
    let group = cluster.client().await.group("test/product@1").await.unwrap();
    set_all(&cluster, &NodeBehavior::Slow(LATENCY));
    let writers = ["p_units", "p_name"].map(|name| group.writer(&[name], WriterOptions::default()).unwrap());
    let rows = [WriteRow { values: Some(vec![Value::Null]), ..row(1, 1) }];
    join_all(writers.iter().cycle().take(10).map(|writer| writer.write_rows(&rows))).await;
    assert_eq!(cluster.state().batches, 4);
}

#[tokio::test(start_paused = true)]
async fn after_a_rejection_each_batch_is_sent_alone() {
    let (cluster, writer, ids) = setup().await;
    let rejected = NodeBehavior::Refusing(ErrorCode::BadRequest);
    cluster.state().write_behaviors.extend([NodeBehavior::Slow(LATENCY), rejected.clone(), rejected]);
    let results = join_all(ids[..4].iter().map(|id| write(&writer, *id))).await;
    assert_eq!(results.iter().filter(|result| result.is_err()).count(), 1);
    assert!(ids.iter().zip(&results).all(|(id, result)| is_written(&cluster, *id) == result.is_ok()));
}

#[tokio::test(start_paused = true)]
async fn a_lost_response_leaves_every_outcome_unknown_and_resends_nothing() {
    let (cluster, writer, ids) = setup().await;
    cluster.state().write_behaviors.extend([NodeBehavior::Slow(LATENCY), NodeBehavior::LosingResponses]);
    let results = join_all(ids[..4].iter().map(|id| write(&writer, *id))).await;
    assert!(results[1..].iter().all(|result| result.as_ref().is_err_and(WriteError::may_have_happened)));
    assert_eq!(cluster.state().batches, 2);
}

#[tokio::test(start_paused = true)]
async fn cancelling_a_call_does_not_affect_the_others() {
    // While it waits in the queue, and after it has sent the shared request.
    for (cancel_after, was_sent) in [(LATENCY / 2, false), (LATENCY * 3 / 2, true)] {
        let (cluster, writer, ids) = setup().await;
        let cancelled = async { stoa_env::timeout(cancel_after, write(&writer, ids[1])).await };
        let (first, cancelled, last) = tokio::join!(biased; write(&writer, ids[0]), cancelled, write(&writer, ids[2]));
        assert_eq!((first, cancelled.is_err(), last), (Ok(1), true, Ok(1)));
        assert_eq!(is_written(&cluster, ids[1]), was_sent);
    }
}

#[tokio::test(start_paused = true)]
async fn a_stuck_request_does_not_hold_up_later_writes() {
    let (cluster, writer, ids) = setup().await;
    cluster.state().write_behaviors.push_back(NodeBehavior::Silent);
    tokio::select! {
        biased;
        _ = write(&writer, ids[0]) => panic!("the second write waited for the first"),
        second = write(&writer, ids[1]) => assert_eq!(second, Ok(1)),
    }
}

#[tokio::test(start_paused = true)]
async fn cluster_time_follows_the_nodes_and_is_rarely_requested() {
    let cluster = Cluster::new();
    let client = cluster.client().await;
    // The local clock shows 1970.
    cluster.state().time_us = 5_000_000_000;
    assert_eq!(client.cluster_time_us().await, 5_000_000_000);
    cluster.asked(Kind::NewestSession);
    stoa_env::sleep(Duration::from_secs(1)).await;
    assert_eq!(client.cluster_time_us().await, 5_001_000_000);
    assert_eq!(cluster.asked(Kind::NewestSession), []);

    cluster.state().time_us = 7_000_000_000;
    stoa_env::sleep(Duration::from_secs(10)).await;
    assert_eq!(client.cluster_time_us().await, 7_000_000_000);
    // Slightly behind the running estimate.
    stoa_env::sleep(Duration::from_millis(9_999)).await;
    let before = client.cluster_time_us().await;
    cluster.state().time_us = before - 300_000;
    stoa_env::sleep(Duration::from_millis(1)).await;
    assert_eq!(client.cluster_time_us().await, before + 1);

    set_all(&cluster, &NodeBehavior::Down);
    stoa_env::sleep(Duration::from_secs(10)).await;
    assert!((7_019_000_000..7_021_000_000).contains(&client.cluster_time_us().await));
    set_all(&cluster, &NodeBehavior::Healthy);
    cluster.state().time_us = 9_000_000_000;
    stoa_env::sleep(Duration::from_secs(1)).await;
    assert_eq!(client.cluster_time_us().await, 9_000_000_000, "a failed sync is retried soon");
}
