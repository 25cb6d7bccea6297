//! `stoa recover`: the cluster continues from single surviving replicas, and the lost nodes stay out.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use serde_json::{Value, json};
use stoa::local_cluster::{LocalCluster, LocalClusterOptions, ZONES};
use stoa_client::{After, Client};
use stoa_env::QuicTransport;
use stoa_protocol::message::ReplaceReplica;
use stoa_protocol::read::ReadLevel;
use stoa_protocol::{FeatureGroupId, NodeId, Position};
use stoa_tests::command::run;
use stoa_tests::direct::DirectClient;
use stoa_tests::items::{GROUP, define, partition_of, position, read, rows, writer};
use stoa_tests::operator::{complete, healthy, settled, start_drain};
use stoa_tests::replicas::{at_latest_version, equal_digests, leader, partitions};
use stoa_tests::start;
use stoa_tests::wait::{LIMIT, until};

use crate::PROGRAM;

const ITEMS: std::ops::Range<i64> = 0..100;
/// The deadline of requests that are expected to fail.
const BRIEF: Duration = Duration::from_millis(500);

async fn write(client: &Client<QuicTransport>, units: i64) -> anyhow::Result<Position> {
    position(client, &writer(client).await?.write_rows(&rows(ITEMS, units)).await?)
}

/// A client of a cluster in which every replica has every item.
async fn filled(cluster: &LocalCluster) -> anyhow::Result<Client<QuicTransport>> {
    let client = cluster.client("a").await?;
    at_latest_version(&client).await?;
    define(&client).await?;
    write(&client, 1).await?;
    equal_digests(&client).await?;
    Ok(client)
}

async fn reads(client: &Client<QuicTransport>, is_right: impl Fn(i64, i64) -> bool) -> anyhow::Result<()> {
    until("the expected rows", async || {
        let found = read(client, &ITEMS.collect::<Vec<_>>(), None).await?;
        ensure!(found.iter().all(|(item, units)| is_right(*item, *units)), "{found:?}");
        Ok(())
    })
    .await
}

/// Retried, because a busy machine can make a running node look down.
async fn recover(cluster: &LocalCluster, args: &[&str]) -> anyhow::Result<Value> {
    let args = [&["recover", "--json", "--lost"], args].concat();
    let output = until("stoa recover", async || run(cluster, &args).await?.succeeded()?.json());
    output.await.with_context(|| cluster.log_tails())
}

async fn expect_output(cluster: &LocalCluster, args: &[&str], code: i32, texts: &[&str]) -> anyhow::Result<()> {
    until(texts[0], async || {
        let finished = run(cluster, &[&["recover", "--lost"], args].concat()).await?;
        ensure!(finished.code == Some(code) && texts.iter().all(|text| finished.printed(text)), "{finished:?}");
        Ok(())
    })
    .await
}

async fn add_group(
    cluster: &LocalCluster,
    client: &Client<QuicTransport>,
    name: &str,
) -> anyhow::Result<FeatureGroupId> {
    let file = cluster.dir().join("group.yaml");
    let rest = "version: 1\nentity: item\nevent_time: none\nfeatures: [{name: count, type: Int64}]";
    std::fs::write(&file, format!("kind: feature_group\nproject: shop\nname: {name}\n{rest}\n"))?;
    client.apply(stoa::definitions::load_definitions(&file)?, LIMIT).await?;
    until("the new group", async || Ok(client.group(&format!("shop/{name}@1")).await?.definition().id)).await
}

