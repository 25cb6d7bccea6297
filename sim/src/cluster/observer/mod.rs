//! Feeds the replication checkers from three sources: the durable content of disks ([`DiskLog`]), responses as nodes
//! send them, and the status that replicas report. The first two are independent of the nodes' in-memory state.
//!
//! No process notices the observer, and it takes no simulated time.

mod erased;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use stoa_env::BoundStats;
use stoa_protocol::MapVersion;
use stoa_protocol::codec::Wire;
use stoa_protocol::frame::decode_frame;
use stoa_protocol::message::{ANSWER, Kind, WriteAnswer, WriteRequest, decode_request};
use stoa_raft::{
    DurableAck, RaftRequest, RaftResponse, RaftStatus, RaftTiming, decode_batch, decode_envelope, decode_message,
};
use tokio::time::Instant;

use crate::checkers::Violation;
use crate::checkers::bounds::HighWater;
use crate::checkers::catalog_monotonicity::Catalogs;
use crate::checkers::committed::Committed;
use crate::checkers::deltas::Deltas;
use crate::checkers::election_safety::ElectionSafety;
use crate::checkers::log_matching::LogMatching;
use crate::checkers::metadata_agreement::MetadataAgreement;
use crate::checkers::progress::Progress;
use crate::checkers::quorum_intersection::{self, Memberships};
use crate::checkers::replica_ids::ReplicaIds;
use crate::checkers::single_vote::SingleVote;
use crate::checkers::{
    atomic_changes, disk_rollback, durable_promises, durable_quorum, leader_completeness, purged, single_move,
    versions, voter_sets,
};
use crate::cluster::machine::Machine;
use crate::environment::clock::now;
use crate::environment::disk::SimDisk;
use crate::environment::trace::Trace;
use crate::model::by_row::ByRow;
use crate::storage::disk_log::{DiskLog, GroupLog};
use crate::storage::frames::{Frame, FrameBody, LogId, Vote};
use erased::ErasedLogs;

/// The maximum number of violations per checker and run. Later ones usually follow from the first.
const REPORTS_MAX: usize = 5;

/// Observes replication and runs its checkers. Clones share the state.
#[derive(Clone)]
pub struct Observer {
    inner: Arc<Mutex<Inner>>,
}

/// How much the replication checkers have checked. Tests use it to show that they were exercised.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CheckCounts {
    /// Distinct log entries that became durable.
    pub entries: u64,
    /// Terms that had a leader, over all Raft groups.
    pub elections: u64,
    /// Acknowledged writes whose durability was checked.
    pub acknowledged: u64,
    /// Granted votes and acknowledged appends or snapshots.
    pub promises: u64,
    /// Comparisons of cluster metadata between nodes.
    pub metadata: u64,
    /// Snapshots with deltas.
    pub deltas: u64,
    /// Snapshots that merged deltas of their predecessor.
    pub merges: u64,
}

struct Inner {
    lease: Option<Duration>,
    nodes: BTreeMap<u64, WatchedDisk>,
    checkers: Checkers,
    check_counts: CheckCounts,
    /// Nodes whose disks were rolled back.
    rolled_back: BTreeSet<u64>,
    known: Known,
}

/// What the nodes knew of the cluster metadata at the last sample. Its `Debug` output is part of the trace.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Known {
    /// The number of samples so far.
    pub looks: u64,
    /// The lowest metadata version of any node, if all nodes were running.
    pub version: Option<MapVersion>,
    /// The total number of process starts.
    pub lives: u64,
}

/// One node's disk and the log that was read from it.
struct WatchedDisk {
    disk: SimDisk,
    log: DiskLog,
    /// When the previous disk was lost, and what it held.
    lost: Option<(Instant, DiskLog)>,
}

/// A disk can be lost after a quorum has stored an entry but before the client gets the response. Its content therefore
/// still counts for this long. It also counts for writes that were already in progress, because a suspended leader can
/// respond much later.
const LOST_DISK_GRACE: Duration = Duration::from_secs(1);

