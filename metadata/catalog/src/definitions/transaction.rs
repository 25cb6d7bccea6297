//! Catalog transactions: atomic changes to several definitions, with preconditions for optimistic concurrency control.

use std::collections::BTreeMap;

use stoa_planted::planted;
use stoa_protocol::about::{About, DefinitionId, Deprecated, Subject};
use stoa_protocol::catalog::{Definition, FeatureView, GrantDefinition};
use stoa_protocol::change::ChangeRequest;
use stoa_protocol::extension::{ExtensionMap, Extensions};
use stoa_protocol::history::HistorySetting;
use stoa_protocol::versions::ISOLATION_VERSION;
use stoa_protocol::{ErrorBody, ErrorCode};

use crate::context::ApplyContext;
use crate::error::{bad_request, name_list, no_feature, reject};
use crate::state::Catalog;

/// The numbers of definitions that a transaction has affected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct TransactionCounts {
    /// Definitions that were created or changed.
    pub changed: u32,
    /// Definitions that already existed unchanged.
    pub unchanged: u32,
    /// Definitions that were deleted.
    pub gone: u32,
}

impl Catalog {
    /// All definitions, in dependency order.
    pub fn definitions(&self) -> impl Iterator<Item = Definition> + '_ {
        self.definitions_from(0)
    }

    /// As [`Self::definitions`], without the first `skip`. The skipped definitions are not cloned.
    pub fn definitions_from(&self, skip: usize) -> impl Iterator<Item = Definition> + '_ {
        let mut left = skip;
        let [projects, entities, groups, grants, views] = self.sizes().map(|size| {
            let skipped = left.min(size);
            left -= skipped;
            skipped
        });
        let projects = self.projects().skip(projects).cloned().map(Definition::Project);
        let entities = self.entities().skip(entities).cloned().map(Definition::Entity);
        let groups = self.groups().skip(groups).map(|known| Definition::Group(known.definition.clone()));
        let grants = self.grants().skip(grants).cloned().map(Definition::Grant);
        let views = self.views().skip(views).map(|known| known.to_definition());
        let sources = self.sources().skip(left).map(|known| Definition::Source(known.definition.clone()));
        let left = left.saturating_sub(self.sources.len());
        let annotations = self.annotations.values().skip(left).map(|about| Definition::About(about.as_ref().clone()));
        let left = left.saturating_sub(self.annotations.len());
        let histories = self.histories().skip(left).map(|known| Definition::History(known.definition.clone()));
        let left = left.saturating_sub(self.histories.len());
        let locations = self.locations().skip(left).map(|known| Definition::Location(known.definition.clone()));
        let parts = annotations.chain(histories).chain(locations);
        projects.chain(entities).chain(groups).chain(grants).chain(views).chain(sources).chain(parts)
    }

    /// One definition, as it was submitted.
    pub fn definition(&self, id: &DefinitionId) -> Option<Definition> {
        match id {
            DefinitionId::Of(Subject::Project(name)) => self.project(name).cloned().map(Definition::Project),
            DefinitionId::Of(Subject::Entity(name)) => self.entity(name).cloned().map(Definition::Entity),
            DefinitionId::Of(Subject::Group(name)) => {
                let known = self.group_named(&name.project, &name.name, name.version)?;
                Some(Definition::Group(known.definition.clone()))
            }
            DefinitionId::Of(Subject::View(name)) => {
                let known = self.view_named(&name.project, &name.name, name.version)?;
                Some(known.to_definition())
            }
            DefinitionId::Of(Subject::Source(name)) => Some(Definition::Source(self.source(name)?.definition.clone())),
            DefinitionId::Grant(grant) => self.has_grant(grant).then(|| Definition::Grant(grant.clone())),
            DefinitionId::About(subject) => self.about(subject).cloned().map(Definition::About),
            DefinitionId::History(name) => Some(Definition::History(self.history_named(name)?.definition.clone())),
            DefinitionId::Location(project) => {
                Some(Definition::Location(self.locations.get(project)?.definition.clone()))
            }
        }
    }

    /// The annotations of a subject, if it has any.
    pub fn about(&self, subject: &Subject) -> Option<&About> {
        self.annotations.get(subject).map(AsRef::as_ref)
    }

    /// The deprecation notice of a subject, if it has one.
    pub fn deprecation(&self, subject: &Subject) -> Option<&Deprecated> {
        self.about(subject)?.deprecated.as_ref()
    }

    /// All deprecated subjects, each with its notice.
    pub fn deprecations(&self) -> impl Iterator<Item = (&Subject, &Deprecated)> {
        self.annotations.values().filter_map(|about| Some((&about.subject, about.deprecated.as_ref()?)))
    }

    /// Applies a transaction. After an error it may be partly applied, so the caller must work on a copy.
    ///
    /// # Errors
    /// [`ErrorCode::Conflict`] if a precondition fails or a deleted definition is still in use, or the error of an
    /// invalid definition.
    pub fn change(
        &mut self,
        request: &ChangeRequest,
        context: &mut ApplyContext<'_>,
    ) -> Result<TransactionCounts, ErrorBody> {
        self.change_extended(request, &ExtensionMap::new(), context)
    }

    /// As [`Self::change`], with extensions. If a definition has an entry in `extensions`, its precondition also covers
    /// its current extensions.
    ///
    /// # Errors
    /// As [`Self::change`] and [`Self::set_extensions`].
    pub fn change_extended(
        &mut self,
        request: &ChangeRequest,
        extensions: &ExtensionMap,
        context: &mut ApplyContext<'_>,
    ) -> Result<TransactionCounts, ErrorBody> {
        let entry = |definition: &Definition| extensions.get_key_value(&definition.subject()?);
        let fingerprint = |id: &DefinitionId| {
            let Some(known) = self.definition(id) else { return 0 };
            let replaced = entry(&known).and_then(|(subject, _)| self.extensions(subject));
            known.fingerprint() ^ replaced.map_or(0, Extensions::fingerprint)
        };
        // A precondition does not fail if the definition is already in its requested state, because this may be a retry
        // after a lost response.
        let wanted = request.definitions.iter().map(|definition| match definition {
            Definition::About(about) => {
                let about = about.over(self.about(&about.subject));
                (definition.id(), if about.is_empty() { 0 } else { Definition::About(about).fingerprint() })
            }
            Definition::History(history) if history.setting == HistorySetting::Off => (definition.id(), 0),
            _ => {
                (definition.id(), definition.fingerprint() ^ entry(definition).map_or(0, |(_, new)| new.fingerprint()))
            }
        });
        let wanted: BTreeMap<DefinitionId, u64> = wanted.chain(request.gone.iter().map(|id| (id.clone(), 0))).collect();
        // The caller controls the number of preconditions. Bound the work by deduplicating them and rejecting unrelated
        // ones.
        let seen: BTreeMap<&DefinitionId, u64> = request.seen.iter().map(|seen| (&seen.id, seen.fingerprint)).collect();
        if let Some(unrelated) = seen.keys().find(|id| !wanted.contains_key(id)) {
            return bad_request(format!("{unrelated} has a precondition but is not part of the change"));
        }
        let is_stale = |(id, seen): &(&&DefinitionId, &u64)| {
            let now = fingerprint(id);
            now != **seen && wanted.get(**id) != Some(&now)
        };
        if let Some(other) = seen.iter().find(is_stale) {
            let message = format!("{} was modified concurrently; review it and try again", other.0);
            return reject(ErrorCode::Conflict, message);
        }
        for id in &request.gone {
            if let DefinitionId::Of(project @ Subject::Project(_)) = id {
                self.revoke_all(project, context.cluster_version);
            }
        }
        // Delete dependents before their dependencies: views and sources first, and projects last.
        let mut deleted: Vec<&DefinitionId> = request.gone.iter().collect();
        deleted.sort_by_key(|id| match id {
            DefinitionId::Of(Subject::View(_) | Subject::Source(_)) => 0,
            DefinitionId::About(_) | DefinitionId::History(_) => 1,
            DefinitionId::Grant(_) => 2,
            DefinitionId::Of(Subject::Group(_)) => 3,
            DefinitionId::Of(Subject::Entity(_)) => 4,
            DefinitionId::Of(Subject::Project(_)) => 5,
            DefinitionId::Location(_) => 6,
        });
        let first = deleted.partition_point(|id| matches!(id, DefinitionId::Of(Subject::View(_) | Subject::Source(_))));
        let mut counts = TransactionCounts::default();
        for id in &deleted[..first] {
            counts.gone += u32::from(self.remove(id)?);
        }
        self.drop_blocking_views(&[], &request.gone, context.cluster_version);
        let definitions = match planted!(HalfChange) {
            true => &request.definitions[..request.definitions.len().div_ceil(2)],
            false => &request.definitions[..],
        };
        let before = self.clone();
        (counts.changed, counts.unchanged) = self.define(definitions, context)?;
        for definition in definitions {
            counts.changed += u32::from(self.set_extensions(definition, extensions)?);
        }
        self.assign_streams(&before, definitions, context)?;
        for id in &deleted[first..] {
            let existed = self.remove(id)?;
            if let DefinitionId::Grant(grant) = id
                && existed
                && context.cluster_version < ISOLATION_VERSION
            {
                self.check_grant_unused(grant)?;
            }
            counts.gone += u32::from(existed);
        }
        for id in deleted {
            if let DefinitionId::About(Subject::Project(project)) = id {
                self.check_in_pool(project, context)?;
            }
        }
        Ok(counts)
    }

    /// Deletes a definition, unless it is in use. Returns whether it existed.
    pub(crate) fn remove(&mut self, id: &DefinitionId) -> Result<bool, ErrorBody> {
        if self.definition(id).is_none() {
            return Ok(false);
        }
        match id {
            DefinitionId::Of(Subject::View(name)) => {
                let found = self.view_named(&name.project, &name.name, name.version).map(|known| known.view.id);
                return found.map_or(Ok(false), |view| self.drop_view(view));
            }
            DefinitionId::Of(Subject::Group(name)) => {
                let found = self.group_named(&name.project, &name.name, name.version).map(|known| known.group.id);
                return Ok(found.map_or(Ok(0), |group| self.drop_group(group))? > 0);
            }
            DefinitionId::Of(Subject::Project(name)) => {
                let groups = self.groups().filter(|known| known.group.project == *name);
                let views = self.views().filter(|known| known.view.project == *name);
                let has = groups.map(|known| known.group.full_name()).chain(views.map(|known| known.view.full_name()));
                check_unused(id, "has", has.collect())?;
                let granted = self.grants().filter(|grant| grant.to == *name);
                let granted = granted.map(|grant| DefinitionId::Grant(grant.clone()).to_string());
                check_unused(id, "reads", granted.collect())?;
                self.remove_project(name);
            }
            DefinitionId::Of(Subject::Entity(name)) => {
                let groups = self.groups().filter(|known| known.group.entity.name == *name);
                let views = self.views().filter(|known| known.definition.entities.iter().any(|e| e.entity == *name));
                let of = groups.map(|known| known.group.full_name()).chain(views.map(|known| known.view.full_name()));
                check_unused(id, "is used by", of.collect())?;
                self.remove_entity(name);
            }
            DefinitionId::Of(Subject::Source(name)) => self.remove_source(name),
            DefinitionId::Grant(grant) => self.remove_grant(grant),
            DefinitionId::About(subject) => self.put_about(About::nothing(subject.clone())),
            DefinitionId::Location(_) => return bad_request(format!("the {id} can be changed, but not deleted")),
            DefinitionId::History(name) => {
                let group = self.find_group(&name.project, &name.name, name.version)?.id;
                self.histories.remove(&group);
            }
        }
        Ok(true)
    }

    /// Fails if a view reads a feature that is no longer granted after this grant was removed.
    fn check_grant_unused(&self, deleted: &GrantDefinition) -> Result<(), ErrorBody> {
        let group = self.find_group(&deleted.project, &deleted.group, deleted.version)?;
        let reads_more = |view: &&FeatureView| view.project == deleted.to && !self.ungranted(view, group).is_empty();
        let views = self.readers(group.id).map(|known| &known.view).filter(reads_more).map(FeatureView::full_name);
        check_unused(&DefinitionId::Grant(deleted.clone()), "is required by", views.collect())
    }

    pub(crate) fn define_about(&mut self, about: &About) -> Result<bool, ErrorBody> {
        about.check().or_else(bad_request)?;
        if self.definition(&DefinitionId::Of(about.subject.clone())).is_none() {
            return reject(ErrorCode::NotFound, format!("there is no {}; define it first", about.subject));
        }
        if let Subject::Group(name) = &about.subject {
            let group = self.find_group(&name.project, &name.name, name.version)?;
            let unknown =
                about.features.iter().find(|annotation| !group.features.iter().any(|f| f.name == annotation.name));
            unknown.map_or(Ok(()), |annotation| no_feature(group, &annotation.name))?;
        }
        let about = about.over(self.about(&about.subject));
        let same = self.about(&about.subject).map_or(about.is_empty(), |known| *known == about);
        if !same {
            self.put_about(about);
        }
        Ok(!same)
    }
}

