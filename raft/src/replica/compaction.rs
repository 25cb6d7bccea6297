//! Log compaction: when a replica takes a snapshot, and which entries it keeps afterwards.
//!
//! A restart does not need the entries that a snapshot covers. Some are kept anyway, because a peer that lacks them
//! would need a whole snapshot:
//! 1. Every replica keeps the newest [`ENTRIES_KEPT`] of them, up to [`CompactionLimits::kept_max`] bytes, so that the
//!    next leader can serve a follower that lags slightly.
//! 2. The leader keeps every entry that a member still needs, while the log from there on is within
//!    [`CompactionLimits::lagging_max`]. So a follower that was down for a few seconds catches up from the log. A
//!    follower that is receiving a snapshot counts as being at the start of the log, because the snapshot ends there or
//!    later.
//! 3. Every replica keeps the entries that change stream consumers need ([`Replica::retain_log`]).
//!
//! A follower that is further behind does not block compaction. It gets a snapshot, and rule 2 applies again from
//! there.

use stoa_protocol::LogIndex;

use crate::log::types::LogId;
use crate::replica::Replica;

/// The number of entries that are kept after a snapshot covers them, so that a slightly lagging follower needs no
/// snapshot.
const ENTRIES_KEPT: u64 = 32;

/// Limits on the size of a log, in bytes of entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CompactionLimits {
    /// A new snapshot is taken when the entries after the last one exceed this.
    pub after_max: u64,
    /// The limit on covered entries that every replica keeps. Zero keeps none; any other value keeps at least one
    /// entry.
    pub kept_max: u64,
    /// The leader retains entries for a follower that lags by at most this much. Zero retains none.
    pub lagging_max: u64,
}

impl Replica {
    /// The bytes of entries after the last snapshot, which a restart would have to apply.
    pub fn replay_bytes(&self) -> u64 {
        let covered = index(self.metrics().snapshot);
        self.log.bytes_after(covered)
    }

    /// The bytes that the last snapshot wrote, excluding the chunks that it reused.
    pub fn snapshot_written(&self) -> u64 {
        self.builds.written()
    }

    /// The bytes of log entries that the slowest member lacks, or 0 if this replica is not the leader.
    pub fn lagging_bytes(&self) -> u64 {
        let purged = index(self.metrics().purged);
        self.slowest_match_index(purged, u64::MAX).map_or(0, |matched_index| self.log.bytes_after(matched_index))
    }

    /// Whether a snapshot would start now if requested, and would cover more than the last one.
    pub fn can_snapshot(&self) -> bool {
        let covers_more = {
            let metrics = self.metrics();
            index(metrics.last_applied) > index(metrics.snapshot)
        };
        covers_more && !self.builds.is_backing_off() && self.halt_reason().is_none()
    }

    /// Purges the covered entries that are no longer needed, and takes a snapshot if one is due. Returns once Raft has
    /// the requests; it builds one snapshot at a time.
    ///
    /// Only the entries after the last snapshot count toward the next. If retained entries counted, they would trigger
    /// one useless snapshot after another.
    pub async fn compact_log(&self, limits: CompactionLimits) {
        if self.fatal_error().is_some() {
            return;
        }
        self.pacing.set_retained(limits.lagging_max);
        self.snapshot_receiver.discard_idle(self.context.clock.boot()).await;
        let (covered, applied, purged) = {
            let metrics = self.metrics();
            (index(metrics.snapshot), index(metrics.last_applied), index(metrics.purged))
        };
        self.apply_results.forget(LogIndex(purged.unwrap_or(0)));
        let bytes_after_snapshot = self.log.bytes_after(covered);
        let kept = covered.and_then(|covered| self.log.purge_limit(covered, ENTRIES_KEPT, limits.kept_max));
        let purgeable = match self.slowest_match_index(purged, limits.lagging_max) {
            Some(matched_index) => kept.min(matched_index),
            None => kept,
        };
        let purgeable = self.apply_results.retained_after().map_or(purgeable, |after| purgeable.min(Some(after.0)));
        // Purge and snapshot in the same call if both are due: under load, the next snapshot may be due as soon as one
        // ends.
        if let Some(upto) = purgeable.filter(|upto| Some(*upto) > purged) {
            if let Err(fatal) = self.context.run(self.raft.trigger().purge_log(upto)).await {
                self.halt(fatal.to_string());
                return;
            }
            self.backoff.interrupt_one();
        }
        if bytes_after_snapshot > limits.after_max
            && applied > covered
            && let Err(fatal) = self.context.run(self.raft.trigger().snapshot()).await
        {
            self.halt(fatal.to_string());
        }
    }

    /// On the leader, the match index of the slowest member that lags by at most `lagging_max`. Entries after it must
    /// be kept, so `Some(None)` means that nothing may be purged. `None` means that no member holds back the purge.
    fn slowest_match_index(&self, purged: Option<u64>, lagging_max: u64) -> Option<Option<u64>> {
        let metrics = self.metrics();
        let matched = metrics.replication.iter().flat_map(|members| members.values());
        // A member that lacks purged entries gets a snapshot, which ends at the purge point or later.
        let indexes = matched.map(|id| index(*id).max(purged));
        indexes.filter(|matched_index| self.log.bytes_after(*matched_index) <= lagging_max).min()
    }
}

fn index(id: Option<LogId>) -> Option<u64> {
    id.map(|id| id.index)
}
