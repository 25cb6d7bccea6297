//! Change streams and scans. Any replica serves changes from its log, and a request that finds none waits for the next
//! entry.
//!
//! This service owns the positions that consumers have acknowledged. It never compacts a log: garbage collection asks it
//! what to retain. Start at [`ChangeStreams::handle_changes`].

mod consumers;
mod history;
mod kept_drops;
mod marks;
mod scan;
mod spool;
mod transfer;
mod unarchived;

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use stoa_catalog::Principal;
use stoa_env::PeerIdentity;
use stoa_protocol::change_stream::{CHANGES_WAIT_MS_MAX, ChangesAnswer, ChangesRequest, LogRange, PartitionChanges};
use stoa_protocol::codec::{Wire, put_list};
use stoa_protocol::frame::FramedBody;
use stoa_protocol::key::KeyBlock;
use stoa_protocol::limits::SET_PARTITIONS_MAX;
use stoa_protocol::message::{Caller, decode_request};
use stoa_protocol::read::{Projection, ReadBody, ReadLevel, ReadRequest};
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroup, LogIndex, PartitionId, PartitionSetId};
use stoa_raft::metadata::ClusterMetadata;
use stoa_raft::{ChangeScan, Replica};

use self::consumers::Consumers;
use self::spool::Spool;
use self::transfer::Transfers;
use crate::access::{Access, discarded, group_to_stream};
use crate::context::NodeContext;
use crate::metadata::Metadata;
use crate::replicas::{HostedReplica, ReplicaTable};
use crate::writes::unarchived::UnarchivedBudget;
use crate::writes::{MemoryAdmission, Writes};

/// The delay after a new entry, so that a busy log is read in batches.
const BATCH_DELAY: Duration = Duration::from_millis(5);
/// A replica that has no changes and may be this stale sends the client to another replica.
const STALENESS_MAX: Duration = Duration::from_secs(3);

/// The current partitions of a feature group, and as many that have been split or merged.
const PARTITIONS_PER_REQUEST_MAX: usize = 2 * SET_PARTITIONS_MAX;

/// Serves change streams and scans, and retains the log entries that consumers have not acknowledged.
pub(crate) struct ChangeStreams {
    ctx: Arc<NodeContext>,
    access: Arc<Access>,
    table: Arc<ReplicaTable>,
    metadata: Arc<Metadata>,
    memory: Arc<MemoryAdmission>,
    consumers: Consumers,
    spool: Spool,
    transfers: Transfers,
    unarchived: Arc<UnarchivedBudget>,
    /// The IDs of the consumers that the running purge waits for.
    pub(crate) blocking_purge: Mutex<BTreeSet<u64>>,
}

impl ChangeStreams {
    pub(crate) fn new(metadata: &Arc<Metadata>, writes: &Writes) -> Arc<Self> {
        let ctx = &metadata.ctx;
        Arc::new(Self {
            ctx: metadata.ctx.clone(),
            access: metadata.access.clone(),
            table: metadata.table.clone(),
            metadata: metadata.clone(),
            memory: writes.memory.clone(),
            spool: Spool::new(ctx.env.disk.clone()),
            transfers: Transfers::default(),
            unarchived: writes.unarchived.clone(),
            consumers: Consumers::new(&ctx.env.context.bounds, &ctx.state(), ctx.env.wal.stats().live_bytes),
            blocking_purge: Mutex::default(),
        })
    }

    pub(super) fn start(self: &Arc<Self>) {
        self.ctx.spawn_critical("copy unarchived rows", transfer::copy_for_snapshots(self.clone()));
        self.ctx.spawn_critical("repair the spool", transfer::repair(self.clone()));
    }

