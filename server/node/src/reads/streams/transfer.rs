//! Copies unarchived rows of offline-only feature groups from other replicas into the [spool](super::spool).
//!
//! A snapshot lacks those rows, and it replaces the log that had them. So a replica accepts a snapshot only once its spool
//! reaches the snapshot's index:
//! 1. It refuses the transfer, which the leader keeps retrying.
//! 2. It reads the ranges that its spool lacks from the change streams of the other replicas, and writes them to files.
//!    After a crash, the files show what is left.
//! 3. It accepts the transfer. Until then it has not caught up, so no move or rebuild can remove another replica.
//!
//! A range that the leader lacks is usually archived. But the replica that a move removes may have the only copy, so the
//! range counts as absent only once that has answered too, or has failed for [`OUTGOING_TIMEOUT`].
//!
//! A periodic check also copies what is missing before the log's first entry. That repairs a corrupt file, and a snapshot
//! that was installed by an earlier release or before the node knew the feature group.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use stoa_env::{BootTime, Channel};
use stoa_protocol::change_stream::{ChangesAnswer, ChangesRequest, LogRange, PartitionChanges};
use stoa_protocol::message::{Caller, Kind, encode_request};
use stoa_protocol::{FeatureGroup, LogIndex, NodeId, PartitionId, ViewId, Wire};
use stoa_raft::CallError;
use stoa_raft::metadata::ClusterMetadata;

use super::spool::Stream;
use super::unarchived::{offline_archivers, remove_erased, stream_of};
use super::{ChangeStreams, seal_index};
use crate::context::lock;
use crate::replicas::HostedReplica;

/// The time between two checks for missing rows.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The most streams that a loop copies at a time. Each holds one response of a few MiB.
const COPIES_MAX: usize = 4;
/// It allows for the largest response on the slowest supported link.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Only nodes that answer a ping are asked, so that a lost one does not delay its own repair.
const PING_TIMEOUT: Duration = Duration::from_millis(300);
/// How long a move waits for an answer from its outgoing replica. That may be lost or halted, so the wait must end.
const OUTGOING_TIMEOUT: Duration = Duration::from_secs(20);

/// This node's state for copying unarchived rows.
#[derive(Default)]
pub(super) struct Transfers {
    /// The snapshots that were refused since the last copy began.
    refused: Mutex<BTreeMap<PartitionId, Target>>,
    has_refused: tokio::sync::Notify,
    /// The ranges that no other replica has, usually because they are archived.
    absent: Mutex<BTreeMap<Stream, Vec<Absent>>>,
    failures: Mutex<Failures>,
}

/// The first and the last failure of each replica since its last answer. Those of a silent node are shared by all
/// partitions, so that the moves away from a lost node wait once.
#[derive(Default)]
struct Failures(BTreeMap<Failing, (BootTime, BootTime)>);

/// A node, and the partition unless the node is silent.
type Failing = (NodeId, Option<PartitionId>);

/// How far a spool must reach.
#[derive(Debug, Clone, Copy)]
struct Target {
    through: LogIndex,
    /// The sender of the snapshot. No range counts as absent without its answer.
    leader: Option<NodeId>,
}

/// The log entries after one index, up to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Span {
    after: LogIndex,
    through: LogIndex,
}

struct Absent {
    span: Span,
    /// Whether every replica has answered. Otherwise the next check asks again.
    is_final: bool,
}

/// The entries of a stream that the spool must cover.
struct Wanted {
    group: Arc<FeatureGroup>,
    stream: Stream,
    span: Span,
    leader: Option<NodeId>,
    /// The other nodes with a replica, starting with `leader`.
    nodes: Vec<NodeId>,
    /// The node whose replica this one replaces, if that is another node.
    outgoing: Option<NodeId>,
}

#[derive(Debug, thiserror::Error)]
enum CopyError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("cannot write the spool: {0}")]
    Disk(#[from] io::Error),
    #[error("no other replica can serve them yet")]
    Unavailable,
    #[error("this node's catalog is behind")]
    CatalogBehind,
}

