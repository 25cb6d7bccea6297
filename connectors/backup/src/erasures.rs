//! The erasure lists in a backup, and those that `stoa forget` records at a backup or history destination.

use std::collections::{BTreeMap, BTreeSet};

use stoa_env::{Entropy, OsEntropy};
use stoa_protocol::backup::CatalogEntry;
use stoa_protocol::catalog::{Definition, GroupDefinition};
use stoa_protocol::erasure::{Erasure, ErasureChange, ListId};
use stoa_protocol::history::HistoryStatus;
use stoa_protocol::logging::{LOG_ENTITY, log_entity};
use stoa_protocol::tagged::Tag;
use stoa_protocol::{ClusterId, FeatureGroup, Wire};

use crate::{Error, Repository, compute};

/// A field of a backup's catalog.
pub(crate) const ERASURES: Tag<SavedErasures> = Tag::new(2);
/// Another one, which tells a restore where else erasures are recorded.
pub(crate) const HISTORY_DESTINATIONS: Tag<HistoryDestinations> = Tag::new(29);

/// The directory of recorded lists. Delta Lake ignores names that start with an underscore.
pub const ERASURES_DIRECTORY: &str = "_erasures";
/// Attempts to read it while other commands replace its files.
const READS_MAX: usize = 8;

#[derive(Debug, Default)]
pub(crate) struct HistoryDestinations {
    pub locations: Vec<String>,
}
stoa_protocol::wire_struct!(HistoryDestinations { locations: list });

impl HistoryDestinations {
    pub fn of(histories: &[HistoryStatus]) -> Option<Self> {
        let locations = history_destinations(histories);
        (!locations.is_empty()).then(|| Self { locations: Vec::from_iter(locations) })
    }
}

/// The destinations of the history tables that archivers have reported.
pub fn history_destinations(histories: &[HistoryStatus]) -> BTreeSet<String> {
    histories.iter().filter_map(|of| of.report.location.rsplitn(3, '/').nth(2)).map(str::to_owned).collect()
}

#[derive(Default)]
pub(crate) struct Recorded {
    pub lists: Vec<ErasureChange>,
    /// The files that could not be read.
    pub damage: Vec<Error>,
    /// The names of the others.
    files: Vec<String>,
}

/// The files of a directory.
pub(crate) struct Files<T> {
    pub contents: Vec<T>,
    /// The files that could not be read.
    pub damage: Vec<Error>,
    /// The names of the others.
    pub names: Vec<String>,
}

#[derive(Debug, Default)]
pub(crate) struct SavedErasures {
    pub lists: Vec<ErasureChange>,
}
stoa_protocol::wire_struct!(SavedErasures { lists: list });

/// Whether a list covers one of the feature groups among `groups`, whose entities are in `catalog`.
pub(crate) fn covers(list: &ListId, groups: &[CatalogEntry], catalog: &[CatalogEntry]) -> bool {
    let is_covered = coverage(list, catalog.iter().map(|entry| &entry.definition));
    groups.iter().any(|entry| matches!(&entry.definition, Definition::Group(group) if is_covered(group)))
}

/// A test of whether a list covers a feature group whose entity is among `definitions`.
pub(crate) fn coverage<'a>(
    list: &'a ListId,
    definitions: impl Iterator<Item = &'a Definition>,
) -> impl Fn(&GroupDefinition) -> bool {
    let entities = BTreeSet::from_iter(definitions.filter_map(|definition| match definition {
        Definition::Entity(entity) if list.scope.positions(entity).is_some() => Some(&entity.name),
        _ => None,
    }));
    move |group| {
        let log = || FeatureGroup {
            entity: log_entity(),
            features: group.features.clone(),
            ..FeatureGroup::simple(0, &group.name, &[], &[])
        };
        if group.entity == LOG_ENTITY { list.scope.covers(&log()) } else { entities.contains(&group.entity) }
    }
}

/// Combines the copies of each list.
pub(crate) fn merge(copies: impl IntoIterator<Item = ErasureChange>) -> Vec<ErasureChange> {
    let mut lists = BTreeMap::new();
    for ErasureChange { list, erased, .. } in copies {
        let (_, records) = lists.entry(list.salt).or_insert((list, BTreeMap::new()));
        for (hash, erasure) in erased {
            records.entry(hash).and_modify(|known: &mut Erasure| *known = known.merge(erasure)).or_insert(erasure);
        }
    }
    let change = |(list, records)| ErasureChange { list, erased: Vec::from_iter(records), lifted: Vec::new() };
    lists.into_values().map(change).collect()
}

