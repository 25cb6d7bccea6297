//! Drops definitions that are not in use. Their names can be reused, but their IDs never are. An ID that was issued and
//! is not in the catalog therefore belongs to a dropped object.
//!
//! From cluster version 22 on, no project can keep an owner from ending a grant, or from then dropping what it covered.

use std::collections::BTreeSet;

use stoa_protocol::about::{DefinitionId, Subject};
use stoa_protocol::catalog::Definition;
use stoa_protocol::drops::{DropRequest, GrantDrop};
use stoa_protocol::versions::{FIRST_VERSION, ISOLATION_VERSION};
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroupId, FeatureView, ViewId};

use crate::error::{name_list, reject};
use crate::state::{Catalog, subject_of_view};

impl Catalog {
    /// [`Self::drop_at`] with the rules of the first cluster version.
    ///
    /// # Errors
    /// [`ErrorCode::Conflict`] if it is in use, with a list of its users.
    pub fn drop_one(&mut self, request: &DropRequest, next_id: u64) -> Result<u32, ErrorBody> {
        self.drop_at(request, next_id, FIRST_VERSION)
    }

    /// Drops an object, and returns the number of definitions removed. Dropping it again succeeds and returns 0.
    /// `next_id` is the next ID that the cluster will issue.
    ///
    /// # Errors
    /// [`ErrorCode::Conflict`] if it is in use, with a list of its users.
    pub fn drop_at(&mut self, request: &DropRequest, next_id: u64, cluster_version: u32) -> Result<u32, ErrorBody> {
        match request {
            DropRequest::View(id) => {
                check_issued(next_id, id.0, "view")?;
                self.drop_view(*id).map(u32::from)
            }
            DropRequest::Group(id) => {
                check_issued(next_id, id.0, "feature group")?;
                let mut next = self.clone();
                next.drop_blocking_views(&[], &self.ids_of(request), cluster_version);
                next.drop_group(*id).inspect(|_| *self = next)
            }
            DropRequest::Grant(grant) => {
                check_issued(next_id, grant.group.0, "feature group")?;
                self.drop_grants(grant, cluster_version)
            }
        }
    }

    /// Whether a feature group once existed and was dropped. False for an ID that is newer than this copy of the
    /// catalog.
    pub fn was_dropped(&self, group: FeatureGroupId, next_id: u64) -> bool {
        group.0 < next_id && self.stored_group(group).is_none()
    }

    /// The views that a change drops implicitly: they have lost their grant for a feature that it drops, or for a
    /// feature of a group that it deletes. The grant must have ended in an earlier change, so that one mistake, such as a
    /// missing file, cannot remove a view that is being read.
    pub fn blocking_views(&self, definitions: &[Definition], deleted: &[DefinitionId]) -> Vec<&FeatureView> {
        let changed = definitions.iter().filter_map(|definition| match definition {
            Definition::Group(new) => Some((self.group_named(&new.project, &new.name, new.version)?, Some(new))),
            _ => None,
        });
        let deleted = deleted.iter().filter_map(|id| match id {
            DefinitionId::Of(Subject::Group(of)) => Some((self.group_named(&of.project, &of.name, of.version)?, None)),
            _ => None,
        });
        let mut views = Vec::new();
        for (known, new) in changed.chain(deleted) {
            let is_dropped =
                |at: &u16| new.is_none_or(|new| new.features.get(usize::from(*at)).is_some_and(|of| of.dropped));
            if new.is_none_or(|new| new.features.iter().any(|feature| feature.dropped)) {
                let readers = self.readers(known.group.id).map(|reader| &reader.view);
                views.extend(readers.filter(|view| self.ungranted(view, &known.group).iter().any(is_dropped)));
            }
        }
        views.sort_by_key(|view| view.id);
        views.dedup_by_key(|view| view.id);
        views
    }

