//! The change stream: every batch that was applied to a feature group, once, in the order of its partition's log.
//!
//! Each node gets one request at a time, for all partitions that are read from it. No request is sent while changes
//! wait for the caller, so a stream buffers at most one response per node. After a split or merge, the old logs are
//! read up to their seals before the new ones.

mod timeline;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use stoa_env::{BootTime, JoinSet, Peer, Transport, planted};
use stoa_protocol::change_position::ChangePosition;
use stoa_protocol::change_stream::{CHANGES_WAIT_MS_MAX, ChangesAnswer, ChangesRequest, LoggedBatch, PartitionChanges};
use stoa_protocol::message::Kind;
use stoa_protocol::repartition::{Part, Repartition};
use stoa_protocol::{
    DecodeError, ErrorClass, ErrorCode, FeatureGroup, LogIndex, MapVersion, NodeId, PartitionId, Wire,
};

use crate::cluster::client::{Client, OPEN_DEADLINE};
use crate::error::{AdminError, CallError};
use crate::stream::change_source::{ChangeSource, Step};
use crate::stream::scan::{Scan, ScanError};

/// The request timeout: the node's long poll, plus twice that for the network.
const CALL_LIMIT: Duration = Duration::from_millis(3 * CHANGES_WAIT_MS_MAX as u64);
/// How long opening a stream may take to find the current end of the logs. It allows for two silent replicas.
const LOG_END_TIMEOUT: Duration = OPEN_DEADLINE.saturating_add(CALL_LIMIT.saturating_mul(2));

/// The pause between checks of the map for a partition that it lacks.
const MAP_PAUSE: Duration = Duration::from_millis(200);

/// How long a node waits for entries that are known to be committed, and may all belong to other feature groups.
const CATCH_UP_WAIT_MS: u32 = 10;

/// Where a stream begins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum After {
    /// At the first entry of every log. Compacted entries are reported as gaps.
    Start,
    /// With every write after the stream is opened, and possibly some from the seconds before.
    Now,
    /// After a position from [`Changes::position`].
    Position(ChangePosition),
    /// With the existing rows and tombstones from a [scan](crate::scan), as batches with index 0, and then with every
    /// change since the scan began. Register a consumer first, so that the logs are retained meanwhile.
    Snapshot,
}

/// An item of a change stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// A batch was applied.
    Batch {
        /// The partition that applied it.
        partition: PartitionId,
        /// Its log index and its rows.
        batch: LoggedBatch,
    },
    /// These entries were compacted, or they restored rows from a backup. Their changes are not delivered.
    ///
    /// After a rebuild or rollback of the cluster, every partition has a gap from index 1: changes that were delivered
    /// earlier may be undone, and [`Changes::definition`] may be a different one.
    Gap {
        /// The partition whose entries are missing.
        partition: PartitionId,
        /// The first missing index.
        first: LogIndex,
        /// The last missing index.
        last: LogIndex,
    },
}

