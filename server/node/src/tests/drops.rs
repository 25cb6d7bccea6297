//! Dropped feature groups on a node whose catalog lags, and without the metadata group.

use std::sync::Arc;

use stoa_client::{Client, Droppable, Hedging, ReadError, ReadOptions, Rows, View, WriterOptions};
use stoa_env::{OsEntropy, RealClock};
use stoa_protocol::ids::METADATA_PARTITION;
use stoa_protocol::message::{Caller, Kind};
use stoa_protocol::{ErrorCode, Value};

use super::cluster::{Cluster, MemoryTransport, addr, until};
use super::schemas::{CATALOG, LIMIT, TestClient, apply, client, remove, write};

const GROUP: &str = "shop/row@1";
const VIEW: &str = "shop/row@1";

async fn define(client: &TestClient, number: i64) {
    apply(client, CATALOG).await;
    let writer = client.group(GROUP).await.unwrap().writer(&["number"], WriterOptions::default()).unwrap();
    write(&writer, client, 1, 1, vec![Value::Int(number)]).await;
}

async fn drop_both(client: &TestClient) {
    for what in [Droppable::View(VIEW.into()), Droppable::Group(GROUP.into())] {
        remove(client, &what).await.unwrap();
    }
}

async fn read(view: &View<MemoryTransport>, options: ReadOptions) -> Result<Option<i64>, ReadError> {
    let mut rows = Rows::new(&["id"]);
    rows.push(&[1_i64.into()]).unwrap();
    let response = view.get(&rows, &ReadOptions { deadline: LIMIT, hedging: Hedging::Off, ..options }).await?;
    Ok(response.column("number").unwrap().i64(0))
}

#[tokio::test]
async fn every_node_has_a_drop_when_it_returns_and_views_follow_without_the_metadata_group() {
    let cluster = Cluster::formed(1, 4).await;
    let client = client(&cluster).await;
    define(&client, 1).await;
    let (view, group) = (client.view(VIEW).await.unwrap(), client.group(GROUP).await.unwrap().definition().id);
    drop_both(&client).await;
    assert!((1..=4).all(|node| cluster.node(node).state().was_dropped(group)));
    define(&client, 2).await;
    cluster.net.silence(METADATA_PARTITION);
    assert_eq!(read(&view, ReadOptions::default().linearizable()).await, Ok(Some(2)));
}

#[tokio::test]
async fn a_node_whose_catalog_lags_learns_of_a_discarded_drop_from_the_partition() {
    let cluster = Cluster::formed(1, 3).await;
    let client = client(&cluster).await;
    define(&client, 1).await;
    let group = client.group(GROUP).await.unwrap().definition().id;
    let metadata_leader = cluster.metadata_leader().await.info().id;
    let follows =
        |id: &u64| *id != metadata_leader.0 && cluster.node(*id).services.replicas.table.all_leading().is_empty();
    let id = (1..=3).find(follows).unwrap();
    let node = cluster.node(id);
    let (transport, clock, entropy) = (cluster.transport(id), Arc::new(RealClock), Arc::new(OsEntropy));
    let nearby = Client::with(transport, vec![addr(id)], &node.info().zone, Caller::default(), clock, entropy);
    let view = nearby.await.unwrap().view(VIEW).await.unwrap();
    cluster.net.withhold_entries(node.metadata_replica().unwrap().id(), METADATA_PARTITION);
    cluster.net.lose(id, Kind::Follow);

    drop_both(&client).await;
    client.discard_drop(&client.kept_drops(None, LIMIT).await.unwrap()[0]).await.unwrap();
    let has_ended =
        || node.services.replicas.table.all_hosted()[0].view.definition(group).is_some_and(|group| group.has_ended());
    until("the partition's log has the drop", has_ended).await;
    assert!(!node.state().was_dropped(group));
    assert_eq!(read(&view, ReadOptions::default()).await.unwrap_err().code(), Some(ErrorCode::NotFound));

    cluster.net.lose_nothing_more();
    until("the node has fetched the catalog from a peer", || node.state().was_dropped(group)).await;
}
