//! Checks whether a cluster is healthy: every partition has a leader, and every replica has started and applied the
//! committed entries.

#![allow(clippy::disallowed_methods)] // benchmarks use the real clock

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use stoa_protocol::message::ReplicaStatus;
use stoa_protocol::{METADATA_PARTITION, NodeId, PartitionId};

use crate::harness::fixture::{BenchClient, Fixture};

/// The timeout of a status request that is retried.
const STATUS_LIMIT: Duration = Duration::from_secs(1);
/// The timeout of a status request that is not retried.
const BUSY_STATUS_LIMIT: Duration = Duration::from_secs(30);
/// The polling interval.
const PAUSE: Duration = Duration::from_millis(100);
/// The number of entries that a replica may lag behind during writes.
const LAG_ENTRIES_MAX: u64 = 64;

/// How far a replica may lag behind the commit index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lag {
    /// No lag, for a cluster without writes.
    Zero,
    /// Up to [`LAG_ENTRIES_MAX`] entries, for a cluster with ongoing writes.
    Small,
}

/// Like [`wait_until`], with the lag that ongoing writes cause.
pub async fn wait_until_healthy(fixture: &Fixture, limit: Duration) -> anyhow::Result<()> {
    wait_until(fixture, Lag::Small, limit).await
}

/// Waits until all nodes respond, and all replicas are healthy and within the allowed lag. After `limit`, fails with
/// the last problem found.
pub async fn wait_until(fixture: &Fixture, lag: Lag, limit: Duration) -> anyhow::Result<()> {
    let client = fixture.client("").await;
    let start = Instant::now();
    let mut client = client.ok();
    loop {
        let why = match &client {
            Some(client) => match find_problem(fixture, client, lag).await {
                None => return Ok(()),
                Some(why) => why,
            },
            None => {
                client = fixture.client("").await.ok();
                "no node answers".to_owned()
            }
        };
        anyhow::ensure!(start.elapsed() < limit, "the cluster was not whole within {limit:?}: {why}");
        tokio::time::sleep(PAUSE).await;
    }
}

/// The leader of each partition, according to the replica with the highest term.
pub async fn leaders(fixture: &Fixture, client: &BenchClient) -> BTreeMap<PartitionId, NodeId> {
    let mut best: BTreeMap<PartitionId, (u64, NodeId)> = BTreeMap::new();
    for node in fixture.cluster.nodes() {
        let Ok(status) = client.status(NodeId(node), STATUS_LIMIT).await else { continue };
        for replica in status.replicas {
            if let Some(leader) = replica.leader {
                let known = best.entry(replica.partition).or_insert((replica.term, leader));
                *known = (*known).max((replica.term, leader));
            }
        }
    }
    best.into_iter().map(|(partition, (_, leader))| (partition, leader)).collect()
}

/// The commit index of each data partition.
pub struct CommitIndexes(BTreeMap<PartitionId, u64>);

impl CommitIndexes {
    pub async fn read(fixture: &Fixture, client: &BenchClient) -> anyhow::Result<Self> {
        let mut indexes = BTreeMap::new();
        for node in fixture.cluster.nodes() {
            for replica in client.status(NodeId(node), BUSY_STATUS_LIMIT).await?.replicas {
                let index = indexes.entry(replica.partition).or_insert(0);
                *index = replica.committed.0.max(*index);
            }
        }
        indexes.remove(&METADATA_PARTITION);
        Ok(Self(indexes))
    }

    /// The number of Raft entries committed since `before`.
    pub fn entries_since(&self, before: &Self) -> u64 {
        self.0.iter().map(|(partition, index)| index.saturating_sub(*before.0.get(partition).unwrap_or(&0))).sum()
    }
}

async fn find_problem(fixture: &Fixture, client: &BenchClient, allowed: Lag) -> Option<String> {
    let mut replicas: BTreeMap<PartitionId, Vec<ReplicaStatus>> = BTreeMap::new();
    for node in fixture.cluster.nodes() {
        match client.status(NodeId(node), STATUS_LIMIT).await {
            Err(error) => return Some(format!("node {node}: {error}")),
            Ok(status) => {
                let lacks = stoa_runtime::survey::replica_problems(&client.map(), NodeId(node), &status);
                for replica in status.replicas {
                    if !replica.trouble.is_empty() {
                        return Some(format!("node {node}, partition {}: {}", replica.partition, replica.trouble));
                    }
                    replicas.entry(replica.partition).or_default().push(replica);
                }
                if let Some(lacks) = lacks {
                    return Some(format!("node {node}: {lacks}"));
                }
            }
        }
    }
    let allowed = if allowed == Lag::Zero { 0 } else { LAG_ENTRIES_MAX };
    replicas.iter().find_map(|(partition, of)| describe_lag(*partition, of, allowed))
}

fn describe_lag(partition: PartitionId, of: &[ReplicaStatus], allowed: u64) -> Option<String> {
    let leader = of[0].leader;
    if leader.is_none() || of.iter().any(|replica| replica.leader != leader) {
        return Some(format!("partition {partition} has no leader that all know"));
    }
    let committed = of.iter().map(|replica| replica.committed.0).max().unwrap_or(0);
    let slow = of.iter().find(|replica| replica.applied.0 + allowed < committed)?;
    Some(format!("a replica of partition {partition} has applied {} of {committed}", slow.applied.0))
}
