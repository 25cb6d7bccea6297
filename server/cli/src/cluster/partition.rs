//! `stoa partition`: lists, splits and merges partitions.

use std::time::Duration;

use anyhow::{Context, bail};
use clap::{Args, Subcommand};
use stoa_client::Client;
use stoa_env::{Clock, QuicTransport, RealClock};
use stoa_protocol::repartition::{Part, Repartition, Stage};
use stoa_protocol::{PartitionId, PartitionSetId};
use stoa_runtime::cli::Connect;
use stoa_runtime::survey;

use crate::common::format::new_table;
use crate::common::terminal::{print_line, print_text};

const DEADLINE: Duration = Duration::from_secs(10);
/// The interval for polling a split or merge.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Lists, splits and merges partitions.
#[derive(Debug, Subcommand)]
pub enum PartitionCommand {
    /// List partitions with their share of the key space, rows and nodes, and any splits or merges in progress.
    List(Connect),
    /// Split a partition into two halves.
    Split(ChangeCommand),
    /// Merge a partition with the next one in the list.
    Merge(ChangeCommand),
    /// Abort a split or merge.
    Abort(AbortCommand),
}

/// Reads continue; writes to the partition pause briefly at the end.
#[derive(Debug, Args)]
pub struct ChangeCommand {
    /// Partition ID.
    partition: u64,
    /// Wait up to this many seconds for the new partitions to start serving.
    #[arg(long, value_name = "SECONDS")]
    wait: Option<u64>,
    #[command(flatten)]
    connect: Connect,
}

/// The partition is left unchanged.
#[derive(Debug, Args)]
pub struct AbortCommand {
    /// Partition ID.
    partition: u64,
    #[command(flatten)]
    connect: Connect,
}

impl PartitionCommand {
    pub async fn run(self) -> anyhow::Result<u8> {
        match self {
            Self::List(connect) => list(&connect.client().await?).await,
            Self::Split(ChangeCommand { partition, wait, connect }) => {
                let client = connect.client().await?;
                wait_for_switch(&client, client.split(PartitionId(partition), DEADLINE).await?, wait).await
            }
            Self::Merge(ChangeCommand { partition, wait, connect }) => {
                let client = connect.client().await?;
                wait_for_switch(&client, client.merge(PartitionId(partition), DEADLINE).await?, wait).await
            }
            Self::Abort(AbortCommand { partition, connect }) => {
                abort(&connect.client().await?, PartitionId(partition)).await
            }
        }
    }
}

async fn list(client: &Client<QuicTransport>) -> anyhow::Result<u8> {
    let repartitions = client.repartitions().await?;
    let map = client.map();
    let replicas = survey::by_partition(&survey::node_statuses(client, &map, DEADLINE / 5).await);
    let mut table = new_table(["pool", "partition", "key space", "rows", "MiB", "nodes"]);
    for set in map.sets.iter().filter(|set| !set.is_aside()) {
        for (at, partition) in set.partitions.iter().enumerate() {
            let share = (set.last_hash(at) - partition.first_hash) as f64 / u64::MAX as f64;
            let newest =
                replicas.get(&partition.id).and_then(|all| all.iter().map(|(_, of)| of).max_by_key(|of| of.applied));
            let nodes: Vec<String> = partition.replicas.iter().map(|replica| replica.node.to_string()).collect();
            table.add_row([
                set.name.clone(),
                partition.id.to_string(),
                format!("{:.2} %", share * 100.0),
                newest.map_or("?".into(), |of| of.rows.to_string()),
                newest.map_or("?".into(), |of| (of.bytes >> 20).to_string()),
                nodes.join(", "),
            ]);
        }
    }
    print_text(&table.to_string())?;
    repartitions.iter().filter(|of| of.stage() < Stage::Ended).try_for_each(|of| print_line(&describe(of)))?;
    Ok(0)
}

async fn wait_for_switch(
    client: &Client<QuicTransport>,
    started: Repartition,
    wait: Option<u64>,
) -> anyhow::Result<u8> {
    print_line(&describe(&started))?;
    let (Some(limit), start) = (wait.map(Duration::from_secs), RealClock.boot()) else { return Ok(0) };
    loop {
        let now = find(client, started.id).await?;
        let now = now
            .context("the operation was aborted and nothing changed; see the partition leader's log for the reason")?;
        if now.has_switched() {
            print_line("done")?;
            return Ok(0);
        }
        if RealClock.boot().since(start) > limit {
            print_line(&format!("not done within {limit:?}; the operation continues in the background"))?;
            return Ok(1);
        }
        stoa_env::sleep(POLL_INTERVAL).await;
    }
}

async fn find(client: &Client<QuicTransport>, id: PartitionSetId) -> anyhow::Result<Option<Repartition>> {
    Ok(client.repartitions().await?.into_iter().find(|of| of.id == id))
}

async fn abort(client: &Client<QuicTransport>, partition: PartitionId) -> anyhow::Result<u8> {
    let all = client.repartitions().await?;
    let Some(found) =
        all.iter().find(|of| of.source(partition).is_some() || of.has_target(partition) && !of.has_switched())
    else {
        bail!("partition {partition} is not being split or merged");
    };
    client.abort_repartition(found.id, DEADLINE).await?;
    print_line(&format!("aborted: {}", what(found)))?;
    Ok(0)
}

fn what(repartition: &Repartition) -> String {
    let numbers =
        |parts: Vec<&Part>| parts.iter().map(|part| part.partition.to_string()).collect::<Vec<_>>().join(" and ");
    let (sources, targets) =
        (numbers(repartition.source_parts().collect()), numbers(repartition.targets.iter().collect()));
    let kind = if repartition.sources.len() == 1 { "split" } else { "merge" };
    format!("the {kind} of {sources} into {targets}")
}

fn describe(repartition: &Repartition) -> String {
    let stage = match repartition.stage() {
        Stage::Copying => "rows are being copied",
        Stage::Sealing => "copying the last rows; writes are paused",
        Stage::Switched => "done; the old rows are retained temporarily",
        Stage::Ended => "done",
    };
    format!("{}: {stage}", what(repartition))
}
