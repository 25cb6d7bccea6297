//! Detects that the cluster was rebuilt or rolled back.
//!
//! A [timeline](stoa_protocol::timeline) identifies one branch of the cluster's history, as in PostgreSQL. A new one
//! begins whenever all nodes restart, because their disks may have been rolled back.
//!
//! Every response names its timeline. Before the client uses a response from a new timeline, it fetches the cluster's
//! list of timelines. If that history lacks the metadata that the client has seen, the client replaces its map. Handles
//! that were opened with that metadata then get `NotFound`, as if their definitions had been dropped.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use stoa_env::{Peer, Transport};
use stoa_protocol::added_operations::AnyKind;
use stoa_protocol::message::{Empty, Kind};
use stoa_protocol::position::PartitionPosition;
use stoa_protocol::tagged::Tagged;
use stoa_protocol::timeline::{
    PositionStatus, SKIPPED_VERSIONS_MIN, TIMELINES, TimelineId, Timelines, WANTS_TIMELINES,
};
use stoa_protocol::{ClusterMap, DecodeError, ErrorBody, ErrorCode, MapVersion, Position, Wire};

use crate::cluster::bootstrap::check_map;
use crate::cluster::client::{Client, NODE_LIMIT, SEED_LIMIT, nodes_by_preference};
use crate::cluster::exchange::{RequestParams, exchange_untraced};
use crate::cluster::shared::Shared;
use crate::error::{CallError, ReadError};

/// Added to a [`Stamp`] for each response from another timeline.
const OTHER_TIMELINE: u64 = 1 << 32;

/// What a client knows of its cluster's timelines.
#[derive(Default)]
pub(crate) struct KnownTimelines {
    all: Mutex<Arc<Timelines>>,
    stamp: AtomicU64,
    /// Whether the cluster has ever lost metadata that this client had seen.
    has_diverged: AtomicBool,
    fetching: tokio::sync::Mutex<()>,
}

/// The current timeline in the low 32 bits, and the number of responses from other timelines in the high 32 bits.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stamp(u64);

impl KnownTimelines {
    pub(crate) fn all(&self) -> Arc<Timelines> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    #[inline]
    pub(crate) fn current(&self) -> TimelineId {
        TimelineId::from_bits(self.stamp().0)
    }

    #[inline]
    pub(crate) fn stamp(&self) -> Stamp {
        Stamp(self.stamp.load(Ordering::Acquire))
    }

    /// The timeline of all responses since `stamp`, or `NONE` if they may differ.
    #[inline]
    pub(crate) fn since(&self, stamp: Stamp) -> TimelineId {
        if self.stamp() == stamp { TimelineId::from_bits(stamp.0) } else { TimelineId::NONE }
    }
}

/// What the requests of a handle depend on.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Validity {
    /// The metadata version that the handle's definition came from.
    version: MapVersion,
    /// If set, the only timeline in which the handle sends requests.
    timeline: Option<TimelineId>,
}

impl<T: Transport> Client<T> {
    /// A client on the same connections that stops working once all nodes have restarted, which may have been a
    /// rollback. Its requests, and those of its handles, then fail with `NotFound`. It is for writers that keep a
    /// checkpoint in memory: when it [is outdated](Self::is_outdated), call this again and reload the checkpoint.
    #[must_use]
    pub fn in_current_timeline(&self) -> Self {
        self.with_validity(Validity { version: MapVersion(0), timeline: Some(self.inner.shared.timelines.current()) })
    }

    /// Whether the timeline of [`Client::in_current_timeline`] has ended or, for
    /// [`Group::client`](crate::Group::client), whether a rebuild or rollback has erased the metadata that the group
    /// was opened with.
    pub fn is_outdated(&self) -> bool {
        self.inner.shared.is_outdated()
    }

    /// Whether the cluster has skipped a catalog version. Whoever saw that version saw changes that were rolled back.
    pub fn has_skipped(&self, version: MapVersion) -> bool {
        self.inner.shared.timelines.all().skipped(version)
    }

    /// The client for a handle whose definition has just been fetched.
    pub(crate) fn pinned_to_catalog(&self) -> Self {
        self.with_validity(Validity { version: self.inner.shared.newest_seen(), ..self.inner.shared.validity })
    }

    fn with_validity(&self, validity: Validity) -> Self {
        self.with_shared(self.inner.shared.with_validity(validity))
    }
}

impl<T: Transport> Shared<T> {
    /// Whether a version that this client has seen is no longer part of the cluster's history.
    #[inline]
    pub(crate) fn is_rolled_back(&self, version: MapVersion) -> bool {
        self.timelines.has_diverged.load(Ordering::Acquire)
            && (version > self.newest_seen() || self.timelines.all().skipped(version))
    }

    /// Whether something that was cached at version `cached` reflects version `wanted`.
    pub(crate) fn is_current_at(&self, cached: MapVersion, wanted: MapVersion) -> bool {
        cached >= wanted && !self.is_rolled_back(cached)
    }

    #[inline]
    pub(crate) fn is_outdated(&self) -> bool {
        self.has_left_timeline() || self.is_rolled_back(self.validity.version)
    }

