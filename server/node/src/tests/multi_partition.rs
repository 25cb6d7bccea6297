//! Multi-partition reads return the same as per-partition reads, or are declined.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use stoa_client::routes::Routes;
use stoa_client::split::Split;
use stoa_client::{Client, ReadOptions, Rows, View, WriteRow, WriterOptions};
use stoa_env::{Clock, FastPath, Handler, OsEntropy, PeerIdentity, RealClock};
use stoa_protocol::frame::{FrameHeader, decode_frame, encode_frame};
use stoa_protocol::message::{Caller, Kind};
use stoa_protocol::read::{ConfirmBy, OnStale, ReadBody, ReadLevel, RowStatus};
use stoa_protocol::row_block::{Form, SubResponseRows, parse_answer};
use stoa_protocol::{ClusterMap, ErrorBody, ErrorCode, Position, Value, Wire};

use super::cluster::{CLIENT, CLUSTER, Cluster, MemoryTransport, addr, until};

const CATALOG: &str = "

kind: project

name: shop

---

kind: entity

name: shelf

keys: [{name: item, type: Int32}, {name: store, type: String}]

partition_by: [item]

---

kind: feature_group

project: shop

name: stock

version: 1

entity: shelf

features: [{name: units, type: Int64}]

---

kind: feature_view

project: shop

name: stock

version: 1

entities: [shelf]

features: [{group: shop/stock@1, feature: units}]

";

const PARTITIONS: usize = 8;

struct Shop {
    cluster: Cluster,
    client: Client<MemoryTransport>,
    view: View<MemoryTransport>,
}

fn rows(items: std::ops::Range<i64>) -> Rows {
    let mut rows = Rows::new(&["item", "store"]);
    items.for_each(|item| rows.push(&[item.into(), "köln".into()]).unwrap());
    rows
}

fn caller() -> Caller {
    Caller { project: "shop".into(), principal: String::new() }
}

impl Shop {
    /// Starts a cluster without rows. The client is in node 1's zone.
    async fn open() -> Self {
        let cluster = Cluster::formed(PARTITIONS as u32, 3).await;
        let (zone, clock, entropy) = (cluster.node(1).info().zone.clone(), Arc::new(RealClock), Arc::new(OsEntropy));
        let client =
            Client::with(cluster.transport(CLIENT), vec![addr(1)], &zone, caller(), clock, entropy).await.unwrap();
        let definitions = stoa_definitions::parse_definitions("catalog", CATALOG).unwrap();
        client.apply(definitions, Duration::from_secs(30)).await.unwrap();
        let view = client.view("shop/stock@1").await.unwrap();
        let node = cluster.node(1);
        until("all serve", || {
            node.services.replicas.table.serving.table().len() == PARTITIONS
                && node.state().catalog.groups().count() == 1
        })
        .await;
        Self { cluster, client, view }
    }

    /// Writes rows, and waits until node 1 has them.
    async fn write(&self, items: std::ops::Range<i64>, units: i64) {
        self.write_to(&[1], items, units).await;
    }

    /// Waits until these nodes have applied the rows.
    async fn write_to(&self, nodes: &[u64], items: std::ops::Range<i64>, units: i64) {
        let row = |item: i64| WriteRow {
            key: vec![item.into(), "köln".into()],
            event_time: units,
            sequence: 0,
            values: Some(vec![Value::Int(item + units)]),
        };
        let options = WriterOptions { deadline: Duration::from_secs(30), ..WriterOptions::default() };
        let writer = self.client.group("shop/stock@1").await.unwrap().writer(&["units"], options).unwrap();
        for batch in writer.write_rows(&items.map(row).collect::<Vec<_>>()).await.unwrap() {
            let index = batch.result.unwrap().index;
            for node in nodes {
                let hosted = self.cluster.node(*node).services.replicas.table.hosted(batch.partition).unwrap();
                until("the node has applied it", || hosted.view.reader().applied() >= index).await;
            }
        }
    }

    /// A read with one multi-partition sub-request.
    fn frame(&self, rows: &Rows, level: ReadLevel) -> Bytes {
        let routes = Routes::new(ClusterMap::clone(&self.client.map()), "", 0);
        self.frame_of(&Split::multi_partition(self.view.plan(), rows, &routes).unwrap(), level)
    }