fn check_unused(id: &DefinitionId, relation: &str, others: Vec<String>) -> Result<(), ErrorBody> {
    if others.is_empty() {
        return Ok(());
    }
    let others = name_list(others.iter().map(String::as_str));
    reject(ErrorCode::Conflict, format!("cannot delete {id}: it {relation} {others}"))
}

#[cfg(test)]
mod tests {
    use stoa_protocol::PartitionSetId;
    use stoa_protocol::about::FullName;
    use stoa_protocol::access::{Access, ApiKey, Role};
    use stoa_protocol::change::Precondition;
    use stoa_protocol::revocation::Effect;

    use super::*;
    use crate::test_support::{TestCatalog, group, state, view};

    fn change(state: &mut TestCatalog, request: &ChangeRequest) -> Result<TransactionCounts, ErrorBody> {
        let mut next = state.clone();
        let TestCatalog { catalog, cluster_version, next_id } = &mut next;
        let mut context =
            ApplyContext { cluster_version: *cluster_version, sets: [("shared", PartitionSetId(1))].into(), next_id };
        let changed = catalog.change(request, &mut context)?;
        *state = next;
        state.assert_round_trip();
        Ok(changed)
    }

    fn request_for(definitions: Vec<Definition>, deleted: Vec<DefinitionId>) -> ChangeRequest {
        ChangeRequest { definitions, gone: deleted, seen: Vec::new() }
    }

