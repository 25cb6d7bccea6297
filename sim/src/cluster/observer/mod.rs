//! Feeds the replication checkers from three sources: the durable content of disks ([`DiskLog`]), responses as nodes
//! send them, and the status that replicas report. The first two are independent of the nodes' in-memory state.
//!
//! No process notices the observer, and it takes no simulated time.

mod erased;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use stoa_env::Bounded;
use stoa_protocol::MapVersion;
use stoa_protocol::codec::Wire;
use stoa_protocol::frame::decode_frame;
use stoa_protocol::message::{ANSWER, Kind, WriteAnswer, WriteRequest, decode_request};
use stoa_raft::{Promise, RaftAnswer, RaftCall, RaftTiming, Standing, open_bundle, open_envelope, open_message};
use tokio::time::Instant;

use crate::checkers::Broken;
use crate::checkers::bounds::HighWater;
use crate::checkers::catalog_monotonicity::Catalogs;
use crate::checkers::committed::Committed;
use crate::checkers::deltas::Deltas;
use crate::checkers::election_safety::ElectionSafety;
use crate::checkers::log_matching::LogMatching;
use crate::checkers::metadata_agreement::RootStates;
use crate::checkers::progress::Progress;
use crate::checkers::quorum_intersection::{self, Memberships};
use crate::checkers::replica_ids::ReplicaIds;
use crate::checkers::single_vote::OneVote;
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
use crate::storage::frames::{Frame, LogId, Said, Vote};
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
pub struct Judged {
    /// Distinct log entries that became durable.
    pub entries: u64,
    /// Terms that had a leader, over all Raft groups.
    pub elections: u64,
    /// Acknowledged writes whose durability was checked.
    pub acknowledged: u64,
    /// Granted votes and acknowledged appends or snapshots.
    pub promises: u64,
    /// Comparisons of cluster metadata between nodes.
    pub root_states: u64,
    /// Snapshots with deltas.
    pub deltas: u64,
    /// Snapshots that merged deltas of their predecessor.
    pub merges: u64,
}

struct Inner {
    lease: Option<Duration>,
    nodes: BTreeMap<u64, Eye>,
    judges: Judges,
    judged: Judged,
    /// Nodes whose disks were rolled back.
    old: BTreeSet<u64>,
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
struct Eye {
    disk: SimDisk,
    log: DiskLog,
    /// When the previous disk was lost, and what it held.
    lost: Option<(Instant, DiskLog)>,
}

/// A disk can be lost after a quorum has stored an entry but before the client gets the response. Its content therefore
/// still counts for this long. It also counts for writes that were already in progress, because a suspended leader can
/// respond much later.
const LOST_COUNTS: Duration = Duration::from_secs(1);

struct Judges {
    trace: Trace,
    election_safety: ElectionSafety,
    one_vote: OneVote,
    log_matching: LogMatching,
    committed: Committed,
    memberships: Memberships,
    replica_ids: ReplicaIds,
    progress: Progress,
    root_states: RootStates,
    catalogs: Catalogs,
    deltas: Deltas,
    high_water: HighWater,
    by_row: ByRow,
    erased: ErasedLogs,
    /// The index up to which each Raft group of the current node was purged since its disk was last read. A group that
    /// was erased in the same sync is left out, because it needs no snapshot.
    purges: BTreeMap<u64, u64>,
    broken: Vec<Broken>,
}

impl Judges {
    fn new(trace: Trace) -> Self {
        Self {
            trace,
            election_safety: ElectionSafety::default(),
            one_vote: OneVote::default(),
            log_matching: LogMatching::default(),
            committed: Committed::default(),
            memberships: Memberships::default(),
            replica_ids: ReplicaIds::default(),
            progress: Progress::default(),
            root_states: RootStates::default(),
            catalogs: Catalogs::default(),
            deltas: Deltas::default(),
            high_water: HighWater::default(),
            by_row: ByRow::default(),
            erased: ErasedLogs::default(),
            purges: BTreeMap::new(),
            broken: Vec::new(),
        }
    }

    fn report(&mut self, judge: &'static str, what: Option<String>) {
        let Some(what) = what else { return };
        if self.broken.iter().filter(|broken| broken.judge == judge).count() < REPORTS_MAX {
            self.trace.note(format_args!("broken, {judge}: {what}"));
            self.broken.push(Broken { judge, what });
        }
    }