struct Checkers {
    trace: Trace,
    election_safety: ElectionSafety,
    single_vote: SingleVote,
    log_matching: LogMatching,
    committed: Committed,
    memberships: Memberships,
    replica_ids: ReplicaIds,
    progress: Progress,
    metadata: MetadataAgreement,
    catalogs: Catalogs,
    deltas: Deltas,
    high_water: HighWater,
    by_row: ByRow,
    erased: ErasedLogs,
    /// The index up to which each Raft group of the current node was purged since its disk was last read. A group that
    /// was erased in the same sync is left out, because it needs no snapshot.
    purges: BTreeMap<u64, u64>,
    violations: Vec<Violation>,
}

impl Checkers {
    fn new(trace: Trace) -> Self {
        Self {
            trace,
            election_safety: ElectionSafety::default(),
            single_vote: SingleVote::default(),
            log_matching: LogMatching::default(),
            committed: Committed::default(),
            memberships: Memberships::default(),
            replica_ids: ReplicaIds::default(),
            progress: Progress::default(),
            metadata: MetadataAgreement::default(),
            catalogs: Catalogs::default(),
            deltas: Deltas::default(),
            high_water: HighWater::default(),
            by_row: ByRow::default(),
            erased: ErasedLogs::default(),
            purges: BTreeMap::new(),
            violations: Vec::new(),
        }
    }

    fn report(&mut self, checker: &'static str, message: Option<String>) {
        let Some(message) = message else { return };
        if self.violations.iter().filter(|violation| violation.checker == checker).count() < REPORTS_MAX {
            self.trace.note(format_args!("broken, {checker}: {message}"));
            self.violations.push(Violation { checker, message });
        }
    }

    /// Checks a frame that has become durable on `node`. `before` is the previous durable state of its Raft group.
    fn frame(&mut self, node: u64, before: &GroupLog, frame: &Frame) {
        let group = frame.group;
        match &frame.body {
            FrameBody::Entry { moved: true, .. } => {}
            FrameBody::Entry { term, hash, members, by_row, .. } => {
                self.by_row.note(by_row);
                let previous = frame.index.checked_sub(1).and_then(|index| before.term_at(index));
                let violation = self.log_matching.check(node, group, (frame.index, *term), *hash, previous);
                self.report("logs match", violation);
                if let Some(members) = members {
                    let violation = self.memberships.check_next(group, frame.index, members, before, &self.committed);
                    self.memberships.note(group, frame.index, *term, members);
                    self.report("one voting majority", violation);
                    let violation = self.replica_ids.check_members(group, members);
                    self.report("a replica id is one replica", violation);
                    let zone_of = |node| Some(crate::cluster::world::zone(node));
                    let violation = voter_sets::check_entry(group, members, zone_of);
                    self.report("a voter in each of three zones", violation);
                }
            }
            FrameBody::Vote(vote) => self.vote(node, group, *vote, before),
            FrameBody::Committed(upto) => {
                let violation = self.committed.check(node, group, *upto, before);
                self.report("committed entries stay", violation);
            }
            FrameBody::Truncate(keep) => {
                let violation = self.committed.check_truncation(node, group, keep.map_or(0, |keep| keep + 1), before);
                self.report("committed entries stay", violation);
            }
            FrameBody::Forget => {
                self.erased.note_erased(group, node, before);
                self.single_vote.forget(node, group);
                self.committed.forget(node, group);
                self.purges.remove(&group);
            }
            FrameBody::Purge(upto) => {
                self.purges.insert(group, frame.index);
                // Purged entries were applied, so they are committed, unless a snapshot from a different log replaced
                // them.
                if before.term_at(upto.index) == Some(upto.term) {
                    let violation = self.committed.check(node, group, *upto, before);
                    self.report("committed entries stay", violation);
                }
            }
            FrameBody::Segment { .. } | FrameBody::HardState { .. } | FrameBody::Mark => {}
        }
    }

    fn vote(&mut self, node: u64, group: u64, vote: Vote, before: &GroupLog) {
        let violation = self.single_vote.check(node, group, vote);
        self.report("one vote a term", violation);
        if !vote.committed {
            return;
        }
        let violation = self.election_safety.check(node, group, vote.term, vote.candidate);
        self.report("one leader a term", violation);
        // If this replica is the leader, the log that it was elected with is already durable. The vote may instead name
        // an earlier replica of the same node.
        if self.single_vote.replica(node, group) == Some(vote.candidate) {
            let violation = leader_completeness::check(node, group, vote.term, before, &self.committed);
            self.report("a leader has what was committed", violation);
        }
    }
}

