//! Requests are charged to their tenant before any work is done for them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use stoa_catalog::Principal;
use stoa_env::{Handler, PeerIdentity};
use stoa_protocol::added_operations::{AddedKind, AnyKind};
use stoa_protocol::change_stream::ChangesRequest;
use stoa_protocol::cost::Cost;
use stoa_protocol::frame::{FrameHeader, decode_frame, encode_frame};
use stoa_protocol::key::{KeyBlock, encode_key};
use stoa_protocol::message::{Caller, Empty, KIND_ERROR, Kind, encode_request};
use stoa_protocol::read::{Projection, ReadLevel, ReadRequest, SubRequest};
use stoa_protocol::row_block::parse_answer;
use stoa_protocol::traffic::TraceHead;
use stoa_protocol::{ErrorBody, ErrorCode, KeyType, LogIndex, MapVersion, Wire};
use stoa_raft::metadata::MetadataCommand;
use stoa_raft::metadata::command::Definitions;

use super::cluster::{CLUSTER, Cluster, TestNode, until};
use super::schemas::LIMIT;
use crate::admission::Tenant;
use crate::requests::fast_path;

const CATALOG: &str = "
{kind: project, name: lab, access: {owners: [lea]}, quota: {requests_per_s: 1000000}}
---
{kind: project, name: shop, access: {owners: [sam]}}
---
{kind: entity, name: customer, keys: [{name: id, type: Int64}]}
---
{kind: feature_group, project: lab, name: vectors, version: 1, entity: customer, event_time: none,
 features: [{name: vector, type: 'FixedArray<Float32, 4096>'}]}
";

async fn two_projects() -> (Cluster, Arc<TestNode>) {
    let cluster = Cluster::formed(1, 3).await;
    let node = cluster.metadata_leader().await;
    until("the cluster is upgraded", || node.state().cluster_version == crate::CLUSTER_VERSION).await;
    let definitions = stoa_definitions::parse_definitions("catalog", CATALOG).unwrap();
    node.services.metadata.propose(MetadataCommand::Define(Definitions { definitions }), LIMIT).await.unwrap();
    until("the node serves", || {
        node.state().catalog.groups().count() == 1 && node.services.replicas.table.serving.table().len() == 1
    })
    .await;
    (cluster, node)
}

fn tenant(node: &TestNode, principal: &str) -> Tenant {
    node.gate.tenant(&node.state().catalog, &Principal::Certificate(principal.into()), "")
}

fn frame(kind: AnyKind, request: &impl Wire) -> Bytes {
    let header = FrameHeader {
        kind: kind.number(),
        request_id: 1,
        cluster: CLUSTER,
        map_version: MapVersion(0),
        remaining_us: 400_000,
    };
    encode_frame(&header, &encode_request(&Caller::default(), request))
}

async fn send(node: &Arc<TestNode>, principal: &str, request: Bytes) -> Result<Bytes, ErrorBody> {
    let (header, body) =
        decode_frame(&node.handle_frame(&PeerIdentity::Client(principal.into()), request).await).unwrap();
    if header.kind == KIND_ERROR { Err(ErrorBody::from_bytes(&body).unwrap()) } else { Ok(body) }
}

/// A read of `rows` vectors of 16 KiB, for each of `projections`.
fn read(node: &TestNode, rows: u32, projections: u16) -> Bytes {
    let group = node.state().catalog.groups().next().unwrap().group.clone();
    let partition = node.services.replicas.table.all_hosted()[0].replica.partition();
    let (mut key, mut keys) = (Vec::new(), KeyBlock::new());
    encode_key(&[KeyType::Int64], &[1.into()], &mut key).unwrap();
    (0..rows).for_each(|_| keys.push(&key));
    let projection = Projection { group: group.id, schema_version: group.schema_version, features: vec![0] };
    let sub_request =
        |projection| SubRequest { partition, at_least: LogIndex(0), projection, first_key: 0, keys: rows };
    let request = ReadRequest {
        level: ReadLevel::default(),
        projections: vec![projection; projections.into()],
        keys,
        sections: (0..projections).map(sub_request).collect(),
    };
    frame(Kind::Read.into(), &request)
}

