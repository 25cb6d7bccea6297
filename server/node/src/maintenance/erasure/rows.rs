//! Deletes the stored rows of erased keys. A partition's leader finds them itself, so the caller needs no permission to
//! read. The request is named `Purge`, but is separate from the [purge of files](super::purge).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use stoa_catalog::{ErasureList, Principal};
use stoa_env::BootTime;
use stoa_protocol::erasure::{
    ALL_ERASURES, ERASURE_SEQUENCE, Erasure, KeyHash, KeyHasher, PURGE_KEYS_MAX, PurgeRequest, PurgeRows, Purged, Salt,
};
use stoa_protocol::key::KeyBlock;
use stoa_protocol::message::Kind;
use stoa_protocol::stored_rows::{RowLayout, StoredRow};
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroup, FeatureGroupId, RowBatchBuilder};
use stoa_raft::PartitionMachine;
use stoa_raft::metadata::ClusterMetadata;
use stoa_store::{Command, KeyStatus};

use super::Eraser;
use crate::access::known_group;
use crate::replicas::HostedReplica;
use crate::writes::erasure_filter::has_erased_values;

/// A request stops scanning after this long, or once it has found this many rows.
const SCAN_TIMEOUT: Duration = Duration::from_millis(500);
const FOUND_MAX: usize = 2_048;

/// Recognizes the keys of one erasure.
pub(super) struct Examiner {
    list: ErasureList,
    /// `None` for a log, which has no stored rows.
    hasher: Option<KeyHasher>,
    entity: String,
    erased_us: i64,
}

/// A row or tombstone of an erased key.
pub(super) struct Found {
    pub key: Vec<u8>,
    pub hash: KeyHash,
    pub until_us: i64,
    pub event_us: i64,
    pub is_row: bool,
}

/// A key that a scan visits, with its newest event time and its row, unless that is a tombstone.
pub(super) struct Scanned<'a> {
    pub group: &'a FeatureGroup,
    pub key: &'a [u8],
    pub event_us: i64,
    pub stored: Option<(&'a [u8], &'a RowLayout)>,
}

impl Eraser {
    pub(crate) async fn purge(
        &self,
        (who, request): (Principal, PurgeRequest),
        kind: Kind,
        timeout: Duration,
    ) -> Result<Purged, ErrorBody> {
        let PurgeRequest { partition, group, salt, erased_us, rows } = request;
        let (hosted, state, deadline) =
            (self.table.hosted_leader(partition)?, self.ctx.state(), self.ctx.now().plus(timeout));
        let group = known_group(&state, group)?;
        state.catalog.may_define(&who, &group.project)?;
        if kind != Kind::PurgeMirror {
            state.catalog.check_primary(&group.project)?;
        }
        let examiner = Arc::new(Examiner::new(state.erasures.list(salt)?, group, erased_us)?);
        self.clock.check_time(&hosted)?;
        self.access.audit_bulk(&who, "erase rows", &group.project).await?;
        self.writes.settle_writes(&hosted, deadline).await?;

        let examine = {
            let examiner = examiner.clone();
            move |row: Scanned<'_>| match erased_us {
                ALL_ERASURES => examiner.examine_row(&row),
                _ => examiner.examine(row.key, row.event_us, row.stored.is_some()),
            }
        };
        let (mut later, mut deleted, mut next) = (BTreeMap::new(), 0, None);
        // All generations of a feature group order their keys alike, so the others are scanned as far as the named one.
        for id in Vec::from_iter([group].into_iter().chain(state.catalog.other_generations(group.id)).map(|of| of.id)) {
            let mut from = None;
            loop {
                let (found, rest) = match &rows {
                    PurgeRows::Keys(keys) => (look_up(&hosted, id, keys, &examiner)?, None),
                    PurgeRows::Scan(first) => self.find(&hosted, id, from.unwrap_or(*first), examine.clone()).await?,
                };
                for row in found.iter().filter(|row| row.event_us > row.until_us) {
                    later.entry(row.hash).and_modify(|us| *us = row.event_us.max(*us)).or_insert(row.event_us);
                }
                if erased_us == ALL_ERASURES && !found.is_empty() {
                    tracing::info!(%partition, group = group.full_name(), rows = found.len(), "deleting erased values");
                }
                self.delete_found(&hosted, id, &found, deadline).await?;
                if id == group.id {
                    // Tombstones of this erasure are from an attempt whose response was lost.
                    deleted = found.iter().filter(|row| row.is_row || row.event_us == erased_us).count() as u64;
                    next = rest;
                }
                from = rest.filter(|rest| next.is_none_or(|next| *rest < next));
                if from.is_none() {
                    break;
                }
            }
        }
        self.confirm_deletes(&hosted, &state, group, salt).await?;
        Ok(Purged { deleted, later: later.into_iter().collect(), next })
    }

    /// Call it before acknowledging deletes. `state` is the metadata from before them.
    pub(super) async fn confirm_deletes(
        &self,
        hosted: &HostedReplica,
        state: &ClusterMetadata,
        group: &FeatureGroup,
        salt: Salt,
    ) -> Result<(), ErrorBody> {
        self.ensure_later_purge(hosted, salt).await?;
        // If the project has begun to move to another cluster, these deletes may not reach that cluster, so they must
        // not be acknowledged.
        if state.catalog.is_primary(&group.project) {
            self.ctx.state().catalog.check_writable(group, None)?;
        }
        Ok(())
    }

    pub(super) async fn delete_found(
        &self,
        hosted: &HostedReplica,
        group: FeatureGroupId,
        found: &[Found],
        deadline: BootTime,
    ) -> Result<(), ErrorBody> {
        let Some(known) = hosted.view.definition(group) else { return Ok(()) };
        let (mut builder, mut batches) = (RowBatchBuilder::new(&known, &[]), Vec::new());
        for row in found.iter().filter(|row| row.is_row) {
            if builder.is_full(row.key.len()) {
                batches.extend(std::mem::replace(&mut builder, RowBatchBuilder::new(&known, &[])).finish());
            }
            builder.delete(&row.key, row.until_us.max(row.event_us), ERASURE_SEQUENCE);
        }
        for batch in batches.into_iter().chain(builder.finish()) {
            self.table
                .commit(hosted, Command::Write { stamp_us: self.clock.stamp(hosted).us, step: None, batch }, deadline)
                .await?;
        }
        Ok(())
    }

    /// Scans for erased keys from an index position on. Each page is read between two applied commands. Returns the
    /// matches, and the position to continue from, or `None` at the end.
    pub(super) async fn find<V: Send + 'static>(
        &self,
        hosted: &HostedReplica,
        id: FeatureGroupId,
        first: u64,
        examine: impl Fn(Scanned<'_>) -> Option<V> + Clone + Send + 'static,
    ) -> Result<(Vec<V>, Option<u64>), ErrorBody> {
        let (mut found, mut from, deadline) = (Vec::new(), first, self.ctx.now().plus(SCAN_TIMEOUT));
        loop {
            let examine = examine.clone();
            let read = move |machine: &PartitionMachine| {
                let mut page = Vec::new();
                let Some(group) = machine.partition().group(id) else { return Ok((page, None)) };
                let visit = |key: &[u8], event_us, stored: Option<(&[u8], &RowLayout)>| {
                    page.extend(examine(Scanned { group, key, event_us, stored }));
                };
                machine.partition().scan_keys(id, from, visit).map(|next| (page, next))
            };
            let scanned = hosted.replica.query_in_background(read).await?;
            let (page, next) = scanned.map_err(|error| ErrorBody::new(ErrorCode::ReplicaOut, error.to_string()))?;
            found.extend(page);
            match next {
                Some(next) if found.len() < FOUND_MAX && self.ctx.now() < deadline => from = next,
                _ => return Ok((found, next)),
            }
        }
    }
}

