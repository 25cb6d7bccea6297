//! Restores into a member, and restores of clusters whose projects were partly elsewhere.

use std::collections::{BTreeMap, BTreeSet};

use stoa_client::{AdminError, Client};
use stoa_env::{Entropy, OsEntropy, Transport};
use stoa_protocol::ErrorCode;
use stoa_protocol::about::{DefinitionId, Subject};
use stoa_protocol::backup::CatalogEntry;
use stoa_protocol::catalog::{Definition, GroupDefinition};
use stoa_protocol::evolution::evolve;
use stoa_protocol::failover::{Assignment, FailoverCommand, UNKNOWN_CLUSTER};
use stoa_protocol::federation::{ClusterInfo, LocationDefinition};
use stoa_protocol::federation_status::FederationStatus;

use super::plan::Target;
use super::{Action, Selection};
use crate::error::first_few;
use crate::federation::{LOCATIONS, SavedLocations};
use crate::manifest::{EXTENSIONS, SavedCatalog, TRAINING};
use crate::{Error, Manifest, Repository};

/// In a member, replaces the backup's definitions with the current ones: synchronization would undo any other.
/// `is_selected` says which feature groups are to be restored.
pub(super) fn keep_home_definitions(
    saved: &mut SavedCatalog,
    manifest: &Manifest,
    target: &Target,
    federation: &FederationStatus,
    is_selected: impl Fn(&DefinitionId) -> bool,
) -> Result<(), Error> {
    if federation.name.is_empty() || federation.is_home() {
        return Ok(());
    }
    let current: BTreeMap<_, _> = target.catalog.entries.iter().map(|entry| (entry.definition.id(), entry)).collect();
    let with_rows = manifest.groups.iter().filter(|data| !data.is_definition_only());
    let with_rows = BTreeSet::from_iter(with_rows.map(|data| Some(data.position.group)));
    let mut training = saved.fields.value(TRAINING).ok().flatten();
    let weakened = BTreeMap::from_iter(saved.entries.iter().filter_map(|entry| {
        let id = entry.definition.id();
        lost_protection(entry, current.get(&id)?).map(|why| (id, why))
    }));
    let mut problems = Vec::new();
    for entry in std::mem::take(&mut saved.entries) {
        let id = entry.definition.id();
        let known = current.get(&id).copied();
        let is_restored = is_selected(&id) && with_rows.contains(&entry.group);
        match (&entry.definition, known.map(|known| &known.definition)) {
            (Definition::Group(old), Some(Definition::Group(new))) if is_restored => {
                problems
                    .extend(check_extends(old, new).err().map(|why| format!("{id} no longer fits the backup: {why}")));
            }
            (Definition::Group(_), None) if is_restored => {
                problems.push(format!("{id} is not defined in this cluster"))
            }
            (Definition::Source(old), Some(Definition::Source(new)))
                if (&old.topic, &old.group) != (&new.topic, &new.group) =>
            {
                saved.sources.retain(|source| source.name != old.full_name());
            }
            // Profiles must not become readable through a view with other features.
            (old, Some(new)) if old.view().map(|of| &of.features) != new.view().map(|of| &of.features) => {
                if let Some(records) = &mut training {
                    records.sets.retain(|set| DefinitionId::Of(Subject::View(set.view.clone())) != id);
                }
            }
            _ => {}
        }
        if let (Definition::Group(group), true) = (&entry.definition, is_restored) {
            problems.extend(weakened.get(&DefinitionId::Of(Subject::Project(group.project.clone()))).cloned());
            problems.extend(weakened.get(&id).cloned());
        }
        saved.entries.extend(known.map(|known| CatalogEntry { group: entry.group, ..known.clone() }));
    }
    saved.fields.set(TRAINING, training.as_ref());
    saved.fields.set(EXTENSIONS, Some(&target.extensions));
    if problems.is_empty() {
        return Ok(());
    }
    Err(Error::Refused(format!(
        "nothing was restored:\n  {}\nA member takes its definitions from cluster {}. Correct them there, or restore \
         other feature groups only.",
        first_few(&problems, "\n  "),
        federation.home
    )))
}

fn check_extends(old: &GroupDefinition, new: &GroupDefinition) -> Result<(), String> {
    if old.entity != new.entity {
        return Err("it has another entity".to_owned());
    }
    evolve(&old.features, &new.features[..new.features.len().min(old.features.len())], 2).map(drop)
}

