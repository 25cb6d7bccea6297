//! Gathers the erasures that apply to a restore, including those made after the backup.

use std::path::Path;

use stoa_client::Client;
use stoa_env::Transport;
use stoa_protocol::about::Subject;
use stoa_protocol::backup::CatalogEntry;
use stoa_protocol::erasure::ErasureChange;
use stoa_protocol::erasure_work::Decision;
use stoa_protocol::text::timestamp;
use stoa_storage::Storage;

use super::later_revocations::LaterRevocations;
use super::{RestoreOptions, Selection, erased_entities};
use crate::copies::relocation_since;
use crate::erasures::{ERASURES, HISTORY_DESTINATIONS, covers, merge};
use crate::manifest::SavedCatalog;
use crate::{Error, LostErasures, Manifest, RecordedErasures, Repository};

/// The newest readable backup, if that is not the chosen one.
pub(super) type Newest = Option<(Manifest, SavedCatalog)>;

pub(super) struct ErasurePlan {
    lists: Vec<ErasureChange>,
    /// Those that this cluster has had before. They apply to all of its feature groups, not only to the restored ones.
    previous: RecordedErasures,
    lost: LostErasures,
    /// One for each of `lists`.
    decisions: Vec<Decision>,
    /// The existing feature groups that the restore fills.
    existing: Vec<String>,
    /// Whether the cluster is the one that was backed up, and has not been rebuilt since.
    is_original: bool,
    /// Why erasures or revocations may be missing.
    pub warnings: Vec<String>,
}

impl Repository {
    pub(crate) async fn newest_after(&self, after: u64) -> Result<Newest, Error> {
        for number in self.contents().await?.complete.into_iter().rev().take_while(|of| *of > after) {
            let read = async {
                let manifest = self.manifest(number).await?;
                self.catalog(&manifest).await.map(|catalog| (manifest, catalog))
            };
            match read.await {
                Err(error @ (Error::Damaged { .. } | Error::Unreadable { .. })) => {
                    self.progress.warn(&format!("{error}; its erasures and revocations are not applied"));
                }
                read => return read.map(Some),
            }
        }
        Ok(None)
    }
}

impl ErasurePlan {
    /// Reads the lists of both backups, and those recorded at the backup and history destinations.
    pub async fn read<T: Transport>(
        client: &Client<T>,
        repository: &Repository,
        (manifest, saved, newest): (&Manifest, &SavedCatalog, &Newest),
        later: &LaterRevocations,
        options: &RestoreOptions,
    ) -> Result<Self, Error> {
        let last_backup_us = client.backup_destinations(None).await?.1;
        let is_original = client.map().cluster == manifest.cluster && last_backup_us >= Some(manifest.started_us);
        let recorded = repository.recorded_erasures(None).await?;
        let (mut lists, mut damage, mut warnings) = (recorded.lists, recorded.damage, Vec::new());
        let mut histories = std::collections::BTreeMap::new();
        let (target, mut previous) = (client.map().cluster, RecordedErasures::default());
        previous.add_records(repository, target).await?;
        let relocation = relocation_since(client, manifest).await?;
        for catalog in newest.iter().map(|(_, catalog)| catalog).chain([saved]) {
            let found = catalog.fields.value(ERASURES).ok().flatten().unwrap_or_default().lists;
            if manifest.cluster == target {
                previous.lists = merge([&previous.lists[..], &found].concat());
            }
            lists.extend(found);
            let known = catalog.fields.value(HISTORY_DESTINATIONS).ok().flatten().unwrap_or_default();
            // Unrelated clusters can share a history destination.
            let current = known.locations.iter().filter_map(|location| relocation.path(location));
            histories.extend(current.map(|location| (location.to_owned(), Some(manifest.cluster))));
        }
        histories.extend(options.history.iter().map(|location| (location.clone(), None)));
        for (location, cluster) in histories {
            let read = async {
                let history = Repository::new(Storage::open(&location)?, None, repository.progress.clone());
                previous.add_records(&history, target).await?;
                history.recorded_erasures(cluster).await
            };
            match read.await {
                Ok(found) if cluster.is_none() && found.lists.is_empty() && found.damage.is_empty() => {
                    warnings.push(format!("no erasures are recorded in {location}"));
                }
                Ok(_) if location.starts_with('/') && !Path::new(&location).exists() => warnings.push(format!(
                    "the history directory {location} does not exist here; the erasures recorded there are not applied"
                )),
                Ok(found) => {
                    lists.extend(found.lists);
                    damage.extend(found.damage);
                }
                Err(error) if cluster.is_some() => damage.push(error),
                Err(error) => return Err(error),
            }
        }
        warnings.extend(damage.iter().map(|error| format!("{error}; the erasures recorded there are not applied")));
        if !is_original && !later.is_complete {
            let last = newest.as_ref().map_or(manifest, |(newest, _)| newest);
            warnings.push(format!(
                "erasures and revocations after {} (backup {}) may be unknown to this cluster. Revoke that access \
                 again, and repeat the erasures whose receipts do not list this backup destination or its history \
                 destination under recorded_in",
                timestamp(last.started_us),
                last.number
            ));
        }
        warnings.iter().for_each(|warning| repository.progress.warn(warning));
        Ok(Self {
            lists: merge(lists),
            previous,
            lost: LostErasures::default(),
            decisions: Vec::new(),
            existing: Vec::new(),
            is_original,
            warnings,
        })
    }

