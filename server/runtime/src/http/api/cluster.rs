//! The cluster's current status with problems and advice, and its traffic over the last hour.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use futures_util::future::{join_all, join3};
use serde::Serialize;
use stoa_protocol::health::{Cause, Fault, NodeHealth};
use stoa_protocol::hydration::Hydration;
use stoa_protocol::map::{NodeInfo, ReplicaInfo};
use stoa_protocol::message::{MemoryUsageAnswer, ReplicaStatus};
use stoa_protocol::traffic::{AGES_S, DURATIONS_S, INTERVAL_US, Interval, quantile};
use stoa_protocol::{ClusterMap, METADATA_PARTITION, NodeId, PartitionId};
use utoipa::ToSchema;

use super::ApiResult;
use crate::http::ServerState;
use crate::http::auth::ApiCaller;
use crate::operator::survey::{self, Overview};
use crate::operator::{Capacity, HydrationProgress, Move, NodeFault, Placement};

/// A node that does not respond within this time counts as down.
const NODE_LIMIT: Duration = Duration::from_secs(1);
/// The share of its memory limit above which a node is reported.
const MEMORY_HIGH: f64 = 0.85;

#[derive(Serialize, ToSchema)]
pub struct Cluster {
    name: String,
    /// The node that handled the request.
    asked: u64,
    /// Whether every node in service responds and has no fault, and any one node can stop.
    healthy: bool,
    nodes: Vec<Node>,
    /// The first entry is the metadata group, which stores the catalog.
    partitions: Vec<Partition>,
    moves: Vec<Move>,
    placement: Option<Placement>,
    capacity: Option<Capacity>,
    /// Detected problems, most severe first.
    findings: Vec<Finding>,
}

#[derive(Serialize, ToSchema, PartialEq, Clone, Copy)]
#[serde(rename_all = "snake_case")]
enum Health {
    Serves,
    Troubled,
    Down,
}

#[derive(Serialize, ToSchema)]
struct Node {
    node: u64,
    zone: String,
    pool: String,
    /// The address for native clients.
    address: String,
    health: Health,
    /// Why the node is not serving requests.
    trouble: Option<String>,
    /// `active`, `draining`, `drained` or `lost`; null if unknown.
    state: Option<&'static str>,
    /// False for a drained or lost node without replicas. Its faults do not affect the cluster.
    in_service: bool,
    /// Root causes first.
    faults: Vec<NodeFault>,
    version: Option<String>,
    rows: Option<u64>,
    memory_used_bytes: Option<u64>,
    memory_limit_bytes: Option<u64>,
    hydration: Option<HydrationProgress>,
}

#[derive(Serialize, ToSchema)]
struct Partition {
    partition: u64,
    /// The leader's node ID.
    leader: Option<u64>,
    replicas: Vec<Replica>,
}

#[derive(Serialize, ToSchema)]
struct Replica {
    node: u64,
    health: Health,
    trouble: Option<String>,
    /// Number of committed entries not yet applied.
    lag: Option<u64>,
    rows: Option<u64>,
}

#[derive(Serialize, ToSchema)]
struct Finding {
    /// Whether the problem is currently causing requests to fail.
    critical: bool,
    what: String,
    /// Recommended action. Commands are enclosed in backticks.
    advice: String,
}

/// Get zones, nodes and partitions
#[utoipa::path(get, path = "/v1/cluster", tag = "cluster", responses((status = 200, description = "The current cluster status", body = Cluster)))]
pub(super) async fn get_cluster(server: State<Arc<ServerState>>, caller: ApiCaller) -> ApiResult<Cluster> {
    let (state, client) = (caller.node().state(), &caller.client);
    let memory_usages = join_all(ids(&state.map).map(|node| client.memory_usage(node, NODE_LIMIT)));
    let (overview, memory_usages, hydrations) =
        join3(Overview::collect(client, NODE_LIMIT), memory_usages, survey::hydrations(client, NODE_LIMIT)).await;
    let mut memory_usages: BTreeMap<_, _> = ids(&state.map).zip(memory_usages).collect();
    let map = &overview.map;
    let nodes: Vec<_> = map
        .nodes
        .iter()
        .map(|info| {
            let memory = memory_usages.remove(&info.id).and_then(Result::ok);
            node(&overview, info, state.pool_of(info.id), memory, hydrations.get(&info.id))
        })
        .collect();
    let of_sets = map.partitions_in_use().map(|partition| (partition.id, &partition.replicas));
    let replicas = survey::by_partition(&overview.nodes);
    let all = std::iter::once((METADATA_PARTITION, &map.root)).chain(of_sets);
    let partitions: Vec<_> =
        all.map(|(id, placed)| partition(id, placed, replicas.get(&id).map_or(&[], |statuses| statuses))).collect();
    let in_service = nodes.iter().filter(|of| of.in_service);
    let of_nodes = in_service.filter_map(|of| finding(of, overview.faults(NodeId(of.node)).first()));
    let mut findings: Vec<_> = without_leader(&partitions).chain(of_nodes).collect();
    let is_explained = nodes.iter().any(|of| of.in_service && !of.faults.is_empty());
    findings.extend(overview.problem().filter(|_| !is_explained).map(|problem| Finding {
        critical: false,
        what: format!("The cluster is unhealthy: {problem}."),
        advice: "Do not stop a node until `stoa node can-stop` allows it.".into(),
    }));
    let planners = overview.health.iter().filter_map(|health| health.planner.as_ref());
    findings.extend(planners.flat_map(|planner| planner.stalled_drains()).map(|drain| Finding {
        critical: false,
        what: format!("Placement is stalled: {drain}."),
        advice: "Check `stoa placement status` for the reason, or cancel the drain with `stoa node undrain`.".into(),
    }));
    findings.sort_by_key(|finding| !finding.critical);
    Ok(Json(Cluster {
        name: server.config.cluster_name.clone(),
        asked: server.config.node.0,
        nodes,
        partitions,
        healthy: overview.is_healthy(),
        moves: overview.moves().into_iter().map(|(_, moved)| moved).collect(),
        placement: overview.placement(),
        capacity: overview.capacity(),
        findings,
    }))
}

