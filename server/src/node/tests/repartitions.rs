//! What a split leaves on the nodes.

use stoa_protocol::ReplicaId;
use stoa_protocol::repartition::RepartitionRequest;
use stoa_protocol::versions::REPARTITION_VERSION;
use stoa_raft::Life;
use stoa_raft::root::RootCommand;
use stoa_raft::root::repartitions::Repartitioning;

use super::cluster::{Cluster, until};
use crate::node::NODE_CALL_LIMIT;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_missed_a_whole_split_erases_the_source_and_serves_the_targets() {
    let mut cluster = Cluster::formed(1, 3).await;
    until("the version is raised", || cluster.node(1).state().cluster_version >= REPARTITION_VERSION).await;
    let source = cluster.node(1).state().map.sets[0].partitions[0].id;
    cluster.stop(3).await;
    let split =
        RootCommand::Repartition(Repartitioning { asked: RepartitionRequest::Split(source), answering: Vec::new() });
    while cluster.root_leader().await.propose_to_root(split.clone(), NODE_CALL_LIMIT).await.is_err() {}
    until("the source has ended", || cluster.node(1).state().map.partition(source).is_none()).await;
    let back = cluster.start(3).await;
    let serve = || {
        back.all_hosted().iter().filter(|of| of.replica.is_caught_up() && of.view.reader().opened().is_some()).count()
    };
    until("both targets serve, and nothing else", || serve() == 2 && back.hosted(source).is_none()).await;
    for node in (1..=3).map(|node| cluster.node(node)) {
        while node.env.life_of(source).await.unwrap() != Some(Life::Gone(ReplicaId(u64::MAX))) {
            until("the source is stopped", || node.hosted(source).is_none()).await;
            tokio::task::yield_now().await;
        }
    }
}