    fn frame_of(&self, split: &Split, level: ReadLevel) -> Bytes {
        let mut body = caller().to_bytes();
        split.put_request(self.view.plan(), level, &Vec::from_iter(0..split.sections.len() as u32), &mut body);
        let (kind, map_version) = (Kind::Read as u16, self.client.map().version);
        encode_frame(&FrameHeader { kind, request_id: 1, cluster: CLUSTER, map_version, remaining_us: 1 << 20 }, &body)
    }

    /// Node 1's responses within one cache window.
    fn turn(&self, frames: &[Bytes]) -> Vec<Result<SubResponseRows, ErrorBody>> {
        let mut responses = Vec::new();
        self.cluster
            .node(1)
            .during_stay(|response| responses.extend(frames.iter().map(|frame| ask(response, frame).remove(0))));
        responses
    }

    /// Keeps one cache window of node 1 open during `reads`, while the cluster keeps running.
    fn cache_window(&self, reads: impl AsyncFnOnce(&mut FastPath<'_>)) {
        let runtime = tokio::runtime::Handle::current();
        tokio::task::block_in_place(|| self.cluster.node(1).during_stay(|response| runtime.block_on(reads(response))));
    }
}

fn ask(response: &mut FastPath<'_>, frame: &Bytes) -> Vec<Result<SubResponseRows, ErrorBody>> {
    let response = response(&PeerIdentity::Node(2), frame, Duration::ZERO).expect("it is answered at once");
    parse_answer(decode_frame(&response).unwrap().1).unwrap()
}

fn units(rows: &SubResponseRows) -> Vec<Option<i64>> {
    (0..rows.rows()).map(|row| rows.value(0, row).map(|bytes| i64::from_le_bytes(bytes.try_into().unwrap()))).collect()
}

#[tokio::test]
async fn reads_find_their_rows_whether_all_some_or_no_partitions_have_the_schema() {
    let shop = Shop::open().await;
    let request = [0..1, 0..100, 50..53, 0..100];
    let frames = request.clone().map(|items| shop.frame(&rows(items), ReadLevel::default()));
    for (written, more) in [(0, 0), (2, 1_000), (70, 2_000)] {
        shop.write(0..written, more).await;
        let applied =
            |partition| shop.cluster.node(1).services.replicas.table.hosted(partition).unwrap().view.reader().applied();
        let all = shop.client.map().sets[0].partitions.clone().into_iter();
        let before: BTreeMap<_, _> = all.map(|partition| (partition.id, applied(partition.id))).collect();
        for (items, response) in request.clone().into_iter().zip(shop.turn(&frames)) {
            let response = response.unwrap();
            let wanted: Vec<_> = items.clone().map(|item| (item < written).then_some(item + more)).collect();
            assert_eq!(units(&response), wanted, "{items:?} of {written}");
            let run_blocking = Split::new(shop.view.plan(), &rows(items), &shop.client.map(), None).unwrap();
            let mut reported: Vec<_> = response.reaches().map(|reach| reach.partition()).collect();
            reported.sort_unstable();
            assert!(
                reported.into_iter().eq(run_blocking.sections.iter().map(|section| section.partition)),
                "each one once"
            );
            for reach in response.reaches() {
                let (least, most) = (before[&reach.partition()].max(response.head.applied), applied(reach.partition()));
                assert!((least..=most).contains(&reach.applied()), "{reach:?}, not {least} to {most}");
                assert!(response.head.age.is_none_or(|oldest| reach.age().is_some_and(|age| age <= oldest)));
            }
        }
    }
}

#[tokio::test]
async fn each_partition_has_its_own_staleness_which_grows_on_an_isolated_node() {
    let shop = Shop::open().await;
    shop.write(0..100, 0).await;
    let frames = [shop.frame(&rows(0..100), ReadLevel::default())];
    let ages = || -> Vec<_> { shop.turn(&frames).remove(0).unwrap().reaches().map(|reach| reach.age()).collect() };
    until("all know their ages", || ages().iter().all(Option::is_some)).await;
    let node = shop.cluster.node(1);
    [2, 3].into_iter().for_each(|other| shop.cluster.net.cut(1, other));
    let cut = node.services.ctx.now();
    until("time has passed", || node.services.ctx.now().since(cut) > Duration::from_secs(1)).await;
    let fresh = node.services.replicas.table.all_hosted().remove(3);
    fresh.freshness.record_confirmed(node.services.ctx.now(), fresh.view.reader().applied());
    let response = shop.turn(&frames).remove(0).unwrap();
    let young = response.reaches().filter(|reach| reach.age() < Some(Duration::from_secs(1)));
    assert!(young.map(|reach| reach.partition()).eq([fresh.replica.partition()]), "{response:?}");
    assert!(response.head.age > Some(Duration::from_secs(1)));
}

#[tokio::test]
async fn multi_partition_and_per_partition_reads_return_the_same_rows_and_position() {
    let shop = Shop::open().await;
    shop.write(0..70, 1).await;
    let read = async |at_least| {
        let options = ReadOptions {
            deadline: Duration::from_secs(30),
            at_least,
            hedging: stoa_client::Hedging::Off,
            ..ReadOptions::default()
        };
        let response = shop.view.get(&rows(0..100), &options).await.unwrap();
        assert_eq!(response.stats().requests, 1, "nothing is declined");
        let column = response.column("units").unwrap();
        ((0..100).map(|row| (column.status(row), column.i64(row))).collect::<Vec<_>>(), response.position())
    };
    let (before, mixed, after) =
        (read(Some(Position::new())).await, read(None).await, read(Some(Position::new())).await);
    assert_eq!((&mixed.0, mixed.1.parts().len()), (&before.0, PARTITIONS));
    for part in mixed.1.parts() {
        assert!((before.1.index_of(part.partition)..=after.1.index_of(part.partition)).contains(&part.index));
    }
}

#[tokio::test]
async fn a_read_that_would_wait_or_fail_is_declined_without_affecting_others() {
    let shop = Shop::open().await;
    shop.write(0..100, 0).await;
    let (all, one) = (rows(0..100), rows(0..1));
    let young = ReadLevel::Local { max_staleness: Some(Duration::ZERO), on_stale: OnStale::Serve };
    let strong = ReadLevel::Linearizable { by: ConfirmBy::ReadIndex };
    let codes = |frames: &[Bytes]| -> Vec<_> {
        shop.turn(frames)
            .into_iter()
            .map(|response| response.map(|rows| units(&rows)[0]).map_err(|error| error.code))
            .collect()
    };
    let (answered, declined) = (Ok(Some(0)), Err(ErrorCode::NotHere));
    let frames = [young, strong, ReadLevel::default()].map(|level| shop.frame(&all, level));
    assert_eq!(codes(&frames), [declined, declined, answered]);

    let own = Split::new(shop.view.plan(), &one, &shop.client.map(), None).unwrap().sections[0].partition;
    let other = shop
        .cluster
        .node(1)
        .services
        .replicas
        .table
        .all_hosted()
        .into_iter()
        .find(|hosted| hosted.replica.partition() != own)
        .unwrap();
    other.replica.shutdown().await;
    let frames = [&one, &all, &one, &all].map(|rows| shop.frame(rows, ReadLevel::default()));
    assert_eq!(codes(&frames), [answered, declined, answered, declined]);
    let options = ReadOptions { deadline: Duration::from_secs(30), ..ReadOptions::default() };
    assert!(shop.view.get(&all, &options).await.unwrap().is_complete(), "another node has that partition");
}

#[tokio::test]
async fn permissions_and_quotas_apply_to_multi_partition_reads_and_declined_ones_are_refunded() {
    let shop = Shop::open().await;
    let closed = "{kind: project, name: shop, access: {readers: [ranker]}, quota: {rows_per_s: 1}}";
    let definitions = stoa_definitions::parse_definitions("closed", closed).unwrap();
    shop.client.apply(definitions, Duration::from_secs(30)).await.unwrap();
    let node = shop.cluster.node(1);
    until("node 1 knows the quota", || node.state().catalog.quotas().count() == 1).await;
    let read = |who: &str, level| {
        let (from, body) =
            (PeerIdentity::Client(who.into()), decode_frame(&shop.frame(&rows(0..100), level)).unwrap().1);
        let read = ReadBody::decode(&body).unwrap();
        let response = node.services.reads.with_cache(|cache| {
            node.services.reads.try_read_fast(cache, &from, &read, (Form::Short, usize::MAX), Duration::ZERO)
        });
        response.unwrap().map(|_| node.metrics.declined.get()).map_err(|error| error.code)
    };
    let strong = ReadLevel::Linearizable { by: ConfirmBy::ReadIndex };
    for level in [ReadLevel::default(), strong] {
        assert_eq!(read("stranger", level), Err(ErrorCode::Forbidden));
    }
    assert_eq!([read("ranker", strong), read("ranker", strong)], [Ok(1), Ok(2)]);
    assert_eq!(read("ranker", ReadLevel::default()), Ok(2), "it is answered, and takes the quota of 100 s");
    assert_eq!(read("ranker", ReadLevel::default()), Err(ErrorCode::QuotaExceeded));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_sees_the_writes_and_staleness_updates_since_its_cache_window_began() {
    let shop = Shop::open().await;
    let any_age = shop.frame(&rows(0..4_000), ReadLevel::default());
    let young = ReadLevel::Local { max_staleness: Some(Duration::from_secs(2)), on_stale: OnStale::Refuse };
    shop.cache_window(async |response| {
        // The partitions get the schema, and their indexes grow.
        for (written, more) in [(0, 0), (2, 10_000), (70, 20_000), (4_000, 30_000)] {
            shop.write(0..written, more).await;
            let wanted: Vec<_> = (0..4_000).map(|item| (item < written).then_some(item + more)).collect();
            assert_eq!(units(&ask(response, &any_age).remove(0).unwrap()), wanted, "{written} rows");
        }
        let (node, frames) = (shop.cluster.node(1), [shop.frame(&rows(0..100), young)]);
        let stocked = node.services.ctx.now();
        until("the shelf is too old", || node.services.ctx.now().since(stocked) > Duration::from_secs(2)).await;
        node.services.replicas.table.all_hosted().iter().for_each(|hosted| {
            hosted.freshness.record_confirmed(node.services.ctx.now(), hosted.view.reader().applied())
        });
        assert!(ask(response, &frames[0])[0].is_ok());
        assert!(ask(response, &any_age)[0].is_ok());
        node.services.replicas.table.all_hosted()[3].view.reader().supersede();
        assert!(ask(response, &any_age)[0].is_err(), "the shelf has rows whose place others have taken");
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_expire_during_a_cache_window() {
    let shop = Shop::open().await;
    let brief = CATALOG.replace("entity: shelf\n", "entity: shelf\nttl: 4s\non_expired: expire\n");
    let definitions = stoa_definitions::parse_definitions("brief", &brief).unwrap();
    shop.client.apply(definitions, Duration::from_secs(30)).await.unwrap();
    let node = shop.cluster.node(1);
    shop.write(0..100, 0).await;
    until("all expire", || node.services.replicas.table.all_hosted().iter().all(|hosted| hosted.view.expires())).await;
    shop.write(0..100, RealClock.wall().0).await;
    let frame = shop.frame(&rows(0..100), ReadLevel::default());
    shop.cache_window(async |response| {
        let mut count = |status| {
            let rows = ask(response, &frame).remove(0).unwrap();
            (0..100).filter(|row| rows.status(*row) == status).count()
        };
        assert_eq!(count(RowStatus::Found) + count(RowStatus::Expired), 100);
        until("all have expired", || count(RowStatus::Expired) == 100).await;
    });
}

#[tokio::test]
async fn the_fast_path_itself_reports_a_replica_that_is_not_serving() {
    let shop = Shop::open().await;
    shop.write(0..100, 0).await;
    shop.cluster.node(1).services.replicas.table.all_hosted()[3].replica.shutdown().await;
    let split = Split::new(shop.view.plan(), &rows(0..100), &shop.client.map(), None).unwrap();
    shop.cluster.node(1).during_stay(|response| {
        let sections = ask(response, &shop.frame_of(&split, ReadLevel::default()));
        let failed = sections.iter().enumerate().filter_map(|(at, section)| Some((at, section.as_ref().err()?.code)));
        assert_eq!((sections.len(), failed.collect()), (PARTITIONS, vec![(3, ErrorCode::Halted)]));
    });
}

#[tokio::test]
async fn default_reads_leave_an_isolated_replica_while_another_is_reachable() {
    let shop = Shop::open().await;
    shop.write(0..50, 1_000).await;
    let (node, request) = (shop.cluster.node(1), rows(0..50));
    let run_blocking = Split::new(shop.view.plan(), &request, &shop.client.map(), None).unwrap();
    let flags = |level| {
        let responses = shop.turn(&[shop.frame(&request, level), shop.frame_of(&run_blocking, level)]);
        Vec::from_iter(responses.into_iter().map(|response| response.unwrap().head.stale))
    };
    assert_eq!(flags(ReadLevel::REPORT_LAG), [false; 2]);
    let frame = [shop.frame(&request, ReadLevel::default())];
    until("the staleness is known", || shop.turn(&frame).remove(0).unwrap().head.age.is_some()).await;

    (2..=3).for_each(|other| shop.cluster.net.cut(1, other));
    until("node 1 notices", || {
        node.services.replicas.table.all_hosted().iter().all(|hosted| hosted.behind.load(Ordering::Relaxed))
    })
    .await;
    assert_eq!(flags(ReadLevel::REPORT_LAG), [true; 2]);
    assert_eq!(flags(ReadLevel::default()), [false; 2], "earlier clients see no change");
    shop.write_to(&[2, 3], 0..50, 2_000).await;

    // A position makes the client read by partition.
    for (expected, unreachable) in [(2_007, &[][..]), (1_007, &[2, 3])] {
        unreachable.iter().for_each(|other| shop.cluster.net.cut(9, *other));
        for at_least in [None, Some(Position::new())] {
            let options = ReadOptions { deadline: Duration::from_secs(30), at_least, ..ReadOptions::default() };
            let response = shop.view.get(&request, &options).await.unwrap();
            assert_eq!(response.column("units").unwrap().i64(7), Some(expected));
            assert_eq!(response.is_stale(), !unreachable.is_empty());
            assert!(unreachable.is_empty() || response.age_max() > Some(Duration::from_secs(3)));
        }
    }
}

#[tokio::test]
async fn every_read_path_counts_keys_for_the_replica_that_holds_them() {
    let shop = Shop::open().await;
    shop.write(0..50, 0).await;
    // All in one partition, and a multiple of the sampling stride.
    let mut asked = Rows::new(&["item", "store"]);
    (0..512).for_each(|store| asked.push(&[7_i64.into(), store.to_string().as_str().into()]).unwrap());
    let run_blocking = Split::new(shop.view.plan(), &asked, &shop.client.map(), None).unwrap();
    let node = shop.cluster.node(1);
    // Nothing yields between a read and this check, so the health monitor cannot reset the counters.
    let check = || {
        for hosted in node.services.replicas.table.all_hosted() {
            let expected = if hosted.replica.partition() == run_blocking.sections[0].partition { 512 } else { 0 };
            assert_eq!(hosted.keys_read.swap(0, Ordering::Relaxed), expected);
        }
    };
    for frame in [shop.frame(&asked, ReadLevel::default()), shop.frame_of(&run_blocking, ReadLevel::default())] {
        shop.turn(&[frame]).remove(0).unwrap();
        check();
    }
    let bounded = ReadLevel::Local { max_staleness: Some(Duration::ZERO), on_stale: OnStale::Refuse };
    for level in [ReadLevel::default(), bounded, ReadLevel::Linearizable { by: ConfirmBy::ReadIndex }] {
        let body = decode_frame(&shop.frame_of(&run_blocking, level)).unwrap().1;
        let (request, limit) = (ReadBody::decode(&body).unwrap().request, Duration::from_secs(30));
        // A read that no leader confirms in time fails, and counts no keys.
        let served = async {
            while node.services.reads.read_unauthorized(&request, limit).await.1.failure.is_some() {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(limit, served).await.unwrap();
        check();
    }
}
