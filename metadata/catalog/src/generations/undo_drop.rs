//! Undoes a [kept drop](stoa_protocol::kept_drop). After an error, the catalog must be discarded.
//!
//! An undo must let nobody read what they could not read at the drop, or what was revoked since. Grants therefore do not
//! come back, and `personal` marks are only ever added.

use stoa_protocol::about::{DefinitionId, FullName, Subject};
use stoa_protocol::backup::CatalogEntry;
use stoa_protocol::catalog::Definition;
use stoa_protocol::extension::ExtensionMap;
use stoa_protocol::logging::log_name;
use stoa_protocol::source::StartPosition;
use stoa_protocol::{ErrorBody, ErrorCode};

use crate::context::ApplyContext;
use crate::error::reject;
use crate::state::{
    Catalog, Dropped, DroppedGroup, DroppedObject, DroppedView, KnownGroup, KnownHistory, name_of, name_of_view,
    subject_of,
};

const LATE_START: &str = "a drop of its feature group was undone, and its `start` can skip the records since that drop; \
    rewind it to a time before the drop, or resume it to accept missing rows";

const DROP_FIRST: &str = "drop the new one, and then undo the earlier drop by adding --to with a time just before it";

impl Catalog {
    /// Brings back a kept drop. A feature group replaces one that has taken its name. A view that was defined again
    /// stays as it is.
    ///
    /// # Errors
    /// `Conflict`, with the remedy.
    pub fn undo_drop(&mut self, dropped: &Dropped, context: &mut ApplyContext<'_>) -> Result<(), ErrorBody> {
        let before = self.clone();
        self.discard_drop(dropped.id);
        let view = match &dropped.object {
            DroppedObject::Group(group) => {
                self.undo_group(dropped, group, context)?;
                group.known.group.logged_view()
            }
            DroppedObject::View(view) => {
                self.undo_view(dropped, view, context)?;
                Some(name_of_view(&view.known.view))
            }
        };
        // The marks of a log follow those of its view's features, which may have changed meanwhile.
        let mut changed = Vec::from_iter(view.iter().cloned().map(Subject::View));
        let read = view.and_then(|view| self.view_of(&view)).into_iter().flat_map(|known| self.groups_of(&known.view));
        changed.extend(read.map(subject_of));
        if matches!(&dropped.object, DroppedObject::Group(group) if !group.known.group.is_log()) {
            changed.push(dropped.subject.clone());
        }
        if self.is_member() {
            return Ok(());
        }
        self.settle_logs(&before, (&[], &Vec::from_iter(changed.into_iter().map(DefinitionId::Of))), context)
    }

    /// The feature group that has taken the name of a dropped one.
    pub fn successor_of_drop(&self, dropped: &Dropped) -> Option<&KnownGroup> {
        let group = &dropped.group()?.known.group;
        self.group_named(&group.project, &group.name, group.version)
    }

    /// Checks that the profiles of a dropped view's training sets would be as protected as they were. Call it after
    /// [`Self::undo_drop`].
    ///
    /// # Errors
    /// `Conflict` if one of its features is no longer personal.
    pub fn check_still_personal(&self, dropped: &Dropped) -> Result<(), ErrorBody> {
        let DroppedObject::View(view) = &dropped.object else { return Ok(()) };
        let current = self.view_of(&name_of_view(&view.known.view));
        let personal = current.map(|known| self.personal_in_view(&known.view)).unwrap_or_default().names;
        view.personal.iter().find(|name| !personal.contains(*name)).map_or(Ok(()), |name| {
            refuse(dropped, format!("its training sets describe {name}, which is no longer personal; mark it again"))
        })
    }

    fn undo_group(
        &mut self,
        dropped: &Dropped,
        kept: &DroppedGroup,
        context: &mut ApplyContext<'_>,
    ) -> Result<(), ErrorBody> {
        let (group, successor) = (&kept.known.group, self.successor_of_drop(dropped).cloned());
        let has_rows = self.is_primary(&group.project);
        if has_rows {
            self.check_writable(group, None)?;
        }
        successor.iter().try_for_each(|successor| self.check_exchange(dropped, kept, successor))?;
        if let Some(view) = group.logged_view().and_then(|view| self.view_of(&view))
            && kept.logged_view.as_ref().is_none_or(|logged| logged.to_definition() != view.to_definition())
        {
            return refuse(
                dropped,
                format!("it is the log of an earlier view {}; drop the new one", view.view.full_name()),
            );
        }
        // A member keeps what its home has defined.
        let is_redefined = successor.is_none() || !self.is_member();
        let entry = entry_of(dropped, Definition::Group(kept.known.definition.clone()));
        let entry = CatalogEntry { about: entry.about.filter(|_| is_redefined), ..entry };
        for entry in self.without_revoked(&[entry]) {
            self.restore_as(&entry, has_rows.then(|| kept.known.clone()), context)?;
            self.set_extensions(&entry.definition, &extensions_of(dropped))?;
        }
        let id = self.find_group(&group.project, &group.name, group.version)?.id;
        for source in self.clone().sources_of(id).filter(|source| source.start != StartPosition::Earliest) {
            self.stop_source(source.epoch, LATE_START);
        }
        if let Some(history) = &kept.history {
            // The retention of a successor stays, because shortening it would delete history.
            let definition = self.history(id).map(|current| current.definition.clone());
            if let Some(definition) = definition.or(is_redefined.then(|| history.definition.clone())) {
                self.put_history(KnownHistory { definition, group: id, from_creation: history.from_creation });
            }
        }
        if let Some(generations) = kept.generations.clone().filter(|_| has_rows) {
            self.put_generations(generations.into());
        }
        self.check_in_pool(&group.project, context)
    }

