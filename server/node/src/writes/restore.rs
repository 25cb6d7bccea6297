//! Validates restored or mirrored rows and proposes them.

use std::time::Duration;

use stoa_catalog::Principal;
use stoa_protocol::aggregate::{Layout, State};
use stoa_protocol::backup::RestoreRows;
use stoa_protocol::generation::RestoreCounts;
use stoa_protocol::key::check_key;
use stoa_protocol::limits::BATCH_ROWS_MAX;
use stoa_protocol::operations::ControlKind;
use stoa_protocol::scan::{HashRange, key_hasher};
use stoa_protocol::stored_rows::{RowHeader, StoredRows};
use stoa_protocol::versions::{BACKUP_VERSION, EXACT_VERSION, LOADS_VERSION};
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroup, Wire, text};
use stoa_store::Command;

use super::Writes;
use super::erasure_filter::Filter;
use crate::access::{known_group, mirror_epoch, replaced};
use crate::replicas::propose_schema;
use crate::writes::flow_control::rates::Traffic;
use crate::writes::memory::{Incoming, WriteKind};

impl Writes {
    pub(crate) async fn restore_rows(
        &self,
        (project, who, request): (String, Principal, RestoreRows),
        kind: ControlKind,
        timeout: Duration,
    ) -> Result<RestoreCounts, ErrorBody> {
        let RestoreRows { partition, group, rows } = request;
        let (hosted, state, deadline) =
            (self.table.hosted_leader(partition)?, self.ctx.state(), self.ctx.now().plus(timeout));
        let (tenant, size) = (self.access.gate.tenant(&state.catalog, &who, &project), rows.bytes().len());
        let _in_progress = tenant.enter(size)?;
        let group = known_group(&state, group)?;
        if state.cluster_version < BACKUP_VERSION {
            let message = format!("a restore needs cluster version {BACKUP_VERSION}; upgrade every node first");
            return Err(ErrorBody::new(ErrorCode::WrongVersion, message));
        }
        hosted.check_not_retired()?;
        let hashes = state.map.set(group.set).and_then(|set| {
            let at = set.partitions.iter().position(|of| of.id == partition)?;
            Some(HashRange { first: set.partitions[at].first_hash, last: set.last_hash(at) })
        });
        let hashes = hashes.ok_or_else(|| {
            ErrorBody::new(ErrorCode::NotHere, format!("partition {partition} has no rows of {}", group.full_name()))
        })?;
        let epoch = mirror_epoch(&who, &project);
        match epoch {
            Some(_) => {}
            None if kind == ControlKind::Replace => {
                return Err(ErrorBody::new(ErrorCode::Forbidden, "only the writer of a mirror may replace rows"));
            }
            None => self.access.audit_bulk(&who, "restore", &group.project).await?,
        }
        // After its first copy, a mirror of aggregates receives its changes as whole rows, which count as streaming
        // traffic.
        let is_stream = epoch.is_some()
            && group.has_aggregates()
            && state.catalog.group(group.id).is_some()
            && state.catalog.check_readable(group.id, &[]).is_ok();
        let traffic = if is_stream { Traffic::Streaming } else { Traffic::Bulk };
        self.throttle(&hosted, (&tenant, traffic), size, timeout).await;
        // The rows are copied twice, and their conversion adds up to two bits for each feature that they lack.
        let copies = (2 * size + rows.count().min(BATCH_ROWS_MAX) * group.features.len() / 4) as u64;
        let _working_memory = tenant.reserve_within(copies.min(tenant.memory_max()), timeout / 4).await?;
        if !hosted.view.definitions().iter().any(|of| of.id == group.id && of.schema_version >= group.schema_version) {
            propose_schema(&hosted, group, state.cluster_version, deadline.since(self.ctx.now())).await?;
        }

        let stamp = self.clock.first_stamp(&hosted, deadline.since(self.ctx.now())).await;
        check(&rows, group, hashes, stamp.events_until_us)?;
        if state.cluster_version < EXACT_VERSION {
            check_no_large_sums(&rows, group)?;
        }
        self.memory.check_memory_for_rows(&hosted)?;
        let reader = hosted.view.reader();
        let write_kind = match epoch {
            None => WriteKind::Restore,
            Some(_) if count_rows(&rows) == 0 => WriteKind::Deletes,
            Some(_) => WriteKind::Upserts,
        };
        let incoming = Incoming { hosted: &hosted, group, kind: write_kind, rows: rows.count() };
        let mut reserved = self.memory.reserve(incoming, reader.restored_growth(group, &rows), deadline).await?;
        if let Some(max) = reader.logical_bytes_max().filter(|max| reader.memory().logical_bytes > *max) {
            let message = format!("partition {partition} is over its limit of {max} bytes; raise it or add partitions");
            return Err(ErrorBody::new(ErrorCode::TooLarge, message));
        }
        let _filtered = hosted.filtered_writes.read().await;
        self.ctx.state().catalog.check_writable(group, epoch)?;
        if self.ctx.state().catalog.successor(group.id).is_some() {
            let name = group.full_name();
            let message = format!(
                "another restore of {name} has not finished; run it again, or cancel it with `stoa rollback {name} --discard staged`"
            );
            let is_retired = self.ctx.state().catalog.is_retired(group.id);
            return Err(if is_retired { replaced(group) } else { ErrorBody::new(ErrorCode::Conflict, message) });
        }
        let sent = count_rows(&rows);
        let rows = match Filter::of(&self.ctx.state().erasures, group) {
            Some(filter) if kind == ControlKind::Replace => filter.retain_or_delete(&rows)?,
            Some(filter) => filter.retain(&rows)?,
            None => rows,
        };
        let kept = count_rows(&rows);
        let is_live = state.catalog.group(group.id).is_some() && !state.is_restoring(group.id);
        let keeps_rows = is_live && group.has_aggregates() && state.cluster_version >= LOADS_VERSION;
        let (stamp_us, rows, owner, group) = (stamp.us, rows.convert(group)?, &group.project, group.id);
        let entry = match kind {
            ControlKind::Replace => Command::Replace { stamp_us, group, rows }.encode(),
            _ if keeps_rows => Command::Insert { stamp_us, group, rows }.encode(),
            _ => Command::Restore { stamp_us, group, rows }.encode(),
        };
        let _share = self.proposal_shares.acquire(owner, partition, entry.len())?;
        reserved.begin_proposal();
        let reply = hosted.replica.propose(entry, deadline.since(self.ctx.now())).await;
        reserved.end_proposal(&hosted, reply.as_ref().map(|reply| reply.index));
        let outcome = reply?.outcome;
        let outcome =
            outcome.ok_or_else(|| ErrorBody::new(ErrorCode::OutcomeUnknown, "the entry carried no command"))?;
        let mut counts = RestoreCounts::from_bytes(&outcome?)?;
        counts.erased = sent - kept;
        Ok(counts)
    }
}

