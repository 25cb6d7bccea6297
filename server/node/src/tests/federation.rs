//! The fence of a promotion, against leaders that are behind.

use std::time::Duration;

use stoa_client::{WriteRow, WriterOptions};
use stoa_protocol::federation::{ClusterInfo, FederationCommand};
use stoa_protocol::{ClusterId, ErrorCode, FeatureGroup, Value};

use super::cluster::{CLUSTER, Cluster, until};
use super::schemas::{CATALOG, LIMIT, apply, client, write};
use crate::replicas::propose_schema;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_catalog_lacks_a_logged_fence_acknowledges_no_write() {
    let cluster = Cluster::formed(1, 3).await;
    let client = client(&cluster).await;
    let info = |name: &str, id| ClusterInfo { name: name.into(), id, seeds: Vec::new(), contact: Default::default() };
    client.federate(&FederationCommand::Create((1, info("home", CLUSTER)))).await.unwrap();
    client.federate(&FederationCommand::AddCluster(info("other", ClusterId(2)))).await.unwrap();
    apply(&client, &CATALOG.replacen("name: shop", "name: shop\ncluster: home\nmirrors: [other]", 1)).await;
    let group = client.group("shop/row@1").await.unwrap();
    let writer = |deadline| group.writer(&["number"], WriterOptions { deadline, ..Default::default() }).unwrap();
    write(&writer(LIMIT), &client, 1, 1, vec![Value::Int(1)]).await;
    let is_acknowledged = async || {
        let row = WriteRow { key: vec![1.into()], event_time: 2, sequence: 0, values: Some(vec![Value::Int(2)]) };
        writer(Duration::from_secs(1)).write_rows(&[row]).await.unwrap()[0].result.is_ok()
    };

    // An earlier leader has logged the fence.
    let (partition, definition) = (client.map().sets[0].partitions[0].id, group.definition());
    let leaders = (1..=3)
        .map(|id| cluster.node(id))
        .filter_map(|node| Some((node.services.replicas.table.hosted_leader(partition).ok()?, node)));
    let (hosted, leader) = { leaders }.next().unwrap();
    let fenced = FeatureGroup { schema_version: definition.schema_version + 1, ..definition.clone() };
    propose_schema(&hosted, &fenced, leader.state().cluster_version, LIMIT).await.unwrap();
    assert!(!is_acknowledged().await);

    let id = client.federate(&FederationCommand::Promote(("shop".into(), "other".into()))).await.unwrap().id;
    until("the leader has the promotion", || leader.state().catalog.promotion("shop").is_some()).await;
    assert!(!is_acknowledged().await);
    // A write that was checked before the fence, and applied after it.
    let late = leader
        .services
        .writes
        .confirm_write(&hosted, (definition.id, definition.schema_version), None, leader.services.ctx.now())
        .await;
    assert_eq!(late.unwrap_err().code, ErrorCode::OutcomeUnknown);

    client.federate(&FederationCommand::AbortPromotion(("shop".into(), id))).await.unwrap();
    write(&writer(LIMIT), &client, 1, 3, vec![Value::Int(3)]).await;
}
