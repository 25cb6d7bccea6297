//! Metadata moves, lag detection, revocation and retried commands.

use stoa_client::{Droppable, WriterOptions};
use stoa_protocol::message::Kind;
use stoa_protocol::placement::LifecycleRequest::{Drain, Undrain};
use stoa_protocol::{NodeId, Value};

use super::cluster::{Cluster, lags, until};
use super::fixture::shop;
use super::schemas::{LIMIT, apply, client, remove, write};
use crate::metadata::bootstrap::form_step;
use crate::placement::controller::PlacementOptions;

#[tokio::test]
async fn an_idle_client_learns_of_new_nodes() {
    let mut cluster = Cluster::formed(1, 3).await;
    let client = client(&cluster).await;
    cluster.start(4).await;
    until("the client knows node 4", || client.map().node(NodeId(4)).is_some()).await;
}

#[tokio::test]
async fn an_emptied_node_is_found_and_rebuilt_although_its_seeds_are_gone() {
    let mut cluster = Cluster::formed(6, 4).await;
    cluster.wipe(4).await;
    let mut options = cluster.options(4);
    options.root.iter_mut().for_each(|seed| (seed.node.0, seed.addr) = (seed.node.0 + 90, None));
    let node = cluster.start_with(options).await.unwrap();
    node.start_placement(PlacementOptions { rebuild_empty_disk: true, ..PlacementOptions::default() });
    until("it serves again", || {
        node.unready_reason().is_none() && node.services.replicas.table.all_hosted().len() == 3
    })
    .await;
}

#[tokio::test]
async fn initial_nodes_with_bootstrapping_off_form_no_cluster() {
    let mut cluster = Cluster::new(1, 0);
    for node in 1..=3 {
        cluster.start(node).await;
    }
    form_step(&cluster.node(1).services.metadata).await.unwrap();
    assert!(!cluster.node(1).metadata_replica().unwrap().is_initialized().await);
}

#[tokio::test]
async fn a_metadata_replica_moves_away_and_back_and_survives_a_restart() {
    let mut cluster = Cluster::formed(1, 4).await;
    (1..=4).for_each(|node| cluster.node(node).start_placement(PlacementOptions::default()));
    let client = client(&cluster).await;
    for node in [1, 4] {
        client.lifecycle(Drain(NodeId(node)), LIMIT).await.unwrap();
        let drained = cluster.node(node);
        until("the node is empty", || {
            drained.metadata_replica().is_none() && drained.services.replicas.table.all_hosted().is_empty()
        })
        .await;
        client.lifecycle(Undrain(NodeId(node)), LIMIT).await.unwrap();
    }
    for node in [1, 2] {
        cluster.stop(node).await;
    }
    cluster.start(1).await;
    // This needs the vote of the replica that came back.
    apply(&client, shop!()).await;
}

#[tokio::test]
async fn a_node_with_a_stuck_metadata_replica_confirms_changes_and_a_stopped_one_is_named() {
    let mut cluster = Cluster::formed(1, 4).await;
    let client = client(&cluster).await;
    let stuck = cluster.stall_quiescent_follower(|node| node.metadata_replica()).await.info().id.0;
    cluster.stop(4).await;
    apply(&client, shop!()).await;

    let unconfirmed = client.unconfirmed_nodes(LIMIT).await.unwrap();
    assert_eq!(Vec::from_iter(unconfirmed.iter().map(|(node, _)| node.0)), [4], "{unconfirmed:?}");
    assert_eq!(cluster.node(stuck).state().catalog.groups().count(), 1);

    until("the lag is a fault", || lags(&cluster.node(stuck))).await;
    let health = client.health(LIMIT).await.unwrap();
    assert!(health.node(NodeId(stuck % 3 + 1)).unwrap().stop_blockers.concat().contains("the metadata group"));
}

#[tokio::test]
async fn a_quiescent_replica_that_gets_heartbeats_but_no_entries_reports_lag() {
    let cluster = Cluster::formed(1, 3).await;
    let client = client(&cluster).await;
    apply(&client, shop!()).await;
    let group = client.group("shop/row@1").await.unwrap();
    let writer = group.writer(&["number"], WriterOptions { deadline: LIMIT, ..Default::default() }).unwrap();
    let stuck = cluster
        .stall_quiescent_follower(|node| Some(node.services.replicas.table.all_hosted().pop()?.replica.clone()))
        .await;
    write(&writer, &client, 1, 1, vec![Value::Null]).await;
    until("the lag is a fault", || lags(&stuck)).await;
}

#[tokio::test]
async fn a_command_whose_response_is_lost_reports_what_it_did() {
    let cluster = Cluster::formed(1, 3).await;
    let client = client(&cluster).await;
    apply(&client, shop!()).await;
    cluster.net.lose_next_success(Kind::Drop);
    let response = remove(&client, &Droppable::Group("shop/row@1".into())).await.unwrap();
    assert_eq!(response.dropped, 1);
}
