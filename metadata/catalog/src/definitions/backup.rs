//! Exports the catalog for a backup, and restores its entries.

use stoa_protocol::about::{DefinitionId, Subject};
use stoa_protocol::access::KeysRequest;
use stoa_protocol::backup::CatalogEntry;
use stoa_protocol::catalog::{Definition, GrantDefinition, GroupDefinition, ViewDefinition};
use stoa_protocol::on_demand::OnDemand;
use stoa_protocol::versions::{FIRST_VERSION, ISOLATION_VERSION};
use stoa_protocol::{ErrorBody, ErrorCode, ViewId};

use crate::access::permissions::{ADMINISTRATOR, Principal};
use crate::context::ApplyContext;
use crate::definitions::views::{Grants, resolve};
use crate::error::{bad_request, reject};
use crate::state::{Catalog, KnownGroup, KnownView, subject_of};

impl Catalog {
    /// Checks the permission to back up one project, or everything.
    ///
    /// # Errors
    /// [`ErrorCode::Forbidden`], unless the caller is an operator or owns the project.
    pub fn may_back_up(&self, principal: &Principal, project: Option<&str>) -> Result<(), ErrorBody> {
        match project {
            Some(project) => self.may_define(principal, project).or_else(|_| self.forbid(principal, &format!("back up project {project}"), project)),
            None => self.may_operate(principal).or_else(|_| {
                let message = format!(
                    "{principal} may not back up the whole cluster or restore into it; only {ADMINISTRATOR} may. An owner can \
                     back up a project with --only"
                );
                reject(ErrorCode::Forbidden, message)
            }),
        }
    }

    /// The backup entry for one of [`Catalog::definitions`]. Grants and annotations have none, because they are part of
    /// their subject's entry. Locations have none either, so that a backup can be restored outside its federation.
    pub fn export(&self, definition: Definition) -> Option<CatalogEntry> {
        let mut entry = CatalogEntry { definition, group: None, about: None, grants: Vec::new(), keys: Vec::new() };
        let subject = match entry.definition.id() {
            DefinitionId::Of(subject) => subject,
            DefinitionId::History(_) => return Some(entry),
            DefinitionId::Grant(_) | DefinitionId::About(_) | DefinitionId::Location(_) => return None,
        };
        entry.about = self.about(&subject).cloned();
        match subject {
            Subject::Project(name) => entry.keys.extend(self.keys_of(&name).cloned()),
            Subject::Group(name) => {
                let group = &self.group_named(&name.project, &name.name, name.version)?.group;
                (entry.group, entry.grants) = (Some(group.id), self.grants_of(group).cloned().collect());
            }
            Subject::Entity(_) | Subject::View(_) | Subject::Source(_) => {}
        }
        Some(entry)
    }

    /// Creates or replaces a definition. A replaced feature group gets a new ID, and so starts without rows. Its
    /// sources get new epochs.
    ///
    /// # Errors
    /// The entry is invalid, refers to something missing, or would break a view. Discard the catalog after an error.
    pub fn restore(&mut self, entry: &CatalogEntry, context: &mut ApplyContext<'_>) -> Result<(), ErrorBody> {
        self.restore_as(entry, None, context)
    }

