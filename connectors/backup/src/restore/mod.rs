//! Restores a backup: plans, verifies every file it needs, and only then writes definitions and rows.

mod access;
mod catalog;
mod certificates;
mod default_quota;
mod erased_entities;
mod erasures;
mod federation;
mod history;
mod later_revocations;
mod memory;
mod plan;
mod quotas;
mod rows;
mod selection;
mod sources;
mod training;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use stoa_catalog::version_of;
use stoa_client::{Client, HoldWatch};
use stoa_env::Transport;
use stoa_protocol::FeatureGroupId;
use stoa_protocol::about::{DefinitionId, FullName};
use stoa_protocol::backup::{BackupCommand, CatalogEntry, FinishRestore};
use stoa_protocol::catalog::Definition;
use stoa_protocol::extension::Extended;
use stoa_protocol::federation_status::FederationStatus;
use stoa_protocol::generation::Generations;
use stoa_protocol::placement::NodeState;
use stoa_protocol::versions::{BACKUP_VERSION, GENERATIONS_VERSION, ISOLATION_VERSION, LOADS_VERSION};
use xxhash_rust::xxh3::xxh3_64;

pub use self::access::AccessReport;
use self::access::{AccessChanges, AccessPlan};
use self::erasures::ErasurePlan;
pub use self::history::{PlannedTakeover, TakeoverDecision, decide_takeovers};
use self::later_revocations::LaterRevocations;
pub use self::plan::Action;
use self::plan::{Plan, Target};
pub use self::rows::GroupOutcome;
use self::rows::Rows;
use self::sources::Sources;
pub use self::sources::{Replay, SourceOutcome, has_version};
use crate::copies::relocation_since;
use crate::error::first_few;
use crate::manifest::{GroupData, SavedCatalog};
use crate::sources::{DEADLINE, Statuses, statuses};
use crate::{Error, Manifest, Phase, Repository};

const INSPECT: &str = "to inspect the backup, restore the feature group into a cluster outside the federation";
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
    /// Replace them. Feature groups switch to a new generation.
    Overwrite,
    /// Keep them. For each value, the newer event wins.
    Merge,
}

/// When replaced rows are deleted before the restored ones are written. There is then no rollback.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum InPlace {
    /// If they cannot be kept, as when both do not fit into memory.
    #[default]
    IfNeeded,
    /// Always, without a memory check.
    Always,
    /// Never. The restore is refused instead.
    Never,
}

/// Is called with the plan, before anything is written. Returns whether the archiver takes over the histories in it, or
/// an error that cancels the restore.
type Confirm<'a> = &'a (dyn Fn(&RestoreReport) -> Result<TakeoverDecision, Error> + Sync);

/// How to restore.
#[derive(Debug, Clone, Default)]
pub struct RestoreOptions {
    /// What to restore.
    pub selection: Selection,
    /// Projects and feature groups to leave out.
    pub exclude: Vec<Selection>,
    /// Another name for the selected feature group.
    pub rename: Option<FullName>,
    /// When to delete replaced rows first.
    pub in_place: InPlace,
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
    /// The feature groups that get rows.
    pub groups: Vec<GroupOutcome>,
    /// The sources of the restored feature groups.
    pub sources: Vec<SourceOutcome>,
    /// The number of named training sets of each view that is replaced by one with other features.
    pub deleted_training_sets: BTreeMap<FullName, u64>,
    /// The histories that need a confirmation to continue without further steps.
    pub takeovers: Vec<PlannedTakeover>,
    /// What is recorded about them. A dry run decides nothing.
    pub decision: TakeoverDecision,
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
    confirm: Confirm<'_>,
) -> Result<RestoreReport, Error> {
    // A project's backup also lists entities that it does not use.
    let options = &match (&options.selection, manifest.project.clone()) {
        (Selection::All, Some(name)) => RestoreOptions { selection: Selection::Project(name), ..options.clone() },
        _ => options.clone(),
    };
    // An interrupted copy of one feature group must not be resumed with the rows of another.
    let salt = options.rename.as_ref().map_or(0, |_| xxh3_64(options.selection.to_string().as_bytes()));
    let manifest = &Manifest { id: manifest.id ^ salt, ..manifest.clone() };
    let restore = Box::pin(run(client, repository, manifest, options, confirm));
    if options.dry_run {
        return restore.await;
    }
    let key = xxh3_64(format!("{} {}", client.map().cluster, options.selection).as_bytes());
    repository.pinned(manifest.number, key, restore).await
}

/// A plan, and the state that it is based on.
struct Prepared {
    saved: SavedCatalog,
    options: RestoreOptions,
    target: Target,
    federation: FederationStatus,
    access: AccessChanges,
    /// `None` if the cluster is too old to have any.
    generations: Option<Vec<Generations>>,
    /// The generations that an interrupted attempt has filled and switched to.
    switched: BTreeSet<FeatureGroupId>,
    statuses: Statuses,
    excluded: Vec<DefinitionId>,
    plan: Plan,
}

