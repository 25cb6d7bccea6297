//! `stoa statistics`: the distribution of each feature, and its drift from a training set.

use std::path::PathBuf;
use std::process::Stdio;

use anyhow::{Context, bail};
use clap::Args;
use stoa_client::WriteError;
use stoa_protocol::escape;
use stoa_protocol::{ErrorCode, text};
use stoa_runtime::statistics::{
    Drift, DriftLevel, FeatureReport, FeatureStatistics, LogSample, Measure, Report, Target,
};

use crate::common::format::new_table;
use crate::common::logged::LogArgs;
use crate::common::options::Options;
use crate::common::python;

const EXAMPLES: &str = "Examples:
  stoa statistics shop/products@1
  stoa statistics shop/rank@1 --against shop/march
  stoa statistics shop/rank@1 --against shop/march --log";

/// The most frequent values that the table shows.
const VALUES_SHOWN: usize = 3;
const BARS: [char; 9] = [' ', '▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

/// Show the nulls, quantiles and histogram of each feature, from a random sample of the online rows.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct StatisticsCommand {
    /// Feature group or view, as PROJECT/NAME@VERSION.
    name: String,
    /// Use the view if a feature group has the same name.
    #[arg(long = "as-view", alias = "view")]
    view: bool,
    /// Show only this feature; may be repeated.
    #[arg(long = "feature", value_name = "NAME")]
    features: Vec<String>,
    /// Measure drift from this named training set.
    #[arg(long, value_name = "PROJECT/NAME")]
    against: Option<String>,
    #[command(flatten)]
    logged: LogArgs,
    /// A file with a sample of the log that the Python package has already drawn.
    #[arg(long, hide = true, conflicts_with = "log")]
    log_sample: Option<PathBuf>,
    #[command(flatten)]
    options: Options,
}

impl StatisticsCommand {
    pub async fn run(self) -> anyhow::Result<u8> {
        if let Some(path) = &self.log_sample {
            return self.report_log(&std::fs::read(path)?).await;
        }
        if self.logged.check()? {
            let mut job = python::job("sample_log", &self.logged)?;
            (job["view"], job["features"]) = (self.name.clone().into(), self.features.clone().into());
            let drawn = python::command(&self.options.connect, job)?.stderr(Stdio::inherit()).output()?;
            return match drawn.status.code() {
                Some(0) => self.report_log(&drawn.stdout).await,
                // The job has printed its error.
                Some(_) => Ok(1),
                None => bail!("cannot sample the log: {}", drawn.status),
            };
        }
        let client = crate::common::locate::client_or_local(&self.options.connect, &self.name).await?;
        let (group, view);
        let target = match if self.view { None } else { Some(client.group(&self.name).await) } {
            Some(Ok(found)) => {
                group = found;
                Target::Group(group.definition())
            }
            Some(Err(error)) if !is_not_found(&error) => return Err(error.into()),
            of_group => {
                view = match (client.view(&self.name).await, of_group) {
                    (Err(of_view), Some(Err(of_group))) => bail!("{of_group}\n{of_view}"),
                    (view, _) => view?,
                };
                Target::View(view.plan())
            }
        };
        let found = stoa_runtime::statistics::report(&client, target, &self.features, self.against.as_deref()).await?;
        self.options.print(&found, &report(&found))?;
        Ok(0)
    }

    async fn report_log(&self, sample: &[u8]) -> anyhow::Result<u8> {
        let sample: LogSample = serde_json::from_slice(sample).context("reading the sample of the log")?;
        let client = crate::common::locate::client_for(&self.options.connect, &self.name).await?;
        let view = client.view(&self.name).await?;
        let found = sample.report(&client, view.plan_with_hidden(), self.against.as_deref()).await?;
        self.options.print(&found, &report(&found))?;
        Ok(0)
    }
}

fn is_not_found(error: &WriteError) -> bool {
    matches!(error, WriteError::Group { error, .. } if error.code == ErrorCode::NotFound)
}