#[tokio::test]
async fn every_control_operation_counts_against_a_rate_before_it_is_decoded() {
    let (_cluster, node) = two_projects().await;
    let base = Kind::ALL.iter().copied().map(AnyKind::Base);
    let kinds = base.chain(AddedKind::ALL.iter().copied().map(AnyKind::Added));
    let charged = Vec::from_iter(kinds.filter(|kind| !matches!(kind.cost(), Cost::Free | Cost::Rows)));
    for (principal, refusal) in [("lea", ErrorCode::QuotaExceeded), ("stranger", ErrorCode::Overloaded)] {
        for kind in &charged {
            tenant(&node, principal).charge_used(kind.cost(), Duration::from_secs(600));
            let error = send(&node, principal, frame(*kind, &Empty)).await.expect_err("the rate is used up");
            assert!(error.code == refusal && error.message.contains("CPU time"), "{kind:?}: {error}");
        }
    }
    for principal in ["sam", "admin"] {
        send(&node, principal, frame(Kind::Status.into(), &Empty)).await.unwrap();
    }
    send(&node, "lea", read(&node, 1, 1)).await.expect("reads have their own quota");
}

#[tokio::test]
async fn a_read_that_expands_leaves_the_fast_path_and_needs_working_memory() {
    let (_cluster, node) = two_projects().await;
    let (small, large) = (read(&node, 10, 1), read(&node, 400, 1));
    let is_fast = |request| node.answer_now(&PeerIdentity::Client("lea".into()), request, Duration::ZERO).is_some();
    assert_eq!([is_fast(&small), is_fast(&large)], [true, false]);

    let lab = tenant(&node, "lea");
    let held = Vec::from_iter(std::iter::from_fn(|| lab.reserve(1 << 20).ok()));
    let error = send(&node, "lea", large.clone()).await.unwrap_err();
    assert!(error.code == ErrorCode::Overloaded && error.message.contains("working memory"), "{error}");
    assert_eq!(send(&node, "sam", large.clone()).await.unwrap_err().code, ErrorCode::Forbidden);
    send(&node, "lea", small).await.unwrap();
    drop(held);
    let rows = parse_answer(send(&node, "lea", large).await.unwrap()).unwrap();
    assert_eq!(rows[0].as_ref().unwrap().rows(), 400);
}

#[tokio::test]
async fn idle_change_streams_use_none_of_the_quota_for_reads() {
    let (_cluster, node) = two_projects().await;
    let limited = CATALOG.replace("requests_per_s: 1000000", "requests_per_s: 1");
    let definitions = stoa_definitions::parse_definitions("catalog", &limited).unwrap();
    node.services.metadata.propose(MetadataCommand::Define(Definitions { definitions }), LIMIT).await.unwrap();
    until("the quota is lowered", || node.state().catalog.quotas().any(|(_, quota)| quota.requests_per_s == 1)).await;
    let group = node.state().catalog.groups().next().unwrap().group.id;
    let after = vec![(node.services.replicas.table.all_hosted()[0].replica.partition(), None)];
    let poll = frame(Kind::Changes.into(), &ChangesRequest { group, incarnation: 0, wait_ms: 0, after });
    for _ in 0..10 {
        send(&node, "lea", poll.clone()).await.unwrap();
    }
    send(&node, "lea", read(&node, 1, 1)).await.unwrap();
}

#[test]
fn a_traced_request_is_bulk_work_if_the_request_inside_is() {
    for (kind, is_bulk) in [(Kind::Scan, true), (Kind::Changes, true), (Kind::Read, false)] {
        let (header, body) = decode_frame(&frame(kind.into(), &Empty)).unwrap();
        let body = [&TraceHead { trace: 1, span: 1, kind: header.kind }.to_bytes()[..], &body].concat();
        let traced = encode_frame(&FrameHeader { kind: Kind::Traced as u16, ..header }, &body);
        assert_eq!(fast_path::is_bulk(&traced), is_bulk, "{kind:?}");
    }
}

#[tokio::test]
async fn the_projections_of_a_read_share_one_frame() {
    let (_cluster, node) = two_projects().await;
    let results = parse_answer(send(&node, "lea", read(&node, 400, 20)).await.unwrap()).unwrap();
    let refused = results.iter().filter(|result| result.as_ref().is_err_and(|error| error.code == ErrorCode::TooLarge));
    assert_eq!((results.len(), refused.count()), (20, 19));
}
