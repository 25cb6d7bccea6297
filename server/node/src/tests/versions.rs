//! Clusters whose nodes support different versions.

use std::time::Duration;

use stoa_protocol::backup::{BackupCommand, CatalogEntry, RestoreCatalog};
use stoa_protocol::change::ChangeRequest;
use stoa_protocol::key::KeyBlock;
use stoa_protocol::map::NodeInfo;
use stoa_protocol::message::{
    Caller, JoinRequest, Kind, PlacementRequest, ReadIndexRequest, ReplaceNode, ReplaceReplica, encode_request,
};
use stoa_protocol::read::{ConfirmBy, Projection, ReadLevel, ReadRequest, SubRequest};
use stoa_protocol::row_block::parse_answer;
use stoa_protocol::versions::{
    AGGREGATES_VERSION, FIRST_VERSION, HEARTBEAT_VERSION, MOVES_VERSION, SUPPORTED_VERSIONS,
};
use stoa_protocol::{ErrorCode, FeatureGroupId, LogIndex, NodeId, ReplicaId};
use stoa_raft::CallError;

use super::cluster::{CLUSTER, Cluster, TestNode, end_of, until};
use super::fixture::shop;
use super::hosting::refusal;
use super::schemas::{LIMIT, client};
use crate::context::{BLOCKING_CHANNEL, NodeError, NodeOptions, PEER_TIMEOUT};
use crate::metadata::Attempt;

/// Starts a node that supports up to this version.
async fn start(cluster: &mut Cluster, node: u64, version_max: u32) -> Result<std::sync::Arc<TestNode>, NodeError> {
    let options = NodeOptions { versions: (SUPPORTED_VERSIONS.0, version_max), ..cluster.options(node) };
    cluster.start_with(options).await
}

async fn restart(cluster: &mut Cluster, node: u64, version_max: u32) {
    cluster.stop(node).await;
    start(cluster, node, version_max).await.unwrap();
    until("what it speaks is known", || {
        cluster.node(node).state().supported_versions(NodeId(node)) == Some((SUPPORTED_VERSIONS.0, version_max))
    })
    .await;
}

/// A cluster whose nodes support no later version.
pub(crate) async fn formed_at(version: u32) -> Cluster {
    let mut cluster = Cluster::new(1, 3);
    for node in 1..=3 {
        start(&mut cluster, node, version).await.unwrap();
    }
    cluster.settle().await;
    until("the version is raised", || (1..=3).all(|node| cluster.node(node).state().cluster_version == version)).await;
    cluster
}

#[tokio::test]
async fn aggregates_are_applied_and_restored_only_from_their_cluster_version() {
    let text =
        concat!(shop!(), "event_time: at\nevent_id: none\naggregates: [{name: events, function: count, window: 1h}]");
    let definitions = stoa_definitions::parse_definitions("catalog", text).unwrap();
    let entry = |definition| CatalogEntry { definition, group: None, about: None, grants: vec![], keys: vec![] };
    let entries = definitions.iter().cloned().map(entry).collect();
    let restore = BackupCommand::RestoreCatalog(RestoreCatalog { backup: 1, overwrite: true, entries });
    let change = ChangeRequest { definitions, gone: Vec::new(), seen: Vec::new() };
    for (version, is_supported) in [(AGGREGATES_VERSION - 1, false), (AGGREGATES_VERSION, true)] {
        let cluster = formed_at(version).await;
        let client = client(&cluster).await;
        for result in [
            client.apply(change.definitions.clone(), LIMIT).await.map(drop),
            client.change(&change, LIMIT).await.map(drop),
            client.backup_command(&restore).await,
        ] {
            assert_eq!(result.is_ok(), is_supported, "{result:?}");
            assert!(result.err().is_none_or(|error| error.to_string().contains("needs cluster version 13")));
        }
        assert_eq!(client.definitions(&[]).await.unwrap(), if is_supported { &change.definitions[..] } else { &[] });
    }
}

