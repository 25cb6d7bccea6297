//! A node whose data directory was emptied has lost its votes and acknowledged entries, so it must not rejoin with its
//! old replicas, and it reports that. It is rebuilt automatically while the other replicas are healthy, or by one
//! command if that is turned off.

use anyhow::ensure;
use stoa::local_cluster::{LocalCluster, LocalClusterOptions, ZONES};
use stoa_protocol::NodeId;
use stoa_tests::command::run;
use stoa_tests::items::{define, position, read, rows, writer};
use stoa_tests::operator::{healthy, settled};
use stoa_tests::replicas::{at_latest_version, equal_digests, equal_digests_of, row_digests, serving};
use stoa_tests::start;
use stoa_tests::wait::{LIMIT, until};

use crate::PROGRAM;

const PARTITIONS: u64 = 4;
const ITEMS: std::ops::Range<i64> = 0..100;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_its_data_serves_nothing_and_is_rebuilt_by_one_command() -> anyhow::Result<()> {
    let mut options =
        LocalClusterOptions { partitions: PARTITIONS, ..LocalClusterOptions::new("emptied_node", PROGRAM) };
    options.config += "rebuild_after_s: 0\n";
    let mut cluster = LocalCluster::start(options, LIMIT).await?;
    let client = cluster.client(ZONES[0]).await?;
    at_latest_version(&client).await?;
    define(&client).await?;
    for batch in writer(&client).await?.write_rows(&rows(ITEMS, 1)).await? {
        batch.result?;
    }
    let mut before = equal_digests(&client).await?;
    // Test the node that formed the cluster, and both others.
    for (place, node) in cluster.nodes().into_iter().enumerate() {
        let (kept, dir) = (cluster.dir().join("kept"), cluster.data_dir(node));
        cluster.kill(&[node]).await?;
        std::fs::rename(&dir, &kept)?;
        let log_start = cluster.log(node)?.len();
        cluster.start_node(node)?;
        let what_to_do = format!("stoa replica replace --node {node}");
        until("a node that says what to do", async || {
            let log = cluster.log(node)?.split_off(log_start);
            ensure!(log.contains("data is missing") && log.contains(&what_to_do), "{log}");
            Ok(())
        })
        .await?;
        let status = run(&cluster, &["status"]).await?;
        ensure!(status.code == Some(1) && status.out.contains("data is missing"), "{}", status.out);
        let others = cluster.nodes().into_iter().filter(|other| *other != node).map(NodeId).collect();
        ensure!(equal_digests_of(&client, &others).await? == before, "the others have changed");
        if place == 0 {
            // It may rejoin if it gets its data back.
            cluster.kill(&[node]).await?;
            std::fs::remove_dir_all(&dir)?;
            std::fs::rename(&kept, &dir)?;
            cluster.start_node(node)?;
            ensure!(equal_digests(&client).await? == before, "node {node} came back with something else");
            serving(&cluster, &client, node).await?;
            continue;
        }
        let name = node.to_string();
        let done = run(&cluster, &["replica", "replace", "--node", &name, "--wait", "50"]).await?.succeeded()?;
        ensure!(done.out.contains("done"), "{}", done.out);
        serving(&cluster, &client, node).await?;
        let after = equal_digests(&client).await?;
        ensure!(row_digests(&after) == row_digests(&before), "node {node} was built of something else");
        before = after;
        until("a healthy cluster", async || run(&cluster, &["status"]).await?.succeeded()).await?;
        std::fs::remove_dir_all(&kept)?;
    }
    let found = read(&client, &ITEMS.collect::<Vec<_>>(), None).await?;
    ensure!(found.values().all(|units| *units == 1), "{found:?}");
    // Rebuild a single replica on its current node, and then send invalid requests.
    let done = run(&cluster, &["replica", "replace", "--partition", "3", "--node", "1", "--wait", "50"]).await?;
    ensure!(done.succeeded()?.out.contains("done"));
    for (args, words) in [
        (&["--partition", "3", "--node", "1", "--to", "2"][..], "zone"),
        (&["--partition", "99", "--node", "1"], "partition 99 does not exist"),
        (&["--partition", "1", "--node", "1"], "omit --partition"),
        (&["--node", "9"], "node 9 does not exist"),
    ] {
        let refused = run(&cluster, &[&["replica", "replace"], args].concat()).await?;
        ensure!(refused.code == Some(1) && refused.err.contains(words), "{args:?}: {}", refused.err);
    }
    ensure!(
        row_digests(&equal_digests(&client).await?) == row_digests(&before),
        "the replica was built of something else"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_emptied_node_is_rebuilt_automatically_unless_placement_is_paused() -> anyhow::Result<()> {
    let mut cluster = start("emptied_rebuilt", PROGRAM, PARTITIONS).await?;
    let client = cluster.client(ZONES[0]).await?;
    at_latest_version(&client).await?;
    define(&client).await?;
    position(&client, &writer(&client).await?.write_rows(&rows(ITEMS, 1)).await?)?;
    let before = row_digests(&equal_digests(&client).await?);
    healthy(&cluster).await?;
    run(&cluster, &["placement", "pause"]).await?.succeeded()?;
    // In the end, no original data directory is left.
    for node in cluster.nodes() {
        cluster.kill(&[node]).await?;
        std::fs::remove_dir_all(cluster.data_dir(node))?;
        cluster.start_node(node)?;
        if node == 1 {
            until("a postponed rebuild", async || {
                let status = run(&cluster, &["status"]).await?;
                ensure!(status.code == Some(1) && status.printed("rebuilt yet: placement is paused"), "{status:?}");
                Ok(())
            })
            .await?;
            run(&cluster, &["placement", "resume"]).await?.succeeded()?;
        }
        settled(&cluster, "a rebuilt node", |_| Ok(())).await?;
        ensure!(row_digests(&equal_digests(&client).await?) == before, "node {node} was rebuilt with other rows");
    }
    Ok(())
}
