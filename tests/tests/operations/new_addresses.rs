//! Nodes restart with other addresses, as pods do. First two nodes swap addresses, and then all three change. The
//! nodes, and a client that uses DNS names, find each other again.

use std::path::Path;

use anyhow::{Context, ensure};
use stoa::local_cluster::{LocalCluster, ZONES};
use stoa::port::Port;
use stoa_client::Client;
use stoa_env::{Address, QuicTransport};
use stoa_protocol::NodeId;
use stoa_tests::direct::credentials;
use stoa_tests::items::{define, read, rows, writer};
use stoa_tests::replicas::serving;
use stoa_tests::start;
use stoa_tests::wait::{LIMIT, until};

use crate::PROGRAM;

const PARTITIONS: u64 = 2;
const ITEMS: std::ops::Range<i64> = 0..50;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_come_back_under_other_addresses_are_found() -> anyhow::Result<()> {
    let mut cluster = start("new_addresses", PROGRAM, PARTITIONS).await?;
    let nodes = cluster.nodes();
    let before = nodes.iter().map(|node| Ok(cluster.addr(*node)?.port())).collect::<anyhow::Result<Vec<u16>>>()?;
    // From their next start, the nodes use DNS names for each other.
    let by_name = |text: &str| text.replace("addr: \"127.0.0.1:", "addr: \"localhost:");
    for node in &nodes {
        change(cluster.config(*node)?, by_name)?;
    }
    let seeds = before.iter().map(|port| Ok(format!("localhost:{port}").parse::<Address>()?));
    let seeds = seeds.collect::<anyhow::Result<Vec<_>>>()?;
    let client = Client::connect_to(seeds, ZONES[0], "shop", credentials(&cluster)?).await?;
    define(&client).await?;
    write(&client, 1).await?;

    // Two nodes swap addresses. The third can learn that only from them.
    stop(&mut cluster, &nodes[1..]).await?;
    let swap = |text: &str| {
        let (second, third) = (before[1].to_string(), before[2].to_string());
        text.replace(&second, "PORT").replace(&third, &second).replace("PORT", &third)
    };
    for node in &nodes[1..] {
        change(cluster.config(*node)?, swap)?;
        cluster.start_node(*node)?;
    }
    knows(&client, &[before[0], before[2], before[1]]).await?;
    write(&client, 2).await?;

    // Restart the node whose configuration still has the old addresses. It must accept the swapped nodes as its peers.
    stop(&mut cluster, &nodes[..1]).await?;
    cluster.start_node(nodes[0])?;
    serving(&cluster, &client, nodes[0]).await?;

    // All nodes get new addresses. One of the client's seeds still leads to a node.
    stop(&mut cluster, &nodes).await?;
    let free = [Port::free()?, Port::free()?];
    let after = [(before[0], before[1]), (before[2], free[0].number()), (before[1], free[1].number())];
    let moved = |text: &str| {
        let marked = after
            .iter()
            .enumerate()
            .fold(text.to_owned(), |text, (at, (old, _))| text.replace(&format!(":{old}\""), &format!(":PORT{at}\"")));
        after
            .iter()
            .enumerate()
            .fold(marked, |text, (at, (_, new))| text.replace(&format!("PORT{at}\""), &format!("{new}\"")))
    };
    // The first node still has the original configuration, so give it the swapped addresses first.
    let first = std::fs::read_to_string(cluster.config(nodes[1])?)?;
    let root = first[first.find("root:").context("the configuration has no root")?..].to_owned();
    change(cluster.config(nodes[0])?, |text| text[..text.find("root:").unwrap_or(0)].to_owned() + &root)?;
    for node in &nodes {
        change(cluster.config(*node)?, moved)?;
        cluster.start_node(*node)?;
    }
    knows(&client, &after.iter().map(|(_, new)| *new).collect::<Vec<_>>()).await?;
    let found = read(&client, &ITEMS.collect::<Vec<_>>(), None).await?;
    ensure!(found.values().all(|units| *units == 2), "{found:?}");
    write(&client, 3).await?;
    for node in &nodes {
        let log = cluster.log(*node)?;
        ensure!(!log.contains("identity mismatch"), "node {node} took a peer for another cluster's:\n{log}");
    }
    cluster.stop().await;
    Ok(())
}

fn change(config: &Path, how: impl Fn(&str) -> String) -> anyhow::Result<()> {
    Ok(std::fs::write(config, how(&std::fs::read_to_string(config)?))?)
}

async fn stop(cluster: &mut LocalCluster, nodes: &[u64]) -> anyhow::Result<()> {
    for node in nodes {
        ensure!(cluster.terminate(*node, LIMIT).await?.success(), "{}", cluster.log_tails());
    }
    Ok(())
}

async fn write(client: &Client<QuicTransport>, units: i64) -> anyhow::Result<()> {
    for batch in writer(client).await?.write_rows(&rows(ITEMS, units)).await? {
        batch.result?;
    }
    Ok(())
}

/// Waits until the client's map has these ports for the nodes.
async fn knows(client: &Client<QuicTransport>, ports: &[u16]) -> anyhow::Result<()> {
    until("a map with the new addresses", async || {
        // A client learns of a newer map from the responses to its requests.
        let _ = read(client, &[0], None).await;
        let map = client.map();
        let found: Vec<u16> = map.nodes.iter().map(|node| node.addr.port()).collect();
        ensure!(found == ports, "{found:?} in place of {ports:?}");
        ensure!(map.node(NodeId(1)).is_some(), "node 1 is gone");
        Ok(())
    })
    .await
}