    /// Keeps the lists that cover what is restored, and warns of other feature groups that they will cover.
    pub async fn narrow<T: Transport>(
        &mut self,
        client: &Client<T>,
        repository: &Repository,
        backup: (&Manifest, &SavedCatalog),
        [filled, live]: [&[CatalogEntry]; 2],
        selection: &Selection,
    ) -> Result<(), Error> {
        let saved = &backup.1.entries;
        self.lists.retain(|of| matches!(selection, Selection::All) || covers(&of.list, filled, saved));
        if self.lists.is_empty() {
            return Ok(());
        }
        self.decisions = self.lists.iter().map(|change| erased_entities::decision(change, backup, filled)).collect();
        for problem in self.decisions.iter().flat_map(|decision| &decision.problems) {
            repository.progress.warn(problem);
            self.warnings.push(problem.clone());
        }
        let is_wanted = |list: &_| covers(list, live, live) && self.lists.iter().any(|of| of.list == *list);
        self.lost = self.previous.lost(client, is_wanted).await?;
        if !self.lost.is_empty() {
            let warning = format!("{}; the restore applies them again", self.lost);
            repository.progress.warn(&warning);
            self.warnings.push(warning);
        }
        let known = client.erasure_scopes().await?;
        for entry in live {
            let Some(Subject::Group(name)) = entry.definition.subject() else { continue };
            let mut new = self.lists.iter().filter(|of| !known.contains(&of.list.scope));
            if filled.iter().any(|of| of.definition.id() == entry.definition.id()) {
                self.existing.push(name.to_string());
            } else if new.any(|of| covers(&of.list, std::slice::from_ref(entry), live)) {
                repository.progress.warn(&format!(
                    "the backup's erased keys will also be blocked in the group {name}, and erased there if the backup \
                     has its entity"
                ));
            }
        }
        Ok(())
    }

    /// Merges the lists into the cluster's, and deletes the erased rows that a merge or rollback would keep.
    pub async fn apply<T: Transport>(&self, client: &Client<T>) -> Result<(), Error> {
        self.lost.reapply(client).await?;
        for (change, decision) in self.lists.iter().zip(&self.decisions) {
            let changed = client.change_erasures(change).await?;
            client.decide_erasures(decision.clone()).await?;
            if changed == 0 && self.is_original {
                continue;
            }
            for group in &self.existing {
                let purged = client.purge_erased(&change.list, group).await;
                purged.map_err(|source| Error::Group { group: group.clone(), source })?;
            }
        }
        Ok(())
    }
}
