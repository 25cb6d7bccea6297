//! `stoa status`: shows nodes, zones, partitions, leaders and lag. [`memory`] implements `--memory`.

mod external_record;
mod machines;
mod memory;
mod settings;
mod unserved;

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use futures_util::future::{join, join_all, join3, join5};
use stoa_client::AdminError;
use stoa_protocol::NodeId;
use stoa_protocol::access::OpenAnswer;
use stoa_protocol::health::Cause;
use stoa_protocol::hydration::Hydration;
use stoa_protocol::ids::METADATA_PARTITION;
use stoa_protocol::map::SHARED_POOL;
use stoa_protocol::message::MemoryUsageAnswer;
use stoa_protocol::placement::NodeState;
use stoa_protocol::versions::PLACEMENT_VERSION;
use stoa_runtime::cli::Connect;
use stoa_runtime::operator::{HydrationProgress, NodeFault, Wait, mib};
use stoa_runtime::survey::{Overview, by_partition, hydrations, replica_problems};

use crate::cluster::{capacity, placement, quotas};
use crate::common::format::new_table;
use crate::common::terminal::{note, print_line, print_text};
use crate::offline::history;
use crate::recovery::rollback;

const STATUS_DEADLINE: Duration = Duration::from_secs(2);

const MORE: &str = "Examples:
  stoa status
  stoa status --wait 300 && echo \"the next node may be restarted\"

Exit status: 0 if every node responds and has no fault, and any one node can stop; 1 otherwise. Drained and lost \
nodes without replicas do not count.";

/// The memory usage of the nodes that report it.
type MemoryUsages = BTreeMap<NodeId, MemoryUsageAnswer>;

/// The progress of the nodes that report hydration.
type Hydrations = BTreeMap<NodeId, Hydration>;

/// The projects without access rules, as each node reports them.
type OpenProjects = BTreeMap<NodeId, OpenAnswer>;

/// A node that has had no contact with the metadata group for longer than this is reported.
const METADATA_AGE_US_MAX: u64 = 5_000_000;

/// Show the status of every node.
#[derive(Debug, Args)]
#[command(after_help = MORE)]
pub struct StatusCommand {
    /// Wait up to this many seconds until the cluster is healthy, for example between restarts in a rolling upgrade.
    #[arg(long, value_name = "SECONDS", default_value_t = 0)]
    wait: u64,
    /// Print JSON.
    #[arg(long)]
    json: bool,
    /// Also show memory usage by node and feature group, and how close partitions are to their limits.
    #[arg(long)]
    memory: bool,
    #[command(flatten)]
    connect: Connect,
}