impl Repository {
    /// Adds to the lists that are recorded here for a cluster. Concurrent calls lose nothing: each writes a new file,
    /// and then deletes only the files that it has merged into that.
    ///
    /// # Errors
    /// The storage fails.
    pub async fn record_erasures(&self, cluster: ClusterId, lists: &[ErasureChange]) -> Result<(), Error> {
        let known = self.recorded_erasures(Some(cluster)).await?;
        let name = format!("{ERASURES_DIRECTORY}/{cluster}/{:016x}", OsEntropy.next_u64());
        let copies = known.lists.into_iter().chain(lists.to_vec());
        self.write(&name, SavedErasures { lists: compute(move || merge(copies)).await }).await?;
        self.check(&name).await?;
        for file in &known.files {
            // A bucket may forbid deletes, and a file that stays does no harm.
            _ = self.storage.delete(file).await;
        }
        Ok(())
    }

    /// The recorded lists of one cluster, or of all.
    pub(crate) async fn recorded_erasures(&self, cluster: Option<ClusterId>) -> Result<Recorded, Error> {
        let dir = cluster.map_or(ERASURES_DIRECTORY.to_owned(), |cluster| format!("{ERASURES_DIRECTORY}/{cluster}"));
        let Files { contents, damage, names } = self.read_all::<SavedErasures>(&dir).await?;
        let lists = compute(move || merge(contents.into_iter().flat_map(|saved| saved.lists))).await;
        Ok(Recorded { lists, damage, files: names })
    }

    /// Reads all files of a directory whose writers add files, and replace files by merging them into new ones. Files
    /// that are added meanwhile do not make it start again, so it also ends while a cluster keeps erasing.
    pub(crate) async fn read_all<T: Wire + Send + 'static>(&self, dir: &str) -> Result<Files<T>, Error> {
        let (mut read, mut previous) = (BTreeMap::<String, Result<T, Error>>::new(), None);
        for _ in 0..=READS_MAX {
            let names = BTreeSet::from_iter(self.storage.list(dir).await?.into_iter().map(|object| object.name));
            // A listing during a merge can miss both the old files and the new one, so another must follow it.
            let mut is_complete = previous.is_some_and(|previous| names.is_superset(&previous));
            read.retain(|name, outcome| outcome.is_ok() || names.contains(name));
            for name in Vec::from_iter(names.iter().filter(|name| !read.contains_key(*name))) {
                let outcome = match self.read(name).await {
                    Err(error @ (Error::Damaged { .. } | Error::Unreadable { .. })) => Err(error),
                    other => Ok(other?),
                };
                // The next listing shows whether it has only been merged.
                is_complete &= outcome.is_ok();
                read.insert(name.clone(), outcome);
            }
            if is_complete {
                return Ok(Files::from(read));
            }
            previous = Some(names);
        }
        Err(Error::Refused(format!("the files in {}/{dir} keep changing; try again", self.storage)))
    }
}

impl<T> From<BTreeMap<String, Result<T, Error>>> for Files<T> {
    fn from(read: BTreeMap<String, Result<T, Error>>) -> Self {
        let mut files = Self { contents: Vec::new(), damage: Vec::new(), names: Vec::new() };
        for (name, outcome) in read {
            match outcome {
                Ok(content) => {
                    files.contents.push(content);
                    files.names.push(name);
                }
                Err(error) => files.damage.push(error),
            }
        }
        files
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use stoa_storage::Storage;

    use super::*;
    use crate::Silent;

    #[tokio::test]
    async fn a_reader_gets_every_earlier_entry_while_a_writer_keeps_adding_and_merging() {
        let storage = Storage::in_memory();
        let (repository, written) = (Repository::new(storage, None, Arc::new(Silent)), AtomicU64::new(0));
        // Each file holds a range of numbers.
        let write = async {
            for number in 1..=200_u64 {
                let is_merge = number.is_multiple_of(32);
                let merged = if is_merge { repository.storage.list("d").await.unwrap() } else { Vec::new() };
                let name = format!("d/{:016x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15));
                repository.write(&name, (if is_merge { 1 } else { number }, number)).await.unwrap();
                written.store(number, Ordering::Relaxed);
                for file in merged {
                    repository.storage.delete(&file.name).await.unwrap();
                }
            }
        };
        let read = async {
            while let before @ ..200 = written.load(Ordering::Relaxed) {
                tokio::task::yield_now().await;
                let files = repository.read_all::<(u64, u64)>("d").await.unwrap();
                let seen = BTreeSet::from_iter(files.contents.iter().flat_map(|(first, last)| *first..=*last));
                assert!(files.damage.is_empty() && (1..=before).all(|number| seen.contains(&number)));
            }
        };
        tokio::join!(write, read);
    }
}