/// Copies the rows that refused snapshots wait for.
pub(super) async fn copy_for_snapshots(streams: Arc<ChangeStreams>) {
    loop {
        streams.transfers.has_refused.notified().await;
        let refused = std::mem::take(&mut *lock(&streams.transfers.refused));
        // What the replica's own log has need not cross the network.
        streams.spool_before(|partition| refused.get(&partition).map(|target| target.through)).await;
        streams.copy_missing(|hosted| refused.get(&hosted.replica.partition()).copied()).await;
    }
}

/// Copies the rows that are missing before the first entry of each log.
pub(super) async fn repair(streams: Arc<ChangeStreams>) {
    let mut states = streams.ctx.subscribe();
    while states.wait_for(|state| offline_archivers(state).next().is_some()).await.is_ok() {
        stoa_env::sleep(CHECK_INTERVAL).await;
        streams.forget_absent();
        streams.copy_missing(|hosted| Some(Target { through: hosted.replica.changes_begin(), leader: None })).await;
    }
}

impl ChangeStreams {
    /// Whether a replica may receive a snapshot that ends at `through`. If not, it starts to copy the rows that it lacks.
    pub(crate) fn admit_snapshot(&self, hosted: &HostedReplica, through: LogIndex, leader: NodeId) -> bool {
        let (partition, target) = (hosted.replica.partition(), Target { through, leader: Some(leader) });
        let is_ready = through <= hosted.view.reader().applied()
            || self.missing(|other| (other.replica.partition() == partition).then_some(target)).is_empty();
        if !is_ready {
            lock(&self.transfers.refused).insert(partition, target);
            self.transfers.has_refused.notify_one();
        }
        is_ready
    }

    /// The streams whose spool has a hole between the archiver's position and the target of their replica.
    fn missing(&self, target_for: impl Fn(&HostedReplica) -> Option<Target>) -> Vec<Wanted> {
        let (state, mut missing) = (self.ctx.state(), Vec::new());
        let marks = state.log_marks();
        for (archiver, current) in offline_archivers(&state) {
            let generations = self.unarchived_generations(&state, &archiver, current).into_iter();
            let generations = Vec::from_iter(generations.filter(|group| group.set == current.set).map(Arc::new));
            for (partition, (hosted, after)) in self.unacknowledged(&state, &marks, &archiver) {
                let Some(Target { through, leader }) = target_for(&hosted) else { continue };
                let through = seal_index(&state, partition).map_or(through, |seal| seal.min(through));
                for group in &generations {
                    let (stream, span) = (stream_of(&state, group, partition), Span { after, through });
                    if self.first_hole(stream, span).is_some() {
                        let nodes = self.other_nodes(&state, partition, leader);
                        let moves = state.moves.iter().filter(|of| of.partition == partition);
                        let own = moves.filter(|of| of.to.node == self.ctx.info.id);
                        let outgoing = own.map(|of| of.from.node).find(|node| nodes.contains(node));
                        missing.push(Wanted { group: group.clone(), stream, span, leader, nodes, outgoing });
                    }
                }
            }
        }
        missing
    }

    fn other_nodes(&self, state: &ClusterMetadata, partition: PartitionId, leader: Option<NodeId>) -> Vec<NodeId> {
        let replicas = state.map.partition(partition).into_iter().flat_map(|info| &info.replicas);
        let others = replicas.map(|replica| replica.node).filter(|node| *node != self.ctx.info.id);
        leader.into_iter().chain(others.filter(|node| Some(*node) != leader)).collect()
    }

    /// The first part of a span that is neither in the spool nor known to be absent.
    fn first_hole(&self, stream: Stream, span: Span) -> Option<Span> {
        let files = self.spool.after(stream, span.after).into_iter();
        let mut covered = Vec::from_iter(files.map(|file| Span { after: file.after, through: file.through }));
        covered.extend(lock(&self.transfers.absent).get(&stream).into_iter().flatten().map(|absent| absent.span));
        span.first_outside(covered)
    }

