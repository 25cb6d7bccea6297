//! Restores a backup: plans, verifies every file it needs, and only then writes definitions and rows.

mod access;
mod erasures;
mod federation;
mod plan;
mod sources;
mod training;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use stoa_catalog::version_of;
use stoa_client::Client;
use stoa_env::Transport;
use stoa_protocol::about::{DefinitionId, FullName};
use stoa_protocol::backup::{BackupCommand, CatalogEntry, FinishRestore, RestoreCatalog};
use stoa_protocol::catalog::Definition;
use stoa_protocol::extension::{Extended, ExtensionMap};
use stoa_protocol::placement::NodeState;
use stoa_protocol::versions::BACKUP_VERSION;
use stoa_protocol::{FeatureGroupId, Wire};

use self::access::AccessPlan;
pub use self::access::AccessReport;
use self::erasures::ErasurePlan;
pub use self::plan::Action;
use self::plan::{Plan, Target};
pub use self::sources::{Replay, SourceOutcome};
use self::sources::{Sources, has_version, placeholder};
use crate::error::first_few;
use crate::manifest::GroupData;
use crate::sources::{DEADLINE, statuses};
use crate::verify::SavedGroup;
use crate::{Error, JOBS, Manifest, Phase, Repository};

/// The size of one catalog request, unless a single definition is larger.
const REQUEST_BYTES: usize = 256 << 10;
const HEALTH_DEADLINE: Duration = Duration::from_secs(20);

/// What to restore.
#[derive(Debug, Clone, Default)]
pub enum Selection {
    /// Everything in the backup.
    #[default]
    All,
    /// A project with its feature groups, views, sources and training sets, and any entities that are missing.
    Project(String),
    /// A feature group, and its project, entity and sources if they are missing.
    Group(FullName),
}

/// What to do with definitions that are already in the cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum OnExisting {
    /// Restore nothing, unless they equal the backup's and have no rows of their own.
    #[default]
    Refuse,
    /// Replace them. Feature groups lose their current rows.
    Overwrite,
    /// Keep them. For each value, the newer event wins.
    Merge,
}

/// How to restore.
#[derive(Debug, Clone, Default)]
pub struct RestoreOptions {
    /// What to restore.
    pub selection: Selection,
    /// What to do with existing definitions.
    pub on_existing: OnExisting,
    /// Put new projects into the shared pool.
    pub ignore_pools: bool,
    /// Make API keys, roles, grants and personal marks equal to the backup's, even where they were revoked since.
    pub restore_access: bool,
    /// More history destinations whose recorded erasures apply.
    pub history: Vec<String>,
    /// Plan and verify, but write nothing.
    pub dry_run: bool,
}

/// What a restore did, or would do.
#[derive(Debug)]
pub struct RestoreReport {
    /// Each selected definition.
    pub actions: Vec<(DefinitionId, Action)>,
    /// The sources of the restored feature groups.
    pub sources: Vec<SourceOutcome>,
    /// The changes to access.
    pub access: AccessReport,
    /// Why erasures or revocations may be missing.
    pub warnings: Vec<String>,
    /// The rows read from the backup.
    pub rows: u64,
    /// The tombstones read from the backup.
    pub tombstones: u64,
}