    fn all() -> Vec<Definition> {
        let grant = GrantDefinition {
            project: "crm".into(),
            group: "profile".into(),
            version: 1,
            features: vec!["age".into()],
            to: "shop".into(),
        };
        let about = |subject| About { owner: "team crm".into(), ..About::nothing(subject) };
        let read = Definition::View(view("age"));
        let DefinitionId::Of(subject) = read.id() else { unreachable!("a view") };
        let ranked = About { models: vec!["ranker@3".into()], ..about(subject) };
        let profile = Definition::Group(group(&["age", "income"]));
        let DefinitionId::Of(subject) = profile.id() else { unreachable!("a group") };
        vec![profile, Definition::Grant(grant), read, Definition::About(about(subject)), Definition::About(ranked)]
    }

    #[test]
    fn reapplying_an_export_changes_nothing_and_deletion_is_atomic() {
        let mut state = state();
        assert_eq!(
            change(&mut state, &request_for(all(), vec![])).unwrap(),
            TransactionCounts { changed: 5, unchanged: 0, gone: 0 }
        );
        let exported: Vec<Definition> = state.catalog.definitions().collect();
        assert_eq!(exported.len(), 8);
        let before = state.clone();
        let again = change(&mut state, &request_for(exported.clone(), vec![])).unwrap();
        assert_eq!((again, &state), (TransactionCounts { changed: 0, unchanged: 8, gone: 0 }, &before));

        let ids: Vec<DefinitionId> = exported.iter().map(Definition::id).collect();
        let refused = change(&mut state, &request_for(vec![], ids.clone())).unwrap_err();
        assert!(refused.message.contains("is read by models (ranker@3)"), "{refused}");
        let cleared = exported.iter().filter_map(|definition| match definition {
            Definition::About(about) => Some(Definition::About(About::nothing(about.subject.clone()))),
            _ => None,
        });
        assert_eq!(change(&mut state, &request_for(cleared.collect(), vec![])).unwrap().changed, 2);
        assert_eq!(change(&mut state, &request_for(vec![], ids)).unwrap().gone, 6);
        assert_eq!(state.catalog, Catalog::default());
    }

