//! The buffered writer for applications.

use std::collections::BTreeMap;

use stoa_client::{BufferError, BufferOptions, RowWriter};
use stoa_protocol::aggregate::state_feature;
use tokio::time::{sleep, timeout};

use super::*;

const SECOND: Duration = Duration::from_secs(1);

async fn open(configure: impl FnOnce(&mut BufferOptions)) -> (Cluster, RowWriter<Cluster>) {
    let (cluster, mut options) = (Cluster::new(), BufferOptions::default());
    cluster.state().rows.clear();
    configure(&mut options);
    let group = cluster.client().await.group("test/product@1").await.unwrap();
    (cluster, group.row_writer(&["p_name", "p_units"], options).unwrap())
}

async fn write(writer: &RowWriter<Cluster>, ids: impl IntoIterator<Item = i64>) {
    for id in ids {
        writer.write(&row(id, id)).await.unwrap();
    }
}

fn set_all(cluster: &Cluster, behavior: &NodeBehavior) {
    (1..=3).for_each(|node| cluster.set(node, behavior.clone()));
}

#[tokio::test(start_paused = true)]
async fn rows_are_sent_by_age_by_size_and_on_drop() {
    let (cluster, writer) = open(|options| options.linger = 10 * SECOND).await;
    write(&writer, 0..1_000).await;
    sleep(9 * SECOND).await;
    assert_eq!(cluster.state().batches, 0);
    sleep(2 * SECOND).await;
    assert_eq!((cluster.asked(Kind::Write).len(), cluster.state().rows.len()), (8, 1_000));
    write(&writer, [1; 10_000]).await;
    sleep(SECOND).await;
    assert_eq!(cluster.state().batches, 9);
    drop(writer);
    sleep(SECOND).await;
    assert_eq!(cluster.state().batches, 10);
}

#[tokio::test(start_paused = true)]
async fn a_quota_fills_the_buffer_and_fails_nothing() {
    let (cluster, writer) = open(|options| (options.bytes_max, options.deadline) = (20_000, SECOND)).await;
    set_all(&cluster, &NodeBehavior::Refusing(ErrorCode::QuotaExceeded));
    let mut writing = Box::pin(write(&writer, 0..5_000));
    assert!(timeout(10 * SECOND, &mut writing).await.is_err());
    assert!((20_000..25_000).contains(&writer.buffered_bytes()));
    set_all(&cluster, &NodeBehavior::Healthy);
    writing.await;
    writer.close().await.unwrap();
    assert_eq!(cluster.state().rows.len(), 5_000);
    assert_eq!(writer.write(&row(1, 1)).await, Err(BufferError::Closed));
}

#[tokio::test(start_paused = true)]
async fn a_rejected_row_fails_alone_and_every_call_reports_it_until_it_is_taken() {
    let (cluster, writer) = open(|_| ()).await;
    cluster.state().invalid.insert(key(77));
    assert!(matches!(writer.write(&row(1, i64::MAX)).await, Err(BufferError::Rows(_))));
    write(&writer, 0..500).await;
    for result in [writer.flush().await, writer.flush().await, writer.write(&row(500, 1)).await] {
        assert!(matches!(result, Err(BufferError::Failed { rows: 1, .. })));
    }
    assert_eq!(writer.take_failed()[0].rows.key(0), key(77));
    writer.flush().await.unwrap();
    assert_eq!(cluster.state().rows.len(), 499);
}

#[tokio::test(start_paused = true)]
async fn a_flush_fails_even_if_another_task_takes_the_failed_rows() {
    let (cluster, writer) = open(|_| ()).await;
    cluster.state().invalid.insert(key(1));
    write(&writer, [1]).await;
    let mut flush = Box::pin(writer.flush());
    assert!(futures_util::FutureExt::now_or_never(&mut flush).is_none());
    writer.wait_until_empty().await;
    assert_eq!(writer.take_failed().len(), 1);
    assert!(flush.await.is_err());
}

