//! Rolling upgrades of one cluster. The first upgraded node is also rolled back once.

use anyhow::{Context, ensure};
use stoa::local_cluster::{LocalCluster, LocalClusterOptions, ZONES};
use stoa_client::{ReadOptions, Rows};
use stoa_env::{Clock, RealClock};
use stoa_protocol::Value;
use stoa_tests::command::run;
use stoa_tests::operator::healthy;
use stoa_tests::replicas::{at_latest_version, equal_digests};
use stoa_tests::traffic::Traffic;
use stoa_tests::wait::LIMIT;
use stoa_tests::{RELEASED_VARIABLE, skip_release};

use super::{at_released_version, restart};
use crate::PROGRAM;

const PARTITIONS: u64 = 4;
/// Few enough reads that unoptimized nodes also have time for the loads and backups.
const READS_PER_S: u32 = 40;

/// Every aggregate function, event IDs, and a feature group for partial rows.
const REPLICATED: &str = "
{kind: project, name: shop}
---
{kind: entity, name: buyer, keys: [{name: buyer_id, type: Int64}]}
---
{kind: feature_group, project: shop, name: orders, version: 1, entity: buyer, event_time: at,
 features: [{name: order_id, type: Int64}, {name: amount, type: Float64}],
 aggregates: [{name: orders, function: count, window: 1h}, {name: spend, function: sum, of: amount, window: 7d},
              {name: refunds, function: count, window: 7d, filter: amount < 0},
              {name: usual, function: mean, of: amount, window: 7d},
              {name: spread, function: stddev, of: amount, window: 7d},
              {name: least, function: min, of: amount, window: 7d},
              {name: most, function: max, of: amount, window: 7d},
              {name: recent, function: last, of: amount, limit: 3, window: 7d},
              {name: favorite, function: most_frequent, of: amount, limit: 2, among: 8, window: 7d},
              {name: amounts, function: distinct, of: amount, limit: 8, window: 7d}]}
---
{kind: feature_group, project: shop, name: unique_orders, version: 1, entity: buyer, event_time: at, event_id: order_id,
 features: [{name: order_id, type: Int64}, {name: amount, type: Float64}],
 aggregates: [{name: spend, function: sum, of: amount, window: lifetime}]}
---
{kind: feature_group, project: shop, name: profiles, version: 1, entity: buyer, event_time: at, ttl: 30d,
 features: [{name: order_id, type: Int64}, {name: amount, type: Float64}, {name: city, type: String}]}
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_writes_and_the_released_cli_work_throughout() -> anyhow::Result<()> {
    let Ok(released) = std::env::var(RELEASED_VARIABLE) else { return skip_release() };
    let mut cluster = start("rolling_upgrade", &released).await?;
    let mut traffic = Traffic::start(&cluster, READS_PER_S).await?;
    let mut projects = 1;
    add_project(&cluster, projects).await?;

    for (node, program) in restarts(&released) {
        restart(&mut cluster, node, program).await?;
        projects += 1;
        add_project(&cluster, projects).await?;
        traffic.checkpoint(&format!("node {node} runs {program}")).await?;
    }
    at_latest_version(&cluster.client(ZONES[0]).await?).await?;

    cluster.set_program(&released);
    add_project(&cluster, projects + 1).await.context("the old CLI")?;
    for (program, destination) in [(released.as_str(), "old-backup"), (PROGRAM, "new-backup")] {
        cluster.set_program(program);
        for project in 1..=projects + 1 {
            let plan = run(&cluster, &["plan", "--json", &format!("sales{project}.yaml")]).await?.succeeded()?;
            ensure!(plan.json()? == serde_json::json!([]), "a definition has changed: {plan:?}");
        }
        run(&cluster, &["backup", destination]).await?.succeeded()?;
    }
    run(&cluster, &["backup", "verify", "old-backup"]).await?.succeeded()?;
    traffic.checkpoint("all nodes upgraded").await?;
    traffic.stop().await?;
    traffic.verify_with_other_rows(&cluster, projects as u64 + 1).await
}

/// The comparison needs a pause in the writes, and must precede the next restart, which replays the log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_releases_apply_a_log_to_the_same_state() -> anyhow::Result<()> {
    let Ok(released) = std::env::var(RELEASED_VARIABLE) else { return skip_release() };
    let mut cluster = start("mixed_replicas", &released).await?;
    std::fs::write(cluster.dir().join("shop.yaml"), REPLICATED)?;
    run(&cluster, &["apply", "shop.yaml"]).await?.succeeded()?;

    for (round, (node, program)) in (0..).zip(restarts(&released)) {
        restart(&mut cluster, node, program).await?;
        change_rows(&cluster, round).await?;
        let digests = equal_digests(&cluster.client(ZONES[0]).await?).await;
        digests.with_context(|| format!("node {node} runs {program}"))?;
    }
    Ok(())
}

