//! Health after `stoa recover`.

use stoa_client::WriterOptions;
use stoa_protocol::recovery::RecoverRequest;
use stoa_protocol::{NodeId, ReplicaId, Value};

use super::cluster::{Cluster, lags, until};
use super::schemas::{CATALOG, LIMIT, apply, client, write};

#[tokio::test]
async fn log_positions_from_before_a_recovery_do_not_count_as_lag() {
    let mut cluster = Cluster::formed(3, 3).await;
    let client = client(&cluster).await;
    apply(&client, CATALOG).await;
    let partition = client.map().sets[0].partitions[0].id;
    let survivor = cluster
        .stall_quiescent_follower(|node| Some(node.services.replicas.table.hosted(partition)?.replica.clone()))
        .await;
    let group = client.group("shop/row@1").await.unwrap();
    let writer = group.writer(&["number"], WriterOptions { deadline: LIMIT, ..Default::default() }).unwrap();
    for id in 0..60 {
        write(&writer, &client, id, 1, vec![Value::Null]).await;
    }
    until("the survivor lags", || lags(&survivor)).await;

    let lost: Vec<u64> = (1..=3).filter(|node| *node != survivor.info().id.0).collect();
    for &node in &lost {
        cluster.stop(node).await;
    }
    cluster.net.withhold_entries(ReplicaId(0), partition);
    let mut nodes = vec![survivor];
    for &node in &lost {
        nodes.push(cluster.start(node + 3).await);
    }
    let lost = lost.into_iter().map(NodeId).collect();
    let mut request = RecoverRequest { lost, confirm: None, accept_missing_rows: false };
    let recovered = async {
        loop {
            match client.recover(&request, LIMIT).await {
                Ok(plan) if plan.applied => return,
                Ok(plan) => request.confirm = plan.blockers.is_empty().then_some(plan.fingerprint),
                Err(_) => tokio::task::yield_now().await,
            }
        }
    };
    tokio::time::timeout(LIMIT, recovered).await.unwrap();
    until("every node is healthy", || nodes.iter().all(|node| node.faults().is_empty())).await;
}
