//! The records of erasures, and the history tables that they must reach. Like [`Records`](crate::Records), they are not
//! versioned, and a copy takes constant time.

use std::sync::Arc;

use imbl::OrdMap;
use stoa_protocol::codec::{DecodeError, Reader, Wire, get_list};
use stoa_protocol::erasure::ListId;
use stoa_protocol::erasure_status::{ERASURE_RECORDS_MAX, ErasureId, ErasureRequest, destination_of};
use stoa_protocol::{Entity, ErrorBody, ErrorCode};

use crate::error::reject;
use crate::state::chunks;

/// History tables that a cluster tracks, including those of dropped feature groups.
const TABLES_MAX: usize = 200_000;

/// The erasure records and history tables of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ErasureLog {
    /// Whether every key in the erasure lists is covered by a record. False after an upgrade or a recovery.
    pub covers_lists: bool,
    /// The last record number or ticket.
    pub counter: u64,
    /// The history tables by location.
    pub tables: OrdMap<String, Arc<KnownTable>>,
    /// The destinations of the tables, and whether each has been searched for further tables.
    pub destinations: OrdMap<String, bool>,
    records: OrdMap<u64, Arc<ErasureRecord>>,
    pending: OrdMap<u64, Arc<ErasureRecord>>,
    numbers: OrdMap<ErasureId, u64>,
}

/// One erasure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ErasureRecord {
    /// The list that has its keys.
    pub list: ListId,
    /// What was requested.
    pub request: ErasureRequest,
    /// Its progress.
    pub progress: ErasureProgress,
}
stoa_protocol::wire_struct!(ErasureRecord { list, request, progress });

/// What the cluster adds to a request. Times are in microseconds since 1970.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ErasureProgress {
    /// Who requested it.
    pub requested_by: String,
    /// When it was requested. For a record without a request, this is 0 until the next update.
    pub requested_us: i64,
    /// The time by which it should finish.
    pub deadline_us: i64,
    /// Until this time, the caller is responsible for deleting the rows.
    pub lease_us: i64,
    /// Whether its keys must be fetched from the home cluster.
    pub is_adopted: bool,
    /// The revision of the list that has all its keys.
    pub revision: Option<u64>,
    /// Issued with `revision`. Tables with a smaller ticket may hold its keys.
    pub ticket: u64,
    /// Whether the online rows are deleted.
    pub rows_deleted: bool,
    /// Why deleting the rows failed.
    pub failure: String,
    /// Whether the caller has erased history.
    pub history_erased: bool,
    /// Without a request, the entities that were already in scope. They may be unrelated to a restored list.
    pub unconfirmed: Vec<String>,
    /// The members that have not finished.
    pub members: Vec<String>,
    /// When all steps were complete.
    pub finished_us: Option<i64>,
}
stoa_protocol::wire_struct!(ErasureProgress {
    requested_by,
    requested_us,
    deadline_us,
    lease_us,
    is_adopted,
    revision,
    ticket,
    rows_deleted,
    failure,
    history_erased,
    unconfirmed: list,
    members: list,
    finished_us,
});

/// A history table. It stays known when its feature group is dropped or its history is turned off.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KnownTable {
    /// The project of its feature group.
    pub project: String,
    /// The entity.
    pub entity: Entity,
    /// The table is erased up to this ticket.
    pub ticket: u64,
    /// Why the last attempt failed.
    pub failure: String,
}
stoa_protocol::wire_struct!(KnownTable { project, entity, ticket, failure });

impl ErasureLog {
    /// The record with this ID.
    pub fn get(&self, id: ErasureId) -> Option<&Arc<ErasureRecord>> {
        self.records.get(self.numbers.get(&id)?)
    }

    /// The unfinished records, oldest first.
    pub fn pending(&self) -> impl Iterator<Item = &Arc<ErasureRecord>> {
        self.pending.values()
    }

    /// The records that are older than `id`, or all records, newest first.
    pub fn before(&self, id: Option<ErasureId>) -> impl Iterator<Item = &Arc<ErasureRecord>> {
        let end = id.map_or(u64::MAX, |id| self.numbers.get(&id).copied().unwrap_or(0));
        self.records.range(..end).rev().map(|(_, record)| record)
    }

    /// Adds a record with a new ID.
    ///
    /// # Errors
    /// [`ErrorCode::TooLarge`] if the log is full of unfinished records.
    pub fn add(&mut self, record: ErasureRecord) -> Result<(), ErrorBody> {
        if self.records.len() >= ERASURE_RECORDS_MAX {
            let oldest = self.records.iter().find(|(_, record)| record.progress.finished_us.is_some());
            let Some((number, id)) = oldest.map(|(number, record)| (*number, record.request.id)) else {
                let message =
                    format!("{ERASURE_RECORDS_MAX} erasures are pending; finish them with `stoa forget --purge`");
                return reject(ErrorCode::TooLarge, message);
            };
            self.records.remove(&number);
            self.numbers.remove(&id);
        }
        self.counter += 1;
        self.put(self.counter, record.into());
        Ok(())
    }

