//! The nodes' wall clocks differ, and one jumps. Any leader accepts current events, and no row expires early.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, ensure};
use stoa::local_cluster::{LocalCluster, LocalClusterOptions, ZONES, ZoneHost};
use stoa_client::{Client, OnLostAnswer, ReadOptions, Rows, ValueStatus, WriteRow, WriterOptions};
use stoa_env::{Clock, QuicTransport, RealClock};
use stoa_protocol::Value;
use stoa_tests::command::run;
use stoa_tests::wait::{LIMIT, until};

use crate::PROGRAM;

/// Enough partitions for each node to lead some.
const PARTITIONS: u64 = 8;
const ITEMS: std::ops::Range<i64> = 0..200;
/// The number of writes. During all but two of them, one clock is a day ahead.
const ROUNDS: i64 = 60;

const HOUR_S: i64 = 3_600;

const CATALOG: &str = "
kind: project
name: shop
---
kind: entity
name: item
keys: [{name: item_id, type: Int64}]
---
kind: feature_group
project: shop
name: seen
version: 1
entity: item
event_time: at
ttl: 1h
features: [{name: times, type: Int64}]
---
kind: feature_view
project: shop
name: seen
version: 1
entities: [item]
features: [{group: shop/seen@1, feature: times}]
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wall_clocks_that_differ_and_jump_reject_nothing_and_expire_nothing() -> anyhow::Result<()> {
    let clocks = tempfile::tempdir()?;
    let file = |zone: &str| clocks.path().join(zone);
    let set = |zone: &str, seconds: i64| std::fs::write(file(zone), seconds.to_string());
    let mut places = BTreeMap::new();
    for zone in ZONES {
        set(zone, 0)?;
        let clock = format!("STOA_TEST_CLOCK={}", file(zone).display());
        places.insert(zone.to_owned(), ZoneHost { launch: vec!["env".to_owned(), clock], ..ZoneHost::default() });
    }
    // One clock is two hours behind from the start.
    set(ZONES[0], -2 * HOUR_S)?;
    let options =
        LocalClusterOptions { partitions: PARTITIONS, places, ..LocalClusterOptions::new("wrong_clocks", PROGRAM) };
    let mut cluster = LocalCluster::start(options, LIMIT).await?;
    std::fs::write(cluster.dir().join("seen.yaml"), CATALOG)?;
    run(&cluster, &["apply", "-f", "seen.yaml"]).await?.succeeded()?;
    let client = cluster.client(ZONES[1]).await?;
    write(&client, 1).await?;
    wait_for_all_items(&client, 1).await?;

    // Another clock jumps a day ahead, and later back.
    set(ZONES[2], 24 * HOUR_S)?;
    for times in 2..ROUNDS {
        write(&client, times).await?;
        wait_for_all_items(&client, times).await?;
    }
    set(ZONES[2], 0)?;
    write(&client, ROUNDS).await?;
    wait_for_all_items(&client, ROUNDS).await?;
    cluster.stop().await;
    Ok(())
}

/// Writes all items with the current time.
async fn write(client: &Client<QuicTransport>, times: i64) -> anyhow::Result<()> {
    let options = WriterOptions { deadline: LIMIT, on_lost_answer: OnLostAnswer::Resend, ..WriterOptions::default() };
    let writer = client.group("shop/seen@1").await?.writer(&["times"], options)?;
    let row = |item: i64| WriteRow {
        key: vec![item.into()],
        event_time: RealClock.wall().0,
        sequence: 0,
        values: Some(vec![Value::Int(times)]),
    };
    for batch in writer.write_rows(&ITEMS.map(row).collect::<Vec<_>>()).await? {
        batch.result.with_context(|| format!("written for the {times}th time"))?;
    }
    Ok(())
}

/// Waits until a local read returns the last write of all items.
async fn wait_for_all_items(client: &Client<QuicTransport>, times: i64) -> anyhow::Result<()> {
    let view = client.view("shop/seen@1").await?;
    let mut rows = Rows::new(&["item_id"]);
    ITEMS.into_iter().try_for_each(|item| rows.push(&[item.into()]))?;
    let options = ReadOptions { deadline: Duration::from_secs(5), ..ReadOptions::default() };
    until("the last values", async || {
        let answer = view.get(&rows, &options).await?;
        let column = answer.column("times").context("the view has it")?;
        for row in 0..answer.rows() {
            let (status, found) = (column.status(row), column.i64(row));
            ensure!(status == ValueStatus::Present && found == Some(times), "row {row} is {status:?}: {found:?}");
        }
        Ok(())
    })
    .await
}
