//! Node discovery for HTTP clients. Every client polls it, so it uses only this node's copy of the metadata.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use serde::Serialize;
use utoipa::ToSchema;

use super::ApiResult;
use crate::http::ServerState;
use crate::http::auth::ApiCaller;
use crate::http::health::{instance, ready};

#[derive(Serialize, ToSchema)]
pub struct Endpoints {
    /// The authenticated caller. It differs between addresses if a proxy adds credentials.
    caller: String,
    /// The nodes that are not draining, drained or lost.
    nodes: Vec<Endpoint>,
    /// The zone of each alias in `STOA_ZONE_ALIASES`. Both have underscores in place of hyphens.
    zone_aliases: BTreeMap<String, String>,
}

#[derive(Serialize, ToSchema)]
struct Endpoint {
    node: u64,
    zone: String,
    pool: String,
    /// The node's advertised IP address, with the scheme and HTTP port of the node that responds.
    url: String,
    /// Use `url` only if its `/readyz` returns this value in the `Stoa-Instance` header.
    instance: String,
}

/// Discover HTTP endpoints
///
/// For client-side load balancing. Fails with 503 if this node is not ready, because its list may be outdated.
#[utoipa::path(get, path = "/v1/cluster/endpoints", tag = "cluster",
    responses((status = 200, description = "The addresses of the active nodes", body = Endpoints)))]
pub(super) async fn list_endpoints(State(server): State<Arc<ServerState>>, caller: ApiCaller) -> ApiResult<Endpoints> {
    ready(&server)?;
    let state = caller.node().state();
    let placement = state.placement();
    let (scheme, port) = (if server.http.has_tls() { "https" } else { "http" }, server.http.listen.port());
    let active = state.map.nodes.iter().filter(|node| port != 0 && placement.is_active(node.id));
    let nodes = active
        .map(|node| Endpoint {
            node: node.id.0,
            zone: node.zone.clone(),
            pool: state.pool_of(node.id).into(),
            url: format!("{scheme}://{}", SocketAddr::new(node.addr.ip(), port)),
            instance: instance(state.map.cluster, node.id),
        })
        .collect();
    let aliases = caller.node().host().zone_aliases();
    let zone_aliases = aliases.map(|aliases| aliases.pairs.iter().cloned().collect()).unwrap_or_default();
    Ok(Json(Endpoints { caller: caller.who.to_string(), nodes, zone_aliases }))
}
