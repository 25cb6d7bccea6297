//! Rolling upgrades from earlier releases, under load.

use std::ffi::OsStr;

use anyhow::{Context, ensure};
use stoa::local_cluster::{LocalCluster, LocalClusterOptions, ZONES};
use stoa_client::{ReadOptions, Rows};
use stoa_env::{Clock, RealClock};
use stoa_protocol::map::ClusterMap;
use stoa_protocol::{NodeId, Value};
use stoa_tests::command::run;
use stoa_tests::operator::{complete, decommission, healthy, member, node_command, settled};
use stoa_tests::replicas::{at_latest_version, partitions};
use stoa_tests::skip_release;
use stoa_tests::traffic::Traffic;
use stoa_tests::wait::{LIMIT, until};

use crate::PROGRAM;

const RELEASED_V8: &str = "STOA_TEST_RELEASED_V8";
const RELEASED_V13: &str = "STOA_TEST_RELEASED_V13";
const RELEASED_V21: &str = "STOA_TEST_RELEASED_V21";
const PARTITIONS: u64 = 4;
const INITIAL: [u64; 3] = [1, 2, 3];
const READS_PER_S: u32 = 200;

/// 33688c3 is at cluster version 8 and cannot remove nodes. The cluster has a dead node whose replica was replaced by
/// hand; it blocks version 9 until it is removed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_with_a_dead_node_is_upgraded_from_33688c3_under_load() -> anyhow::Result<()> {
    let Some(released) = std::env::var_os(RELEASED_V8) else {
        return skip_release(RELEASED_V8, "33688c3");
    };
    let options = LocalClusterOptions::new("rolling_upgrade", &released);
    let mut cluster = LocalCluster::start(LocalClusterOptions { partitions: PARTITIONS, ..options }, LIMIT).await?;
    healthy(&cluster).await?;
    at_version(&cluster, 8).await?;
    let mut traffic = Traffic::start(&cluster, READS_PER_S).await?;
    let dead = move_to_new_node(&mut cluster, INITIAL[0]).await?;
    healthy(&cluster).await?;
    cluster.retire(dead).await?;
    let spare = move_to_new_node(&mut cluster, dead).await?;
    traffic.checkpoint("33688c3 with a dead node").await?;

    cluster.set_program(PROGRAM);
    // `can-stop` needs one upgraded node, so the first restart relies on the status of the replicas.
    at_version(&cluster, 8).await?;
    upgrade(&mut cluster, spare).await?;
    // The metadata group cannot remove a node while its members run the old release.
    let early = node_command(&cluster, "remove", dead).await?;
    ensure!(early.code == Some(1), "{early:?}");
    for node in INITIAL {
        // It fails at once while the only upgraded node is not answering yet.
        until("can-stop", async || complete(&cluster, "can-stop", node).await).await?;
        upgrade(&mut cluster, node).await?;
        traffic.checkpoint(&format!("node {node} upgraded")).await?;
    }

    at_version(&cluster, 8).await?;
    let status = run(&cluster, &["status"]).await?;
    ensure!(status.code == Some(1), "node {dead} is down: {status:?}");
    complete(&cluster, "remove", dead).await?;
    healthy(&cluster).await?;
    at_latest_version(&cluster.client(ZONES[0]).await?).await?;
    traffic.checkpoint("dead node removed").await?;

    decommission(&mut cluster, &INITIAL[..1]).await?;
    settled(&cluster, "all replicas of the zone on the spare node", |health| {
        ensure!(health.nodes.len() == 3 && u64::from(member(health, spare)?.replicas) == PARTITIONS + 1);
        Ok(())
    })
    .await?;
    traffic.checkpoint("initial node drained").await?;
    traffic.stop().await?;
    traffic.verify(&cluster).await?;

    cluster.set_program(released);
    healthy(&cluster).await.context("the old CLI")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_with_aggregates_is_upgraded_from_636266f1_under_load() -> anyhow::Result<()> {
    let Some(released) = std::env::var_os(RELEASED_V13) else {
        return skip_release(RELEASED_V13, "636266f1");
    };
    upgrade_with_aggregates(&released, 13).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_with_aggregates_is_upgraded_from_ff41a94d_under_load() -> anyhow::Result<()> {
    let Some(released) = std::env::var_os(RELEASED_V21) else {
        return skip_release(RELEASED_V21, "ff41a94d");
    };
    upgrade_with_aggregates(&released, 21).await
}

/// Upgrades from the binary `old`, whose latest cluster version is `version`. The first upgraded node is also rolled
/// back once.
async fn upgrade_with_aggregates(old: &OsStr, version: u32) -> anyhow::Result<()> {
    let new = OsStr::new(PROGRAM);
    let options = LocalClusterOptions::new(&format!("rolling_upgrade_v{version}"), old);
    let mut cluster = LocalCluster::start(LocalClusterOptions { partitions: PARTITIONS, ..options }, LIMIT).await?;
    healthy(&cluster).await?;
    at_version(&cluster, version).await?;
    // Few enough reads that unoptimized nodes also have time for the loads and backups.
    let mut traffic = Traffic::start(&cluster, READS_PER_S / 5).await?;
    let mut projects = 1;
    add_project(&cluster, projects).await?;

    for (node, program) in [(1, new), (1, old), (1, new), (2, new), (3, new)] {
        at_version(&cluster, version).await?;
        complete(&cluster, "can-stop", node).await?;
        cluster.set_program(program);
        upgrade(&mut cluster, node).await?;
        healthy(&cluster).await?;
        projects += 1;
        add_project(&cluster, projects).await?;
        traffic.checkpoint(&format!("node {node} runs {}", program.display())).await?;
    }
    at_latest_version(&cluster.client(ZONES[0]).await?).await?;

    cluster.set_program(old);
    add_project(&cluster, projects + 1).await.context("the old CLI")?;
    for (program, destination) in [(old, "old-backup"), (new, "new-backup")] {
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

/// Defines and loads project `sales{number}` with the cluster's current CLI, then reads all such projects in every zone.
async fn add_project(cluster: &LocalCluster, number: i64) -> anyhow::Result<()> {
    let project = format!("sales{number}");
    let (file, group) = (format!("{project}.yaml"), format!("{project}/orders@1"));
    std::fs::write(cluster.dir().join(&file), include_str!("../../catalog/sales.yaml").replace("sales", &project))?;
    run(cluster, &["apply", &file]).await?.succeeded()?;
    let at = RealClock.wall().0 / 1_000_000;
    std::fs::write(cluster.dir().join("orders.csv"), format!("buyer_id,at,amount\n1,{at},100\n1,{at},{number}\n"))?;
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

/// Adds a node to the first zone, and moves a replica there as the old release requires.
async fn move_to_new_node(cluster: &mut LocalCluster, from: u64) -> anyhow::Result<u64> {
    let to = cluster.add_node(ZONES[0], INITIAL)?;
    let partition = partitions(&cluster.client(ZONES[0]).await?).pop_first().context("no partition")?;
    in_every_map(cluster, "the new node", |map| map.node(NodeId(to)).is_some()).await?;
    let line = format!("replica replace --partition {partition} --node {from} --to {to}");
    run(cluster, &line.split(' ').collect::<Vec<_>>()).await?.succeeded()?;
    in_every_map(cluster, "the moved replica", |map| {
        map.partition(partition).is_some_and(|of| of.replicas.iter().any(|replica| replica.node.0 == to))
    })
    .await?;
    Ok(to)
}

async fn in_every_map(cluster: &LocalCluster, what: &str, has: impl Fn(&ClusterMap) -> bool) -> anyhow::Result<()> {
    let client = cluster.client(ZONES[0]).await?;
    until(what, async || {
        for node in cluster.nodes() {
            let map = client.fetch_map(NodeId(node), LIMIT).await?;
            ensure!(has(&map), "node {node} has {map:?}");
        }
        Ok(())
    })
    .await
}

async fn upgrade(cluster: &mut LocalCluster, node: u64) -> anyhow::Result<()> {
    ensure!(cluster.terminate(node, LIMIT).await?.success(), "{}", cluster.log_tails());
    if let Some(at) = INITIAL.iter().position(|initial| *initial == node) {
        let other = INITIAL[(at + 1) % INITIAL.len()];
        let refused = node_command(cluster, "can-stop", other).await?;
        ensure!(refused.code == Some(1), "node {other} may stop while node {node} is down: {refused:?}");
    }
    cluster.start_node(node)?;
    let (client, addr) = (cluster.client(ZONES[0]).await?, cluster.addr(node)?);
    until("a started node", async || Ok(client.status_at(addr, LIMIT / 12).await.map(drop)?)).await
}

/// Waits until all running nodes are at a cluster version and serve their replicas.
async fn at_version(cluster: &LocalCluster, version: u32) -> anyhow::Result<()> {
    let client = cluster.client(ZONES[0]).await?;
    until(&format!("serving nodes at cluster version {version}"), async || {
        for node in cluster.nodes() {
            let status = client.status_at(cluster.addr(node)?, LIMIT).await?;
            let is_serving = status.replicas.iter().all(|replica| replica.trouble.is_empty());
            ensure!(status.cluster_version == version && is_serving, "{status:?}");
        }
        Ok(())
    })
    .await
}
