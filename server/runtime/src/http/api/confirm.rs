//! Confirmation that a change which can revoke access has reached every node.

use std::time::Duration;

use axum::response::AppendHeaders;
use futures_util::future::join;
use stoa_client::Client;
use stoa_protocol::message::Caller;

use crate::http::auth::ApiCaller;
use crate::http::node_handle::ProxyTransport;
use crate::operator::{CONFIRM_LIMIT, unconfirmed_nodes};

/// Reserved for the response, so that a committed change is not reported as a timeout.
const RESPONSE_TIME: Duration = Duration::from_millis(100);

/// The `Stoa-Unconfirmed-Nodes` and `Stoa-Unconfirmed-Clusters` headers, unless all have confirmed.
pub(super) type Unconfirmed = AppendHeaders<Vec<(&'static str, String)>>;

pub(super) async fn confirm(caller: &ApiCaller) -> Unconfirmed {
    let (nodes, mut headers) =
        join(unconfirmed_nodes(&as_guest(caller), limit(caller)), confirm_clusters(caller)).await;
    let ids: Vec<String> = nodes.iter().map(|node| node.node.to_string()).collect();
    headers.0.extend((!ids.is_empty()).then(|| ("stoa-unconfirmed-nodes", ids.join(", "))));
    headers
}

/// Waits for the members of a home cluster. The change stands either way, so a failed check lists all of them.
pub(super) async fn confirm_clusters(caller: &ApiCaller) -> Unconfirmed {
    let (state, limit) = (caller.node().state(), limit(caller));
    let Some(federation) = state.catalog.federation().filter(|of| of.is_home()) else {
        return AppendHeaders(Vec::new());
    };
    let wait = limit.saturating_sub(RESPONSE_TIME).min(CONFIRM_LIMIT);
    let names: Vec<String> = match tokio::time::timeout(limit, as_guest(caller).unconfirmed_clusters(wait)).await {
        Ok(Ok(unconfirmed)) => unconfirmed.into_iter().map(|(name, _)| name).collect(),
        _ => federation.clusters.iter().map(|of| of.name.clone()).filter(|name| *name != federation.home).collect(),
    };
    AppendHeaders(Vec::from_iter((!names.is_empty()).then(|| ("stoa-unconfirmed-clusters", names.join(", ")))))
}

fn limit(caller: &ApiCaller) -> Duration {
    caller.context.time_left(CONFIRM_LIMIT).unwrap_or_default().saturating_sub(RESPONSE_TIME)
}

/// The checks need no permissions, and the caller may have just revoked its own key.
fn as_guest(caller: &ApiCaller) -> Client<ProxyTransport> {
    caller.client.on_behalf(Caller { project: String::new(), principal: "guest".into() })
}
