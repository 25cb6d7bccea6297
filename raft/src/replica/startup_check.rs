//! Checks at startup that a replica's log, snapshot and marker file are in a state that a crash could have produced.
//!
//! They are written separately, so a crash can leave many combinations. Most kinds of data loss leave a combination
//! that no crash can, and the replica then refuses to start. With a lost vote it could vote twice in a term, and with
//! lost entries it could join a quorum that loses acknowledged writes.
//!
//! The check relies on this order of writes:
//! 1. On its first start, a replica saves an initial vote (term 0, for itself, which Raft treats as no vote) and then
//!    its [marker](super::lifecycle). So an active marker implies a vote, but a vote does not imply a marker.
//! 2. A vote is durable before any entry, snapshot or commit index of its term. So no term is above the vote's.
//! 3. A snapshot is durable before the log is purged up to it. So the purge point is never beyond the snapshot.
//! 4. Entries precede the commit index that covers them in the WAL's queue, and an installed snapshot precedes the
//!    commit index at its end. So the commit index is never beyond both the log and the snapshot.
//!
//! With P the purge point, S the end of the snapshot, L the end of the log and C the commit index:
//!
//! | Found | Result |
//! |---|---|
//! | An active marker, but no vote | Rejected: the WAL has lost the group. |
//! | A snapshot or entries, but no vote | Rejected for the same reason. |
//! | The marker names another replica | Rejected: IDs are never reused. |
//! | A term above the vote's | Rejected: the WAL has lost its newest votes. |
//! | P > S, or P without a snapshot | Rejected: entries are missing. |
//! | The first entry does not follow P | Rejected: entries are missing. |
//! | C > L and C > S | Rejected: entries are missing. |
//! | The entry at C has a different term than C | Rejected: C was written for another log. |
//! | S > L | Accepted, and the log starts after S. See (a). |
//! | S <= L, and the entry at S has a different term | Accepted, and the log is cleared and starts after S. See (b). |
//! | S <= L otherwise, with any C not rejected above | Accepted. |
//!
//! (a) The crash followed a snapshot installation, or a local snapshot of entries that the other voters had committed
//! before they were durable here.
//!
//! (b) The crash came between a snapshot installation and the truncation of an uncommitted tail.
//!
//! This check cannot detect a log that has lost only its newest part, if no snapshot or commit index refers to that
//! part. The [WAL](crate::wal)'s chain of segments guards against that.

use std::fmt::Display;
use std::io;
use std::path::Path;

use stoa_env::BoxedDisk;
use stoa_protocol::{PartitionId, ReplicaId};

use crate::log::group_log::{GroupLog, LogBounds};
use crate::log::types::{LogId, SnapshotMeta};
use crate::replica::lifecycle::{ReplicaMarker, read_marker_file, write_marker_file};
use crate::snapshot::store::log_order;

/// What to do with a log that has passed the check.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum LogRepair {
    /// Use it as it is.
    NotNeeded,
    /// Discard its entries, so that it starts after the snapshot.
    Clear,
}