impl StatusCommand {
    /// Exits with status 1 unless the cluster is healthy.
    pub async fn run(self) -> anyhow::Result<u8> {
        let mut wait = Wait::new(Duration::from_secs(self.wait), note);
        // Any error is retried: a starting cluster may not have created its certificates yet.
        let client = loop {
            match self.connect.client().await {
                Err(error) if !wait.is_over() => _ = wait.again(format!("retrying: {error:#}")).await,
                found => break found?,
            }
        };
        let (overview, usages, open, memory, (hydrations, mismatches)) = loop {
            let ids: Vec<NodeId> = client.map().nodes.iter().map(|node| node.id).collect();
            let answers = join5(
                Overview::collect(&client, STATUS_DEADLINE),
                ask_each(&ids, |node| client.memory_usage(node, STATUS_DEADLINE)),
                ask_each(&ids, |node| client.open_projects(node, STATUS_DEADLINE)),
                ask_each(if self.memory { &ids } else { &[] }, |node| client.memory(node, STATUS_DEADLINE)),
                join(hydrations(&client, STATUS_DEADLINE), settings::mismatches(&client)),
            )
            .await;
            let Some(problem) = answers.0.problem() else { break answers };
            if !wait.again(format!("waiting: {problem}")).await {
                break answers;
            }
        };
        // Nodes of earlier releases reject these two requests.
        let (usages, open) = (successes(usages), successes(open));
        // Histories do not affect the health of the cluster, and are unknown while the metadata group has no leader.
        let ((projects, default_quota, machines), histories, (generations, drops), unserved, federation) = join5(
            join3(
                client.project_memory(STATUS_DEADLINE),
                client.default_quota(STATUS_DEADLINE),
                machines::warnings(&client, STATUS_DEADLINE),
            ),
            client.histories(STATUS_DEADLINE),
            join(client.all_generations(STATUS_DEADLINE), client.kept_drops(None, STATUS_DEADLINE)),
            tokio::time::timeout(STATUS_DEADLINE, client.unserved_groups(None)),
            tokio::time::timeout(STATUS_DEADLINE, client.federation()),
        )
        .await;
        let (histories, generations) = (histories.unwrap_or_default(), generations.unwrap_or_default());
        let drops = drops.unwrap_or_default();
        let unserved = unserved.ok().and_then(Result::ok).unwrap_or_default();
        let (federation, line) = federation.ok().and_then(|of| crate::federation::status::summary(&of.ok()?)).unzip();
        let responding = Vec::from_iter(usages.keys().copied());
        let record = client.external_record(&responding, STATUS_DEADLINE).await;
        if self.json {
            let mut json = json(&overview, &usages, &memory, &open, &hydrations);
            json["histories"] = histories.iter().map(history::status::json).collect();
            json["setting_mismatches"] = mismatches.iter().map(settings::json).collect();
            json["generations"] = generations.iter().map(rollback::status::json).collect();
            json["kept_drops"] = drops.iter().map(rollback::drops::json).collect();
            json["unserved_groups"] = unserved.iter().map(unserved::json).collect();
            json["project_memory"] = quotas::memory::json(&projects);
            json["default_quota"] = default_quota.ok().as_ref().map(quotas::default::json).into();
            json["external_record"] = record.as_ref().map(external_record::json).into();
            json["machine_warnings"] = machines.into();
            json["federation"] = federation.into();
            print_line(&json.to_string())?;
        } else {
            let usage = if self.memory { format!("\n{}", memory::text(&memory, &usages)) } else { String::new() };
            let (tables, quotas) = (text(&overview, &usages), quotas::text(open.values()));
            let warnings: String = histories
                .iter()
                .flat_map(history::status::warnings)
                .chain(generations.iter().flat_map(rollback::status::lines))
                .chain(drops.iter().filter(|kept| kept.set.is_some()).map(rollback::drops::line))
                .chain(mismatches.iter().map(settings::warning))
                .chain(unserved.iter().filter_map(unserved::line))
                .chain(quotas::memory::warnings(&projects))
                .chain(default_quota.ok().as_ref().and_then(quotas::default::warning))
                .chain(record.as_ref().and_then(external_record::line))
                .chain(line)
                .chain(machines.iter().map(|warning| format!("warning: {warning}")))
                .chain(
                    hydrations.iter().filter(|(_, of)| of.rows_left > 0).map(|(node, of)| format!("node {node} {of}")),
                )
                .map(|line| line + "\n")
                .collect();
            print_text(&format!(
                "{tables}{quotas}{}{usage}\n{warnings}{}",
                access_notes(&overview, &open),
                summary(&overview)
            ))?;
        }
        let in_service = |node| overview.node(node).is_none_or(|node| node.is_in_service());
        let lacks_memory = memory.iter().any(|(node, answer)| answer.is_err() && in_service(*node));
        Ok(u8::from(!overview.is_healthy() || lacks_memory))
    }
}

async fn ask_each<V, F: Future<Output = Result<V, AdminError>>>(
    nodes: &[NodeId],
    ask: impl Fn(NodeId) -> F,
) -> BTreeMap<NodeId, Result<V, String>> {
    let answers = join_all(nodes.iter().copied().map(ask)).await;
    nodes.iter().zip(answers).map(|(node, answer)| (*node, answer.map_err(|error| error.to_string()))).collect()
}

fn successes<V>(answers: BTreeMap<NodeId, Result<V, String>>) -> BTreeMap<NodeId, V> {
    answers.into_iter().filter_map(|(node, answer)| Some((node, answer.ok()?))).collect()
}

