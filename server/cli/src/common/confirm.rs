//! Confirmation that a change which can revoke access has reached every node.

use stoa_client::Client;
use stoa_env::QuicTransport;
use stoa_runtime::operator::UnconfirmedNode;
use stoa_runtime::operator::federation::MissingCluster;

use crate::common::terminal::note;

/// Waits for all nodes, and warns about those that have not confirmed.
pub(crate) async fn confirm(client: &Client<QuicTransport>) -> Vec<UnconfirmedNode> {
    let nodes = stoa_definitions::confirm_nodes(client).await;
    let nodes = Vec::from_iter(nodes.into_iter().map(|(node, reason)| UnconfirmedNode { node: node.0, reason }));
    for UnconfirmedNode { node, reason } in &nodes {
        note(&format!(
            "warning: node {node} has not confirmed the change and may use the previous permissions until it catches \
             up ({reason})"
        ));
    }
    nodes
}

/// Waits for the members of a home cluster, and warns about those that have not confirmed. `None` if the check failed.
pub(crate) async fn confirm_clusters(client: &Client<QuicTransport>) -> Option<Vec<MissingCluster>> {
    let clusters = stoa_definitions::confirm_clusters(client).await;
    let warn = |error| note(&format!("warning: cannot check for member clusters that lack the change: {error}"));
    let clusters = clusters.map_err(warn).ok()?;
    clusters.iter().for_each(|cluster| note(&format!("warning: {cluster}")));
    Some(MissingCluster::list(clusters.into_iter().map(|of| (of.cluster, of.reason)).collect()))
}
