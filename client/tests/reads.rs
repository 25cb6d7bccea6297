//! Reads through a complete client, over an in-memory transport.

#![allow(clippy::unwrap_used)] // a test's helper may fail loudly, as the test itself

#[allow(dead_code)] // each test binary uses a part
mod support;

#[path = "reads/chains.rs"]
mod chains;
#[path = "reads/deprecation.rs"]
mod deprecation;
#[path = "reads/fan_out.rs"]
mod fan_out;
#[path = "reads/lagging.rs"]
mod lagging;
#[path = "reads/null_keys.rs"]
mod null_keys;
#[path = "reads/on_demand.rs"]
mod on_demand;

use std::time::Duration;

use stoa_client::{READS_MAX, ReadError, ReadOptions, Rows, RowsError, ValueStatus};
use stoa_protocol::message::Kind;
use stoa_protocol::position::PartitionPosition;
use stoa_protocol::{ErrorClass, ErrorCode, FeatureType, LogIndex, PartitionId, PartitionSetId, Position, Value};
use support::{Cluster, NodeBehavior};

fn rows(products: impl Iterator<Item = i64>) -> Rows {
    let mut rows = Rows::new(&["product_id", "household_id"]);
    products.for_each(|id| rows.push(&[id.into(), 7.into()]).unwrap());
    rows
}

#[tokio::test(start_paused = true)]
async fn columns_come_in_view_order_with_a_status_for_every_value() {
    let cluster = Cluster::new();
    let view = cluster.client().await.view("test/rank@1").await.unwrap();
    let answer = view.get(&rows([4, 5, 4, 999].into_iter()), &ReadOptions::default()).await.unwrap();
    assert_eq!(answer.columns().map(|c| c.name()).collect::<Vec<_>>(), ["p_name", "h_units", "p_units"]);
    let name = answer.column("p_name").unwrap();
    use ValueStatus::*;
    assert_eq!([0, 1, 2, 3].map(|row| name.status(row)), [Present, Null, Present, NotFound]);
    assert_eq!([0, 1, 2, 3].map(|row| name.str(row)), [Some("product 4"), None, Some("product 4"), None]);
    assert_eq!(name.to_value(0).to_string(), "product 4");
    let household = answer.column("h_units").unwrap();
    assert_eq!([0, 3].map(|row| household.i64(row)), [Some(1_007); 2]);
    assert_eq!(household.f32(0), None, "it is an Int32");
    let product = answer.groups().position(|group| group == "test/product@1").unwrap();
    assert_eq!((answer.event_time(0, product), answer.event_time(3, product)), (Some(40), None));
    let units = answer.column("p_units").unwrap();
    let wanted = (0..4).flat_map(|row| [units.i64(row).unwrap_or(-1) as f32, 1_007.0]).collect();
    assert_eq!((answer.matrix(&[units, household], -1.0), answer.matrix(&[name], 0.0).ok()), (Ok(wanted), None));
    assert!(answer.is_complete());
    assert!(answer.position().parts().iter().all(|part| part.index == LogIndex(100)));
    assert_eq!(answer.stats().requests, 1);
}

#[tokio::test(start_paused = true)]
async fn a_read_over_the_in_flight_limit_is_rejected_without_a_request() {
    let cluster = Cluster::new();
    let client = cluster.client().await;
    let view = client.view("test/rank@1").await.unwrap();
    let others = client.bounds_registry().node_gauge("client: reads under way", READS_MAX).track(READS_MAX);
    let refused = view.get(&rows([4].into_iter()), &ReadOptions::default()).await.err().unwrap();
    assert_eq!(refused, ReadError::Overloaded { under_way: READS_MAX });
    assert_eq!(refused.class(), ErrorClass::Retry);
    assert_eq!(cluster.asked(Kind::Read), []);
    drop(others);
    assert!(view.get(&rows([4].into_iter()), &ReadOptions::default()).await.unwrap().is_complete());
    assert!(client.bounds().iter().all(|bounded| bounded.high <= bounded.bound), "{:?}", client.bounds());
}

