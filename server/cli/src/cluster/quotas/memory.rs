//! The memory usage of projects, for `stoa quotas` and `stoa status`.

use serde_json::{Value, json};
use stoa_client::ClusterMemory;
use stoa_protocol::memory_quota::{GroupUsage, ProjectMemory, mib};

use crate::common::format::new_table;

/// The feature groups that the table lists for each project.
const GROUPS_SHOWN: usize = 5;

pub fn text(all: &ClusterMemory) -> String {
    let mut table = new_table(["project", "memory", "limit", "fullest node", "largest feature groups"]);
    for of in &all.projects {
        let limit = of.limit.map_or_else(|| "none".into(), mib) + if of.is_mirror_limit() { " (mirrors)" } else { "" };
        let groups = Vec::from_iter(of.groups.iter().take(GROUPS_SHOWN).map(group_line));
        table.add_row([of.project.clone(), mib(of.used), limit, of.node.to_string(), groups.join("\n")]);
    }
    let missing = all.unreachable.iter().map(|node| format!("warning: node {node} did not report its usage"));
    Vec::from_iter([table.to_string()].into_iter().chain(warnings(all)).chain(missing)).join("\n")
}

/// A line for each project whose upserts are refused.
pub fn warnings(all: &ClusterMemory) -> impl Iterator<Item = String> {
    let blocked = all.projects.iter().filter(|of| of.blocked);
    blocked.map(|of| format!("warning: upserts are rejected: {}. {}", of.summary(), of.remedy()))
}

pub fn json(all: &ClusterMemory) -> Value {
    let group = |of: &GroupUsage| {
        json!({
            "group": of.group, "bytes": of.bytes, "hidden_bytes": of.hidden_bytes, "mirror": of.is_mirror,
        })
    };
    let project = |of: &ProjectMemory| {
        json!({
            "project": of.project, "node": of.node.0, "used_bytes": of.used, "limit_bytes": of.limit,
            "blocked": of.blocked, "groups": Vec::from_iter(of.groups.iter().map(group)),
        })
    };
    all.projects.iter().map(project).collect()
}

fn group_line(of: &GroupUsage) -> String {
    let hidden = [("staged", of.staged_bytes), ("previous", of.hidden_bytes - of.staged_bytes)];
    let hidden = hidden.into_iter().filter(|(_, bytes)| *bytes > 0);
    let hidden: String = hidden.map(|(name, bytes)| format!(" ({name}: {})", mib(bytes))).collect();
    format!("{}: {}{hidden}", of.group, mib(of.bytes))
}
