//! Waits until a catalog change, which can revoke access, has reached every node and member cluster.

use std::fmt;

use stoa_client::{AdminError, CONFIRM_LIMIT, Client};
use stoa_env::RealTransport;
use stoa_protocol::NodeId;
use stoa_protocol::message::Caller;

/// A member cluster that has not confirmed a change. It displays as a warning.
#[derive(Debug)]
#[non_exhaustive]
pub struct UnconfirmedCluster {
    /// Its name.
    pub cluster: String,
    /// Why it has not confirmed.
    pub reason: String,
}

impl fmt::Display for UnconfirmedCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cluster, reason } = self;
        write!(
            f,
            "cluster {cluster} has not confirmed the change and may use the previous definitions and permissions \
             until it catches up ({reason})"
        )
    }
}

/// Returns the nodes that have not confirmed, with the reasons. The change stands either way, so a failed check lists
/// every node.
pub async fn confirm_nodes(client: &Client<RealTransport>) -> Vec<(NodeId, String)> {
    let nodes = without_key(client).unconfirmed_nodes(CONFIRM_LIMIT).await;
    nodes.unwrap_or_else(|error| client.map().nodes.iter().map(|node| (node.id, error.to_string())).collect())
}

/// Returns the members of a home cluster that have not confirmed.
pub async fn confirm_clusters(client: &Client<RealTransport>) -> Result<Vec<UnconfirmedCluster>, AdminError> {
    let clusters = without_key(client).unconfirmed_clusters(CONFIRM_LIMIT).await?;
    Ok(clusters.into_iter().map(|(cluster, reason)| UnconfirmedCluster { cluster, reason }).collect())
}

/// Uses only the certificate, if there is one, because the caller may have just revoked its own API key.
fn without_key(client: &Client<RealTransport>) -> Client<RealTransport> {
    if client.has_certificate() { client.on_behalf(Caller::default()) } else { client.clone() }
}
