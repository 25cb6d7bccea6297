//! Each service without the rest of the node: a test builds it on the services that it needs, and starts no other loops.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use serde_json::json;
use stoa_catalog::Principal;
use stoa_env::{BoxedDisk, BoxedTransport};
use stoa_protocol::access::{AuditChain, AuditRequest};
use stoa_protocol::backup::ExportRequest;
use stoa_protocol::key::{KeyBlock, encode_key};
use stoa_protocol::message::WriteRequest;
use stoa_protocol::placement::LifecycleRequest;
use stoa_protocol::read::{Projection, ReadLevel, ReadRequest, SubRequest};
use stoa_protocol::{
    ErrorCode, FeatureGroup, FeatureGroupId, KeyType, LogIndex, MapVersion, NodeId, PartitionId, RowBatchBuilder,
};

use super::cluster::{Cluster, until};
use super::hosting::placed;
use super::schemas::LIMIT;
use crate::World;
use crate::access::Access;
use crate::access::audit::check_line;
use crate::data_directory::DataDirectory;
use crate::maintenance::backup::Backups;
use crate::maintenance::erasure::Eraser;
use crate::maintenance::federation::FederationEndpoint;
use crate::maintenance::health::Health;
use crate::maintenance::recovery::Recovery;
use crate::metadata::{Attempt, Metadata};
use crate::placement::Placement;
use crate::reads::{ChangeStreams, Reads};
use crate::replicas::{ClusterTime, ReplicaTable, Replicas};
use crate::writes::{MemoryAdmission, Writes};

/// The empty data directory of node 4, whose peers are all down. The cluster owns the files.
async fn open() -> (Cluster, DataDirectory) {
    let mut cluster = Cluster::new(1, 3);
    let World { disk, transport, clock, entropy, bounds } = cluster.world(4);
    let world = World { disk: BoxedDisk::new(disk), transport: BoxedTransport::new(transport), clock, entropy, bounds };
    let directory = DataDirectory::open(cluster.options(4), world).await.unwrap();
    (cluster, directory)
}

/// The two lowest services, which all others need.
async fn lowest() -> (Cluster, Arc<Access>, Arc<Replicas>) {
    let (cluster, DataDirectory { ctx, recovered, damage, rollback_check, lease_check }) = open().await;
    let access = Access::new(&ctx);
    let clock = ClusterTime::new(&access, &ReplicaTable::new(&ctx, recovered, damage));
    (cluster, access, Replicas::new(&clock, rollback_check, lease_check))
}

/// Assigns one partition to the node, as the metadata service would, and waits until its replica has started.
async fn host_one_partition(replicas: &Arc<Replicas>) -> PartitionId {
    let state = placed(&replicas.ctx.info, 1);
    replicas.ctx.state_version.store(state.map.version.0, Ordering::Release);
    replicas.ctx.state.send_replace(Arc::new(state));
    replicas.start();
    until("the replica runs", || !replicas.table.all_hosted().is_empty()).await;
    replicas.table.all_hosted()[0].replica.partition()
}

/// The `what` of each audited change.
async fn audited(access: &Access) -> Vec<String> {
    let page = access.read_audit(&AuditRequest { chain: AuditChain::Changes, from: 0 }).await.unwrap();
    let what = |line| check_line(line).unwrap().0["what"].as_str().unwrap().to_owned();
    String::from_utf8_lossy(&page.lines).lines().map(what).collect()
}

#[tokio::test]
async fn access_keeps_the_audit_log() {
    let (_cluster, directory) = open().await;
    let access = Access::new(&directory.ctx);
    access.audit(&Principal::Node, "change", json!({})).await.unwrap();
    assert_eq!(audited(&access).await, ["change"]);
}

#[tokio::test]
async fn replicas_start_as_the_metadata_assigns_them() {
    let (_cluster, _, replicas) = lowest().await;
    let partition = host_one_partition(&replicas).await;
    assert_eq!(replicas.ctx.state().map.sets[0].partitions[0].id, partition);
}

