//! A node's metadata replica, and its local copy of the metadata.

use stoa_protocol::catalog::{Definition, ProjectDefinition};
use stoa_protocol::{ErrorCode, METADATA_PARTITION};
use stoa_raft::metadata::MetadataCommand;
use stoa_raft::metadata::command::Definitions;

use super::cluster::{Cluster, until};
use crate::context::{LOOP_INTERVAL, PEER_TIMEOUT};

/// Defines a project on the current metadata leader.
async fn define(cluster: &Cluster, nodes: &[u64], name: &str) -> u64 {
    let project = ProjectDefinition { name: name.into(), description: String::new() };
    let definitions = vec![Definition::Project(project)];
    for _ in 0..1_000 {
        for node in nodes {
            let command = MetadataCommand::Define(Definitions { definitions: definitions.clone() });
            let node = cluster.node(*node);
            match node.services.metadata.propose(command, PEER_TIMEOUT).await {
                Ok(_) => {
                    let root = node.metadata_replica().unwrap();
                    until("the leader's own copy", || node.state().catalog.projects().any(|p| p.name == name)).await;
                    assert_eq!(root.partition(), METADATA_PARTITION);
                    return node.map_version().0;
                }
                Err(error) => assert_ne!(error.code, ErrorCode::Conflict, "{error}"),
            }
        }
        tokio::time::sleep(LOOP_INTERVAL).await;
    }
    panic!("nobody takes a definition");
}

#[tokio::test]
async fn an_isolated_metadata_node_does_not_delay_updates() {
    let cluster = Cluster::formed(1, 4).await;
    // Node 4 is in node 1's zone, so it asks node 1 first, which no longer receives updates.
    cluster.net.cut(1, 2);
    cluster.net.cut(1, 3);
    for round in 0..3 {
        let version = define(&cluster, &[2, 3], &format!("p{round}")).await;
        until("node 4 has heard of it", || cluster.node(4).map_version().0 >= version).await;
        assert!(cluster.node(1).map_version().0 < version, "node 1 is cut off");
    }
}

#[tokio::test]
async fn a_node_with_a_failed_metadata_replica_serves_its_partitions_and_syncs_from_peers() {
    let mut cluster = Cluster::formed(2, 3).await;
    cluster.stop(3).await;
    let snapshot = cluster.dir(3).join("snapshots").join(METADATA_PARTITION.to_string()).join("900000-1-1");
    std::fs::create_dir_all(&snapshot).unwrap();
    std::fs::write(snapshot.join("manifest"), "damaged").unwrap();
    let node = cluster.start(3).await;
    cluster.settle().await;
    assert!(node.metadata_replica().is_none());
    let status = node.status();
    let root: Vec<_> = status.replicas.iter().filter(|replica| replica.partition == METADATA_PARTITION).collect();
    assert!(root.len() == 1 && root[0].trouble.contains("damaged"), "{root:?}");
    let version = define(&cluster, &[1, 2], "later").await;
    until("node 3 has heard of it", || node.map_version().0 >= version).await;
    assert!(node.services.ctx.fatal.borrow().is_none());
}
