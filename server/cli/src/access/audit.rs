//! `stoa audit`: exports and verifies the audit log.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use clap::{Args, Subcommand};
use futures_util::future::join;
use serde_json::Value;
use stoa_client::{Client, Gathered};
use stoa_env::QuicTransport;
use stoa_node::audit::{COPIED, COPIES, LOST, NOT_COPIED, check_line};
use stoa_protocol::access::{AuditChain, AuditRequest};
use stoa_runtime::cli::Connect;

use crate::common::locate::warn_about_missing;
use crate::common::terminal::{note, print_exact, print_line};

const DEADLINE: Duration = Duration::from_secs(10);
/// The timeout for fetching all pages from one member cluster.
const CLUSTER_LIMIT: Duration = Duration::from_hours(1);
/// Starts the field that an export puts before a record's own. The record's hash does not cover it.
const CLUSTER_FIELD: &str = r#"{"cluster":""#;

const EXAMPLES: &str = "Examples:
  stoa audit export > audit.jsonl
  stoa audit verify audit.jsonl";

/// Each node keeps a hash-chained audit log of catalog changes, replica placement changes, denied requests, and reads
/// in projects that audit them.
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub enum AuditCommand {
    /// Print the audit records of all nodes as JSON lines, in time order. A home cluster includes its members, and
    /// exits with status 1 if one is missing.
    Export(ExportCommand),
    /// Verify that no record was modified or removed. Exits with status 1 on failure.
    Verify(VerifyCommand),
}

/// Prints records.
#[derive(Debug, Args)]
pub struct ExportCommand {
    /// Only records at or after this time, such as 2026-12-24 or 2026-12-24T12:00:00Z.
    #[arg(long = "start", alias = "since", value_name = "TIME", default_value = "")]
    since: String,
    #[command(flatten)]
    connect: Connect,
}

/// Checks records.
#[derive(Debug, Args)]
pub struct VerifyCommand {
    /// Output of `stoa audit export`. Default: fetch the records from the nodes.
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    #[command(flatten)]
    connect: Connect,
}

impl AuditCommand {
    pub async fn run(self) -> anyhow::Result<u8> {
        match self {
            Self::Export(command) => {
                let Gathered { found: mut lines, missing } = fetch(&command.connect).await?;
                lines.retain(|(time, _)| *time >= command.since);
                lines.sort_by(|one, other| one.0.cmp(&other.0));
                let text: Vec<&str> = lines.iter().map(|(_, line)| line.as_str()).collect();
                warn_about_lost_logs(text.iter().copied());
                if !text.is_empty() {
                    print_exact(&text.join("\n"))?;
                }
                Ok((!missing.is_empty()).into())
            }
            Self::Verify(command) => command.run().await,
        }
    }
}

/// The records of this cluster and its members with their times.
async fn fetch(connect: &Connect) -> anyhow::Result<Gathered<Vec<(String, String)>>> {
    let client = connect.client().await?;
    let (own, federation) = join(fetch_cluster(&client), client.federation()).await;
    let mut all = Gathered { found: own?, missing: Vec::new() };
    // The audit log must stay readable without a metadata leader.
    let federation = match federation {
        Ok(federation) if !federation.name.is_empty() => federation,
        Ok(_) => return Ok(all),
        Err(error) => {
            if let Some(home) = crate::common::locate::cluster_of(&client, "").await {
                note(&format!("warning: the member clusters are not included: {error}"));
                all = Gathered { found: labelled(&home, all.found), missing: vec![(home, error.to_string())] };
            }
            return Ok(all);
        }
    };
    let is_member = |name: &str| federation.is_home() && name != federation.name;
    let ask = |member| async move { Ok(fetch_cluster(&member).await) };
    let members = client.ask_clusters(&federation, is_member, CLUSTER_LIMIT, ask).await;
    all.found = labelled(&federation.name, all.found);
    for (cluster, records) in members {
        match records {
            Ok(Ok(records)) => all.found.extend(labelled(&cluster, records)),
            Ok(Err(error)) => all.missing.push((cluster, format!("{error:#}"))),
            Err(error) => all.missing.push((cluster, error.message)),
        }
    }
    warn_about_missing(&all.missing);
    Ok(all)
}

