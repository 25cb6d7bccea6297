//! Keeps, undoes and discards [drops](stoa_protocol::kept_drop).

use std::cmp::Reverse;
use std::collections::BTreeSet;

use stoa_catalog::Dropped;
use stoa_protocol::about::Subject;
use stoa_protocol::federation::FederationCommand;
use stoa_protocol::kept_drop::{DropId, KEPT_DROPS_MAX, KeptDrop, KeptDropCommand, UndoDrop};
use stoa_protocol::versions::EXACT_VERSION;
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroup, FeatureGroupId};

use crate::{ClusterMetadata, MetadataCommand, reject};

/// The definitions and profiles that are kept per project. Without a limit, repeated drops could fill the metadata.
const KEPT_BYTES_MAX: u64 = 16 << 20;

impl ClusterMetadata {
    /// Whether the rows of a feature group or generation will never be read again, so that partitions delete them.
    pub fn is_deleted(&self, group: FeatureGroupId) -> bool {
        self.was_dropped(group) && self.catalog.kept_group(group).is_none()
    }

    /// A kept drop, as clients see it. Only metadata replicas know its time and training sets.
    pub fn describe_drop(&self, dropped: &Dropped, now_us: i64) -> KeptDrop {
        let dropped_us = self.drop_records.dropped_us(dropped.id).unwrap_or(now_us);
        let mut kept = KeptDrop::new(dropped.id, dropped.subject.clone(), dropped_us);
        kept.training_sets = self.drop_records.training_sets(dropped.id).len() as u32;
        kept.undo.replaces = self.catalog.successor_of_drop(dropped).map(|known| known.group.id);
        if let Some(group) = self.catalog.kept_group(FeatureGroupId(dropped.id.number)).map(|of| &of.known.group) {
            (kept.set, kept.undo.erasures) = (Some(group.set), self.erasures.revisions_for(group));
        }
        kept
    }

    /// A kept drop.
    ///
    /// # Errors
    /// `NotFound`.
    pub fn find_drop(&self, id: DropId) -> Result<&Dropped, ErrorBody> {
        let message = "the drop is no longer kept; it was undone or discarded";
        self.catalog.kept_drop(id).ok_or_else(|| ErrorBody::new(ErrorCode::NotFound, message))
    }

    pub(crate) fn change_kept_drop(&mut self, command: &KeptDropCommand) -> Result<(), ErrorBody> {
        let dropped = self.find_drop(command.id())?.clone();
        match command {
            KeptDropCommand::Undo(undo) => self.undo_drop(&dropped, undo)?,
            _ => self.catalog.discard_drop(dropped.id),
        }
        Ok(())
    }

    /// Keeps what a command has dropped from `before`. Restores, switches and moves also remove definitions, but are
    /// not drops.
    pub(crate) fn keep_drops(&mut self, command: &MetadataCommand, before: &Self) {
        use MetadataCommand::{Change, Define, Drop, Federate, KeptDrop};
        let can_drop = matches!(command, Define(_) | Change(_) | Drop(_) | KeptDrop(_))
            || matches!(command, Federate(command) if matches!(**command, FederationCommand::Sync(_)));
        if !can_drop || self.cluster_version < EXACT_VERSION {
            return;
        }
        // Keys that were merged from another list have their final cutoffs.
        let deleting = before.erasure_log.pending().filter(|of| !of.progress.rows_deleted);
        let unapplied = deleting.filter(|of| of.progress.lease_us > 0 || of.progress.is_adopted);
        let unapplied_us = Vec::from_iter(unapplied.map(|record| record.request.erased_us));
        let revisions = |group: &FeatureGroup| before.erasures.revisions_for(group);
        let all = self.catalog.keep_drops((&before.catalog, self.map.version), revisions, &unapplied_us);
        for dropped in &all {
            self.drop_records.keep(dropped, &before.records, &before.loads);
            let Some(kept) = dropped.group() else { continue };
            // An undo must not serve half of a restore as if it were complete.
            if before.is_restoring(kept.known.group.id) {
                self.catalog.discard_drop(dropped.id);
            }
            // An erasure that is still deleting rows no longer finds these, so the purge that it waits for must start
            // after the drop.
            for (salt, _) in &kept.erasures {
                if self.erasure_log.pending().any(|of| of.list.salt == *salt && !of.progress.rows_deleted) {
                    self.erasures.raise_revision(*salt);
                }
            }
        }
        self.keep_takeovers(before);
        BTreeSet::from_iter(all.iter().map(|dropped| dropped.project()))
            .into_iter()
            .for_each(|of| self.limit_drops(of));
    }

    fn undo_drop(&mut self, dropped: &Dropped, undo: &UndoDrop) -> Result<(), ErrorBody> {
        if self.describe_drop(dropped, 0).undo != *undo {
            let message = format!("{} was defined or had keys erased meanwhile; try again", dropped.subject);
            return reject(ErrorCode::Conflict, message);
        }
        undo.replaces.into_iter().try_for_each(|id| self.check_not_restoring(id))?;
        let (catalog, mut context) = self.catalog_and_context();
        catalog.undo_drop(dropped, &mut context)?;
        self.prune_consumers();
        if let Subject::Group(name) = &dropped.subject {
            self.put_back_takeover(name, FeatureGroupId(dropped.id.number));
        }
        let records = (&mut self.records, &mut self.loads);
        self.drop_records.put_back(dropped, records, &self.catalog, self.cluster_version)
    }

    /// Discards the oldest drops of a project that has too many.
    fn limit_drops(&mut self, project: &str) {
        let (catalog, mut bytes) = (self.catalog.clone(), 0);
        let mut own = Vec::from_iter(catalog.kept_drops().filter(|dropped| dropped.project() == project));
        own.sort_by_key(|dropped| Reverse(dropped.order()));
        for (at, dropped) in own.into_iter().enumerate() {
            bytes += self.drop_records.bytes(dropped.id);
            if at >= KEPT_DROPS_MAX || (at > 0 && bytes > KEPT_BYTES_MAX) {
                self.catalog.discard_drop(dropped.id);
            }
        }
    }
}

#[cfg(test)]
mod tests;