    /// Checks a frame that has become durable on `node`. `before` is the previous durable state of its Raft group.
    fn frame(&mut self, node: u64, before: &GroupLog, frame: &Frame) {
        let group = frame.group;
        match &frame.said {
            Said::Entry { moved: true, .. } => {}
            Said::Entry { term, hash, members, by_row, .. } => {
                self.by_row.note(by_row);
                let previous = frame.index.checked_sub(1).and_then(|index| before.term_at(index));
                let broken = self.log_matching.judge(node, group, (frame.index, *term), *hash, previous);
                self.report("logs match", broken);
                if let Some(members) = members {
                    let broken = self.memberships.judge_next(group, frame.index, members, before, &self.committed);
                    self.memberships.note(group, frame.index, *term, members);
                    self.report("one voting majority", broken);
                    let broken = self.replica_ids.judge_members(group, members);
                    self.report("a replica id is one replica", broken);
                    let zone_of = |node| Some(crate::cluster::world::zone(node));
                    let broken = voter_sets::judge_entry(group, members, zone_of);
                    self.report("a voter in each of three zones", broken);
                }
            }
            Said::Vote(vote) => self.vote(node, group, *vote, before),
            Said::Committed(upto) => {
                let broken = self.committed.judge(node, group, *upto, before);
                self.report("committed entries stay", broken);
            }
            Said::Truncate(keep) => {
                let broken = self.committed.judge_cut(node, group, keep.map_or(0, |keep| keep + 1), before);
                self.report("committed entries stay", broken);
            }
            Said::Forget => {
                self.erased.note_erased(group, node, before);
                self.one_vote.forget(node, group);
                self.committed.forget(node, group);
                self.purges.remove(&group);
            }
            Said::Purge(upto) => {
                self.purges.insert(group, frame.index);
                // Purged entries were applied, so they are committed, unless a snapshot from a different log replaced
                // them.
                if before.term_at(upto.index) == Some(upto.term) {
                    let broken = self.committed.judge(node, group, *upto, before);
                    self.report("committed entries stay", broken);
                }
            }
            Said::Segment { .. } | Said::HardState { .. } | Said::Mark => {}
        }
    }

