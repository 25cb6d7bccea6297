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
//! | S <= L otherwise | Accepted. |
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

use crate::log::group_log::{Ends, GroupLog};
use crate::log::types::{LogId, SnapshotMeta};
use crate::replica::lifecycle::{Life, read_life, write_life};
use crate::snapshot::store::reach;

/// What to do with a log that has passed the check.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Seam {
    /// Use it as it is.
    Holds,
    /// Discard its entries, so that it starts after the snapshot.
    Restart,
}

/// Implements the table in the module documentation, except for the rows about the marker.
pub(crate) fn judge(ends: &Ends, covered: Option<LogId>) -> Result<Seam, String> {
    let Some(vote) = &ends.vote else {
        return match (ends.last, covered, ends.committed) {
            (None, None, None) => Ok(Seam::Holds),
            (last, covered, committed) => Err(format!(
                "it has a log up to {last:?} (committed up to {committed:?}) and a snapshot up to {covered:?}, but no \
                 vote"
            )),
        };
    };
    let term = vote.leader_id.term;
    for id in [ends.purged, ends.last, ends.committed, covered].into_iter().flatten() {
        if id.leader_id.term > term {
            return Err(format!("its vote is for term {term}, but it has data at {id}: newer votes were lost"));
        }
    }
    if reach(ends.purged.as_ref()) > reach(covered.as_ref()) {
        return Err(format!("its log begins after {:?}, but the snapshot ends at {covered:?}", ends.purged));
    }
    let after_purged = ends.purged.map_or(0, |purged| purged.index + 1);
    if let Some(first) = ends.first.filter(|first| first.index != after_purged) {
        return Err(format!("its log begins at {first} instead of {after_purged}"));
    }
    let index = |id: Option<LogId>| id.map(|id| id.index);
    if index(ends.committed) > index(ends.last) && index(ends.committed) > index(covered) {
        return Err(format!("{:?} was committed, but its log ends at {:?}", ends.committed, ends.last));
    }
    if ends.at_snapshot.is_some() && ends.at_snapshot != covered {
        // Only an uncommitted tail may be discarded.
        if index(ends.committed) > index(covered) {
            let (committed, at) = (ends.committed, ends.at_snapshot);
            return Err(format!("{committed:?} was committed after {at:?}, but the snapshot ends at {covered:?}"));
        }
        return Ok(Seam::Restart);
    }
    if ends.at_committed.is_some() && ends.at_committed != ends.committed {
        return Err(format!(
            "{:?} was committed, but its log has {:?} at that index",
            ends.committed, ends.at_committed
        ));
    }
    Ok(Seam::Holds)
}

