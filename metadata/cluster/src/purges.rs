//! The schedule of [purges](stoa_protocol::purge).

use stoa_catalog::ErasureRecord;
use stoa_protocol::erasure::Salt;
use stoa_protocol::purge::{PurgeRound, Purges};
use stoa_protocol::tagged::Tag;
use stoa_protocol::{ErrorBody, MapVersion};

use crate::ClusterMetadata;

const PURGES: Tag<Purges> = Tag::new(100);
/// While a purge runs, the version at which it started or its replicas last changed.
const REPLICAS_VERSION: Tag<MapVersion> = Tag::new(101);

/// A change of the schedule. Times are in microseconds since 1970. A command that is out of date changes nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PurgeCommand {
    /// Gives new erasures this deadline.
    Schedule(i64),
    /// Asks to purge them as soon as possible.
    Request,
    /// Starts their purge, which replaces the running one. Holds the current time and the latest allowed deadline.
    Start((i64, i64)),
    /// All nodes have purged the replicas that they had at this version.
    Finish((MapVersion, i64)),
    /// Rows of this list were deleted after its purge had started, so it needs another.
    Repeat(Salt),
}
stoa_protocol::wire_enum!(PurgeCommand { 1 => Schedule(x), 2 => Request, 3 => Start(x), 4 => Finish(x), 5 => Repeat(x) });

impl ClusterMetadata {
    /// The state of purges. Each call decodes it.
    pub fn purges(&self) -> Purges {
        self.fields.value(PURGES).ok().flatten().unwrap_or_default()
    }

    /// Whether there are erasures that no purge has started on.
    pub fn needs_purge(&self) -> bool {
        let purges = self.purges();
        self.erasures.lists().any(|list| !purges.has_started(list.id().salt, list.revision()))
    }

    /// Whether the files of some node may hold erased values.
    pub fn has_unpurged_erasures(&self) -> bool {
        let purges = self.purges();
        self.erasures.lists().any(|list| !purges.has_purged(list.id().salt, list.revision()))
    }

    /// The running purge is finished once all nodes have found their files purged at this version or a later one.
    pub fn purge_check_version(&self) -> MapVersion {
        let stored = self.fields.value(REPLICAS_VERSION).ok().flatten();
        stored.map_or(self.map.version, |version| version.min(self.map.version))
    }

    /// While a purge runs, returns all the metadata that determines which replicas a node has.
    pub(crate) fn replicas_to_purge(&self) -> Option<impl PartialEq + use<>> {
        let (round, mut map) = (self.purges().running?.id, self.map.clone());
        map.version = MapVersion::of_epoch(map.version.epoch());
        Some((round, map, self.moves.clone(), self.retired.clone(), self.repartitions.clone()))
    }

    /// Call it when [`Self::replicas_to_purge`] has changed: a new replica can have a copy of unpurged files.
    pub(crate) fn invalidate_purge_checks(&mut self) {
        let version = self.purges().running.map(|_| MapVersion(self.map.version.0 + 1));
        self.fields.set(REPLICAS_VERSION, version.as_ref());
    }

    pub(crate) fn request_purge(&mut self) {
        let mut purges = self.purges();
        purges.is_requested = self.needs_purge();
        self.fields.set(PURGES, Some(&purges));
    }