/// Rows must not end up with less protection than they had.
fn lost_protection(saved: &CatalogEntry, current: &CatalogEntry) -> Option<String> {
    let (id, old, new) = (saved.definition.id(), saved.about.as_ref()?, current.about.as_ref());
    if old.access.is_some() && new.is_none_or(|about| about.access.is_none()) {
        return Some(format!("{id} has access rules only in the backup"));
    }
    let Definition::Group(group) = &current.definition else { return None };
    let is_exposed = |name: &str| {
        group.features.iter().any(|of| of.name == name && !of.dropped)
            && !new.iter().flat_map(|about| &about.features).any(|of| of.name == name && of.personal == Some(true))
    };
    let exposed = old.features.iter().find(|of| of.personal == Some(true) && is_exposed(&of.name))?;
    Some(format!("{id} has {} marked as personal only in the backup", exposed.name))
}

/// The locations of the projects that a restore creates.
pub(super) struct Locations(Option<Assignment>);

impl Locations {
    pub fn plan<T: Transport>(
        client: &Client<T>,
        (manifest, saved): (&Manifest, &SavedCatalog),
        (target, federation): (&Target, &FederationStatus),
        steps: &[(CatalogEntry, Action)],
        selection: &Selection,
    ) -> Self {
        // The field was validated when the catalog was decoded.
        let recorded = saved.fields.value(LOCATIONS).ok().flatten();
        let SavedLocations { cluster: name, mut locations } = recorded.unwrap_or_else(|| infer(manifest, federation));
        let is_alone = federation.name.is_empty() || (federation.name == name && federation.clusters.len() == 1);
        let created = steps.iter().filter(|(_, action)| *action == Action::Create);
        let created = BTreeSet::from_iter(created.filter_map(|(entry, _)| match &entry.definition {
            Definition::Project(project) => Some(&project.name),
            Definition::Group(group) => Some(&group.project),
            _ => None,
        }));
        let mut settled = BTreeSet::from_iter(federation.projects.iter().map(|of| &of.definition.project));
        settled.extend(target.catalog.entries.iter().filter_map(|entry| match &entry.definition {
            Definition::Group(group) => Some(&group.project),
            _ => None,
        }));
        locations.retain(|location| {
            let LocationDefinition { project, cluster, .. } = &location.definition;
            let is_needed = *cluster != name || (is_alone && matches!(selection, Selection::All));
            is_needed && created.contains(project) && !settled.contains(project)
        });
        let name = if federation.name.is_empty() { name } else { federation.name.clone() };
        let cluster =
            ClusterInfo { name, id: client.map().cluster, seeds: Vec::new(), contact: federation.contact.clone() };
        Self((!locations.is_empty()).then(|| Assignment::new(OsEntropy.next_u128(), cluster, locations)))
    }

    /// Call this before the definitions are restored, so that another cluster's feature group is never writable here.
    pub async fn restore<T: Transport>(&self, client: &Client<T>, repository: &Repository) -> Result<(), Error> {
        let Some(assignment) = &self.0 else { return Ok(()) };
        match client.failover(&FailoverCommand::Assign(assignment.clone())).await {
            Err(AdminError::Rejected { error, .. })
                if error.refusal().is_some_and(|of| of.code == ErrorCode::WrongVersion) =>
            {
                repository.progress.warn("this cluster is too old to restore locations; until the join, the projects of other clusters appear empty");
                return Ok(());
            }
            assigned => assigned?,
        }
        let all = assignment.locations.iter().map(|location| &location.definition);
        for LocationDefinition { project, cluster, .. } in all.filter(|of| of.cluster != assignment.cluster.name) {
            repository
                .progress
                .warn(&format!("the backup has no rows of project {project}, which is in cluster {cluster}"));
        }
        if client.federation().await?.clusters.len() == 1 {
            repository.progress.warn(
                "the backup is from a federation, and projects may have moved since. Before you send traffic here, \
                 reconnect the clusters with `stoa federation join` and --replace",
            );
        }
        Ok(())
    }
}

/// A backup of an older release shows only which feature groups were elsewhere.
fn infer(manifest: &Manifest, federation: &FederationStatus) -> SavedLocations {
    let elsewhere = manifest.groups.iter().filter(|data| data.is_definition_only() && manifest.project.is_none());
    let projects = BTreeSet::from_iter(elsewhere.filter_map(|data| data.name.split('/').next()));
    let locations = projects.into_iter().map(|project| LocationDefinition::new(project, UNKNOWN_CLUSTER).into());
    let cluster = if federation.name.is_empty() { "home" } else { &federation.name };
    SavedLocations { cluster: cluster.to_owned(), locations: locations.collect() }
}