impl Prepared {
    /// Has no side effects and prints nothing.
    async fn new<T: Transport>(
        client: &Client<T>,
        repository: &Repository,
        (manifest, newest): (&Manifest, Option<&SavedCatalog>),
        options: &RestoreOptions,
    ) -> Result<Self, Error> {
        let mut saved = repository.catalog(manifest).await?;
        let Extended { base: catalog, extensions, .. } = client.export_catalog_extended(None).await?;
        let merges_aggregates = options.on_existing == OnExisting::Merge && has_version(client, LOADS_VERSION).await;
        let keeps_ungranted_views = has_version(client, ISOLATION_VERSION).await;
        let mut target =
            Target { catalog, extensions, merges_aggregates, keeps_ungranted_views, pools: pools(client).await? };
        let generations = match has_version(client, GENERATIONS_VERSION).await {
            true => Some(client.all_generations(DEADLINE).await?),
            false => None,
        };
        // Switching a second time would discard the rows from before the restore.
        let is_switched = |of: &&Generations| {
            of.is_unfinished
                && of.current.fill.is_some_and(|fill| fill.input == manifest.id)
                && !target.catalog.restoring.contains(&(of.current.id, manifest.id))
        };
        let switched = BTreeSet::from_iter(generations.iter().flatten().filter(is_switched).map(|of| of.current.id));
        target.catalog.restoring.extend(switched.iter().map(|id| (*id, manifest.id)));

        let excluded = selection::exclude(&mut saved, options)?;
        let federation = client.federation().await?;
        if options.rename.is_some() && federation.name != federation.home {
            let why =
                format!("--as would define a feature group, which only cluster {} can do; {INSPECT}", federation.home);
            return Err(Error::Refused(format!("nothing was restored: {why}")));
        }
        federation::keep_home_definitions(&mut saved, manifest, &target, &federation, |id| {
            options.selection.includes(id)
        })?;
        let access = AccessPlan::prepare(client, (&mut saved, newest), &target.catalog.entries, options).await?;
        let options =
            RestoreOptions { selection: selection::rename(&mut saved, &target.catalog, options)?, ..options.clone() };
        let mut plan = plan::plan(manifest, &saved.entries, &saved.extensions(), &target, &options)?;
        let access = access.narrow(&mut plan.steps)?;
        let statuses = statuses(client, &target.catalog).await?;
        Ok(Self { saved, options, target, federation, access, generations, switched, statuses, excluded, plan })
    }

    /// The definitions that are written, and the feature groups that get rows.
    fn written(&self) -> impl Iterator<Item = &(CatalogEntry, Action)> {
        self.plan.steps.iter().filter(|(_, action)| !matches!(action, Action::Keep | Action::Skip(_)))
    }

    fn groups(&self) -> impl Iterator<Item = (&Definition, &Action)> {
        self.written().filter(|(entry, _)| entry.group.is_some()).map(|(entry, action)| (&entry.definition, action))
    }

    fn sources<'a>(&'a self, manifest: &'a Manifest) -> Sources<'a> {
        Sources::plan(manifest, &self.saved, &self.plan.steps, &self.statuses)
    }

    fn report(
        &self,
        manifest: &Manifest,
        groups: Vec<GroupOutcome>,
        tombstones: u64,
        erasures: &ErasurePlan,
    ) -> RestoreReport {
        let planned = self.plan.steps.iter().map(|(entry, action)| (entry.definition.id(), action.clone()));
        let excluded = self.excluded.iter().map(|id| (id.clone(), Action::Skip("excluded".into())));
        let (rows, sources) = (groups.iter().map(|group| group.rows).sum(), self.sources(manifest).outcomes());
        RestoreReport {
            actions: planned.chain(excluded).collect(),
            groups,
            sources,
            deleted_training_sets: BTreeMap::new(),
            takeovers: Vec::new(),
            decision: TakeoverDecision::Undecided,
            access: self.access.report.clone(),
            warnings: erasures.warnings.clone(),
            rows,
            tombstones,
        }
    }
}