fn look_up(
    hosted: &HostedReplica,
    group: FeatureGroupId,
    keys: &KeyBlock,
    examiner: &Examiner,
) -> Result<Vec<Found>, ErrorBody> {
    if keys.len() > PURGE_KEYS_MAX {
        return Err(ErrorBody::new(ErrorCode::TooLarge, format!("a request can purge up to {PURGE_KEYS_MAX} keys")));
    }
    let reader = hosted.view.reader();
    let damaged = || ErrorBody::new(ErrorCode::ReplicaOut, "the leader's snapshot of these rows is damaged");
    let mut found = Vec::new();
    for key in keys.iter() {
        found.extend(match reader.try_key_status(group, key).ok_or_else(damaged)? {
            KeyStatus::None => None,
            KeyStatus::Row { event_time } => examiner.examine(key, event_time, true),
            KeyStatus::Deleted { event_time, .. } => examiner.examine(key, event_time, false),
        });
    }
    Ok(found)
}

impl Examiner {
    pub fn new(list: &ErasureList, group: &FeatureGroup, erased_us: i64) -> Result<Self, ErrorBody> {
        let hasher = list.id().hasher(group);
        if hasher.is_none() && !group.is_log() {
            let message = format!("the erasure list does not cover {}", group.full_name());
            return Err(ErrorBody::new(ErrorCode::BadRequest, message));
        }
        Ok(Self { list: list.clone(), hasher, entity: group.entity.name.clone(), erased_us })
    }

    pub fn erasure_of(&self, key: &[u8]) -> Option<(KeyHash, Erasure)> {
        let hash = self.hasher.as_ref()?.hash(key);
        // The caller of a single erasure has named its entities.
        let applies = |of: &Erasure| self.erased_us != ALL_ERASURES || !self.list.is_excluded(&self.entity, *of);
        Some((hash, self.list.get(hash).filter(applies)?))
    }

    /// Checks the individual values of a row, in a request for `ALL_ERASURES`, which applies erasures late. The
    /// resulting delete is dated at the erasure's cutoff at the latest, so it keeps the newer values of the row.
    pub fn examine_row(&self, &Scanned { group, key, event_us, stored }: &Scanned<'_>) -> Option<Found> {
        let ((row, layout), (hash, erasure)) = (stored?, self.erasure_of(key)?);
        let (until_us, cutoff_us) = (erasure.until_us, erasure.cutoff_us(group.event_time.is_some()));
        let is_erased = event_us <= cutoff_us
            || StoredRow::decode(row, layout).ok().is_none_or(|row| has_erased_values(group, row, cutoff_us));
        is_erased.then(|| Found { key: key.to_vec(), hash, until_us, event_us: event_us.min(cutoff_us), is_row: true })
    }

    fn examine(&self, key: &[u8], event_us: i64, is_row: bool) -> Option<Found> {
        let (hash, erasure) = self.erasure_of(key)?;
        // For a key that a later erasure has listed, keep rows after `until_us`: that erasure may have finished, and
        // the key may have been written again.
        let is_erased =
            erasure.erased_us == self.erased_us || (erasure.erased_us > self.erased_us && event_us <= erasure.until_us);
        is_erased.then(|| Found { key: key.to_vec(), hash, until_us: erasure.until_us, event_us, is_row })
    }
}
