//! The time of the last backup, and the restores in progress.

use std::collections::BTreeSet;

use stoa_catalog::Relocation;
use stoa_protocol::about::{DefinitionId, Subject};
use stoa_protocol::backup::{BackupCommand, BackupDestinations, RestoreCatalog};
use stoa_protocol::catalog::Definition;
use stoa_protocol::extension::ExtensionMap;
use stoa_protocol::tagged::Tag;
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroupId};

use crate::{ClusterMetadata, reject};

pub(crate) const BACKUPS: Tag<Backups> = Tag::new(3);
pub(crate) const DESTINATIONS: Tag<BackupDestinations> = Tag::new(28);

/// Limits on the destinations kept, which are part of every metadata update.
const DESTINATIONS_MAX: usize = 8;
const DESTINATION_BYTES_MAX: usize = 1_024;

/// Restored feature groups get IDs at least this far above their old ones. A cluster that replaces a lost one may have
/// its name, and must reject the old cluster's stream positions, including those of groups newer than the backup.
const ID_MARGIN: u64 = 1 << 24;
/// Larger IDs in a backup are ignored, so that IDs stay exact in JSON.
const ID_MAX: u64 = 1 << 48;

/// The cluster's record of backups and restores.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Backups {
    /// When the newest complete backup of the whole cluster began, in microseconds since 1970.
    pub last_us: Option<i64>,
    /// Feature groups whose restore has not finished, each with the ID of its backup.
    pub restoring: Vec<(FeatureGroupId, u64)>,
}
stoa_protocol::wire_struct!(Backups { last_us, restoring: list });

impl ClusterMetadata {
    /// The last backup and the restores in progress.
    pub fn backups(&self) -> Backups {
        let mut backups: Backups = self.fields.value(BACKUPS).ok().flatten().unwrap_or_default();
        backups.restoring.retain(|(group, _)| self.catalog.group(*group).is_some());
        backups
    }

    /// The destinations of recent whole-cluster backups, newest first.
    pub fn backup_destinations(&self) -> BackupDestinations {
        self.fields.value(DESTINATIONS).ok().flatten().unwrap_or_default()
    }

    pub(crate) fn add_backup_destination(&mut self, location: &str) -> Result<(), ErrorBody> {
        if location.len() > DESTINATION_BYTES_MAX {
            return reject(ErrorCode::TooLarge, format!("a destination can have up to {DESTINATION_BYTES_MAX} bytes"));
        }
        let mut known = self.backup_destinations();
        known.locations.retain(|other| other != location);
        known.locations.insert(0, location.to_owned());
        known.locations.truncate(DESTINATIONS_MAX);
        self.fields.set(DESTINATIONS, Some(&known));
        Ok(())
    }

    pub(crate) fn relocate_backup_destinations(&mut self, relocation: &Relocation) {
        let (mut known, mut seen) = (self.backup_destinations(), BTreeSet::new());
        let relocated = known.locations.iter().filter_map(|location| relocation.path(location));
        known.locations = relocated.map(str::to_owned).filter(|location| seen.insert(location.clone())).collect();
        self.fields.set(DESTINATIONS, Some(&known));
    }

    /// Whether a feature group lacks rows because it is being restored in place.
    pub fn is_restoring(&self, group: FeatureGroupId) -> bool {
        let backups = self.fields.value(BACKUPS).ok().flatten();
        backups.is_some_and(|backups| backups.restoring.iter().any(|(id, _)| *id == group))
    }

    pub(crate) fn apply_backup(&mut self, command: &BackupCommand, extensions: &ExtensionMap) -> Result<(), ErrorBody> {
        let mut backups = self.backups();
        match command {
            BackupCommand::Completed(started_us) => backups.last_us = backups.last_us.max(Some(*started_us)),
            BackupCommand::RestoreCatalog(restore) => self.restore_catalog(restore, extensions, &mut backups)?,
            BackupCommand::RestoreSource(source) => self.restore_source(source)?,
            BackupCommand::FinishRestore(finish) => {
                let finished = BTreeSet::from_iter(&finish.groups);
                backups.restoring.retain(|(group, _)| !finished.contains(group));
                finish.groups.iter().for_each(|group| self.catalog.finish_generation(*group));
                let mut groups = self.groups_with_paused_sources();
                groups.retain(|name| self.group_id(name).is_some_and(|id| finished.contains(&id)));
                self.forget_paused_sources(|paused| groups.contains(&paused.group));
            }
        }
        self.fields.set(BACKUPS, Some(&backups));
        Ok(())
    }

    fn restore_catalog(
        &mut self,
        restore: &RestoreCatalog,
        extensions: &ExtensionMap,
        backups: &mut Backups,
    ) -> Result<(), ErrorBody> {
        for entry in &restore.entries {
            let id = entry.definition.id();
            if !restore.overwrite && self.catalog.definition(&id).is_some() {
                return reject(ErrorCode::Conflict, format!("{id} was created during the restore"));
            }
            if let Some(old) = entry.group.filter(|old| old.0 < ID_MAX) {
                // The backup's random ID also separates clusters that were restored from different backups.
                self.next_id = self.next_id.max(old.0 + ID_MARGIN + restore.backup % ID_MARGIN);
            }
            // The profiles of a view with other features must not become readable through this one.
            if let (DefinitionId::Of(Subject::View(name)), Some(saved)) = (&id, entry.definition.view())
                && let Some(known) = self.catalog.view_named(&name.project, &name.name, name.version)
                && known.definition.features != saved.features
            {
                self.records.drop_sets_of(|view| view == name);
            }
            self.place_pools(&Vec::from_iter(entry.about.clone().map(Definition::About)))?;
            let (catalog, mut context) = self.catalog_and_context();
            catalog.restore(entry, &mut context)?;
            catalog.set_restored_extensions(&entry.definition, extensions)?;
            catalog.check_stream(&entry.definition)?;
            if let Definition::Group(group) = &entry.definition {
                let created = catalog.find_group(&group.project, &group.name, group.version)?;
                backups.restoring.push((created.id, restore.backup));
            }
        }
        self.prune_consumers();
        Ok(())
    }
}