    /// `deleted`, and the views that the same change [drops implicitly](Self::blocking_views).
    pub fn all_deleted(&self, definitions: &[Definition], deleted: &[DefinitionId]) -> Vec<DefinitionId> {
        let views = self.blocking_views(definitions, deleted).into_iter().map(subject_of_view).map(DefinitionId::Of);
        deleted.iter().cloned().chain(views.filter(|view| !deleted.contains(view))).collect()
    }

    /// Drops the [blocking views](Self::blocking_views), even if they list models.
    pub(crate) fn drop_blocking_views(
        &mut self,
        definitions: &[Definition],
        deleted: &[DefinitionId],
        cluster_version: u32,
    ) {
        if cluster_version >= ISOLATION_VERSION {
            let views = Vec::from_iter(self.blocking_views(definitions, deleted).iter().map(|view| view.id));
            views.into_iter().for_each(|view| _ = self.remove_view(view));
        }
    }

    pub(crate) fn drop_view(&mut self, id: ViewId) -> Result<bool, ErrorBody> {
        let Some(view) = self.view(id).map(|known| &known.view) else { return Ok(false) };
        let models = self.about(&subject_of_view(view)).map_or(&[][..], |about| &about.models);
        if !models.is_empty() {
            let (name, models) = (view.full_name(), name_list(models.iter().map(String::as_str)));
            let message = format!("view {name} is read by models ({models}): apply it with `models: []` first");
            return reject(ErrorCode::Conflict, message);
        }
        Ok(self.remove_view(id))
    }

    pub(crate) fn drop_group(&mut self, id: FeatureGroupId) -> Result<u32, ErrorBody> {
        let Some(group) = self.group(id).map(|known| &known.group) else { return Ok(0) };
        let views = self.views_of(id, |_| true);
        let granted: BTreeSet<&str> = self.grants_of(group).map(|grant| grant.to.as_str()).collect();
        let mut why = Vec::new();
        if !views.is_empty() {
            why.push(format!("is read by views ({}): drop these first", name_list(views.iter().map(String::as_str))));
        }
        let sources: Vec<String> = self.sources_of(id).map(|source| source.definition.full_name()).collect();
        if !sources.is_empty() {
            why.push(format!(
                "is written by sources ({}): drop these first",
                name_list(sources.iter().map(String::as_str))
            ));
        }
        if !granted.is_empty() {
            why.push(format!("is granted to projects ({}): drop the grants first", name_list(granted)));
        }
        if !why.is_empty() {
            return reject(ErrorCode::Conflict, format!("feature group {} {}", group.full_name(), why.join("; it ")));
        }
        Ok(u32::from(self.remove_group(id)))
    }

    fn drop_grants(&mut self, request: &GrantDrop, cluster_version: u32) -> Result<u32, ErrorBody> {
        let Some(group) = self.group(request.group).map(|known| &known.group) else { return Ok(0) };
        let views = self.views_of(request.group, |view| view.project == request.to && view.project != group.project);
        if !views.is_empty() && cluster_version < ISOLATION_VERSION {
            let message = format!(
                "project {} reads feature group {} through views ({}): drop these first",
                request.to,
                group.full_name(),
                name_list(views.iter().map(String::as_str))
            );
            return reject(ErrorCode::Conflict, message);
        }
        let removed: Vec<_> = self.grants_of(group).filter(|grant| grant.to == request.to).cloned().collect();
        removed.iter().for_each(|grant| self.remove_grant(grant));
        Ok(removed.len() as u32)
    }

    /// The full names of the views that read a feature group and match `filter`.
    fn views_of(&self, group: FeatureGroupId, filter: impl Fn(&FeatureView) -> bool) -> Vec<String> {
        self.readers(group).map(|known| &known.view).filter(|view| filter(view)).map(FeatureView::full_name).collect()
    }
}

/// Rejects an ID that was never issued.
fn check_issued(next_id: u64, id: u64, what: &str) -> Result<(), ErrorBody> {
    match id < next_id {
        true => Ok(()),
        false => reject(ErrorCode::NotFound, format!("no {what} with ID {id} has ever existed")),
    }
}

#[cfg(test)]
mod tests;