/// Restores a backup into a cluster of any size.
///
/// # Errors
/// [`Error`]. Conflicts and damaged files are found before anything is written. After [`Error::Incomplete`], the
/// same call finishes the restore.
pub async fn restore<T: Transport>(
    client: &Client<T>,
    repository: &Repository,
    manifest: &Manifest,
    options: &RestoreOptions,
) -> Result<RestoreReport, Error> {
    // A project's backup also lists entities that it does not use.
    let options = &match (&options.selection, manifest.project.clone()) {
        (Selection::All, Some(name)) => RestoreOptions { selection: Selection::Project(name), ..options.clone() },
        _ => options.clone(),
    };
    let (mut saved, newest) = (repository.catalog(manifest).await?, repository.newest_after(manifest).await?);
    let Extended { base: catalog, extensions, .. } = client.export_catalog_extended(None).await?;
    let target = Target { catalog, extensions, pools: pools(client).await? };
    let federation = client.federation().await?;
    federation::keep_home_definitions(&mut saved, manifest, &target, &federation, |id| options.selection.includes(id))?;
    let catalogs = (&mut saved, newest.as_ref().map(|(_, catalog)| catalog));
    let mut access = AccessPlan::prepare(client, catalogs, &target.catalog.entries, options).await?;
    let mut plan = plan::plan(manifest, &saved.entries, &saved.extensions(), &target, options)?;
    let access_report = access.narrow(&mut plan.steps)?;
    let entries = |wanted: &[Action]| -> Vec<CatalogEntry> {
        plan.steps.iter().filter(|(_, action)| wanted.contains(action)).map(|(entry, _)| entry.clone()).collect()
    };
    let filled = entries(&[Action::Create, Action::Replace, Action::Merge, Action::Resume]);
    let groups = repository.groups(manifest, &filled)?;
    for GroupData { name, .. } in groups.iter().map(|group| group.data).filter(|data| !data.is_definition_only()) {
        if let Some(cluster) = name.split('/').next().and_then(|project| federation.elsewhere(project)) {
            return Err(Error::Refused(format!(
                "nothing was restored: the rows of {name} are in cluster {cluster} now"
            )));
        }
    }
    let damage = repository.verify_groups(manifest, &groups).await?;
    if !damage.is_empty() {
        let damage: Vec<String> = damage.iter().map(Error::to_string).collect();
        return Err(Error::Refused(format!("nothing was restored:\n  {}", first_few(&damage, "\n  "))));
    }
    plan.skipped_grants.iter().for_each(|grant| repository.progress.warn(&format!("skipping the {grant}")));
    let current = statuses(client, &target.catalog).await?;
    let sources = Sources::plan(manifest, &saved, &plan.steps, &current);
    sources.check_version(client).await?;
    let training = training::select(&saved, &plan.steps, &target.catalog, &options.selection);
    training::check_version(client, &plan.steps, &training).await?;
    check_version(client, &plan).await?;
    let mut erasures = ErasurePlan::read(client, repository, (manifest, &saved, &newest), options).await?;
    erasures.narrow(client, repository, [&filled, &saved.entries, &target.catalog.entries], &options.selection).await?;
    let report = RestoreReport {
        actions: plan.steps.iter().map(|(entry, action)| (entry.definition.id(), action.clone())).collect(),
        sources: sources.outcomes(),
        access: access_report,
        warnings: erasures.warnings.clone(),
        rows: groups.iter().map(|group| group.data.rows).sum(),
        tombstones: groups.iter().map(|group| group.data.tombstones).sum(),
    };
    if options.dry_run {
        return Ok(report);
    }

    // First, so that no erased row is restored, and a cluster that is too old for them stays unchanged.
    erasures.apply(client).await?;
    access.begin(client).await?;
    let locations = federation::Locations::plan(
        client,
        (manifest, &saved),
        (&target, &federation),
        &plan.steps,
        &options.selection,
    );
    let write = async {
        locations.restore(client, repository).await?;
        sources.pause_existing(client).await?;
        for request in catalog_requests(manifest, &plan) {
            client.backup_command_extended(&request.map(BackupCommand::RestoreCatalog)).await?;
        }
        sources.hold(client).await?;
        repository.progress.start(Phase::Restoring, Some(report.rows + report.tombstones));
        let mut finished = Vec::new();
        for group in &groups {
            finished.push(restore_rows(client, repository, manifest, group).await?);
        }
        client.restore_training_records(&training, DEADLINE).await?;
        sources.release(client).await?;
        access.finish(client).await?;
        // All at once, so that an interrupted restore has no finished feature group that would count as a conflict.
        client.backup_command(&BackupCommand::FinishRestore(FinishRestore { groups: finished })).await?;
        Ok(())
    };
    write.await.map_err(|cause| Error::Incomplete { backup: manifest.number, cause: Box::new(cause) })?;
    Ok(report)
}

/// Refuses, before anything is written, definitions that the cluster cannot store yet.
async fn check_version<T: Transport>(client: &Client<T>, plan: &Plan) -> Result<(), Error> {
    let extended = plan.extensions.iter().map(|(subject, of)| (of.version(), DefinitionId::Of(subject.clone())));
    match extended.chain(required_version(&plan.steps)).max() {
        Some((version, name)) if !has_version(client, version).await => Err(Error::Refused(format!(
            "nothing was restored: the {name} needs cluster version {version}; upgrade all nodes"
        ))),
        _ => Ok(()),
    }
}

/// The highest cluster version that a written definition needs, if that is more than every restore needs.
fn required_version(steps: &[(CatalogEntry, Action)]) -> Option<(u32, DefinitionId)> {
    let written = steps.iter().filter(|(_, action)| matches!(action, Action::Create | Action::Replace));
    let versions = written.map(|(entry, _)| (version_of(&entry.definition), entry.definition.id()));
    versions.max().filter(|(version, _)| *version > BACKUP_VERSION)
}