impl Observer {
    /// An observer for a cluster with this Raft `timing`. It writes each violation to `trace` when it occurs.
    pub fn new(timing: &RaftTiming, trace: Trace) -> Self {
        let inner = Inner {
            lease: Some(timing.lease_read_age_max()),
            nodes: BTreeMap::new(),
            checkers: Checkers::new(trace),
            check_counts: CheckCounts::default(),
            rolled_back: BTreeSet::new(),
            known: Known::default(),
        };
        Self { inner: Arc::new(Mutex::new(inner)) }
    }

    /// Disables the lease check, for runs whose clocks break the assumptions of leases.
    pub fn ignore_leases(&self) {
        self.lock().lease = None;
    }

    /// Starts to watch the disk of a node. Call it again when the disk is replaced.
    pub fn watch(&self, node: u64, disk: SimDisk) {
        let me = Arc::downgrade(&self.inner);
        disk.before_removals(move || {
            let Some(inner) = me.upgrade() else { return };
            inner.lock().unwrap_or_else(|e| e.into_inner()).refresh_one(node);
        });
        let mut inner = self.lock();
        inner.refresh_one(node);
        let lost = inner.nodes.remove(&node).map(|watched| (now(), watched.log));
        inner.nodes.insert(node, WatchedDisk { disk, log: DiskLog::default(), lost });
        inner.rolled_back.remove(&node);
        // The new disk will hold different replicas.
        inner.checkers.single_vote.forget_all(node);
        inner.checkers.committed.forget_all(node);
    }

    /// Records that the node's disk was rolled back, and that its peers know of data that it lacks.
    pub fn mark_rolled_back(&self, node: u64) {
        self.lock().rolled_back.insert(node);
    }

    /// Records that the content of the node's disk is about to be replaced.
    pub fn lose(&self, node: u64) {
        let mut inner = self.lock();
        inner.refresh_one(node);
        if let Some(watched) = inner.nodes.get_mut(&node) {
            watched.lost = Some((now(), watched.log.clone()));
        }
    }

    /// Checks a response that `node` is sending now, to a request that it got at `received`.
    pub fn on_response(&self, node: u64, received: Instant, request: &Bytes, answer: &Bytes) {
        const KIND_AT: usize = 6;
        let Some(kind) = answer.get(KIND_AT..KIND_AT + 2) else { return };
        let kind = u16::from_le_bytes([kind[0], kind[1]]);
        if kind == Kind::Write as u16 | ANSWER {
            self.acknowledged(node, received, request, answer);
        } else if kind == Kind::Raft as u16 | ANSWER || kind == Kind::Bundle as u16 | ANSWER {
            let parts = |frame| match decode_frame(frame) {
                Ok((_, body)) if kind == Kind::Raft as u16 | ANSWER => vec![body],
                Ok((_, body)) => decode_batch(&body).unwrap_or_default(),
                Err(_) => Vec::new(),
            };
            parts(request).iter().zip(&parts(answer)).for_each(|(call, answer)| self.promised(node, call, answer));
        }
    }

    /// Whether the durable part of the node's log is corrupt.
    pub fn is_damaged(&self, node: u64) -> bool {
        let mut inner = self.lock();
        inner.refresh_one(node);
        inner.nodes.get(&node).is_some_and(|watched| watched.log.is_damaged())
    }

    /// What the nodes knew of the cluster metadata at the last sample.
    pub fn known(&self) -> Known {
        self.lock().known
    }

    /// A live view of the events that were logged under the rule before cluster version 5.
    pub fn by_row(&self) -> ByRow {
        self.lock().checkers.by_row.clone()
    }

