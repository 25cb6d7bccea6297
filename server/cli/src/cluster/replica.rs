//! `stoa replica`: replaces damaged or lost replicas.

mod move_node;

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::{Args, Subcommand};
use stoa_client::Client;
use stoa_env::QuicTransport;
use stoa_protocol::health::Cause;
use stoa_protocol::message::{AbortMove, MoveInfo, PlacementAnswer, ReplaceNode, ReplaceReplica};
use stoa_protocol::{ClusterMap, ErrorCode, METADATA_PARTITION, MapVersion, NodeId, PartitionId};
use stoa_runtime::cli::Connect;
use stoa_runtime::operator::{Wait, rejection, stage_name};
use stoa_runtime::survey::Overview;

use crate::common::options::{connect_waiting, hint_upgrade};
use crate::common::terminal::print_line;

const DEADLINE: Duration = Duration::from_secs(10);
/// How long a node has to report its status.
const STATUS_DEADLINE: Duration = Duration::from_secs(2);

/// Replaces replicas.
#[derive(Debug, Subcommand)]
pub enum ReplicaCommand {
    /// Rebuild or move one replica, or all replicas of a node.
    Replace(ReplaceCommand),
    /// Abort a replica move that has not started changing voters.
    Abort(AbortCommand),
}

/// Without --partition, the node's data is discarded and all its replicas are rebuilt in its current data directory, or
/// the one it restarts with. Without --to-node, a replica discards its data only after the other two replicas have all of
/// it; if one is down, the rebuild waits for it.
#[derive(Debug, Args)]
pub struct ReplaceCommand {
    /// Partition ID.
    #[arg(long)]
    partition: Option<u64>,
    /// ID of the node that holds the replica.
    #[arg(long, value_name = "ID")]
    node: u64,
    /// Destination node, in the same zone. Without --partition, all replicas move and the source node is left drained;
    /// replicas that are already moving away keep their destination. Default: rebuild on the current node.
    #[arg(long = "to-node", alias = "to", value_name = "ID")]
    to: Option<u64>,
    /// Wait up to this many seconds for completion.
    #[arg(long, value_name = "SECONDS")]
    wait: Option<u64>,
    #[command(flatten)]
    connect: Connect,
}

/// Abort a replica move.
#[derive(Debug, Args)]
pub struct AbortCommand {
    /// Partition ID.
    #[arg(long)]
    partition: u64,
    #[command(flatten)]
    connect: Connect,
}

impl ReplicaCommand {
    pub async fn run(self) -> anyhow::Result<u8> {
        match self {
            Self::Replace(command) => command.run().await,
            Self::Abort(command) => command.run().await,
        }
    }
}

impl ReplaceCommand {
    async fn run(self) -> anyhow::Result<u8> {
        let (client, mut wait) = connect_waiting(&self.connect, self.wait).await?;
        let (node, to, partition) = (NodeId(self.node), self.to.map(NodeId), self.partition.map(PartitionId));
        let done = if let (None, Some(to)) = (partition, to) {
            move_node::run(&client, node, to, &mut wait).await.map_err(hint_upgrade)?
        } else {
            let overview = Overview::collect(&client, STATUS_DEADLINE).await;
            let PlacementAnswer { version, moves } = match partition {
                Some(partition) => {
                    let request = replacement(&overview.map, partition, node, to.unwrap_or(node))?;
                    loop {
                        match client.replace_replica(request, DEADLINE).await {
                            Ok(answer) => break answer,
                            Err(error) => wait.retry(error).await?,
                        }
                    }
                }
                None => rebuild_node(&client, &overview, node, &mut wait).await?,
            };
            moves.iter().try_for_each(|moved| print_line(&describe(moved)))?;
            self.wait.is_some() && wait_for_moves(&client, partition, node, version, &mut wait).await?
        };
        let Some(seconds) = self.wait else { return Ok(0) };
        match done {
            true => print_line("done")?,
            false => print_line(&format!("not done within {seconds}s; the operation continues in the background"))?,
        }
        Ok(u8::from(!done))
    }
}