    #[inline]
    fn has_left_timeline(&self) -> bool {
        self.validity.timeline.is_some_and(|timeline| timeline != self.timelines.current())
    }

    /// Fails if a request of this kind depends on a definition that was rolled back, or on a timeline that has ended.
    #[inline]
    pub(crate) fn check_validity(&self, to: Peer, kind: AnyKind) -> Result<(), CallError> {
        let uses_definition = matches!(kind, AnyKind::Base(Kind::Read | Kind::Write | Kind::Fates));
        match self.is_outdated() && (uses_definition || self.has_left_timeline()) {
            true => Err(outdated(to)),
            false => Ok(()),
        }
    }

    /// Handles a response that is not from the current timeline, or whose map version is far ahead.
    pub(crate) async fn on_other_timeline(
        &self,
        from: Peer,
        timeline: TimelineId,
        version: MapVersion,
        limit: Duration,
    ) -> Result<(), CallError> {
        self.timelines.stamp.fetch_add(OTHER_TIMELINE, Ordering::AcqRel);
        let is_new = || {
            let known = self.timelines.all();
            (timeline != TimelineId::NONE && !known.contains(timeline))
                || (known.current() != TimelineId::NONE && is_version_jump(self.newest_seen(), version))
        };
        if !is_new() {
            return Ok(());
        }
        // Concurrent calls share a fetch, unless its node is slow.
        let _fetching = stoa_env::timeout(NODE_LIMIT.min(limit), self.timelines.fetching.lock()).await;
        if is_new()
            && let Err(error) = self.fetch_timelines(from, limit).await
        {
            // A new client's first request may have revoked its key. Without a version jump, the response still fits
            // its map.
            let seen = self.newest_seen();
            if self.timelines.current() != TimelineId::NONE
                || is_version_jump(seen, version)
                || is_version_jump(version, seen)
            {
                return Err(error);
            }
        }
        Ok(())
    }

    /// Adopts a map that was fetched from a seed. Its nodes may have other addresses than the client knows.
    pub(crate) async fn take_seed_map(&self, from: Peer, map: ClusterMap) {
        if self.timelines.current() == TimelineId::NONE && !is_version_jump(self.newest_seen(), map.version) {
            self.take_map(map);
        }
        if let Err(error) = self.fetch_timelines(from, SEED_LIMIT).await {
            tracing::debug!(%error, "could not fetch the cluster's timelines");
        }
    }

    /// Evaluates `status_in` on the known timelines. Unless the result is `Kept`, it fetches them and evaluates it
    /// again. Returns `Pending` if no node confirms the current timeline.
    pub(crate) async fn position_status(&self, status_in: impl Fn(&Timelines) -> PositionStatus) -> PositionStatus {
        if status_in(&self.timelines.all()) == PositionStatus::Kept {
            return PositionStatus::Kept;
        }
        let routes = self.routes();
        for node in nodes_by_preference(self, &routes) {
            let Some(to) = routes.peer(node) else { continue };
            let Ok(confirmed) = self.fetch_timelines(to, SEED_LIMIT).await else { continue };
            let known = self.timelines.all();
            if confirmed == known.current() {
                return status_in(&known);
            }
        }
        PositionStatus::Pending
    }

    /// Fails if a read must include writes that the cluster has lost.
    pub(crate) async fn confirm_position(&self, position: &Position, limit: Duration) -> Result<(), ReadError> {
        let parts = position.parts();
        let worst_status = |known: &Timelines| {
            parts.iter().map(|part| status_of_part(known, part)).max().unwrap_or(PositionStatus::Kept)
        };
        match stoa_env::timeout(limit, self.position_status(worst_status)).await {
            Ok(PositionStatus::Lost) => self.check_position_not_lost(position),
            _ => Ok(()),
        }
    }

    /// Like [`Self::confirm_position`], by the known timelines and without a request.
    pub(crate) fn check_position_not_lost(&self, position: &Position) -> Result<(), ReadError> {
        let known = self.timelines.all();
        position.parts().iter().find(|part| status_of_part(&known, part) == PositionStatus::Lost).map_or(
            Ok(()),
            |part| {
                let current = known.current().label(part.incarnation);
                Err(ReadError::PositionLost { partition: part.partition, given: part.incarnation, current })
            },
        )
    }

    /// Fetches a node's timelines and map. Returns the timeline in the response's header, which may be `NONE`.
    async fn fetch_timelines(&self, from: Peer, limit: Duration) -> Result<TimelineId, CallError> {
        let (mut request, mut confirmed) = (Tagged::from(Empty), TimelineId::NONE);
        request.fields.set(WANTS_TIMELINES, Some(&Empty));
        // Send version 0, because the node might wait for the client's version, which a rolled-back cluster lacks.
        let (kind, request_id, map_version) = (Kind::Map.into(), self.entropy.next_u64(), MapVersion(0));
        let params = RequestParams { kind, request_id, cluster: self.cluster, map_version, remaining: None };
        let body = self.body(&request);
        let (_, body) = exchange_untraced(&self.transport, from, params, (kind, &body), limit, &mut confirmed).await?;
        let invalid = |error: DecodeError| CallError::Unfit { from: from.addr, what: error.to_string() };
        let Tagged { message, fields } = Tagged::<ClusterMap>::from_bytes(&body).map_err(invalid)?;
        let map = check_map(from.addr, self.cluster, &message.to_bytes())?;
        self.adopt(fields.value(TIMELINES).map_err(invalid)?.unwrap_or_default(), map, confirmed);
        Ok(confirmed)
    }

