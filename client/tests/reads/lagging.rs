//! Default reads while the nearest replica lags. Time is simulated.

use std::time::Duration;

use stoa_client::multi_get::{Hedging, ReadStats};
use stoa_client::{ReadOptions, ValueStatus, View};
use stoa_protocol::ErrorCode;
use stoa_protocol::message::Kind;
use stoa_protocol::read::{OnStale, ReadLevel};

use crate::rows;
use crate::support::{Cluster, NodeBehavior};

const MS: Duration = Duration::from_millis(1);

/// Nodes that decline multi-partition sub-requests.
const DECLINING: [&[u64]; 5] = [&[], &[1], &[2], &[2, 3], &[1, 2, 3]];

/// The client is in the zone of node 1, which is 60 entries behind.
async fn open(declining: &[u64]) -> (Cluster, View<Cluster>) {
    let cluster = Cluster::new();
    let view = cluster.client().await.view("test/rank@1").await.unwrap();
    cluster.state().lagging.insert(1, 60);
    cluster.state().declining.extend(declining);
    (cluster, view)
}

/// Asserts that a read succeeds in time. Returns how many entries it is behind, which makes it stale.
async fn read_with(view: &View<Cluster>, options: &ReadOptions) -> (u64, ReadStats) {
    let answer = view.get(&rows(0..20), options).await.unwrap();
    assert!(answer.is_complete() && answer.failure().is_none(), "{:?}", answer.failure());
    assert!(answer.stats().elapsed < options.deadline.min(MS * 300), "{:?}", answer.stats());
    let units = answer.column("p_units").unwrap();
    let lag = answer.position().parts().iter().map(|part| 100 - part.index.0).max().unwrap();
    let status = if lag == 0 { ValueStatus::Present } else { ValueStatus::Stale };
    (0..20).for_each(|row| assert_eq!((units.status(row), units.i64(row)), (status, Some(row as i64))));
    assert_eq!(answer.age_max().unwrap_or_default(), Duration::from_secs(lag));
    (lag, answer.stats())
}

async fn read(view: &View<Cluster>) -> u64 {
    read_with(view, &ReadOptions::default()).await.0
}

#[tokio::test(start_paused = true)]
async fn reads_move_to_a_fresher_replica_and_return_after_recovery() {
    for declining in DECLINING {
        let (cluster, view) = open(declining).await;
        for _ in 0..300 {
            assert_eq!(read(&view).await, 0, "{declining:?}");
        }
        cluster.state().lagging.clear();
        cluster.asked(Kind::Read);
        assert_eq!(read(&view).await, 0);
        assert!(cluster.asked(Kind::Read).iter().all(|node| *node == 1));
    }
}

#[tokio::test(start_paused = true)]
async fn failures_of_other_replicas_never_fail_a_read() {
    use ErrorCode::{Forbidden, NotHere, NotReady, Overloaded, QuotaExceeded};
    let refusals = [Overloaded, QuotaExceeded, Forbidden, NotReady, NotHere].map(NodeBehavior::Refusing);
    for behavior in [NodeBehavior::Silent, NodeBehavior::Down, NodeBehavior::Garbled, NodeBehavior::Slow(MS * 900)]
        .into_iter()
        .chain(refusals)
    {
        for declining in DECLINING {
            for (deadline, hedging) in [(3, Hedging::On), (10, Hedging::Off), (50, Hedging::On), (9_000, Hedging::Off)]
            {
                let (cluster, view) = open(declining).await;
                assert_eq!(read(&view).await, 0);
                (2..=3).for_each(|node| cluster.set(node, behavior.clone()));
                let options = ReadOptions { deadline: MS * deadline, hedging, ..ReadOptions::default() };
                for _ in 0..5 {
                    assert_eq!(read_with(&view, &options).await.0, 60, "{behavior:?}");
                }
            }
            for broken in 2..=3 {
                let (cluster, view) = open(declining).await;
                cluster.set(broken, behavior.clone());
                assert_eq!(read(&view).await, 0, "node {broken} is {behavior:?}, {declining:?} decline");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_fallback_survives_when_a_multi_partition_sub_request_is_divided() {
    let (cluster, view) = open(&[2, 3]).await;
    let all_fail = async {
        tokio::time::sleep(MS * 5).await;
        (1..=3).for_each(|node| cluster.set(node, NodeBehavior::Silent));
    };
    (2..=3).for_each(|node| cluster.set(node, NodeBehavior::Slow(MS * 10)));
    assert_eq!(tokio::join!(read(&view), all_fail).0, 60);
}

#[tokio::test(start_paused = true)]
async fn an_isolated_zone_stops_asking_other_zones_until_they_are_back() {
    for (deadline, pause) in [(5, 10), (50, 10), (50, 3_000), (5_000, 10)] {
        let (cluster, view) = open(&[]).await;
        (2..=3).for_each(|node| cluster.set(node, NodeBehavior::Silent));
        let options = ReadOptions { deadline: MS * deadline, ..ReadOptions::default() };
        for number in 0..200 {
            let (lag, stats) = read_with(&view, &options).await;
            assert!(lag == 60 && (number < 6 || stats.requests == 1), "read {number}: {stats:?}");
            tokio::time::sleep(MS * pause).await;
        }
        cluster.set(3, NodeBehavior::Healthy);
        tokio::time::sleep(MS * 400).await;
        assert_eq!(read(&view).await, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn the_freshest_replica_answers_when_all_lag() {
    for (second, third, freshest, requests) in [(10, 30, 10, 2), (30, 10, 10, 2), (60, 90, 60, 1)] {
        for declining in [&[][..], &[1, 2, 3]] {
            let (cluster, view) = open(declining).await;
            cluster.state().lagging.extend([(2, second), (3, third)]);
            assert_eq!(read(&view).await, freshest);
            let (lag, stats) = read_with(&view, &ReadOptions::default()).await;
            assert_eq!((lag, stats.requests), (freshest, requests));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_read_that_refuses_stale_values_needs_a_healthy_replica() {
    let (cluster, view) = open(&[]).await;
    let options = ReadOptions::default().at_level(ReadLevel::Local { max_staleness: None, on_stale: OnStale::Refuse });
    assert_eq!(read_with(&view, &options).await.0, 0);
    cluster.state().lagging.extend([(2, 10), (3, 10)]);
    let answer = view.get(&rows(0..20), &options).await.unwrap();
    assert!(!answer.is_complete() && answer.status(0, 0) == ValueStatus::Unavailable);
}
