//! `stoa status`: nodes, zones, partitions, leaders, lag; what memory is used for is in [`super::memory`].

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use comfy_table::Table;
use comfy_table::presets::UTF8_FULL_CONDENSED;
use stoa_env::{Clock, RealClock};
use stoa_protocol::access::OpenAnswer;
use stoa_protocol::ids::ROOT_PARTITION;
use stoa_protocol::map::SHARED_POOL;
use stoa_protocol::message::RoomAnswer;
use stoa_protocol::{ClusterMap, NodeId};

use super::{Connect, memory, quotas, say};
use stoa::survey::{Nodes, ask, by_partition, lacks, moves, serves};

const STATUS_DEADLINE: Duration = Duration::from_secs(2);
/// Between two looks at a cluster that is waited for.
const LOOK_PAUSE: Duration = Duration::from_millis(200);

const MORE: &str = "Examples:
  stoa status
  stoa status --wait 300 && echo \"the next node may be restarted\"

Exit status: 0 if every node responds and all its assigned replicas are serving; 1 otherwise.";

/// How full the memory of each node is, of those that say it.
type Rooms = BTreeMap<NodeId, RoomAnswer>;

/// Which projects are open, as each node says it.
type Open = BTreeMap<NodeId, OpenAnswer>;

/// For how long a node may not have heard of the root group before that is worth a word.
const HEARD_US_MAX: u64 = 5_000_000;

/// Show the status of every node.
#[derive(Debug, Args)]
#[command(after_help = MORE)]
pub struct StatusCommand {
    /// Wait up to this many seconds until all replicas are serving, for example between restarts in a rolling upgrade.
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
    /// Runs the command; exit status 1 if a node does not answer, or a replica that it should have does not serve.
    pub async fn run(self) -> anyhow::Result<u8> {
        let start = RealClock.boot();
        let is_over = || RealClock.boot().since(start) >= Duration::from_secs(self.wait);
        let client = loop {
            match self.connect.client().await {
                Err(_) if !is_over() => tokio::time::sleep(LOOK_PAUSE).await,
                found => break found?,
            }
        };
        let (map, nodes) = loop {
            let map = client.map();
            let nodes = ask(&client, &map, STATUS_DEADLINE).await;
            if serves(&map, &nodes) || is_over() {
                break (map, nodes);
            }
            tokio::time::sleep(LOOK_PAUSE).await;
        };
        let mut rooms = Rooms::new();
        for node in map.nodes.iter().filter(|info| nodes[&info.id].is_ok()) {
            // A node of an earlier version has no limit, and does not know the question.
            if let Ok(room) = client.room(node.id, STATUS_DEADLINE).await {
                rooms.insert(node.id, room);
            }
        }
        let mut memory = memory::Answers::new();
        for node in map.nodes.iter().filter(|_| self.memory) {
            let answer = client.memory(node.id, STATUS_DEADLINE).await.map_err(|error| error.to_string());
            memory.insert(node.id, answer);
        }
        let mut open = Open::new();
        for node in map.nodes.iter().filter(|info| nodes[&info.id].is_ok()) {
            if let Ok(answer) = client.open_projects(node.id, STATUS_DEADLINE).await {
                open.insert(node.id, answer);
            }
        }
        match (self.json, self.memory) {
            (true, _) => say(&json(&map, &nodes, &rooms, &memory, &open).to_string())?,
            (false, false) => {
                say(&format!("{}{}{}", text(&map, &nodes, &rooms), quotas::text(open.values()), rights(&open)))?;
            }
            (false, true) => {
                let all = text(&map, &nodes, &rooms);
                let quotas = quotas::text(open.values());
                say(&format!("{all}{quotas}{}\n{}", rights(&open), memory::text(&memory, &rooms)))?;
            }
        }
        Ok(u8::from(!serves(&map, &nodes) || memory.values().any(Result::is_err)))
    }
}

/// Which nodes are kept for some projects.
fn pools(open: &Open) -> String {
    let mut pools: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    open.iter().for_each(|(node, answer)| pools.entry(&answer.pool).or_default().push(node.to_string()));
    pools.remove(SHARED_POOL);
    pools.iter().map(|(pool, nodes)| format!("\npool {pool}: nodes {}", nodes.join(", "))).collect()
}