async fn start(name: &str, released: &str) -> anyhow::Result<LocalCluster> {
    let options = LocalClusterOptions { partitions: PARTITIONS, ..LocalClusterOptions::new(name, released) };
    let cluster = LocalCluster::start(options, LIMIT).await?;
    healthy(&cluster).await?;
    at_released_version(&cluster).await?;
    Ok(cluster)
}

/// Each node in turn, with the binary that it gets.
fn restarts(released: &str) -> [(u64, &str); 5] {
    [(1, PROGRAM), (1, released), (1, PROGRAM), (2, PROGRAM), (3, PROGRAM)]
}

/// Loads late, repeated and non-finite events into [`REPLICATED`], replaces rows, and erases a buyer.
async fn change_rows(cluster: &LocalCluster, round: i64) -> anyhow::Result<()> {
    let now_s = RealClock.wall().0 / 1_000_000;
    let amounts = ["2.5", "-0.0", "NaN", "inf", "-7.25", "", "1e300"].into_iter().cycle();
    let orders = (0..200).zip(amounts).map(|(event, amount)| {
        format!("{},{},{},{amount}\n", event % 20, now_s - event * 7 % 100, round * 40 + event % 80)
    });
    std::fs::write(
        cluster.dir().join("orders.csv"),
        format!("buyer_id,at,order_id,amount\n{}", String::from_iter(orders)),
    )?;
    let cities = String::from_iter((0..30).map(|buyer| format!("{buyer},{},city {round},,\n", now_s - 50)));
    // A replacement needs a value for each feature that has some, because the released CLI cannot accept their loss.
    let complete = format!("30,{},city {round},1,2.5\n", now_s - 50);
    std::fs::write(cluster.dir().join("cities.csv"), format!("buyer_id,at,city,order_id,amount\n{cities}{complete}"))?;
    let erased = format!("buyer_id={round}");
    let commands: [&[&str]; 6] = [
        &["load", "shop/orders@1", "orders.csv", "--force"],
        &["load", "shop/orders@1", "orders.csv"],
        &["load", "shop/unique_orders@1", "orders.csv"],
        &["load", "shop/profiles@1", "cities.csv", "--replace"],
        &["load", "shop/profiles@1", "orders.csv"],
        &["forget", "buyer", &erased, "--yes"],
    ];
    for command in commands {
        run(cluster, command).await?.succeeded()?;
    }
    Ok(())
}

/// Defines and loads project `sales{number}` with the cluster's current CLI, then reads all such projects in every zone.
async fn add_project(cluster: &LocalCluster, number: i64) -> anyhow::Result<()> {
    let project = format!("sales{number}");
    let (file, group) = (format!("{project}.yaml"), format!("{project}/orders@1"));
    std::fs::write(cluster.dir().join(&file), include_str!("../../catalog/sales.yaml").replace("sales", &project))?;
    run(cluster, &["apply", &file]).await?.succeeded()?;
    let at = RealClock.wall().0 / 1_000_000;
    std::fs::write(
        cluster.dir().join("orders.csv"),
        format!("buyer_id,at,order_id,amount\n1,{at},1,100\n1,{at},2,{number}\n"),
    )?;
    run(cluster, &["load", &group, "orders.csv"]).await?.succeeded()?;

    let mut keys = Rows::new(&["buyer_id"]);
    keys.push(&[1_i64.into()])?;
    let options = ReadOptions { deadline: LIMIT / 3, ..ReadOptions::default() }.linearizable();
    for zone in ZONES {
        let client = cluster.client(zone).await?;
        for earlier in 1..=number {
            let answer = client.view(&format!("sales{earlier}/spending@1")).await?.get(&keys, &options).await?;
            ensure!(answer.is_complete(), "sales{earlier} is unavailable in zone {zone}: {:?}", answer.stats());
            let found: Vec<Value> = answer.columns().map(|column| column.to_value(0)).collect();
            ensure!(found == [100 + earlier, earlier].map(Value::Int), "sales{earlier} in zone {zone}: {found:?}");
        }
    }
    Ok(())
}
