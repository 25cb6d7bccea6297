//! Keeps the [logs](stoa_protocol::logging) of views in step with those views. Users never define a log themselves.
//!
//! A log outlasts its view and the view's `logging`, because its rows are training data. It only gains columns.
//! `orphaned_logs.rs` has the rules for a log without its view.

use std::collections::BTreeSet;

use stoa_protocol::about::{About, AboutFeature, DefinitionId, FullName, Subject};
use stoa_protocol::catalog::{Definition, GroupDefinition};
use stoa_protocol::extension::options::OfflineOnly;
use stoa_protocol::extension::{ExtensionMap, Extensions};
use stoa_protocol::history::HistoryDefinition;
use stoa_protocol::limits::{FEATURE_ALIASES_MAX, LATE_HORIZON_US_DEFAULT};
use stoa_protocol::logging::{LOG_ENTITY, Logging, STATUSES, TIME, log_entity, log_name};
use stoa_protocol::versions::LOGGING_VERSION;
use stoa_protocol::widen::widens;
use stoa_protocol::{ErrorBody, ErrorCode, Feature, FeatureGroup};

use crate::access::permissions::Principal;
use crate::context::ApplyContext;
use crate::definitions::log_columns::{HiddenKey, LogColumn};
use crate::error::{bad_request, reject};
use crate::state::{Catalog, KnownView, subject_of};

impl Catalog {
    /// The `logging` option of a view.
    pub fn logging(&self, view: &FullName) -> Option<Logging> {
        self.extensions(&Subject::View(view.clone()))?.value().ok()?
    }

    /// Checks the permission to add rows to a log, which every reader of its view has.
    ///
    /// # Errors
    /// `Forbidden`, or `Conflict` if logging is off.
    pub fn may_log(&self, principal: &Principal, log: &FeatureGroup) -> Result<(), ErrorBody> {
        let name = log.logged_view().filter(|view| self.logging(view).is_some());
        match name.and_then(|name| self.view_named(&name.project, &name.name, name.version)) {
            Some(known) => self.may_read_view(principal, &known.view),
            None => {
                self.may_read(principal, log.id, &[])?;
                let message = format!("{} accepts no rows, because its view has no `logging`", log.full_name());
                reject(ErrorCode::Conflict, message)
            }
        }
    }

    /// The projects whose personal features each column of a log has values of. They are its tags.
    pub(crate) fn logged_personal(&self, log: &FeatureGroup) -> impl Iterator<Item = (u16, &str)> {
        let columns = self.about(&subject_of(log)).into_iter().flat_map(|about| &about.features);
        let tags = columns.flat_map(|column| column.tags.iter().map(|tag| (&column.name, tag)));
        tags.filter_map(|(name, tag)| Some((log.feature(name)?, tag.as_str())))
    }

    /// Creates and updates logs after a user has applied `definitions` and deleted `deleted`.
    ///
    /// # Errors
    /// If the change edits a log, or turns on logging for a view that cannot have a log.
    pub fn settle_logs(
        &mut self,
        before: &Self,
        (definitions, deleted): (&[Definition], &[DefinitionId]),
        context: &mut ApplyContext<'_>,
    ) -> Result<(), ErrorBody> {
        if context.cluster_version < LOGGING_VERSION {
            return Ok(());
        }
        let ids = definitions.iter().map(Definition::id).chain(deleted.iter().cloned());
        let changed = BTreeSet::from_iter(ids.map(DefinitionId::document));
        changed.iter().try_for_each(|id| self.check_not_an_edit(before, id))?;
        self.check_logs_kept(before)?;
        let is_changed = |subject| changed.contains(&DefinitionId::Of(subject));
        for name in self.logged_views() {
            let Some(known) = self.view_named(&name.project, &name.name, name.version).cloned() else { continue };
            if is_changed(Subject::View(name.clone())) {
                let failed =
                    |error: ErrorBody| reject(error.code, format!("cannot log view {name}: {}", error.message));
                self.check_erasable(&known).and_then(|()| self.define_log(&name, &known, context)).or_else(failed)?;
            } else if self.groups_of(&known.view).any(|group| is_changed(subject_of(group))) {
                // A log must not keep the owner of a feature group from changing it.
                let mut updated = self.clone();
                if updated.define_log(&name, &known, context).is_ok() {
                    *self = updated;
                }
            }
        }
        // The rows of a log stay when logging is turned off, so its marks still follow their sources.
        for name in Vec::from_iter(self.groups().filter_map(|known| known.group.logged_view())) {
            let Some(known) = self.view_named(&name.project, &name.name, name.version) else { continue };
            if self.groups_of(&known.view).any(|group| is_changed(subject_of(group))) {
                let (columns, hidden) = (self.served_columns(known), self.hidden_keys(known));
                self.mark_hidden_keys(&log_name(&name), hidden, context);
                self.mark_personal(&log_name(&name), &columns);
            }
        }
        Ok(())
    }

    /// Checks that a change has dropped no log whose view still has `logging`.
    ///
    /// # Errors
    /// `Conflict`, with the remedy.
    pub fn check_logs_kept(&self, before: &Self) -> Result<(), ErrorBody> {
        let lost =
            |view: &FullName| before.log_named(&log_name(view)).is_some() && self.log_named(&log_name(view)).is_none();
        self.logged_views().into_iter().find(lost).map_or(Ok(()), |view| {
            let message =
                format!("{} is the log of view {view}: remove `logging` from the view first", log_name(&view));
            reject(ErrorCode::Conflict, message)
        })
    }

