//! Scans: every row and tombstone of a feature group, once, one page at a time.
//!
//! A scan is not a snapshot. It includes every write that was acknowledged before it began, and possibly later ones.
//! Applying the change stream from [`Scan::position`] to its rows gives the current state.

use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use stoa_env::Transport;
use stoa_protocol::change_position::{ChangePosition, RangePosition};
use stoa_protocol::message::Kind;
use stoa_protocol::scan::{
    HashRange, KeyList, SCAN_KEYS, SCAN_TIMES_ONLY, ScanCursor, ScanPage, ScanRequest, key_hasher,
};
use stoa_protocol::tagged::{Tagged, TaggedFields};
use stoa_protocol::timeline::PositionStatus;
use stoa_protocol::{
    DecodeError, ErrorBody, ErrorClass, ErrorCode, FeatureGroup, MapVersion, NodeId, PartitionId, Wire,
};

use crate::cluster::client::{Client, OPEN_DEADLINE};
use crate::cluster::leader_call::{Resend, call_watched};
use crate::error::{AdminError, CallError, WriteError, local_error};

/// How long a partition may be unavailable before the caller is told. It covers the restart of a node.
const RETRY_LIMIT: Duration = Duration::from_secs(30);
const CALL_LIMIT: Duration = Duration::from_secs(10);
/// The pause after every replica has failed.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How many leaders are asked for their commit index concurrently.
const CONCURRENT_LEADERS_MAX: usize = 32;

/// Why a scan cannot start or continue. The cursor does not move on an error.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ScanError {
    /// The feature group could not be looked up.
    #[error(transparent)]
    Group(#[from] AdminError),
    /// The cursor belongs to another feature group or cluster, or rows cannot be decoded.
    #[error(transparent)]
    Invalid(#[from] DecodeError),
    /// A permission is missing, the group was dropped, or the nodes need an upgrade.
    #[error("the scan was rejected: {0}")]
    Rejected(Box<CallError>),
    /// A partition was unavailable for 30 seconds. The call can be repeated.
    #[error("cannot scan partition {0}: {1}")]
    Unavailable(PartitionId, Box<CallError>),
    /// The feature group is offline-only or awaits its refill, so the stored rows are not all of its rows.
    #[error("{0}")]
    Unserved(String),
}

impl ScanError {
    /// What the caller should do.
    pub fn class(&self) -> ErrorClass {
        match self {
            Self::Group(error) => error.class(),
            Self::Invalid(_) | Self::Rejected(_) | Self::Unserved(_) => ErrorClass::Reject,
            Self::Unavailable(..) => ErrorClass::Retry,
        }
    }

    /// The code that a node responded with, or that it gives to a read of an unserved feature group.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            Self::Group(AdminError::Rejected { error, .. } | AdminError::NotDone { last: error, .. })
            | Self::Rejected(error)
            | Self::Unavailable(_, error) => error.refusal().map(|body| body.code),
            Self::Unserved(_) => Some(ErrorCode::Conflict),
            _ => None,
        }
    }
}

/// A scan of one feature group.
pub struct Scan<T: Transport> {
    client: Client<T>,
    definition: FeatureGroup,
    /// `definition` is no newer than this version of the catalog.
    defined_at: MapVersion,
    cursor: ScanCursor,
    for_backup: bool,
    /// Tagged fields that are sent with each request.
    fields: TaggedFields,
    /// Nodes that have failed for the current partition. They are asked last.
    failed: Vec<NodeId>,
}

impl<T: Transport> Client<T> {
    /// Starts a scan of a feature group, such as `shop/product_activity@1`. Every partition needs a quorum at this
    /// point; afterwards one replica is enough.
    ///
    /// # Errors
    /// [`ScanError`]. A missing permission may only be reported by [`Scan::next`].
    pub async fn scan(&self, group: &str) -> Result<Scan<T>, ScanError> {
        let scan = self.scan_stored(group).await?;
        self.check_served(group).await.map(|()| scan)
    }

    /// Like [`Self::scan`], but also for an offline-only or unfilled feature group, whose stored rows are incomplete.
    ///
    /// # Errors
    /// [`ScanError`].
    pub async fn scan_stored(&self, group: &str) -> Result<Scan<T>, ScanError> {
        let definition = self.definition_of(group).await?;
        let position = self.committed_position(&definition).await?;
        Ok(Scan::new(self, definition, position, HashRange::ALL))
    }