    /// Samples the disks, metadata and replica status of all machines, and checks them.
    pub fn sample(&self, machines: &[Machine]) {
        let mut inner = self.lock();
        inner.refresh();
        let mut leaders: BTreeMap<u64, Vec<(u64, u64, Duration)>> = BTreeMap::new();
        let cluster = machines.iter().filter_map(|machine| Some(machine.node()?.state().cluster_version)).max();
        let cluster = cluster.unwrap_or_default().max(inner.checkers.deltas.version);
        for machine in machines {
            let Some(node) = machine.node() else { continue };
            let id = machine.id();
            let checkers = &mut inner.checkers;
            checkers.erased.note_metadata(node.state());
            let violation = checkers.metadata.check(id, &node.state());
            checkers.report("equal root states at equal versions", violation);
            checkers.report("one move of a partition at a time", single_move::check(id, &node.state()));
            checkers.report("a change is whole", atomic_changes::check(id, &node.state()));
            checkers.report("versions interoperate", versions::check(id, machine.max_version(), cluster));
            let violation = checkers.catalogs.check(id, machine.start_count(), &node.state());
            checkers.report("what a node has of the catalog only grows", violation);
            let violation = checkers.high_water.check(&format!("node {id}"), &node.bounds());
            checkers.report("what is bounded stays in its bounds", violation);
            let incarnation = node.info().incarnation;
            let trouble = node.metadata_replica().and_then(|root| root.halt_reason());
            checkers.report("versions interoperate", trouble.and_then(|reason| versions::check_failure(id, &reason)));
            let partitions = node.all_hosted();
            let partitions = partitions.iter().filter(|hosted| hosted.replica.halt_reason().is_none());
            let root = node.metadata_replica().filter(|root| root.halt_reason().is_none());
            let standings =
                partitions.map(|hosted| hosted.replica.raft_status()).chain(root.map(|root| root.raft_status()));
            for standing in standings {
                checkers.check_status(id, machine.start_count(), incarnation, &standing);
                if let Some(age) = standing.quorum_age.filter(|_| standing.leads) {
                    leaders.entry(standing.partition.0).or_default().push((standing.replica.0, id, age));
                }
            }
        }
        let versions = machines
            .iter()
            .filter(|machine| !machine.is_off())
            .map(|machine| Some(machine.node()?.state().map.version));
        let version = versions.collect::<Option<Vec<MapVersion>>>().and_then(|versions| versions.into_iter().min());
        let lives = machines.iter().map(Machine::start_count).sum();
        inner.known = Known { looks: inner.known.looks + 1, version, lives };
        if let Some(lease) = inner.lease {
            for (group, leaders) in leaders {
                let violation = quorum_intersection::check_leaders(group, &leaders, lease);
                inner.checkers.report("one voting majority", violation);
            }
        }
    }

    /// Checks the bounded resources of a node or client.
    pub fn check_bounds(&self, owner: &str, table: &[BoundStats]) {
        let checkers = &mut self.lock().checkers;
        let violation = checkers.high_water.check(owner, table);
        checkers.report("what is bounded stays in its bounds", violation);
    }

    /// The high-water marks of all bounded resources.
    pub fn high_water(&self) -> HighWater {
        self.lock().checkers.high_water.clone()
    }

    /// Removes and returns the violations found so far.
    pub fn take_violations(&self) -> Vec<Violation> {
        std::mem::take(&mut self.lock().checkers.violations)
    }

    /// How much has been checked so far.
    pub fn check_counts(&self) -> CheckCounts {
        let inner = self.lock();
        CheckCounts {
            entries: inner.checkers.log_matching.entries(),
            elections: inner.checkers.election_safety.elections(),
            metadata: inner.checkers.metadata.compared,
            deltas: inner.checkers.deltas.added_up,
            merges: inner.checkers.deltas.merges,
            ..inner.check_counts
        }
    }

    fn acknowledged(&self, node: u64, received: Instant, request: &Bytes, answer: &Bytes) {
        let (Ok((_, request)), Ok((_, answer))) = (decode_frame(request), decode_frame(answer)) else { return };
        let Ok((_, request)) = decode_request::<WriteRequest>(&request) else { return };
        let Ok(answer) = WriteAnswer::from_bytes(&answer) else { return };
        let mut inner = self.lock();
        inner.refresh();
        inner.check_acknowledged(node, received, request.partition.0, answer.index.0);
    }