#[tokio::test]
async fn a_cluster_is_upgraded_once_every_node_supports_the_next_version_and_never_downgraded() {
    let mut cluster = Cluster::new(1, 3);
    for node in 1..=3 {
        start(&mut cluster, node, FIRST_VERSION).await.unwrap();
    }
    cluster.settle().await;
    let replace = |cluster: &Cluster| {
        let state = cluster.node(1).state();
        let partition = state.map.sets[0].partitions[0].id;
        let request = PlacementRequest::Replica(ReplaceReplica { partition, replica: ReplicaId(77), to: NodeId(1) });
        let nodes: Vec<_> = (1..=3).map(|node| cluster.node(node)).collect();
        async move {
            let leader = nodes.iter().find(|node| node.metadata_replica().is_some_and(|root| root.is_leader()));
            leader
                .expect("somebody leads")
                .services
                .placement
                .place(request, Attempt { timeout: PEER_TIMEOUT, id: None })
                .await
                .unwrap_err()
        }
    };
    let refused = replace(&cluster).await;
    assert_eq!(refused.code, ErrorCode::WrongVersion);
    assert!(refused.message.contains("1 (up to 1), 2 (up to 1), 3 (up to 1)"), "{}", refused.message);

    for (node, version_max) in [(1, MOVES_VERSION), (2, MOVES_VERSION), (1, FIRST_VERSION), (3, MOVES_VERSION)] {
        restart(&mut cluster, node, version_max).await;
    }
    assert_eq!(cluster.node(1).state().cluster_version, FIRST_VERSION, "node 1 has gone back");
    restart(&mut cluster, 1, MOVES_VERSION).await;
    until("the cluster is raised", || (1..=3).all(|n| cluster.node(n).state().cluster_version == MOVES_VERSION)).await;
    until("somebody leads", || {
        (1..=3).any(|n| cluster.node(n).metadata_replica().is_some_and(|root| root.is_leader()))
    })
    .await;
    assert_eq!(replace(&cluster).await.code, ErrorCode::NotFound, "it is taken, and there is no such replica");

    cluster.stop(2).await;
    let Err(error) = start(&mut cluster, 2, FIRST_VERSION).await else { panic!("a program of long ago starts") };
    let error = error.to_string();
    assert!(error.contains("the cluster is at version 2, but this node supports versions 1 to 1"), "{error}");
    // A node without saved metadata learns the version from its peers.
    let other = start(&mut cluster, 4, FIRST_VERSION).await.unwrap();
    let why = end_of(&other).await;
    assert!(why.contains("version 2") && why.contains("supports"), "{why}");
}