    /// Continues a scan from a saved [`Scan::cursor`]. Cursors do not expire, but after a rollback of the
    /// cluster to before the scan, [`Scan::next`] fails with `Conflict`.
    ///
    /// # Errors
    /// [`ScanError`].
    pub async fn resume_scan(&self, group: &str, cursor: ScanCursor) -> Result<Scan<T>, ScanError> {
        let scan = self.resume_stored_scan(group, cursor).await?;
        self.check_served(group).await.map(|()| scan)
    }

    /// Like [`Self::resume_scan`], for a scan from [`Self::scan_stored`].
    ///
    /// # Errors
    /// [`ScanError`].
    pub async fn resume_stored_scan(&self, group: &str, cursor: ScanCursor) -> Result<Scan<T>, ScanError> {
        let definition = self.definition_of(group).await?;
        if (cursor.position.cluster, cursor.position.group) != (self.map().cluster, definition.id) {
            return Err(DecodeError::invalid("the cursor's feature group", "a different one", group).into());
        }
        Ok(Scan::at(self, definition, cursor))
    }

    /// Scans a range of keys with the permissions of a backup. `position` can be that of any group in the same
    /// partition set.
    pub fn scan_for_backup(&self, group: &FeatureGroup, position: &ChangePosition, hashes: HashRange) -> Scan<T> {
        let position = ChangePosition { group: group.id, ..position.clone() };
        Scan { for_backup: true, ..Scan::new(self, group.clone(), position, hashes) }
    }

    /// Scans the rows of up to [256](stoa_protocol::scan::SCAN_KEYS_MAX) canonical keys, at least as new as `position`.
    /// It asks each partition between their lowest and highest hash, and needs cluster version 15.
    pub fn scan_keys(&self, group: &FeatureGroup, position: &ChangePosition, keys: &[&[u8]]) -> Scan<T> {
        let (mut list, hash_of) = (KeyList::default(), key_hasher(&group.entity));
        list.keys.extend(keys.iter().map(|key| key.to_vec()));
        let hashes = keys.iter().map(|key| hash_of(key));
        let mut scan = Scan::new(self, group.clone(), position.clone(), HashRange::ALL);
        scan.cursor.remaining = hashes.clone().min().zip(hashes.max()).map(|(first, last)| HashRange { first, last });
        scan.fields.set(SCAN_KEYS, Some(&list));
        scan
    }

    /// Like [`Client::scan_keys`], for a writer that needs only event times and sequences. From cluster version 17, the
    /// rows have no values, and permission to write the feature group is enough.
    pub fn scan_times(&self, group: &FeatureGroup, position: &ChangePosition, keys: &[&[u8]]) -> Scan<T> {
        let mut scan = self.scan_keys(group, position, keys);
        scan.fields.set(SCAN_TIMES_ONLY, Some(&true));
        scan
    }

    /// A change stream position after every write that was acknowledged before this call.
    ///
    /// # Errors
    /// [`ScanError::Unavailable`] if a partition has no quorum.
    pub async fn committed_position(&self, group: &FeatureGroup) -> Result<ChangePosition, ScanError> {
        self.position_after_writes(group, None).await
    }

    /// Like [`Self::committed_position`], for a scan of some canonical keys. Other partitions are not asked, and are at
    /// their start.
    ///
    /// # Errors
    /// [`ScanError::Unavailable`] if the partition of a key has no quorum.
    pub async fn committed_position_of(
        &self,
        group: &FeatureGroup,
        keys: &[&[u8]],
    ) -> Result<ChangePosition, ScanError> {
        let hashes = Vec::from_iter(keys.iter().copied().map(key_hasher(&group.entity)));
        self.position_after_writes(group, Some(&hashes)).await
    }

    /// Call it after the definition was fetched, so that the result is at least as new.
    async fn check_served(&self, group: &str) -> Result<(), ScanError> {
        self.unserved(group).await?.map_or(Ok(()), |why| Err(ScanError::Unserved(why.explain(group))))
    }