/// The pools that can hold a project.
async fn pools<T: Transport>(client: &Client<T>) -> Result<BTreeSet<String>, Error> {
    let mut zones = BTreeMap::<_, BTreeSet<_>>::new();
    for node in client.health(HEALTH_DEADLINE).await?.nodes {
        zones.entry(node.pool).or_default().extend((node.state == NodeState::Active).then_some(node.info.zone));
    }
    Ok(zones.into_iter().filter(|(_, zones)| zones.len() >= 3).map(|(pool, _)| pool).collect())
}

/// Only what the plan replaces may be overwritten: the cluster refuses a definition that has appeared since.
fn catalog_requests(manifest: &Manifest, plan: &Plan) -> Vec<Extended<RestoreCatalog>> {
    let (mut requests, mut bytes) = (Vec::<Extended<RestoreCatalog>>::new(), 0);
    for (entry, action) in plan.steps.iter().filter(|(_, action)| matches!(action, Action::Create | Action::Replace)) {
        let mut entry = entry.clone();
        if let Definition::Source(source) = &mut entry.definition {
            source.start = placeholder(manifest);
        }
        let own = entry.definition.subject().and_then(|subject| plan.extensions.get_key_value(&subject));
        let extensions = ExtensionMap::from_iter(own.map(|(subject, of)| (subject.clone(), of.clone())));
        let (overwrite, size) = (*action == Action::Replace, entry.to_bytes().len() + extensions.to_bytes().len());
        bytes += size;
        match requests.last_mut() {
            Some(last) if last.base.overwrite == overwrite && bytes <= REQUEST_BYTES => {
                last.base.entries.push(entry);
                last.extensions.extend(extensions);
            }
            _ => {
                let request = RestoreCatalog { backup: manifest.id, overwrite, entries: vec![entry] };
                requests.push(Extended::new(request, extensions));
                bytes = size;
            }
        }
    }
    requests
}

async fn restore_rows<T: Transport>(
    client: &Client<T>,
    repository: &Repository,
    manifest: &Manifest,
    saved: &SavedGroup<'_>,
) -> Result<FeatureGroupId, Error> {
    let failed = |source| Error::Group { group: saved.data.name.clone(), source };
    let group = client.group(&saved.data.name).await.map_err(failed)?;
    let mut parts = repository.parts(manifest, saved.data).await?;
    // Consecutive files belong to one partition. A random order spreads the load.
    parts.sort_by_key(|(used, _)| used.file.random);
    let writes = stream::iter(&parts).map(async |part| {
        let rows = repository.live_rows(part).await?;
        client.restore_rows(group.definition(), &rows).await.map_err(failed)?;
        repository.progress.advance(rows.count() as u64);
        Ok::<_, Error>(())
    });
    writes.buffer_unordered(JOBS).try_collect::<()>().await?;
    Ok(group.definition().id)
}

#[cfg(test)]
mod tests {
    use stoa_protocol::catalog::ViewDefinition;
    use stoa_protocol::on_demand::OnDemand;
    use stoa_protocol::tagged::TaggedFields;

    use super::*;
    use crate::envelope::{open, seal};
    use crate::manifest::SavedCatalog;

    #[test]
    fn on_demand_features_need_a_newer_cluster_and_backup_format() {
        let on_demand = OnDemand { inputs: Vec::new(), features: Vec::new() };
        for (on_demand, version, format) in [(None, None, 1), (Some(on_demand), Some(13), 4)] {
            let (project, name, description) = ("shop".into(), "offers".into(), String::new());
            let view = ViewDefinition { project, name, version: 1, entities: vec![], features: vec![], description };
            let definition = Definition::of_view(view, on_demand);
            let entry = CatalogEntry { definition, group: None, about: None, grants: Vec::new(), keys: Vec::new() };
            let required = |action| required_version(&[(entry.clone(), action)]).map(|(version, _)| version);
            assert_eq!([Action::Create, Action::Replace, Action::Merge].map(required), [version, version, None]);
            let saved = SavedCatalog { entries: vec![entry], sources: Vec::new(), fields: TaggedFields::default() };
            assert_eq!(saved.format(), format);
            assert!(open("a", seal(format, "a", &saved.to_bytes(), None), None).is_ok());
        }
    }
}
