//! Decides what happens to each definition, by rehearsing the restore on a copy of the target's catalog.

use std::collections::{BTreeMap, BTreeSet};

use stoa_catalog::federation::extends;
use stoa_catalog::{ApplyContext, Catalog};
use stoa_protocol::about::{About, DefinitionId, Subject};
use stoa_protocol::backup::{CatalogEntry, CatalogExport};
use stoa_protocol::catalog::{Definition, GrantDefinition};
use stoa_protocol::checks::Checks;
use stoa_protocol::evolution::evolve;
use stoa_protocol::extension::{ExtensionMap, Extensions, replacements};
use stoa_protocol::logging::{LOG_ENTITY, log_name};
use stoa_protocol::map::SHARED_POOL;
use stoa_protocol::memory_quota::MemoryQuota;
use stoa_protocol::on_demand::OnDemandView;
use stoa_protocol::versions::{ISOLATION_VERSION, SUPPORTED_VERSIONS};
use stoa_protocol::{ErrorBody, PartitionSetId};

use super::sources::placeholder;
use super::{OnExisting, RestoreOptions, Selection};
use crate::error::first_few;
use crate::{Error, Manifest};

/// What a restore does with a definition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// It is missing in the cluster.
    Create,
    /// It is overwritten. A feature group gets a new generation.
    Replace,
    /// The feature group stays, and the backup's rows are merged into it.
    Merge,
    /// An earlier restore of the same backup created the feature group and did not finish.
    Resume,
    /// The cluster's definition stays.
    Keep,
    /// It needs something that is neither selected nor in the cluster.
    Skip(String),
}

#[derive(Default)]
pub(super) struct Plan {
    /// In the order in which to apply them.
    pub steps: Vec<(CatalogEntry, Action)>,
    /// Grants that are left out.
    pub skipped_grants: Vec<String>,
    /// The extensions to send with the definitions that are created or replaced.
    pub extensions: ExtensionMap,
}

/// The cluster to restore into.
pub(super) struct Target {
    pub catalog: CatalogExport,
    pub extensions: ExtensionMap,
    /// The pools that have nodes in three zones.
    pub pools: BTreeSet<String>,
    /// Whether it can add rows to a live feature group with aggregates.
    pub merges_aggregates: bool,
    /// Whether it can have a view whose grant was revoked.
    pub keeps_ungranted_views: bool,
}