#[tokio::test]
async fn a_leader_gets_only_requests_that_its_release_supports_until_the_cluster_is_upgraded() {
    let mut cluster = Cluster::new(1, 3);
    for (node, version_max) in [(1, HEARTBEAT_VERSION - 1), (2, HEARTBEAT_VERSION - 1), (3, HEARTBEAT_VERSION)] {
        start(&mut cluster, node, version_max).await.unwrap();
    }
    cluster.settle().await;
    let node = cluster.node(3);
    let hosted = node.services.replicas.table.all_hosted().remove(0);
    let (partition, mut heirs) = (hosted.replica.partition(), hosted.replica.voters().into_iter().cycle());
    while hosted.replica.leader().is_none_or(|leader| leader == node.info().id) {
        hosted.replica.start_leadership_transfer(heirs.next().expect("three voters, for ever").0).await;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    // An ID that was already assigned would count as a dropped feature group.
    let request = |level| ReadRequest {
        level,
        projections: vec![Projection { group: FeatureGroupId(1_000), schema_version: 1, features: Vec::new() }],
        keys: KeyBlock::new(),
        sections: vec![SubRequest { partition, at_least: LogIndex(0), projection: 0, first_key: 0, keys: 0 }],
    };
    let by_heartbeat = || request(ReadLevel::Linearizable { by: ConfirmBy::Heartbeat });
    until("it knows its age", || {
        hosted.freshness.record_read(node.services.ctx.now());
        hosted.freshness.reached(hosted.view.reader().applied()).is_some()
    })
    .await;
    // No feature group is defined, so a confirmed read fails with that error.
    let response = node.services.reads.read_unauthorized(&by_heartbeat(), PEER_TIMEOUT).await;
    let error = parse_answer(response.0.into_body().into()).unwrap().remove(0).expect_err("there are no rows");
    assert_eq!(error.code, ErrorCode::SchemaNotReady, "{error}");

    let asked = ReadIndexRequest { by: ConfirmBy::Heartbeat, partitions: vec![partition] };
    let asked = [
        (Kind::Barrier, encode_request(&Caller::default(), &asked)),
        (Kind::Read, encode_request(&Caller::default(), &by_heartbeat())),
    ];
    let mut codes = Vec::new();
    for (kind, body) in asked {
        let call =
            async |to| node.services.ctx.env.peers.call(NodeId(to), BLOCKING_CHANNEL, kind, &body, PEER_TIMEOUT).await;
        codes.push(match call(1).await {
            Err(CallError::Refused(error)) => Some(error.code),
            Err(error) => panic!("{error}"),
            Ok(_) => None,
        });
        let known = call(3).await;
        assert!(known.is_ok(), "{known:?}");
    }
    assert_eq!(codes, [Some(ErrorCode::BadRequest); 2], "of nodes and of clients");
}

#[tokio::test]
async fn a_node_without_its_data_reports_its_versions_so_that_it_can_be_replaced() {
    let mut cluster = Cluster::new(1, 3);
    for node in 1..=3 {
        start(&mut cluster, node, FIRST_VERSION).await.unwrap();
    }
    cluster.settle().await;
    let lost = cluster.node(2).info().incarnation;
    // Another process uses its ID while it is still running.
    let stray = NodeInfo { incarnation: lost + 1, ..cluster.node(2).info().clone() };
    let stray = JoinRequest { cluster: CLUSTER, node: stray, versions: SUPPORTED_VERSIONS };
    let leader = cluster.metadata_leader().await;
    let refused = leader.services.metadata.handle_join(&stray, None, PEER_TIMEOUT).await.unwrap_err();
    assert_eq!(refused.code, ErrorCode::WrongIdentity);
    assert!(refused.message.contains("node 2 is already running at"), "{}", refused.message);
    assert_eq!(leader.state().supported_versions(NodeId(2)), Some((FIRST_VERSION, FIRST_VERSION)));
    drop(leader);
    cluster.wipe(2).await;
    for node in [1, 3] {
        restart(&mut cluster, node, MOVES_VERSION).await;
    }
    let node = start(&mut cluster, 2, FIRST_VERSION).await.unwrap();
    until("it is refused", || !refusal(&node).is_empty()).await;
    let request = || PlacementRequest::Node(ReplaceNode { node: NodeId(2), incarnation: lost });
    let refused = cluster
        .metadata_leader()
        .await
        .services
        .placement
        .place(request(), Attempt { timeout: PEER_TIMEOUT, id: None })
        .await
        .unwrap_err();
    assert_eq!(refused.code, ErrorCode::WrongVersion);
    assert!(refused.message.contains("2 (up to 1)"), "{}", refused.message);

    drop(node);
    cluster.stop(2).await;
    let node = start(&mut cluster, 2, MOVES_VERSION).await.unwrap();
    until("the cluster is raised", || cluster.node(1).state().cluster_version == MOVES_VERSION).await;
    until("it is refused", || !refusal(&node).is_empty()).await;
    cluster
        .metadata_leader()
        .await
        .services
        .placement
        .place(request(), Attempt { timeout: PEER_TIMEOUT, id: None })
        .await
        .unwrap();
    until("it is built anew", || {
        let state = node.state();
        state.map.node(NodeId(2)) == Some(node.info()) && state.moves.is_empty() && refusal(&node).is_empty()
    })
    .await;
    cluster.settle().await;
}

#[tokio::test]
async fn a_spare_node_that_is_given_a_pool_with_its_upgrade_does_not_hold_the_version_back() {
    let mut cluster = Cluster::new(1, 3);
    start(&mut cluster, 1, FIRST_VERSION).await.unwrap();
    for node in 2..=3 {
        cluster.start(node).await;
    }
    cluster.settle().await;
    restart(&mut cluster, 4, FIRST_VERSION).await;
    restart(&mut cluster, 1, SUPPORTED_VERSIONS.1).await;
    cluster.stop(4).await;
    let spare = cluster.start_with(NodeOptions { pool: "ranking".into(), ..cluster.options(4) }).await.unwrap();
    until("it is of its pool", || spare.state().pool_of(NodeId(4)) == "ranking").await;
}
