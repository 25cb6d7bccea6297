//! A rolling upgrade from the first release, which `STOA_TEST_RELEASED` names. Nodes of both releases apply the same
//! log to the same state. Per-value event times, which partial writes rely on, take effect once all nodes support them.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use stoa::definitions::parse_definitions;
use stoa::local_cluster::{LocalCluster, LocalClusterOptions, ZONES};
use stoa_client::{Client, OnLostAnswer, ReadOptions, Rows, WriteRow, WriterOptions};
use stoa_env::QuicTransport;
use stoa_protocol::Value;
use stoa_tests::replicas::{at_latest_version, equal_digests, serving};
use stoa_tests::skip_upgrade;
use stoa_tests::wait::LIMIT;

use crate::PROGRAM;

const PARTITIONS: u64 = 2;
const CATALOG: &str = "
kind: project
name: shop
---
kind: entity
name: visitor
keys: [{name: visitor_id, type: Int64}]
---
kind: feature_group
project: shop
name: visits
version: 1
entity: visitor
event_time: at
features:
  - {name: clicks, type: Int64}
  - {name: city, type: String}
---
kind: feature_view
project: shop
name: visits
version: 1
entities: [visitor]
features:
  - {group: shop/visits@1, feature: clicks}
  - {group: shop/visits@1, feature: city}
";
/// The number of visitors per round of writes.
const VISITORS: i64 = 40;
/// The base event time, in microseconds since 1970.
const FIRST_EVENT_US: i64 = 1_700_000_000_000_000;

/// Writes one feature of some visitors, with an event time `seconds` after the base.
async fn write(
    client: &Client<QuicTransport>,
    visitors: std::ops::Range<i64>,
    (feature, value): (&str, Value),
    seconds: i64,
) -> anyhow::Result<()> {
    let options = WriterOptions { deadline: LIMIT, on_lost_answer: OnLostAnswer::Resend, ..WriterOptions::default() };
    let writer = client.group("shop/visits@1").await?.writer(&[feature], options)?;
    let row = |visitor: i64| WriteRow {
        key: vec![visitor.into()],
        event_time: FIRST_EVENT_US + seconds * 1_000_000,
        sequence: 0,
        values: Some(vec![value.clone()]),
    };
    for batch in writer.write_rows(&visitors.map(row).collect::<Vec<_>>()).await? {
        batch.result?;
    }
    Ok(())
}

/// Writes two features separately. They arrive in event time order for the first half of the visitors, and in reverse
/// order for the rest.
async fn write_round(client: &Client<QuicTransport>, round: i64) -> anyhow::Result<std::ops::Range<i64>> {
    let visitors = round * VISITORS..(round + 1) * VISITORS;
    let half = visitors.start + VISITORS / 2;
    let (clicks, city) = (("clicks", Value::Int(round)), ("city", Value::String(format!("city {round}"))));
    write(client, visitors.start..half, clicks.clone(), 1).await?;
    write(client, visitors.start..half, city.clone(), 2).await?;
    write(client, half..visitors.end, city, 2).await?;
    write(client, half..visitors.end, clicks, 1).await?;
    Ok(visitors)
}

/// Reads the latest features of these visitors.
async fn read(client: &Client<QuicTransport>, visitors: std::ops::Range<i64>) -> anyhow::Result<Vec<[Value; 2]>> {
    let view = client.view("shop/visits@1").await?;
    let mut rows = Rows::new(&["visitor_id"]);
    visitors.clone().try_for_each(|visitor| rows.push(&[visitor.into()]))?;
    let options = ReadOptions { deadline: Duration::from_secs(20), ..ReadOptions::default() }.linearizable();
    let answer = view.get(&rows, &options).await?;
    ensure!(answer.is_complete(), "values are missing: {:?}", answer.stats());
    let columns = answer.column("clicks").zip(answer.column("city"));
    let (clicks, city) = columns.context("the view has other columns than were defined")?;
    Ok((0..answer.rows()).map(|row| [clicks.to_value(row), city.to_value(row)]).collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_stay_equal_during_an_upgrade_from_the_first_release() -> anyhow::Result<()> {
    let Some(released) = std::env::var_os("STOA_TEST_RELEASED").map(PathBuf::from) else {
        return skip_upgrade();
    };
    let mut cluster = start_released(released.clone()).await?;
    let client = cluster.client(ZONES[0]).await?;
    client.apply(parse_definitions("the catalog", CATALOG)?, LIMIT).await?;
    let mut round = 0;
    let mut shown = vec![write_and_read(&client, round).await?];
    for node in cluster.nodes() {
        let status = cluster.terminate(node, LIMIT).await?;
        ensure!(status.success(), "node {node} was asked to end, and ended with {status}");
        cluster.set_program(PROGRAM);
        cluster.start_node(node)?;
        serving(&cluster, &client, node).await?;
        round += 1;
        shown.push(write_and_read(&client, round).await?);
        equal_digests(&client).await.with_context(|| format!("with node {node} of the new program"))?;
    }
    at_latest_version(&client).await?;
    // Both features are now kept, whichever write arrives first.
    round += 1;
    let last = write_and_read(&client, round).await?;
    let both = [Value::Int(round), Value::String(format!("city {round}"))];
    ensure!(last.iter().all(|row| *row == both), "{last:?}");
    equal_digests(&client).await?;
    let mut get = tokio::process::Command::new(released);
    get.args(["get", "shop/visits@1", &format!("visitor_id={}", round * VISITORS), "--deadline-ms", "20000"]);
    get.env("STOA_SEEDS", cluster.seeds()[0].to_string()).env("STOA_CERTS", cluster.certs());
    let got = get.output().await?;
    ensure!(String::from_utf8_lossy(&got.stdout).contains(&format!("city {round}")), "the released client: {got:?}");
    for (round, before) in (0..).zip(&shown) {
        let after = read(&client, round * VISITORS..(round + 1) * VISITORS).await?;
        ensure!(
            after == *before,
            "what was written before the upgrade reads otherwise after it: {before:?}, {after:?}"
        );
    }
    Ok(())
}

async fn write_and_read(client: &Client<QuicTransport>, round: i64) -> anyhow::Result<Vec<[Value; 2]>> {
    let visitors = write_round(client, round).await?;
    read(client, visitors).await
}

async fn start_released(program: PathBuf) -> anyhow::Result<LocalCluster> {
    let options = LocalClusterOptions { partitions: PARTITIONS, ..LocalClusterOptions::new("two_programs", program) };
    LocalCluster::start(options, LIMIT).await
}