async fn run<T: Transport>(
    client: &Client<T>,
    repository: &Repository,
    manifest: &Manifest,
    given: &RestoreOptions,
    confirm: Confirm<'_>,
) -> Result<RestoreReport, Error> {
    let newest = repository.newest_after(manifest.number).await?;
    let later = LaterRevocations::read(repository, manifest.cluster, newest.as_ref().map(|of| &of.1)).await?;
    let prepare = || Prepared::new(client, repository, (manifest, Some(&later.catalog)), given);
    let prepared = prepare().await?;
    let Prepared { saved, options, target, federation, access, plan, .. } = &prepared;
    let filled = Vec::from_iter(prepared.written().map(|(entry, _)| entry.clone()));
    let groups = repository.groups(manifest, &filled)?;
    for GroupData { name, .. } in groups.iter().map(|group| group.data).filter(|data| !data.is_definition_only()) {
        if let Some(cluster) = name.split('/').next().and_then(|project| federation.elsewhere(project)) {
            let remedy = if options.rename.is_some() { INSPECT } else { "run the command with its seeds" };
            return Err(Error::Refused(format!(
                "nothing was restored: the rows of {name} are in cluster {cluster}; {remedy}"
            )));
        }
    }
    let damage = repository.verify_groups(manifest, &groups).await?;
    if !damage.is_empty() {
        let damage: Vec<String> = damage.iter().map(Error::to_string).collect();
        return Err(Error::Refused(format!(
            "nothing was restored:\n  {}\nSee `stoa backup list`, and choose another backup with --backup.",
            first_few(&damage, "\n  ")
        )));
    }
    plan.skipped_grants.iter().for_each(|grant| repository.progress.warn(&format!("skipping the {grant}")));
    prepared.sources(manifest).check_version(client).await?;
    let mut training = training::select(saved, &plan.steps, &target.catalog, &options.selection);
    training::relocate(&mut training, &relocation_since(client, manifest).await?);
    training::check_version(client, &plan.steps, &training).await?;
    check_version(client, plan).await?;
    let mut erasures = ErasurePlan::read(client, repository, (manifest, saved, &newest), &later, options).await?;
    erasures
        .narrow(client, repository, (manifest, saved), [&filled, &target.catalog.entries], &options.selection)
        .await?;
    let mut rows = Rows::plan(client, repository, manifest, &prepared, &groups).await?;
    let mut report =
        prepared.report(manifest, rows.outcomes(), groups.iter().map(|group| group.data.tombstones).sum(), &erasures);
    report.deleted_training_sets = training::deleted(client, &plan.steps, &target.catalog).await?;
    report.takeovers = history::plan(client, manifest, &prepared).await;
    if options.dry_run {
        return Ok(report);
    }
    repository.progress.pause();
    let decision = confirm(&report)?;

    // First, so that no erased row is restored, and a cluster that is too old for them stays unchanged.
    erasures.apply(client).await?;
    access.begin(client).await?;
    erasures.warnings.extend(certificates::restore(client, vec![&later.catalog, saved]).await?);
    later.continue_record(client, repository, manifest).await?;
    let locations =
        federation::Locations::plan(client, (manifest, saved), (target, federation), &plan.steps, &options.selection);
    let hold = HoldWatch::default();
    let write = Box::pin(async {
        repository.progress.start(Phase::Restoring, Some(report.rows + report.tombstones));
        let has_resumed = prepared.sources(manifest).resume_interrupted(client).await?;
        let switches = rows.stage().await?;
        // Staging can take hours. The plan must not undo the changes to access and sources of that time.
        let latest = match switches.is_empty() && !has_resumed {
            true => &prepared,
            false => &prepare().await?,
        };
        if !latest.groups().eq(prepared.groups()) {
            return Err(Error::Refused(
                "nothing was restored: feature groups changed meanwhile; run the command again".into(),
            ));
        }
        let sources = latest.sources(manifest);
        locations.restore(client, repository).await?;
        // A lease that was lost before the sources were paused has not resumed them.
        hold.take_longest_gap(client);
        sources.pause(client).await?;
        catalog::write(client, manifest, &latest.plan, &switches).await?;
        sources.hold(client).await?;
        default_quota::restore(client, repository, latest).await?;
        let finished = rows.finish().await?;
        let lost_hold = sources.lost_hold_problems(hold.take_longest_gap(client));
        client.restore_training_records(&training, DEADLINE).await?;
        sources.release(client).await?;
        latest.access.finish(client).await?;
        decide_takeovers(client, &report.takeovers, decision).await?;
        // All at once, so that an interrupted restore has no finished feature group that would count as a conflict.
        client.backup_command(&BackupCommand::FinishRestore(FinishRestore { groups: finished })).await?;
        if !lost_hold.is_empty() {
            return Err(Error::Refused(lost_hold.join("\n")));
        }
        let done = latest.report(manifest, rows.outcomes(), report.tombstones, &erasures);
        let (takeovers, deleted_training_sets) = (report.takeovers.clone(), report.deleted_training_sets.clone());
        Ok(RestoreReport { deleted_training_sets, takeovers, decision, ..done })
    });
    let written = match prepared.generations {
        Some(_) => {
            client.holding_watched(groups.iter().map(|group| group.name.clone()).collect(), &hold, write).await?
        }
        None => write.await,
    };
    written.map_err(|cause| match cause {
        Error::Refused(_) => cause,
        cause => Error::Incomplete { backup: manifest.number, cause: Box::new(cause) },
    })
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

#[cfg(test)]
mod tests {
    use stoa_protocol::Wire;
    use stoa_protocol::catalog::ViewDefinition;
    use stoa_protocol::on_demand::OnDemand;
    use stoa_protocol::tagged::TaggedFields;

    use super::*;
    use crate::envelope::{open, seal};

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