fn report(found: &Report) -> String {
    let drift_header = found.training_set.as_ref().map(|_| "drift (PSI)");
    let header = ["feature", "sample", "nulls", "min", "median", "mean", "max", "distribution"];
    let mut table = new_table(header.into_iter().chain(drift_header));
    for reported in &found.features {
        let feature = &reported.statistics;
        let live = &feature.live;
        let numbers = [live.min, live.quantiles.get(live.quantiles.len() / 2).copied(), live.mean, live.max];
        let mut row = vec![
            format!("{}{}", feature.name, if feature.kind == Measure::Length { " (length)" } else { "" }),
            format!("{} of {}", live.sampled, feature.stored),
            match live.non_finite {
                0 => percent(live.nulls, live.sampled),
                count => format!("{}; {count} NaN or infinite", percent(live.nulls, live.sampled)),
            },
        ];
        row.extend(numbers.map(|value| value.map(|value| number(feature.kind, value)).unwrap_or_default()));
        row.push(distribution(feature));
        row.extend(drift_header.map(|_| drift(reported)));
        table.add_row(row);
    }
    let against = found.training_set.as_ref().map(|name| format!(" against training set {name}"));
    let mut lines = vec![format!("{}{}", found.name, against.unwrap_or_default()), table.to_string()];
    lines.extend(causes(found).chain(found.notes.iter().cloned()).map(|line| escape::line(&line).into_owned()));
    if found.features.iter().any(|feature| feature.statistics.expired > 0) {
        lines.push("expired rows are not in the sample".into());
    }
    if !found.complete {
        lines.push("some partitions are unavailable and are not in the sample".into());
    }
    if !found.withheld.is_empty() {
        lines.push(format!("no permission to read: {}", found.withheld.join(", ")));
    }
    lines.join("\n")
}

fn distribution(feature: &FeatureStatistics) -> String {
    if feature.kind != Measure::Category {
        let most = feature.histogram.iter().map(|bin| bin.count).max().unwrap_or(0).max(1);
        return feature.histogram.iter().map(|bin| BARS[(bin.count * 8).div_ceil(most) as usize]).collect();
    }
    let total: u64 = feature.values.iter().map(|frequency| frequency.count).sum();
    let named = feature.values.iter().filter_map(|frequency| Some((frequency.value.as_ref()?, frequency.count)));
    let shown: Vec<_> = named.filter(|(_, count)| *count > 0).take(VALUES_SHOWN).collect();
    let other = total - shown.iter().map(|(_, count)| count).sum::<u64>();
    // Debug formatting escapes control characters.
    let parts = shown.iter().map(|(value, count)| format!("{value:?} {}", percent(*count, total)));
    Vec::from_iter(parts.chain((other > 0).then(|| format!("other {}", percent(other, total))))).join("\n")
}

/// One line per cause, with the features that have it.
fn causes(found: &Report) -> impl Iterator<Item = String> {
    let mut names = std::collections::BTreeMap::<&str, Vec<&str>>::new();
    for feature in &found.features {
        if let Some(cause) = feature.drift_cause.as_ref().filter(|cause| cause.code != "too_few_rows") {
            names.entry(&cause.message).or_default().push(&feature.statistics.name);
        }
    }
    names.into_iter().map(|(message, names)| format!("{}: {message}", names.join(", ")))
}

fn drift(feature: &FeatureReport) -> String {
    let (drift, cause) = (&feature.statistics.drift, feature.drift_cause.as_ref());
    let Some(Drift { psi, level }) = drift else { return "not in the profile".into() };
    let level = match level {
        DriftLevel::None => "none",
        DriftLevel::Moderate => "moderate",
        DriftLevel::Major => "major",
        DriftLevel::Inconclusive if cause.is_some_and(|cause| cause.code != "too_few_rows") => "not compared",
        DriftLevel::Inconclusive => "too few rows",
    };
    let ignored = if cause.is_some_and(|cause| cause.ignored) { ", ignored" } else { "" };
    psi.map_or_else(|| level.into(), |psi| format!("{level} ({psi:.2})")) + ignored
}

fn percent(part: u64, all: u64) -> String {
    if all == 0 { String::new() } else { format!("{:.1} %", part as f64 * 100.0 / all as f64) }
}

fn number(kind: Measure, value: f64) -> String {
    match (kind, value.abs()) {
        (Measure::Date, _) => text::date(value.round() as i32),
        (Measure::Timestamp, _) => text::timestamp(((value / 1e6).round() as i64).saturating_mul(1_000_000)),
        (_, 1e3..1e15) => format!("{value:.0}"),
        (_, 0.0 | 1e-4..1e3) => format!("{value:.3e}").parse().unwrap_or(value).to_string(),
        _ => format!("{value:.3e}"),
    }
}
