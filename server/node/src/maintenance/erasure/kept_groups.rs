//! Deletes erased rows from dropped feature groups that are [kept](stoa_protocol::kept_drop).
//!
//! Nobody can read those rows, so an erasure does not wait for them. They are deleted before the purge of the erasure
//! logs its mark, or before the drop is undone, whichever comes first.

use std::sync::Arc;

use stoa_catalog::{DroppedGroup, ErasureList, Principal};
use stoa_env::BootTime;
use stoa_protocol::ErrorBody;
use stoa_protocol::erasure::ALL_ERASURES;
use stoa_protocol::erasure_work::{RowScan, ScannedRows};
use stoa_protocol::limits::EVENT_FUTURE_US_MAX;
use stoa_raft::metadata::ClusterMetadata;

use super::Eraser;
use super::rows::{Examiner, Found, Scanned};
use crate::context::PEER_TIMEOUT;
use crate::replicas::HostedReplica;

impl Eraser {
    /// Serves one page of the scan that precedes an undo.
    pub(super) async fn scan_kept_group(
        &self,
        (who, scan): (&Principal, &RowScan),
        (state, dropped): (&ClusterMetadata, &DroppedGroup),
        deadline: BootTime,
    ) -> Result<ScannedRows, ErrorBody> {
        let (project, list) = (&dropped.known.group.project, state.erasures.list(scan.salt)?);
        state.catalog.may_define(who, project)?;
        let hosted = self.table.hosted_leader(scan.partition)?;
        self.clock.check_time(&hosted)?;
        self.access.audit_bulk(who, "erase rows", project).await?;
        self.writes.settle_writes(&hosted, deadline).await?;
        let (found, next) = self.find_erased(&hosted, dropped, list, scan.from).await?;
        if !scan.is_dry_run && !found.is_empty() {
            self.delete_found(&hosted, dropped.known.group.id, &found, deadline).await?;
            self.ensure_later_purge(&hosted, scan.salt).await?;
        }
        let mut response = ScannedRows::default();
        (response.rows, response.next) = (found.len() as u64, next);
        Ok(response)
    }

    /// Applies the lists that have not been purged to a partition that this node leads. Call it once earlier
    /// writes are applied.
    pub(super) async fn erase_kept_groups(
        &self,
        state: &ClusterMetadata,
        hosted: &HostedReplica,
    ) -> Result<(), ErrorBody> {
        let (purges, deadline) = (state.purges(), || self.ctx.now().plus(PEER_TIMEOUT));
        let stored = state.catalog.kept_groups().filter(|of| hosted.view.definition(of.known.group.id).is_some());
        for dropped in Vec::from_iter(stored) {
            for (salt, revision) in state.erasures.revisions_for(&dropped.known.group) {
                if purges.has_purged(salt, revision) {
                    continue;
                }
                let mut from = Some(0);
                while let Some(first) = from {
                    let (found, next) = self.find_erased(hosted, dropped, state.erasures.list(salt)?, first).await?;
                    if !found.is_empty() {
                        self.clock.check_time(hosted)?;
                        self.delete_found(hosted, dropped.known.group.id, &found, deadline()).await?;
                    }
                    from = next;
                }
            }
        }
        Ok(())
    }

    async fn find_erased(
        &self,
        hosted: &HostedReplica,
        dropped: &DroppedGroup,
        list: &ErasureList,
        from: u64,
    ) -> Result<(Vec<Found>, Option<u64>), ErrorBody> {
        let examiner = Arc::new(Examiner::new(list, &dropped.known.group, ALL_ERASURES)?);
        let revision = dropped.erasures.iter().find(|(salt, _)| *salt == list.id().salt).map_or(0, |(_, at)| *at);
        let (list, unapplied_us) = (list.clone(), dropped.unapplied_us.clone());
        let examine = move |row: Scanned<'_>| {
            let (hash, erasure) = row.stored.and_then(|_| examiner.erasure_of(row.key))?;
            // A row was written before the drop, so it precedes a later erasure even if its event is dated ahead. An
            // old erasure can also be listed after the drop, by a restore.
            let is_older = (list.has_changed_since(hash, revision) || unapplied_us.contains(&erasure.erased_us))
                && row.event_us <= erasure.erased_us.saturating_add(EVENT_FUTURE_US_MAX);
            let (until_us, event_us) = (erasure.until_us, row.event_us);
            let whole = is_older.then(|| Found { key: row.key.to_vec(), hash, until_us, event_us, is_row: true });
            whole.or_else(|| examiner.examine_row(&row))
        };
        self.find(hosted, dropped.known.group.id, from, examine).await
    }
}
