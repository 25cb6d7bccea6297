//! Confirmation that a change which can revoke access has reached every node.

use stoa::operator::federation::MissingCluster;
use stoa::operator::{CONFIRM_LIMIT, UnconfirmedNode, unconfirmed_nodes};
use stoa_client::Client;
use stoa_env::QuicTransport;
use stoa_protocol::message::Caller;

/// Waits for all nodes, and warns about those that have not confirmed.
pub(crate) async fn confirm(client: &Client<QuicTransport>) -> Vec<UnconfirmedNode> {
    let nodes = unconfirmed_nodes(&without_key(client), CONFIRM_LIMIT).await;
    for UnconfirmedNode { node, reason } in &nodes {
        crate::note(&format!(
            "warning: node {node} has not confirmed the change and may use the previous permissions until it catches \
             up ({reason})"
        ));
    }
    nodes
}

/// The same for the members of a home cluster. `None` if the check failed.
pub(crate) async fn confirm_clusters(client: &Client<QuicTransport>) -> Option<Vec<MissingCluster>> {
    let clusters = without_key(client).unconfirmed_clusters(CONFIRM_LIMIT).await;
    let warn = |error| crate::note(&format!("warning: cannot check for member clusters that lack the change: {error}"));
    let clusters = clusters.map_err(warn).ok()?;
    for (cluster, reason) in &clusters {
        crate::note(&format!(
            "warning: cluster {cluster} has not confirmed the change and may use the previous definitions and \
             permissions until it catches up ({reason})"
        ));
    }
    Some(MissingCluster::list(clusters))
}

/// Uses only the certificate, if there is one: the command may have just revoked its own key.
fn without_key(client: &Client<QuicTransport>) -> Client<QuicTransport> {
    if client.has_certificate() { client.on_behalf(Caller::default()) } else { client.clone() }
}
