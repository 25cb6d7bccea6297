//! Finds the history tables that the archiver could take over after a restore, and records the decision about them.

use std::collections::BTreeMap;

use stoa_client::Client;
use stoa_env::Transport;
use stoa_protocol::about::{DefinitionId, FullName, Subject};
use stoa_protocol::backup::CatalogEntry;
use stoa_protocol::history::{HistoryState, HistoryStatus};
use stoa_protocol::restore_step::{HistoryTakeover, RestoreStep};
use stoa_protocol::versions::{RECOVERY_VERSION, UNDECIDED_TAKEOVERS_VERSION};

use super::sources::has_version;
use super::{Action, DEADLINE, OnExisting, Prepared};
use crate::{Error, Manifest};

/// The size of one request.
const TAKEOVERS_PER_REQUEST: usize = 512;

/// A history that a restore interrupts, or that continues in another cluster.
#[derive(Debug, Clone)]
pub struct PlannedTakeover {
    /// What a confirmation records.
    pub takeover: HistoryTakeover,
    /// Whether its feature group has aggregates.
    pub has_aggregates: bool,
    /// False for a merge of a feature group's own backup, if its archiver has noticed no loss.
    pub needs_decision: bool,
}

/// What an operator has said about the takeovers of a recovery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TakeoverDecision {
    /// The archiver continues the tables, and brings back the writes that they have.
    Confirmed,
    /// The recovered rows stay as they are, as in a staging copy.
    Declined,
    /// Data health fails until somebody decides.
    Undecided,
}

/// Empty if the cluster is too old to record takeovers.
pub(super) async fn plan<T: Transport>(
    client: &Client<T>,
    manifest: &Manifest,
    prepared: &Prepared,
) -> Vec<PlannedTakeover> {
    let Prepared { options, target, plan, federation, excluded, .. } = prepared;
    let (own, started_us) = (client.map().cluster, target.catalog.now_us);
    let current = BTreeMap::from_iter(target.catalog.entries.iter().map(|entry| (entry.definition.id(), entry)));
    let steps = BTreeMap::from_iter(plan.steps.iter().map(|step| (step.0.definition.id(), step)));
    let origins = BTreeMap::from_iter(manifest.groups.iter().map(|data| (data.position.group, data.position.cluster)));
    let statuses = match options.on_existing {
        OnExisting::Merge => client.histories(DEADLINE).await.unwrap_or_default(),
        _ => Vec::new(),
    };
    let is_intact = |of: &&HistoryStatus| of.state() == HistoryState::Archiving && of.report.open_gaps == 0;
    let intact = BTreeMap::from_iter(statuses.iter().filter(is_intact).map(|of| (&of.group, of.group_id)));
    let planned = |name: &FullName| {
        let id = DefinitionId::Of(Subject::Group(name.clone()));
        let is_excluded = excluded.contains(&id) || options.exclude.iter().any(|selection| selection.includes(&id));
        if is_excluded || !options.selection.includes(&id) || federation.elsewhere(&name.project).is_some() {
            return None;
        }
        let step = steps.get(&id);
        let origin = step.and_then(|(entry, _)| entry.group).and_then(|group| Some((*origins.get(&group)?, group)));
        let mut takeover = HistoryTakeover::new(name.clone(), origin.map_or(own, |(cluster, _)| cluster), started_us);
        (takeover.generation, takeover.as_of_us) = (origin.map(|(_, group)| group), manifest.started_us);
        let is_interrupted = match step {
            // History follows a switch to the cluster's own backup without a gap.
            Some((_, Action::Replace)) => takeover.cluster != own,
            Some((_, Action::Resume)) if is_switched(prepared, current.get(&id).copied()) => takeover.cluster != own,
            Some((_, Action::Create | Action::Resume)) => true,
            // The loss that a merge repairs also affects the feature groups to which it adds nothing.
            _ => options.on_existing == OnExisting::Merge && current.contains_key(&id),
        };
        let entries = step.map(|(entry, _)| entry).into_iter().chain(current.get(&id).copied());
        let has_aggregates = entries.into_iter().any(|entry| entry.definition.has_aggregates());
        let is_own = |current| takeover.cluster == own && takeover.generation.is_none_or(|saved| saved == current);
        let needs_decision = !intact.get(name).copied().is_some_and(is_own);
        is_interrupted.then_some(PlannedTakeover { takeover, has_aggregates, needs_decision })
    };
    let histories = steps.keys().chain(current.keys().filter(|id| !steps.contains_key(id)));
    let all = Vec::from_iter(histories.filter_map(|id| match id {
        DefinitionId::History(name) if options.rename.is_none() => planned(name),
        _ => None,
    }));
    if all.is_empty() || has_version(client, RECOVERY_VERSION).await { all } else { Vec::new() }
}

/// Records a decision. Call it once the rows are there, and before archivers see new feature groups. A cluster before
/// version 25 records only a confirmation.
///
/// # Errors
/// [`Error::Catalog`].
pub async fn decide_takeovers<T: Transport>(
    client: &Client<T>,
    planned: &[PlannedTakeover],
    decision: TakeoverDecision,
) -> Result<(), Error> {
    let is_confirmed = decision == TakeoverDecision::Confirmed;
    let recorded = Vec::from_iter(planned.iter().filter(|of| is_confirmed || of.needs_decision).map(|of| &of.takeover));
    if recorded.is_empty() || !(is_confirmed || has_version(client, UNDECIDED_TAKEOVERS_VERSION).await) {
        return Ok(());
    }
    for chunk in recorded.chunks(TAKEOVERS_PER_REQUEST) {
        let takeovers = chunk.iter().map(|takeover| HistoryTakeover::clone(takeover));
        let step = match decision {
            TakeoverDecision::Confirmed => RestoreStep::ConfirmTakeovers(takeovers.collect()),
            TakeoverDecision::Declined => RestoreStep::DeclineTakeovers(takeovers.map(|of| of.group).collect()),
            TakeoverDecision::Undecided => RestoreStep::OfferTakeovers(takeovers.collect()),
        };
        client.restore_step(step).await?;
    }
    Ok(())
}

/// Whether an interrupted attempt has replaced the feature group, as opposed to creating it.
fn is_switched(prepared: &Prepared, current: Option<&CatalogEntry>) -> bool {
    let id = current.and_then(|entry| entry.group);
    let mut switches = prepared.generations.iter().flatten().flat_map(|of| &of.switches);
    switches.any(|switch| Some(switch.to) == id && switch.from != switch.to)
}
