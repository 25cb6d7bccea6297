//! The transitions of feature groups between online and [offline-only](stoa_protocol::offline).

use stoa_catalog::{Catalog, DroppedGroup};
use stoa_protocol::backup::{BackupCommand, FinishRestore};
use stoa_protocol::catalog::Definition;
use stoa_protocol::extension::ExtensionMap;
use stoa_protocol::generation::{Activation, Cause, Fill, GenerationCommand, Origin};
use stoa_protocol::offline::{EMPTY_INPUT, Unserved};
use stoa_protocol::tagged::Tag;
use stoa_protocol::versions::LOGGING_VERSION;
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroup, FeatureGroupId};

use crate::{ClusterMetadata, MetadataCommand, reject};

pub(crate) const TRANSITIONS: Tag<Transitions> = Tag::new(52);

/// The generations that are emptying or unfilled.
#[derive(Debug, Default)]
pub(crate) struct Transitions {
    all: Vec<(FeatureGroupId, Unserved)>,
}
stoa_protocol::wire_struct!(Transitions { all: list });

impl ClusterMetadata {
    /// Why a generation serves no reads, or `None` if it does.
    pub fn unserved(&self, group: &FeatureGroup) -> Option<Unserved> {
        let has_rows = self.catalog.is_primary(&group.project)
            || self.catalog.federation().is_some_and(|federation| federation.mirror(group.id).is_some());
        let is_offline = self.catalog.is_offline(group);
        let transition = self.transition(group.id).filter(|of| has_rows && of.is_offline() == is_offline);
        transition.or(is_offline.then_some(Unserved::Offline))
    }

    /// Checks that a generation serves reads.
    ///
    /// # Errors
    /// `Conflict`, with the remedy.
    pub fn check_served(&self, id: FeatureGroupId) -> Result<(), ErrorBody> {
        let Some(group) = self.catalog.stored_group(id).map(|known| &known.group) else { return Ok(()) };
        self.unserved(group).map_or(Ok(()), |why| reject(ErrorCode::Conflict, why.explain(&group.full_name())))
    }

    /// The offline-only feature groups whose rows this cluster has yet to delete.
    pub fn emptying(&self) -> Vec<FeatureGroupId> {
        let groups = self.transitions().into_iter().filter_map(|(id, _)| Some(&self.catalog.group(id)?.group));
        let own = groups.filter(|group| self.catalog.is_primary(&group.project));
        own.filter(|group| self.unserved(group) == Some(Unserved::Emptying)).map(|group| group.id).collect()
    }

    /// The kept feature groups that served no reads at their drop, and so can have rows that are only in the logs.
    pub fn kept_unserved(&self) -> impl Iterator<Item = &DroppedGroup> {
        self.catalog.kept_groups().filter(|kept| {
            let id = kept.known.group.id;
            self.catalog.kept_drop(id.into()).is_some_and(|of| of.is_offline()) || self.transition(id).is_some()
        })
    }

    /// Starts and ends transitions after a command has changed the catalog from `before`.
    pub(crate) fn settle_offline(&mut self, command: &MetadataCommand, before: &Catalog) -> Result<(), ErrorBody> {
        let catalog = self.catalog.clone();
        for (id, transition) in self.transitions() {
            let old = before.group(id).map(|known| &known.group);
            let new = old.and_then(|old| catalog.group_named(&old.project, &old.name, old.version));
            // A primary's new generation has complete rows. A mirror's has whatever its source had.
            if let Some(new) = new.map(|known| &known.group).filter(|new| new.id != id)
                && catalog.is_primary(&new.project) == transition.is_offline()
                && catalog.is_offline(new) == transition.is_offline()
            {
                self.set_transition(new.id, Some(transition));
            }
            if catalog.stored_group(id).is_none() && catalog.kept_group(id).is_none() {
                self.set_transition(id, None);
            }
        }
        for (offline, online, transition) in
            [(&catalog, before, Unserved::Emptying), (before, &catalog, Unserved::Unfilled)]
        {
            let changed = offline.offline_groups().filter(|of| online.group(of.id).is_some() && !online.is_offline(of));
            changed.for_each(|group| self.set_transition(group.id, Some(transition)));
        }
        if matches!(command, MetadataCommand::Define(_) | MetadataCommand::Change(_) | MetadataCommand::KeptDrop(_)) {
            catalog.check_offline_groups(before, self.cluster_version)?;
            self.check_unfilled_aggregates(before)?;
        }
        Ok(())
    }

    /// Switches to an empty generation. To an archiver, this looks like a restore that undoes no write.
    pub(crate) fn empty_group(&mut self, id: FeatureGroupId, now_us: i64) -> Result<(), ErrorBody> {
        let Some(known) = self.catalog.group(id).filter(|_| self.emptying().contains(&id)).cloned() else {
            return reject(ErrorCode::Conflict, "the feature group is online again, or has no rows");
        };
        let entry = self.catalog.export(Definition::Group(known.definition)).expect("it is defined");
        let mut fill = Fill::new(Cause::Restore, EMPTY_INPUT, now_us);
        self.change_generation(&GenerationCommand::Stage((entry.into(), fill)), now_us)?;
        let (empty, mut activation) = (self.catalog.successor(id).expect("it was staged").id, Activation::default());
        fill.origin = Some(Origin::new(self.map.cluster, id, now_us));
        self.change_generation(&GenerationCommand::Describe((empty, fill)), now_us)?;
        activation.generations.push((empty, None));
        let before = self.clone();
        self.change_generation(&GenerationCommand::Switch(activation), now_us)?;
        if self.cluster_version >= LOGGING_VERSION {
            self.continue_sources(&before, empty, now_us)?;
        }
        self.set_transition(id, None);
        self.loads.move_tables(&known.group, empty);
        self.apply_backup(&BackupCommand::FinishRestore(FinishRestore { groups: vec![empty] }), &ExtensionMap::new())
    }

    pub(crate) fn finish_refill(&mut self, id: FeatureGroupId) -> Result<(), ErrorBody> {
        if self.transition(id) == Some(Unserved::Unfilled) {
            self.set_transition(id, None);
        }
        self.check_served(id)
    }

    /// Aggregates skip the events before the last one that they counted, so the refill must precede a source.
    fn check_unfilled_aggregates(&self, before: &Catalog) -> Result<(), ErrorBody> {
        let has_source = |catalog: &Catalog, id| catalog.sources_of(id).next().is_some();
        for (id, _) in self.transitions() {
            let has_aggregates = self.catalog.group(id).is_some_and(|known| known.group.has_aggregates());
            if has_aggregates && has_source(&self.catalog, id) && !has_source(before, id) {
                let hint = |error: ErrorBody| reject(error.code, error.message + " before you define its source");
                self.check_served(id).or_else(hint)?;
            }
        }
        Ok(())
    }

    fn transitions(&self) -> Vec<(FeatureGroupId, Unserved)> {
        self.fields.value(TRANSITIONS).ok().flatten().unwrap_or_default().all
    }

    fn transition(&self, id: FeatureGroupId) -> Option<Unserved> {
        self.transitions().into_iter().find(|(known, _)| *known == id).map(|(_, transition)| transition)
    }

    fn set_transition(&mut self, id: FeatureGroupId, transition: Option<Unserved>) {
        let mut all = self.transitions();
        all.retain(|(known, _)| *known != id);
        all.extend(transition.map(|transition| (id, transition)));
        self.fields.set(TRANSITIONS, Some(&Transitions { all }).filter(|of| !of.all.is_empty()));
    }
}