    async fn position_after_writes(
        &self,
        group: &FeatureGroup,
        hashes: Option<&[u64]>,
    ) -> Result<ChangePosition, ScanError> {
        let shared = &self.inner.shared;
        let end = shared.now().plus(RETRY_LIMIT);
        self.wait_for_sets(std::slice::from_ref(group)).await;
        loop {
            shared.wait_for_seen_map(OPEN_DEADLINE).await;
            let (timeline, map) = (shared.timelines.current(), self.map());
            let set = map.set(group.set).ok_or_else(|| ScanError::Unavailable(PartitionId(0), outdated_map()))?;
            let start = ChangePosition::start(map.cluster, group.id, set);
            let mut wanted = vec![hashes.is_none(); start.ranges.len()];
            hashes.into_iter().flatten().filter_map(|hash| set.place_of(*hash)).for_each(|at| wanted[at] = true);
            let ranges = stream::iter(start.ranges.into_iter().zip(wanted)).map(|(range, is_wanted)| async move {
                if is_wanted { self.commit_index(range).await } else { Ok(range) }
            });
            match ranges.buffered(CONCURRENT_LEADERS_MAX).try_collect().await {
                Ok(_) if timeline != shared.timelines.current() => {}
                Ok(ranges) => {
                    return Ok(ChangePosition { ranges, incarnation: timeline.label(start.incarnation), ..start });
                }
                Err(ScanError::Unavailable(..)) if shared.now() < end => stoa_env::sleep(RETRY_PAUSE).await,
                Err(error) => return Err(error),
            }
        }
    }

    async fn commit_index(&self, range: RangePosition) -> Result<RangePosition, ScanError> {
        let partition = range.partition;
        match self.ask_leader(partition, Kind::CommitIndex, &partition, CALL_LIMIT, Resend::Always).await {
            Ok(index) => Ok(RangePosition { index, ..range }),
            Err(WriteError::Rejected(error)) => Err(ScanError::Rejected(error)),
            Err(WriteError::NotTaken { last, .. } | WriteError::OutcomeUnknown { last, .. }) => {
                Err(ScanError::Unavailable(partition, last))
            }
            Err(other) => Err(ScanError::Unavailable(partition, local_error(other.to_string()).into())),
        }
    }
}

fn outdated_map() -> Box<CallError> {
    local_error("the client's partition map is out of date".into()).into()
}

impl<T: Transport> Scan<T> {
    fn new(client: &Client<T>, definition: FeatureGroup, position: ChangePosition, hashes: HashRange) -> Self {
        Self::at(client, definition, ScanCursor { position, remaining: Some(hashes), bookmarks: Vec::new() })
    }

    fn at(client: &Client<T>, definition: FeatureGroup, cursor: ScanCursor) -> Self {
        Self {
            client: client.clone(),
            definition,
            defined_at: client.catalog_version(),
            cursor,
            for_backup: false,
            fields: TaggedFields::default(),
            failed: Vec::new(),
        }
    }