/// Pools, whether projects are open, and which nodes may go by rights that were taken away.
fn rights(open: &Open) -> String {
    let mut out = pools(open);
    if let Some(answer) = open.values().min_by_key(|answer| answer.heard_us).filter(|answer| answer.total > 0) {
        let OpenAnswer { open, total, projects, .. } = answer;
        let more = (*total as usize).saturating_sub(open.len());
        let more = if more > 0 { format!(" and {more} more") } else { String::new() };
        let named = open.join(", ");
        out += &format!("\nopen to every certificate of the cluster: {total} of {projects} projects ({named}{more})");
    }
    for (node, answer) in open.iter().filter(|(_, answer)| answer.heard_us > HEARD_US_MAX) {
        let seconds = answer.heard_us / 1_000_000;
        out += &format!(
            "\nnode {node} has had no contact with the metadata group for {seconds} s and is using cached permissions"
        );
    }
    out
}

fn text(map: &ClusterMap, nodes: &Nodes, rooms: &Rooms) -> String {
    let title =
        format!("cluster {}, map version {}, {} partitions", map.cluster, map.version, map.partitions_in_use().count());
    let mut table = Table::new();
    table
        .load_style(UTF8_FULL_CONDENSED)
        .set_header(["node", "zone", "address", "replicas", "leaders", "rows", "MiB", "memory", "state"]);
    for info in &map.nodes {
        let mut line = vec![info.id.to_string(), info.zone.clone(), info.addr.to_string()];
        match &nodes[&info.id] {
            Ok(status) => {
                let leads = status.replicas.iter().filter(|r| r.leader == Some(info.id)).count();
                let rows: u64 = status.replicas.iter().map(|r| r.rows).sum();
                let bytes: u64 = status.replicas.iter().map(|r| r.bytes).sum();
                line.extend([status.replicas.len().to_string(), leads.to_string(), rows.to_string()]);
                line.push(format!("{:.1}", bytes as f64 / f64::from(1 << 20)));
                line.push(rooms.get(&info.id).map_or_else(String::new, memory::fullness));
                line.push(lacks(map, info.id, status).unwrap_or_else(|| "serving".into()));
            }
            Err(error) => line.extend([const { String::new() }; 5].into_iter().chain([error.clone()])),
        }
        table.add_row(line);
    }
    let of_nodes = table.to_string();
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED).set_header([
        "partition",
        "leader",
        "term",
        "committed",
        "replicas: node, lag, problem",
    ]);
    for (partition, replicas) in by_partition(nodes) {
        let committed = replicas.iter().map(|(_, r)| r.committed).max().unwrap_or_default();
        let newest = replicas.iter().max_by_key(|(_, r)| r.term);
        let leader = newest.and_then(|(_, r)| r.leader).map_or("none".into(), |node| node.to_string());
        let each = replicas.iter().map(|(node, r)| {
            let lag = committed.0.saturating_sub(r.applied.0);
            let trouble = if r.trouble.is_empty() { String::new() } else { format!(" ({})", r.trouble) };
            format!("{node}: {lag}{trouble}")
        });
        let name = if partition == ROOT_PARTITION { "root".into() } else { partition.to_string() };
        let term = newest.map_or(0, |(_, r)| r.term).to_string();
        table.add_row([name, leader, term, committed.to_string(), each.collect::<Vec<_>>().join(", ")]);
    }
    let mut text = format!("{title}\n{of_nodes}\n{table}");
    let moves = moves(nodes);
    if !moves.is_empty() {
        let mut table = Table::new();
        table.load_style(UTF8_FULL_CONDENSED).set_header([
            "moving partition",
            "replica",
            "from node",
            "to node",
            "stage",
        ]);
        for moved in moves {
            table.add_row(super::replica::row_of(&moved));
        }
        text = format!("{text}\n{table}");
    }
    text
}

fn json(map: &ClusterMap, nodes: &Nodes, rooms: &Rooms, memory: &memory::Answers, open: &Open) -> serde_json::Value {
    let moves = moves(nodes);
    let nodes = map.nodes.iter().map(|info| {
        let mut value = serde_json::json!({
            "node": info.id.0, "zone": info.zone, "address": info.addr.to_string(),
            "pool": open.get(&info.id).map(|answer| &answer.pool),
        });
        match &nodes[&info.id] {
            Ok(status) => {
                value["build"] = status.build.clone().into();
                value["cluster_version"] = status.cluster_version.into();
                value["lacks"] = lacks(map, info.id, status).into();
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
        if let Some(room) = rooms.get(&info.id) {
            value["process"] = memory::json_of_process(room);
        }
        if let Some(answer) = memory.get(&info.id) {
            value["memory"] = memory::json(answer);
        }
        value
    });
    serde_json::json!({
        "cluster": map.cluster.to_string(), "map_version": map.version.0, "nodes": nodes.collect::<Vec<_>>(),
        "moves": moves.iter().map(super::replica::json_of).collect::<Vec<_>>(),
        "quotas": quotas::json(open.values()),
        "open_projects": open.values().min_by_key(|answer| answer.heard_us).map(|answer| answer.total),
    })
}
