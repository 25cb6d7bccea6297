//! Two of three nodes are killed. No write is acknowledged: each fails within its deadline, and the leader reports the
//! lost quorum. The remaining node still serves reads, and writes resume when the others return.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use stoa::local_cluster::ZONES;
use stoa_client::{Client, OnLostAnswer, WriteError, WriterOptions};
use stoa_env::QuicTransport;
use stoa_protocol::{ErrorClass, ErrorCode};
use stoa_tests::direct::{DirectClient, DirectError};
use stoa_tests::items::{GROUP, define, partition_of, position, read, rows, writer};
use stoa_tests::replicas::{equal_digests, leader, partitions, serving};
use stoa_tests::start;
use stoa_tests::wait::{LIMIT, until};

use crate::PROGRAM;

const PARTITIONS: u64 = 4;
const ITEMS: std::ops::Range<i64> = 0..100;
/// The deadline of writes that must fail.
const DEADLINE: Duration = Duration::from_secs(2);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_one_node_of_three_nothing_is_acknowledged_and_reads_continue() -> anyhow::Result<()> {
    let mut cluster = start("two_killed", PROGRAM, PARTITIONS).await?;
    let admin = cluster.client(ZONES[0]).await?;
    define(&admin).await?;
    let written = position(&admin, &writer(&admin).await?.write_rows(&rows(ITEMS, 1)).await?)?;
    // Once every replica has the rows and knows that they are committed, any node can serve them alone.
    equal_digests(&admin).await?;
    for node in cluster.nodes() {
        serving(&cluster, &admin, node).await?;
    }

    // Keep a leader alive. It must notice that it has lost its quorum.
    let partition = partitions(&admin).pop_first().context("a cluster has a partition")?;
    let left = leader(&admin, partition).await?;
    let client = cluster.client(cluster.zone(left)?).await?;
    let group = client.group(GROUP).await?;
    let definition = group.definition().clone();
    let item = ITEMS.map(|item| Ok((item, partition_of(&client, &definition, item)?)));
    let item = item.collect::<anyhow::Result<Vec<_>>>()?.into_iter().find(|(_, of)| *of == partition);
    let (item, _) = item.context("every partition has an item")?;
    let killed: Vec<u64> = cluster.nodes().into_iter().filter(|node| *node != left).collect();
    cluster.kill(&killed).await?;

    let options =
        WriterOptions { deadline: DEADLINE, on_lost_answer: OnLostAnswer::Resend, ..WriterOptions::default() };
    let refused = group.writer(&["units", "note"], options)?;
    let results = tokio::time::timeout(LIMIT, refused.write_rows(&rows(ITEMS, 2))).await;
    for batch in results.context("a write did not end")?? {
        match batch.result {
            Err(error @ (WriteError::NotTaken { .. } | WriteError::OutcomeUnknown { .. })) => {
                ensure!(error.class() == ErrorClass::Retry, "{error}");
            }
            Err(error) => bail!("{}: {error}", batch.partition),
            Ok(_) => bail!("partition {}: a batch was acknowledged by one node of three", batch.partition),
        }
    }
    let direct = DirectClient::to(&cluster, &client, left)?;
    until("a leader that says that it has no quorum", async || {
        match direct.write(&definition, partition, item, 3, DEADLINE).await {
            Err(DirectError::Refused(error)) if error.code == ErrorCode::NoQuorum => Ok(()),
            other => bail!("node {left}, which led partition {partition}, says {other:?}"),
        }
    })
    .await?;
    // Nothing is committed without a quorum, so the second write must not be visible.
    everything_is_read(&client, None, 1).await?;
    everything_is_read(&client, Some(&written), 1).await?;

    for node in &killed {
        cluster.start_node(*node)?;
    }
    let written = position(&client, &writer(&client).await?.write_rows(&rows(ITEMS, 4)).await?)?;
    for node in cluster.nodes() {
        serving(&cluster, &client, node).await?;
    }
    equal_digests(&client).await?;
    for zone in ZONES {
        everything_is_read(&cluster.client(zone).await?, Some(&written), 4).await?;
    }
    Ok(())
}

async fn everything_is_read(
    client: &Client<QuicTransport>,
    at_least: Option<&stoa_protocol::Position>,
    units: i64,
) -> anyhow::Result<()> {
    let found = read(client, &ITEMS.collect::<Vec<_>>(), at_least).await?;
    let wrong: Vec<_> = found.iter().filter(|(_, found)| **found != units).collect();
    ensure!(wrong.is_empty(), "{units} were wanted everywhere: {wrong:?}");
    Ok(())
}