    /// Changes a record, unless it is finished.
    pub fn update(&mut self, id: ErasureId, change: impl FnOnce(&mut ErasureRecord)) {
        if let Some(&number) = self.numbers.get(&id)
            && let Some(mut record) = self.pending.remove(&number)
        {
            change(Arc::make_mut(&mut record));
            self.put(number, record);
        }
    }

    /// Changes the unfinished records that match.
    pub fn update_all(&mut self, matches: impl Fn(&ErasureRecord) -> bool, change: impl Fn(&mut ErasureRecord)) {
        for id in Vec::from_iter(self.pending().filter(|record| matches(record)).map(|record| record.request.id)) {
            self.update(id, &change);
        }
    }

    /// Remembers a table and its destination.
    ///
    /// # Errors
    /// [`ErrorCode::TooLarge`] beyond the limit.
    pub fn track(&mut self, location: &str, project: &str, entity: &Entity) -> Result<(), ErrorBody> {
        match self.tables.get(location) {
            Some(known) if known.project != project => return Ok(()),
            Some(known) if known.entity.name == entity.name && known.entity.keys == entity.keys => return Ok(()),
            None if self.tables.len().max(self.destinations.len()) >= TABLES_MAX => {
                let message = format!(
                    "the cluster tracks {TABLES_MAX} history tables; remove deleted ones with `stoa forget \
                     --untrack-history DEST`"
                );
                return reject(ErrorCode::TooLarge, message);
            }
            _ => {}
        }
        let entity = Entity { description: String::new(), ..entity.clone() };
        let table = KnownTable { project: project.to_owned(), entity, ticket: 0, failure: String::new() };
        self.tables.insert(location.to_owned(), table.into());
        if let Some(destination) = destination_of(location) {
            self.destinations.entry(destination.to_owned()).or_default();
        }
        Ok(())
    }

    /// The encoding, one record at a time.
    pub fn chunks(self) -> impl Iterator<Item = Vec<u8>> + Send {
        std::iter::once((self.covers_lists, self.counter).to_bytes())
            .chain(entries(self.tables))
            .chain(entries(self.destinations))
            .chain(entries(self.records))
    }

    /// Decodes the bytes of [`Self::chunks`].
    ///
    /// # Errors
    /// If they are malformed.
    pub fn read(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let (covers_lists, counter) = Wire::get(input)?;
        let tables = get_list::<(String, Arc<KnownTable>)>(input, "history tables")?.into_iter().collect();
        let destinations = get_list::<(String, bool)>(input, "history destinations")?.into_iter().collect();
        let mut log = Self { covers_lists, counter, tables, destinations, ..Self::default() };
        get_list(input, "erasure records")?.into_iter().for_each(|(number, record)| log.put(number, record));
        Ok(log)
    }

    fn put(&mut self, number: u64, record: Arc<ErasureRecord>) {
        self.numbers.insert(record.request.id, number);
        if record.progress.finished_us.is_none() {
            self.pending.insert(number, record.clone());
        }
        self.records.insert(number, record);
    }
}

fn entries<K: Wire + Ord + Clone, V: Wire + Clone>(map: OrdMap<K, V>) -> impl Iterator<Item = Vec<u8>> {
    chunks(map.into_iter().map(Arc::new))
}

#[cfg(test)]
mod tests {
    use stoa_protocol::erasure::{ErasureScope, Salt};

    use super::*;

    #[test]
    fn a_full_log_discards_only_finished_records() {
        let record = |id: u64| {
            let list = ListId { salt: Salt { bits: 1 }, scope: ErasureScope { columns: vec![], excluded: vec![] } };
            let mut request = ErasureRequest::default();
            request.id = id.into();
            ErasureRecord { list, request, progress: ErasureProgress::default() }
        };
        let mut log = ErasureLog::default();
        (1..=ERASURE_RECORDS_MAX as u64).for_each(|id| log.add(record(id)).unwrap());
        assert_eq!(log.add(record(0)).unwrap_err().code, ErrorCode::TooLarge);
        for id in [9, 7] {
            log.update(id.into(), |record| record.progress.finished_us = Some(1));
        }
        log.add(record(0)).unwrap();
        assert_eq!([0, 1, 7, 9].map(|id| log.get(id.into()).is_some()), [true, true, false, true]);
        let bytes: Vec<u8> = log.clone().chunks().flatten().collect();
        assert!(ErasureLog::read(&mut Reader::new(&bytes)).unwrap() == log);
    }
}