fn ids(map: &ClusterMap) -> std::vec::IntoIter<NodeId> {
    map.nodes.iter().map(|node| node.id).collect::<Vec<_>>().into_iter()
}

fn node(
    overview: &Overview,
    info: &NodeInfo,
    pool: &str,
    memory: Option<MemoryUsageAnswer>,
    hydration: Option<&Hydration>,
) -> Node {
    let (status, faults) = (overview.nodes[&info.id].as_ref(), overview.faults(info.id));
    let (health, trouble) = match status {
        Ok(_) if faults.is_empty() => (Health::Serves, None),
        Ok(_) => (Health::Troubled, Some(faults.iter().map(Fault::to_string).collect::<Vec<_>>().join("; "))),
        Err(_) => (Health::Down, Some(format!("no response within {} s", NODE_LIMIT.as_secs()))),
    };
    Node {
        node: info.id.0,
        zone: info.zone.clone(),
        pool: pool.into(),
        address: info.addr.to_string(),
        health,
        trouble,
        state: overview.node(info.id).map(|node| node.state.name()),
        in_service: overview.node(info.id).is_none_or(NodeHealth::is_in_service),
        faults: faults.iter().map(NodeFault::from).collect(),
        version: status.ok().map(|status| status.build.clone()),
        rows: status.ok().map(|status| status.replicas.iter().map(|replica| replica.rows).sum()),
        memory_used_bytes: memory.as_ref().map(|memory| memory.used),
        memory_limit_bytes: memory.map(|memory| memory.max).filter(|max| *max > 0),
        hydration: hydration.map(HydrationProgress::from),
    }
}

fn partition(id: PartitionId, placed: &[ReplicaInfo], statuses: &[(NodeId, ReplicaStatus)]) -> Partition {
    let committed = statuses.iter().map(|(_, status)| status.committed.0).max().unwrap_or(0);
    let replica = |placed: &ReplicaInfo| {
        let status = statuses.iter().find(|(node, _)| *node == placed.node).map(|(_, status)| status);
        let trouble = status.map(|status| status.trouble.clone()).filter(|trouble| !trouble.is_empty());
        Replica {
            node: placed.node.0,
            health: status.map_or(Health::Down, |_| if trouble.is_some() { Health::Troubled } else { Health::Serves }),
            trouble,
            lag: status.map(|status| committed.saturating_sub(status.applied.0)),
            rows: status.map(|status| status.rows),
        }
    };
    // A deposed leader may still believe that it leads, so at least two replicas must name the leader.
    let is_followed = |node: &NodeId| statuses.iter().filter(|(_, status)| status.leader == Some(*node)).count() > 1;
    let leader = statuses.iter().map(|(node, _)| *node).find(is_followed).map(|node| node.0);
    Partition { partition: id.0, leader, replicas: placed.iter().map(replica).collect() }
}

fn without_leader(partitions: &[Partition]) -> impl Iterator<Item = Finding> {
    let mut lost: BTreeSet<u64> = partitions.iter().filter(|of| of.leader.is_none()).map(|of| of.partition).collect();
    let metadata_problem =
        lost.remove(&METADATA_PARTITION.0).then(|| "The catalog has no leader and cannot be changed.".to_owned());
    let data_problem = (!lost.is_empty()).then(|| {
        format!(
            "No leader for {} of {} partitions: writes to them are blocked, and reads may be stale.",
            lost.len(),
            partitions.len() - 1
        )
    });
    let advice =
        "An election takes about two seconds. If this persists, restore nodes until two zones can reach each other.";
    data_problem.into_iter().chain(metadata_problem).map(move |what| Finding {
        critical: true,
        what,
        advice: advice.into(),
    })
}

