//! Confirmation that a change which can revoke access has reached every node.

use stoa::operator::{CONFIRM_LIMIT, UnconfirmedNode, unconfirmed_nodes};
use stoa_client::Client;
use stoa_env::QuicTransport;
use stoa_protocol::message::Caller;

/// Waits for all nodes, and warns about those that have not confirmed.
pub(crate) async fn confirm(client: &Client<QuicTransport>) -> Vec<UnconfirmedNode> {
    // Use only the certificate, if there is one: the command may have just revoked its own key.
    let client = if client.has_certificate() { client.on_behalf(Caller::default()) } else { client.clone() };
    let nodes = unconfirmed_nodes(&client, CONFIRM_LIMIT).await;
    for UnconfirmedNode { node, reason } in &nodes {
        crate::note(&format!(
            "warning: node {node} has not confirmed the change and may use the previous permissions until it catches \
             up ({reason})"
        ));
    }
    nodes
}