/// Placement, capacity, every fault, and whether the cluster is healthy.
fn summary(overview: &Overview) -> String {
    let mut lines = Vec::from_iter(overview.placement().map(|placement| placement.to_string()));
    lines.extend(overview.health.iter().filter_map(|health| health.planner.as_ref()).map(capacity::summary));
    let planners = overview.health.iter().filter_map(|health| health.planner.as_ref());
    lines.extend(planners.flat_map(|planner| planner.stalled_drains()).map(|drain| format!("warning: {drain}")));
    for node in overview.nodes.keys() {
        lines.extend(overview.faults(*node).iter().map(|fault| format!("node {node}: {fault}")));
    }
    let problem = overview.problem().filter(|problem| !lines.contains(problem));
    lines.extend(problem);
    lines.push(format!("the cluster is {}", if overview.is_healthy() { "healthy" } else { "unhealthy" }));
    stoa_protocol::escape::join_lines(lines)
}

/// The `state` column: `serving`, or the lifecycle state and the causes of the faults.
fn state(overview: &Overview, node: NodeId) -> String {
    let lifecycle = overview.node(node).map(|node| node.state).filter(|state| *state != NodeState::Active);
    let faults = overview.faults(node);
    let status = overview.nodes[&node].as_ref().ok().filter(|_| !faults.is_empty());
    let replicas = status.and_then(|status| replica_problems(&overview.map, node, status));
    let causes = faults.iter().map(|fault| fault.cause).filter(|cause| *cause != Cause::Other || replicas.is_none());
    let mut parts: Vec<&str> = lifecycle.map(NodeState::name).into_iter().chain(causes.map(Cause::name)).collect();
    parts.dedup();
    parts.extend(replicas.as_deref());
    if parts.is_empty() { "serving".into() } else { parts.join(", ") }
}

/// The nodes of each dedicated pool.
fn pools(open: &OpenProjects) -> String {
    let mut pools: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    open.iter().for_each(|(node, answer)| pools.entry(&answer.pool).or_default().push(node.to_string()));
    pools.remove(SHARED_POOL);
    pools.iter().map(|(pool, nodes)| format!("\npool {pool}: nodes {}", nodes.join(", "))).collect()
}

/// The pools, the open projects, and the nodes that may still apply revoked permissions.
fn access_notes(overview: &Overview, open: &OpenProjects) -> String {
    let mut out = pools(open);
    if let Some(answer) = open.values().min_by_key(|answer| answer.heard_us).filter(|answer| answer.total > 0) {
        let OpenAnswer { open, total, projects, .. } = answer;
        let more = (*total as usize).saturating_sub(open.len());
        let more = if more > 0 { format!(" and {more} more") } else { String::new() };
        let named = open.join(", ");
        out += &format!("\nopen to every certificate of the cluster: {total} of {projects} projects ({named}{more})");
    }
    // Nodes of earlier releases do not report stale metadata as a fault.
    let is_upgraded = overview.nodes.values().flatten().any(|status| status.cluster_version >= PLACEMENT_VERSION);
    let may_be_stale = |node| !is_upgraded || overview.node(node).is_none_or(|node| !node.faults.is_empty());
    for (node, answer) in
        open.iter().filter(|(node, answer)| answer.heard_us > METADATA_AGE_US_MAX && may_be_stale(**node))
    {
        let seconds = answer.heard_us / 1_000_000;
        out += &format!(
            "\nnode {node} has had no contact with the metadata group for {seconds} s and is using cached permissions"
        );
    }
    out
}

