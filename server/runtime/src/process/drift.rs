//! Compares views with their newest training sets while this node leads the metadata group.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::{Context, ensure};
use stoa_client::Client;
use stoa_env::{Clock, Credentials, OsEntropy, QuicOptions, RealClock, RealDisk, RealTransport};
use stoa_node::Node;
use stoa_protocol::about::Subject;
use stoa_protocol::data_health::{Problem, kind};
use stoa_protocol::message::{Caller, ViewAnswer};
use stoa_protocol::training::TrainingSet;
use stoa_protocol::trends::ViewTrends;
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::blocking::run_on_thread;
use crate::statistics::{DriftLevel, FeatureReport, Report, Target, report};

/// A comparison is followed by a pause this many times as long, which limits monitoring to a tenth of a core.
const PAUSE_FACTOR: u32 = 9;
/// A comparison that took longer has mostly waited for an unavailable node.
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// Problems per view. Each is a time series.
const PROBLEMS_MAX: usize = 20;
const REMEDY: &str = "Repair the pipeline. If the change is intended, save a new training set or add the affected \
                      features to the view's `ignore_drift`.";
const NOT_PROFILED: &str = "Not in the training set's profile, which has room for several hundred features.";
const OPT_OUT: &str =
    "To leave them unmonitored, add them to the view's `ignore_drift`, or set `drift_interval: never`.";

pub(super) async fn watch(node: Weak<Node<RealDisk>>, credentials: watch::Receiver<Credentials>) {
    while let Some(strong) = node.upgrade() {
        let (due, wait) = strong.due_drift_comparisons().await;
        let background = strong.background().clone();
        drop(strong);
        if !due.is_empty() {
            let (node, credentials, node_runtime) = (node.clone(), credentials.borrow().clone(), Handle::current());
            // On its own thread, the arithmetic never delays a read.
            let round = run_on_thread("drift", move || {
                stoa_env::priority::Priority::Background.apply();
                let runtime = tokio::runtime::Builder::new_current_thread()
                    .enable_all()
                    .on_thread_park(move || background.charge_thread())
                    .build()?;
                runtime.block_on(Box::pin(compare_all(&node, credentials, &due, &node_runtime)))
            });
            if let Err(error) = round.await.unwrap_or_else(|error| Err(error.into())) {
                tracing::warn!(target: "stoa::machine::drift", "cannot monitor drift: {error:#}");
            }
        }
        tokio::time::sleep(wait).await;
    }
}

async fn compare_all(
    node: &Weak<Node<RealDisk>>,
    credentials: Credentials,
    due: &[TrainingSet],
    node_runtime: &Handle,
) -> anyhow::Result<()> {
    let me = node.upgrade().context("the node has stopped")?.current_info();
    let transport = RealTransport::client_only(credentials, QuicOptions::default())?;
    let (clock, entropy) = (Arc::new(RealClock), Arc::new(OsEntropy));
    let client = Client::with(transport.clone(), vec![me.addr], &me.zone, Caller::default(), clock, entropy).await?;
    for set in due {
        let began = RealClock.boot();
        let compared = compare(&client, set).await.map_err(|error| error.to_string());
        let pause = (RealClock.boot().since(began) * PAUSE_FACTOR).min(PAUSE_MAX);
        let Some(leader) = node.upgrade().filter(|node| node.runs_agent()) else { break };
        // The node's connections belong to its own runtime, which outlasts this one.
        node_runtime.spawn(record(leader, set.clone(), compared)).await?;
        tokio::time::sleep(pause).await;
    }
    transport.close().await;
    Ok(())
}

async fn compare(client: &Client<RealTransport>, set: &TrainingSet) -> anyhow::Result<(ViewAnswer, Report)> {
    let definition = client.view_definition(&set.view.to_string()).await?.message;
    let view = client.view_of(&definition)?;
    let found = report(client, Target::View(view.plan_with_hidden()), &[], Some(&set.name)).await?;
    ensure!(found.complete, "some partitions are unavailable");
    Ok((definition, found))
}

async fn record(leader: Arc<Node<RealDisk>>, set: TrainingSet, compared: Result<(ViewAnswer, Report), String>) {
    let (definition, found) = match compared {
        Ok(compared) => compared,
        Err(why) => return leader.record_drift(&set, Err(why)),
    };
    leader.record_drift(&set, Ok((problems(&set, &definition, &found), not_compared(&found))));
    let features = found.features.iter().map(FeatureReport::to_trend).collect();
    if let Err(error) = leader.record_trends(ViewTrends::new(definition.view.id, set.view.clone(), features)).await {
        tracing::warn!(target: "stoa::machine::drift", view = %set.view, "{}", error.message);
    }
}

fn problems(set: &TrainingSet, definition: &ViewAnswer, found: &Report) -> Vec<Problem> {
    let mut reported = BTreeSet::new();
    let problem = |FeatureReport { statistics: feature, drift_cause, .. }: &FeatureReport| {
        let level = feature.drift.as_ref()?.level;
        let cause = drift_cause.as_ref().filter(|cause| !cause.ignored && level == DriftLevel::Major)?;
        let source = definition.view.features.iter().find(|of| of.name == feature.name)?;
        let group = definition.groups.iter().find(|group| group.id == source.group)?;
        let (name, group) = (&group.features.get(usize::from(source.feature))?.name, &group.full_name());
        let is_about_rows = cause.code.starts_with("rows_");
        let message = format!("{}: {}", if is_about_rows { group } else { &feature.name }, cause.message);
        let mut problem = Problem::new(kind::DRIFTING, cause.code, Some(Subject::View(set.view.clone())), message)
            .with_remedy(REMEDY)
            .with_label("group", group)
            .with_label("training_set", &set.name);
        if !is_about_rows {
            problem = problem.with_label("feature", name);
        }
        reported.insert(problem.labels.clone()).then_some(problem)
    };
    found.features.iter().filter_map(problem).take(PROBLEMS_MAX).collect()
}

/// The features that were not fully compared, if the user can fix that, and why the first one was not.
fn not_compared(found: &Report) -> Option<String> {
    let (mut names, mut first) = (Vec::new(), None);
    for feature in found.features.iter().filter(|feature| !feature.is_ignored) {
        let why = match &feature.drift_cause {
            Some(cause) if cause.code.starts_with("older_") => cause.message.as_str(),
            None if feature.statistics.drift.is_none() => NOT_PROFILED,
            _ => continue,
        };
        first = first.or(Some(why));
        names.push(feature.statistics.name.as_str());
    }
    let more = names.len().saturating_sub(PROBLEMS_MAX);
    names.truncate(PROBLEMS_MAX);
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    Some(format!("{}{more}: {} {OPT_OUT}", names.join(", "), first?))
}