    /// Responds as soon as there is a result, or when the request's wait time has passed.
    pub(crate) async fn handle_changes(
        &self,
        from: &PeerIdentity,
        body: &[u8],
        timeout: Duration,
    ) -> Result<FramedBody, ErrorBody> {
        let (caller, mut request) = decode_request::<ChangesRequest>(body)?;
        let _permit = self.consumers.reserve_request()?;
        let wait = Duration::from_millis(request.wait_ms.min(CHANGES_WAIT_MS_MAX).into());
        let deadline = self.ctx.now().plus(wait.min(timeout / 2));
        let start = request.after.clone();
        loop {
            // Checked in every iteration, because a permission can be revoked while the request waits.
            let state = self.ctx.state();
            let who = self.access.gate.who(from, &caller, &state.catalog)?;
            let (old, current) = discarded(&state, (&caller, &who)).filter(|(old, _)| old.id == request.group).unzip();
            // Other replicas copy the unarchived rows of a kept drop.
            let kept = if who == Principal::Node { kept_drops::kept_generation(&state, request.group) } else { None };
            let group = match kept {
                Some(kept) => Cow::Borrowed(kept),
                None => group_to_stream(&state, (&caller, &who), current.unwrap_or(request.group))?,
            };
            let group = &*group;
            let logged = old.as_ref().unwrap_or(group);
            let is_mirror = matches!(who, Principal::Cluster(_));
            if is_mirror {
                self.access.audit_bulk(&who, "mirror", &group.project).await?;
            }
            check_partitions(&state, group, &request)?;
            let project = state.catalog.project_to_charge(&who, caller.behalf().0, &group.project);
            self.access.gate.check_stream_quota(&state.catalog, &who, project)?;
            let mut scan = if is_mirror { ChangeScan::of_stored_rows() } else { ChangeScan::default() };
            let places = request.after.iter().zip(&start);
            let partitions = places.map(|(at, (_, start))| self.changes_of(&state, logged, *at, *start, &mut scan));
            let (mut response, cost) =
                self.ctx.background().measure(|| ChangesAnswer { partitions: partitions.collect() });
            if !is_mirror && response.partitions.iter().any(|of| matches!(of, PartitionChanges::Gone(_))) {
                let unreadable = |error| ErrorBody::new(ErrorCode::NotReady, format!("cannot read the spool: {error}"));
                Box::pin(self.fill_gaps(logged, &request, &mut response)).await.map_err(unreadable)?;
            }
            check_has_events(&state, group, &request, &response)?;
            // Only a consumer with a backlog waits for the CPU budget, so that one that keeps up is served promptly.
            match scan.is_exhausted() {
                true => self.ctx.background().pay_cpu(cost).await,
                false => self.ctx.background().charge_cpu(cost),
            }
            let has_result =
                !skip_empty(&mut request, &response) || request.after.iter().any(|of| is_at_end(&state, *of));
            if has_result || scan.is_exhausted() || self.ctx.now() >= deadline {
                let rows = response.partitions.iter().map(rows_of).sum();
                return self.admit_response((from, &caller, &who), &state, group, (&response, rows), body.len());
            }
            self.wait_for_entries(&request, deadline.since(self.ctx.now())).await;
        }
    }

    /// The changes in one partition, for a request that began after `start` and has skipped the entries up to `after`
    /// while it waited.
    pub(crate) fn changes_of(
        &self,
        state: &ClusterMetadata,
        group: &FeatureGroup,
        (partition, after): (PartitionId, Option<LogIndex>),
        start: Option<LogIndex>,
        scan: &mut ChangeScan,
    ) -> PartitionChanges {
        if is_at_end(state, (partition, after)) {
            return match after {
                Some(through) if after != start => PartitionChanges::Found(LogRange { through, batches: Vec::new() }),
                // A client that does not support splits must not conclude that these keys have no more changes.
                _ => PartitionChanges::Unavailable,
            };
        }
        let Some(hosted) = self.table.hosted(partition).filter(|hosted| !hosted.replica.is_halted()) else {
            return PartitionChanges::Unavailable;
        };
        let (applied, is_fresh) = (hosted.view.reader().applied(), self.is_fresh(&hosted));
        match after {
            // Applied entries are valid however stale the replica is.
            Some(after) if is_fresh || after < applied => match hosted.replica.changes(group, after, scan) {
                // The entries that this request has already skipped are not part of the gap, so report them first.
                PartitionChanges::Gone(_) if start.is_some_and(|start| start < after) => {
                    PartitionChanges::Found(LogRange { through: after, batches: Vec::new() })
                }
                found => found,
            },
            None if is_fresh => PartitionChanges::Found(LogRange { through: applied, batches: Vec::new() }),
            _ => PartitionChanges::Unavailable,
        }
    }

    /// Whether a replica keeps up with its Raft group.
    fn is_fresh(&self, hosted: &HostedReplica) -> bool {
        let (now, replica) = (self.ctx.now(), &hosted.replica);
        let is_recent = |at| now.since(at) <= STALENESS_MAX;
        let reader = hosted.view.reader();
        let applied = reader.applied();
        if hosted.view.expires() || reader.retired().is_some() {
            // If rows expire, a read index makes the leader log the time, so the Raft group would never quiesce. A
            // retired partition has no staleness bound. In both cases, contact with the Raft group decides instead.
            let follows = || hosted.leaderless_for(now) <= STALENESS_MAX && !self.ctx.env.wal.stats().full;
            let is_in_touch =
                if replica.is_leader() { replica.quorum_acked().is_some_and(is_recent) } else { follows() };
            return replica.is_caught_up() && is_in_touch;
        }
        hosted.freshness.record_read(now);
        hosted.reached(&reader, applied).is_some_and(is_recent)
    }

    async fn wait_for_entries(&self, request: &ChangesRequest, timeout: Duration) {
        let hosted: Vec<_> =
            request.after.iter().filter_map(|(id, after)| self.table.hosted(*id).zip(*after)).collect();
        let replicas: Vec<_> = hosted.iter().map(|(hosted, after)| (&*hosted.replica, *after)).collect();
        Replica::wait_for_changes(&replicas, timeout).await;
        stoa_env::sleep(BATCH_DELAY).await;
    }