    fn logged_views(&self) -> Vec<FullName> {
        let subjects = self.extensions.values().filter(|entry| entry.1.has::<Logging>()).map(|entry| &entry.0);
        subjects
            .filter_map(|subject| if let Subject::View(name) = subject { Some(name.clone()) } else { None })
            .collect()
    }

    pub(crate) fn log_named(&self, name: &FullName) -> Option<&FeatureGroup> {
        self.group_named(&name.project, &name.name, name.version).map(|known| &known.group).filter(|of| of.is_log())
    }

    fn check_not_an_edit(&self, before: &Self, id: &DefinitionId) -> Result<(), ErrorBody> {
        if matches!(id, DefinitionId::Of(Subject::Entity(name)) if name == LOG_ENTITY)
            && self.entity(LOG_ENTITY).is_some_and(|entity| *entity != log_entity())
        {
            return bad_request(format!("the entity name {LOG_ENTITY} is reserved for logs"));
        }
        let DefinitionId::Of(subject @ Subject::Group(name)) = id else { return Ok(()) };
        let parts = [id.clone(), DefinitionId::About(subject.clone()), DefinitionId::History(name.clone())];
        let is_same = |id| self.definition(id) == before.definition(id) && self.has_same_extensions(before, id);
        if self.log_named(name).is_none() || parts.iter().all(is_same) {
            return Ok(());
        }
        bad_request(format!("{name} is a log, because its entity is {LOG_ENTITY}; set `logging` on its view instead"))
    }

    fn define_log(
        &mut self,
        view: &FullName,
        known: &KnownView,
        context: &mut ApplyContext<'_>,
    ) -> Result<(), ErrorBody> {
        let (name, logging) = (log_name(view), self.logging(view).unwrap_or_default());
        let columns = self.log_columns(known, &logging)?;
        let existing = self.group_named(&name.project, &name.name, name.version);
        if existing.is_some_and(|known| !known.group.is_log()) {
            return reject(ErrorCode::Conflict, format!("its log would be named {name}, like another feature group"));
        }
        let mut features = existing.map_or_else(Vec::new, |known| known.definition.features.clone());
        columns.iter().try_for_each(|column| add_column(&mut features, &column.feature, &name))?;
        let group = Definition::Group(GroupDefinition {
            project: name.project.clone(),
            name: name.name.clone(),
            version: name.version,
            entity: LOG_ENTITY.into(),
            event_time: Some(TIME.into()),
            event_time_unit: None,
            ttl: None,
            late_horizon_us: LATE_HORIZON_US_DEFAULT,
            features,
            description: format!("The logged answers of view {view}."),
        });
        let history = Definition::History(HistoryDefinition { group: name.clone(), setting: logging.history() });
        self.define(&[Definition::Entity(log_entity()), group.clone(), history], context)?;
        let mut options = Extensions::default();
        options.set(&OfflineOnly::default());
        self.set_extensions(&group, &ExtensionMap::from([(Subject::Group(name.clone()), options)]))?;
        self.mark_personal(&name, &columns);
        Ok(())
    }

    /// Records that erasures cannot find some personal values of a log.
    fn mark_hidden_keys(&mut self, log: &FullName, hidden: Vec<HiddenKey>, context: &mut ApplyContext<'_>) {
        let Some(known) = self.group_named(&log.project, &log.name, log.version) else { return };
        let mut definition = GroupDefinition::clone(&known.definition);
        let Some(statuses) = definition.features.iter_mut().find(|of| of.name == STATUSES) else { return };
        let count = statuses.aliases.len();
        for HiddenKey { alias, .. } in hidden {
            if !statuses.aliases.contains(&alias) && statuses.aliases.len() < FEATURE_ALIASES_MAX {
                statuses.aliases.push(alias);
            }
        }
        if statuses.aliases.len() > count {
            let mut updated = self.clone();
            if updated.define(&[Definition::Group(definition)], context).is_ok() {
                *self = updated;
            }
        }
    }

    /// Adds the marks that the sources of a log's columns have now. None is removed, because the older rows of a column
    /// may come from another definition of the view.
    fn mark_personal(&mut self, log: &FullName, columns: &[LogColumn]) {
        let Some(group) = self.log_named(log) else { return };
        let mut about = self.about(&subject_of(group)).cloned().unwrap_or_else(|| About::empty(subject_of(group)));
        let positions = group.feature_positions();
        for LogColumn { feature, personal } in columns {
            if !personal.is_empty() && positions.contains_key(feature.name.as_str()) {
                let earlier = about.features.extract_if(.., |marked| marked.name == feature.name);
                let owners = BTreeSet::from_iter(earlier.flat_map(|marked| marked.tags).chain(personal.clone()));
                about
                    .features
                    .push(AboutFeature { tags: Vec::from_iter(owners), ..AboutFeature::personal(&feature.name) });
            }
        }
        about.features.sort_by(|one, other| one.name.cmp(&other.name));
        self.put_about(about);
    }
}

/// Adds a column to those of a log, or widens the one with its name.
fn add_column(features: &mut Vec<Feature>, column: &Feature, log: &FullName) -> Result<(), ErrorBody> {
    let Some(known) = features.iter_mut().find(|known| known.name == column.name) else {
        features.push(column.clone());
        return Ok(());
    };
    if widens(known.ty, column.ty) {
        known.ty = column.ty;
    } else if known.ty != column.ty && !widens(column.ty, known.ty) {
        let Feature { name, ty, .. } = known;
        let message = format!("its log {log} has the column {name} as {ty}; use another name, or drop the log first");
        return reject(ErrorCode::Conflict, message);
    }
    let added = Vec::from_iter(column.aliases.iter().filter(|alias| !known.aliases.contains(alias)).cloned());
    known.aliases.extend(added);
    Ok(())
}