    #[test]
    fn a_deleted_project_returns_from_a_rollback_without_its_roles_and_api_keys() {
        let (project, anna) = (Subject::Project("crm".into()), crate::Principal::Certificate("anna".into()));
        let mut saved = TestCatalog { cluster_version: stoa_protocol::versions::RECOVERY_VERSION, ..state() };
        let access = Some(Access { readers: vec!["anna".into()], ..Access::default() });
        saved.catalog.put_about(About { access, ..About::nothing(project.clone()) });
        let (prefix, name, hash) = ("prefix".to_owned(), "app".into(), vec![0; 32]);
        let key = ApiKey { prefix, name, project: "crm".into(), role: Role::Reader, hash, expires_us: None };
        saved.catalog.keys.insert(key.prefix.clone(), key.into());
        assert!(saved.catalog.role(&anna, "crm").is_some());

        let (mut later, request) = (saved.clone(), request_for(vec![], vec![DefinitionId::Of(project)]));
        let mut context = ApplyContext { cluster_version: later.cluster_version, sets: [].into(), next_id: &mut 1 };
        later.catalog.change(&request, &mut context).unwrap();
        later.catalog.record_revocations(&saved.catalog, later.cluster_version);
        let recorded = Vec::from_iter(later.catalog.revocations(None).cloned());
        saved.catalog.merge_revocations(&recorded, Effect::Apply, saved.cluster_version).unwrap();
        assert_eq!((saved.catalog.role(&anna, "crm"), saved.catalog.key("prefix")), (None, None));
    }