/// Implements the table in the module documentation, except for the rows about the marker.
pub(crate) fn check_log(bounds: &LogBounds, covered: Option<LogId>) -> Result<LogRepair, String> {
    let Some(vote) = &bounds.vote else {
        return match (bounds.last, covered, bounds.committed) {
            (None, None, None) => Ok(LogRepair::NotNeeded),
            (last, covered, committed) => Err(format!(
                "it has a log up to {last:?} (committed up to {committed:?}) and a snapshot up to {covered:?}, but no \
                 vote"
            )),
        };
    };
    let term = vote.leader_id.term;
    for id in [bounds.purged, bounds.last, bounds.committed, covered].into_iter().flatten() {
        if id.leader_id.term > term {
            return Err(format!("its vote is for term {term}, but it has data at {id}: newer votes were lost"));
        }
    }
    if log_order(bounds.purged.as_ref()) > log_order(covered.as_ref()) {
        return Err(format!("its log begins after {:?}, but the snapshot ends at {covered:?}", bounds.purged));
    }
    let after_purged = bounds.purged.map_or(0, |purged| purged.index + 1);
    if let Some(first) = bounds.first.filter(|first| first.index != after_purged) {
        return Err(format!("its log begins at {first} instead of {after_purged}"));
    }
    let index = |id: Option<LogId>| id.map(|id| id.index);
    if index(bounds.committed) > index(bounds.last) && index(bounds.committed) > index(covered) {
        return Err(format!("{:?} was committed, but its log ends at {:?}", bounds.committed, bounds.last));
    }
    if bounds.at_snapshot.is_some() && bounds.at_snapshot != covered {
        // Only an uncommitted tail may be discarded.
        if index(bounds.committed) > index(covered) {
            let (committed, at) = (bounds.committed, bounds.at_snapshot);
            return Err(format!("{committed:?} was committed after {at:?}, but the snapshot ends at {covered:?}"));
        }
        return Ok(LogRepair::Clear);
    }
    if bounds.at_committed.is_some() && bounds.at_committed != bounds.committed {
        return Err(format!(
            "{:?} was committed, but its log has {:?} at that index",
            bounds.committed, bounds.at_committed
        ));
    }
    Ok(LogRepair::NotNeeded)
}