    /// As [`Self::restore`]. If `generation` is given, it is used instead of an empty feature group.
    pub(crate) fn restore_as(
        &mut self,
        entry: &CatalogEntry,
        generation: Option<KnownGroup>,
        context: &mut ApplyContext<'_>,
    ) -> Result<(), ErrorBody> {
        let (before, mut readers) = (self.clone(), Vec::new());
        match &entry.definition {
            // Bypass `define`, because earlier releases accepted longer descriptions.
            Definition::Project(project) => {
                stoa_protocol::codec::check_name("the name of a project", &project.name)?;
                self.put_project(project.clone());
            }
            Definition::Group(group) => readers = self.replace_group(group, generation, context)?,
            Definition::View(view) => self.replace_view(view, None, context)?,
            Definition::OnDemandView(of) => self.replace_view(&of.view, Some(&of.on_demand), context)?,
            other => _ = self.define(std::slice::from_ref(other), context)?,
        }
        self.define(&Vec::from_iter(entry.about.clone().map(Definition::About)), context)?;
        for key in &entry.keys {
            if self.key(&key.prefix) != Some(key) {
                self.change_keys(&KeysRequest::Add(key.clone()), context.cluster_version)?;
            }
        }
        // Bypass `define`, because a grant may still name a feature that was dropped.
        for grant in &entry.grants {
            self.require_project(&grant.to)?;
            self.find_group(&grant.project, &grant.group, grant.version)?;
            self.put_grant(grant.clone());
        }
        for view in readers {
            let Err(error) = self.replace_view(&view.definition, view.on_demand.as_ref(), context) else { continue };
            // A view that has lost its grant for this feature group cannot keep the owner from restoring it.
            let mut revoked = before.revoked_features(&view.view).map(|(group, _)| subject_of(group));
            if context.cluster_version < ISOLATION_VERSION || !revoked.any(|of| Some(of) == entry.definition.subject())
            {
                let (name, why) = (view.to_definition().id(), error.message);
                let message = format!("{name} does not fit the restored schema; drop it first ({why})");
                return reject(ErrorCode::Conflict, message);
            }
            // A failed replacement may have detached the view already.
            self.put_view(view.clone());
            self.remove_view(view.view.id);
        }
        Ok(())
    }

    /// Returns the views that read the replaced group.
    fn replace_group(
        &mut self,
        group: &GroupDefinition,
        generation: Option<KnownGroup>,
        context: &mut ApplyContext<'_>,
    ) -> Result<Vec<KnownView>, ErrorBody> {
        let existing = self.group_named(&group.project, &group.name, group.version).map(|known| known.group.id);
        let old = existing.and_then(|id| self.detach_group(id));
        match generation {
            Some(known) => self.put_group(known),
            None => _ = self.define(&[Definition::Group(group.clone())], context)?,
        }
        let Some(old) = old else { return Ok(Vec::new()) };

        // History stays on, but loses `from_creation`, because the restored rows are not in the change stream.
        if let Some(history) = self.histories.remove(&old.group.id) {
            self.define(&[Definition::History(history.definition.clone())], context)?;
        }
        for source in self.sources_of(old.group.id).map(|known| known.definition.clone()).collect::<Vec<_>>() {
            let defined = self.define_source(&source, context);
            defined.and_then(|_| self.check_shape(&source, self.source_options(&source))).or_else(|error| {
                let (name, why) = (source.full_name(), error.message);
                reject(
                    ErrorCode::Conflict,
                    format!("source {name} does not fit the restored schema; drop it first ({why})"),
                )
            })?;
        }
        // Annotations and grants stay, except for features that no longer exist.
        if let Some(mut about) = self.about(&subject_of(&old.group)).cloned() {
            about.features.retain(|annotation| group.features.iter().any(|feature| feature.name == annotation.name));
            self.put_about(about);
        }
        for mut grant in self.grants_of(&old.group).cloned().collect::<Vec<GrantDefinition>>() {
            self.remove_grant(&grant);
            grant.features.retain(|name| group.features.iter().any(|feature| feature.is_called(name)));
            if !grant.features.is_empty() {
                self.put_grant(grant);
            }
        }
        Ok(self.readers(old.group.id).cloned().collect())
    }

    fn replace_view(
        &mut self,
        definition: &ViewDefinition,
        on_demand: Option<&OnDemand>,
        context: &mut ApplyContext<'_>,
    ) -> Result<(), ErrorBody> {
        self.require_project(&definition.project)?;
        // A view is restored or copied even if its grant was revoked, so that granting again repairs it.
        let grants = if context.cluster_version >= ISOLATION_VERSION { Grants::Optional } else { Grants::Required };
        // The rules of the first release, which accept every view that any release has accepted.
        let mut view = resolve(self, definition, FIRST_VERSION, grants)?;
        view.id = ViewId(context.issue_id());
        view.check().or_else(bad_request)?;
        if let Some(old) = self.view_named(&view.project, &view.name, view.version).map(|known| known.view.id) {
            self.detach_view(old);
        }
        self.put_checked_view(KnownView { definition: definition.clone(), view, on_demand: on_demand.cloned() })?;
        Ok(())
    }
}
