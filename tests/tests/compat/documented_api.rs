//! An application that uses the Rust names of the manual, and the types in their signatures. A change that it needs is
//! a change that users must make too, so it belongs in the changelog.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, bail};
use stoa_client::{
    After, BufferError, BufferOptions, Change, Droppable, LogEntry, LogOptions, ReadError, ReadOptions, Rows,
    RowsError, ValueStatus, WriteError, WriteRow, WriterOptions,
};
use stoa_env::{Address, ClientProtocol, Clock, Credentials, OsEntropy, QuicOptions, RealClock, RealTransport};
use stoa_protocol::about::{FullName, Subject};
use stoa_protocol::erasure::ErasurePlanRequest;
use stoa_protocol::key::decode_key;
use stoa_protocol::message::Caller;
use stoa_protocol::{FeatureType, Value};
use stoa_tests::command::run;
use stoa_tests::wait::LIMIT;

use crate::PROGRAM;

type Client = stoa_client::Client<RealTransport>;

const PRODUCTS: &str = "shop/products@1";
const RANK: &str = "shop/rank@1";
const DEFINITIONS: &str = "
{kind: project, name: shop}
---
{kind: entity, name: product, keys: [{name: product_id, type: Int64}]}
---
{kind: feature_group, project: shop, name: products, version: 1, entity: product, event_time: at,
 features: [{name: units, type: Int64}], checks: [{name: in_stock, expression: units >= 0}]}
---
{kind: feature_view, project: shop, name: rank, version: 1, entities: [product],
 features: [{group: shop/products@1, feature: units}], logging: {predictions: [score]}}
---
{kind: feature_view, project: shop, name: left, version: 1, entities: [product],
 features: [{group: shop/products@1, feature: units}],
 inputs: [{name: wanted, type: Int64}], on_demand: [{name: left, expression: units - wanted}]}
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_application_that_follows_the_manual_works() -> anyhow::Result<()> {
    let cluster = stoa_tests::start("documented_api", PROGRAM, 1).await?;
    std::fs::write(cluster.dir().join("shop.yaml"), DEFINITIONS)?;
    run(&cluster, &["apply", "shop.yaml"]).await?.succeeded()?;
    let credentials = stoa_client::credentials(cluster.certs(), "admin")?;
    let client = Client::connect(cluster.seeds(), "a", "shop", credentials).await?;
    assert_eq!(client.zone_warning(), None);
    sendable(write(&client.for_project("shop").await?)).await?;
    sendable(read(&client)).await?;
    sendable(scan(&client)).await?;
    sendable(follow_changes(&client)).await?;
    sendable(administer(&client)).await
}

/// Applications spawn the client's futures.
fn sendable<F: Send>(future: F) -> F {
    future
}

fn options() -> ReadOptions {
    ReadOptions { deadline: LIMIT / 3, ..ReadOptions::default() }.linearizable()
}

fn product(id: i64, units: i64, event_time: i64) -> WriteRow {
    WriteRow { key: vec![id.into()], event_time, sequence: 0, values: Some(vec![Value::Int(units)]) }
}

async fn write(client: &Client) -> anyhow::Result<()> {
    let group = client.group(PRODUCTS).await?.reopen().await?;
    let writer = group.writer(&["units"], WriterOptions { deadline: LIMIT, session: Some(1), ..Default::default() })?;
    for batch in writer.write_rows(&[product(1, 412, RealClock.wall().0)]).await? {
        batch.result?;
    }

    let writer = group.row_writer(&["units"], BufferOptions::default())?;
    let now_us = client.cluster_time_us().await;
    writer.write(&product(2, 97, now_us)).await?;
    let refused = writer.write(&product(3, -1, now_us)).await;
    assert!(matches!(refused, Err(BufferError::Rows(RowsError::Value { .. }))), "{refused:?}");
    writer.flush().await?;
    assert!(writer.take_failed().is_empty());
    Ok(writer.close().await?)
}

async fn read(client: &Client) -> anyhow::Result<()> {
    let view = client.view(RANK).await?;
    let mut rows = Rows::new(&["product_id"]);
    rows.push(&[1_i64.into()])?;
    rows.push_nullable(&[None])?;
    let answer = view.get(&rows, &options()).await?;
    assert!(answer.is_complete(), "{:?}", answer.failure());
    let columns = Vec::from_iter(answer.columns());
    assert_eq!(answer.matrix(&columns, -1.0), Ok(vec![412.0, -1.0]));
    assert_eq!(answer.append_matrix(&columns, -1.0, &mut Vec::new()), Ok(1));
    let units = columns[0];
    assert_eq!((units.name(), units.to_value(0), units.text(0)), ("units", Value::Int(412), Some("412".to_owned())));
    assert_eq!([0, 1].map(|row| units.status(row)), [ValueStatus::Present, ValueStatus::NotFound]);
    assert_eq!((units.f32(1), units.f64(1)), (None, None));

    let logger = view.logger(LogOptions::default()).await?;
    assert!(logger.log(&rows, &answer, &LogEntry::new("request").prediction("score", [0.5, 0.25]))?);
    assert_eq!(logger.flush().await.logged, 2);

    let mut rows = Rows::new(&["product_id"]);
    rows.push(&[1_i64.into()])?;
    rows.set_input("wanted", [Value::Int(12)]);
    rows.set_now(RealClock.wall().0);
    let monotonic = ReadOptions { at_least: Some(answer.newest_position()), ..options().at_most_behind(LIMIT) };
    let answer = client.view("shop/left@1").await?.get(&rows, &monotonic).await?;
    assert_eq!(answer.column("left").map(|left| left.to_value(0)), Some(Value::Int(400)));
    Ok(())
}

