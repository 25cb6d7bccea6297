//! Reads a feature group's change stream as rows of a history table.
//!
//! A *baseline* is a scan of the stored rows, which are returned in the same form. A *barrier* is a position in the
//! stream after all writes acknowledged so far, by which the caller can tell when it has read them.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use stoa_env::{BootTime, Transport};
use stoa_protocol::added_operations::MovedAfter;
use stoa_protocol::change_position::ChangePosition;
use stoa_protocol::generation::COPY_SCHEMA;
use stoa_protocol::message::Kind;
use stoa_protocol::{DecodeError, ErrorBody, ErrorCode, FeatureGroup, LogIndex, MapVersion, PartitionId, RowBatch};

use crate::cluster::client::{Client, OPEN_DEADLINE};
use crate::cluster::older_nodes::upgrade_needed;
use crate::error::{AdminError, admin_error};
use crate::stream::changes::{After, Change, Changes, ChangesError};
use crate::stream::chunks::{Chunk, ChunkBuilder};
use crate::stream::erasure_filter::ErasureFilter;
use crate::stream::scan::{Scan, ScanError};

/// How often a read checks whether it has passed the barrier while no batches arrive.
const BARRIER_POLL: Duration = Duration::from_millis(5);
/// How long setting a barrier may take. It covers an election; meanwhile the healthy partitions are not read.
const BARRIER_LIMIT: Duration = Duration::from_secs(5);
/// How long a partition may stall before that is an error. It exceeds the stream's wait before it reports a gap, which
/// would start over if the caller opened another reader.
const STALL_LIMIT: Duration = Duration::from_secs(15);

