//! The status and the newest audit records of all clusters.

use std::time::Duration;

use axum::Json;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use stoa_client::{AdminError, Client};
use stoa_protocol::NodeId;
use stoa_protocol::access::{AuditChain, AuditRequest};
use utoipa::ToSchema;

use super::ApiResult;
use crate::http::auth::ApiCaller;
use crate::http::node_handle::ProxyTransport;
use crate::operator::federation::{Federation, MissingCluster};

const RECORDS_MAX: usize = 30;
/// A record can hold 512 KiB of definitions.
const DETAILS_CHARS_MAX: usize = 160;
const NODE_LIMIT: Duration = Duration::from_secs(3);
const CLUSTER_LIMIT: Duration = Duration::from_secs(8);

/// Get the status of the federation
///
/// Asks all clusters, and also lists those that do not respond. A standalone cluster returns an empty list.
#[utoipa::path(get, path = "/v1/federation", tag = "cluster",
    responses((status = 200, description = "The clusters", body = Federation)))]
pub(super) async fn get_federation(caller: ApiCaller) -> ApiResult<Federation> {
    Ok(Json(Box::pin(Federation::collect(&caller.client)).await?))
}

#[derive(Serialize, ToSchema)]
pub struct RecentChanges {
    /// Up to 30, newest first.
    records: Vec<RecentChange>,
    /// The clusters whose records are missing, in whole or in part.
    unreachable_clusters: Vec<MissingCluster>,
}

/// The summary of an audit record. `/v1/audit` returns all of it, given `cluster`, `node` and `number` as `cursor`.
#[derive(Serialize, Deserialize, ToSchema)]
struct RecentChange {
    #[serde(default)]
    cluster: String,
    node: u64,
    number: u64,
    time: String,
    who: String,
    what: String,
    /// The start of the record's other fields.
    #[serde(default)]
    details: String,
}

/// List the newest changes in the audit logs of all clusters
///
/// Only operators may call this. A standalone cluster returns an empty list.
#[utoipa::path(get, path = "/v1/federation/audit", tag = "access",
    responses((status = 200, description = "The newest changes", body = RecentChanges)))]
pub(super) async fn get_federation_audit(caller: ApiCaller) -> ApiResult<RecentChanges> {
    caller.node().state().catalog.may_operate(&caller.who)?;
    let (federation, mut records, mut missing) = (caller.client.federation().await?, Vec::new(), Vec::new());
    for (cluster, nodes) in caller.client.ask_clusters(&federation, |_| true, CLUSTER_LIMIT, of_cluster).await {
        for answer in nodes.unwrap_or_else(|error| vec![Err(error.message)]) {
            match answer {
                Ok(found) => {
                    records.extend(found.into_iter().map(|of| RecentChange { cluster: cluster.clone(), ..of }))
                }
                Err(reason) => missing.push(MissingCluster { cluster: cluster.clone(), reason }),
            }
        }
    }
    missing.dedup_by(|one, other| one.cluster == other.cluster);
    records.sort_by(|one, other| other.time.cmp(&one.time));
    records.truncate(RECORDS_MAX);
    Ok(Json(RecentChanges { records, unreachable_clusters: missing }))
}

async fn of_cluster(client: Client<ProxyTransport>) -> Result<Vec<Result<Vec<RecentChange>, String>>, AdminError> {
    let (client, nodes) = (&client, Vec::from_iter(client.map().nodes.iter().map(|node| node.id)));
    let ask = |node| async move { of_node(client, node).await.map_err(|error| format!("node {node}: {error}")) };
    Ok(join_all(nodes.into_iter().map(ask)).await)
}

async fn of_node(client: &Client<ProxyTransport>, node: NodeId) -> Result<Vec<RecentChange>, AdminError> {
    let page =
        |from| async move { client.audit(node, &AuditRequest { chain: AuditChain::Changes, from }, NODE_LIMIT).await };
    // A page past the end has only the number of the next record.
    let (mut from, mut records) = (page(u64::MAX).await?.next.saturating_sub(RECORDS_MAX as u64), Vec::new());
    loop {
        let answer = page(from).await?;
        records.extend(String::from_utf8_lossy(&answer.lines).lines().filter_map(summarize));
        if !answer.more {
            return Ok(records);
        }
        from = answer.next;
    }
}

fn summarize(line: &str) -> Option<RecentChange> {
    const COMMON: [&str; 8] = ["hash", "prev", "chain", "node", "number", "time", "who", "what"];
    let record: serde_json::Value = serde_json::from_str(line).ok()?;
    let others = record.as_object()?.iter().filter(|(name, _)| !COMMON.contains(&name.as_str()));
    let mut details = Vec::from_iter(others.map(|(name, value)| format!("{name}: {value}"))).join(", ");
    if let Some((end, _)) = details.char_indices().nth(DETAILS_CHARS_MAX) {
        details = format!("{}…", &details[..end]);
    }
    Some(RecentChange { details, ..serde_json::from_value(record).ok()? })
}