/// Discards a node's data, unless it is already being rebuilt. Returns the moves that this started.
async fn rebuild_node(
    client: &Client<QuicTransport>,
    overview: &Overview,
    node: NodeId,
    wait: &mut Wait,
) -> anyhow::Result<PlacementAnswer> {
    let incarnation = overview.map.node(node).with_context(|| format!("node {node} does not exist"))?.incarnation;
    let has = |cause| overview.node(node).is_some_and(|node| node.faults.iter().any(|fault| fault.cause == cause));
    let is_registered = match &overview.nodes[&node] {
        Ok(status) => status.node.incarnation == incarnation,
        Err(_) => overview.node(node).is_some() && !has(Cause::Unreachable) && !has(Cause::DataMissing),
    };
    let is_rebuilding = overview.moves().iter().any(|(moved, _)| moved.from.node == node && moved.to.node == node);
    if is_registered && is_rebuilding && !has(Cause::ReplicaFailed) {
        print_line(&format!("node {node} is already being rebuilt"))?;
        return Ok(PlacementAnswer { version: overview.map.version, moves: Vec::new() });
    }
    loop {
        match client.replace_node(ReplaceNode { node, incarnation }, DEADLINE).await {
            // The node has registered a new data directory since the overview.
            Err(error) if rejection(&error) == Some(ErrorCode::Conflict) => {
                // Its own map can lag behind the leader's.
                let mut lag = Wait::silent(DEADLINE);
                let is_new = |map: ClusterMap| map.node(node).is_some_and(|now| now.incarnation != incarnation);
                while !client.fetch_map(node, DEADLINE).await.is_ok_and(is_new) {
                    if !lag.again(String::new()).await {
                        return Err(error.into());
                    }
                }
                print_line(&format!("node {node} is already being rebuilt"))?;
                return Ok(PlacementAnswer { version: client.map().version, moves: Vec::new() });
            }
            Err(error) => wait.retry(error).await?,
            Ok(answer) => return Ok(answer),
        }
    }
}

impl AbortCommand {
    async fn run(self) -> anyhow::Result<u8> {
        let client = self.connect.client().await?;
        let partition = PartitionId(self.partition);
        let overview = Overview::collect(&client, STATUS_DEADLINE).await;
        ensure!(overview.nodes.values().any(Result::is_ok), "no node responded");
        let Some((moved, _)) = overview.moves().into_iter().find(|(moved, _)| moved.partition == partition) else {
            bail!("no move of partition {partition} is in progress");
        };
        client.abort_move(AbortMove { partition, replica: moved.to.id }, DEADLINE).await?;
        print_line(&format!("partition {partition}: the move to node {} was aborted", moved.to.node))?;
        Ok(0)
    }
}

fn replacement(map: &ClusterMap, partition: PartitionId, node: NodeId, to: NodeId) -> anyhow::Result<ReplaceReplica> {
    let replicas = match partition {
        METADATA_PARTITION if to == node => {
            bail!(
                "a metadata group replica can only be rebuilt with its whole node; omit --partition, or use --to-node"
            )
        }
        METADATA_PARTITION => &map.root,
        _ => &map.partition(partition).with_context(|| format!("partition {partition} does not exist"))?.replicas,
    };
    let replica = replicas.iter().find(|replica| replica.node == node);
    let nodes: Vec<String> = replicas.iter().map(|replica| replica.node.to_string()).collect();
    let replica = replica.with_context(|| {
        format!("partition {partition} has no replica on node {node}; its replicas are on nodes {}", nodes.join(", "))
    })?;
    Ok(ReplaceReplica { partition, replica: replica.id, to })
}

/// Waits until the partition, or the node, has no move left. Returns false on timeout.
async fn wait_for_moves(
    client: &Client<QuicTransport>,
    partition: Option<PartitionId>,
    node: NodeId,
    requested_at: MapVersion,
    wait: &mut Wait,
) -> anyhow::Result<bool> {
    loop {
        // The metadata replica's move begins when the node is back, so check that before listing the moves.
        let map = client.map();
        let overview = Overview::collect(client, STATUS_DEADLINE).await;
        let is_back = partition.is_some() || map.node(node).is_some_and(|known| known.incarnation != 0);
        let reported = overview.nodes.values().flatten().map(|status| status.map_version).max().unwrap_or_default();
        let listed_at = overview.health.as_ref().map_or(reported, |health| health.map_version);
        let is_current = (requested_at..=listed_at).contains(&map.version);
        let mut left = overview.moves();
        left.retain(|(moved, _)| {
            partition.is_none_or(|id| id == moved.partition) && (moved.to.node == node || moved.from.node == node)
        });
        let progress = match &overview.health {
            Err(error) if rejection(error).is_none() => format!("retrying: {error}"),
            _ if !is_current => "waiting for current metadata".into(),
            _ if !is_back => format!("waiting for node {node} to rejoin"),
            _ if left.is_empty() => return Ok(true),
            _ => {
                let overall = overview.placement().map(|placement| format!("; {placement}"));
                format!("moves left: {}{}", left.len(), overall.unwrap_or_default())
            }
        };
        if !wait.again(progress).await {
            left.iter().try_for_each(|(moved, _)| print_line(&describe(moved)))?;
            return Ok(false);
        }
    }
}

fn describe(moved: &MoveInfo) -> String {
    let [partition, replica, from, to, stage] = row_of(moved);
    format!("partition {partition}: replica {replica}, node {from} to node {to}: {stage}")
}

/// A move as a table row: partition, replica IDs, source node, destination node and stage.
pub fn row_of(moved: &MoveInfo) -> [String; 5] {
    let partition = match moved.partition {
        METADATA_PARTITION => "root".into(),
        partition => partition.to_string(),
    };
    let replica = format!("{} → {}", moved.from.id, moved.to.id);
    [partition, replica, moved.from.node.to_string(), moved.to.node.to_string(), stage_name(moved.stage).into()]
}
