//! Confirmation that a change which can revoke access has reached every node.

use std::time::Duration;

use axum::response::AppendHeaders;
use stoa_protocol::message::Caller;

use crate::http::visitors::Asker;
use crate::operator::{CONFIRM_LIMIT, unconfirmed_nodes};

/// Reserved for the response, so that a committed change is not reported as a timeout.
const RESPONSE_TIME: Duration = Duration::from_millis(100);

/// The `Stoa-Unconfirmed-Nodes` header, unless all nodes have confirmed.
pub(super) type Unconfirmed = AppendHeaders<Option<(&'static str, String)>>;

pub(super) async fn confirm(asker: &Asker) -> Unconfirmed {
    let limit = asker.call.left(CONFIRM_LIMIT).unwrap_or_default().saturating_sub(RESPONSE_TIME);
    // The check needs no permissions, and the caller may have just revoked its own key.
    let client = asker.client.on_behalf(Caller { project: String::new(), principal: "guest".into() });
    let nodes = unconfirmed_nodes(&client, limit).await;
    let ids: Vec<String> = nodes.iter().map(|node| node.node.to_string()).collect();
    AppendHeaders((!ids.is_empty()).then(|| ("stoa-unconfirmed-nodes", ids.join(", "))))
}