#[tokio::test(start_paused = true)]
async fn an_outage_returns_all_rows_after_one_deadline() {
    let (cluster, writer) = open(|options| options.deadline = 10 * SECOND).await;
    set_all(&cluster, &NodeBehavior::Down);
    write(&writer, 0..100).await;
    sleep(SECOND).await;
    write(&writer, 100..200).await;
    assert!(matches!(timeout(10 * SECOND, writer.flush()).await, Ok(Err(BufferError::Failed { rows: 200, .. }))));
    set_all(&cluster, &NodeBehavior::Healthy);
    writer.write_batches(&Vec::from_iter(writer.take_failed().into_iter().map(|of| of.rows))).await.unwrap();
    writer.flush().await.unwrap();
    assert_eq!(cluster.state().rows.len(), 200);
}

#[tokio::test(start_paused = true)]
async fn a_slow_partition_delays_neither_others_nor_an_earlier_flush() {
    let (cluster, writer) = open(|_| ()).await;
    write(&writer, [1]).await;
    let mut flush = Box::pin(writer.flush());
    assert!(futures_util::FutureExt::now_or_never(&mut flush).is_none());
    writer.wait_until_empty().await;
    cluster.state().write_behaviors.push_back(NodeBehavior::Silent);
    write(&writer, 0..100).await;
    sleep(SECOND / 10).await;
    assert_eq!(cluster.state().batches, 1 + 7);
    timeout(Duration::ZERO, flush).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_last_row_of_a_key_wins_through_lost_responses_elections_and_a_split() {
    let ((cluster, writer), mut expected) = (open(|_| ()).await, BTreeMap::new());
    for step in 0..3_000_i64 {
        let random = stoa_protocol::key::partition_hash(&step.to_le_bytes());
        let (id, features) = (step / 20 + (random % 8) as i64, &[0, 1][..(random >> 8) as usize % 3]);
        let values = Some([Value::Int(step), Value::Null][..features.len()].to_vec()).filter(|of| !of.is_empty());
        expected.insert((FeatureGroupId(11), key(id)), if values.is_some() { step as i32 } else { -1 });
        assert!(writer.try_write(features, &WriteRow { values, ..row(id, 0) }).unwrap());
        match (random >> 16) % 200 {
            _ if step == 1_500 => cluster.repartition(),
            0 => cluster.state().write_behaviors.push_back(NodeBehavior::LosingResponses),
            1 => cluster.state().leader = 1 + random % 3,
            2..6 => sleep(Duration::from_millis(6)).await,
            _ => {}
        }
    }
    writer.close().await.unwrap();
    assert_eq!(cluster.state().rows, expected);
}

#[tokio::test(start_paused = true)]
async fn alternating_features_do_not_fragment_the_batches_of_a_hot_key() {
    let (cluster, writer) = open(|_| ()).await;
    for event_time in 0..1_000 {
        let count = 1 + event_time as usize % 2;
        let row = WriteRow { event_time, values: Some(vec![Value::Null; count]), ..row(1, 0) };
        assert!(writer.try_write(&[0, 1][..count], &row).unwrap());
    }
    writer.flush().await.unwrap();
    assert_eq!(cluster.state().batches, 2);
}

#[tokio::test(start_paused = true)]
async fn events_are_applied_once_after_a_lost_response_and_an_evicted_session() {
    let (cluster, mut group) = (Cluster::new(), product());
    group.features.push(state_feature(&[]));
    assert!(group.has_aggregates());
    let writer = cluster.client().await.group_of(group).row_writer(&["p_units"], BufferOptions::default()).unwrap();
    cluster.state().write_behaviors.push_back(NodeBehavior::LosingResponses);
    for batches in 1..=2 {
        writer.write(&WriteRow { values: Some(vec![Value::Int(1)]), ..row(1, 0) }).await.unwrap();
        writer.flush().await.unwrap();
        assert_eq!(cluster.state().batches, batches);
        cluster.state().sessions.clear();
    }
}

#[test]
fn callers_do_not_wait_for_a_runtime_that_has_shut_down() {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    let writer = runtime().block_on(async {
        let (_, writer) = open(|_| ()).await;
        write(&writer, [1]).await;
        writer
    });
    assert_eq!(runtime().block_on(writer.flush()), Err(BufferError::Closed));
}
