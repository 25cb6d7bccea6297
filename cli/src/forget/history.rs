//! Starts the Python package to erase keys from history tables, if there are any.

use std::collections::BTreeSet;
use std::io::Write;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde::Deserialize;
use serde_json::{Value, json};
use stoa_client::Client;
use stoa_env::QuicTransport;
use stoa_protocol::KeyValue;
use stoa_protocol::catalog::Definition;
use stoa_protocol::history::{HistorySetting, HistoryState, HistoryStatus};

use super::ForgetCommand;
use super::clusters::Erased;
use super::receipt::{Receipt, TableRows};

/// It covers an election.
const DEADLINE: Duration = Duration::from_secs(30);
/// An archiver reports every 10 s. It is not waited for once it has missed a report.
const REPORT_AGE_US_MAX: i64 = 20_000_000;

/// A line of the job's output.
#[derive(Deserialize)]
#[serde(untagged)]
enum Line {
    Erased(TableRows),
    Failed { problem: String },
    Searched { searched: String, training_sets: Vec<String> },
}

/// One job covers all clusters, because they can share a destination.
pub(super) async fn erase(command: &ForgetCommand, keys: &[Vec<KeyValue>], clusters: &[Erased], receipt: &mut Receipt) {
    let (mut histories, failed) = (Vec::new(), |error: anyhow::Error| format!("history was not erased: {error:#}"));
    for of in clusters {
        let listed = async {
            histories.extend(of.client.histories(DEADLINE).await?);
            let groups = Vec::from_iter(of.plan.groups.iter().filter(|name| of.is_primary(name)).cloned());
            if command.history.is_empty() { unlocated(&of.client, &histories, &groups).await } else { Ok(Vec::new()) }
        };
        match listed.await {
            Ok(unlocated) => receipt.problems.extend(unlocated.iter().map(|name| {
                format!(
                    "{name} has history, but no archiver has reported its table, as after a restore; pass --history \
                     DEST, or run `stoa archive` first"
                )
            })),
            Err(error) => receipt.problems.push(of.label(failed(error))),
        }
    }
    if let Err(error) = run(command, &histories, (keys, clusters), receipt) {
        receipt.problems.push(failed(error));
    }
}

/// Those of `groups` that have history at an unknown location. `histories` omits groups that are being restored.
async fn unlocated(
    client: &Client<QuicTransport>,
    histories: &[HistoryStatus],
    groups: &[String],
) -> anyhow::Result<Vec<String>> {
    let located = histories.iter().filter(|of| !of.report.location.is_empty()).map(|of| of.group.to_string());
    let located: BTreeSet<String> = located.collect();
    let others: BTreeSet<&String> = groups.iter().filter(|name| !located.contains(*name)).collect();
    let mut found = Vec::new();
    for project in others.iter().filter_map(|name| name.split('/').next()).collect::<BTreeSet<_>>() {
        for entry in client.export_catalog(Some(project)).await?.entries {
            if let Definition::History(history) = entry.definition
                && history.setting != HistorySetting::Off
                && others.contains(&history.group.to_string())
            {
                found.push(history.group.to_string());
            }
        }
    }
    Ok(found)
}

fn run(
    command: &ForgetCommand,
    histories: &[HistoryStatus],
    (keys, clusters): (&[Vec<KeyValue>], &[Erased]),
    receipt: &mut Receipt,
) -> anyhow::Result<()> {
    // An archiver reports a table before it reads rows, so one that has not reported yet will see the erasure.
    let archived = || histories.iter().filter(|history| !history.report.location.is_empty());
    let destinations: BTreeSet<&str> = archived().filter_map(|of| of.report.location.rsplitn(3, '/').nth(2)).collect();
    if archived().next().is_none() && command.history.is_empty() {
        return Ok(());
    }
    let (plan, groups) = (&clusters[0].plan, BTreeSet::from_iter(clusters.iter().flat_map(|of| &of.plan.groups)));
    let affected = || archived().filter(|history| groups.contains(&history.group.to_string()));
    let is_running = |history: &&HistoryStatus| {
        history.state() == HistoryState::Archiving && history.report_age_us < Some(REPORT_AGE_US_MAX)
    };
    let scope = &plan.scope;
    let job = json!({
        "command": "forget",
        "columns": Vec::from_iter(scope.columns.iter().map(|column| json!([column.name, column.ty.to_string()]))),
        "included": Vec::from_iter(plan.entities.iter().chain(&command.include).chain([&command.entity])),
        "excluded": Vec::from_iter(scope.excluded.iter().chain(&command.exclude_history)),
        "erased_us": clusters.iter().map(|of| of.forgotten.erased_us).max(),
        "clusters": Vec::from_iter(clusters.iter().map(|of| of.client.map().cluster.to_string())),
    });
    // Keys are private, and none of this need fit the environment.
    let column = |at: usize| Value::from_iter(keys.iter().map(|key| value(&key[at])));
    let input = json!({
        "keys": Vec::from_iter((0..scope.columns.len()).map(column)),
        "until_us": Vec::from_iter((0..keys.len()).map(|at| clusters.iter().map(|of| of.forgotten.keys[at].1).max())),
        "flush": Vec::from_iter(affected().filter(is_running).map(|history| history.group.to_string())),
        "tables": Vec::from_iter(affected().map(|history| &history.report.location)),
        "known_destinations": destinations,
        "destinations": command.history,
    });

    let mut python = crate::offline::command(&command.connect, job)?;
    let mut python = python.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().context("starting Python")?;
    // If Python fails early, its exit status says more than the broken pipe.
    let sent = python.stdin.take().expect("it was piped").write_all(input.to_string().as_bytes());
    let output = python.wait_with_output()?;
    for line in String::from_utf8_lossy(&output.stdout).lines() {
        match serde_json::from_str(line).context("reading the results from Python")? {
            Line::Erased(table) => receipt.history.push(table),
            Line::Failed { problem } => receipt.problems.push(problem),
            Line::Searched { searched, training_sets } => {
                receipt.searched.push(searched);
                receipt.saved_sets.extend(training_sets);
            }
        }
    }
    ensure!(output.status.success(), "Python ended with {}; it needs Stoa's `offline` extra", output.status);
    Ok(sent?)
}

fn value(key: &KeyValue) -> Value {
    match key {
        KeyValue::Bool(flag) => (*flag).into(),
        KeyValue::Int(number) | KeyValue::Timestamp(number) => (*number).into(),
        KeyValue::Date(days) => (*days).into(),
        KeyValue::String(text) => text.as_str().into(),
        KeyValue::Binary(bytes) => String::from_iter(bytes.iter().map(|byte| format!("{byte:02x}"))).into(),
    }
}
