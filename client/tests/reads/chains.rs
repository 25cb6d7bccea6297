//! Chained lookups and hidden features.

use std::collections::BTreeSet;
use std::time::Duration;

use stoa_client::ValueStatus::{Expired, NotFound, Present, Stale, Unavailable};
use stoa_client::{OnStale, ReadLevel, ReadOptions, View, ViewAnswer};
use stoa_protocol::catalog::{KeyGiven, ViewFeature, ViewRole};
use stoa_protocol::key::{encode_key, partition_hash};
use stoa_protocol::lookup::HIDDEN;
use stoa_protocol::message::ViewAnswer as ViewDefinition;
use stoa_protocol::on_demand::{ON_DEMAND, OnDemand, OnDemandFeature};
use stoa_protocol::tagged::Tagged;
use stoa_protocol::{ErrorCode, FeatureGroup, FeatureGroupId, FeatureType, FeatureView, KeyType, PartitionId, ViewId};

use crate::support::{self, Cluster, NodeBehavior, household, key, product};
use crate::{null_keys, rows};

const PRODUCT: FeatureGroupId = FeatureGroupId(11);
const MS: Duration = Duration::from_millis(1);

/// A product's value is the ID of its parent, so `link`, `second` and `third` follow one group for three rounds.
fn definition(hidden: &[u16]) -> Tagged<ViewDefinition> {
    let group = |id, name, keys: &[_]| FeatureGroup::simple(id, name, keys, &[("value", FeatureType::Int32)]);
    let groups = vec![
        household(),
        product(),
        group(12, "affinity", &[("household_id", KeyType::Int64), ("product_id", KeyType::Int8)]),
        group(13, "price", &[("product_id", KeyType::Int64)]),
        group(14, "searches", &[("name", KeyType::String)]),
    ];
    let features = [
        ("third", 11, 0),
        ("link", 11, 0),
        ("second", 11, 0),
        ("h_units", 10, 0),
        ("affinity", 12, 0),
        ("price", 13, 0),
        ("p_name", 11, 1),
        ("searches", 14, 0),
    ];
    let feature =
        |(name, id, feature): (&str, _, _)| ViewFeature { name: name.into(), group: FeatureGroupId(id), feature };
    let role = |key, link: &str, features| ViewRole {
        name: link.into(),
        keys: vec![KeyGiven::from_link(key, link)],
        features,
    };
    let roles = vec![
        role("product_id", "second", vec![0]),
        role("product_id", "link", vec![2, 4, 5]),
        role("name", "p_name", vec![7]),
    ];
    let view = FeatureView { features: features.map(feature).to_vec(), roles, ..support::view() };
    let mut response = Tagged::from(ViewDefinition { view, groups });
    let expression = "link + coalesce(affinity, 0)".into();
    let features = vec![OnDemandFeature { name: "total".into(), expression, description: String::new() }];
    response.fields.set(ON_DEMAND, Some(&OnDemand { inputs: Vec::new(), features }));
    response.fields.set(HIDDEN, Some(&hidden.iter().copied().collect()));
    response
}

async fn open(hidden: &[u16]) -> (Cluster, View<Cluster>) {
    let cluster = Cluster::new();
    cluster.state().view = Some(definition(hidden));
    for id in 0..100 {
        let mut name = Vec::new();
        encode_key(&[KeyType::String], &[format!("product {id}").as_str().into()], &mut name).unwrap();
        let all = [
            (11, key(id), id / 2),
            (12, [key(7), key(id)].concat(), id + 200),
            (13, key(id), id + 300),
            (14, name, id + 400),
        ];
        cluster.state().rows.extend(all.map(|(group, key, value)| ((FeatureGroupId(group), key), value as i32)));
    }
    let view = cluster.client().await.view("test/rank@1").await.unwrap();
    (cluster, view)
}

fn values(answer: &ViewAnswer, row: usize) -> [Option<i64>; 6] {
    ["second", "third", "affinity", "price", "searches", "total"].map(|name| answer.column(name).unwrap().i64(row))
}

/// The answer must be that to `rows(0..100)`.
#[track_caller]
fn assert_all_found(answer: &ViewAnswer) {
    for row in 0..100 {
        let link = row as i64 / 2;
        let searches = (link % 2 == 0).then_some(link + 400);
        let wanted =
            [Some(link / 2), Some(link / 4), Some(link + 200), Some(link + 300), searches, Some(2 * link + 200)];
        assert_eq!(values(answer, row), wanted, "row {row}");
    }
    assert!(answer.is_complete());
}