/// Checks the stored state, and completes what a crash has interrupted. On a replica's first start, it writes the vote
/// and marker that later starts are checked against. The replica must send no message before this has returned.
pub(crate) async fn check_stored_state(
    disk: &BoxedDisk,
    dir: &Path,
    partition: PartitionId,
    id: ReplicaId,
    log: &mut GroupLog,
    snapshot: Option<&SnapshotMeta>,
) -> io::Result<()> {
    let refused = |why: &dyn Display| {
        let text = format!("partition {partition}: {why}: entries or votes are missing; replace this replica");
        io::Error::new(io::ErrorKind::InvalidData, text)
    };
    let covered = snapshot.and_then(|meta| meta.last_log_id);
    let bounds = log.bounds(covered);
    let stored_marker = read_marker_file(disk, dir, partition).await?;
    let has_run = match stored_marker {
        Some(ReplicaMarker::Active(other)) if other == id => true,
        // Its files should be empty, and are checked below.
        Some(ReplicaMarker::Initializing(other)) if other == id => false,
        None => false,
        Some(marker) => return Err(refused(&format!("the files belong to {marker}, but this is replica {id}"))),
    };
    if has_run && bounds.vote.is_none() {
        return Err(refused(&"the replica previously ran on this node, but the write-ahead log has no record of it"));
    }
    if check_log(&bounds, covered).map_err(|why| refused(&why))? == LogRepair::Clear {
        let covered = covered.expect("a log is emptied where it contradicts a snapshot");
        tracing::warn!(
            partition = partition.0, %covered,
            "clearing the log: an installed snapshot supersedes its tail"
        );
        log.restart_after(covered).await?;
    }
    if bounds.vote.is_none() {
        log.save_first_vote(id).await?;
    }
    match has_run {
        true => Ok(()),
        false => write_marker_file(disk, dir, partition, ReplicaMarker::Active(id)).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::types::{Vote, log_id};

    fn bounds(
        vote: u64,
        purged: Option<(u64, u64)>,
        entries: &[(u64, u64)],
        committed: Option<(u64, u64)>,
    ) -> LogBounds {
        let id = |(term, index)| log_id(term, index);
        let at = |position: Option<LogId>| {
            let index = position?.index;
            entries.iter().find(|(_, i)| *i == index).map(|&(term, index)| log_id(term, index))
        };
        let (purged, committed) = (purged.map(id), committed.map(id));
        LogBounds {
            vote: Some(Vote::new(vote, 1)),
            purged,
            first: entries.first().copied().map(id),
            last: entries.last().copied().map(id).or(purged),
            committed,
            at_snapshot: None,
            at_committed: at(committed),
        }
    }

    fn check(
        mut bounds: LogBounds,
        covered: Option<(u64, u64)>,
        at_snapshot: Option<(u64, u64)>,
    ) -> Result<LogRepair, String> {
        bounds.at_snapshot = at_snapshot.map(|(term, index)| log_id(term, index));
        check_log(&bounds, covered.map(|(term, index)| log_id(term, index)))
    }

    #[test]
    fn states_that_a_crash_can_leave_are_accepted() {
        let tail = [(1, 5), (2, 6), (2, 7)];
        let log = |committed| bounds(2, Some((1, 4)), &tail, committed);
        assert_eq!(check_log(&LogBounds::default(), None), Ok(LogRepair::NotNeeded), "a first start");
        assert_eq!(
            check_log(&bounds(0, None, &[], None), None),
            Ok(LogRepair::NotNeeded),
            "a start after the first vote"
        );
        assert_eq!(
            check(bounds(0, None, &[(0, 0)], None), None, None),
            Ok(LogRepair::NotNeeded),
            "formed, not elected"
        );
        for committed in [None, Some((1, 4)), Some((2, 6)), Some((2, 7))] {
            assert_eq!(check(log(committed), Some((1, 4)), None), Ok(LogRepair::NotNeeded));
            assert_eq!(
                check(log(committed), Some((2, 6)), Some((2, 6))),
                Ok(LogRepair::NotNeeded),
                "built and not purged"
            );
            assert_eq!(check(log(committed), Some((2, 9)), None), Ok(LogRepair::NotNeeded), "installed and not purged");
        }
        assert_eq!(check(log(Some((2, 9))), Some((2, 9)), None), Ok(LogRepair::NotNeeded), "committed by the install");
        let mut other = bounds(3, Some((1, 4)), &tail, Some((1, 5)));
        assert_eq!(
            check(other.clone(), Some((3, 6)), Some((2, 6))),
            Ok(LogRepair::Clear),
            "over a tail never committed"
        );
        other.committed = Some(log_id(3, 6));
        other.at_committed = Some(log_id(2, 6));
        assert_eq!(check(other, Some((3, 6)), Some((2, 6))), Ok(LogRepair::Clear), "and the commit position followed");
    }

    #[test]
    fn states_that_no_crash_can_leave_are_rejected() {
        let tail = [(1, 5), (2, 6), (2, 7)];
        let log = |committed| bounds(2, Some((1, 4)), &tail, committed);
        let cases = [
            (log(None), None, "begins after"),
            (log(None), Some((1, 3)), "begins after"),
            (bounds(1, Some((1, 4)), &tail, None), Some((1, 4)), "newer votes were lost"),
            (bounds(2, None, &[], None), Some((3, 9)), "newer votes were lost"),
            (bounds(2, None, &[], Some((3, 9))), None, "newer votes were lost"),
            (log(Some((2, 8))), Some((1, 4)), "was committed"),
            (log(Some((1, 6))), Some((1, 4)), "was committed"),
            (bounds(2, Some((1, 4)), &tail[1..], None), Some((1, 4)), "instead of"),
            (bounds(2, None, &tail, None), Some((1, 4)), "instead of"),
        ];
        for (bounds, covered, wanted) in cases {
            let refused = check(bounds.clone(), covered, None);
            assert!(refused.as_ref().is_err_and(|why| why.contains(wanted)), "{bounds:?} {covered:?}: {refused:?}");
        }
        let lost = LogBounds { last: Some(log_id(1, 1)), ..LogBounds::default() };
        assert!(check_log(&lost, None).unwrap_err().contains("no vote"));
        assert!(check_log(&LogBounds::default(), Some(log_id(1, 1))).unwrap_err().contains("no vote"));
    }
}
