//! Schedules drift checks, which compare a view's online values with its newest training set, and keeps the results.
//! The comparisons run outside this crate.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use stoa_env::BootTime;
use stoa_protocol::about::{FullName, Subject};
use stoa_protocol::data_health::{Problem, kind};
use stoa_protocol::drift::DriftInterval;
use stoa_protocol::training::TrainingSet;
use stoa_protocol::versions::QUALITY_VERSION;
use stoa_raft::metadata::{ClusterMetadata, MetadataMachine};

use super::DataHealthMonitor;
use super::findings::Findings;
use crate::context::lock;

/// The longest interval between checks for due comparisons. It bounds the delay after a new training set or a change of
/// the metadata leader.
const POLL_EVERY: Duration = Duration::from_secs(5);
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// The reason that is reported for a view that this leader has not compared yet. An existing alert for the view must
/// not be resolved meanwhile.
pub(crate) const PENDING: &str = "pending";

/// The last comparison of each view.
pub(crate) type Comparisons = BTreeMap<FullName, Comparison>;

pub(crate) struct Comparison {
    /// Identifies the training set.
    created_us: i64,
    at: BootTime,
    has_failed: bool,
    /// The problems from the last comparison that succeeded.
    problems: Option<Vec<Problem>>,
    unknown: Option<String>,
}

impl DataHealthMonitor {
    /// The training sets, without profiles, whose views are due for a comparison, and the time until the next call.
    pub(crate) async fn due_drift_comparisons(&self) -> (Vec<TrainingSet>, Duration) {
        // Every node calls this regularly, whether it leads or not.
        self.remove_dropped_trends().await;
        // Older nodes would audit the samples, and list this node as a reader.
        let is_supported = self.ctx.state().cluster_version >= QUALITY_VERSION;
        let state = match self.table.metadata_replica().filter(|replica| is_supported && replica.is_leader()) {
            Some(replica) => replica.query_machine(|machine: &MetadataMachine| machine.state().clone()).await.ok(),
            None => None,
        };
        let mut all = lock(&self.drift);
        let (mut previous, mut due, mut wait) = (std::mem::take(&mut *all), Vec::new(), POLL_EVERY);
        for (set, interval) in state.iter().flat_map(monitored) {
            let last = previous.remove(&set.view).filter(|last| last.created_us == set.created_us);
            let pause = |last: &Comparison| if last.has_failed { interval.min(RETRY_AFTER) } else { interval };
            if last.as_ref().is_none_or(|last| self.ctx.now().since(last.at) >= pause(last)) {
                due.push(TrainingSet { profile: String::new(), ..set.clone() });
            }
            all.extend(last.map(|last| (set.view.clone(), last)));
            wait = wait.min(interval);
        }
        (due, wait)
    }

    /// Stores a comparison's outcome: the problems found and a note on what it could not evaluate, or why it failed.
    pub(crate) fn record_drift(&self, set: &TrainingSet, outcome: Result<(Vec<Problem>, Option<String>), String>) {
        let (mut all, has_failed) = (lock(&self.drift), outcome.is_err());
        // A failed comparison keeps the previous problems, so that it does not resolve an alert.
        let (problems, unknown) = outcome.map(|(found, unknown)| (Some(found), unknown)).unwrap_or_else(|why| {
            let previous = all.remove(&set.view).and_then(|last| last.problems);
            (previous, Some(format!("The comparison with training set {} failed: {why}.", set.name)))
        });
        let comparison = Comparison { created_us: set.created_us, at: self.ctx.now(), has_failed, problems, unknown };
        all.insert(set.view.clone(), comparison);
    }

    pub(super) fn evaluate_drift(&self, state: &ClusterMetadata, findings: &mut Findings) {
        let all = lock(&self.drift);
        for (set, _) in monitored(state) {
            let view = Some(Subject::View(set.view.clone()));
            let last = all.get(&set.view).filter(|last| last.created_us == set.created_us);
            let (problems, unknown) = match last {
                Some(last) => (last.problems.as_ref(), last.unknown.clone()),
                None => (None, Some(format!("The view has not been compared with training set {} yet.", set.name))),
            };
            if let Some(problems) = problems {
                findings.add_evaluated(kind::DRIFTING, view.clone(), None);
                findings.problems.extend_from_slice(problems);
            }
            let reason = if problems.is_none() { PENDING } else { "" };
            findings.unknown.extend(unknown.map(|cause| Problem::new(kind::DRIFTING, reason, view, cause)));
        }
    }
}

/// The newest training set and the drift check interval of each view that this cluster serves.
fn monitored(state: &ClusterMetadata) -> impl Iterator<Item = (&TrainingSet, Duration)> {
    let (catalog, mut sets) = (&state.catalog, Vec::from_iter(state.records.training_sets(None)));
    sets.sort_by_key(|set| (&set.view, Reverse(set.created_us)));
    sets.dedup_by(|one, other| one.view == other.view);
    sets.into_iter().filter_map(move |set| {
        let view = &catalog.view_named(&set.view.project, &set.view.name, set.view.version)?.view;
        let is_served = catalog.is_primary(&view.project)
            && catalog.check_granted(view).is_ok()
            && catalog.groups_of(view).all(|group| state.unserved(group).is_none() && !state.is_restoring(group.id));
        let option = catalog.extensions(&Subject::View(set.view.clone())).and_then(|all| all.value().ok()?);
        let seconds = option.unwrap_or(DriftInterval::DEFAULT).seconds;
        (is_served && seconds > 0).then_some((set, Duration::from_secs(seconds.into())))
    })
}
