//! A command whose standard output is closed, as in `stoa status | head -1`, exits normally and does not panic.

use std::process::Stdio;

use anyhow::ensure;
use stoa::local_cluster::ZONES;
use stoa_tests::command::command;
use stoa_tests::items::{VIEW, catalog, define};
use stoa_tests::operator::healthy;
use stoa_tests::replicas::serving;
use stoa_tests::start;
use stoa_tests::wait::LIMIT;

use crate::PROGRAM;

const PARTITIONS: u64 = 2;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_with_closed_output_exits_normally() -> anyhow::Result<()> {
    let cluster = start("closed_output", PROGRAM, PARTITIONS).await?;
    let client = cluster.client(ZONES[0]).await?;
    define(&client).await?;
    for node in cluster.nodes() {
        serving(&cluster, &client, node).await?;
    }
    healthy(&cluster).await?;
    let file = cluster.dir().join("items.csv");
    std::fs::write(&file, "item_id,event_time,units\n1,2023-11-14T22:13:20Z,1\n")?;
    let (file, catalog) = (file.display().to_string(), catalog().display().to_string());
    let commands: [&[&str]; 9] = [
        &["status"],
        &["status", "--json"],
        &["node", "list"],
        &["placement", "status"],
        &["get", VIEW, "item_id=1,2", "--deadline-ms", "20000"],
        &["get", VIEW, "item_id=1,2", "--deadline-ms", "20000", "--json"],
        &["apply", "-f", &catalog],
        &["load", "shop/item_stock@1", &file],
        &["load", "shop/item_stock@1", &file, "--json"],
    ];
    for args in commands {
        // On a busy machine, a node can be unhealthy for a moment.
        stoa_tests::wait::until("a quiet exit", async || {
            let (reader, writer) = std::io::pipe()?;
            drop(reader);
            let mut command = command(&cluster, ZONES[0], args);
            command.stdout(Stdio::from(writer));
            // `Command::output` would replace the closed pipe with one that is read.
            let output = tokio::time::timeout(LIMIT, command.spawn()?.wait_with_output()).await??;
            let stderr = String::from_utf8_lossy(&output.stderr);
            ensure!(output.status.code() == Some(0) && stderr.is_empty(), "stoa {args:?}: {}: {stderr}", output.status);
            Ok(())
        })
        .await?;
    }
    Ok(())
}