pub(super) fn plan(
    manifest: &Manifest,
    saved: &[CatalogEntry],
    saved_extensions: &ExtensionMap,
    target: &Target,
    options: &RestoreOptions,
) -> Result<Plan, Error> {
    let existing: BTreeMap<_, _> = target.catalog.entries.iter().map(|entry| (entry.definition.id(), entry)).collect();
    let mut rehearsal = Rehearsal::new(target)?;
    let abouts = saved.iter().filter_map(|entry| entry.about.as_ref());
    let closed = abouts.filter(|about| about.access.is_some()).map(|about| &about.subject).collect();
    let without_rows = manifest.groups.iter().filter(|group| group.is_definition_only());
    let without_rows: BTreeSet<_> = without_rows.map(|group| Some(group.position.group)).collect();
    let (mut plan, mut conflicts) = (Plan::default(), Vec::new());
    for mut entry in select(saved, &options.selection)? {
        let id = entry.definition.id();
        if let Some(about) = entry.about.as_mut().filter(|_| options.ignore_pools) {
            about.pool = None;
        }
        entry.about.take_if(|about| about.is_empty());
        let mut extensions =
            replacements([&entry.definition], |of| [target.extensions.get(of), saved_extensions.get(of)]);
        for (subject, restored) in &mut extensions {
            keep_checks(&entry.definition, target.extensions.get(subject), restored);
            target.extensions.get(subject).into_iter().for_each(|current| keep_memory_quota(current, restored));
        }
        let action = match existing.get(&id) {
            None => Ok(Action::Create),
            Some(old) if old.group.is_some_and(|group| target.catalog.restoring.contains(&(group, manifest.id))) => {
                Ok(Action::Resume)
            }
            Some(_) if without_rows.contains(&entry.group) => Ok(Action::Keep),
            // An interrupted restore left it half defined.
            Some(CatalogEntry { definition: Definition::Source(old), .. }) if old.start == placeholder(manifest) => {
                Ok(Action::Replace)
            }
            Some(old) => resolve(&entry, old, saved_extensions, target, options).map_err(|why| {
                match target.catalog.restoring.iter().any(|(group, _)| Some(*group) == old.group) {
                    true => format!("{why}, partly restored from another backup; finish that restore with --backup"),
                    false => why,
                }
            }),
        };
        let action = action.and_then(|action| {
            rehearsal.check_protection(&entry, &action, &closed)?;
            if !matches!(action, Action::Create | Action::Replace) {
                return Ok(action);
            }
            check_placement(&entry, target)?;
            check_log(&entry, saved, &existing)?;
            for extensions in extensions.values() {
                extensions.check(&entry.definition).map_err(|error| format!("cannot be restored: {error}"))?;
            }
            if action == Action::Create && matches!(entry.definition, Definition::Project(_)) {
                entry.grants.extend(rehearsal.grants_to(saved, &options.selection));
            }
            for grant in entry.grants.extract_if(.., |grant| {
                rehearsal.catalog.project(&grant.to).is_none()
                    && id != DefinitionId::Of(Subject::Project(grant.to.clone()))
            }) {
                plan.skipped_grants.push(format!("{}: that project does not exist", DefinitionId::Grant(grant)));
            }
            match (rehearsal.apply(&entry), &entry.definition) {
                (Ok(()), _) => {
                    plan.extensions.extend(extensions);
                    Ok(action)
                }
                // It may read another project's features.
                (Err(error), Definition::View(view) | Definition::OnDemandView(OnDemandView { view, .. }))
                    if view.features.iter().any(|of| of.project != view.project) =>
                {
                    Ok(Action::Skip(error.message))
                }
                (Err(error), Definition::View(_) | Definition::OnDemandView(_) | Definition::Source(_))
                    if options.on_existing == OnExisting::Merge =>
                {
                    Ok(Action::Skip(error.message))
                }
                (Err(error), _) => Err(format!("cannot be restored: {}", error.message)),
            }
        });
        match action {
            Ok(action) => plan.steps.push((entry, action)),
            Err(why) => conflicts.push(format!("{id} {why}")),
        }
    }
    if conflicts.is_empty() {
        return Ok(plan);
    }
    let hint = match options.on_existing == OnExisting::Refuse && conflicts.iter().any(|why| why.contains(EXISTS)) {
        true => "\nUse --overwrite to replace what exists, or --merge to keep it and add the backup's rows.",
        false => "",
    };
    Err(Error::Refused(format!("nothing was restored:\n  {}{hint}", first_few(&conflicts, "\n  "))))
}

const EXISTS: &str = "already exists";

