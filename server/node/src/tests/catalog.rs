//! Definitions as clients see them: entity roles, wide feature groups and drops.

use stoa_client::{AdminError, Droppable, ReadOptions, Rows, ValueStatus, View, WriterOptions};
use stoa_protocol::versions::{DROP_VERSION, ROLES_VERSION, WIDE_VERSION};
use stoa_protocol::{ErrorCode, Position, Value};

use super::cluster::{Cluster, MemoryTransport, until};
use super::schemas::{LIMIT, TestClient, apply, client, remove, write};

const USERS: &str = "

kind: project

name: shop

---

kind: entity

name: user

keys: [{name: user_id, type: Int64}]

---

kind: feature_group

project: shop

name: stats

version: 1

entity: user

features:
  - {name: rating, type: Float64}

";

const ORDER: &str = "

kind: feature_view

project: shop

name: order

version: 1

entities:
  - {entity: user, as: buyer}
  - {entity: user, as: seller, keys: {user_id: seller_id}}

features:
  - {group: shop/stats@1, feature: rating, of: seller, as: seller_rating}
  - {group: shop/stats@1, feature: rating, of: buyer, as: buyer_rating}

";

async fn started() -> (Cluster, TestClient) {
    let cluster = Cluster::formed(2, 3).await;
    let newest = ROLES_VERSION.max(DROP_VERSION).max(WIDE_VERSION);
    until("the cluster is raised", || cluster.node(1).state().cluster_version >= newest).await;
    let client = client(&cluster).await;
    apply(&client, USERS).await;
    (cluster, client)
}

async fn read(view: &View<MemoryTransport>, rows: &Rows, at_least: Position) -> Vec<Vec<Value>> {
    let options = ReadOptions { at_least: Some(at_least), deadline: LIMIT, ..ReadOptions::default() };
    let response = view.get(rows, &options).await.unwrap();
    assert!(response.is_complete());
    (0..response.rows()).map(|row| response.columns().map(|column| column.to_value(row)).collect()).collect()
}

async fn rate(client: &TestClient, user: i64, rating: f64) -> Position {
    let writer = client.group("shop/stats@1").await.unwrap().writer(&["rating"], WriterOptions::default()).unwrap();
    write(&writer, client, user, 1, vec![Value::Float64(rating)]).await
}

#[tokio::test]
async fn buyer_and_seller_are_both_users_and_each_has_values_of_its_own() {
    let (_cluster, client) = started().await;
    apply(&client, ORDER).await;
    let mut position = Position::new();
    for (user, rating) in [(1, 4.5), (2, 3.5), (3, 1.5)] {
        rate(&client, user, rating).await.parts().iter().for_each(|part| position.raise(*part));
    }
    let mut rows = Rows::new(&["user_id", "seller_id"]);
    for (buyer, seller) in [(1_i64, 2_i64), (2, 1), (3, 3)] {
        rows.push(&[buyer.into(), seller.into()]).unwrap();
    }
    let view = client.view("shop/order@1").await.unwrap();
    let pair = |seller, buyer| vec![Value::Float64(seller), Value::Float64(buyer)];
    assert_eq!(read(&view, &rows, position).await, [pair(3.5, 4.5), pair(4.5, 3.5), pair(1.5, 1.5)]);
}

#[tokio::test]
async fn a_group_in_use_is_not_dropped_and_a_recreated_one_has_no_old_rows() {
    let (cluster, client) = started().await;
    apply(&client, ORDER).await;
    rate(&client, 1, 4.5).await;
    let group = Droppable::Group("shop/stats@1".into());
    let AdminError::Rejected { error, .. } = remove(&client, &group).await.unwrap_err() else { panic!() };
    let refusal = error.refusal().unwrap();
    assert_eq!(refusal.code, ErrorCode::Conflict);
    assert!(refusal.message.contains("group shop/stats@1 is read by views (shop/order@1)"), "{refusal}");
    let view = Droppable::View("shop/order@1".into());
    assert_eq!(remove(&client, &view).await.unwrap().dropped, 1);
    assert!(remove(&client, &view).await.unwrap_err().to_string().contains("there is no feature view shop/order@1"));
    let rows = |node| {
        cluster
            .node(node)
            .services
            .replicas
            .table
            .all_hosted()
            .iter()
            .map(|hosted| hosted.view.reader().memory().rows)
            .sum::<u64>()
    };
    until("all replicas have the row", || (1..=3).all(|node| rows(node) == 1)).await;
    assert_eq!(remove(&client, &group).await.unwrap().dropped, 1);
    assert!(client.group("shop/stats@1").await.is_err());
    client.discard_drop(&client.kept_drops(None, LIMIT).await.unwrap()[0]).await.unwrap();
    until("the rows of the dropped group are gone", || (1..=3).all(|node| rows(node) == 0)).await;

    apply(&client, &format!("{USERS}---{ORDER}")).await;
    let position = rate(&client, 2, 3.5).await;
    let mut rows = Rows::new(&["user_id", "seller_id"]);
    rows.push(&[1_i64.into(), 2_i64.into()]).unwrap();
    let view = client.view("shop/order@1").await.unwrap();
    let options = ReadOptions { at_least: Some(position), deadline: LIMIT, ..ReadOptions::default() };
    let response = view.get(&rows, &options).await.unwrap();
    let statuses: Vec<ValueStatus> = response.columns().map(|column| column.status(0)).collect();
    assert_eq!(statuses, [ValueStatus::Present, ValueStatus::NotFound]);
}

#[tokio::test]
async fn a_group_of_three_thousand_features_is_written_and_read_whole() {
    let (_cluster, client) = started().await;
    let names: Vec<String> = (0..3_000).map(|at| format!("f{at}")).collect();
    let mut text = "kind: feature_group\nproject: shop\nname: wide\nversion: 1\nentity: user\nfeatures:\n".to_owned();
    names.iter().for_each(|name| text += &format!("- {{name: {name}, type: Float64}}\n"));
    text += "---\nkind: feature_view\nproject: shop\nname: wide\nversion: 1\nentities: [user]\nfeatures:\n";
    names.iter().for_each(|name| text += &format!("- {{group: shop/wide@1, feature: {name}}}\n"));
    apply(&client, &text).await;
    let group = client.group("shop/wide@1").await.unwrap();
    let writer = group.writer(&names.iter().map(String::as_str).collect::<Vec<_>>(), WriterOptions::default()).unwrap();
    let values: Vec<Value> = (0..3_000).map(|at| Value::Float64(f64::from(at) / 4.0)).collect();
    let position = write(&writer, &client, 7, 1, values.clone()).await;
    let mut rows = Rows::new(&["user_id"]);
    rows.push(&[7_i64.into()]).unwrap();
    let view = client.view("shop/wide@1").await.unwrap();
    assert_eq!(read(&view, &rows, position).await, [values]);
}