    #[test]
    fn concurrent_changes_and_deleting_definitions_in_use_are_rejected() {
        let mut state = state();
        let definitions = all();
        change(&mut state, &request_for(definitions.clone(), vec![])).unwrap();
        let id = definitions[0].id();
        let mut seen = Precondition { id: id.clone(), fingerprint: definitions[0].fingerprint() };
        let wider = Definition::Group(group(&["age", "income", "size"]));
        let mut request = ChangeRequest { definitions: vec![wider.clone()], gone: vec![], seen: vec![seen.clone()] };
        assert_eq!(change(&mut state, &request).unwrap().changed, 1);
        assert_eq!(change(&mut state, &request).unwrap().unchanged, 1, "the same again, after an answer that was lost");
        request.definitions = vec![Definition::Group(group(&["age", "income", "height"]))];
        let refused = change(&mut state, &request).unwrap_err();
        assert_eq!(refused.code, ErrorCode::Conflict);
        assert!(refused.message.starts_with("group crm/profile@1 was modified concurrently"), "{refused}");
        request.definitions = vec![wider.clone()];
        seen.fingerprint = wider.fingerprint();
        let unknown = DefinitionId::Of(Subject::View(FullName { project: "crm".into(), name: "x".into(), version: 1 }));
        request.seen = vec![seen];
        assert_eq!(change(&mut state, &request).unwrap().unchanged, 1);
        request.seen.push(Precondition { id: unknown, fingerprint: 0 });
        assert_eq!(
            change(&mut state, &request).unwrap_err().code,
            ErrorCode::BadRequest,
            "it has nothing to do with that"
        );

        state.cluster_version = ISOLATION_VERSION - 1;
        for (id, why) in [
            (definitions[1].id(), "cannot delete grant of crm/profile@1 to shop: age: it is required by shop/rank@1"),
            (id, "feature group crm/profile@1 is read by views (shop/rank@1)"),
            (DefinitionId::Of(Subject::Project("crm".into())), "cannot delete project crm: it has crm/profile@1"),
            (DefinitionId::Of(Subject::Entity("customer".into())), "cannot delete entity customer: it is used by"),
        ] {
            let refused = change(&mut state, &request_for(vec![], vec![id])).unwrap_err();
            assert!(refused.message.starts_with(why), "{refused}");
        }
        let Definition::About(mut about) = definitions[3].clone() else { panic!("what is said of the group") };
        let feature = |name: &str| stoa_protocol::about::AboutFeature {
            name: name.into(),
            owner: String::new(),
            tags: vec![],
            personal: Some(true),
        };
        about.features = vec![feature("agee")];
        let refused = change(&mut state, &request_for(vec![Definition::About(about.clone())], vec![])).unwrap_err();
        assert!(refused.message.contains("there is no feature agee; it has: age, income, size"), "{refused}");
        about.subject = Subject::Group(FullName { project: "crm".into(), name: "other".into(), version: 1 });
        assert_eq!(
            change(&mut state, &request_for(vec![Definition::About(about)], vec![])).unwrap_err().code,
            ErrorCode::NotFound
        );
    }
}