async fn scan(client: &Client) -> anyhow::Result<()> {
    let cursor = client.scan(PRODUCTS).await?.cursor().clone();
    let (mut scan, mut current, mut stored) = (client.resume_scan(PRODUCTS, cursor).await?, 0, 0);
    while let Some(page) = scan.next().await? {
        stored += page.rows.decode(scan.definition())?.count();
        page.rows.visit_current(scan.definition(), page.time_us, |_key, _event_time, _values| {
            current += 1;
            anyhow::Ok(())
        })?;
    }
    assert_eq!((current, stored), (2, 2));
    Ok(())
}

async fn follow_changes(client: &Client) -> anyhow::Result<()> {
    let mut changes = client.changes(PRODUCTS, After::Start).await?;
    let Some(Change::Batch { batch, .. }) = changes.next(LIMIT).await? else { bail!("the first write is missing") };
    assert_eq!(decode_key(&changes.definition().entity.key_types(), batch.rows.key(0))?, [1_i64.into()]);
    let units = batch.rows.value(0, 0).context("the units are missing")?;
    assert_eq!(Value::decode(FeatureType::Int64, units)?, Value::Int(412));
    assert_ne!(changes.position().timeline(), changes.position().without_timeline().timeline());
    Ok(())
}

async fn administer(client: &Client) -> anyhow::Result<()> {
    let request = ErasurePlanRequest { entity: "product".to_owned(), excluded: Vec::new() };
    client.forget(&request, &[vec![1_i64.into()]]).await?;
    let mut rows = Rows::new(&["product_id"]);
    rows.push(&[1_i64.into()])?;
    let answer = client.view(RANK).await?.get(&rows, &options()).await?;
    assert_eq!(answer.column("units").map(|units| units.status(0)), Some(ValueStatus::NotFound));

    let usage = client.usage(&[Subject::View(FullName::parse("the view", "shop/left@1")?)], LIMIT).await;
    assert!(usage[0].training_sets.is_empty());
    let left = Droppable::View("shop/left@1".to_owned());
    let Err(stoa_client::AdminError::Unaccepted(refusal)) = client.drop(&left, LIMIT).await else {
        bail!("it has readers")
    };
    assert_eq!(refusal.accept, stoa_client::ConsequenceKind::BreakReaders.into());
    client.accepting(refusal.accept).drop(&left, LIMIT).await?;
    assert_eq!(client.unconfirmed_nodes(LIMIT).await?, []);
    Ok(())
}

/// The other ways to connect.
#[expect(dead_code, reason = "it only has to compile, and `access` and `client` test the behavior")]
async fn connect(ca: &Path, seeds: Vec<Address>, addrs: Vec<SocketAddr>, caller: Caller) -> anyhow::Result<()> {
    let credentials = Credentials::from_ca_file(ca, RealClock.wall())?;
    Client::connect_to(seeds.clone(), "a", "shop", credentials.clone()).await?;
    Client::connect_with_key(seeds.clone(), "a", "shop", credentials.clone(), "key").await?;
    Client::connect_with_token(seeds, "a", "shop", credentials.clone(), "token").await?.set_token("next");
    let options = QuicOptions { over: ClientProtocol::Tcp, ..QuicOptions::default() };
    let transport = RealTransport::client_only(credentials, options)?;
    Client::with(transport, addrs, "a", caller, Arc::new(RealClock), Arc::new(OsEntropy)).await?;
    Ok(())
}

/// The names that need a fault, a federation, a trace or a file.
#[expect(dead_code, reason = "it only has to compile, and other scenarios test the behavior")]
async fn others(client: &Client, frame: &stoa_load::Frame, request: &stoa_load::LoadRequest) -> anyhow::Result<()> {
    use stoa_client::{ConfirmBy, OnStale, ReadLevel, Trace};

    let group = client.group(PRODUCTS).await?;
    stoa_load::write_frame(&group, frame, request, Arc::new(stoa_load::Silent)).await?;
    group.stream_writer(LIMIT).context("it has no aggregates")?.flush().await?;
    let trace = Trace::from_traceparent("traceparent", Arc::new(|_span| {})).context("it is not sampled")?;
    trace.scope(client.unconfirmed_clusters(LIMIT)).await?;
    let _levels = [
        ReadLevel::Local { max_staleness: Some(LIMIT), on_stale: OnStale::default() },
        ReadLevel::Linearizable { by: ConfirmBy::Heartbeat },
        ReadLevel::Linearizable { by: ConfirmBy::Lease },
    ]
    .map(|level| ReadOptions::default().at_level(level));
    let _is_shed = |error: &ReadError| matches!(error, ReadError::Overloaded { .. });
    let _may_repeat = |error: &WriteError| !error.may_have_happened();
    let _is_unsettled =
        |error: &WriteError| matches!(error, WriteError::OutcomeUnknown { .. } | WriteError::Skipped { .. });
    let _is_missing = |status: ValueStatus| status == ValueStatus::Unavailable;
    Ok(())
}
