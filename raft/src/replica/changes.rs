//! Serves change streams from a replica's log. This never involves the Raft core or another node, so a quiescent group
//! stays quiescent.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::EntryPayload;
use openraft::async_runtime::watch::WatchReceiver;
use stoa_protocol::change_stream::{CHANGES_BYTES_MAX, LogRange, LoggedBatch, PartitionChanges};
use stoa_protocol::{FeatureGroup, LogIndex, RowBatch};
use stoa_store::Command;

use crate::replica::Replica;

/// The maximum bytes of entries that one scan reads, including writes to other feature groups. This takes about a
/// millisecond.
const SCANNED_BYTES_MAX: usize = 8 << 20;
/// The bytes that each entry counts toward [`SCANNED_BYTES_MAX`] in addition to its own size.
const ENTRY_OVERHEAD_BYTES: usize = 2 << 10;

/// The work that one request has done so far, over all the logs that it reads.
#[derive(Debug, Default)]
pub struct ChangeScan {
    scanned_bytes: usize,
    found_bytes: usize,
    skips_appended: bool,
}

impl ChangeScan {
    /// A scan that leaves out the rows of offline-only feature groups.
    pub fn of_stored_rows() -> Self {
        Self { skips_appended: true, ..Self::default() }
    }

    /// Whether the scan has reached one of its limits.
    pub fn is_exhausted(&self) -> bool {
        self.scanned_bytes >= SCANNED_BYTES_MAX || self.found_bytes >= CHANGES_BYTES_MAX
    }
}

impl Replica {
    /// The batches of a feature group that were applied after the index `after`, without features that have since been
    /// dropped.
    pub fn changes(&self, group: &FeatureGroup, after: LogIndex, scan: &mut ChangeScan) -> PartitionChanges {
        // Use Raft's applied index, which advances after the apply result is recorded. The partition's own index
        // advances before that.
        let applied = self.metrics().last_applied.map_or(0, |id| id.index);
        let mut range = LogRange { through: after, batches: Vec::new() };
        while range.through.0 < applied && !scan.is_exhausted() {
            let index = LogIndex(range.through.0 + 1);
            match self.change_at(group, index, scan) {
                Ok(batch) => range.batches.extend(batch),
                Err(error) if range.through == after => return error,
                Err(_) => break,
            }
            range.through = index;
        }
        PartitionChanges::Found(range)
    }

    fn change_at(
        &self,
        group: &FeatureGroup,
        index: LogIndex,
        scan: &mut ChangeScan,
    ) -> Result<Option<LoggedBatch>, PartitionChanges> {
        // `skipped` has a bit for each write of the entry that was rejected or was a duplicate, lowest bit first.
        let (Some(entry), Ok(skipped)) = (self.log.entry(index.0), self.apply_results.skipped_mask(index)) else {
            let oldest = self.changes_begin();
            return Err(if oldest >= index { PartitionChanges::Gone(oldest) } else { PartitionChanges::Unavailable });
        };
        scan.scanned_bytes += ENTRY_OVERHEAD_BYTES;
        let (EntryPayload::Normal(command), false) = (entry.payload, skipped == u64::MAX) else { return Ok(None) };
        scan.scanned_bytes += command.bytes.len();
        let decoded = Command::decode(&command.bytes).map_err(|_| PartitionChanges::Unavailable)?;
        // Restored rows are not a batch. Consumers see a gap, and repair it with a scan.
        if let Command::Restore { group: id, .. }
        | Command::Replace { group: id, .. }
        | Command::Insert { group: id, .. } = decoded
            && id == group.id
        {
            return Err(PartitionChanges::Gone(index));
        }
        if scan.skips_appended && matches!(decoded, Command::Append { .. }) {
            return Ok(None);
        }
        let writes = decoded.unpacked();
        let applied = writes.iter().enumerate().filter(|(position, _)| skipped >> position & 1 == 0);
        let batches =
            Vec::from_iter(applied.flat_map(|(_, write)| write.batches()).filter(|batch| batch.group() == group.id));
        // A position cannot point into an entry, so the batches of a pack are delivered as one.
        let batch = if let [only] = batches[..] { Some(only.clone()) } else { RowBatch::concat(batches) };
        let Some((batch, stamp_us)) = batch.zip(writes.first().and_then(Command::write_stamp_us)) else {
            return Ok(None);
        };
        // The node's catalog lags behind the log, and does not know who may read the new features.
        if batch.schema_version() > group.schema_version {
            return Err(PartitionChanges::Unavailable);
        }
        scan.found_bytes += batch.bytes().len();
        let rows =
            batch.retain_features(|at| group.features.get(usize::from(at)).is_some_and(|feature| !feature.dropped));
        Ok(Some(LoggedBatch { index, stamp_us, rows }))
    }

    /// The index after which this replica can serve changes.
    pub fn changes_begin(&self) -> LogIndex {
        let size = self.log.size();
        self.apply_results.known_after().max(LogIndex(size.last.saturating_sub(size.entries)))
    }

    /// Waits until one of the replicas has applied an entry after its index or has stopped, for at most `timeout`.
    pub async fn wait_for_changes(replicas: &[(&Self, LogIndex)], timeout: Duration) {
        let mut waits = FuturesUnordered::new();
        for (replica, after) in replicas {
            waits.push(replica.wait_applied_after(*after));
        }
        let _timed_out = stoa_env::timeout(timeout, waits.next()).await;
    }

    async fn wait_applied_after(&self, after: LogIndex) {
        let mut metrics = self.raft.metrics();
        loop {
            let is_applied = metrics.borrow_watched().last_applied.is_some_and(|id| id.index > after.0);
            if is_applied || metrics.changed().await.is_err() {
                return;
            }
        }
    }

    /// The bytes of the log entries after `after`.
    pub fn log_bytes_after(&self, after: LogIndex) -> u64 {
        self.log.bytes_after(Some(after.0))
    }

    /// The part of [`Self::log_bytes_after`] that has rows of offline-only feature groups.
    pub fn appended_bytes_after(&self, after: LogIndex) -> u64 {
        self.log.appended_bytes_after(after.0)
    }

    /// The lowest index, not below `after`, that is followed by at most `bytes_max` bytes of log.
    pub fn log_within(&self, after: LogIndex, bytes_max: u64) -> LogIndex {
        if self.log_bytes_after(after) <= bytes_max {
            return after;
        }
        let (mut low, mut high) = (after.0, self.log.size().last);
        while low < high {
            let middle = low.midpoint(high);
            if self.log.bytes_after(Some(middle)) <= bytes_max { high = middle } else { low = middle + 1 }
        }
        LogIndex(low)
    }

    /// Makes [`Replica::compact_log`] retain the entries after `after` for change stream consumers. `None` means that
    /// there are no consumers.
    pub fn retain_log(&self, after: Option<LogIndex>) {
        self.apply_results.set_retained_after(after);
    }
}
