//! Forming and joining a cluster, and the cluster identity check.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use stoa_protocol::map::NodeInfo;
use stoa_protocol::message::{JoinRequest, Kind};
use stoa_protocol::versions::SUPPORTED_VERSIONS;
use stoa_protocol::{ClusterId, ErrorCode, NodeId};

use super::cluster::{CLUSTER, Cluster, addr, end_of, until};
use super::hosting::refusal;
use crate::context::{NodeOptions, PEER_TIMEOUT, RootMember};

#[tokio::test]
async fn an_initial_member_without_its_data_learns_from_any_peer_not_to_form_a_cluster() {
    for (wiped, silent) in [(3, None), (1, Some(2))] {
        let mut cluster = Cluster::formed(1, 3).await;
        cluster.wipe(wiped).await;
        if let Some(silent) = silent {
            cluster.stop(silent).await;
        }
        let node = cluster.start(wiped).await;
        until("it says why", || refusal(&node).contains(&format!("stoa replica replace --node {wiped}"))).await;
        // It discards its empty replica once it has the metadata.
        if let Some(root) = node.metadata_replica() {
            assert!(!root.is_initialized().await);
        }
        until("it follows the existing cluster", || node.state().has_different_disk(node.info())).await;
    }
}

#[tokio::test]
async fn a_partition_gets_a_leader_though_the_node_that_formed_it_is_lost_between_the_votes_and_the_first_entry() {
    let mut cluster = Cluster::new(1, 3);
    cluster.net.lose_appends(1);
    for node in 1..=3 {
        cluster.start(node).await;
    }
    let nodes = [2, 3].map(|node| cluster.node(node));
    let replicas =
        || nodes.iter().flat_map(|node| node.services.replicas.table.all_hosted()).map(|hosted| hosted.replica.clone());
    until("both have voted", || replicas().filter(|replica| replica.raft_status().term > 0).count() == 2).await;
    cluster.wipe(1).await;
    until("both serve", || replicas().filter(|replica| replica.is_caught_up()).count() == 2).await;
    assert!(replicas().all(|replica| replica.voters().len() == 3 && replica.halt_reason().is_none()));
    drop(nodes);
    for node in 2..=3 {
        cluster.stop(node).await;
        let node = cluster.start(node).await;
        until("its log is whole", || {
            node.services.replicas.table.all_hosted().iter().any(|hosted| hosted.replica.log_size().last > 0)
        })
        .await;
    }
}

#[tokio::test]
async fn a_node_that_is_not_an_initial_member_joins_without_a_metadata_replica() {
    let mut cluster = Cluster::formed(1, 3).await;
    cluster.stop(3).await;
    let mut options = cluster.options(6);
    options.root[2] = RootMember { node: NodeId(6), zone: "c".into(), addr: Some(addr(6)) };
    let node = cluster.start_with(options).await.unwrap();
    until("it has joined", || node.unready_reason().is_none() && node.metadata_replica().is_none()).await;
    assert_eq!(node.state().replica_count(NodeId(6)), 0);
}

#[tokio::test]
async fn a_join_that_is_refused_changes_no_address() {
    let cluster = Cluster::formed(1, 3).await;
    let leader = cluster.metadata_leader().await;
    let other = (1..=3).map(NodeId).find(|id| *id != leader.info().id).unwrap();
    let elsewhere: SocketAddr = ([127, 0, 0, 1], 9_999).into();
    let known = leader.state().map.node(other).cloned().unwrap();
    let node = NodeInfo { incarnation: known.incarnation ^ 1, addr: elsewhere, ..known };
    let request = JoinRequest { cluster: CLUSTER, node, versions: SUPPORTED_VERSIONS };
    let error = leader.services.metadata.handle_join(&request, None, PEER_TIMEOUT).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::WrongIdentity);
    assert_eq!(leader.services.ctx.env.peers.addr(other), Some(addr(other.0)));
}

#[tokio::test]
async fn a_node_with_a_different_ca_stops_with_an_error() {
    let mut cluster = Cluster::new(1, 3);
    cluster.net.distrust(3);
    // It starts first, and detects the mismatch when the others start.
    let outsider = cluster.start(3).await;
    for node in 1..=2 {
        cluster.start(node).await;
    }
    let why = end_of(&outsider).await;
    assert!(why.contains("another authority's") && why.contains(&addr(1).to_string()), "{why}");
    assert!(cluster.node(1).services.ctx.fatal.borrow().is_none(), "one stranger is no reason for the others to end");
}

#[tokio::test]
async fn a_mismatched_node_stops_even_if_one_peer_is_silent() {
    // Both before it has ever joined and afterwards, only one peer responds.
    let mut new = Cluster::new(1, 3);
    let mut old = Cluster::formed(1, 3).await;
    for node in 2..=3 {
        old.stop(node).await;
    }
    for cluster in [&mut new, &mut old] {
        cluster.net.distrust(3);
        let outsider = cluster.start(3).await;
        if !cluster.runs(1) {
            cluster.start(1).await;
        }
        until("its status says so", || {
            let replicas = outsider.status().replicas;
            replicas.iter().any(|replica| replica.trouble.contains("another authority's"))
        })
        .await;
        let why = end_of(&outsider).await;
        assert!(why.contains("another authority's") && why.contains(&addr(1).to_string()), "{why}");
    }
}

#[tokio::test]
async fn one_mismatched_node_does_not_stop_the_others() {
    let mut cluster = Cluster::new(1, 3);
    cluster.net.distrust(3);
    cluster.start(3).await;
    let good = cluster.start(1).await;
    until("it has met the stranger", || good.services.metadata.identity_check.problem().is_some()).await;
    cluster.start(2).await;
    until("it has met the other one", || good.services.metadata.identity_check.problem().is_none()).await;
    assert!(good.services.ctx.fatal.borrow().is_none());
}

#[tokio::test]
async fn a_node_whose_peers_all_mismatch_changes_no_file() {
    let mut cluster = Cluster::formed(1, 3).await;
    cluster.stop(3).await;
    cluster.net.distrust(3);
    let before = files(&cluster.dir(3));
    let Err(error) = cluster.try_start(3).await else { panic!("it started") };
    assert!(error.to_string().contains("the same CA (tls)"), "{error}");
    assert_eq!(files(&cluster.dir(3)), before);
    // A different cluster ID is a mismatch too.
    let options = NodeOptions { cluster: ClusterId(0x99), ..cluster.options(4) };
    let Err(error) = cluster.start_with(options).await else { panic!("it started") };
    let error = error.to_string();
    assert!(
        error.contains("belongs to cluster 00000000000000000000000000000017, not 0000") && error.contains("cluster.id"),
        "{error}"
    );
    assert_eq!(files(&cluster.dir(4)), []);
}

/// All files below a directory, with their bytes.
fn files(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut all = Vec::new();
    let mut open = vec![dir.to_owned()];
    while let Some(dir) = open.pop() {
        for entry in std::fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            match path.is_dir() {
                true => open.push(path),
                false => all.push((path.clone(), std::fs::read(path).unwrap())),
            }
        }
    }
    all.sort();
    all
}

#[tokio::test]
async fn blocking_calls_never_use_the_channel_of_votes() {
    let cluster = Cluster::formed(4, 4).await;
    let held = [Kind::Follow, Kind::Barrier, Kind::Join];
    until("all kinds were sent", || held.iter().all(|kind| !cluster.net.channels_of(*kind).is_empty())).await;
    for kind in held {
        assert!(!cluster.net.channels_of(kind).contains(&stoa_env::Channel::Liveness), "{kind:?}");
    }
}