    /// Forgets the absent ranges that a silent replica may have, and those of replicas that have left this node.
    fn forget_absent(&self) {
        // A snapshot could otherwise wait forever, if asking for its ranges takes longer than a check's interval.
        if !lock(&self.transfers.refused).is_empty() {
            return;
        }
        let state = self.ctx.state();
        lock(&self.transfers.absent).retain(|stream, ranges| {
            ranges.retain(|absent| absent.is_final && self.is_needed(&state, *stream, absent.span.through));
            !ranges.is_empty() && self.table.hosted(stream.partition).is_some()
        });
    }

    async fn copy_missing(&self, target_for: impl Fn(&HostedReplica) -> Option<Target>) {
        if let Err(error) = self.spool.open().await {
            return tracing::warn!(%error, "cannot list the files of unarchived rows");
        }
        let missing = self.missing(target_for);
        let nodes = BTreeSet::from_iter(missing.iter().flat_map(|wanted| &wanted.nodes).copied());
        let silent = self.silent_nodes(nodes.clone()).await;
        nodes.difference(&silent).for_each(|node| _ = lock(&self.transfers.failures).0.remove(&(*node, None)));
        let copies = Vec::from_iter(missing.iter().map(|wanted| self.copy_and_report(wanted, &silent)));
        futures_util::stream::iter(copies).buffer_unordered(COPIES_MAX).count().await;
    }

    async fn silent_nodes(&self, nodes: BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let peers = &self.ctx.env.peers;
        let ping = |node| async move {
            let Some(addr) = peers.addr(node) else { return Some(node) };
            (!peers.is_at(Some(node), addr, PING_TIMEOUT).await).then_some(node)
        };
        join_all(Vec::from_iter(nodes.into_iter().map(ping))).await.into_iter().flatten().collect()
    }

    async fn copy_and_report(&self, wanted: &Wanted, silent: &BTreeSet<NodeId>) {
        let Err(error) = self.copy(wanted, silent).await else { return };
        let (group, partition) = (wanted.group.full_name(), wanted.stream.partition.0);
        if wanted.leader.is_some() && self.spool.is_warning_due(self.ctx.now()) {
            tracing::warn!(group, partition, %error, "a replica cannot catch up until it has copied unarchived rows");
        } else {
            tracing::debug!(group, partition, %error, "cannot copy unarchived rows");
        }
    }

    async fn copy(&self, wanted: &Wanted, silent: &BTreeSet<NodeId>) -> Result<(), CopyError> {
        while let Some(hole) = self.first_hole(wanted.stream, wanted.span) {
            self.fill_start(wanted, hole, silent).await?;
        }
        Ok(())
    }

    /// Fills the start of a hole from the first replica that has it, or else records it as absent.
    async fn fill_start(&self, wanted: &Wanted, hole: Span, silent: &BTreeSet<NodeId>) -> Result<(), CopyError> {
        // The index after which each replica that has answered has changes.
        let (mut begins, mut failure) = (BTreeMap::new(), None);
        let partition = Some(wanted.stream.partition);
        for &node in wanted.nodes.iter().filter(|node| Some(**node) == wanted.leader || !silent.contains(node)) {
            match self.request_changes(node, wanted, hole.after).await {
                Ok(PartitionChanges::Found(range)) if range.through > hole.after => {
                    lock(&self.transfers.failures).0.remove(&(node, partition));
                    return self.save_copy(wanted, hole, range).await;
                }
                Ok(PartitionChanges::Gone(begin)) if begin > hole.after => _ = begins.insert(node, begin),
                Ok(_) => _ = failure.get_or_insert(CopyError::Unavailable),
                Err(error) => _ = failure.get_or_insert(error.into()),
            }
        }
        let mut failures = lock(&self.transfers.failures);
        failures.0.retain(|(node, of), _| !(*of == partition && begins.contains_key(node)));
        let mut is_lost = |node| failures.add((node, partition.filter(|_| !silent.contains(&node))), self.ctx.now());
        let is_settled = wanted.leader.is_none_or(|leader| begins.contains_key(&leader))
            && wanted.outgoing.is_none_or(|node| begins.contains_key(&node) || is_lost(node));
        drop(failures);
        let Some(&through) = begins.values().min().filter(|_| is_settled) else {
            return Err(failure.unwrap_or(CopyError::Unavailable));
        };
        let absent = Absent { span: Span { after: hole.after, through }, is_final: begins.len() == wanted.nodes.len() };
        lock(&self.transfers.absent).entry(wanted.stream).or_default().push(absent);
        Ok(())
    }