#[tokio::test(start_paused = true)]
async fn a_catalog_request_that_sleeps_past_its_deadline_ends() {
    for stall_after in (1..16).map(|step| step * Duration::from_millis(500)) {
        let cluster = Cluster::new();
        let client = cluster.client().await;
        (1..=3).for_each(|node| cluster.set(node, NodeBehavior::Down));
        let mut request = std::pin::pin!(client.view_definition("test/rank@1"));
        if stoa_env::timeout(stall_after, &mut request).await.is_err() {
            tokio::time::advance(Duration::from_secs(60)).await;
            assert!(stoa_env::timeout(Duration::from_secs(60), request).await.expect("it hangs").is_err());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn one_request_to_one_node_asks_for_every_entity_once() {
    let cluster = Cluster::new();
    let view = cluster.client().await.view("test/rank@1").await.unwrap();
    cluster.asked(Kind::Read);
    view.get(&rows((0..100).map(|n| n % 30)), &ReadOptions::default()).await.unwrap();
    assert_eq!(cluster.asked(Kind::Read), [1]);
    assert_eq!(cluster.state().keys_read, 31, "30 products and a household");
}

#[tokio::test(start_paused = true)]
async fn a_node_that_declines_multi_partition_reads_is_read_by_partition_for_a_second_with_equal_results() {
    let cluster = Cluster::new();
    let view = cluster.client().await.view("test/rank@1").await.unwrap();
    cluster.state().is_uneven = true;
    let read = async || {
        let answer = view.get(&rows(0..120), &ReadOptions::default()).await.unwrap();
        let units = answer.column("p_units").unwrap();
        let of_rows: Vec<_> = (0..120).map(|row| (units.i64(row), answer.age(row, units.group()))).collect();
        let sections = std::mem::take(&mut cluster.state().sections);
        assert_eq!(answer.stats().requests as usize, sections.len());
        (sections, (of_rows, answer.age_max(), answer.position(), answer.newest_position()))
    };
    let (sections, mixed) = read().await;
    assert_eq!(sections, [2], "one for each group");
    let ages: std::collections::BTreeSet<_> = mixed.0.iter().map(|(_, age)| age.unwrap()).collect();
    assert_eq!((ages.len(), mixed.2.parts().len()), (8, 8), "each partition has its own");
    cluster.state().declining.insert(1);
    assert_eq!(read().await, (vec![2, 9], mixed.clone()));
    assert_eq!(read().await, (vec![9], mixed.clone()));
    cluster.state().declining.clear();
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(read().await, (vec![2], mixed));
    assert!(cluster.asked(Kind::Read).iter().all(|node| *node == 1), "to decline is no failure of a node");
}

#[tokio::test(start_paused = true)]
async fn a_declined_hedge_is_retried_by_partition_while_the_first_request_continues() {
    for (first_ms, others_ms, wanted_ms) in [(15, 8, 15..19), (45, 2, 9..15)] {
        let cluster = Cluster::new();
        let view = cluster.client().await.view("test/rank@1").await.unwrap();
        cluster.state().declining.extend([2, 3]);
        for (node, ms) in [(1, first_ms), (2, others_ms), (3, others_ms)] {
            cluster.set(node, NodeBehavior::Slow(Duration::from_millis(ms)));
        }
        let answer = view.get(&rows(0..40), &ReadOptions::default()).await.unwrap();
        assert!(answer.is_complete() && answer.failure().is_none());
        assert!((0..40).all(|row| answer.column("p_units").unwrap().i64(row) == Some(row as i64)));
        assert_eq!(answer.position().parts().len(), 8);
        assert!(wanted_ms.contains(&answer.stats().elapsed.as_millis()), "{:?}", answer.stats());
    }
}

#[tokio::test(start_paused = true)]
async fn a_view_opens_when_all_nodes_are_slow() {
    let cluster = Cluster::new();
    let client = cluster.client().await;
    (1..=3).for_each(|node| cluster.set(node, NodeBehavior::Slow(Duration::from_millis(800))));
    assert_eq!(client.view("test/rank@1").await.unwrap().plan().name, "test/rank@1");
}

#[tokio::test(start_paused = true)]
async fn a_view_keeps_working_when_a_feature_is_appended_to_a_group() {
    let cluster = Cluster::new();
    let view = cluster.client().await.view("test/rank@1").await.unwrap();
    cluster.state().schema_version = 2;
    let answer = view.get(&rows([4, 6].into_iter()), &ReadOptions::default()).await.unwrap();
    assert!(answer.is_complete());
    assert_eq!(answer.column("p_name").unwrap().str(1), Some("product 6"));
    assert_eq!(answer.stats().requests, 1);
    cluster.state().schema_version = 0;
    let answer = view.get(&rows([4, 6].into_iter()), &ReadOptions::default()).await.unwrap();
    assert_eq!(answer.column("p_name").unwrap().status(1), ValueStatus::Unavailable, "an older schema is not believed");
}

#[tokio::test(start_paused = true)]
async fn a_view_keeps_working_while_a_feature_is_widened_partition_by_partition() {
    let cluster = Cluster::new();
    let client = cluster.client().await;
    let view = client.view("test/rank@1").await.unwrap();
    let partitions: Vec<_> = client.map().sets[0].partitions.iter().map(|partition| partition.id).collect();
    assert!(partitions.len() > 1, "some are ahead of the others");
    for ahead in 0..=partitions.len() {
        cluster.state().widened = partitions[..ahead].iter().copied().collect();
        let answer = view.get(&rows(0..40), &ReadOptions::default()).await.unwrap();
        assert!(answer.is_complete());
        let units = answer.column("p_units").unwrap();
        let of_group = units.group();
        assert_eq!(units.ty(), if ahead == 0 { FeatureType::Int32 } else { FeatureType::Int64 });
        let mut seen = [0; 2];
        for row in 0..40 {
            let schema = answer.schema_version(row, of_group).unwrap();
            seen[schema as usize - 1] += 1;
            assert_eq!(
                units.i64(row),
                Some((row as i64) << if schema == 2 { 40 } else { 0 }),
                "row {row}, schema {schema}"
            );
            assert_eq!(units.to_value(row), Value::Int(units.i64(row).unwrap()));
            let name = answer.column("p_name").unwrap();
            assert_eq!(name.str(row), (row % 2 == 0).then(|| format!("product {row}")).as_deref());
            assert_eq!(answer.event_time(row, of_group), Some(row as i64 * 10));
        }
        assert!(
            seen.iter().filter(|count| **count > 0).count()
                == if [0, partitions.len()].contains(&ahead) { 1 } else { 2 }
        );
    }
    // A response with a wider type is invalid unless its schema version is newer.
    let wide = view.get(&rows(0..1), &ReadOptions::default()).await.unwrap();
    assert!(wide.is_complete());
    cluster.state().widened_as = 1;
    let unfit = view.get(&rows(0..1), &ReadOptions::default()).await.unwrap();
    assert!(!unfit.is_complete(), "an Int64 of the schema in which it was an Int32");
}

#[tokio::test(start_paused = true)]
async fn a_node_that_waits_for_a_position_leaves_time_to_ask_another() {
    let cluster = Cluster::new();
    let view = cluster.client().await.view("test/rank@1").await.unwrap();
    let answer = view.get(&rows(0..8), &ReadOptions::default()).await.unwrap();
    let options = ReadOptions { at_least: Some(answer.position().clone()), ..ReadOptions::default() };
    cluster.state().behind = Some(1);
    // The node serves other reads, so it is not ejected. The first waits use up the hedge budget.
    for at in 0..100 {
        let others = async {
            for _ in 0..8 {
                view.get(&rows(0..1), &ReadOptions::default()).await.unwrap();
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        let rows = rows(0..8);
        let (answer, ()) = tokio::join!(view.get(&rows, &options), others);
        let answer = answer.unwrap();
        assert!(answer.is_complete(), "read {at}: {:?}", answer.stats());
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_waits_for_a_position_is_not_ejected() {
    let cluster = Cluster::new();
    let view = cluster.client().await.view("test/rank@1").await.unwrap();
    let at_least = Some(view.get(&rows(0..8), &ReadOptions::default()).await.unwrap().position());
    cluster.state().behind = Some(1);
    let options = ReadOptions { at_least, deadline: Duration::from_secs(1), ..ReadOptions::default() };
    // The first reads are hedged, and the others wait for the node's answer.
    for at in 0..200 {
        let answer = view.get(&rows(0..8), &options).await.unwrap();
        assert_eq!((answer.is_complete(), answer.stats().ejected), (true, 0), "read {at}");
    }
    cluster.asked(Kind::Read);
    view.get(&rows(0..1), &ReadOptions::default()).await.unwrap();
    assert_eq!(cluster.asked(Kind::Read), [1]);
}

#[tokio::test(start_paused = true)]
async fn no_rows_give_an_empty_answer_and_wrong_ones_a_typed_error() {
    let cluster = Cluster::new();
    let view = cluster.client().await.view("test/rank@1").await.unwrap();
    cluster.asked(Kind::Read);
    let answer = view.get(&rows(std::iter::empty()), &ReadOptions::default()).await.unwrap();
    assert_eq!((answer.rows(), answer.is_complete()), (0, true));
    assert_eq!(answer.columns().len(), 3);
    let error = view.get(&Rows::new(&["product_id"]), &ReadOptions::default()).await.err().unwrap();
    assert!(matches!(error, ReadError::Rows(RowsError::Missing { .. })), "{error}");
    let long = ReadOptions { deadline: Duration::from_secs(61), ..ReadOptions::default() };
    assert!(matches!(view.get(&rows(0..1), &long).await.err().unwrap(), ReadError::Deadline { .. }));
    let mut many = rows(0..4_096);
    let error = many.push(&[1.into(), 1.into()]).unwrap_err();
    assert_eq!(error.to_string(), "4097 rows exceed the limit of 4096 per call; split them across several calls");
    assert_eq!(cluster.asked(Kind::Read), [] as [u64; 0]);
}

#[tokio::test(start_paused = true)]
async fn reads_go_on_within_10_ms_when_a_zone_falls_silent() {
    let cluster = Cluster::new();
    let client = cluster.client().await;
    let view = client.view("test/rank@1").await.unwrap();
    let mut late = 0;
    for n in 0..400 {
        if n == 50 {
            cluster.set(1, NodeBehavior::Silent);
        }
        let answer = view.get(&rows(0..50), &ReadOptions::default()).await.unwrap();
        assert!(answer.is_complete());
        late += u32::from(answer.stats().elapsed > Duration::from_millis(10));
        tokio::time::sleep(Duration::from_millis(14)).await;
    }
    assert_eq!(late, 0);
    cluster.asked(Kind::Read);
    view.get(&rows(0..50), &ReadOptions::default()).await.unwrap();
    assert_eq!(cluster.asked(Kind::Read).len(), 1, "the silent node is not asked first any more");

    cluster.set(1, NodeBehavior::Healthy);
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    cluster.asked(Kind::Read);
    view.get(&rows(0..50), &ReadOptions::default()).await.unwrap();
    assert_eq!(cluster.asked(Kind::Read), [1], "pings have brought it back");
}

#[tokio::test(start_paused = true)]
async fn a_zone_that_stays_silent_after_a_stall_of_all_nodes_costs_few_reads() {
    let cluster = Cluster::new();
    let view = cluster.client().await.view("test/rank@1").await.unwrap();
    let failed_of = async |reads: u32| {
        let read = async |n| {
            tokio::time::sleep(Duration::from_millis(2) * n).await;
            view.get(&rows(0..50), &ReadOptions::default()).await.is_ok_and(|answer| answer.is_complete())
        };
        futures_util::future::join_all((0..reads).map(read)).await.iter().filter(|is_whole| !**is_whole).count()
    };
    // From here on a node may be silent for longer than a read lasts.
    (1..=3).for_each(|node| cluster.set(node, NodeBehavior::Slow(Duration::from_millis(18))));
    assert_eq!(failed_of(100).await, 0);
    (1..=3).for_each(|node| cluster.set(node, NodeBehavior::Silent));
    assert_eq!(failed_of(100).await, 100);
    (2..=3).for_each(|node| cluster.set(node, NodeBehavior::Healthy));
    let failed = failed_of(500).await;
    assert!(failed <= 3, "{failed} reads failed, with two zones well");
}

#[tokio::test(start_paused = true)]
async fn pings_keep_their_interval_while_some_are_not_answered() {
    let cluster = Cluster::new();
    let view = cluster.client().await.view("test/rank@1").await.unwrap();
    cluster.set(1, NodeBehavior::Silent);
    let options = ReadOptions { hedging: stoa_client::Hedging::Off, ..ReadOptions::default() };
    assert_eq!(view.get(&rows(0..50), &options).await.unwrap().stats().ejected, 1);
    tokio::time::sleep(Duration::from_secs(1)).await;
    cluster.asked(Kind::Ping);
    tokio::time::sleep(Duration::from_secs(6)).await;
    assert_eq!(cluster.asked(Kind::Ping), [1; 30]);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_reads_connects_to_the_other_zones_before_it_needs_them_and_again_after_their_restarts() {
    let cluster = Cluster::new();
    let view = cluster.client().await.view("test/rank@1").await.unwrap();
    let pinged_in_a_second = async || {
        tokio::time::sleep(Duration::from_secs(1)).await;
        cluster.asked(Kind::Ping)
    };
    cluster.state().unconnected = [2, 3].into();
    assert_eq!(pinged_in_a_second().await, [], "it has not read");
    view.get(&rows(0..1), &ReadOptions::default()).await.unwrap();
    assert_eq!(pinged_in_a_second().await, [2, 3]);
    assert_eq!(pinged_in_a_second().await, []);

    cluster.set(2, NodeBehavior::Down);
    cluster.state().unconnected.insert(2);
    assert!((2..=3).contains(&pinged_in_a_second().await.len()));
    cluster.set(2, NodeBehavior::Healthy);
    assert_eq!(pinged_in_a_second().await, [2], "it was not ejected");
}

#[tokio::test(start_paused = true)]
async fn a_read_survives_nodes_that_are_down_not_ready_or_talk_nonsense() {
    for behavior in [
        NodeBehavior::Down,
        NodeBehavior::Refusing(ErrorCode::NotReady),
        NodeBehavior::Garbled,
        NodeBehavior::Slow(Duration::from_millis(30)),
    ] {
        let cluster = Cluster::new();
        let view = cluster.client().await.view("test/rank@1").await.unwrap();
        cluster.set(1, behavior.clone());
        cluster.set(2, behavior.clone());
        let answer = view.get(&rows(0..20), &ReadOptions::default()).await.unwrap();
        assert!(answer.is_complete(), "{behavior:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_read_returns_unavailable_values_at_its_deadline() {
    let cluster = Cluster::new();
    let view = cluster.client().await.view("test/rank@1").await.unwrap();
    (1..=3).for_each(|node| cluster.set(node, NodeBehavior::Silent));
    let answer = view.get(&rows(0..2), &ReadOptions::default()).await.unwrap();
    assert!(!answer.is_complete());
    assert_eq!(answer.column("p_units").unwrap().status(1), ValueStatus::Unavailable);
    assert!(answer.position().parts().is_empty());
    let elapsed = answer.stats().elapsed;
    assert!((50..=52).contains(&elapsed.as_millis()), "{elapsed:?}");
}

#[tokio::test(start_paused = true)]
async fn a_response_with_a_newer_map_version_triggers_a_refresh() {
    let cluster = Cluster::new();
    let client = cluster.client().await;
    let view = client.view("test/rank@1").await.unwrap();
    cluster.state().map_version = 8;
    cluster.state().hide_from = Some(1);
    let answer = view.get(&rows(0..20), &ReadOptions::default()).await.unwrap();
    assert!(answer.is_complete());
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert_eq!(client.map().version.0, 8);
}

#[tokio::test(start_paused = true)]
async fn rejections_are_typed() {
    let cluster = Cluster::new();
    let client = cluster.client().await;
    let error = client.view("test/nothing@1").await.err().unwrap();
    assert!(matches!(&error, ReadError::Rejected { error, .. } if error.code == ErrorCode::NotFound), "{error}");
    assert!(matches!(client.view("nothing").await.err().unwrap(), ReadError::Name(_)));
    let view = client.view("test/rank@1").await.unwrap();
    cluster.set(1, NodeBehavior::Refusing(ErrorCode::Forbidden));
    let error = view.get(&rows(0..1), &ReadOptions::default()).await.err().unwrap();
    assert!(matches!(&error, ReadError::Rejected { error, .. } if error.code == ErrorCode::Forbidden), "{error}");
    cluster.set(1, NodeBehavior::Foreign);
    let error = view.get(&rows(0..1), &ReadOptions::default()).await.err().unwrap();
    assert!(matches!(&error, ReadError::Rejected { error, .. } if error.code == ErrorCode::WrongCluster), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_position_from_before_a_restore_is_refused() {
    let cluster = Cluster::new();
    let view = cluster.client().await.view("test/rank@1").await.unwrap();
    let mut position = Position::new();
    let part =
        PartitionPosition { set: PartitionSetId(1), incarnation: 7, partition: PartitionId(2), index: LogIndex(1) };
    position.raise(part);
    let options = ReadOptions { at_least: Some(position), ..ReadOptions::default() };
    let error = view.get(&rows(0..1), &options).await.err().unwrap();
    assert!(matches!(error, ReadError::PositionLost { given: 7, current: 0, .. }), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_dropped_client_ends_its_background_work() {
    let cluster = Cluster::new();
    let client = cluster.client().await;
    let view = client.view("test/rank@1").await.unwrap();
    cluster.set(1, NodeBehavior::Down);
    view.get(&rows(0..1), &ReadOptions::default()).await.unwrap();
    cluster.set(1, NodeBehavior::Healthy);
    drop((client, view));
    cluster.asked(Kind::Ping);
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(cluster.asked(Kind::Ping), [] as [u64; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_caller_over_its_quota_waits_for_its_slot_across_reads() {
    let cluster = Cluster::new();
    let view = cluster.client().await.view("test/rank@1").await.unwrap();
    let read = async || {
        let answer = view.get(&rows(0..1), &ReadOptions::default()).await.unwrap();
        (answer.stats().requests, answer.is_complete())
    };
    cluster.set(1, NodeBehavior::Refusing(ErrorCode::QuotaExceeded));
    assert_eq!(read().await, (1, false));
    cluster.set(1, NodeBehavior::Healthy);
    // Its quota slot is 220 ms later, and each read has 50 ms.
    for wanted in [(0, false), (0, false), (0, false), (1, true), (1, true)] {
        assert_eq!(read().await, wanted);
    }
}