/// Warns about each node whose log ends in one of these records. Nothing can bring such a log into an export, so the
/// exit status stays 0.
fn warn_about_lost_logs<'a>(lines: impl Iterator<Item = &'a str>) {
    for record in lines.filter_map(|line| serde_json::from_str::<Value>(line).ok()) {
        let (nodes, cause) = match record["what"].as_str() {
            Some(NOT_COPIED) => (std::slice::from_ref(&record["from"]), "it was down when it was removed"),
            Some(LOST) => (std::slice::from_ref(&record["from"]), "it was rebuilt without its data directory"),
            Some("recover") => (record["lost"].as_array().map_or(&[][..], Vec::as_slice), "it was lost"),
            _ => continue,
        };
        let cluster = record["cluster"].as_str().map(|cluster| format!(" of cluster {cluster}")).unwrap_or_default();
        for node in nodes {
            note(&format!(
                "warning: the records that node {node}{cluster} held before {} may be missing, because {cause}",
                record["time"].as_str().unwrap_or_default()
            ));
        }
    }
}

fn labelled(cluster: &str, records: Vec<(String, String)>) -> Vec<(String, String)> {
    let start = format!("{CLUSTER_FIELD}{cluster}\",");
    records.into_iter().map(|(time, line)| (time, line.replacen('{', &start, 1))).collect()
}

/// The cluster of an exported line, if it has one, and the line as its node wrote it.
fn unlabelled(line: &str) -> (Option<&str>, String) {
    match line.strip_prefix(CLUSTER_FIELD).and_then(|rest| rest.split_once("\",")) {
        Some((cluster, rest)) => (Some(cluster), format!("{{{rest}")),
        None => (None, line.to_owned()),
    }
}

async fn fetch_cluster(client: &Client<QuicTransport>) -> anyhow::Result<Vec<(String, String)>> {
    let mut all = fetch_pages(client, 0).await?;
    // Several nodes can have a copy of a removed node's log, and so does a node that reuses its volume.
    let mut copies = BTreeSet::from_iter(fetch_pages(client, COPIES.start).await?);
    for record in &all {
        copies.remove(record);
    }
    all.extend(copies);
    Ok(all)
}

async fn fetch_pages(client: &Client<QuicTransport>, start: u64) -> anyhow::Result<Vec<(String, String)>> {
    let mut all = Vec::new();
    let nodes: Vec<_> = client.map().nodes.iter().map(|node| node.id).collect();
    for (node, chain) in nodes.iter().flat_map(|node| [(*node, AuditChain::Changes), (*node, AuditChain::Reads)]) {
        let mut from = start;
        loop {
            let answer = client.audit(node, &AuditRequest { chain, from }, DEADLINE).await;
            let answer = answer.with_context(|| format!("fetching audit records from node {node}"))?;
            for line in String::from_utf8_lossy(&answer.lines).lines() {
                let record: Value = serde_json::from_str(line).unwrap_or_default();
                all.push((record["time"].as_str().unwrap_or_default().to_owned(), line.to_owned()));
            }
            from = answer.next;
            if !answer.more {
                break;
            }
        }
    }
    Ok(all)
}

impl VerifyCommand {
    async fn run(self) -> anyhow::Result<u8> {
        let (lines, missing): (Vec<String>, _) = match &self.file {
            Some(file) => {
                let text = std::fs::read_to_string(file).with_context(|| format!("reading {}", file.display()))?;
                (text.lines().filter(|line| !line.trim().is_empty()).map(ToOwned::to_owned).collect(), Vec::new())
            }
            None => {
                let all = fetch(&self.connect).await?;
                (all.found.into_iter().map(|(_, line)| line).collect(), all.missing)
            }
        };
        warn_about_lost_logs(lines.iter().map(String::as_str));
        let (chains, failures) = verify(&lines);
        for line in &failures {
            print_line(line)?;
        }
        let nodes: BTreeSet<&String> = chains.keys().map(|(node, _)| node).collect();
        let (records, of) = (lines.len(), nodes.len());
        match failures.is_empty() {
            true => print_line(&format!("{records} records from {of} nodes verified"))?,
            false => {
                print_line(&format!("{} of {records} records from {of} nodes failed verification", failures.len()))?
            }
        }
        Ok(u8::from(!failures.is_empty() || !missing.is_empty()))
    }
}