    pub(crate) fn change_purges(&mut self, command: PurgeCommand) -> Result<(), ErrorBody> {
        let mut purges = self.purges();
        match command {
            PurgeCommand::Request => {
                self.request_purge();
                return Ok(());
            }
            PurgeCommand::Schedule(deadline_us) if self.needs_purge() => {
                purges.next_deadline_us.get_or_insert(deadline_us);
            }
            PurgeCommand::Start((now_us, deadline_us)) if self.needs_purge() => {
                let earlier = [purges.next_deadline_us.take(), purges.running.take().map(|round| round.deadline_us)];
                let mut round = PurgeRound::default();
                (round.id, round.started_us) = (MapVersion(self.map.version.0 + 1), now_us);
                round.deadline_us = earlier.into_iter().flatten().fold(deadline_us, i64::min);
                round.revisions = self.erasures.lists().map(|list| (list.id().salt, list.revision())).collect();
                (purges.running, purges.is_requested) = (Some(round), false);
            }
            PurgeCommand::Finish((version, now_us)) if version >= self.purge_check_version() => {
                if let Some(round) = purges.running.take() {
                    (purges.purged, purges.purged_us) = (round.revisions, Some(now_us));
                }
            }
            PurgeCommand::Repeat(salt) if purges.has_started(salt, self.erasures.list(salt)?.revision()) => {
                self.erasures.raise_revision(salt);
                // A request gets its purge by its own deadline. Otherwise, a stream of requests or a deletion that is
                // being retried would cause one purge after another.
                let is_deleting = |of: &ErasureRecord| of.list.salt == salt && !of.progress.rows_deleted;
                if !self.erasure_log.pending().any(|of| is_deleting(of)) {
                    purges.is_requested = true;
                    // Records without a request are not told when their rows have been deleted.
                    let revision = Some(self.erasures.list(salt)?.revision());
                    let is_unrequested = |of: &ErasureRecord| of.list.salt == salt && of.request.entity.is_empty();
                    self.erasure_log.update_all(is_unrequested, |of| of.progress.revision = revision);
                }
            }
            _ => {}
        }
        self.fields.set(PURGES, Some(&purges));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use stoa_protocol::erasure::{Erasure, ErasureChange, ErasureScope, KeyHash, ListId};
    use stoa_protocol::map::NodeInfo;
    use stoa_protocol::versions::QUALITY_VERSION;
    use stoa_protocol::{ClusterId, NodeId};

    use super::PurgeCommand::{Finish, Repeat, Schedule, Start};
    use super::*;
    use crate::MetadataCommand;
    use crate::command::Join;

    const SALT: Salt = Salt { bits: 1 };

    fn erase(state: &mut ClusterMetadata, at_us: i64) {
        let list = ListId { salt: SALT, scope: ErasureScope { columns: vec![], excluded: vec![] } };
        let erased = vec![(KeyHash::default(), Erasure { erased_us: at_us, until_us: at_us, lifted: false })];
        state.cluster_version = QUALITY_VERSION;
        commit(state, &MetadataCommand::Erase(ErasureChange { list, erased, lifted: vec![] }));
    }

    fn commit(state: &mut ClusterMetadata, command: &MetadataCommand) {
        state.apply(command).unwrap();
        state.raise_version();
    }

    fn apply(state: &mut ClusterMetadata, command: PurgeCommand) -> Purges {
        commit(state, &MetadataCommand::Purge(command));
        state.purges()
    }

    #[test]
    fn a_purge_covers_earlier_erasures_and_finishes_only_on_unchanged_replicas() {
        let state = &mut ClusterMetadata::new(ClusterId(1));
        erase(state, 1);
        apply(state, Schedule(100));
        apply(state, Start((50, 150)));
        let checked = state.map.version;
        erase(state, 2);
        let purges = apply(state, Schedule(200));
        assert_eq!([1, 2].map(|revision| purges.deadline_us(SALT, revision)), [Some(100), Some(200)]);
        let node = NodeInfo { id: NodeId(4), zone: "a".into(), addr: ([127, 0, 0, 1], 4).into(), incarnation: 4 };
        commit(state, &MetadataCommand::Join(Join { node, version_min: 1, version_max: QUALITY_VERSION }));
        assert!(apply(state, Finish((checked, 60))).is_purging(SALT, 1));
        let checked = state.map.version;
        erase(state, 3);
        let purges = apply(state, Finish((checked, 60)));
        assert_eq!([1, 2].map(|revision| purges.has_purged(SALT, revision)), [true, false]);
    }

    #[test]
    fn late_deletes_get_another_purge_which_keeps_the_earlier_deadline() {
        let state = &mut ClusterMetadata::new(ClusterId(1));
        erase(state, 1);
        apply(state, Start((50, 100)));
        let before = state.erasures.clone();
        assert!(!state.needs_purge());
        assert!(apply(state, Repeat(SALT)).is_requested);
        assert!(state.needs_purge());
        assert_eq!(before.clone().with(state.erasures.since(&before)), state.erasures);
        assert_eq!(Vec::from_iter(state.erasure_log.pending().map(|of| of.progress.revision)), [Some(2)]);
        let checked = state.map.version;
        assert_eq!(apply(state, Start((60, 200))).deadline_us(SALT, 2), Some(100));
        assert!(apply(state, Finish((checked, 70))).is_purging(SALT, 2));
    }

    #[test]
    fn a_request_that_is_still_deleting_starts_no_purge() {
        let state = &mut ClusterMetadata::new(ClusterId(1));
        erase(state, 1);
        state.erasure_log.update_all(|_| true, |of| of.progress.rows_deleted = false);
        apply(state, Start((50, 100)));
        assert!(!apply(state, Repeat(SALT)).is_requested);
        assert!(state.needs_purge());
    }
}
