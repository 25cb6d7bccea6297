//! `stoa history status`, and the history summaries in `stoa status` and `stoa describe`.

use std::collections::BTreeSet;

use anyhow::bail;
use clap::Args;
use serde_json::{Value, json};
use stoa_client::{Client, Gathered};
use stoa_env::QuicTransport;
use stoa_protocol::about::FullName;
use stoa_protocol::history::{HistoryState, HistoryStatus};
use stoa_runtime::operator::REQUEST_LIMIT;

use crate::common::format::{ago, duration, new_table};
use crate::common::locate::{route, warn_about_missing};
use crate::common::options::Options;

const UNDECIDED: &str = "it may have newer values than the recovered rows. If this cluster replaces the original, run \
    `stoa history takeover --confirm`, which also accepts the gap of the recovery";

#[derive(Debug, Args)]
pub struct StatusCommand {
    /// Show only this feature group.
    #[arg(value_name = "PROJECT/NAME@VERSION")]
    group: Option<String>,
    #[command(flatten)]
    options: Options,
}

impl StatusCommand {
    pub async fn run(self) -> anyhow::Result<u8> {
        let client = self.options.connect.client().await?;
        let Gathered { found: histories, missing } = if let Some(name) = &self.group {
            let client = route(&client, name).await?;
            let mut histories = client.histories(REQUEST_LIMIT).await?;
            let id = client.group(name).await?.definition().id;
            histories.retain(|history| history.group_id == id);
            if histories.is_empty() {
                bail!(
                    "{name} has no history, or is being restored; to turn it on, set `history: true` and `stoa apply`"
                );
            }
            Gathered { found: histories, missing: Vec::new() }
        } else {
            client.all_histories(&[], REQUEST_LIMIT).await?
        };
        let mut listed = json!({"histories": Value::from_iter(histories.iter().map(json))});
        let (pending, undecided) = takeovers(&client, &histories).await;
        for (history, entry) in histories.iter().zip(listed["histories"].as_array_mut().into_iter().flatten()) {
            entry["takeover_pending"] = pending.contains(&history.group).into();
        }
        if !missing.is_empty() {
            listed["unreachable_clusters"] = json!(warn_about_missing(&missing));
        }
        let notes = [(pending, "the archiver has yet to finish its takeover"), (undecided, UNDECIDED)];
        let notes = notes.iter().flat_map(|(all, note)| all.iter().map(move |of| format!("\nhistory of {of}: {note}")));
        self.options.print(&listed, &(text(&histories) + &String::from_iter(notes)))?;
        Ok((!missing.is_empty() || histories.iter().any(|history| !warnings(history).is_empty())).into())
    }
}

/// Those of the histories whose takeover is confirmed but not finished, and those whose takeover is undecided. A cluster
/// that does not respond is left out.
async fn takeovers(
    client: &Client<QuicTransport>,
    histories: &[HistoryStatus],
) -> (BTreeSet<FullName>, BTreeSet<FullName>) {
    let (mut asked, mut pending, mut undecided) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    for project in BTreeSet::from_iter(histories.iter().map(|history| &history.group.project)) {
        if let Ok(cluster) = client.for_project(project).await
            && asked.insert(cluster.map().cluster)
            && let Ok((_, takeovers)) = cluster.histories_with_takeovers(REQUEST_LIMIT).await
        {
            pending.extend(takeovers.into_iter().map(|takeover| takeover.group));
            let offered = cluster.undecided_takeovers(REQUEST_LIMIT).await.unwrap_or_default();
            undecided.extend(offered.into_iter().map(|takeover| takeover.group));
        }
    }
    let listed = |mut all: BTreeSet<_>| histories.iter().filter_map(|history| all.take(&history.group)).collect();
    (listed(pending), listed(undecided))
}

/// The problems that need attention, one line each.
pub fn warnings(history: &HistoryStatus) -> Vec<String> {
    let (group, report) = (&history.group, &history.report);
    let state = match history.state() {
        HistoryState::Archiving => None,
        HistoryState::Stalled => Some(report.problem.clone()),
        HistoryState::NoArchiver => {
            Some("no archiver is running; start one with `stoa archive --history DEST`".to_owned())
        }
    };
    let gaps = match report.open_gaps {
        0 => None,
        1 => Some(format!("1 open gap; see `stoa history gaps {group}`")),
        gaps => Some(format!("{gaps} open gaps; see `stoa history gaps {group}`")),
    };
    state.into_iter().chain(gaps).map(|warning| format!("history of {group}: {warning}")).collect()
}

/// The retention period and the location, for `stoa describe`.
pub fn summary(history: &HistoryStatus) -> String {
    let kept = history.retention_us.map_or("indefinitely".to_owned(), |us| format!("for {}", duration(us)));
    match history.report.location.as_str() {
        "" => format!("kept {kept}, not archived yet"),
        location => format!("kept {kept} in {location}"),
    }
}

pub fn json(history: &HistoryStatus) -> Value {
    let optional = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
    let report = &history.report;
    json!({
        "group": history.group.to_string(),
        "state": history.state().name(),
        "retention_us": history.retention_us,
        "location": optional(&report.location),
        "archiver": optional(&report.archiver),
        "report_age_seconds": history.report_age_us.map(|us| (us / 1_000) as f64 / 1e3),
        "rows": report.rows,
        "open_gaps": report.open_gaps,
        "problem": optional(&report.problem),
    })
}

fn text(histories: &[HistoryStatus]) -> String {
    if histories.is_empty() {
        return "no feature group has history; set `history: true` on one and `stoa apply`".to_owned();
    }
    let mut table =
        new_table(["feature group", "state", "stored rows", "open gaps", "archiver", "last report", "location"]);
    for history in histories {
        let report = &history.report;
        table.add_row([
            history.group.to_string(),
            history.state().to_string(),
            report.rows.to_string(),
            report.open_gaps.to_string(),
            report.archiver.clone(),
            history.report_age_us.map_or("never".to_owned(), ago),
            report.location.clone(),
        ]);
    }
    let lines: Vec<String> = [table.to_string()].into_iter().chain(histories.iter().flat_map(warnings)).collect();
    lines.join("\n")
}