/// The partitions that `third` is read through.
fn path(cluster: &Cluster, product: usize) -> [PartitionId; 3] {
    let set = cluster.map().sets.remove(0);
    [1, 2, 4].map(|by| set.partition_of(partition_hash(&key(product as i64 / by))).unwrap().id)
}

/// Reads all products, and calls `event` at a time during the read.
async fn read_during(view: &View<Cluster>, options: ReadOptions, after: Duration, event: impl FnOnce()) -> ViewAnswer {
    let event = async {
        tokio::time::sleep(after).await;
        event();
    };
    let rows = rows(0..100);
    tokio::join!(view.get(&rows, &options), event).0.unwrap()
}

#[tokio::test(start_paused = true)]
async fn each_round_is_one_request_with_each_key_once() {
    for options in [ReadOptions::default(), ReadOptions::default().linearizable()] {
        let (cluster, view) = open(&[1]).await;
        let answer = view.get(&rows(0..100), &options).await.unwrap();
        assert_all_found(&answer);
        assert_eq!((answer.stats().requests, answer.stats().elapsed), (3, 3 * MS));
        assert_eq!(cluster.state().keys_read, (100 + 1) + (3 * 50 + 25) + 25);
        assert_eq!(view.get(&rows(0..0), &options).await.unwrap().stats().requests, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn later_rounds_do_not_repeat_a_declined_multi_partition_request() {
    let (cluster, view) = open(&[1]).await;
    cluster.state().declining.insert(1);
    let answer = view.get(&rows(0..100), &ReadOptions::default()).await.unwrap();
    assert_all_found(&answer);
    assert_eq!(answer.stats().requests, 4);
}

#[tokio::test(start_paused = true)]
async fn hidden_features_are_in_no_result() {
    let (cluster, view) = open(&[1, 6]).await;
    let answer = view.clone().get(&rows(0..100), &ReadOptions::default()).await.unwrap();
    let names = ["third", "second", "h_units", "affinity", "price", "searches", "total"];
    let columns = Vec::from_iter(answer.columns());
    assert!(columns.iter().map(|of| of.name()).eq(names) && view.columns().map(|of| &of.name).eq(names));
    assert!(answer.column("link").is_none());
    assert_eq!(answer.matrix(&columns, -1.0).unwrap()[8 * 7..9 * 7], [1.0, 2.0, 1_007.0, 204.0, 304.0, 404.0, 208.0]);
    assert_eq!(view.plan().entities[0].columns, [1], "`third` depends on the product alone");

    assert!(view.fetch_full_definition().await.unwrap_err().to_string().contains("fetch_tagged_definition"));
    let reopened = cluster.client().await.view_from(&view.fetch_tagged_definition().await.unwrap()).unwrap();
    assert!(reopened.columns().eq(view.columns()));
}

#[tokio::test(start_paused = true)]
async fn a_link_that_is_no_key_is_not_found() {
    let (cluster, view) = open(&[1]).await;
    // As an Int8 it would wrap around to 4, which has a row.
    cluster.state().rows.insert((PRODUCT, key(9)), 260);
    let rows = null_keys::rows(&[[Some(7), Some(999)], [Some(7), None], [Some(7), Some(9)], [None, Some(8)]]);
    let answer = view.get(&rows, &ReadOptions::default()).await.unwrap();
    let statuses = |name| [0, 1, 2, 3].map(|row| answer.column(name).unwrap().status(row));
    assert_eq!([statuses("affinity"), statuses("third")], [[NotFound; 4], [NotFound, NotFound, NotFound, Present]]);
    assert_eq!(values(&answer, 3), [Some(2), Some(1), None, Some(304), Some(404), Some(4)]);
    assert!(answer.is_complete());
}

#[tokio::test(start_paused = true)]
async fn a_malformed_key_is_an_error_even_if_its_link_is_missing() {
    let (client, mut definition) = (Cluster::new().client().await, definition(&[]).message);
    // Now only `affinity` needs the household.
    definition.view.features[3].group = PRODUCT;
    let mut rows = rows(0..0);
    rows.push(&[999.into(), "x".into()]).unwrap();
    let error = client.view_of(&definition).unwrap().get(&rows, &ReadOptions::default()).await.err().unwrap();
    assert_eq!(error.to_string(), "row 0, key column household_id (Int64): expected Int64, got String");
}

#[tokio::test(start_paused = true)]
async fn all_rounds_share_one_deadline() {
    let (cluster, view) = open(&[1]).await;
    (1..=3).for_each(|node| cluster.set(node, NodeBehavior::Slow(20 * MS)));
    for (deadline, answered) in [(10, 0), (30, 1), (50, 2), (70, 3)] {
        let options = ReadOptions { deadline: deadline * MS, ..ReadOptions::default() };
        let answer = view.get(&null_keys::rows(&[[Some(7), Some(8)], [None, Some(8)]]), &options).await.unwrap();
        let statuses = ["h_units", "second", "third"].map(|name| answer.column(name).unwrap().status(0));
        assert_eq!(statuses, [0, 1, 2].map(|round| if round < answered { Present } else { Unavailable }));
        assert_eq!((answer.stats().elapsed, answer.is_complete()), (deadline.min(60) * MS, answered == 3));
        assert_eq!(answer.column("affinity").unwrap().status(1), NotFound, "a guest needs no link");
        assert_eq!(answer.column("total").unwrap().i64(0), (answered > 1).then_some(208));
    }
}

#[tokio::test(start_paused = true)]
async fn a_stalled_partition_fails_only_the_rows_that_need_it() {
    for options in [ReadOptions::default(), ReadOptions::default().linearizable()] {
        let (cluster, view) = open(&[1]).await;
        let stalled = path(&cluster, 50)[0];
        cluster.state().failing = Some(stalled);
        let answer = view.get(&rows(0..100), &options).await.unwrap();
        let third = answer.column("third").unwrap();
        for row in 0..100 {
            let is_stalled = path(&cluster, row).contains(&stalled);
            let wanted = if is_stalled { (Unavailable, None) } else { (Present, Some(row as i64 / 8)) };
            assert_eq!((third.status(row), third.i64(row)), wanted, "row {row}");
        }
        assert_eq!(answer.failure().unwrap().code, ErrorCode::NoQuorum);
        assert_eq!(answer.position().parts().len() as u64, support::PARTITIONS - 1);
    }
}

#[tokio::test(start_paused = true)]
async fn late_links_are_followed_without_reading_a_key_twice() {
    let (cluster, view) = open(&[1]).await;
    cluster.state().failing = Some(path(&cluster, 50)[0]);
    let options = ReadOptions { deadline: 400 * MS, ..ReadOptions::default().linearizable() };
    assert_all_found(&read_during(&view, options, 150 * MS, || cluster.state().failing = None).await);
    assert_eq!(cluster.state().keys_read, 301);
}

#[tokio::test(start_paused = true)]
async fn a_returned_link_has_the_value_that_was_followed() {
    let (cluster, view) = open(&[]).await;
    // The nearest node responds late, with old values. The others have new ones, but not for every partition.
    cluster.set(1, NodeBehavior::Slow(200 * MS));
    let (options, failing) = (ReadOptions { deadline: 400 * MS, ..ReadOptions::default() }, path(&cluster, 50)[0]);
    let change = || {
        cluster.state().failing = Some(failing);
        cluster.state().rows.extend((0..100).map(|id| ((PRODUCT, key(id)), 99 - id as i32)));
    };
    let answer = read_during(&view, options, Duration::ZERO, change).await;
    let [link, price] = ["link", "price"].map(|name| answer.column(name).unwrap());
    let mut are_old = BTreeSet::new();
    for row in (0..60).filter(|row| price.status(*row) != Unavailable) {
        assert_eq!(price.i64(row), link.i64(row).map(|link| link + 300), "row {row}");
        are_old.insert(link.i64(row) == Some(row as i64 / 2));
    }
    assert_eq!(are_old.len(), 2, "both responses were used");
}

#[tokio::test(start_paused = true)]
async fn staleness_expiry_and_age_propagate() {
    let (cluster, view) = open(&[1]).await;
    let stale = path(&cluster, 50)[0];
    cluster.state().stale = Some(stale);
    cluster.state().is_uneven = true;
    cluster.state().declining.insert(1);
    cluster.state().expired.extend((60..100).map(key));
    let level = ReadLevel::Local { max_staleness: Some(MS), on_stale: OnStale::Serve };
    let answer = view.get(&rows(0..100), &ReadOptions::default().at_level(level)).await.unwrap();
    assert_all_found(&answer);
    let third = answer.column("third").unwrap();
    for row in 0..100 {
        let (path, fresh) = (path(&cluster, row), if row < 60 { Present } else { Expired });
        assert_eq!(third.status(row), if path.contains(&stale) { Stale } else { fresh }, "row {row}");
        assert_eq!(answer.age(row, third.group()), path.iter().map(|of| MS * of.0 as u32).max());
        assert_eq!(answer.event_time(row, third.group()), Some(row as i64 / 8 * 10));
    }
}

#[tokio::test(start_paused = true)]
async fn a_position_covers_every_round() {
    let (cluster, view) = open(&[1]).await;
    let position = view.get(&rows(50..51), &ReadOptions::default()).await.unwrap().position();
    assert!(path(&cluster, 50).iter().all(|partition| position.index_of(*partition).0 == 100));
    cluster.state().behind = Some(1);
    cluster.state().lagging.insert(1, 10);
    let options =
        ReadOptions { at_least: Some(position.clone()), ..ReadOptions::default().at_most_behind(60_000 * MS) };
    let answer = view.get(&rows(50..51), &ReadOptions { deadline: 400 * MS, ..options }).await.unwrap();
    assert_eq!(answer.position(), position);
}

#[tokio::test(start_paused = true)]
async fn partitions_can_be_replaced_between_rounds() {
    for options in [ReadOptions::default(), ReadOptions::default().linearizable()] {
        let (cluster, view) = open(&[1]).await;
        let options = ReadOptions { deadline: 1_000 * MS, ..options };
        assert_all_found(&read_during(&view, options, MS, || cluster.repartition()).await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_redefinition_is_followed_unless_it_returns_other_columns() {
    let (cluster, view) = open(&[1]).await;
    let redefine = |id, hidden| {
        let (mut state, mut new) = (cluster.state(), definition(hidden));
        new.message.view.id = ViewId(id);
        (state.view, state.map_version) = (Some(new), id);
    };
    assert_all_found(&read_during(&view, ReadOptions::default(), MS, || redefine(2, &[1])).await);
    redefine(3, &[]);
    let error = view.get(&rows(0..1), &ReadOptions::default()).await.err().unwrap();
    assert!(error.to_string().contains("different keys or columns"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_redefinition_between_rounds_does_not_mix_links() {
    let (cluster, view) = open(&[1]).await;
    let redefine = || {
        let (mut state, mut new) = (cluster.state(), definition(&[1]));
        new.message.view.id = ViewId(2);
        // `price` now follows `second`.
        let roles = &mut new.message.view.roles;
        (roles[0].features, roles[1].features) = (vec![0, 5], vec![2, 4]);
        (state.view, state.map_version) = (Some(new), 2);
    };
    let answer = read_during(&view, ReadOptions::default(), MS, redefine).await;
    assert!((0..100).all(|row| answer.column("price").unwrap().i64(row) == Some(row as i64 / 4 + 300)));
}

#[tokio::test(start_paused = true)]
async fn the_nearest_zone_can_fail_in_any_round() {
    for behavior in [NodeBehavior::Down, NodeBehavior::Silent, NodeBehavior::Slow(200 * MS)] {
        for round in 0..3 {
            let (cluster, view) = open(&[1]).await;
            let fail = || cluster.set(1, behavior.clone());
            if round == 0 {
                fail();
            }
            let answer = read_during(&view, ReadOptions::default(), MS * (round / 2), fail).await;
            assert_all_found(&answer);
            assert!(answer.stats().requests > 3, "round {round} was not affected");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_later_round_waits_for_quota_or_reports_it() {
    for deadline in [50, 400] {
        let (cluster, view) = open(&[1]).await;
        let refuse = || cluster.set(1, NodeBehavior::Refusing(ErrorCode::QuotaExceeded));
        let recover = async {
            tokio::time::sleep(10 * MS).await;
            cluster.set(1, NodeBehavior::Healthy);
        };
        let options = ReadOptions { deadline: deadline * MS, ..ReadOptions::default() };
        let answer = tokio::join!(biased; read_during(&view, options, Duration::ZERO, refuse), recover).0;
        if deadline == 400 {
            assert_all_found(&answer);
            assert_eq!((answer.stats().requests, cluster.state().keys_read), (4, 301));
        } else {
            let statuses = ["h_units", "second", "third", "total"].map(|name| answer.column(name).unwrap().status(0));
            assert_eq!(statuses, [Present, Unavailable, Unavailable, Unavailable]);
            assert_eq!(answer.failure().unwrap().code, ErrorCode::QuotaExceeded);
        }
    }
}