/// The selected entries and those that they need.
fn select(saved: &[CatalogEntry], selection: &Selection) -> Result<Vec<CatalogEntry>, Error> {
    let is_selected = |entry: &&CatalogEntry| selection.includes(&entry.definition.id());
    let mut needed = BTreeSet::new();
    for entry in saved.iter().filter(is_selected) {
        match &entry.definition {
            Definition::Group(group) => {
                needed.extend([Subject::Project(group.project.clone()), Subject::Entity(group.entity.clone())]);
            }
            Definition::View(view) | Definition::OnDemandView(OnDemandView { view, .. }) => {
                needed.extend(view.entities.iter().map(|of| Subject::Entity(of.entity.clone())))
            }
            _ => {}
        }
    }
    for entry in saved {
        if let Definition::Source(source) = &entry.definition
            && selection.includes(&DefinitionId::Of(Subject::Group(source.group.clone())))
        {
            needed.insert(Subject::Source(source.full_name()));
        }
    }
    let wanted = match selection {
        Selection::All => return Ok(saved.to_vec()),
        Selection::Project(name) => Subject::Project(name.clone()),
        Selection::Group(name) => Subject::Group(name.clone()),
    };
    let subjects = saved.iter().filter_map(|entry| subject(entry.definition.id()));
    if !subjects.clone().any(|subject| subject == wanted) {
        let alike = subjects.filter(|subject| std::mem::discriminant(subject) == std::mem::discriminant(&wanted));
        let alike: Vec<String> = alike.map(|subject| subject.to_string()).collect();
        return Err(Error::Refused(format!("the backup has no {wanted}; it has: {}", first_few(&alike, ", "))));
    }
    let is_needed = |entry: &CatalogEntry| subject(entry.definition.id()).is_some_and(|of| needed.contains(&of));
    Ok(saved.iter().filter(|entry| is_selected(entry) || is_needed(entry)).cloned().collect())
}

fn subject(id: DefinitionId) -> Option<Subject> {
    if let DefinitionId::Of(subject) = id { Some(subject) } else { None }
}

impl Selection {
    pub(super) fn includes(&self, id: &DefinitionId) -> bool {
        match (self, &id.clone().document()) {
            (Self::All, _) => true,
            (Self::Project(name), DefinitionId::Of(subject)) => subject.project() == Some(name),
            (Self::Group(name), DefinitionId::Of(Subject::Group(group))) => name == group,
            _ => false,
        }
    }
}

/// The checks that were added after bad rows must survive the restore that removes those rows.
fn keep_checks(definition: &Definition, current: Option<&Extensions>, restored: &mut Extensions) {
    let Definition::Group(group) = definition else { return };
    let mut checks: Checks = current.and_then(|of| of.value().ok()?).unwrap_or_default();
    checks.all.retain(|check| check.fits(&group.features).is_ok());
    if !checks.all.is_empty() {
        restored.set(&checks);
    }
}

/// A memory quota that was raised to make room for a restore must survive it.
fn keep_memory_quota(current: &Extensions, restored: &mut Extensions) {
    if MemoryQuota::bytes_of(current) > MemoryQuota::bytes_of(restored) {
        restored.remove::<MemoryQuota>();
        restored.keep::<MemoryQuota>(current);
    }
}

/// Whether the extensions of a definition are those of the backup, apart from a raised memory quota.
fn has_saved_extensions(saved: Option<&Extensions>, current: Option<&Extensions>) -> bool {
    let (mut saved, current) = (saved.cloned().unwrap_or_default(), current.cloned().unwrap_or_default());
    if saved.has::<MemoryQuota>() {
        keep_memory_quota(&current, &mut saved);
    }
    saved == current
}