    /// The views, sources and grants of a successor pass to the feature group that replaces it.
    fn check_exchange(&self, dropped: &Dropped, kept: &DroppedGroup, successor: &KnownGroup) -> Result<(), ErrorBody> {
        let (group, name) = (&kept.known.group, name_of(&kept.known.group));
        if group.is_log() || successor.group.is_log() || !self.is_primary(&group.project) {
            return refuse(dropped, format!("the name is in use again; {DROP_FIRST}"));
        }
        for grant in self.grants_of(&successor.group) {
            let earlier = kept.grants.iter().filter(|earlier| earlier.to == grant.to);
            let had = Vec::from_iter(earlier.flat_map(|earlier| &earlier.features).filter_map(|of| group.feature(of)));
            if grant.features.iter().filter_map(|of| group.feature(of)).any(|at| !had.contains(&at)) {
                let to = &grant.to;
                let why = format!(
                    "project {to} could read features that it was not granted at the drop; first run `stoa drop grant \
                     {name} --to-project {to}`"
                );
                return refuse(dropped, why);
            }
        }
        let personal = dropped.about.as_ref().map(|about| about.personal_features(group)).unwrap_or_default();
        let is_same = successor.definition == kept.known.definition
            && self.extensions(&dropped.subject).cloned().unwrap_or_default() == dropped.extensions
            && personal.is_subset(&self.personal_features(&successor.group));
        if self.is_member() && !is_same {
            let why = "it was defined again differently, which only the home cluster can change";
            return refuse(dropped, format!("{why}; {DROP_FIRST}"));
        }
        Ok(())
    }

    fn undo_view(
        &mut self,
        dropped: &Dropped,
        kept: &DroppedView,
        context: &mut ApplyContext<'_>,
    ) -> Result<(), ErrorBody> {
        let (name, definition) = (name_of_view(&kept.known.view), kept.known.to_definition());
        match self.view_of(&name) {
            Some(current) if current.to_definition() == definition => return Ok(()),
            Some(_) => return refuse(dropped, format!("it was defined again differently; {DROP_FIRST}")),
            None if self.is_member() => {
                return reject(ErrorCode::NotReady, format!("view {name} has not arrived from the home cluster"));
            }
            None => {}
        }
        let log = log_name(&name);
        let read = kept.known.definition.features.iter().map(|feature| FullName {
            project: feature.project.clone(),
            name: feature.group.clone(),
            version: feature.version,
        });
        let mut needed = read.chain(kept.log.and_then(|id| self.kept_drop(id.into())).map(|_| log.clone()));
        if let Some(group) = needed.find(|of| self.group_named(&of.project, &of.name, of.version).is_none()) {
            let why =
                format!("feature group {group} was dropped too; first run `stoa rollback {group} --dropped group`");
            return refuse(dropped, why);
        }
        if self.log_named(&log).is_some_and(|current| Some(current.id) != kept.log) {
            return refuse(dropped, format!("{log} is the log of a later view; drop that log first"));
        }
        let entry = entry_of(dropped, definition);
        self.restore(&entry, context)?;
        self.set_extensions(&entry.definition, &extensions_of(dropped)).map(drop)
    }

    fn is_member(&self) -> bool {
        self.federation().is_some_and(|federation| !federation.is_home())
    }
}

fn entry_of(dropped: &Dropped, definition: Definition) -> CatalogEntry {
    CatalogEntry { definition, group: None, about: dropped.about.clone(), grants: Vec::new(), keys: Vec::new() }
}

fn extensions_of(dropped: &Dropped) -> ExtensionMap {
    [(dropped.subject.clone(), dropped.extensions.clone())].into()
}

fn refuse(dropped: &Dropped, why: String) -> Result<(), ErrorBody> {
    reject(ErrorCode::Conflict, format!("cannot undo the drop of {}: {why}", dropped.subject))
}
