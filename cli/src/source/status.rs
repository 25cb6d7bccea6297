//! `stoa source status`.

use clap::Args;
use comfy_table::Table;
use comfy_table::presets::UTF8_FULL_CONDENSED;
use stoa::operator::REQUEST_LIMIT;
use stoa::operator::sources::{SourceList, SourceSummary};
use stoa_client::Gathered;
use stoa_protocol::source_status::{SourceState, SourceStatus};

use crate::locate::{route, warn_of_missing};
use crate::options::WaitOptions;

/// `--wait` ignores reports received sooner than this after it started, because their end offsets may be older.
const SETTLE_US: i64 = 2_000_000;

#[derive(Debug, Args)]
pub struct StatusCommand {
    /// Show only this source, with its partitions.
    #[arg(value_name = "PROJECT/NAME")]
    name: Option<String>,
    #[command(flatten)]
    options: WaitOptions,
}

impl StatusCommand {
    pub async fn run(self) -> anyhow::Result<u8> {
        let (mut client, mut wait) = self.options.connect().await?;
        if let Some(name) = &self.name {
            client = route(&client, name).await?;
        }
        let mut started_us = None;
        let (answer, missing, is_done) = loop {
            let answer = match self.name.as_deref() {
                None => client.all_sources(REQUEST_LIMIT).await,
                name => client.sources(name, REQUEST_LIMIT).await.map(|found| Gathered { found, missing: Vec::new() }),
            };
            let Gathered { found: answer, missing } = match answer {
                Ok(answer) => answer,
                Err(error) => {
                    wait.retry(error).await?;
                    continue;
                }
            };
            let since_us = *started_us.get_or_insert(answer.now_us) + SETTLE_US;
            let mut awaited = answer.sources.iter().filter(|source| self.name.is_some() || !source.paused);
            let unreachable = missing.first().map(|(cluster, reason)| format!("cluster {cluster}: {reason}"));
            let Some(reason) = awaited.find_map(|source| waits_for(source, since_us)).or(unreachable) else {
                break (answer, missing, true);
            };
            // Waiting does not help a stopped source.
            if answer.sources.iter().any(|source| source.stopped.is_some()) || !wait.again(reason).await {
                break (answer, missing, false);
            }
        };
        let list = SourceList { unreachable_clusters: warn_of_missing(&missing), ..SourceList::from(&answer) };
        let partitions = list.sources.iter().filter(|_| self.name.is_some()).map(partition_table);
        self.options.output.print(&list, &(overview(&list) + &partitions.collect::<String>()))?;
        let has_failed = |source: &SourceStatus| matches!(source.state(), SourceState::Stopped | SourceState::Stalled);
        Ok(self
            .options
            .exit_status(is_done, &wait)
            .max((answer.sources.iter().any(has_failed) || !missing.is_empty()).into()))
    }
}

/// Why a source is not known to have caught up since this time.
fn waits_for(source: &SourceStatus, since_us: i64) -> Option<String> {
    let is_fresh = !source.partitions.is_empty()
        && source.partitions.iter().all(|of| of.reported_us - of.progress.delay_us >= since_us);
    let reason = match (source.state(), source.lag()) {
        (SourceState::Running, 0) if is_fresh => return None,
        (SourceState::Running, 0) => "waiting for the next report".to_owned(),
        (SourceState::Running, lag) => format!("lag {lag}"),
        (state, _) => source.problem().map_or_else(|| state.name().replace('_', " "), str::to_owned),
    };
    Some(format!("{}: {reason}", source.definition.full_name()))
}

fn overview(list: &SourceList) -> String {
    if list.sources.is_empty() {
        return "no sources; define one with `kind: source` and `stoa apply`".to_owned();
    }
    let mut table = Table::new();
    let header = ["source", "state", "lag", "delay", "records", "dead letters", "workers"];
    table.load_style(UTF8_FULL_CONDENSED).set_header(header);
    let mut notes = String::new();
    for source in &list.sources {
        let if_started = |text: String| if source.partitions.is_empty() { "-".to_owned() } else { text };
        table.add_row([
            source.name.clone(),
            source.state.replace('_', " "),
            if_started(source.lag.to_string()),
            if_started(delay(source.delay_seconds)),
            source.records.to_string(),
            source.dead_letters.to_string(),
            source.workers.len().to_string(),
        ]);
        notes.extend(source.problem.as_ref().map(|problem| format!("\n{}: {problem}", source.name)));
    }
    if list.sources.iter().any(|source| source.state == SourceState::NoWorker.name()) {
        notes += "\nstart a worker with `stoa ingest --brokers HOST:PORT`";
    }
    format!("{table}{notes}")
}

/// A table that starts on a new line; empty if the source has not started.
fn partition_table(source: &SourceSummary) -> String {
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED).set_header(["partition", "offset", "end offset", "lag", "delay", "worker"]);
    for partition in &source.partitions {
        table.add_row([
            partition.partition.to_string(),
            partition.offset.to_string(),
            partition.end_offset.to_string(),
            partition.lag.to_string(),
            delay(partition.delay_seconds),
            partition.worker.clone(),
        ]);
    }
    if source.partitions.is_empty() { String::new() } else { format!("\n{table}") }
}

pub fn delay(seconds: f64) -> String {
    match seconds {
        ..120.0 => format!("{seconds:.1} s"),
        120.0..7_200.0 => format!("{:.0} min", seconds / 60.0),
        _ => format!("{:.0} h", seconds / 3_600.0),
    }
}