/// What to do with a definition whose name is taken.
fn resolve(
    saved: &CatalogEntry,
    old: &CatalogEntry,
    saved_extensions: &ExtensionMap,
    target: &Target,
    options: &RestoreOptions,
) -> Result<Action, String> {
    match (&saved.definition, &old.definition, options.on_existing) {
        // Other projects may use an entity, so it is never replaced.
        (Definition::Entity(in_backup), Definition::Entity(in_cluster), _) => {
            let is_same = (&in_backup.keys, in_backup.partition_by) == (&in_cluster.keys, in_cluster.partition_by);
            if is_same { Ok(Action::Keep) } else { Err("has different keys in the cluster".into()) }
        }
        _ if !options.selection.includes(&saved.definition.id()) => Ok(Action::Keep),
        // A backup has no rows of a log, and a restore does not undo what was served.
        (Definition::Group(in_backup), Definition::Group(in_cluster), _)
            if [in_backup, in_cluster].iter().all(|of| of.entity == LOG_ENTITY)
                && extends(&in_cluster.features, &in_backup.features)
                && target.catalog.restoring.iter().all(|(group, _)| Some(*group) != old.group) =>
        {
            Ok(Action::Keep)
        }
        (Definition::Group(in_backup), Definition::Group(in_cluster), OnExisting::Merge)
            if target.merges_aggregates
                && saved.definition.has_aggregates()
                && in_backup.entity == in_cluster.entity
                && extends(&in_cluster.features, &in_backup.features)
                && target.catalog.restoring.iter().all(|(group, _)| Some(*group) != old.group) =>
        {
            Ok(Action::Merge)
        }
        (in_backup, in_cluster, OnExisting::Merge) if in_backup.has_aggregates() || in_cluster.has_aggregates() => {
            let why = "has aggregates, which cannot be merged; --group and --overwrite would replace them, and \
                lose the events that the backup lacks";
            if matches!(options.selection, Selection::Group(_)) {
                Err(why.into())
            } else {
                Ok(Action::Skip(format!("it {why}")))
            }
        }
        (Definition::Group(in_backup), Definition::Group(in_cluster), OnExisting::Merge) => {
            let shared = &in_cluster.features[..in_cluster.features.len().min(in_backup.features.len())];
            match evolve(&in_backup.features, shared, 2) {
                Err(why) => Err(format!("has a schema that does not extend the backup's: {why}")),
                Ok(_) if in_backup.entity != in_cluster.entity => Err("has another entity in the cluster".into()),
                Ok(_) => Ok(Action::Merge),
            }
        }
        (_, _, OnExisting::Merge) => Ok(Action::Keep),
        (Definition::Group(_), _, OnExisting::Refuse) => Err(EXISTS.into()),
        (Definition::Group(_), _, OnExisting::Overwrite) => Ok(Action::Replace),
        _ if (&saved.definition, &saved.about) == (&old.definition, &old.about)
            && saved
                .definition
                .subject()
                .is_none_or(|of| has_saved_extensions(saved_extensions.get(&of), target.extensions.get(&of)))
            && saved.keys.iter().all(|key| old.keys.contains(key)) =>
        {
            Ok(Action::Keep)
        }
        (_, _, OnExisting::Overwrite) => Ok(Action::Replace),
        (_, _, OnExisting::Refuse) => Err(format!("{EXISTS} and differs from the backup")),
    }
}

/// A restore keeps the rows of a log, so they must not get another view.
fn check_log(
    entry: &CatalogEntry,
    saved: &[CatalogEntry],
    existing: &BTreeMap<DefinitionId, &CatalogEntry>,
) -> Result<(), String> {
    let id = entry.definition.id();
    let DefinitionId::Of(Subject::View(view)) = &id else { return Ok(()) };
    let name = log_name(view);
    let log = existing.get(&DefinitionId::Of(Subject::Group(name.clone())));
    let Some(log) = log.filter(|of| matches!(&of.definition, Definition::Group(group) if group.entity == LOG_ENTITY))
    else {
        return Ok(());
    };
    // A restored log has a new ID, and one that has gained columns has another definition.
    let is_same_log = |of: &CatalogEntry| {
        of.definition == log.definition || (of.definition.id() == log.definition.id() && of.group == log.group)
    };
    match existing.get(&id) {
        Some(old) if old.definition != entry.definition => Err(format!(
            "differs from the backup, and its log has the rows of the current definition; first remove its `logging` \
             and run `stoa drop group {name} --yes`"
        )),
        None if !saved.iter().any(is_same_log) => {
            Err(format!("has a log with the rows of another definition; first run `stoa drop group {name} --yes`"))
        }
        _ => Ok(()),
    }
}