/// Why a stream cannot open or continue. No error loses a change, because the position does not move.
#[derive(Debug, thiserror::Error)]
pub enum ChangesError {
    /// The feature group could not be looked up.
    #[error(transparent)]
    Group(#[from] AdminError),
    /// The position belongs to other logs.
    #[error(transparent)]
    Position(#[from] DecodeError),
    /// A permission is missing, the feature group was dropped, or the node does not support the request.
    #[error("change stream request was rejected: {0}")]
    Rejected(Box<CallError>),
    /// No replica of these partitions responds. The call can be repeated.
    #[error("no replica is currently serving the change stream for {} partitions", .0.len())]
    Unavailable(Vec<PartitionId>),
    /// An offline-only or unfilled feature group has no [snapshot](After::Snapshot).
    #[error("{0}")]
    Unserved(String),
}

impl From<ScanError> for ChangesError {
    fn from(error: ScanError) -> Self {
        match error {
            ScanError::Group(error) => Self::Group(error),
            ScanError::Invalid(error) => Self::Position(error),
            ScanError::Rejected(error) => Self::Rejected(error),
            ScanError::Unavailable(partition, _) => Self::Unavailable(vec![partition]),
            ScanError::Unserved(message) => Self::Unserved(message),
        }
    }
}

/// The change stream of one feature group.
pub struct Changes<T: Transport> {
    client: Client<T>,
    definition: FeatureGroup,
    /// `definition` is no newer than this version of the catalog.
    defined_at: MapVersion,
    was_redefined: bool,
    restart: Option<timeline::Restart>,
    /// The position after the changes that were returned to the caller.
    position: ChangePosition,
    /// One for each range of `position`.
    sources: Vec<ChangeSource>,
    /// Received changes, each with the range that it advances and that range's new index.
    arrived: VecDeque<(usize, LogIndex, Option<Change>)>,
    calls: JoinSet<Response>,
    busy_nodes: BTreeSet<NodeId>,
    /// Known splits and merges that the position has not passed yet, oldest first.
    unpassed: Vec<Repartition>,
    /// The scan of [`After::Snapshot`] until it ends, and what is left of its last page.
    snapshot: Option<Box<(Scan<T>, Vec<Change>)>>,
    /// Up to this position, nodes are asked to respond promptly even without batches.
    catch_up_to: Option<ChangePosition>,
}

struct Response {
    node: NodeId,
    ranges: Vec<usize>,
    answer: Result<ChangesAnswer, CallError>,
}

impl<T: Transport> Client<T> {
    /// Opens the change stream of a feature group by its full name, such as `shop/product_activity@1`.
    ///
    /// # Errors
    /// [`ChangesError`]. A missing permission may only be reported by the first [`Changes::next`].
    pub async fn changes(&self, group: &str, after: After) -> Result<Changes<T>, ChangesError> {
        let definition = self.definition_of(group).await?;
        let (defined_at, timeline) = (self.catalog_version(), self.inner.shared.timelines.current());
        self.wait_for_sets(std::slice::from_ref(&definition)).await;
        self.inner.shared.wait_for_seen_map(CALL_LIMIT).await;
        let map = self.map();
        let set = map.set(definition.set).ok_or(ChangesError::Unavailable(Vec::new()))?;
        let mut start = ChangePosition::start(map.cluster, definition.id, set);
        start.incarnation = timeline.label(start.incarnation);
        let is_lost = match &after {
            After::Position(given) => Box::pin(self.has_lost(given, &start)).await?,
            _ => false,
        };
        let is_known = after != After::Now;
        let snapshot = match after {
            After::Snapshot => Some(Box::new((Box::pin(self.scan(group)).await?, Vec::new()))),
            _ => None,
        };
        let position = match after {
            After::Position(given) if is_lost || given.check_fits(&start).is_ok() => given,
            After::Position(given) if given.cluster == start.cluster && timeline::was_recovered(&given, &start) => {
                let found = "from before a recovery, which may have lost changes";
                let wanted = "one of the current incarnation, so start the stream again with a snapshot";
                return Err(DecodeError::invalid("the position", found, wanted).into());
            }
            After::Position(given)
                if set.is_as_made() && given.ranges.iter().all(|of| map.partition(of.partition).is_some()) =>
            {
                given.check_fits(&start).map(|()| given)?
            }
            After::Position(given) => {
                // Advance both positions to the newest partitions, because they may come from different maps.
                let all = self.repartitions().await?;
                all.iter().for_each(|repartition| _ = start.pass(repartition));
                given.check_leads_to(&start, &all).map(|()| given)?
            }
            After::Start | After::Snapshot if !set.is_as_made() => {
                start.rewind(&self.repartitions().await?);
                start
            }
            After::Start | After::Snapshot | After::Now => start,
        };
        let sources = position.ranges.iter().map(|range| ChangeSource::new(is_known.then_some(range.index))).collect();
        let (arrived, calls, busy_nodes) = (VecDeque::new(), JoinSet::new(), BTreeSet::new());
        let mut changes = Changes {
            client: self.clone(),
            definition,
            defined_at,
            was_redefined: false,
            restart: None,
            position,
            sources,
            arrived,
            calls,
            busy_nodes,
            unpassed: Vec::new(),
            snapshot,
            catch_up_to: None,
        };
        changes.find_log_ends().await?;
        Ok(changes)
    }
}

impl<T: Transport> Changes<T> {
    /// The next change, or `None` if none arrives within `wait`. Dropping the future loses nothing.
    ///
    /// # Errors
    /// [`ChangesError`]. `Unavailable` is returned instead of `None` if some partitions are [stalled](Self::stalled).
    pub async fn next(&mut self, wait: Duration) -> Result<Option<Change>, ChangesError> {
        if self.is_in_snapshot()
            && let Some(change) = Box::pin(self.next_of_snapshot()).await?
        {
            return Ok(Some(change));
        }
        let (began, mut is_over) = (self.now(), false);
        loop {
            if let Some(gap) = self.next_gap() {
                return Ok(Some(gap));
            }
            if !self.is_in_current_timeline() {
                if !Box::pin(self.enter_timeline()).await? {
                    stoa_env::sleep(MAP_PAUSE).await;
                    if self.now().since(began) >= wait {
                        return Err(ChangesError::Unavailable(timeline::partitions(&self.position)));
                    }
                }
                continue;
            }
            if let Some(change) = self.take().await? {
                return Ok(Some(change));
            }
            if !self.is_in_current_timeline() || self.pass_repartitions().await? {
                continue;
            }
            if is_over {
                let stalled = self.stalled();
                return if stalled.is_empty() { Ok(None) } else { Err(ChangesError::Unavailable(stalled)) };
            }
            self.fetch(wait.saturating_sub(self.now().since(began))).await?;
            is_over = self.now().since(began) >= wait;
        }
    }

    /// Whether the scan of [`After::Snapshot`] is still running. Until it ends, [`Changes::next`] waits for each page
    /// regardless of `wait`, and [`Changes::position`] is that of [`After::Start`].
    pub fn is_in_snapshot(&self) -> bool {
        self.snapshot.is_some()
    }

    async fn next_of_snapshot(&mut self) -> Result<Option<Change>, ChangesError> {
        let Some((scan, changes)) = self.snapshot.as_deref_mut() else { return Ok(None) };
        while changes.is_empty() {
            // A scan that a rollback has ended leaves a lost position, for which the stream reports gaps.
            let page = scan.next().await.or_else(|error| if scan.is_lost() { Ok(None) } else { Err(error) })?;
            let Some(page) = page else {
                let position = scan.position().clone();
                self.continue_at(position);
                self.snapshot = None;
                return Ok(None);
            };
            self.definition.clone_from(scan.definition());
            self.defined_at = self.client.catalog_version();
            for rows in page.rows.to_batches(&self.definition, page.time_us)? {
                let batch = LoggedBatch { index: LogIndex(0), stamp_us: page.time_us, rows };
                changes.push(Change::Batch { partition: page.partition, batch });
            }
        }
        Ok(changes.pop())
    }

    /// The position after everything that [`Changes::next`] has returned. It also advances when only other feature
    /// groups are written.
    pub fn position(&self) -> &ChangePosition {
        &self.position
    }

    /// The group, with a schema at least as new as that of every batch so far.
    pub fn definition(&self) -> &FeatureGroup {
        &self.definition
    }

    /// The partitions whose replicas have all failed. They are retried, and the other partitions continue meanwhile.
    pub fn stalled(&self) -> Vec<PartitionId> {
        self.partitions(|source| source.is_stalled)
    }

    /// The longest time since any partition got a successful response. `None` until each has had one.
    pub fn silence(&self) -> Option<Duration> {
        self.sources.iter().map(|source| source.found_at).min().flatten().map(|at| self.now().since(at))
    }

    /// Advances to a committed position without waiting for long polls to end.
    pub fn catch_up_to(&mut self, position: ChangePosition) {
        self.catch_up_to = Some(position);
        self.cancel_requests();
    }

    fn partitions(&self, is_selected: impl Fn(&ChangeSource) -> bool) -> Vec<PartitionId> {
        let all = self.sources.iter().zip(&self.position.ranges);
        all.filter(|(source, _)| is_selected(source)).map(|(_, range)| range.partition).collect()
    }

    async fn find_log_ends(&mut self) -> Result<(), ChangesError> {
        let end = self.now().plus(LOG_END_TIMEOUT);
        loop {
            let unknown = self.partitions(|source| source.after.is_none());
            if unknown.is_empty() {
                return Ok(());
            }
            if self.now() >= end {
                return Err(ChangesError::Unavailable(unknown));
            }
            if !self.is_in_current_timeline() {
                let shared = &self.client.inner.shared;
                if shared.is_rolled_back(self.defined_at) {
                    return Err(ChangesError::Unavailable(unknown));
                }
                self.position.incarnation = shared.timelines.current().label(self.position.incarnation);
                self.cancel_requests();
                self.sources.fill_with(ChangeSource::default);
            }
            self.fetch(end.since(self.now())).await?;
            self.arrived.drain(..).for_each(|(at, index, _)| self.position.ranges[at].index = index);
        }
    }

    async fn take(&mut self) -> Result<Option<Change>, ChangesError> {
        while let Some((at, index, change)) = self.arrived.front() {
            if matches!(change, Some(Change::Batch { batch, .. }) if batch.rows.schema_version() > self.definition.schema_version)
            {
                let newer = self.client.definition_of(&self.definition.full_name()).await?;
                if !self.is_in_current_timeline() {
                    break;
                }
                if newer.id != self.definition.id {
                    return Err(
                        DecodeError::invalid("the position's feature group", "one that was dropped", newer.id).into()
                    );
                }
                (self.definition, self.defined_at) = (newer, self.client.catalog_version());
            }
            self.position.ranges[*at].index = *index;
            if let Some((_, _, Some(change))) = self.arrived.pop_front() {
                return Ok(Some(change));
            }
        }
        Ok(None)
    }

    /// Moves from logs that were read up to their seals, or were erased, to the logs that replaced them. Returns
    /// whether it made progress. All received changes must have been returned to the caller.
    async fn pass_repartitions(&mut self) -> Result<bool, ChangesError> {
        let routes = self.client.inner.shared.routes();
        // A partition whose ID is higher than any in the map has not been retired: the map does not have it yet.
        let newest = routes.replica_sets(self.definition.set).map(|set| set.newest);
        let left: Vec<_> =
            self.partitions(|_| true).into_iter().filter(|id| routes.is_retired(*id) && Some(*id) < newest).collect();
        if left.iter().any(|partition| self.seal_index_of(*partition).is_none()) {
            self.unpassed = self.client.repartitions().await?.into_iter().filter(Repartition::has_switched).collect();
        }
        for (at, range) in self.position.ranges.iter().enumerate().filter(|(_, range)| left.contains(&range.partition))
        {
            let unknown = || {
                DecodeError::invalid("the position", "too old", "one covered by the retained split and merge history")
            };
            let (partition, last) = (range.partition, self.seal_index_of(range.partition).ok_or_else(unknown)?);
            if routes.of(partition).is_empty() && range.index < last {
                self.arrived.push_back((
                    at,
                    last,
                    Some(Change::Gap { partition, first: LogIndex(range.index.0 + 1), last }),
                ));
                self.sources[at].after = Some(last);
                self.cancel_requests();
                return Ok(true);
            }
        }
        let is_read = |source: &Part| {
            let is_early = planted!(PassSourcesEarly);
            self.position
                .ranges
                .iter()
                .any(|of| of.partition == source.partition && (of.index >= source.index || is_early))
        };
        let Some(at) = self.unpassed.iter().position(|of| of.source_parts().all(is_read)) else {
            return Ok(false);
        };
        self.position.pass(&self.unpassed.remove(at));
        self.cancel_requests();
        self.sources = self.position.ranges.iter().map(|range| ChangeSource::new(Some(range.index))).collect();
        Ok(true)
    }

    /// The index after which the log of a retired partition has no changes.
    fn seal_index_of(&self, partition: PartitionId) -> Option<LogIndex> {
        self.unpassed.iter().find_map(|of| of.source(partition)).map(|(source, _)| source.index)
    }

    fn cancel_requests(&mut self) {
        (self.calls, self.busy_nodes) = (JoinSet::new(), BTreeSet::new());
        self.sources.iter_mut().for_each(|source| source.is_requested = false);
    }

    /// Sends the requests that are due, then waits for one response or the end of a pause.
    async fn fetch(&mut self, limit: Duration) -> Result<(), ChangesError> {
        let limit = self.ask().min(limit);
        if !self.arrived.is_empty() {
            return Ok(());
        }
        if self.calls.is_empty() {
            stoa_env::sleep(limit).await;
        } else if let Ok(Some(response)) = stoa_env::timeout(limit, self.calls.join_next()).await {
            self.on_response(response.expect("a call neither panics nor is ended while its stream lives"))?;
        }
        Ok(())
    }

    /// Sends the requests that are due. Returns how long to wait if no response arrives.
    fn ask(&mut self) -> Duration {
        let shared = &self.client.inner.shared;
        let (routes, now, ejected) = (shared.routes(), shared.now(), shared.nodes().peers.ejected());
        let is_open = self.sources.iter().all(|source| source.after.is_some());
        let (mut wanted, mut pause) = (BTreeMap::<NodeId, Vec<usize>>::new(), CALL_LIMIT);
        let is_due = |source: &ChangeSource| !source.is_requested && (is_open || source.after.is_none());
        let seals: Vec<_> = self.position.ranges.iter().map(|range| self.seal_index_of(range.partition)).collect();
        for (at, source) in self.sources.iter_mut().enumerate().filter(|(_, source)| is_due(source)) {
            if seals[at].is_some_and(|seal| source.after >= Some(seal)) {
                continue;
            }
            let partition = self.position.ranges[at].partition;
            let mut replicas: Vec<NodeId> = routes.of(partition).iter().map(|route| route.node).collect();
            if replicas.is_empty() {
                // It was erased, or the map does not have it yet.
                shared.want_map(MapVersion(routes.map().version.0 + 1));
                (source.is_stalled, pause) = (true, pause.min(MAP_PAUSE));
                continue;
            }
            replicas.sort_by_key(|node| ejected.contains(node));
            match source.step(&replicas, now) {
                Step::Ask(node) => wanted.entry(node).or_default().push(at),
                Step::Pause(until) => pause = pause.min(until.since(now)),
                Step::Gap(first, last) => {
                    self.arrived.push_back((at, last, Some(Change::Gap { partition, first, last })))
                }
            }
        }
        for (node, ranges) in wanted {
            if let Some(to) = routes.peer(node).filter(|_| self.busy_nodes.insert(node)) {
                self.send(node, to, ranges);
            }
        }
        pause
    }

    fn send(&mut self, node: NodeId, to: Peer, mut ranges: Vec<usize>) {
        let shared = self.client.inner.shared.clone();
        // Start at a random partition, because the first one may fill the whole response.
        let first = shared.entropy.next_u64() % ranges.len() as u64;
        ranges.rotate_left(first as usize);
        ranges.iter().for_each(|at| self.sources[*at].is_requested = true);
        let is_behind = |target| ranges.iter().any(|at| !self.position.range_has_reached(*at, target));
        let wait_ms =
            if self.catch_up_to.as_ref().is_some_and(is_behind) { CATCH_UP_WAIT_MS } else { CHANGES_WAIT_MS_MAX };
        let request = ChangesRequest {
            group: self.position.group,
            incarnation: self.position.set_incarnation(),
            // The end of a stall must be reported promptly, even if there are no changes.
            wait_ms: if ranges.iter().any(|at| self.sources[*at].is_stalled) { 0 } else { wait_ms },
            after: ranges.iter().map(|at| (self.position.ranges[*at].partition, self.sources[*at].after)).collect(),
        };
        self.calls.spawn(async move {
            let body = shared.call_node(node, to, Kind::Changes, &shared.stream_body(&request), CALL_LIMIT).await;
            let invalid = |error: DecodeError| CallError::Unfit { from: to.addr, what: error.to_string() };
            Response { node, ranges, answer: body.and_then(|body| decode(&request, &body).map_err(invalid)) }
        });
    }

    fn on_response(&mut self, Response { node, ranges, answer }: Response) -> Result<(), ChangesError> {
        let now = self.now();
        self.busy_nodes.remove(&node);
        ranges.iter().for_each(|at| self.sources[*at].is_requested = false);
        match answer {
            // In another timeline, the response's indexes may refer to other entries.
            _ if !self.is_in_current_timeline() => {}
            Ok(answer) => ranges
                .into_iter()
                .zip(answer.partitions)
                .for_each(|(at, result)| self.on_partition_result(node, at, result)),
            // Wait for quota on this node, instead of using up the next node's quota too.
            Err(CallError::Refused { error, .. }) if error.code == ErrorCode::QuotaExceeded => {
                let until = now.plus(Duration::from_millis(error.retry_after_ms.into()));
                ranges.into_iter().for_each(|at| self.sources[at].paused_until = until);
            }
            Err(error) => {
                ranges.into_iter().for_each(|at| self.sources[at].on_missed(node, None, now));
                if error.class() == ErrorClass::Reject {
                    return Err(ChangesError::Rejected(error.into()));
                }
                tracing::debug!(%error, "change stream request failed");
            }
        }
        Ok(())
    }

    fn on_partition_result(&mut self, node: NodeId, at: usize, result: PartitionChanges) {
        let (now, partition) = (self.now(), self.position.ranges[at].partition);
        match result {
            PartitionChanges::Found(found) => {
                self.sources[at].on_found(found.through, now);
                let arrival = |batch: LoggedBatch| (at, batch.index, Some(Change::Batch { partition, batch }));
                self.arrived.extend(found.batches.into_iter().map(arrival));
                self.arrived.push_back((at, found.through, None));
            }
            PartitionChanges::Gone(begin) => self.sources[at].on_missed(node, Some(begin), now),
            PartitionChanges::Unavailable => self.sources[at].on_missed(node, None, now),
        }
    }

    fn now(&self) -> BootTime {
        self.client.inner.shared.now()
    }
}

/// Decodes a response, and checks that it continues from the request's indexes.
fn decode(request: &ChangesRequest, body: &[u8]) -> Result<ChangesAnswer, DecodeError> {
    let answer = ChangesAnswer::from_bytes(body)?;
    let follows = request.after.iter().zip(&answer.partitions).all(|((_, after), result)| {
        let PartitionChanges::Found(found) = result else { return true };
        let mut indices = after.iter().copied().chain(found.batches.iter().map(|batch| batch.index));
        indices.clone().is_sorted_by(|a, b| a < b) && indices.next_back() <= Some(found.through)
    });
    match follows && answer.partitions.len() == request.after.len() {
        true => Ok(answer),
        false => {
            Err(DecodeError::invalid("the change stream response", "mismatched", "the requested changes, in order"))
        }
    }
}
