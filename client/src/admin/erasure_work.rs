//! Finishes erasures without their keys. These calls need cluster version 23.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use stoa_env::Transport;
use stoa_protocol::added_operations::{AddedKind, AnyKind, DescribeTableErasures, ListKeyFeatures};
use stoa_protocol::erasure::{ErasureChange, Salt};
use stoa_protocol::erasure_status::ErasureUpdate;
use stoa_protocol::erasure_work::{
    Decision, KeyFeatures, RowScan, ScannedRows, TableErasures, TableQuery, UNAPPLIED_MAX,
};
use stoa_protocol::{FeatureGroup, FeatureGroupId, PartitionId, PartitionSetId};

use crate::admin::erasures::RECORD_DEADLINE;
use crate::cluster::client::Client;
use crate::cluster::leader_call::Resend;
use crate::cluster::older_nodes::{decision_upgrade_needed, is_unknown_request, or_empty};
use crate::cluster::routes::partition_set;
use crate::error::{AdminError, WriteError};

/// How long the scan of one page may take. It covers an election, and reading the partition's log.
const PAGE_DEADLINE: Duration = Duration::from_secs(30);
/// How many partitions are scanned concurrently.
const CONCURRENCY: usize = 4;

impl<T: Transport> Client<T> {
    /// Runs a scan in all partitions of a feature group or its mirror. `prepare` sets the scan's options.
    ///
    /// # Errors
    /// [`WriteError`], also during a split or merge. Repeating the call is safe.
    pub async fn scan_erased_rows(
        &self,
        salt: Salt,
        group: &FeatureGroup,
        prepare: impl Fn(&mut RowScan),
    ) -> Result<ScannedRows, WriteError> {
        self.scan_set(salt, (group.set, group.id), prepare).await
    }

    pub(super) async fn scan_set(
        &self,
        salt: Salt,
        (set, group): (PartitionSetId, FeatureGroupId),
        prepare: impl Fn(&mut RowScan),
    ) -> Result<ScannedRows, WriteError> {
        let map = self.map();
        let partitions = Vec::from_iter(partition_set(&map, set)?.partitions.iter().map(|of| of.id));
        let scan_of = |partition: PartitionId| {
            let mut scan = RowScan::new(partition, group, salt);
            scan.version = self.catalog_version();
            prepare(&mut scan);
            scan
        };
        let scans = Vec::from_iter(partitions.into_iter().map(scan_of));
        let results = stream::iter(scans).map(|scan| self.scan_partition(scan)).buffered(CONCURRENCY);
        let mut total = ScannedRows::default();
        for scanned in results.collect::<Vec<_>>().await {
            let scanned = scanned?;
            total.rows += scanned.rows;
            total.later.extend(scanned.later);
        }
        Ok(total)
    }

    /// Like [`Self::purge_erased`], for erasures that this cluster has lacked. A key's aggregates are also cleared if
    /// they may have erased events in the hop of its erasure.
    ///
    /// # Errors
    /// [`WriteError`]. Repeating the call is safe.
    pub async fn purge_missed(&self, missed: &ErasureChange, group: &str) -> Result<u64, WriteError> {
        let mut rows = self.purge_erased(&missed.list, group).await?;
        let opened = self.group(group).await?;
        let group = opened.definition();
        if !group.has_aggregates() || missed.list.hasher(group).is_none() {
            return Ok(rows);
        }
        let times = Vec::from_iter(BTreeSet::from_iter(missed.erased.iter().map(|(_, of)| of.erased_us)));
        for times in times.chunks(UNAPPLIED_MAX) {
            match self.scan_erased_rows(missed.list.salt, group, |scan| scan.unapplied_us = times.to_vec()).await {
                Err(WriteError::Rejected(error)) if is_unknown_request(&error) => break,
                scanned => rows += scanned?.rows,
            }
        }
        Ok(rows)
    }

    /// Says which entities the keys belong to that [`Self::change_erasures`] has added, so that the cluster deletes
    /// their rows and history. An older cluster ignores it.
    ///
    /// # Errors
    /// [`AdminError`]: rejected unless the caller may erase in the list's scope.
    pub async fn decide_erasures(&self, decision: Decision) -> Result<(), AdminError> {
        let result = self.update_erasures(ErasureUpdate::Decide(decision.into())).await;
        or_empty(result.map(drop).map_err(decision_upgrade_needed))
    }

    /// Decides that the keys that were just merged into a list belong to all entities in its scope.
    ///
    /// # Errors
    /// As for [`Self::decide_erasures`].
    pub async fn confirm_erasures(&self, salt: Salt) -> Result<(), AdminError> {
        let mut decision = Decision::new(salt);
        (decision.is_merge, decision.includes_all) = (true, true);
        self.decide_erasures(decision).await
    }

    /// The pending erasures of a history table, if it has any.
    ///
    /// # Errors
    /// [`AdminError`]: rejected unless the caller may see the feature group, or with `WrongVersion`.
    pub async fn table_erasures(&self, query: &TableQuery) -> Result<Option<TableErasures>, AdminError> {
        self.ask_added::<DescribeTableErasures>("pending erasure request", query, RECORD_DEADLINE).await
    }

    /// The features whose values are keys of an erasure list's entity. An older cluster names none.
    ///
    /// # Errors
    /// [`AdminError`]: rejected unless the caller may erase in the list's scope.
    pub async fn key_features(&self, salt: Salt) -> Result<KeyFeatures, AdminError> {
        or_empty(self.ask_added::<ListKeyFeatures>("key feature listing", &salt, RECORD_DEADLINE).await)
    }

    async fn scan_partition(&self, mut scan: RowScan) -> Result<ScannedRows, WriteError> {
        let (kind, mut total) = (AnyKind::Added(AddedKind::ScanErasedRows), ScannedRows::default());
        loop {
            let page: ScannedRows =
                self.ask_leader(scan.partition, kind, &scan, PAGE_DEADLINE, Resend::AfterLongTimeout).await?;
            total.rows += page.rows;
            total.later.extend(page.later);
            match page.next {
                Some(next) => scan.from = next,
                None => return Ok(total),
            }
        }
    }
}