fn finding(of: &Node, fault: Option<&Fault>) -> Option<Finding> {
    let Node { node, zone, .. } = of;
    let full = of.memory_used_bytes.zip(of.memory_limit_bytes).map_or(0.0, |(used, limit)| used as f64 / limit as f64);
    let (what, advice) = match (of.health, fault) {
        (Health::Down, _) => (
            format!("Node {node} in zone {zone} is not responding."),
            "Restart it, and do not restart nodes in other zones until it is back. If it is gone for good, start a node \
             with the same ID and zone and an empty data directory, where its replicas are rebuilt."
                .to_owned(),
        ),
        (_, Some(fault)) => (format!("Node {node} in zone {zone}: {fault}."), remedy(fault.cause).into()),
        _ if full >= MEMORY_HIGH => (
            format!(
                "Node {node} is using {:.0} % of its memory; writes are rejected when memory is full.",
                full * 100.0
            ),
            remedy(Cause::MemoryFull).into(),
        ),
        (_, None) => return None,
    };
    Some(Finding { critical: full >= 1.0, what, advice })
}

fn remedy(cause: Cause) -> &'static str {
    match cause {
        Cause::DiskFull => "Free space on its data volume, or enlarge the volume.",
        Cause::DiskStalled => {
            "Check its data volume. If the disk is failing, start the node on an empty one, where its replicas are rebuilt."
        }
        Cause::LogFull => "Fix any other fault of its partitions. If there is none, raise `log.live_mib_max`.",
        Cause::ClockSkew => "Check its time service. Do not restart all nodes while their clocks are wrong.",
        Cause::CertificatesUnusable => "Correct or replace its certificate files. Do not restart it before that.",
        Cause::MemoryFull => "Check usage with `stoa status --memory`. Delete rows, or give the node more memory.",
        Cause::DataMissing => {
            "Check that the right volume is mounted and writable, and restart the node if it lost the volume while \
             running. By default, an empty one is rebuilt while the other replicas are healthy."
        }
        Cause::Unreachable | Cause::Network | Cause::NoQuorum | Cause::MetadataStale => {
            "Check that the nodes in the other zones are running, and that UDP traffic between them is allowed."
        }
        Cause::ReplicaFailed => "Check the node's log. To rebuild a replica, use `stoa replica replace`.",
        Cause::Removed => "Stop the process.",
        Cause::ShuttingDown => "Do not restart nodes in other zones until it is back.",
        Cause::NotJoined | Cause::CatchingUp | Cause::Lagging | Cause::Other => {
            "This is normal shortly after startup. If it persists, check the node's log, its disk and its \
             connectivity to the other zones."
        }
    }
}

#[derive(Serialize, ToSchema)]
pub struct Traffic {
    interval_s: f64,
    /// Oldest first. Each node contributes data since its last start.
    points: Vec<Point>,
    /// Nodes whose data is missing.
    nodes_missing: Vec<u64>,
}

/// One interval. Durations are measured on the nodes and estimated from histograms; null if there were no reads.
#[derive(Serialize, ToSchema)]
struct Point {
    /// Microseconds since 1970-01-01T00:00:00Z.
    end_us: i64,
    reads_per_s: f64,
    rows_written_per_s: f64,
    /// Rejected or failed requests per second. The client may have succeeded on another node.
    errors_per_s: f64,
    latency_p50_ms: Option<f64>,
    latency_p99_ms: Option<f64>,
    /// Median staleness bound of reads.
    age_p50_ms: Option<f64>,
    age_p99_ms: Option<f64>,
}

/// Get request rates, latency, errors and staleness
#[utoipa::path(get, path = "/v1/cluster/traffic", tag = "cluster", responses((status = 200, description = "Metrics for the last hour", body = Traffic)))]
pub(super) async fn get_traffic(caller: ApiCaller) -> ApiResult<Traffic> {
    let nodes = ids(&caller.client.map());
    let answers = join_all(nodes.clone().map(|node| caller.client.traffic(node, NODE_LIMIT))).await;
    let mut sums: BTreeMap<i64, Interval> = BTreeMap::new();
    for interval in answers.iter().flatten().flat_map(|answer| &answer.intervals) {
        sums.entry(interval.end_us).or_default().combine(interval, u64::saturating_add);
    }
    let interval_s = INTERVAL_US as f64 / 1e6;
    let ms = |counts: &[u64], ends: &[f64], share| quantile(counts, ends, share).map(|seconds| seconds * 1e3);
    let point = |(end_us, sum): (i64, Interval)| Point {
        end_us,
        reads_per_s: sum.durations.iter().sum::<u64>() as f64 / interval_s,
        rows_written_per_s: sum.rows_written as f64 / interval_s,
        errors_per_s: sum.refusals as f64 / interval_s,
        latency_p50_ms: ms(&sum.durations, &DURATIONS_S, 0.5),
        latency_p99_ms: ms(&sum.durations, &DURATIONS_S, 0.99),
        age_p50_ms: ms(&sum.ages, &AGES_S, 0.5),
        age_p99_ms: ms(&sum.ages, &AGES_S, 0.99),
    };
    let nodes_missing = nodes.zip(&answers).filter(|(_, answer)| answer.is_err()).map(|(node, _)| node.0).collect();
    Ok(Json(Traffic { interval_s, points: sums.into_iter().map(point).collect(), nodes_missing }))
}
