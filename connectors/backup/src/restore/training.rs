//! Selects the training sets and exports to restore.

use std::collections::BTreeMap;

use stoa_catalog::Relocation;
use stoa_client::Client;
use stoa_env::Transport;
use stoa_protocol::about::{DefinitionId, FullName, Subject};
use stoa_protocol::backup::{CatalogEntry, CatalogExport};
use stoa_protocol::catalog::Definition;
use stoa_protocol::training::TrainingRecords;
use stoa_protocol::versions::HISTORY_VERSION;

use super::sources::has_version;
use super::{Action, DEADLINE, Selection};
use crate::Error;
use crate::manifest::{SavedCatalog, TRAINING};

/// The exports of the selected projects, and the training sets whose view will have the features that it had.
pub(super) fn select(
    saved: &SavedCatalog,
    steps: &[(CatalogEntry, Action)],
    target: &CatalogExport,
    selection: &Selection,
) -> TrainingRecords {
    // The field was validated when the catalog was decoded.
    let mut records = saved.fields.value(TRAINING).ok().flatten().unwrap_or_default();
    let existing: BTreeMap<_, _> = target.entries.iter().map(|of| (of.definition.id(), &of.definition)).collect();
    let planned: BTreeMap<_, _> = steps.iter().map(|step| (step.0.definition.id(), step)).collect();
    let is_restored = |view: &FullName| {
        let id = DefinitionId::Of(Subject::View(view.clone()));
        match (
            planned.get(&id).map(|(entry, action)| (entry.definition.view(), action)),
            existing.get(&id).copied().and_then(Definition::view),
        ) {
            (Some((_, Action::Create | Action::Replace)), _) => true,
            (Some((Some(ours), _)), Some(theirs)) => ours.features == theirs.features,
            _ => false,
        }
    };
    records.sets.retain(|set| is_restored(&set.view));
    records.exports.retain(|export| match selection {
        Selection::All => true,
        Selection::Project(name) => export.view.project == *name,
        Selection::Group(_) => false,
    });
    records
}

/// Counts the training sets of each view that the restore replaces by one with other features.
pub(super) async fn deleted<T: Transport>(
    client: &Client<T>,
    steps: &[(CatalogEntry, Action)],
    target: &CatalogExport,
) -> Result<BTreeMap<FullName, u64>, Error> {
    let existing: BTreeMap<_, _> = target.entries.iter().map(|of| (of.definition.id(), &of.definition)).collect();
    let mut counts = BTreeMap::new();
    for (entry, _) in steps.iter().filter(|(_, action)| *action == Action::Replace) {
        let id = entry.definition.id();
        let views = entry.definition.view().zip(existing.get(&id).copied().and_then(Definition::view));
        if let DefinitionId::Of(Subject::View(name)) = id
            && views.is_some_and(|(saved, current)| saved.features != current.features)
        {
            // Unlike a listing, this also shows an operator the sets of a project in which it has no role.
            let records = client.training_records(Some(&name.project), DEADLINE).await?;
            let sets = records.sets.iter().filter(|set| set.view == name).count() as u64;
            counts.extend((sets > 0).then_some((name, sets)));
        }
    }
    Ok(counts)
}

/// Gives the training sets their current locations, and leaves out those whose files stayed with the original.
pub(super) fn relocate(records: &mut TrainingRecords, relocation: &Relocation) {
    records.sets.retain_mut(|set| relocation.training_set(set).map(|location| set.location = location).is_some());
}

/// Refuses, before anything is written, what the cluster cannot store yet.
pub(super) async fn check_version<T: Transport>(
    client: &Client<T>,
    steps: &[(CatalogEntry, Action)],
    records: &TrainingRecords,
) -> Result<(), Error> {
    let has_history = steps.iter().any(|(entry, _)| entry.definition.id().is_history());
    if !has_history && records.sets.is_empty() && records.exports.is_empty() {
        return Ok(());
    }
    if has_version(client, HISTORY_VERSION).await {
        return Ok(());
    }
    Err(Error::Refused(format!(
        "nothing was restored: the backup has history settings or training sets, which need cluster version \
         {HISTORY_VERSION}; upgrade all nodes"
    )))
}