#[tokio::test]
async fn metadata_without_a_replica_redirects_to_a_member_in_its_zone() {
    let (_cluster, access, replicas) = lowest().await;
    let error = Metadata::new(&access, &replicas).newest_version(LIMIT).await.unwrap_err();
    assert_eq!((error.code, error.leader), (ErrorCode::NotLeader, Some(NodeId(1))));
}

#[tokio::test]
async fn writes_are_rejected_by_a_replica_that_does_not_lead() {
    let (_cluster, access, replicas) = lowest().await;
    let (metadata, memory) = (Metadata::new(&access, &replicas), MemoryAdmission::new(&replicas.table));
    let writes = Writes::new(&metadata, &memory);
    let group = FeatureGroup::simple(1, "g", &[("id", KeyType::Int64)], &[]);
    let (mut key, mut builder) = (Vec::new(), RowBatchBuilder::new(&group, &[]));
    encode_key(&[KeyType::Int64], &[1.into()], &mut key).unwrap();
    builder.delete(&key, 1, 0);
    let batch = builder.finish().unwrap().bytes().to_vec();
    let request = WriteRequest { partition: host_one_partition(&replicas).await, step: None, batch };
    let error = writes.write(request, &Principal::Node, "", MapVersion(0), LIMIT).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::NotLeader);
}

#[tokio::test]
async fn reads_fail_on_a_replica_that_has_not_caught_up() {
    let (_cluster, access, replicas) = lowest().await;
    let (metadata, memory) = (Metadata::new(&access, &replicas), MemoryAdmission::new(&replicas.table));
    let reads = Reads::new(&access, &replicas, &ChangeStreams::new(&metadata, &Writes::new(&metadata, &memory)));
    let partition = host_one_partition(&replicas).await;
    let request = ReadRequest {
        level: ReadLevel::default(),
        projections: vec![Projection { group: FeatureGroupId(1), schema_version: 1, features: Vec::new() }],
        keys: KeyBlock::new(),
        sections: vec![SubRequest { partition, at_least: LogIndex(0), projection: 0, first_key: 0, keys: 0 }],
    };
    let (_, outcome) = reads.read_unauthorized(&request, LIMIT).await;
    assert_eq!(outcome.failure, Some(ErrorCode::NotReady));
}

#[tokio::test]
async fn maintenance_audits_an_export_of_the_catalog() {
    let (_cluster, access, replicas) = lowest().await;
    let backups = Backups::new(&Metadata::new(&access, &replicas));
    backups.export_catalog((Principal::Node, ExportRequest { project: None, after: None })).await.unwrap();
    assert_eq!(audited(&access).await, ["export catalog"]);
}

#[tokio::test]
async fn placement_leaves_a_drain_to_the_metadata_leader() {
    let (_cluster, access, replicas) = lowest().await;
    let metadata = Metadata::new(&access, &replicas);
    let memory = MemoryAdmission::new(&replicas.table);
    let writes = Writes::new(&metadata, &memory);
    let streams = ChangeStreams::new(&metadata, &writes);
    let erasure = Eraser::new(&metadata, &writes, &streams);
    let federation = FederationEndpoint::new(&metadata, &Reads::new(&access, &replicas, &streams));
    let health = Health::new(&metadata, &memory, &federation, &Recovery::new(&metadata));
    let placement = Placement::new(&metadata, &memory, &streams, &erasure, &health);
    let request = (Principal::Node, LifecycleRequest::Drain(NodeId(4)));
    let error = placement.lifecycle(request, Attempt { timeout: LIMIT, id: None }).await.unwrap_err();
    assert_eq!((error.code, audited(&access).await.len()), (ErrorCode::NotLeader, 0));
}

#[tokio::test]
async fn a_node_that_is_dropped_without_a_shutdown_frees_its_services() {
    let mut cluster = Cluster::formed(1, 3).await;
    let node = crate::Node::start(cluster.options(4), cluster.world(4)).await.unwrap();
    let (ctx, weak) = (node.services.ctx.clone(), Arc::downgrade(&node.services.ctx));
    drop(node);
    ctx.spawn_critical("spawned too late", std::future::pending());
    drop(ctx);
    until("the loops have ended", || weak.strong_count() == 0).await;
}