/// The number of rows, not counting tombstones.
fn count_rows(rows: &StoredRows) -> u64 {
    rows.iter().flat_map(RowHeader::parse).filter(|row| row.deleted_us.is_none()).count() as u64
}

fn check(rows: &StoredRows, group: &FeatureGroup, hashes: HashRange, event_time_max: i64) -> Result<(), ErrorBody> {
    if rows.count() > BATCH_ROWS_MAX {
        return Err(ErrorBody::new(ErrorCode::TooLarge, format!("a request can restore up to {BATCH_ROWS_MAX} rows")));
    }
    let (types, hash_of) = (group.entity.key_types(), key_hasher(&group.entity));
    for row in rows.iter() {
        let RowHeader { key, event: (event_time, _), .. } = RowHeader::parse(row)?;
        check_key(&types, key).map_err(|error| ErrorBody::new(ErrorCode::BadKey, error.to_string()))?;
        if !hashes.contains(hash_of(key)) {
            return Err(ErrorBody::new(ErrorCode::BadKey, "a restored row belongs to another partition"));
        }
        if event_time > event_time_max {
            let message = format!(
                "a restored row has the event time {}; check this cluster's clocks",
                text::timestamp(event_time)
            );
            return Err(ErrorBody::new(ErrorCode::EventInFuture, message));
        }
    }
    if let Some(layout) = Layout::new(&group.features)? {
        for row in rows.decode(group)? {
            let row = row?;
            if !row.last_value().is_empty() {
                layout.check_state(&group.features, row.last_value())?;
            }
        }
    }
    Ok(rows.check(|json| serde_json::from_slice::<serde::de::IgnoredAny>(json).is_ok())?)
}

/// A replica of the previous release would clear such a state at the key's next event, while the others keep it.
fn check_no_large_sums(rows: &StoredRows, group: &FeatureGroup) -> Result<(), ErrorBody> {
    let Some(layout) = Layout::new(&group.features)? else { return Ok(()) };
    let mut state = State::new(&layout);
    for row in rows.decode(group)? {
        let row = row?;
        if state.load(row.last_value().len(), |to| to.copy_from_slice(row.last_value())) && state.has_large_sums() {
            let message = format!("a row has a sum that has overflowed, which needs cluster version {EXACT_VERSION}");
            return Err(ErrorBody::new(ErrorCode::WrongVersion, message));
        }
    }
    Ok(())
}
