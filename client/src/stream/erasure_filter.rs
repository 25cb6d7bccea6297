//! Keeps erased events out of history and backups.

use std::sync::Arc;

use stoa_env::Transport;
use stoa_protocol::erasure::{ERASURE_SEQUENCE, Erasure, KeyHash, ListsAnswer, RowHasher, Salt};
use stoa_protocol::message::{Empty, Kind};
use stoa_protocol::{FeatureGroup, MapVersion, RowBatch, RowOp};

use crate::cluster::erasure_lists::{Records, lists_or_empty};
use crate::{AdminError, Client};

/// Removes erased events from the batches of one feature group.
#[derive(Debug, Clone)]
pub struct ErasureFilter {
    group: FeatureGroup,
    version: MapVersion,
    lists: Vec<(Salt, RowHasher, Arc<Records>)>,
}

impl ErasureFilter {
    /// Includes every erasure that the nodes had when they sent their responses so far. Call it between receiving
    /// batches and filtering them. It sends no request unless the cluster metadata has changed.
    ///
    /// # Errors
    /// [`AdminError`]. The filter is then unchanged.
    pub async fn refresh<T: Transport>(&mut self, client: &Client<T>) -> Result<(), AdminError> {
        if !client.inner.shared.is_current_at(self.version, client.catalog_version()) {
            let seen = client.catalog_version();
            let lists = lists_or_empty(client.fetch_no_sync(Kind::ErasureLists, &Empty).await, seen)?;
            *self = client.filter_of(&self.group, lists).await?;
        }
        Ok(())
    }

    /// Adopts a newer definition of a log, whose new columns can hold keys.
    pub(crate) async fn redefine<T: Transport>(
        &mut self,
        client: &Client<T>,
        group: &FeatureGroup,
    ) -> Result<(), AdminError> {
        if group.is_log() && group.schema_version > self.group.schema_version {
            *self = client.erasure_filter(group).await?;
        }
        Ok(())
    }

    /// Whether an erasure discards an event with this key and event time.
    pub fn blocks(&self, key: &[u8], event_time_us: i64) -> bool {
        let mut erasures = self.erasures_of(|hasher| hasher.hash_key(key));
        erasures.any(|erasure| event_time_us <= erasure.cutoff_us(self.group.event_time.is_some()))
    }

    fn erasures_of(&self, hash: impl Fn(&RowHasher) -> Option<KeyHash>) -> impl Iterator<Item = Erasure> {
        self.lists.iter().filter_map(move |(salt, hasher, of)| {
            let entries = |hashes| of.erased.range::<KeyHash, _>(hashes).map(|(_, entry)| *entry);
            let erasure = *of.erased.get(&hash(hasher)?)?;
            (!salt.is_excluded(hasher.entity(), erasure, entries)).then_some(erasure)
        })
    }

    /// The batch without erased events and without the deletes that erased them, or `None` if nothing is left.
    /// `arrival_us` is the leader's timestamp of a batch from a change stream.
    pub fn retain(&self, batch: RowBatch, arrival_us: Option<i64>) -> Option<RowBatch> {
        if self.lists.is_empty() {
            return Some(batch);
        }
        let is_erased = |row: usize| {
            self.erasures_of(|hasher| hasher.hash_row(&batch, row)).any(|erasure| {
                batch.event_time(row) <= erasure.cutoff_us(self.group.event_time.is_some())
                    || arrival_us.is_some_and(|us| us <= erasure.erased_us)
                    || (batch.op(row), batch.sequence(row)) == (RowOp::Delete, ERASURE_SEQUENCE)
            })
        };
        let kept: Vec<u32> = (0..batch.rows() as u32).filter(|row| !is_erased(*row as usize)).collect();
        if kept.len() == batch.rows() { Some(batch) } else { batch.select(&kept) }
    }
}

impl<T: Transport> Client<T> {
    /// A filter with every erasure that was made before this call.
    ///
    /// # Errors
    /// [`AdminError`]. The filter is empty for a caller who has no role in the feature group's project.
    pub async fn erasure_filter(&self, group: &FeatureGroup) -> Result<ErasureFilter, AdminError> {
        self.filter_of(group, self.erasure_lists().await?).await
    }

    async fn filter_of(&self, group: &FeatureGroup, answer: ListsAnswer) -> Result<ErasureFilter, AdminError> {
        let mut lists = Vec::new();
        for list in &answer.lists {
            for hasher in list.id.row_hashers(group) {
                lists.push((list.id.salt, hasher, self.download(list, answer.version).await?));
            }
        }
        Ok(ErasureFilter { group: group.clone(), version: answer.version, lists })
    }
}