/// Checks the stored state, and completes what a crash has interrupted. On a replica's first start, it writes the vote
/// and marker that later starts are checked against. The replica must send no message before this has returned.
pub(crate) async fn check_seam(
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
    let ends = log.ends(covered);
    let marked = read_life(disk, dir, partition).await?;
    let begun = match marked {
        Some(Life::Lives(other)) if other == id => true,
        // Its files should be empty, and are checked below.
        Some(Life::Begins(other)) if other == id => false,
        None => false,
        Some(life) => return Err(refused(&format!("the files belong to {life}, but this is replica {id}"))),
    };
    if begun && ends.vote.is_none() {
        return Err(refused(&"the replica previously ran on this node, but the write-ahead log has no record of it"));
    }
    if judge(&ends, covered).map_err(|why| refused(&why))? == Seam::Restart {
        let covered = covered.expect("a log is emptied where it contradicts a snapshot");
        tracing::warn!(
            partition = partition.0, %covered,
            "clearing the log: an installed snapshot supersedes its tail"
        );
        log.restart_after(covered).await?;
    }
    if ends.vote.is_none() {
        log.save_first_vote(id).await?;
    }
    match begun {
        true => Ok(()),
        false => write_life(disk, dir, partition, Life::Lives(id)).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::types::{Vote, log_id};

    fn ends(vote: u64, purged: Option<(u64, u64)>, entries: &[(u64, u64)], committed: Option<(u64, u64)>) -> Ends {
        let id = |(term, index)| log_id(term, index);
        let at = |place: Option<LogId>| {
            let index = place?.index;
            entries.iter().find(|(_, i)| *i == index).map(|&(term, index)| log_id(term, index))
        };
        let (purged, committed) = (purged.map(id), committed.map(id));
        Ends {
            vote: Some(Vote::new(vote, 1)),
            purged,
            first: entries.first().copied().map(id),
            last: entries.last().copied().map(id).or(purged),
            committed,
            at_snapshot: None,
            at_committed: at(committed),
        }
    }

    fn verdict(mut ends: Ends, covered: Option<(u64, u64)>, at_snapshot: Option<(u64, u64)>) -> Result<Seam, String> {
        ends.at_snapshot = at_snapshot.map(|(term, index)| log_id(term, index));
        judge(&ends, covered.map(|(term, index)| log_id(term, index)))
    }

    #[test]
    fn what_a_crash_can_leave_is_taken() {
        let tail = [(1, 5), (2, 6), (2, 7)];
        let log = |committed| ends(2, Some((1, 4)), &tail, committed);
        assert_eq!(judge(&Ends::default(), None), Ok(Seam::Holds), "a first start");
        assert_eq!(judge(&ends(0, None, &[], None), None), Ok(Seam::Holds), "a start after the first vote");
        assert_eq!(verdict(ends(0, None, &[(0, 0)], None), None, None), Ok(Seam::Holds), "formed, not elected");
        for committed in [None, Some((1, 4)), Some((2, 6)), Some((2, 7))] {
            assert_eq!(verdict(log(committed), Some((1, 4)), None), Ok(Seam::Holds));
            assert_eq!(verdict(log(committed), Some((2, 6)), Some((2, 6))), Ok(Seam::Holds), "built and not purged");
            assert_eq!(verdict(log(committed), Some((2, 9)), None), Ok(Seam::Holds), "installed and not purged");
        }
        assert_eq!(verdict(log(Some((2, 9))), Some((2, 9)), None), Ok(Seam::Holds), "committed by the install");
        let mut other = ends(3, Some((1, 4)), &tail, Some((1, 5)));
        assert_eq!(
            verdict(other.clone(), Some((3, 6)), Some((2, 6))),
            Ok(Seam::Restart),
            "over a tail never committed"
        );
        other.committed = Some(log_id(3, 6));
        other.at_committed = Some(log_id(2, 6));
        assert_eq!(verdict(other, Some((3, 6)), Some((2, 6))), Ok(Seam::Restart), "and the commit position followed");
    }

    #[test]
    fn what_no_crash_can_leave_is_refused() {
        let tail = [(1, 5), (2, 6), (2, 7)];
        let log = |committed| ends(2, Some((1, 4)), &tail, committed);
        let cases = [
            (log(None), None, "begins after"),
            (log(None), Some((1, 3)), "begins after"),
            (ends(1, Some((1, 4)), &tail, None), Some((1, 4)), "newer votes were lost"),
            (ends(2, None, &[], None), Some((3, 9)), "newer votes were lost"),
            (ends(2, None, &[], Some((3, 9))), None, "newer votes were lost"),
            (log(Some((2, 8))), Some((1, 4)), "was committed"),
            (log(Some((1, 6))), Some((1, 4)), "was committed"),
            (ends(2, Some((1, 4)), &tail[1..], None), Some((1, 4)), "instead of"),
            (ends(2, None, &tail, None), Some((1, 4)), "instead of"),
        ];
        for (ends, covered, wanted) in cases {
            let refused = verdict(ends.clone(), covered, None);
            assert!(refused.as_ref().is_err_and(|why| why.contains(wanted)), "{ends:?} {covered:?}: {refused:?}");
        }
        let lost = Ends { last: Some(log_id(1, 1)), ..Ends::default() };
        assert!(judge(&lost, None).unwrap_err().contains("no vote"));
        assert!(judge(&Ends::default(), Some(log_id(1, 1))).unwrap_err().contains("no vote"));
    }
}