/// The node with its cluster, and which of its chains.
type Chain = (String, String);

/// A sequence of consecutive records, each linked to the previous one's hash.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Run {
    /// The time of the first record, in whole seconds.
    began: String,
    first: u64,
    last: u64,
    last_hash: String,
}

/// The runs of each chain by their last hash.
type Runs = BTreeMap<Chain, BTreeMap<String, Run>>;

/// Links the records into runs, and returns the runs and the verification failures.
fn verify(lines: &[String]) -> (Runs, Vec<String>) {
    let (mut records, mut failures, mut removals) = (Vec::new(), Vec::new(), BTreeSet::<String>::new());
    for (at, line) in lines.iter().enumerate() {
        let (cluster, line) = unlabelled(line);
        let of_cluster = cluster.map(|cluster| format!(" of cluster {cluster}")).unwrap_or_default();
        match check_line(&line) {
            Some((record, hash, true)) => {
                let number = |name: &str| record[name].as_u64().unwrap_or(0);
                let text = |name: &str| record[name].as_str().unwrap_or_default().to_owned();
                let chain = (format!("{}{of_cluster}", number("node")), text("chain"));
                records.push((chain, number("number"), text("prev"), hash, format!("{:.19}", text("time"))));
                if let Some(ends) = record["ends"].as_array().filter(|_| record["what"] == COPIED) {
                    removals.extend(ends.iter().filter_map(Value::as_str).map(str::to_owned));
                }
            }
            _ => failures.push(format!("line {}: the record was changed", at + 1)),
        }
    }
    records.sort();
    let mut chains = Runs::new();
    for (chain, number, prev, hash, time) in records {
        let runs = chains.entry(chain.clone()).or_default();
        if runs.contains_key(&hash) {
            failures.push(format!("node {}, {}: records are missing or repeated at {number}", chain.0, chain.1));
            continue;
        }
        let follows = runs.get(&prev).is_some_and(|run| run.last.checked_add(1) == Some(number));
        let before = if follows { runs.remove(&prev) } else { None };
        let (began, first) = before.map_or((time, number), |run| (run.began, run.first));
        runs.insert(hash.clone(), Run { began, first, last: number, last_hash: hash });
    }
    for ((node, of), runs) in &chains {
        let mut runs = Vec::from_iter(runs.values());
        runs.sort();
        // Records before the first run may have expired. After a removal, another node may have taken the ID.
        for pair in runs.windows(2).filter(|pair| !removals.contains(&pair[0].last_hash)) {
            failures
                .push(format!("node {node}, {of}: records are missing between {} and {}", pair[0].last, pair[1].first));
        }
    }
    (chains, failures)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chain_may_start_again_only_where_its_node_was_removed() {
        // Three records of node 4, the record of their copy, and three records of a new node 4.
        let export = include_str!("../../../../tests/fixtures/audit-reused-id.jsonl");
        let lines = Vec::from_iter(export.lines().map(str::to_owned));
        assert_eq!(verify(&lines).1, Vec::<String>::new());
        for (at, gap) in [(1, "1 and 3"), (2, "2 and 1"), (3, "3 and 1"), (5, "1 and 3")] {
            let mut rest = lines.clone();
            rest.remove(at);
            assert_eq!(verify(&rest).1, [format!("node 4, changes: records are missing between {gap}")]);
        }
        assert_eq!(
            verify(&[&lines[..], &lines[1..2]].concat()).1,
            ["node 4, changes: records are missing or repeated at 2"]
        );
    }
}