    fn vote(&mut self, node: u64, group: u64, vote: Vote, before: &GroupLog) {
        let broken = self.one_vote.judge(node, group, vote);
        self.report("one vote a term", broken);
        if !vote.committed {
            return;
        }
        let broken = self.election_safety.judge(node, group, vote.term, vote.candidate);
        self.report("one leader a term", broken);
        // If this replica is the leader, the log that it was elected with is already durable. The vote may instead name
        // an earlier replica of the same node.
        if self.one_vote.replica(node, group) == Some(vote.candidate) {
            let broken = leader_completeness::judge(node, group, vote.term, before, &self.committed);
            self.report("a leader has what was committed", broken);
        }
    }
}

impl Observer {
    /// An observer for a cluster with this Raft `timing`. It writes each violation to `trace` when it occurs.
    pub fn new(timing: &RaftTiming, trace: Trace) -> Self {
        let inner = Inner {
            lease: Some(timing.lease_read_age_max()),
            nodes: BTreeMap::new(),
            judges: Judges::new(trace),
            judged: Judged::default(),
            old: BTreeSet::new(),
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
        let lost = inner.nodes.remove(&node).map(|eye| (now(), eye.log));
        inner.nodes.insert(node, Eye { disk, log: DiskLog::default(), lost });
        inner.old.remove(&node);
        // The new disk will hold different replicas.
        inner.judges.one_vote.forget_all(node);
        inner.judges.committed.forget_all(node);
    }

    /// Records that the node's disk was rolled back, and that its peers know of data that it lacks.
    pub fn is_old(&self, node: u64) {
        self.lock().old.insert(node);
    }

    /// Records that the content of the node's disk is about to be replaced.
    pub fn lose(&self, node: u64) {
        let mut inner = self.lock();
        inner.refresh_one(node);
        if let Some(eye) = inner.nodes.get_mut(&node) {
            eye.lost = Some((now(), eye.log.clone()));
        }
    }

    /// Checks a response that `node` is sending now, to a request that it got at `received`.
    pub fn answered(&self, node: u64, received: Instant, request: &Bytes, answer: &Bytes) {
        const KIND_AT: usize = 6;
        let Some(kind) = answer.get(KIND_AT..KIND_AT + 2) else { return };
        let kind = u16::from_le_bytes([kind[0], kind[1]]);
        if kind == Kind::Write as u16 | ANSWER {
            self.acknowledged(node, received, request, answer);
        } else if kind == Kind::Raft as u16 | ANSWER || kind == Kind::Bundle as u16 | ANSWER {
            let parts = |frame| match decode_frame(frame) {
                Ok((_, body)) if kind == Kind::Raft as u16 | ANSWER => vec![body],
                Ok((_, body)) => open_bundle(&body).unwrap_or_default(),
                Err(_) => Vec::new(),
            };
            parts(request).iter().zip(&parts(answer)).for_each(|(call, answer)| self.promised(node, call, answer));
        }
    }

    /// Whether the durable part of the node's log is corrupt.
    pub fn is_damaged(&self, node: u64) -> bool {
        let mut inner = self.lock();
        inner.refresh_one(node);
        inner.nodes.get(&node).is_some_and(|eye| eye.log.is_damaged())
    }

    /// What the nodes knew of the cluster metadata at the last sample.
    pub fn known(&self) -> Known {
        self.lock().known
    }

    /// A live view of the events that were logged under the rule before cluster version 5.
    pub fn by_row(&self) -> ByRow {
        self.lock().judges.by_row.clone()
    }

    /// Samples the disks, metadata and replica status of all machines, and checks them.
    pub fn look(&self, machines: &[Machine]) {
        let mut inner = self.lock();
        inner.refresh();
        let mut leaders: BTreeMap<u64, Vec<(u64, u64, Duration)>> = BTreeMap::new();
        let cluster = machines.iter().filter_map(|machine| Some(machine.node()?.state().cluster_version)).max();
        let cluster = cluster.unwrap_or_default().max(inner.judges.deltas.version);
        for machine in machines {
            let Some(node) = machine.node() else { continue };
            let id = machine.id();
            let judges = &mut inner.judges;
            judges.erased.note_metadata(node.state());
            let broken = judges.root_states.judge(id, &node.state());
            judges.report("equal root states at equal versions", broken);
            judges.report("one move of a partition at a time", single_move::judge(id, &node.state()));
            judges.report("a change is whole", atomic_changes::judge(id, &node.state()));
            judges.report("versions interoperate", versions::judge(id, machine.speaks(), cluster));
            let broken = judges.catalogs.judge(id, machine.life(), &node.state());
            judges.report("what a node has of the catalog only grows", broken);
            let broken = judges.high_water.judge(&format!("node {id}"), &node.bounds());
            judges.report("what is bounded stays in its bounds", broken);
            let incarnation = node.info().incarnation;
            let trouble = node.root_replica().and_then(|root| root.trouble());
            judges.report("versions interoperate", trouble.and_then(|why| versions::judge_trouble(id, &why)));
            let partitions = node.all_hosted();
            let partitions = partitions.iter().filter(|hosted| hosted.replica.trouble().is_none());
            let root = node.root_replica().filter(|root| root.trouble().is_none());
            let standings = partitions.map(|hosted| hosted.replica.standing()).chain(root.map(|root| root.standing()));
            for standing in standings {
                judges.standing(id, machine.life(), incarnation, &standing);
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
        let lives = machines.iter().map(Machine::life).sum();
        inner.known = Known { looks: inner.known.looks + 1, version, lives };
        if let Some(lease) = inner.lease {
            for (group, leaders) in leaders {
                let broken = quorum_intersection::judge_leaders(group, &leaders, lease);
                inner.judges.report("one voting majority", broken);
            }
        }
    }

    /// Checks the bounded resources of a node or client.
    pub fn judge_bounds(&self, whose: &str, table: &[Bounded]) {
        let judges = &mut self.lock().judges;
        let broken = judges.high_water.judge(whose, table);
        judges.report("what is bounded stays in its bounds", broken);
    }

    /// The high-water marks of all bounded resources.
    pub fn high_water(&self) -> HighWater {
        self.lock().judges.high_water.clone()
    }

    /// Removes and returns the violations found so far.
    pub fn take_broken(&self) -> Vec<Broken> {
        std::mem::take(&mut self.lock().judges.broken)
    }

    /// How much has been checked so far.
    pub fn judged(&self) -> Judged {
        let inner = self.lock();
        Judged {
            entries: inner.judges.log_matching.entries(),
            elections: inner.judges.election_safety.elections(),
            root_states: inner.judges.root_states.compared,
            deltas: inner.judges.deltas.added_up,
            merges: inner.judges.deltas.merges,
            ..inner.judged
        }
    }

    fn acknowledged(&self, node: u64, received: Instant, request: &Bytes, answer: &Bytes) {
        let (Ok((_, request)), Ok((_, answer))) = (decode_frame(request), decode_frame(answer)) else { return };
        let Ok((_, request)) = decode_request::<WriteRequest>(&request) else { return };
        let Ok(answer) = WriteAnswer::from_bytes(&answer) else { return };
        let mut inner = self.lock();
        inner.refresh();
        inner.judge_acknowledged(node, received, request.partition.0, answer.index.0);
    }

    fn promised(&self, node: u64, request: &Bytes, answer: &Bytes) {
        let Ok((_, answer)) = open_envelope(answer) else { return };
        // Decode the response first: most promise nothing, and requests are larger.
        let Ok(answer) = open_message::<RaftAnswer>(&answer) else { return };
        if !matches!(answer, RaftAnswer::Append(_) | RaftAnswer::Vote(_) | RaftAnswer::SnapshotInstalled(_)) {
            return;
        }
        let Ok((envelope, request)) = open_envelope(request) else { return };
        let Ok(call) = open_message::<RaftCall>(&request) else { return };
        let Some(promise) = Promise::of(&call, &answer) else { return };
        let group = envelope.partition.0;
        let mut inner = self.lock();
        inner.refresh_one(node);
        inner.judged.promises += 1;
        let Inner { nodes, judges, old, .. } = &mut *inner;
        judges.report("an old disk answers for nothing", disk_rollback::judge(node, group, promise, old));
        let Some(eye) = nodes.get(&node) else { return };
        let broken = durable_promises::judge(node, group, promise, eye.log.group(group));
        judges.report("a promise is durable first", broken);
        if let Promise::Vote { term, candidate } = promise {
            let broken = judges.one_vote.judge(node, group, Vote { term, candidate: candidate.0, committed: false });
            judges.report("one vote a term", broken);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(|e| e.into_inner())
    }
}

impl Judges {
    fn standing(&mut self, node: u64, life: u64, incarnation: u64, standing: &Standing) {
        let (group, replica) = (standing.partition.0, standing.replica.0);
        let broken = self.replica_ids.judge(group, replica, node, incarnation);
        self.report("a replica id is one replica", broken);
        let broken = self.progress.judge(node, life, standing);
        self.report("progress goes one way", broken);
        if standing.leads {
            let broken = self.election_safety.judge(node, group, standing.term, replica);
            self.report("one leader a term", broken);
        }
    }
}

impl Inner {
    fn refresh(&mut self) {
        let nodes: Vec<u64> = self.nodes.keys().copied().collect();
        nodes.into_iter().for_each(|node| self.refresh_one(node));
    }

    fn refresh_one(&mut self, node: u64) {
        let Self { nodes, judges, .. } = self;
        let Some(Eye { disk, log, .. }) = nodes.get_mut(&node) else { return };
        log.refresh(disk, &mut |before, frame| judges.frame(node, before, frame));
        for (group, index) in std::mem::take(&mut judges.purges) {
            let broken = purged::judge(node, group, index, log.group(group));
            judges.report("what is purged is in a snapshot", broken);
            let broken = judges.deltas.judge(node, group, disk);
            judges.report("base and deltas add up", broken);
        }
    }

    fn judge_acknowledged(&mut self, by: u64, received: Instant, group: u64, index: u64) {
        self.judged.acknowledged += 1;
        let Self { nodes, judges, .. } = self;
        let disks: BTreeMap<u64, &GroupLog> = nodes.iter().map(|(node, eye)| (*node, eye.log.group(group))).collect();
        let lost = nodes.iter().filter_map(|(node, eye)| {
            let (_, log) = eye.lost.as_ref().filter(|(at, _)| *at >= received || now() - *at < LOST_COUNTS)?;
            Some((*node, log.group(group)))
        });
        let mut before = disks.clone();
        before.extend(lost);
        let reaches = |log: &GroupLog| log.term_at(index).is_some() || log.is_covered(index);
        for (node, erased) in judges.erased.of_removed(group) {
            before.entry(node).and_modify(|log| *log = if reaches(log) { log } else { erased });
        }
        let deciding = |log: &GroupLog| judges.memberships.deciding(group, index, log, &judges.committed);
        let entry = (index, judges.committed.of(group).and_then(|all| all.get(&index)).map(|stands| stands.term));
        let verdict = durable_quorum::judge(group, entry, &disks, &deciding);
        match verdict.or_else(|what| durable_quorum::judge(group, entry, &before, &deciding).map_err(|_| what)) {
            Err(what) => judges.report("acknowledged is durable on a quorum", Some(what)),
            // Logs with this entry now have a known committed prefix. A log with another entry there is only behind.
            Ok(Some(term)) => {
                let by = nodes.get(&by).map_or(term, |eye| eye.log.group(group).committed_by(term));
                for (node, disk) in
                    disks.iter().filter(|(_, disk)| disk.entries.get(&index).is_some_and(|e| e.term == term))
                {
                    let broken = judges.committed.judge_by(*node, group, LogId { term, index }, by, disk);
                    judges.report("committed entries stay", broken);
                }
            }
            Ok(None) => {}
        }
    }
}