    /// Charges and audits a response as a read of all features of its rows. This happens last, so that a waiting
    /// request does not count toward its project's concurrency limit.
    fn admit_response(
        &self,
        (from, caller, who): (&PeerIdentity, &Caller, &Principal),
        state: &ClusterMetadata,
        group: &FeatureGroup,
        (response, rows): (&impl Wire, usize),
        request_bytes: usize,
    ) -> Result<FramedBody, ErrorBody> {
        let mut body = FramedBody::with_capacity(0);
        // A response without rows costs only CPU time, which the dispatcher has charged. Mirrors are audited separately.
        if rows == 0 || matches!(who, Principal::Cluster(_) | Principal::Node) {
            response.put(body.out());
            return Ok(body);
        }
        let projections = vec![Projection {
            group: group.id,
            // A staged generation refuses reads until its seal raises the schema version. An archiver streams its rows
            // while it is still being filled, so use the version that it will have.
            schema_version: group.schema_version + u32::from(group.is_filling()),
            features: group.live_features().map(|(at, _)| at).collect(),
        }];
        let (of_caller, mut of_projections) = (caller.to_bytes(), Vec::new());
        put_list(&projections, &mut of_projections);
        let request =
            ReadRequest { level: ReadLevel::default(), projections, keys: KeyBlock::new(), sections: Vec::new() };
        let read =
            ReadBody { caller: caller.clone(), request, claim: [&of_caller, &of_projections], bytes: request_bytes };
        let admitted = self.access.gate.admit_rows(from, &read, state, rows)?;
        self.access.audit_read(&admitted, rows);
        response.put(body.out());
        admitted.answered(body.len());
        Ok(body)
    }
}

/// A mirror of aggregates receives rows instead of events, so its stream would have only gaps. After a move, a consumer
/// still gets the events that the old primary has logged.
fn check_has_events(
    state: &ClusterMetadata,
    group: &FeatureGroup,
    request: &ChangesRequest,
    response: &ChangesAnswer,
) -> Result<(), ErrorBody> {
    let is_opening = request.after.iter().any(|(_, after)| after.is_none());
    let has_gap = response.partitions.iter().any(|of| matches!(of, PartitionChanges::Gone(_)));
    if !group.has_aggregates() || !(is_opening || has_gap) {
        return Ok(());
    }
    state.catalog.check_primary(&group.project).map_err(|error| {
        let message = format!("a mirror of aggregates has no change stream; read it in the source: {}", error.message);
        ErrorBody { message, ..error }
    })
}

fn check_partitions(state: &ClusterMetadata, group: &FeatureGroup, request: &ChangesRequest) -> Result<(), ErrorBody> {
    if may_be_of_set(state, group.set, request) {
        return Ok(());
    }
    let name = group.full_name();
    let message = match state.map.set(group.set).is_some_and(|set| request.incarnation < set.incarnation) {
        true => format!("{name} was recovered and may have lost changes; start the stream again with a snapshot"),
        false => {
            format!("specify one or more partitions of {name}, without duplicates and with their current incarnation")
        }
    };
    Err(ErrorBody::new(ErrorCode::BadRequest, message))
}

/// Whether a request names at least one partition, without duplicates, and each belongs to the set now, in the past, or
/// possibly in newer metadata.
pub(crate) fn may_be_of_set(state: &ClusterMetadata, set: PartitionSetId, request: &ChangesRequest) -> bool {
    if request.after.len() > PARTITIONS_PER_REQUEST_MAX {
        return false;
    }
    let set = state.map.set(set).filter(|set| set.incarnation == request.incarnation);
    let mut left: BTreeSet<PartitionId> = set.iter().flat_map(|set| &set.partitions).map(|of| of.id).collect();
    let repartitions = state.repartitions.iter().filter(|of| set.is_some_and(|set| set.id == of.set));
    left.extend(repartitions.flat_map(|of| of.source_parts().chain(&of.targets)).map(|part| part.partition));
    // This node may not know of a split yet, or of the cluster version that allows it. It then has no replica of the
    // target.
    let is_new = |partition: &PartitionId| set.is_some() && partition.0 >= state.next_id;
    left.extend(request.after.iter().map(|(partition, _)| *partition).filter(is_new));
    !request.after.is_empty() && request.after.iter().all(|(partition, _)| left.remove(partition))
}

/// Whether a partition was split or merged, and has no changes after an index.
fn is_at_end(state: &ClusterMetadata, (partition, after): (PartitionId, Option<LogIndex>)) -> bool {
    seal_index(state, partition).is_some_and(|seal| after >= Some(seal))
}

/// The index after which a partition that was split or merged has no changes.
fn seal_index(state: &ClusterMetadata, partition: PartitionId) -> Option<LogIndex> {
    let repartition = state.repartition_from(partition).filter(|repartition| repartition.has_switched())?;
    repartition.source(partition).map(|(source, _)| source.index)
}

/// Advances a request past the entries that were scanned. Returns false if there is a result to send.
fn skip_empty(request: &mut ChangesRequest, response: &ChangesAnswer) -> bool {
    request.after.iter_mut().zip(&response.partitions).all(|((_, after), found)| match found {
        PartitionChanges::Found(range) => range.batches.is_empty() && after.replace(range.through).is_some(),
        _ => false,
    })
}

fn rows_of(changes: &PartitionChanges) -> usize {
    match changes {
        PartitionChanges::Found(range) => range.batches.iter().map(|batch| batch.rows.rows()).sum(),
        _ => 0,
    }
}
