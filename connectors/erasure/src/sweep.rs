//! Finds erased rows in history tables by the hashes in the erasure lists, for those who do not have the keys.

use std::ops::RangeInclusive;
use std::sync::Arc;

use anyhow::Context;
use stoa_backup::{ERASURES_DIRECTORY, Repository, Silent};
use stoa_client::{AdminError, Client};
use stoa_env::Transport;
use stoa_protocol::erasure::{Erasure, ErasureChange, KeyHash};
use stoa_protocol::erasure_status::{HistoryWork, TableWork};
use stoa_protocol::key::encode_key;
use stoa_protocol::{ClusterId, FeatureGroup, KeyColumn, KeyValue};
use stoa_storage::Storage;

/// The lists that a cluster's [`HistoryWork`] refers to.
#[derive(Debug)]
pub struct Sweep {
    cluster: ClusterId,
    lists: Vec<Arc<ErasureChange>>,
}

/// The keys of one list that a table may still hold.
#[derive(Debug)]
pub struct PendingKeys {
    list: Arc<ErasureChange>,
    since_us: i64,
    skipped_us: Vec<i64>,
}

impl Sweep {
    /// Downloads the lists, which are then at least as new as `work`.
    pub async fn new<T: Transport>(client: &Client<T>, work: &HistoryWork) -> Result<Self, AdminError> {
        let salts = Vec::from_iter(work.tables.iter().flat_map(|table| &table.lists).map(|(salt, _)| *salt));
        let lists = client.export_erasures(|list| salts.contains(&list.salt)).await?;
        Ok(Self { cluster: client.map().cluster, lists: lists.into_iter().map(Arc::new).collect() })
    }

    /// The keys to erase from a table. Fails if the caller may not read one of its lists.
    pub fn keys(&self, table: &TableWork) -> anyhow::Result<Vec<PendingKeys>> {
        let keys = table.lists.iter().map(|&(salt, since_us)| {
            let list = self.lists.iter().find(|of| of.list.salt == salt)?.clone();
            Some(PendingKeys { list, since_us, skipped_us: table.skipped_us.clone() })
        });
        keys.collect::<Option<_>>().context("reading its erasure list was denied; run `stoa forget purge` as admin")
    }

    /// Adds the lists to the files that a destination has for this cluster. Returns the files that it should have.
    pub async fn record(&self, files: Vec<(String, Vec<u8>)>) -> anyhow::Result<Vec<(String, Vec<u8>)>> {
        let (storage, mut merged) = (Storage::in_memory(), Vec::new());
        for (path, content) in files {
            storage.put(&path, content.into()).await?;
        }
        let lists = Vec::from_iter(self.lists.iter().map(|list| ErasureChange::clone(list)));
        Repository::new(storage.clone(), None, Arc::new(Silent)).record_erasures(self.cluster, &lists).await?;
        for object in storage.list(ERASURES_DIRECTORY).await? {
            let content = storage.get(&object.name).await?;
            merged.extend(content.map(|content| (object.name, content.to_vec())));
        }
        Ok(merged)
    }
}

impl PendingKeys {
    /// All keys of the lists that cover a feature group, for callers who cannot see which are pending.
    pub async fn listed<T: Transport>(client: &Client<T>, group: &FeatureGroup) -> Result<Vec<Self>, AdminError> {
        let lists = client.export_erasures(|list| list.scope.covers(group)).await?.into_iter();
        Ok(lists.map(|list| Self { list: Arc::new(list), since_us: i64::MIN, skipped_us: Vec::new() }).collect())
    }

    /// The entities that the list leaves alone although they have its key columns.
    pub fn excluded(&self) -> &[String] {
        &self.list.list.scope.excluded
    }

    /// The key columns.
    pub fn columns(&self) -> &[KeyColumn] {
        &self.list.list.scope.columns
    }

    /// Whether the list exempts an entity from an erasure that [`Self::find`] has returned.
    pub fn is_excluded(&self, entity: &str, erasure: Erasure) -> bool {
        let ErasureChange { list, erased, .. } = &*self.list;
        list.salt.is_excluded(entity, erasure, |hashes: RangeInclusive<KeyHash>| {
            let rest = &erased[erased.partition_point(|of| of.0 < *hashes.start())..];
            rest[..rest.partition_point(|of| of.0 <= *hashes.end())].iter().map(|of| of.1)
        })
    }

    /// The positions of the pending ones among `keys`, with their erasures.
    pub fn find(&self, keys: impl Iterator<Item = Vec<KeyValue>>) -> Vec<(usize, Erasure)> {
        let ErasureChange { list, erased, .. } = &*self.list;
        let (types, mut bytes) = (Vec::from_iter(self.columns().iter().map(|column| column.ty)), Vec::new());
        let found = keys.enumerate().filter_map(|(row, key)| {
            bytes.clear();
            // An integer that does not fit the list's column is not in it.
            encode_key(&types, &key, &mut bytes).ok()?;
            Some((row, erased[erased.binary_search_by_key(&list.salt.hash([&bytes[..]]), |of| of.0).ok()?].1))
        });
        found.filter(|(_, of)| of.erased_us >= self.since_us && !self.skipped_us.contains(&of.erased_us)).collect()
    }
}