/// Why history cannot be read. Open a new reader at the last saved position afterwards.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum HistoryError {
    /// The change stream failed.
    #[error(transparent)]
    Changes(#[from] ChangesError),
    /// A baseline or a barrier failed.
    #[error(transparent)]
    Scan(#[from] ScanError),
    /// Rows cannot be decoded, or the position belongs to another cluster.
    #[error(transparent)]
    Invalid(#[from] DecodeError),
    /// A barrier could not be set in time. The reader remains usable.
    #[error("a partition did not confirm its commit index within {} s; it may have no quorum", BARRIER_LIMIT.as_secs())]
    NoBarrier,
    /// The name now belongs to another feature group.
    #[error("{}", .0.message)]
    Recreated(ErrorBody),
}

/// Log entries whose changes are lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Gap {
    /// The partition.
    pub partition: PartitionId,
    /// The first missing index.
    pub first: LogIndex,
    /// The last, or 0 if the rest of the log is lost, as after a recovery of the cluster.
    pub last: LogIndex,
}

/// The rows of one feature group, for an archiver.
pub struct HistoryReader<T: Transport> {
    client: Client<T>,
    changes: Changes<T>,
    baseline: Option<Scan<T>>,
    definition: FeatureGroup,
    /// `definition` is at least as new as this version of the catalog.
    checked_at: MapVersion,
    /// Batches with their arrival times. They are filtered only once the erasures are at least as new as they are.
    received: Vec<(RowBatch, i64)>,
    erasures: ErasureFilter,
    chunks: ChunkBuilder,
    gaps: Vec<Gap>,
    /// The position and the next value of the `_order` column after the last successful read.
    checkpoint: (ChangePosition, i64),
    barrier: Option<ChangePosition>,
    /// The highest timestamp of each partition so far. The store's time does not go back when a leader's clock does.
    times_us: BTreeMap<PartitionId, i64>,
    stalled_since: Option<BootTime>,
    /// Batches with other timestamps are skipped.
    stamps_us: Range<i64>,
    skips_copies: bool,
}

impl<T: Transport> Client<T> {
    /// Opens a reader after `position`. The `_order` column of its rows counts up from `first_order`. Without a
    /// position it starts where history was enabled, or now if the feature group has none.
    ///
    /// If the logs of the position are gone, it starts now and reports gaps. It does not count as a reader whom a drop
    /// would break.
    ///
    /// # Errors
    /// [`HistoryError`].
    pub async fn history_reader(
        &self,
        group: &str,
        position: Option<ChangePosition>,
        first_order: i64,
    ) -> Result<HistoryReader<T>, HistoryError> {
        let mut shared = self.inner.shared.with_validity(self.inner.shared.validity);
        shared.is_reader = false;
        self.with_shared(shared).open_history(group, position, first_order).await
    }

    async fn open_history(
        &self,
        group: &str,
        position: Option<ChangePosition>,
        first_order: i64,
    ) -> Result<HistoryReader<T>, HistoryError> {
        self.sync_version().await;
        let checked_at = self.catalog_version();
        let definition = self.definition_of(group).await.map_err(ChangesError::from)?;
        if let Some(position) = &position {
            if position.cluster != self.map().cluster {
                return Err(DecodeError::invalid("the position's cluster", position.cluster, self.map().cluster).into());
            }
            if position.group != definition.id {
                return Err(recreated(group));
            }
        }
        let (needs_all_history, position) = match position {
            Some(position) => (true, Some(position)),
            None => self.history_start(&definition).await?,
        };
        let after = position.clone().map_or(After::Now, After::Position);
        let (changes, lost) = match (self.changes(group, after).await, position) {
            (Err(ChangesError::Position(_)), Some(lost)) => (self.changes(group, After::Now).await?, Some(lost)),
            // History should reach back to the creation, but its start is no longer known. Report the logs as gaps.
            (Ok(changes), None) if needs_all_history => {
                let mut start = changes.position().clone();
                start.ranges.iter_mut().for_each(|range| range.index = LogIndex(0));
                (changes, Some(start))
            }
            (opened, _) => (opened?, None),
        };
        let gaps = lost.as_ref().map(gaps_after).unwrap_or_default();
        if changes.definition().id != definition.id {
            return Err(recreated(group));
        }
        Ok(HistoryReader {
            client: self.clone(),
            definition: changes.definition().clone(),
            // The position stays before the gaps until a read has returned them.
            checkpoint: (lost.unwrap_or_else(|| changes.position().clone()), first_order),
            changes,
            baseline: None,
            checked_at,
            received: Vec::new(),
            erasures: self.erasure_filter(&definition).await.map_err(ChangesError::from)?,
            chunks: ChunkBuilder::new(first_order),
            gaps,
            barrier: None,
            times_us: BTreeMap::new(),
            stalled_since: None,
            stamps_us: i64::MIN..i64::MAX,
            skips_copies: false,
        })
    }

    /// Where the history of a feature group that has just moved here continues without a gap. `None` unless `archived`,
    /// a position in the old cluster, is after all of its writes there.
    ///
    /// # Errors
    /// [`HistoryError`].
    pub async fn position_after_move(
        &self,
        group: &str,
        archived: &ChangePosition,
    ) -> Result<Option<ChangePosition>, HistoryError> {
        let definition = self.definition_of(group).await.map_err(ChangesError::from)?;
        let last = match self.ask_added::<MovedAfter>("move lookup", &definition.id, OPEN_DEADLINE).await {
            // An older release keeps no record.
            Err(AdminError::Rejected { .. }) => None,
            found => found.map_err(ChangesError::from)?,
        };
        let logs = |of: &ChangePosition| (of.cluster, of.group, of.incarnation);
        match last.is_some_and(|last| logs(&last) == logs(archived) && archived.has_reached(&last)) {
            true => Ok(self.history_start(&definition).await?.1),
            false => Ok(None),
        }
    }

    /// Whether a feature group has had history since its creation, and where history began if that is still known.
    async fn history_start(&self, group: &FeatureGroup) -> Result<(bool, Option<ChangePosition>), ChangesError> {
        let answer = self.fetch_no_sync(Kind::HistoryStart, &group.id).await;
        Ok(answer.map_err(|error| upgrade_needed(admin_error("history start lookup", error, OPEN_DEADLINE, 1)))?)
    }
}

impl<T: Transport> HistoryReader<T> {
    /// Collects rows until `timeout`, `bytes_max` of batches, the barrier or the end of a baseline. Rows of a baseline
    /// and of the stream are never returned together. Dropping the future loses nothing.
    ///
    /// # Errors
    /// [`HistoryError`]. If the cluster fails after some rows were read, they are returned instead.
    pub async fn read(&mut self, timeout: Duration, bytes_max: usize) -> Result<(Vec<Chunk>, Vec<Gap>), HistoryError> {
        let end = self.now().plus(timeout);
        // The indexes of a barrier from another timeline may never be reached.
        let timeline = self.client.inner.shared.timelines.current();
        if self.barrier.as_ref().is_some_and(|barrier| barrier.timeline() != timeline) {
            self.set_barrier().await?;
        }
        let collected = match self.in_baseline() {
            true => self.collect_baseline(end, bytes_max).await,
            false => self.collect_changes(end, bytes_max).await,
        };
        self.check_definition()?;
        self.convert_received().await?;
        let is_empty = self.chunks.next_order() == self.next_order() && self.gaps.is_empty();
        match collected {
            Err(error @ HistoryError::Invalid(_)) => return Err(error),
            Err(error) if is_empty => return Err(self.refresh_definition().await.err().unwrap_or(error)),
            _ => {}
        }
        if self.checked_at < self.client.catalog_version() {
            self.refresh_definition().await.or_else(|error| if is_empty { Err(error) } else { Ok(()) })?;
        }
        self.checkpoint = (self.changes.position().clone(), self.chunks.next_order());
        Ok((self.chunks.take(&self.definition), std::mem::take(&mut self.gaps)))
    }

    /// The stream's position after the rows returned so far. It does not move during a baseline.
    pub fn position(&self) -> &ChangePosition {
        &self.checkpoint.0
    }

    /// The `_order` of the next row to be returned.
    pub fn next_order(&self) -> i64 {
        self.checkpoint.1
    }

    /// The feature group, at least as new as every row returned. Reads also pick up changes that come without rows.
    pub fn definition(&self) -> &FeatureGroup {
        &self.definition
    }

    /// Skips changes that were logged at other times, as when a generation has been current more than once.
    pub fn restrict_to(&mut self, stamps_us: Range<i64>) {
        self.stamps_us = stamps_us;
    }

    /// Skips the writes that were copied from the previous generation while this one was staged. Call it only for a
    /// generation that was staged: copies are recognized by a schema version that is reserved only there.
    pub fn skip_copies(&mut self) {
        self.skips_copies = true;
    }

    /// Makes reads return the stored rows and tombstones, with the time of the scan as their arrival time. Afterwards
    /// the stream continues where it was.
    ///
    /// # Errors
    /// [`HistoryError`].
    pub async fn start_baseline(&mut self) -> Result<(), HistoryError> {
        let name = self.definition.full_name();
        let scan = self.client.scan_stored(&name).await?;
        if scan.definition().id != self.definition.id {
            return Err(recreated(&name));
        }
        self.baseline = Some(scan);
        Ok(())
    }

    /// Whether the next read continues a baseline.
    pub fn in_baseline(&self) -> bool {
        self.baseline.is_some()
    }

    /// Sets the barrier after every write that was acknowledged before this call.
    ///
    /// # Errors
    /// [`HistoryError`], for example if a partition has no quorum.
    pub async fn set_barrier(&mut self) -> Result<(), HistoryError> {
        self.refresh_definition().await?;
        let committed = stoa_env::timeout(BARRIER_LIMIT, self.client.committed_position(&self.definition)).await;
        let barrier = committed.map_err(|_| HistoryError::NoBarrier)??;
        self.changes.catch_up_to(barrier.clone());
        self.barrier = Some(barrier);
        Ok(())
    }

    /// Whether reads have returned everything before the last barrier. False if none was set.
    pub fn passed_barrier(&self) -> bool {
        !self.in_baseline() && self.gaps.is_empty() && self.is_past_barrier(self.position())
    }

    fn is_past_barrier(&self, position: &ChangePosition) -> bool {
        // A recovery or a rollback reuses indexes.
        let is_past =
            |barrier: &ChangePosition| position.incarnation == barrier.incarnation && position.has_reached(barrier);
        self.barrier.as_ref().is_some_and(is_past)
    }

    /// After a rollback of the catalog, the same schema version can have other features.
    fn check_definition(&self) -> Result<(), DecodeError> {
        match self.client.inner.shared.is_rolled_back(self.checked_at) || self.changes.was_redefined() {
            true => Err(DecodeError::invalid("the reader's definition", "rolled back", "a new reader")),
            false => Ok(()),
        }
    }

    async fn convert_received(&mut self) -> Result<(), HistoryError> {
        if !self.received.is_empty() {
            self.erasures.redefine(&self.client, &self.definition).await.map_err(ChangesError::from)?;
            self.erasures.refresh(&self.client).await.map_err(ChangesError::from)?;
        }
        for (batch, arrival_us) in self.received.drain(..) {
            if let Some(kept) = self.erasures.retain(batch, Some(arrival_us)) {
                self.chunks.push(&self.definition, &kept, Some(arrival_us))?;
            }
        }
        Ok(())
    }

    async fn collect_changes(&mut self, end: BootTime, bytes_max: usize) -> Result<(), HistoryError> {
        let (mut bytes, seeks_barrier) = (0, self.barrier.is_some() && !self.passed_barrier());
        while !(seeks_barrier && self.is_past_barrier(self.changes.position())) {
            let left = end.since(self.now());
            match self.changes.next(if seeks_barrier { left.min(BARRIER_POLL) } else { left }).await {
                Ok(Some(Change::Batch { partition, batch })) => {
                    adopt_if_newer(&mut self.definition, self.changes.definition());
                    let time_us = self.times_us.entry(partition).or_insert(i64::MIN);
                    *time_us = batch.stamp_us.max(*time_us);
                    bytes += batch.rows.bytes().len();
                    let is_copy = self.skips_copies && batch.rows.schema_version() == COPY_SCHEMA;
                    if !is_copy && self.stamps_us.contains(&batch.stamp_us) {
                        self.received.push((batch.rows, *time_us));
                    }
                }
                Ok(Some(Change::Gap { partition, first, last })) => self.gaps.push(Gap { partition, first, last }),
                Ok(None) => self.stalled_since = None,
                Err(error @ ChangesError::Unavailable(_)) => {
                    let now = self.now();
                    if now.since(*self.stalled_since.get_or_insert(now)) >= STALL_LIMIT {
                        return Err(error.into());
                    }
                }
                Err(error) => return Err(error.into()),
            }
            if bytes >= bytes_max || self.now() >= end {
                break;
            }
        }
        if self.changes.stalled().is_empty() {
            self.stalled_since = None;
        }
        Ok(())
    }

    async fn collect_baseline(&mut self, end: BootTime, bytes_max: usize) -> Result<(), HistoryError> {
        let mut bytes = 0;
        while let Some(scan) = &mut self.baseline {
            let Some(page) = scan.next().await? else {
                self.baseline = None;
                break;
            };
            adopt_if_newer(&mut self.definition, scan.definition());
            for batch in page.rows.to_batches(scan.definition(), page.time_us)? {
                bytes += batch.bytes().len();
                self.received.push((batch, page.time_us));
            }
            if bytes >= bytes_max || self.now() >= end {
                break;
            }
        }
        Ok(())
    }

    /// Keeps the old definition while the catalog is unavailable.
    async fn refresh_definition(&mut self) -> Result<(), HistoryError> {
        let (name, version) = (self.definition.full_name(), self.client.catalog_version());
        let found = self.client.definition_of(&name).await;
        self.check_definition()?;
        match found {
            Ok(found) if found.id != self.definition.id => return Err(recreated(&name)),
            Ok(found) if found.schema_version >= self.definition.schema_version => {
                (self.definition, self.checked_at) = (found, version);
            }
            Err(error @ AdminError::Rejected { .. }) => return Err(ChangesError::from(error).into()),
            _ => {}
        }
        Ok(())
    }

    fn now(&self) -> BootTime {
        self.client.inner.shared.now()
    }
}

fn adopt_if_newer(known: &mut FeatureGroup, other: &FeatureGroup) {
    if other.schema_version > known.schema_version {
        known.clone_from(other);
    }
}

fn gaps_after(position: &ChangePosition) -> Vec<Gap> {
    let ranges = position.ranges.iter();
    ranges.map(|of| Gap { partition: of.partition, first: LogIndex(of.index.0 + 1), last: LogIndex(0) }).collect()
}

fn recreated(name: &str) -> HistoryError {
    let message = format!("feature group {name} was dropped or restored, and its name now belongs to another one");
    HistoryError::Recreated(ErrorBody::new(ErrorCode::NotFound, message))
}

#[cfg(test)]
mod tests {
    use stoa_protocol::change_position::RangePosition;
    use stoa_protocol::{ClusterId, FeatureGroupId};

    use super::*;

    fn position(ranges: &[(u64, u64, u64)]) -> ChangePosition {
        let range = |&(first_hash, id, index): &(u64, u64, u64)| RangePosition {
            first_hash,
            partition: PartitionId(id),
            index: LogIndex(index),
        };
        let ranges = ranges.iter().map(range).collect();
        ChangePosition { cluster: ClusterId(1), group: FeatureGroupId(1), incarnation: 0, ranges }
    }

    #[test]
    fn a_barrier_is_compared_across_splits_and_merges() {
        let barrier = position(&[(0, 7, 5), (25, 8, 5), (50, 4, 5)]);
        let reached = |ranges: &[_]| -> Vec<bool> {
            (0..ranges.len()).map(|at| position(ranges).range_has_reached(at, &barrier)).collect()
        };
        assert_eq!(reached(&[(0, 3, 99), (50, 4, 5)]), [false, true], "before the split of 3");
        assert_eq!(reached(&[(0, 7, 5), (25, 8, 4), (50, 4, 6)]), [true, false, true]);
        assert_eq!(reached(&[(0, 7, 4), (25, 10, 1)]), [false, true], "after the merge of 8 and 4");
    }
}
