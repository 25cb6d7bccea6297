//! Evaluates the [checks](stoa_protocol::checks) of a whole load. The reader has already made failing rows invalid.

use std::sync::Arc;

use stoa_client::Group;
use stoa_env::Transport;
use stoa_protocol::checks::{CheckResults, Checker};

use super::details::{self, ROW_FILTER};
use super::identity::Found;
use super::job::{RECORD_LIMIT, refused};
use super::{Job, LoadFailure, LoadReport, RowOutcomes};

/// The checks of a feature group, for a load that may replace its rows.
pub fn load_checker<T: Transport>(group: &Group<T>, replaces: bool) -> Arc<Checker> {
    Arc::new(Checker::for_load(group.checker().checks(), group.definition(), replaces))
}

impl LoadFailure {
    /// The failure for [`CheckResults::refusal`], if there is one. `read` is the report of the input's check.
    pub fn of_checks(results: &CheckResults, replaces: bool, read: &LoadReport) -> Option<Self> {
        let why = results.refusal(replaces)?;
        // Neither the failure nor the report can get a new field, so the reason is the last note.
        let notes = [&read.notes[..], &[why]].concat();
        Some(Self::BadRows(Box::new(LoadReport { notes, fates: RowOutcomes::default(), ..read.clone() })))
    }
}

impl LoadReport {
    /// The note that says why checks have refused the load, if they have.
    pub fn check_refusal(&self) -> Option<&String> {
        self.notes.last().filter(|note| note.starts_with("check "))
    }
}

impl<T: Transport> Job<T> {
    /// Records the results for the whole input. A replacement does not switch if one has failed.
    pub fn set_checks(&mut self, results: CheckResults) {
        self.record.update(|load| load.set_checks(&results));
        self.checks = results;
    }

    /// Skipped rows shift the batches, so a load that can be repeated gets a new session when its checks change.
    pub(super) fn session_digest(&self, input: u128) -> u128 {
        if self.once().is_some() { input } else { input ^ u128::from(self.row_filter) }
    }

    /// A load that applies once keeps its session instead, and cannot continue it under other checks.
    pub(super) async fn check_row_filter(&self, found: &Found) -> Result<(), LoadFailure> {
        if !found.is_of_other_run || self.once().is_none() || self.replacement.is_some() || !self.needs_rows() {
            return Ok(());
        }
        let (group, own) = (self.group.definition(), self.record_id());
        let loads = stoa_env::timeout(RECORD_LIMIT, self.group.client().loads(&group.full_name())).await;
        let mut runs = loads.ok().and_then(Result::ok).unwrap_or_default().loads;
        runs.retain(|run| run.id != own && self.identities.contains(&run.identity));
        let first = runs.iter().find(|run| run.started_us <= found.session.at_us()).or(runs.last());
        if first.is_none_or(|run| details::get(run, ROW_FILTER).unwrap_or(0) == self.row_filter) {
            return Ok(());
        }
        let remedy = if group.has_aggregates() { "load all events with --replace" } else { "use a new --name" };
        let why = format!(
            "this load applies only once, and the checks by which it skips rows have changed since its first run. \
             Run it as it was then, or {remedy}"
        );
        Err(refused(group, why))
    }
}