fn check_placement(entry: &CatalogEntry, target: &Target) -> Result<(), String> {
    let Some(about) = &entry.about else { return Ok(()) };
    if about.access.is_some() && !target.catalog.is_administrator {
        return Err("has access rules, so only the administrator can restore it".into());
    }
    match about.pool.as_ref().filter(|pool| !target.pools.contains(*pool)) {
        Some(pool) => Err(format!("needs pool {pool} in three zones; start its nodes, or use --ignore-pools")),
        None => Ok(()),
    }
}

/// The target's catalog, with the steps so far.
struct Rehearsal<'a> {
    catalog: Catalog,
    sets: BTreeMap<&'a str, PartitionSetId>,
    next_id: u64,
    cluster_version: u32,
}

impl<'a> Rehearsal<'a> {
    fn new(target: &'a Target) -> Result<Self, Error> {
        let used = target.catalog.entries.iter().filter_map(|entry| entry.about.as_ref()?.pool.as_deref());
        let pools = target.pools.iter().map(String::as_str).chain(used).chain([SHARED_POOL]);
        let sets = pools.zip((1..).map(PartitionSetId)).collect();
        let mut rehearsal =
            Self { catalog: Catalog::default(), sets, next_id: 1, cluster_version: SUPPORTED_VERSIONS.1 };
        for entry in &target.catalog.entries {
            rehearsal.apply(entry).map_err(|error| {
                Error::Refused(format!("cannot read {} of the cluster: {}", entry.definition.id(), error.message))
            })?;
        }
        if !target.keeps_ungranted_views {
            rehearsal.cluster_version = ISOLATION_VERSION - 1;
        }
        Ok(rehearsal)
    }

    fn apply(&mut self, entry: &CatalogEntry) -> Result<(), ErrorBody> {
        let mut around =
            ApplyContext { cluster_version: self.cluster_version, sets: self.sets.clone(), next_id: &mut self.next_id };
        let mut changed = self.catalog.clone();
        changed.restore(entry, &mut around).map(|()| self.catalog = changed)
    }

    /// Rows must not end up with less protection than they had because the cluster's definitions are kept.
    fn check_protection(
        &self,
        entry: &CatalogEntry,
        action: &Action,
        closed: &BTreeSet<&Subject>,
    ) -> Result<(), String> {
        let Definition::Group(group) = &entry.definition else { return Ok(()) };
        let project = Subject::Project(group.project.clone());
        if closed.contains(&project) && self.catalog.about(&project).is_none_or(|about| about.access.is_none()) {
            return Err(format!("was closed, but {project} is open in the cluster; give it access rules first"));
        }
        let Some(saved) = entry.about.as_ref().filter(|_| *action == Action::Merge) else { return Ok(()) };
        let personal = |about: &About| -> BTreeSet<String> {
            about.features.iter().filter(|of| of.personal == Some(true)).map(|of| of.name.clone()).collect()
        };
        let mut protected = self.catalog.about(&saved.subject).map(personal).unwrap_or_default();
        // The values of a dropped feature are not restored.
        let current = self.catalog.group_named(&group.project, &group.name, group.version);
        let features = group.features.iter().chain(current.into_iter().flat_map(|of| &of.definition.features));
        protected.extend(features.filter(|of| of.dropped).map(|of| of.name.clone()));
        match personal(saved).difference(&protected).next() {
            Some(name) => {
                Err(format!("has {name} marked as personal only in the backup; mark it in the cluster first"))
            }
            None => Ok(()),
        }
    }

    /// The grants that a project had received from feature groups which are in the cluster and not being restored.
    fn grants_to(&self, saved: &[CatalogEntry], selection: &Selection) -> Vec<GrantDefinition> {
        let Selection::Project(name) = selection else { return Vec::new() };
        let received = saved.iter().flat_map(|entry| &entry.grants).filter(|grant| grant.to == *name);
        let exists =
            |grant: &&GrantDefinition| self.catalog.group_named(&grant.project, &grant.group, grant.version).is_some();
        received.filter(exists).cloned().collect()
    }
}