    fn promised(&self, node: u64, request: &Bytes, answer: &Bytes) {
        let Ok((_, answer)) = decode_envelope(answer) else { return };
        // Decode the response first: most promise nothing, and requests are larger.
        let Ok(answer) = decode_message::<RaftResponse>(&answer) else { return };
        if !matches!(answer, RaftResponse::Append(_) | RaftResponse::Vote(_) | RaftResponse::SnapshotInstalled(_)) {
            return;
        }
        let Ok((envelope, request)) = decode_envelope(request) else { return };
        let Ok(call) = decode_message::<RaftRequest>(&request) else { return };
        let Some(promise) = DurableAck::of(&call, &answer) else { return };
        let group = envelope.partition.0;
        let mut inner = self.lock();
        inner.refresh_one(node);
        inner.check_counts.promises += 1;
        let Inner { nodes, checkers, rolled_back, .. } = &mut *inner;
        checkers.report("an old disk answers for nothing", disk_rollback::check(node, group, promise, rolled_back));
        let Some(watched) = nodes.get(&node) else { return };
        let violation = durable_promises::check(node, group, promise, watched.log.group(group));
        checkers.report("a promise is durable first", violation);
        if let DurableAck::Vote { term, candidate } = promise {
            let violation =
                checkers.single_vote.check(node, group, Vote { term, candidate: candidate.0, committed: false });
            checkers.report("one vote a term", violation);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(|e| e.into_inner())
    }
}

impl Checkers {
    fn check_status(&mut self, node: u64, start_count: u64, incarnation: u64, standing: &RaftStatus) {
        let (group, replica) = (standing.partition.0, standing.replica.0);
        let violation = self.replica_ids.check(group, replica, node, incarnation);
        self.report("a replica id is one replica", violation);
        let violation = self.progress.check(node, start_count, standing);
        self.report("progress goes one way", violation);
        if standing.leads {
            let violation = self.election_safety.check(node, group, standing.term, replica);
            self.report("one leader a term", violation);
        }
    }
}

impl Inner {
    fn refresh(&mut self) {
        let nodes: Vec<u64> = self.nodes.keys().copied().collect();
        nodes.into_iter().for_each(|node| self.refresh_one(node));
    }

    fn refresh_one(&mut self, node: u64) {
        let Self { nodes, checkers, .. } = self;
        let Some(WatchedDisk { disk, log, .. }) = nodes.get_mut(&node) else { return };
        log.refresh(disk, &mut |before, frame| checkers.frame(node, before, frame));
        for (group, index) in std::mem::take(&mut checkers.purges) {
            let violation = purged::check(node, group, index, log.group(group));
            checkers.report("what is purged is in a snapshot", violation);
            let violation = checkers.deltas.check(node, group, disk);
            checkers.report("base and deltas add up", violation);
        }
    }

    fn check_acknowledged(&mut self, by: u64, received: Instant, group: u64, index: u64) {
        self.check_counts.acknowledged += 1;
        let Self { nodes, checkers, .. } = self;
        let disks: BTreeMap<u64, &GroupLog> =
            nodes.iter().map(|(node, watched)| (*node, watched.log.group(group))).collect();
        let lost = nodes.iter().filter_map(|(node, watched)| {
            let (_, log) = watched.lost.as_ref().filter(|(at, _)| *at >= received || now() - *at < LOST_DISK_GRACE)?;
            Some((*node, log.group(group)))
        });
        let mut before = disks.clone();
        before.extend(lost);
        let reaches = |log: &GroupLog| log.term_at(index).is_some() || log.is_covered(index);
        for (node, erased) in checkers.erased.of_removed(group) {
            before.entry(node).and_modify(|log| *log = if reaches(log) { log } else { erased });
        }
        let deciding = |log: &GroupLog| checkers.memberships.deciding(group, index, log, &checkers.committed);
        let entry = (
            index,
            checkers
                .committed
                .entries_of(group)
                .and_then(|all| all.get(&index))
                .map(|committed_entry| committed_entry.term),
        );
        let outcome = durable_quorum::check(group, entry, &disks, &deciding);
        match outcome.or_else(|message| durable_quorum::check(group, entry, &before, &deciding).map_err(|_| message)) {
            Err(message) => checkers.report("acknowledged is durable on a quorum", Some(message)),
            // Logs with this entry now have a known committed prefix. A log with another entry there is only behind.
            Ok(Some(term)) => {
                let by = nodes.get(&by).map_or(term, |watched| watched.log.group(group).committed_by(term));
                for (node, disk) in
                    disks.iter().filter(|(_, disk)| disk.entries.get(&index).is_some_and(|e| e.term == term))
                {
                    let violation = checkers.committed.check_by(*node, group, LogId { term, index }, by, disk);
                    checkers.report("committed entries stay", violation);
                }
            }
            Ok(None) => {}
        }
    }
}
