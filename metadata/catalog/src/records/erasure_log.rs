//! The records of erasures, and the history tables that they must reach. Like [`Records`](crate::Records), they are not
//! versioned, and a copy takes constant time.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdMap;
use stoa_protocol::codec::{DecodeError, Reader, Wire, get_list};
use stoa_protocol::erasure::ListId;
use stoa_protocol::erasure_status::{ErasureId, ErasureRequest, destination_of};
use stoa_protocol::versions::ISOLATION_VERSION;
use stoa_protocol::{Entity, ErrorBody};

use super::relocation::Relocation;
use crate::access::quotas::tenant_of;
use crate::shared_limit::SharedLimit;
use crate::state::chunks;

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
    /// The entity, with the [other columns](stoa_protocol::FeatureGroup::erasable_columns) that can hold keys.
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

    /// Adds a record with a new ID. If the log or the requester's share of it is full, it discards the oldest finished
    /// record, if possible one of the same requester.
    ///
    /// # Errors
    /// [`ErrorCode::TooLarge`](stoa_protocol::ErrorCode::TooLarge) if there are too many unfinished records.
    pub fn add(&mut self, record: ErasureRecord, cluster_version: u32) -> Result<(), ErrorBody> {
        let (limit, tenant) = (SharedLimit::PENDING_ERASURES, tenant_of(&record.progress.requested_by));
        let is_own = |of: &ErasureRecord| tenant_of(&of.progress.requested_by) == tenant;
        let check = |records: &OrdMap<u64, Arc<ErasureRecord>>| {
            let own = || records.values().filter(|of| is_own(of)).count() + 1;
            // Records from the home cluster or without a request are on behalf of all projects.
            match record.progress.is_adopted || tenant.is_empty() {
                true => limit.check_total(records.len() + 1, cluster_version),
                false => limit.check(tenant, (own, records.len() + 1), cluster_version),
            }
        };
        check(&self.pending)?;
        if check(&self.records).is_err() {
            let finished = || self.records.iter().filter(|(_, of)| of.progress.finished_us.is_some());
            let own = finished().take_while(|_| cluster_version >= ISOLATION_VERSION).find(|(_, of)| is_own(of));
            let is_full = self.records.len() >= limit.cluster_max(cluster_version);
            let oldest = own.or_else(|| finished().next().filter(|_| is_full));
            if let Some((number, id)) = oldest.map(|(number, record)| (*number, record.request.id)) {
                self.records.remove(&number);
                self.numbers.remove(&id);
            }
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
    /// [`ErrorCode::TooLarge`](stoa_protocol::ErrorCode::TooLarge) beyond the limit.
    pub fn track(
        &mut self,
        location: &str,
        project: &str,
        entity: &Entity,
        cluster_version: u32,
    ) -> Result<(), ErrorBody> {
        match self.tables.get(location) {
            Some(known) if known.project != project => return Ok(()),
            Some(known) if known.entity.name == entity.name && known.entity.keys == entity.keys => return Ok(()),
            None => self.make_room_for_table(project, cluster_version)?,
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

    /// Changes the locations of the tables. Where two entries meet, the one with more work left counts.
    pub fn relocate(&mut self, relocation: &Relocation) {
        for (location, table) in std::mem::take(&mut self.tables) {
            if let Some(location) = relocation.table(&location)
                && self.tables.get(&location).is_none_or(|other| table.ticket < other.ticket)
            {
                self.tables.insert(location, table);
            }
        }
        for (destination, is_searched) in std::mem::take(&mut self.destinations) {
            if let Some(destination) = relocation.path(&destination) {
                *self.destinations.entry(destination.to_owned()).or_insert(true) &= is_searched;
            }
        }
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

    fn make_room_for_table(&mut self, project: &str, cluster_version: u32) -> Result<(), ErrorBody> {
        let limit = SharedLimit::HISTORY_TABLES;
        let own = || self.tables.values().filter(|table| table.project == project).count() + 1;
        limit.check(format_args!("project {project}"), (own, self.tables.len() + 1), cluster_version)?;
        // A destination whose tables were all untracked counts for no project, so it must not block new tables.
        if cluster_version >= ISOLATION_VERSION && self.destinations.len() >= limit.cluster_max(cluster_version) {
            let used = BTreeSet::from_iter(self.tables.keys().filter_map(|location| destination_of(location)));
            self.destinations = self.destinations.clone().into_iter().filter(|of| used.contains(&*of.0)).collect();
        }
        limit.check_total(self.destinations.len() + 1, cluster_version)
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
    use stoa_protocol::ErrorCode;
    use stoa_protocol::erasure::{ErasureScope, Salt};
    use stoa_protocol::erasure_status::ERASURE_RECORDS_MAX;
    use stoa_protocol::versions::QUALITY_VERSION;

    use super::*;

    fn record(id: u64, by: &str) -> ErasureRecord {
        let list = ListId { salt: Salt { bits: 1 }, scope: ErasureScope { columns: vec![], excluded: vec![] } };
        let mut request = ErasureRequest::default();
        request.id = id.into();
        ErasureRecord { list, request, progress: ErasureProgress { requested_by: by.into(), ..Default::default() } }
    }

    #[test]
    fn a_requester_neither_blocks_the_erasures_of_others_nor_discards_their_records() {
        let (mut log, max) = (ErasureLog::default(), ERASURE_RECORDS_MAX as u64);
        let add = |log: &mut ErasureLog, id, by: &str| log.add(record(id, by), ISOLATION_VERSION).map_err(|of| of.code);
        let key = |id: u64| format!("API key k{id} of project lab");
        add(&mut log, 0, "sam").unwrap();
        (1..=max).for_each(|id| add(&mut log, id, &key(id)).unwrap());
        assert_eq!(add(&mut log, max + 1, &key(0)), Err(ErrorCode::TooLarge));
        assert_eq!(add(&mut log, max + 2, "sam"), Ok(()));
        for id in [0, 7] {
            log.update(id.into(), |record| record.progress.finished_us = Some(1));
        }
        add(&mut log, max + 1, &key(0)).unwrap();
        assert_eq!([0, 7].map(|id| log.get(id.into()).is_some()), [true, false]);
    }

    #[test]
    fn the_history_tables_of_one_project_leave_room_for_others() {
        let entity = Entity { name: "e".into(), keys: vec![], partition_by: 1, description: String::new() };
        let (mut log, max) = (ErasureLog::default(), SharedLimit::HISTORY_TABLES.project_max());
        let mut track = |project, at: usize, version| log.track(&at.to_string(), project, &entity, version).is_ok();
        assert!((0..max).all(|at| track("lab", at, ISOLATION_VERSION)));
        assert!(!track("lab", max, ISOLATION_VERSION) && !track("shop", max, QUALITY_VERSION));
        assert!(track("shop", max, ISOLATION_VERSION));
    }

    #[test]
    fn a_full_log_discards_only_finished_records() {
        let mut log = ErasureLog::default();
        (1..=ERASURE_RECORDS_MAX as u64).for_each(|id| log.add(record(id, "lea"), QUALITY_VERSION).unwrap());
        assert_eq!(log.add(record(0, "sam"), QUALITY_VERSION).unwrap_err().code, ErrorCode::TooLarge);
        for id in [9, 7] {
            log.update(id.into(), |record| record.progress.finished_us = Some(1));
        }
        log.add(record(0, "sam"), QUALITY_VERSION).unwrap();
        assert_eq!([0, 1, 7, 9].map(|id| log.get(id.into()).is_some()), [true, true, false, true]);
        let bytes: Vec<u8> = log.clone().chunks().flatten().collect();
        assert!(ErasureLog::read(&mut Reader::new(&bytes)).unwrap() == log);
    }
}