    /// The next page of about 256 KiB, or `None` at the end. Dropping the future loses nothing.
    ///
    /// # Errors
    /// [`ScanError`].
    pub async fn next(&mut self) -> Result<Option<ScanPage>, ScanError> {
        let shared = self.client.inner.shared.clone();
        let mut end = shared.now().plus(RETRY_LIMIT);
        while let Some(remaining) = self.cursor.remaining {
            match self.fetch(remaining).await {
                Ok(page) if page.rows.count() > 0 => return Ok(Some(page)),
                Ok(_) => end = shared.now().plus(RETRY_LIMIT),
                Err(ScanError::Unavailable(..)) if shared.now() < end => {
                    shared.want_map(MapVersion(shared.routes().map().version.0 + 1));
                    stoa_env::sleep(RETRY_PAUSE).await;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Leaves out the keys whose partition hash is below `hash`, to take a sample. Keys may then be repeated.
    pub fn skip_to(&mut self, hash: u64) {
        if let Some(remaining) = self.cursor.remaining.filter(|remaining| remaining.first < hash) {
            self.cursor.remaining = (hash <= remaining.last).then_some(HashRange { first: hash, ..remaining });
            self.cursor.bookmarks.clear();
        }
    }

    /// Makes the remaining pages at least as new as a later position of the feature group's change stream.
    pub fn require(&mut self, position: &ChangePosition) {
        self.cursor.position.clone_from(position);
    }

    /// The progress after the pages returned so far.
    pub fn cursor(&self) -> &ScanCursor {
        &self.cursor
    }

    /// Where a change stream must start to miss nothing that the scan does not include.
    pub fn position(&self) -> &ChangePosition {
        &self.cursor.position
    }

    /// The feature group, with a schema at least as new as that of every page so far.
    pub fn definition(&self) -> &FeatureGroup {
        &self.definition
    }

    /// Whether a rebuild or rollback has erased the position at which the scan began.
    pub(crate) fn is_lost(&self) -> bool {
        self.client.inner.shared.timelines.all().judge_position(self.position()) == PositionStatus::Lost
    }

    async fn check_timeline(&self) -> Result<(), ScanError> {
        let shared = &self.client.inner.shared;
        match shared.position_status(|known| known.judge_position(self.position())).await {
            PositionStatus::Kept if !shared.is_rolled_back(self.defined_at) => Ok(()),
            PositionStatus::Pending => {
                Err(ScanError::Unavailable(PartitionId(0), local_error("the cluster is starting".into()).into()))
            }
            _ => {
                let message = "the cluster was rebuilt or rolled back after the scan began; start it again";
                let (from, error) = (([0, 0, 0, 0], 0).into(), ErrorBody::new(ErrorCode::Conflict, message));
                Err(ScanError::Rejected(CallError::Refused { from, error }.into()))
            }
        }
    }

    /// Asks each replica of the first remaining partition, until one returns a page.
    async fn fetch(&mut self, remaining: HashRange) -> Result<ScanPage, ScanError> {
        Box::pin(self.check_timeline()).await?;
        let (routes, position) = (self.client.inner.shared.routes(), &self.cursor.position);
        let start = position.ranges[..position.ranges.partition_point(|of| of.first_hash <= remaining.first)].last();
        let start = *start.ok_or_else(|| DecodeError::invalid("the cursor's partition list", "incomplete", "all"))?;
        let current = routes.map().set(self.definition.set).and_then(|set| {
            let at = set.place_of(remaining.first)?;
            Some((set.partitions[at].id, HashRange { first: set.partitions[at].first_hash, last: set.last_hash(at) }))
        });
        // IDs only grow. A smaller one was replaced before the scan began, and lacks writes.
        let Some((partition, hashes)) = current.filter(|(partition, _)| *partition >= start.partition) else {
            return Err(ScanError::Unavailable(start.partition, outdated_map()));
        };
        let request = ScanRequest {
            group: self.definition.id,
            incarnation: position.set_incarnation(),
            partition,
            at_least: (partition == start.partition).then_some(start.index),
            hashes: remaining,
            bookmarks: self.cursor.bookmarks.clone(),
            for_backup: self.for_backup,
        };
        let ejected = self.client.inner.shared.nodes().peers.ejected();
        let mut replicas: Vec<NodeId> = routes.of(partition).iter().map(|route| route.node).collect();
        replicas.sort_by_key(|node| (ejected.contains(node), self.failed.contains(node)));
        let mut last = outdated_map();
        for node in replicas {
            let response = self.ask(node, &request).await;
            Box::pin(self.check_timeline()).await?;
            match response {
                Ok(page) => return self.accept(hashes, page).await,
                Err(error) if error.class() == ErrorClass::Reject => return Err(ScanError::Rejected(error.into())),
                Err(error) => *last = error,
            }
            self.failed.push(node);
        }
        self.failed.clear();
        Err(ScanError::Unavailable(partition, last))
    }

    async fn ask(&self, node: NodeId, request: &ScanRequest) -> Result<ScanPage, CallError> {
        let shared = &self.client.inner.shared;
        let to = shared.routes().peer(node).ok_or_else(|| *outdated_map())?;
        loop {
            let body = shared.stream_body(&Tagged { message: request.clone(), fields: self.fields.clone() });
            match call_watched(shared, (node, to), Kind::Scan.into(), &body, CALL_LIMIT, Resend::Always).await.0 {
                // Waiting here keeps the scan from using up the quota on the other replicas too.
                Err(CallError::Refused { error, .. }) if error.code == ErrorCode::QuotaExceeded => {
                    stoa_env::sleep(Duration::from_millis(error.retry_after_ms.max(1).into())).await;
                }
                answer => {
                    let page = ScanPage::from_bytes(&answer?);
                    return page.map_err(|error| CallError::Unfit { from: to.addr, what: error.to_string() });
                }
            }
        }
    }

    async fn accept(&mut self, hashes: HashRange, page: ScanPage) -> Result<ScanPage, ScanError> {
        // A backup keeps each page's own layout, and reads the catalog at its end.
        if page.schema_version > self.definition.schema_version && !self.for_backup {
            let newer = self.client.definition_of(&self.definition.full_name()).await?;
            if newer.id != self.definition.id {
                return Err(DecodeError::invalid("the scan's feature group", "one that was dropped", newer.id).into());
            }
            (self.definition, self.defined_at) = (newer, self.client.catalog_version());
        }
        if page.bookmark.is_none() {
            self.failed.clear();
        }
        self.cursor.advance(hashes, &page);
        Ok(page)
    }
}
