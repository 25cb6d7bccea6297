//! `stoa replica replace --node N --to-node M`: moves all replicas of a node to another one.

use anyhow::{bail, ensure};
use stoa_client::{AdminError, Client};
use stoa_env::QuicTransport;
use stoa_protocol::health::{Cause, ClusterHealth, NodeHealth};
use stoa_protocol::message::{MoveInfo, MoveStage, ReplaceReplica};
use stoa_protocol::placement::{LifecycleRequest, NodeState};
use stoa_protocol::{ErrorCode, METADATA_PARTITION, NodeId};
use stoa_runtime::operator::{self, NodeProgress, REQUEST_LIMIT, Wait, find_node, mib, rejection};

use super::describe;
use crate::common::terminal::{note, print_line};

/// Returns whether the node became empty before the wait ended.
pub(super) async fn run(
    client: &Client<QuicTransport>,
    from: NodeId,
    to: NodeId,
    wait: &mut Wait,
) -> anyhow::Result<bool> {
    let health = operator::health(client, wait).await?;
    check_target(&health, find_node(&health, from)?, find_node(&health, to)?)?;
    client.fetch_map(to, REQUEST_LIMIT).await?;
    start_moves(client, &health, (from, to), wait).await?;
    // Otherwise balancing would move replicas back. Draining first would let the planner choose other targets.
    if let Err(error) = operator::submit(client, LifecycleRequest::Drain(from), wait).await {
        note(&format!("warning: node {from} is not marked as draining and may keep or receive replicas: {error}"));
    }
    loop {
        let health = operator::health(client, wait).await?;
        // These moves do not wait for the planner.
        let progress = NodeProgress { waiting: Vec::new(), ..NodeProgress::emptying(&health, from) };
        if !progress.done {
            start_moves(client, &health, (from, to), wait).await?;
        }
        if progress.done || !wait.again(progress.to_string()).await {
            print_line(&progress.to_string())?;
            return Ok(progress.done);
        }
    }
}

fn check_target(health: &ClusterHealth, source: &NodeHealth, target: &NodeHealth) -> anyhow::Result<()> {
    let (from, to) = (source.info.id, target.info.id);
    ensure!(from != to, "--to-node must name another node; omit it to rebuild node {from} in place");
    for (what, here, there) in [("zone", &source.info.zone, &target.info.zone), ("pool", &source.pool, &target.pool)] {
        ensure!(here == there, "node {from} is in {what} {here}, but node {to} is in {what} {there}");
    }
    ensure!(target.state == NodeState::Active, "node {to} is {} and cannot receive replicas", target.state.name());
    // Later causes concern single replicas, not the whole node.
    if let Some(fault) = target.faults.iter().find(|fault| fault.cause <= Cause::MemoryFull) {
        bail!("node {to} cannot receive replicas: {fault}");
    }
    // When the command is repeated, some replicas are already on their way.
    let moving = health.moves.iter().filter(|moved| moved.info.from.node == from && moved.info.to.node != from);
    let (needed, room) = (source.bytes.saturating_sub(moving.map(|moved| moved.bytes).sum()), target.load.room());
    ensure!(needed <= room, "{} MiB must move, but node {to} has memory and disk for {} MiB", mib(needed), mib(room));
    Ok(())
}

/// Skips partitions with a move in progress: a replica that is already leaving keeps its destination, and the others
/// follow in a later call. Only a rebuild in place is redirected.
async fn start_moves(
    client: &Client<QuicTransport>,
    health: &ClusterHealth,
    (from, to): (NodeId, NodeId),
    wait: &mut Wait,
) -> anyhow::Result<()> {
    let map = client.map();
    let can_redirect =
        |moved: &MoveInfo| (moved.from.node, moved.to.node, moved.stage) == (from, from, MoveStage::Adding);
    let is_outdated =
        |error: &AdminError| matches!(rejection(error), Some(ErrorCode::MoveUnderWay | ErrorCode::NotFound));
    let data = map.partitions_in_use().map(|partition| (partition.id, &partition.replicas));
    for (partition, replicas) in std::iter::once((METADATA_PARTITION, &map.root)).chain(data) {
        let Some(replica) = replicas.iter().find(|replica| replica.node == from) else { continue };
        if health.moves.iter().any(|moved| moved.info.partition == partition && !can_redirect(&moved.info)) {
            continue;
        }
        match client.replace_replica(ReplaceReplica { partition, replica: replica.id, to }, REQUEST_LIMIT).await {
            Ok(answer) => answer.moves.iter().try_for_each(|moved| print_line(&describe(moved)))?,
            Err(error) if is_outdated(&error) => {}
            Err(error) => wait.retry(error).await?,
        }
    }
    Ok(())
}