async fn exits_fenced(cluster: &mut LocalCluster, node: u64, text: &str) -> anyhow::Result<()> {
    ensure!(!cluster.wait_for_exit(node, LIMIT).await?.success());
    let log = cluster.log(node)?;
    ensure!(log.contains("is fenced") && log.contains(text), "{log}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_survivor_that_was_behind_takes_over_and_the_old_majority_is_fenced() -> anyhow::Result<()> {
    let mut cluster = start("recover_behind", PROGRAM, 2).await?;
    let client = filled(&cluster).await?;
    expect_output(&cluster, &["1,2"], 1, &["node 1 is not lost"]).await?;
    expect_output(&cluster, &["1,9"], 1, &["there is no node 9"]).await?;
    let key = run(&cluster, &["key", "create", "model", "--project", "shop", "--role", "reader"]).await?.succeeded()?;
    expect_output(&cluster, &["1,2", "--api-key", key.out.trim()], 1, &["may not change cluster-wide"]).await?;
    // A follower can apply entries before it has synced them. A graceful stop syncs them.
    cluster.terminate(3, LIMIT).await?;
    expect_output(&cluster, &["3"], 1, &["no quorum is lost"]).await?;
    let old_position = write(&client, 2).await?;
    let old_stream = client.changes(GROUP, After::Start).await?.position().clone();
    let lost_group = add_group(&cluster, &client, "lost").await?;
    cluster.kill(&[1, 2]).await?;
    cluster.start_node(3)?;
    expect_output(
        &cluster,
        &["1,2"],
        0,
        &["Required first", "zone b", "permission changes", GROUP, "Nothing was changed"],
    )
    .await?;

    let survivors = [3, cluster.add_node("a", [1, 2, 3])?, cluster.add_node("b", [1, 2, 3])?];
    let plan = recover(&cluster, &["1,2", "--yes", "--wait", "0"]).await?;
    ensure!(plan["applied"] == true && plan["epoch"] == 1, "{plan}");
    cluster.kill(&[3]).await?;
    cluster.start_node(3)?;
    let again = recover(&cluster, &["2,1", "--yes"]).await?;
    ensure!(again["writable"] == true && again["epoch"] == 1, "{again}");

    reads(&client, |_, units| units == 1).await?;
    let group = add_group(&cluster, &client, "new").await?;
    ensure!(group > lost_group && client.group("shop/lost@1").await.is_err());
    let error = read(&client, &[0], Some(&old_position)).await.err().context("an old position was accepted")?;
    ensure!(error.to_string().contains("incarnation"), "{error}");
    let resumed = async { client.changes(GROUP, After::Position(old_stream)).await?.next(LIMIT).await };
    let error = resumed.await.err().context("an old stream position was accepted")?;
    ensure!(["incarnation", "recover"].iter().any(|word| error.to_string().contains(word)), "{error}");

    old_nodes_stay_out(&mut cluster, &client, survivors).await?;
    for node in [1, 2] {
        complete(&cluster, "remove", node).await?;
    }
    let written = write(&client, 3).await?;
    ensure!(read(&client, &[0], Some(&written)).await?[&0] == 3);
    healthy(&cluster).await?;
    let audit = run(&cluster, &["audit", "export"]).await?;
    ensure!(audit.out.contains("\"recover\""), "{audit:?}");
    Ok(())
}

async fn old_nodes_stay_out(
    cluster: &mut LocalCluster,
    client: &Client<QuicTransport>,
    survivors: [u64; 3],
) -> anyhow::Result<()> {
    let group = client.group(GROUP).await?.definition().clone();
    let partition = partition_of(client, &group, 0)?;
    let old = [DirectClient::to(cluster, client, 1)?, DirectClient::to(cluster, client, 2)?];
    [1, 2].into_iter().try_for_each(|node| cluster.start_node(node))?;
    let served = until("old nodes that have stopped", async || {
        for node in &old {
            let read = node.read(&group, partition, 0, ReadLevel::default(), BRIEF);
            let (read, write) = tokio::join!(read, node.write(&group, partition, 0, 9, BRIEF));
            if read.is_ok() || write.is_ok() {
                return Ok(true);
            }
        }
        ensure!(!cluster.is_running(1)? && !cluster.is_running(2)?);
        Ok(false)
    });
    ensure!(!served.await?, "an old node served a request");

    // Pause the survivors, so that the old nodes cannot learn of the recovery from them.
    survivors.into_iter().try_for_each(|node| cluster.pause(node))?;
    for node in [1, 2] {
        exits_fenced(cluster, node, "empty its data directory").await?;
        cluster.start_node(node)?;
        exits_fenced(cluster, node, "detected at an earlier startup").await?;
        std::fs::remove_file(cluster.data_dir(node).join("old-image"))?;
    }
    // Without that file they form their old quorum, but not for a client that knows of the recovery.
    [1, 2].into_iter().try_for_each(|node| cluster.start_node(node))?;
    until("the old quorum", async || {
        if old[0].write(&group, partition, 0, 9, BRIEF).await.is_err() {
            old[1].write(&group, partition, 0, 9, BRIEF).await?;
        }
        Ok(())
    })
    .await?;
    until("a rejected request", async || match client.status(NodeId(1), BRIEF).await {
        Err(error) if error.to_string().contains("before the cluster was recovered") => Ok(()),
        other => bail!("{other:?}"),
    })
    .await?;
    survivors.into_iter().try_for_each(|node| cluster.resume(node))?;
    for node in [1, 2] {
        exits_fenced(cluster, node, "empty its data directory").await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_survivor_keeps_its_uncommitted_entries_and_refills_emptied_nodes() -> anyhow::Result<()> {
    let mut cluster = start("recover_running", PROGRAM, 2).await?;
    let client = filled(&cluster).await?;
    let group = client.group(GROUP).await?.definition().clone();
    let partition = partition_of(&client, &group, 0)?;
    // A leader appends without its followers only until its lease ends, so this may take several attempts.
    let mut units = 1;
    let lost = until("an uncommitted entry", async || {
        cluster.nodes().into_iter().try_for_each(|node| cluster.resume(node))?;
        let survivor = leader(&client, partition).await?;
        let lost: Vec<u64> = cluster.nodes().into_iter().filter(|node| *node != survivor).collect();
        let direct = DirectClient::to(&cluster, &client, survivor)?;
        units += 2;
        let committed = direct.write(&group, partition, 0, units - 1, BRIEF * 10).await?.index;
        lost.iter().try_for_each(|node| cluster.pause(*node))?;
        let error = direct.write(&group, partition, 0, units, BRIEF).await.err().context("it was committed")?;
        let status = client.status(NodeId(survivor), LIMIT).await?;
        let log = status.replicas.iter().find(|of| of.partition == partition).context("no replica")?;
        ensure!(!error.rules_out_write() && log.committed == committed && log.last > committed, "{log:?}");
        Ok(lost)
    })
    .await?;
    cluster.kill(&lost).await?;
    for &node in &lost {
        std::fs::remove_dir_all(cluster.data_dir(node))?;
        cluster.start_node(node)?;
    }
    expect_output(&cluster, &[&lost[0].to_string()], 1, &["add them to --lost"]).await?;
    recover(&cluster, &[&format!("{},{}", lost[0], lost[1]), "--yes"]).await?;
    settled(&cluster, "three replicas", |_| Ok(())).await?;
    reads(&client, |item, found| found == if item == 0 { units } else { 1 }).await?;

    // The new replicas are full voters, and a restart does not repeat the recovery.
    let survivor = cluster.nodes().into_iter().find(|node| !lost.contains(node)).context("no survivor")?;
    cluster.kill(&[survivor]).await?;
    write(&client, units + 1).await?;
    add_group(&cluster, &client, "new").await?;
    cluster.start_node(survivor)?;
    equal_digests(&client).await?;
    reads(&client, |_, found| found == units + 1).await
}

/// Node 3 is replaced while it is down, and returns after nodes 1 and 2 are lost. It has never heard of its successor.
async fn recover_with_a_replaced_node(name: &str, seed: u64) -> anyhow::Result<()> {
    let mut cluster = start(name, PROGRAM, 2).await?;
    let client = filled(&cluster).await?;
    cluster.terminate(3, LIMIT).await?;
    let successor = cluster.add_node("c", [1, 2, 3])?;
    start_drain(&cluster, 3).await?;
    complete(&cluster, "drain", 3).await?;
    client.fetch_map(NodeId(1), LIMIT).await?;
    write(&client, 2).await?;
    equal_digests(&client).await?;
    cluster.kill(&[1, 2]).await?;
    cluster.start_node(3)?;
    let seed = cluster.addr(seed)?.to_string();
    until("a plan that continues from the successor", async || {
        let plan = run(&cluster, &["recover", "--json", "--lost", "1,2", "--seeds", &seed]).await?.json()?;
        ensure!(plan["partitions"][0]["survivor"]["node"] == successor, "{plan}");
        Ok(())
    })
    .await?;
    for zone in ["a", "b"] {
        cluster.add_node(zone, [1, 2, successor])?;
    }
    recover(&cluster, &["1,2", "--yes"]).await?;
    reads(&client, |_, units| units == 2).await?;
    healthy(&cluster).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replaced_node_that_is_asked_first_defers_to_its_successor() -> anyhow::Result<()> {
    recover_with_a_replaced_node("recover_ask_replaced", 3).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replaced_node_fetches_the_metadata_from_a_coordinator_that_it_does_not_know() -> anyhow::Result<()> {
    recover_with_a_replaced_node("recover_ask_successor", 4).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitions_recover_during_a_move_and_a_split_while_the_metadata_has_a_quorum() -> anyhow::Result<()> {
    let mut options = LocalClusterOptions { partitions: 3, ..LocalClusterOptions::new("recover_some", PROGRAM) };
    options.config += "placement: {balance: false}\n";
    let mut cluster = LocalCluster::start(options, LIMIT).await?;
    let client = filled(&cluster).await?;
    let group = client.group(GROUP).await?.definition().clone();
    let [intact, single, gone] = Vec::from_iter(partitions(&client))[..] else { bail!("not three partitions") };
    for zone in ["a", "b", "c"] {
        cluster.add_node(zone, [1, 2, 3])?;
    }
    // Node N + 3 is in the zone of node N.
    let start_move = async |partition, from: u64| {
        let map = client.fetch_map(NodeId(1), LIMIT).await?;
        let replicas = &map.partition(partition).context("no partition")?.replicas;
        let Some(old) = replicas.iter().find(|replica| replica.node.0 == from) else { return anyhow::Ok(false) };
        client.replace_replica(ReplaceReplica { partition, replica: old.id, to: NodeId(from + 3) }, LIMIT).await?;
        Ok(true)
    };
    for (partition, from) in [(intact, 1), (single, 1), (single, 2), (gone, 1), (gone, 2), (gone, 3)] {
        until("a finished move", async || {
            ensure!(!start_move(partition, from).await?);
            Ok(())
        })
        .await?;
    }
    cluster.kill(&[4, 5, 6]).await?;
    client.split(single, LIMIT).await?;
    ensure!(start_move(intact, 2).await? && start_move(single, 3).await?);

    let texts = ["nothing was changed", "--accept-missing-rows", "stoa restore SOURCE --merge"];
    expect_output(&cluster, &["4,5,6", "--yes"], 1, &texts).await?;
    let plan = recover(&cluster, &["4,5,6"]).await?;
    let summary = |of: &Value| json!([of["partition"], of["action"], of["survivor"]["node"]]);
    ensure!(plan["metadata"].is_null() && plan["applied"] == false, "{plan}");
    ensure!(summary(&plan["partitions"][0]) == json!([single.0, "continue", 3]), "{plan}");
    ensure!(summary(&plan["partitions"][1]) == json!([gone.0, "recreate-empty", null]), "{plan}");
    ensure!(plan["partitions"][2]["action"] == "discard", "{plan}");
    recover(&cluster, &["4,5,6", "--yes", "--accept-missing-rows"]).await?;
    reads(&client, |item, units| partition_of(&client, &group, item).is_ok_and(|of| units == i64::from(of != gone)))
        .await?;
    for node in [4, 5, 6] {
        complete(&cluster, "remove", node).await?;
    }
    write(&client, 2).await?;
    settled(&cluster, "three replicas", |_| Ok(())).await?;
    reads(&client, |_, units| units == 2).await
}

/// Set `STOA_TEST_RECOVERIES` to the number of rounds. Each takes about ten seconds.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nine_nodes_lose_two_zones_again_and_again_while_survivors_crash() -> anyhow::Result<()> {
    let Ok(rounds) = std::env::var("STOA_TEST_RECOVERIES") else {
        return stoa_tests::unsupported("STOA_TEST_RECOVERIES is not set");
    };
    let mut options = LocalClusterOptions::new("recover_zones", PROGRAM);
    (options.nodes_per_zone, options.partitions) = (3, 9);
    // Logs are compacted early, so that new replicas need snapshots.
    options.config += "log: {segment_mib: 1, replay_mib_max: 1}\n";
    let mut cluster = LocalCluster::start(options, LIMIT).await?;
    let client = filled(&cluster).await?;
    for round in 0..rounds.parse::<usize>()? {
        position(&client, &writer(&client).await?.write_rows(&rows(0..60_000, round as i64 + 2)).await?)?;
        equal_digests(&client).await?;
        let (mut survivors, mut lost): (Vec<u64>, Vec<u64>) =
            cluster.nodes().into_iter().partition(|node| cluster.zone(*node).is_ok_and(|of| of == ZONES[round % 3]));
        let source = partitions(&client).pop_first().context("no partition")?;
        client.split(source, LIMIT).await?;
        cluster.kill(&lost).await?;
        for &node in &lost {
            std::fs::remove_dir_all(cluster.data_dir(node))?;
            cluster.start_node(node)?;
        }
        let names = lost.iter().map(u64::to_string).collect::<Vec<_>>().join(",");
        recover(&cluster, &[&names, "--yes", "--wait", "0"]).await?;
        // The crash hits a different step, and different nodes, in each round.
        tokio::time::sleep(Duration::from_millis([0, 30, 150, 1_500, 2_500][round % 5])).await;
        survivors.extend(lost.drain(..round % 4 * 2));
        cluster.kill(&survivors).await?;
        survivors.into_iter().try_for_each(|node| cluster.start_node(node))?;
        let health = settled(&cluster, "three replicas", |_| Ok(())).await?;
        ensure!(health.map_version.epoch() == round as u64 + 1);
        let found = read(&client, &Vec::from_iter(0..60_000), None).await?;
        ensure!(found.values().all(|units| *units == round as i64 + 2), "round {round} lost rows");
    }
    Ok(())
}