fn text(overview: &Overview, usages: &MemoryUsages) -> String {
    let Overview { map, nodes, .. } = overview;
    let title =
        format!("cluster {}, map version {}, {} partitions", map.cluster, map.version, map.partitions_in_use().count());
    let mut table = new_table(["node", "zone", "address", "replicas", "leaders", "rows", "MiB", "memory", "state"]);
    for info in &map.nodes {
        let mut line = vec![info.id.to_string(), info.zone.clone(), info.addr.to_string()];
        match &nodes[&info.id] {
            Ok(status) => {
                let leads = status.replicas.iter().filter(|r| r.leader == Some(info.id)).count();
                let rows: u64 = status.replicas.iter().map(|r| r.rows).sum();
                let bytes: u64 = status.replicas.iter().map(|r| r.bytes).sum();
                line.extend([status.replicas.len().to_string(), leads.to_string(), rows.to_string()]);
                line.push(mib(bytes));
                line.push(usages.get(&info.id).map_or_else(String::new, memory::fullness));
            }
            Err(_) => line.extend([const { String::new() }; 5]),
        }
        line.push(state(overview, info.id));
        table.add_row(line);
    }
    let of_nodes = table.to_string();
    let mut table = new_table(["partition", "leader", "term", "committed", "replicas: node, lag, problem"]);
    for (partition, replicas) in by_partition(nodes) {
        let committed = replicas.iter().map(|(_, r)| r.committed).max().unwrap_or_default();
        let newest = replicas.iter().max_by_key(|(_, r)| r.term);
        let leader = newest.and_then(|(_, r)| r.leader).map_or("none".into(), |node| node.to_string());
        let each = replicas.iter().map(|(node, r)| {
            let lag = committed.0.saturating_sub(r.applied.0);
            let trouble = if r.trouble.is_empty() { String::new() } else { format!(" ({})", r.trouble) };
            format!("{node}: {lag}{trouble}")
        });
        let name = if partition == METADATA_PARTITION { "root".into() } else { partition.to_string() };
        let term = newest.map_or(0, |(_, r)| r.term).to_string();
        table.add_row([name, leader, term, committed.to_string(), each.collect::<Vec<_>>().join(", ")]);
    }
    format!("{title}\n{of_nodes}\n{table}{}", placement::moves_text(&overview.moves()))
}

fn json(
    overview: &Overview,
    usages: &MemoryUsages,
    memory: &memory::Answers,
    open: &OpenProjects,
    hydrations: &Hydrations,
) -> serde_json::Value {
    let Overview { map, nodes, .. } = overview;
    let moves = overview.moves().into_iter().map(|(info, moved)| {
        serde_json::json!({
            "partition": moved.partition, "stage": moved.stage, "reason": moved.reason, "bytes": moved.bytes,
            "from": {"replica": info.from.id.0, "node": moved.from},
            "to": {"replica": info.to.id.0, "node": moved.to},
        })
    });
    let nodes = map.nodes.iter().map(|info| {
        let mut value = serde_json::json!({
            "node": info.id.0, "zone": info.zone, "address": info.addr.to_string(),
            "pool": open.get(&info.id).map(|answer| &answer.pool),
            "state": overview.node(info.id).map(|node| node.state.name()),
            "stop_blockers": overview.node(info.id).map(|node| &node.stop_blockers),
            "hydration": hydrations.get(&info.id).map(HydrationProgress::from),
            "faults": overview.faults(info.id).iter().map(NodeFault::from).collect::<Vec<_>>(),
        });
        match &nodes[&info.id] {
            Ok(status) => {
                value["build"] = status.build.clone().into();
                value["cluster_version"] = status.cluster_version.into();
                value["lacks"] = replica_problems(map, info.id, status).into();
                value["replicas"] = status
                    .replicas
                    .iter()
                    .map(|r| {
                        serde_json::json!({
                            "partition": r.partition.0, "leader": r.leader.map(|n| n.0), "term": r.term, "last": r.last.0,
                            "committed": r.committed.0, "applied": r.applied.0, "rows": r.rows, "bytes": r.bytes,
                            "trouble": r.trouble,
                        })
                    })
                    .collect();
            }
            Err(error) => value["error"] = error.clone().into(),
        }
        if let Some(usage) = usages.get(&info.id) {
            value["process"] = memory::json_of_process(usage);
        }
        if let Some(answer) = memory.get(&info.id) {
            value["memory"] = memory::json(answer);
        }
        value
    });
    serde_json::json!({
        "cluster": map.cluster.to_string(), "map_version": map.version.0, "nodes": nodes.collect::<Vec<_>>(),
        "moves": moves.collect::<Vec<_>>(),
        "healthy": overview.is_healthy(), "problem": overview.problem(),
        "placement": overview.placement(), "capacity": overview.capacity(),
        "quotas": quotas::json(open.values()),
        "open_projects": open.values().min_by_key(|answer| answer.heard_us).map(|answer| answer.total),
    })
}
