//! Finds the history tables of an erasure, and describes the work for the history callback.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use stoa_client::Client;
use stoa_env::Transport;
use stoa_protocol::KeyValue;
use stoa_protocol::catalog::Definition;
use stoa_protocol::history::{HistorySetting, HistoryState, HistoryStatus};

use crate::clusters::Erased;
use crate::{Request, TableRows};

/// Long enough to outlast an election.
pub(crate) const DEADLINE: Duration = Duration::from_secs(30);
/// An archiver reports every 10 s. It is not waited for once it has missed a report.
const REPORT_AGE_US_MAX: i64 = 20_000_000;

/// What to erase from history. One job covers all clusters, because they can share a destination.
///
/// Its JSON is the input of `python/package/stoa/offline/_erasure/forget.py`. Not `Debug`, because it contains the keys.
#[derive(Serialize)]
#[non_exhaustive]
pub struct HistoryJob {
    /// The name and type of each key column.
    pub columns: Vec<(String, String)>,
    /// The values of each key column. Dates are days, timestamps are microseconds, and bytes are hexadecimal.
    pub keys: Vec<Vec<Value>>,
    /// For each key, the newest event time to erase, in microseconds since 1970.
    pub until_us: Vec<i64>,
    /// The time of the erasure. Rows that arrived earlier are erased regardless of their event time.
    pub erased_us: i64,
    /// Entities whose tables are erased.
    pub included: Vec<String>,
    /// Entities whose tables are left alone.
    pub excluded: Vec<String>,
    /// The IDs of the clusters that erased the keys.
    pub clusters: Vec<String>,
    /// Feature groups whose archivers should commit first.
    pub flush: Vec<String>,
    /// The reported locations of the affected tables.
    pub tables: Vec<String>,
    /// Reported destinations, to search for more tables of these clusters.
    pub known_destinations: BTreeSet<String>,
    /// Destinations from the request, to search for tables of any cluster.
    pub destinations: Vec<String>,
}

/// One result of a [`HistoryJob`].
#[derive(Debug, Deserialize)]
#[serde(untagged)]
#[non_exhaustive]
pub enum HistoryResult {
    /// A table was erased.
    Erased(TableRows),
    /// A table, a destination or the whole job failed.
    Failed {
        /// The message for the receipt.
        problem: String,
    },
    /// A destination was searched.
    Searched {
        /// The destination.
        searched: String,
        /// The directories of the named training sets under it.
        training_sets: Vec<String>,
        /// Those whose labels have the key columns, whatever their view.
        #[serde(default)]
        keyed_sets: Vec<String>,
    },
}

impl HistoryResult {
    /// The last result of a job that did not finish.
    pub fn aborted(cause: impl Display) -> Self {
        Self::Failed { problem: failed(cause) }
    }
}

impl HistoryJob {
    /// `None` if there is no table or destination.
    pub(crate) fn new(
        request: &Request,
        histories: &[HistoryStatus],
        former: Vec<String>,
        keys: &[Vec<KeyValue>],
        clusters: &[Erased<impl Transport>],
    ) -> Option<Self> {
        // An archiver reports a table before it reads rows, so one that has not reported yet will see the erasure.
        let archived = || histories.iter().filter(|history| !history.report.location.is_empty());
        if archived().next().is_none() && former.is_empty() && request.history.is_empty() {
            return None;
        }
        let (plan, groups) = (&clusters[0].plan, BTreeSet::from_iter(clusters.iter().flat_map(|of| &of.plan.groups)));
        let affected = || archived().filter(|history| groups.contains(&history.group.to_string()));
        let is_running = |history: &&HistoryStatus| {
            history.state() == HistoryState::Archiving && history.report_age_us < Some(REPORT_AGE_US_MAX)
        };
        let scope = &plan.scope;

        let until_us = |at: usize| clusters.iter().map(|of| of.forgotten.keys[at].1).fold(i64::MIN, i64::max);
        Some(Self {
            columns: scope.columns.iter().map(|column| (column.name.clone(), column.ty.to_string())).collect(),
            keys: (0..scope.columns.len()).map(|at| keys.iter().map(|key| value(&key[at])).collect()).collect(),
            until_us: (0..keys.len()).map(until_us).collect(),
            erased_us: clusters.iter().map(|of| of.forgotten.erased_us).fold(i64::MIN, i64::max),
            included: plan.entities.iter().chain(&request.include).chain([&request.entity]).cloned().collect(),
            excluded: scope.excluded.iter().chain(&request.exclude_history).cloned().collect(),
            clusters: clusters.iter().map(|of| of.client.map().cluster.to_string()).collect(),
            flush: affected().filter(is_running).map(|history| history.group.to_string()).collect(),
            tables: affected().map(|history| history.report.location.clone()).collect(),
            known_destinations: stoa_backup::history_destinations(histories).into_iter().chain(former).collect(),
            destinations: request.history.clone(),
        })
    }
}

/// The histories of all clusters, and the destinations that they remember. An affected history whose
/// table cannot be found is a problem.
pub(crate) async fn locate(
    request: &Request,
    clusters: &[Erased<impl Transport>],
    problems: &mut Vec<String>,
) -> (Vec<HistoryStatus>, Vec<String>) {
    let (mut histories, mut former) = (Vec::new(), Vec::new());
    for of in clusters {
        let listed = async {
            histories.extend(of.client.histories(DEADLINE).await?);
            former.extend(of.client.history_destinations(&of.plan.scope).await?);
            let groups = Vec::from_iter(of.plan.groups.iter().filter(|name| of.is_primary(name)).cloned());
            if request.history.is_empty() { unlocated(&of.client, &histories, &groups).await } else { Ok(Vec::new()) }
        };
        match listed.await {
            Ok(unlocated) => problems.extend(unlocated.iter().map(|name| {
                format!(
                    "{name} has history, but no archiver has reported its table, as after a restore; pass --history \
                     DEST, or run `stoa archive` first"
                )
            })),
            Err(error) => problems.push(of.label(failed(error))),
        }
    }
    (histories, former)
}

/// Those of `groups` that have history at an unknown location. `histories` omits groups that are being restored.
async fn unlocated(
    client: &Client<impl Transport>,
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

fn failed(cause: impl Display) -> String {
    format!("history was not erased: {cause:#}")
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