    async fn request_changes(
        &self,
        node: NodeId,
        Wanted { stream, .. }: &Wanted,
        after: LogIndex,
    ) -> Result<PartitionChanges, CallError> {
        let after = vec![(stream.partition, Some(after))];
        let request = ChangesRequest { group: stream.group, incarnation: stream.incarnation, wait_ms: 0, after };
        // A retired generation is served only to a caller that names it.
        let body = encode_request(&Caller::default().by_view(ViewId(stream.group.0)), &request);
        let response = self.ctx.env.peers.call(node, Channel::Snapshot, Kind::Changes, &body, CALL_TIMEOUT).await?;
        let mut response = ChangesAnswer::from_bytes(&response)
            .map_err(|error| CallError::BadAnswer { node, why: error.to_string() })?;
        Ok(response.partitions.pop().unwrap_or(PartitionChanges::Unavailable))
    }

    /// Writes the part of a response that lies within a hole.
    async fn save_copy(&self, wanted: &Wanted, hole: Span, mut range: LogRange) -> Result<(), CopyError> {
        if range.batches.iter().any(|batch| batch.rows.schema_version() > wanted.group.schema_version) {
            return Err(CopyError::CatalogBehind);
        }
        let _writing = self.spool.writing.lock().await;
        // Another task may have filled some of the hole during the request.
        let Some(hole) = self.first_hole(wanted.stream, hole).filter(|left| left.after == hole.after) else {
            return Ok(());
        };
        range.through = range.through.min(hole.through);
        range.batches.retain(|batch| batch.index <= hole.through);
        // This node may have purged an erasure that the other one has not.
        remove_erased(&self.ctx.state(), &wanted.group, &mut range);
        Ok(self.spool.add(wanted.stream, hole.after, &range).await?)
    }
}

impl Failures {
    /// Returns whether it has now failed for [`OUTGOING_TIMEOUT`]. A failure after a long pause counts as the first.
    fn add(&mut self, failing: Failing, now: BootTime) -> bool {
        self.0.retain(|_, (_, last)| now.since(*last) < 3 * OUTGOING_TIMEOUT);
        let (first, last) = self.0.entry(failing).or_insert((now, now));
        *last = now;
        now.since(*first) >= OUTGOING_TIMEOUT
    }
}

impl Span {
    /// Its first part that none of the spans covers.
    fn first_outside(self, mut covered: Vec<Self>) -> Option<Self> {
        let Self { mut after, mut through } = self;
        covered.sort_unstable();
        for span in covered {
            if span.after > after {
                through = through.min(span.after);
                break;
            }
            after = after.max(span.through);
        }
        (after < through).then_some(Self { after, through })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_given_up_only_after_failing_for_some_time() {
        let mut failures = Failures::default();
        let fails_at = |seconds| failures.add((NodeId(1), None), BootTime(0).plus(Duration::from_secs(seconds)));
        assert_eq!([0, 19, 20, 70, 200, 220].map(fails_at), [false, false, true, true, false, true]);
    }

    #[test]
    fn the_first_hole_ends_at_the_next_covered_span_or_at_the_target() {
        let span = |after, through| Span { after: LogIndex(after), through: LogIndex(through) };
        let hole = |covered: &[Span]| span(10, 50).first_outside(covered.to_vec());
        assert_eq!(hole(&[]), Some(span(10, 50)));
        assert_eq!(hole(&[span(30, 40), span(0, 20)]), Some(span(20, 30)));
        assert_eq!(hole(&[span(5, 30), span(5, 20), span(60, 70)]), Some(span(30, 50)));
        assert_eq!(hole(&[span(0, 5), span(11, 50)]), Some(span(10, 11)));
        assert_eq!(hole(&[span(20, 90), span(10, 20)]), None);
        assert_eq!(span(50, 10).first_outside(Vec::new()), None);
    }
}
