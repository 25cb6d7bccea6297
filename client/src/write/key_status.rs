//! Encodes keys, and looks up their status: whether a key has a row or, after a delete, until when older events are
//! ignored.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use stoa_env::Transport;
use stoa_protocol::key::{KeyBlock, encode_key, key_prefix, partition_hash};
use stoa_protocol::key_status::{KeyStatus, KeyStatusAnswer, KeyStatusRequest};
use stoa_protocol::limits::READ_ROWS_MAX;
use stoa_protocol::message::Kind;
use stoa_protocol::{ClusterMap, ErrorClass, FeatureGroup, KeyValue, PartitionId};

use crate::cluster::leader_call::{Resend, as_query_error};
use crate::cluster::routes::partition_set;
use crate::error::{RowsError, WriteError, check_key_bytes, key_error};
use crate::write::group_writer::PARTITIONS_IN_FLIGHT_MAX;
use crate::write::writer::Group;

/// The most key bytes in one request, as in a sub-request of a read.
const REQUEST_KEY_BYTES_MAX: usize = 256 << 10;

/// The keys of one request, with their indexes among the caller's keys.
struct Part {
    indexes: Vec<usize>,
    keys: KeyBlock,
    bytes: usize,
}

impl Part {
    fn new() -> Self {
        Self { indexes: Vec::new(), keys: KeyBlock::new(), bytes: 0 }
    }
}

impl<T: Transport> Group<T> {
    /// The canonical key of these values, given in the order of the entity's key columns.
    ///
    /// # Errors
    /// [`RowsError`] if the number of values is wrong, or one does not have its column's type.
    pub fn key(&self, values: &[KeyValue]) -> Result<Vec<u8>, RowsError> {
        let mut key = Vec::new();
        self.encode_key(0, values, &mut key)?;
        Ok(key)
    }

    /// Appends the canonical key of a row. Errors refer to the row by the index `row`.
    pub(crate) fn encode_key(&self, row: usize, values: &[KeyValue], key: &mut Vec<u8>) -> Result<(), RowsError> {
        let columns = &self.definition().entity.keys;
        if values.len() != columns.len() {
            let columns = columns.iter().map(|column| column.name.clone()).collect();
            return Err(RowsError::Count { row, given: values.len(), columns });
        }
        for (column, value) in columns.iter().zip(values) {
            encode_key(&[column.ty], std::slice::from_ref(value), key)
                .map_err(|error| key_error(row, column, error))?;
        }
        check_key_bytes(row, columns.iter(), key.len())
    }

    /// The status of these keys ([`Group::key`]), in the same order. It asks the partition leaders, so it reflects
    /// every acknowledged write. It is meant for diagnostic messages about at most a few thousand keys; use a view to
    /// read rows.
    ///
    /// # Errors
    /// [`WriteError`] as for a write, but never with an unknown outcome. Nodes of earlier releases reject the request.
    pub async fn key_statuses(&self, keys: &[Vec<u8>], deadline: Duration) -> Result<Vec<KeyStatus>, WriteError> {
        let map = self.client.map();
        match self.ask_key_statuses(keys, deadline).await {
            // Partitions may have split or merged.
            Err(error) if error.class() != ErrorClass::Reject && self.client.map().sets != map.sets => {
                self.ask_key_statuses(keys, deadline).await
            }
            statuses => statuses,
        }
    }

    async fn ask_key_statuses(&self, keys: &[Vec<u8>], deadline: Duration) -> Result<Vec<KeyStatus>, WriteError> {
        let parts = divide_keys(self.definition(), &self.client.map(), keys)?;
        let group = self.definition().id;
        let asked = parts.into_iter().map(|(partition, Part { indexes, keys, .. })| async move {
            let request = KeyStatusRequest { partition, group, keys };
            let answer: KeyStatusAnswer = self
                .client
                .ask_leader(partition, Kind::Fates, &request, deadline, Resend::Always)
                .await
                .map_err(as_query_error)?;
            Ok::<_, WriteError>((indexes, answer.fates))
        });
        let answers: Vec<_> = stream::iter(asked).buffer_unordered(PARTITIONS_IN_FLIGHT_MAX).try_collect().await?;
        let mut statuses = vec![KeyStatus::None; keys.len()];
        for (index, status) in answers.into_iter().flat_map(|(indexes, statuses)| indexes.into_iter().zip(statuses)) {
            statuses[index] = status;
        }
        Ok(statuses)
    }
}

/// Divides the keys by partition, into parts that fit one request.
fn divide_keys(
    group: &FeatureGroup,
    map: &ClusterMap,
    keys: &[Vec<u8>],
) -> Result<Vec<(PartitionId, Part)>, WriteError> {
    let missing = |what: String| WriteError::NoPartition { what, map_version: map.version.0 };
    let set = partition_set(map, group.set)?;
    let types = group.entity.key_types();
    let mut parts = Vec::new();
    let mut open: BTreeMap<PartitionId, Part> = BTreeMap::new();
    for (index, key) in keys.iter().enumerate() {
        let prefix = key_prefix(&types, key, usize::from(group.entity.partition_by));
        let prefix = prefix.map_err(|error| key_error(index, &group.entity.keys[0], error))?;
        let partition = set.partition_of(partition_hash(prefix));
        let partition = partition.ok_or_else(|| missing(format!("partition set {} is empty", set.name)))?.id;
        let part = open.entry(partition).or_insert_with(Part::new);
        if part.indexes.len() == READ_ROWS_MAX || part.bytes + key.len() > REQUEST_KEY_BYTES_MAX {
            parts.push((partition, std::mem::replace(part, Part::new())));
        }
        part.indexes.push(index);
        part.keys.push(key);
        part.bytes += key.len();
    }
    parts.extend(open);
    Ok(parts)
}
