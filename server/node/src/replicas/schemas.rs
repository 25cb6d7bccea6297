//! Propagates schema changes from the catalog to the partitions that this node leads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use stoa_env::JoinSet;
use stoa_protocol::versions::CATALOG_VERSION;
use stoa_protocol::{ErrorBody, ErrorClass, FeatureGroup, MapVersion, PartitionId};
use stoa_raft::metadata::ClusterMetadata;
use stoa_raft::partition_entry;
use stoa_store::Command;

use super::Replicas;
use super::hosted::HostedReplica;
use crate::context::{LOOP_INTERVAL, PEER_TIMEOUT};

/// Proposes newer schemas as soon as the catalog has them. Each partition gets its own task, so that one without a
/// quorum does not delay the others.
pub(crate) async fn propagate_schemas(replicas: Arc<Replicas>) {
    let mut catalog = replicas.ctx.state.subscribe();
    let mut proposals: JoinSet<PartitionId> = JoinSet::new();
    let mut in_progress: BTreeSet<PartitionId> = BTreeSet::new();
    // The catalog version and the partition's schemas at the last check. Both matter, because a first write can log an
    // outdated schema.
    let mut up_to_date: BTreeMap<PartitionId, (MapVersion, Arc<Vec<FeatureGroup>>)> = BTreeMap::new();
    loop {
        let state = catalog.borrow_and_update().clone();
        for hosted in replicas.table.hosted_where(|hosted| hosted.replica.is_leader() && !hosted.replica.is_halted()) {
            let partition = hosted.replica.partition();
            let known = hosted.view.definitions();
            let is_same = |(version, then): &(MapVersion, Arc<Vec<FeatureGroup>>)| {
                *version == state.map.version && Arc::ptr_eq(then, &known)
            };
            if in_progress.contains(&partition) || up_to_date.get(&partition).is_some_and(is_same) {
                continue;
            }
            let outdated = outdated_groups(&state, partition, &known);
            if outdated.is_empty() {
                up_to_date.insert(partition, (state.map.version, known));
            } else {
                in_progress.insert(partition);
                proposals.spawn(propose_schemas(hosted, outdated, state.cluster_version));
            }
        }
        let pause = replicas.ctx.scan_sleep(replicas.table.scan_interval());
        tokio::select! {
            biased;
            Some(ended) = proposals.join_next(), if !proposals.is_empty() => {
                let partition = ended.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));
                in_progress.remove(&partition);
            }
            Ok(()) = catalog.changed() => {}
            () = pause => {}
        }
    }
}

async fn propose_schemas(hosted: Arc<HostedReplica>, groups: Vec<FeatureGroup>, cluster_version: u32) -> PartitionId {
    let partition = hosted.replica.partition();
    for group in &groups {
        if let Err(error) = propose_schema(&hosted, group, cluster_version, PEER_TIMEOUT).await {
            match error.code.class() {
                ErrorClass::Stop => tracing::error!(partition = partition.0, %error, "cannot propagate a schema"),
                _ => tracing::debug!(partition = partition.0, %error, "cannot propagate a schema"),
            }
            break;
        }
    }
    let known = hosted.view.definitions();
    if !groups.iter().all(|group| is_known(&known, group)) {
        // Without a pause, a failed proposal would be retried immediately.
        stoa_env::sleep(LOOP_INTERVAL).await;
    }
    partition
}

/// Proposes a schema, and waits until this node has applied or rejected the entry. It is idempotent.
pub(crate) async fn propose_schema(
    hosted: &HostedReplica,
    group: &FeatureGroup,
    cluster_version: u32,
    timeout: Duration,
) -> Result<(), ErrorBody> {
    let Some(command) = schema_entry(group, cluster_version) else { return Ok(()) };
    if let Some(Err(error)) = hosted.replica.propose(command, timeout).await?.outcome {
        tracing::error!(group = group.full_name(), %error, "a schema was rejected");
    }
    Ok(())
}

/// The entry that defines a schema, or `None` if it cannot be decoded. Such an entry would halt every replica.
pub(crate) fn schema_entry(group: &FeatureGroup, cluster_version: u32) -> Option<Bytes> {
    let command = partition_entry(Command::Define(group.clone()), cluster_version);
    if let Err(error) = Command::decode(&command) {
        tracing::error!(group = group.full_name(), %error, "cannot propose a schema");
        return None;
    }
    Some(command)
}

/// The catalog's newer schemas of the feature groups that a partition has. It gets other feature groups with their
/// first write, except in older clusters, whose readers expect it to have all.
fn outdated_groups(state: &ClusterMetadata, partition: PartitionId, known: &[FeatureGroup]) -> Vec<FeatureGroup> {
    if state.cluster_version < CATALOG_VERSION {
        let set = state.map.sets.iter().find(|set| set.partitions.iter().any(|p| p.id == partition)).map(|set| set.id);
        let all = state.catalog.groups().map(|known| &known.group).filter(|group| Some(group.set) == set);
        return all.filter(|group| !is_known(known, group)).cloned().collect();
    }
    let newer = |known: &FeatureGroup| {
        let newest = state.catalog.stored_group(known.id).map(|newest| &newest.group)?;
        (newest.schema_version > known.schema_version).then(|| newest.clone())
    };
    known.iter().filter_map(newer).collect()
}

fn is_known(known: &[FeatureGroup], group: &FeatureGroup) -> bool {
    known.iter().any(|known| known.id == group.id && known.schema_version >= group.schema_version)
}