    fn adopt(&self, received: Timelines, map: ClusterMap, confirmed: TimelineId) {
        let mut known = self.timelines.all.lock().unwrap_or_else(PoisonError::into_inner);
        match relate((&known, self.newest_seen()), (&received, map.version), confirmed) {
            Relation::Behind => return,
            Relation::Continues => self.switch_to(&mut known, received),
            Relation::Diverged => {
                tracing::warn!("the cluster was rebuilt or rolled back; resolving names again");
                // Set the flag first: a request that has the new map version must see that its handle is outdated.
                self.timelines.has_diverged.store(true, Ordering::Release);
                self.switch_to(&mut known, received);
                return self.replace_map(map);
            }
        }
        self.take_map(map);
    }

    fn switch_to(&self, known: &mut Arc<Timelines>, received: Timelines) {
        self.timelines.stamp.fetch_xor(known.current().bits() ^ received.current().bits(), Ordering::AcqRel);
        *known = Arc::new(received);
    }
}

/// Whether two versions are so far apart that a new timeline or a recovery began between them.
#[inline]
pub(crate) fn is_version_jump(from: MapVersion, to: MapVersion) -> bool {
    to.0.saturating_sub(from.0) >= SKIPPED_VERSIONS_MIN
}

fn status_of_part(known: &Timelines, part: &PartitionPosition) -> PositionStatus {
    known.judge(part.timeline(), part.partition, part.index)
}

#[cold]
fn outdated(to: Peer) -> CallError {
    let message = "the cluster may have been rebuilt or rolled back since this handle was opened; open it again";
    CallError::Refused { from: to.addr, error: ErrorBody::new(ErrorCode::NotFound, message) }
}

/// How a node's history relates to the client's.
#[derive(Debug, PartialEq, Eq)]
enum Relation {
    Behind,
    Continues,
    Diverged,
}

fn relate(
    (cached, seen): (&Timelines, MapVersion),
    (received, version): (&Timelines, MapVersion),
    confirmed: TimelineId,
) -> Relation {
    if version >= seen {
        return if received.skipped(seen) { Relation::Diverged } else { Relation::Continues };
    }
    let is_first = cached.current() == TimelineId::NONE;
    if !is_version_jump(version, seen) && (is_first || received.contains(cached.current())) {
        return Relation::Continues;
    }
    // Nodes that `stoa recover` has abandoned can restart together, and must not win clients back.
    let is_abandoned = version.epoch() < seen.epoch() && (is_first || cached.overlaps(received));
    match confirmed == TimelineId::NONE || cached.contains(received.current()) || is_abandoned {
        true => Relation::Behind,
        false => Relation::Diverged,
    }
}

#[cfg(test)]
mod tests {
    use stoa_protocol::recovery::EPOCH_LENGTH;

    use super::Relation::{Behind, Continues, Diverged};
    use super::*;

    /// Timeline `n` starts at version `n` million, and has 11 versions.
    fn history(ids: &[u64]) -> (Timelines, MapVersion) {
        let (mut all, mut map) = (Timelines::default(), crate::cluster::routes::tests::map_of(1));
        for id in ids {
            all.begin(TimelineId::from_bits(*id), &map, 9, MapVersion(id * 1_000_000));
            map.version = MapVersion(id * 1_000_000 + 10);
        }
        (all, map.version)
    }

    #[test]
    fn only_a_lost_history_makes_a_client_start_over() {
        let cases: [(&str, u64, &[u64], Relation); 10] = [
            ("a lagging node", 1, &[2, 5], Continues),
            ("a node that missed a timeline", 0, &[2], Behind),
            ("a restart", 0, &[2, 5, 7], Continues),
            ("a rollback within the timeline", 1, &[2, 5, 7], Diverged),
            ("a rollback to lower versions", 0, &[2, 3], Diverged),
            ("a rollback to higher versions", 0, &[2, 7], Diverged),
            ("a rebuild with lower versions", 0, &[1], Diverged),
            ("a cluster that is forming", 0, &[], Behind),
            ("nodes that a recovery gave up", EPOCH_LENGTH, &[2, 5, 7], Behind),
            ("a rebuild after a recovery", EPOCH_LENGTH, &[7], Diverged),
        ];
        for (case, ahead, ids, expected) in cases {
            let ((cached, seen), (received, version)) = (history(&[2, 5]), history(ids));
            let relation = relate((&cached, MapVersion(seen.0 + ahead)), (&received, version), received.current());
            assert_eq!(relation, expected, "{case}");
        }
    }
}
