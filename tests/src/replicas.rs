//! Inspects a cluster's replicas: their digests, leaders and files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use stoa::local_cluster::LocalCluster;
use stoa::node::CLUSTER_VERSION;
use stoa_client::Client;
use stoa_env::QuicTransport;
use stoa_protocol::message::DigestAnswer;
use stoa_protocol::{FeatureGroupId, NodeId, PartitionId};

use crate::wait::until;

/// The ID under which a replica reports the digest of its state other than rows.
const STATE_DIGEST_ID: FeatureGroupId = FeatureGroupId(0);
/// The time limit for one node's response.
const RESPONSE_LIMIT: Duration = Duration::from_secs(5);

/// For each partition, the digest of each feature group and the number of rows.
pub type Digests = BTreeMap<PartitionId, (Vec<(FeatureGroupId, u128)>, u64)>;

/// The partitions that the cluster has in use.
pub fn partitions(client: &Client<QuicTransport>) -> BTreeSet<PartitionId> {
    client.map().partitions_in_use().map(|partition| partition.id).collect()
}

/// The digests of the rows alone, without writer sessions, definitions and partition time.
pub fn row_digests(digests: &Digests) -> Digests {
    let mut rows = digests.clone();
    rows.values_mut().for_each(|(groups, _)| groups.retain(|(id, _)| *id != STATE_DIGEST_ID));
    rows
}

/// Waits until all replicas of every partition have equal digests at the same log index.
pub async fn equal_digests(client: &Client<QuicTransport>) -> anyhow::Result<Digests> {
    let all: BTreeSet<NodeId> = client.map().nodes.iter().map(|node| node.id).collect();
    equal_digests_of(client, &all).await
}

/// [`equal_digests`] for the replicas on these nodes only.
pub async fn equal_digests_of(client: &Client<QuicTransport>, nodes: &BTreeSet<NodeId>) -> anyhow::Result<Digests> {
    let mut out = Digests::new();
    for partition in partitions(client) {
        let digest = until("equal digests", async || equal(client, partition, nodes).await).await?;
        out.insert(partition, (digest.groups, digest.rows));
    }
    Ok(out)
}

async fn equal(
    client: &Client<QuicTransport>,
    partition: PartitionId,
    nodes: &BTreeSet<NodeId>,
) -> anyhow::Result<DigestAnswer> {
    let map = client.map();
    let replicas = map.partition(partition).context("the map has lost a partition")?.replicas.clone();
    let mut first: Option<(NodeId, DigestAnswer)> = None;
    for replica in replicas.iter().filter(|replica| nodes.contains(&replica.node)) {
        let digest = client.digest(replica.node, partition, RESPONSE_LIMIT).await?;
        match &first {
            None => first = Some((replica.node, digest)),
            Some((node, other)) => {
                let other_node = replica.node;
                ensure!(
                    *other == digest,
                    "partition {partition}: node {node} has {other:?}, node {other_node} {digest:?}"
                );
            }
        }
    }
    first.map(|(_, digest)| digest).context("no replica was asked")
}

/// The total number of rows.
pub fn rows(digests: &Digests) -> u64 {
    digests.values().map(|(_, rows)| rows).sum()
}

/// Waits for a leader of the partition. If several nodes claim to lead it, returns the one with the highest term.
pub async fn leader(client: &Client<QuicTransport>, partition: PartitionId) -> anyhow::Result<u64> {
    until("a leader", async || {
        let mut found: Option<(u64, NodeId)> = None;
        for node in &client.map().nodes {
            let Ok(status) = client.status(node.id, RESPONSE_LIMIT).await else { continue };
            let led = status.replicas.iter().find(|r| r.partition == partition && r.leader == Some(node.id));
            found = found.max(led.map(|replica| (replica.term, node.id)));
        }
        found.map(|(_, node)| node.0).with_context(|| format!("partition {partition} has no leader"))
    })
    .await
}

/// The highest term of each partition on any node.
pub async fn terms(client: &Client<QuicTransport>) -> anyhow::Result<BTreeMap<PartitionId, u64>> {
    let mut terms = BTreeMap::new();
    for node in &client.map().nodes {
        for replica in client.status(node.id, RESPONSE_LIMIT).await?.replicas {
            let term = terms.entry(replica.partition).or_insert(0);
            *term = replica.term.max(*term);
        }
    }
    Ok(terms)
}

/// Waits until a node serves a replica of every partition and of the metadata group.
pub async fn serving(cluster: &LocalCluster, client: &Client<QuicTransport>, node: u64) -> anyhow::Result<()> {
    let addr = cluster.addr(node)?;
    let wanted = partitions(client).len() + 1;
    until("a node that serves", async || {
        let status = client.status_at(addr, RESPONSE_LIMIT).await?;
        let unhealthy: Vec<_> = status.replicas.iter().filter(|replica| !replica.trouble.is_empty()).collect();
        ensure!(unhealthy.is_empty(), "replicas of node {node} do not serve: {unhealthy:?}");
        ensure!(status.replicas.len() == wanted, "node {node} has {} replicas of {wanted}", status.replicas.len());
        Ok(())
    })
    .await
}

/// Waits until every node is at the latest cluster version. A new cluster starts at the first version, and is upgraded
/// once all nodes have joined.
pub async fn at_latest_version(client: &Client<QuicTransport>) -> anyhow::Result<()> {
    until("a cluster at the latest version", async || {
        for node in client.map().nodes.iter().map(|node| node.id) {
            let at = client.status(node, RESPONSE_LIMIT).await?.cluster_version;
            ensure!(at == CLUSTER_VERSION, "node {node} is at cluster version {at}, not {CLUSTER_VERSION}");
        }
        Ok(())
    })
    .await
}

/// The files in all data directories, except those that a running node creates periodically.
pub fn files(cluster: &LocalCluster) -> anyhow::Result<BTreeSet<PathBuf>> {
    let mut out = BTreeSet::new();
    for node in cluster.nodes() {
        let is_stable = |path: &PathBuf| {
            path.file_name().is_none_or(|name| name != "witness") && path.extension().is_none_or(|end| end != "new")
        };
        out.extend(files_in(&cluster.data_dir(node))?.into_iter().filter(is_stable));
    }
    Ok(out)
}

/// The files in a directory and its subdirectories. Empty if the directory does not exist.
pub fn files_in(dir: &Path) -> anyhow::Result<BTreeSet<PathBuf>> {
    let mut out = BTreeSet::new();
    if !dir.exists() {
        return Ok(out);
    }
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        match path.is_dir() {
            true => out.extend(files_in(&path)?),
            false => {
                out.insert(path);
            }
        }
    }
    Ok(out)
}
