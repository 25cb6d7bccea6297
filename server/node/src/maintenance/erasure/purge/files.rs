//! Removes erased values from this node's logs and snapshots during a purge, by compacting each replica through its
//! *mark*: an entry, logged by its leader, that lists the feature groups to rewrite. No progress is saved: after a
//! restart, the same checks find out what is left.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use stoa_env::BootTime;
use stoa_protocol::history::HISTORY_CONSUMER;
use stoa_protocol::purge::PurgeRound;
use stoa_protocol::{FeatureGroup, LogIndex, METADATA_PARTITION, MapVersion, NodeId, PartitionId, ReplicaId};
use stoa_raft::metadata::{ClusterMetadata, MetadataMachine};
use stoa_raft::{Replica, ReplicaMarker};
use stoa_store::Command;

use super::{CHECK_TIMEOUT, between, pause_after};
use crate::context::{PEER_TIMEOUT, lock};
use crate::maintenance::erasure::Eraser;
use crate::replicas::{HostedReplica, StartupCatchUp};

/// The most snapshots that a purge writes at a time. Each takes up to half a core.
const SNAPSHOTS_MAX: usize = 4;
/// The most marks that are proposed at a time.
const MARKS_MAX: usize = 64;
/// The minimum time from finding a mark to compacting the log, so that unregistered consumers can read the entries.
const KEEP_MIN: Duration = Duration::from_secs(1);
/// The longest wait for followers and registered consumers in a purge that is out of time, as after a long downtime.
const GRACE_MAX: Duration = Duration::from_secs(300);
/// A follower is not waited for once its node has been silent for this long.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// The result of one step of a purge. The error says what the purge waits for.
type Step = Result<(), String>;

#[derive(Default)]
struct Purge {
    round: PurgeRound,
    /// When this process learned of the purge.
    began: BootTime,
    /// When the purge last started a snapshot or finished a replica.
    advanced: BootTime,
    /// The index of each replica's mark, and when it was found.
    marks: BTreeMap<(PartitionId, ReplicaId), (LogIndex, BootTime)>,
    /// The replicas that are purged. They stay purged, because a replica accepts no entry or snapshot from before what
    /// it has applied.
    purged: BTreeSet<(PartitionId, ReplicaId)>,
    /// The numbers of purged and of deleted replicas when the write-ahead log was last rewritten.
    rewritten: Option<(usize, u64)>,
    /// When the node of a lagging follower last responded.
    last_contact: BTreeMap<NodeId, BootTime>,
    scan: ScanResult,
}

/// What one pass over the replicas has found.
#[derive(Default)]
struct ScanResult {
    snapshots: usize,
    consumers: BTreeSet<u64>,
    pinged: BTreeSet<NodeId>,
}

pub(crate) async fn run(eraser: Arc<Eraser>) {
    let mut states = eraser.ctx.subscribe();
    let (mut catch_up, mut purge) = (StartupCatchUp::of(&eraser.table), Purge::default());
    loop {
        let (state, now) = (states.borrow_and_update().clone(), eraser.ctx.now());
        let running = state.purges().running;
        // No purge waits for a removed node, so it may have missed one. It may not even be told of the erasures.
        let may_have_erasures = !state.erasures.is_empty() || state.is_hidden_from(eraser.ctx.info.id);
        let is_removed = may_have_erasures && state.placement().was_removed(&eraser.ctx.info);
        let is_idle = running.is_none() && !is_removed;
        let round = running.unwrap_or_default();
        if round != purge.round {
            purge = Purge { round, began: now, advanced: now, ..Purge::default() };
        }
        let step = match is_idle {
            true => Ok(()),
            false if is_removed => eraser.purge_shared_files(&state, &mut purge).await,
            false if !catch_up.is_over(&eraser.table) => Err("the node is catching up".to_owned()),
            false => Box::pin(eraser.purge_files(&state, &mut purge)).await,
        };
        *lock(&eraser.purging.progress) = (state.map.version, step.err());
        *lock(&eraser.streams.blocking_purge) = std::mem::take(&mut purge.scan).consumers;
        let pause = pause_after(eraser.ctx.now().since(purge.advanced)).max(eraser.table.scan_interval());
        drop(state);
        tokio::select! {
            biased;
            _ = states.changed() => {}
            () = stoa_env::sleep(pause), if !is_idle => {}
        }
    }
}

impl Eraser {
    async fn purge_files(&self, state: &ClusterMetadata, purge: &mut Purge) -> Step {
        let mut unmarked = self.mark_led_partitions(state, purge.round.id).await;
        let (consumers, mut waiting) = (self.streams.consumer_positions(state), Vec::new());
        for partition in state.map.sets.iter().flat_map(|set| &set.partitions) {
            let Some(placed) = state.replica_on(partition, self.ctx.info.id) else { continue };
            let step = match self.table.hosted(partition.id).filter(|hosted| hosted.replica.id() == placed) {
                None => Err("its replica is not running".to_owned()),
                Some(_) if purge.purged.contains(&(partition.id, placed)) => Ok(()),
                Some(hosted) if !is_in_use(&hosted) && self.streams.has_unarchived_rows(state, partition.id) => {
                    Err("it was split or merged, and has rows that are not archived; run `stoa archive`, or if their \
                         feature group was dropped, undo or discard that drop"
                        .to_owned())
                }
                Some(hosted) => match mark_of(&hosted, purge.round.id) {
                    Ok(mark) => {
                        let consumers = consumers.get(&partition.id).map_or(&[][..], Vec::as_slice);
                        self.purge_replica(state, &hosted.replica, mark, consumers, purge).await
                    }
                    Err(reason) => Err(unmarked.remove(&partition.id).unwrap_or(reason)),
                },
            };
            waiting.extend(step.err().map(|reason| format!("partition {}: {reason}", partition.id)));
        }
        waiting.extend(self.purge_metadata(state, purge).await.err().map(|reason| format!("metadata: {reason}")));
        // A replica that is stuck must not keep the values of the others beyond the deadline.
        if !waiting.is_empty() && purge.scan.snapshots == 0 && self.is_purge_urgent(state) {
            _ = self.rewrite_log(purge).await;
        }
        match &waiting[..] {
            [] => self.purge_shared_files(state, purge).await,
            [only] => Err(only.clone()),
            [first, ..] => Err(format!("{first} ({} replicas are left)", waiting.len())),
        }
    }

    /// Logs the mark in each partition that this node leads and that lacks it. Returns the reason for each failure.
    async fn mark_led_partitions(&self, state: &ClusterMetadata, round: MapVersion) -> BTreeMap<PartitionId, String> {
        let unmarked = self.table.hosted_where(|hosted| {
            // A mark of a later purge shows that this node's metadata is behind, so that partition is skipped too.
            hosted.replica.is_leader() && is_in_use(hosted) && hosted.view.reader().purge_mark().round < round
        });
        let mut reasons = BTreeMap::new();
        for some in unmarked.chunks(MARKS_MAX) {
            let steps = join_all(Vec::from_iter(some.iter().map(|hosted| self.mark_purge(state, hosted, round)))).await;
            reasons.extend(some.iter().zip(steps).filter_map(|(of, step)| Some((of.replica.partition(), step.err()?))));
        }
        reasons
    }

    /// Purges the metadata replica, whose log holds the profiles of dropped training sets. Its snapshots reuse no
    /// files, so it needs no mark.
    async fn purge_metadata(&self, state: &ClusterMetadata, purge: &mut Purge) -> Step {
        let Some(replica) =
            self.table.metadata_replica().filter(|replica| !purge.purged.contains(&(METADATA_PARTITION, replica.id())))
        else {
            return Ok(());
        };
        let version = replica.query_machine(|machine: &MetadataMachine| machine.state().map.version).await;
        if version.map_err(|error| error.message)? < purge.round.id {
            return Err("its replica is catching up".to_owned());
        }
        self.purge_replica(state, &replica, replica.status().applied, &[], purge).await
    }

    /// Advances the purge of one replica: takes a snapshot, compacts the log through `mark`, and deletes earlier
    /// snapshots. `consumers` has the ID of each registered consumer, and the index that it has acknowledged.
    async fn purge_replica(
        &self,
        state: &ClusterMetadata,
        replica: &Replica,
        mark: LogIndex,
        consumers: &[(u64, LogIndex)],
        purge: &mut Purge,
    ) -> Step {
        let (key, now) = ((replica.partition(), replica.id()), self.ctx.now());
        let (mark, marked) = *purge.marks.entry(key).or_insert((mark, now));
        if let Some(problem) = replica.halt_reason() {
            return Err(format!("its replica has halted: {problem}"));
        }
        if mark > LogIndex(0) && !replica.is_compacted_through(mark) {
            let lagging = Vec::from_iter(consumers.iter().filter(|(_, index)| *index < mark).map(|(id, _)| *id));
            purge.scan.consumers.extend(&lagging);
            if !replica.has_snapshot_of(mark) {
                if purge.scan.snapshots < SNAPSHOTS_MAX && replica.can_snapshot() {
                    replica.start_snapshot().await;
                    (purge.scan.snapshots, purge.advanced) = (purge.scan.snapshots + 1, now);
                }
                return Err("rewriting its snapshot".to_owned());
            }
            if self.can_wait(state, purge, marked) {
                if let Some(consumer) = state.followers.iter().find(|of| lagging.contains(&of.id)) {
                    let group = state.catalog.stored_group(consumer.group);
                    let group = group.filter(|of| state.catalog.open_projects().any(|open| open == of.group.project));
                    let group = group.map_or_else(|| consumer.group.to_string(), |known| known.group.full_name());
                    let name = &consumer.name;
                    let remedy = if name == HISTORY_CONSUMER {
                        // This copy of the metadata lacks the archivers' reports, so the remedy covers both cases.
                        "run `stoa archive`, or see `stoa history status` if it is running"
                    } else {
                        "start or remove it"
                    };
                    return Err(format!(
                        "consumer {name} of feature group {group} has not acknowledged its changes; {remedy}"
                    ));
                }
                self.await_followers(replica, mark, purge).await?;
            }
            if now.since(marked) >= KEEP_MIN {
                if !self.streams.spool_before(|partition| (partition == key.0).then_some(mark)).await.is_empty() {
                    return Err("saving its unarchived rows".to_owned());
                }
                replica.compact_through(mark).await;
            }
            return Err("compacting its log".to_owned());
        }
        replica.discard_snapshots_before(mark).await;
        if self.ctx.env.has_snapshot_before(key.0, mark).await.map_err(|error| error.to_string())? {
            return Err("an earlier snapshot is being sent, or has not been deleted yet".to_owned());
        }
        purge.purged.insert(key);
        purge.advanced = now;
        Ok(())
    }

    /// Whether there is time to wait for followers and consumers. The monotonic clock sets both a minimum and a maximum
    /// for the wait, in case cluster time is wrong.
    fn can_wait(&self, state: &ClusterMetadata, Purge { round, began, .. }: &Purge, marked: BootTime) -> bool {
        let (now, reserve) = (self.ctx.now(), self.purging.period() / 8);
        let has_time = now.since(*began) + reserve < between(round.started_us, round.deadline_us);
        (has_time && !self.is_purge_urgent(state)) || now.since(marked) < reserve.min(GRACE_MAX)
    }

    async fn await_followers(&self, replica: &Replica, mark: LogIndex, purge: &mut Purge) -> Step {
        for node in replica.nodes_lacking(mark) {
            let last_contact = purge.last_contact.entry(node).or_insert(self.ctx.now());
            if let Some(addr) = self.ctx.env.peers.addr(node).filter(|_| purge.scan.pinged.insert(node))
                && self.ctx.env.peers.is_at(Some(node), addr, CHECK_TIMEOUT / 4).await
            {
                *last_contact = self.ctx.now();
            }
            if self.ctx.now().since(*last_contact) < SILENCE_MAX {
                return Err(format!("its replica on node {node} still needs the log"));
            }
        }
        Ok(())
    }

    /// Checks that removed replicas have been deleted, and then rewrites the write-ahead log. This is the last step,
    /// after the replicas that are assigned to this node have been purged.
    async fn purge_shared_files(&self, state: &ClusterMetadata, purge: &mut Purge) -> Step {
        let failed = |error: std::io::Error| format!("cannot list the snapshots: {error}");
        let is_placed = |id| state.map.partition(id).is_some_and(|of| state.replica_on(of, self.ctx.info.id).is_some());
        let mut left = BTreeSet::from_iter(self.ctx.env.wal.groups_with_entries().into_iter().map(PartitionId));
        left.extend(self.table.all_hosted().iter().map(|hosted| hosted.replica.partition()));
        let listed = self.ctx.env.groups_with_files().await.map_err(failed)?;
        for partition in Vec::from_iter(listed.difference(&left).copied()) {
            if is_placed(partition) || partition == METADATA_PARTITION {
                continue;
            }
            if self.ctx.env.has_snapshot_before(partition, LogIndex(u64::MAX)).await.map_err(failed)? {
                left.insert(partition);
                if let Ok(Some(ReplicaMarker::Removed(_) | ReplicaMarker::Initializing(_))) =
                    self.ctx.env.read_marker(partition).await
                {
                    // A crash has interrupted the replica's deletion, which the hosting task repeats for this entry.
                    lock(&self.table.recovered).entry(partition.0).or_default();
                }
            }
        }
        match left.into_iter().find(|id| *id != METADATA_PARTITION && !is_placed(*id)) {
            Some(partition) => Err(format!("partition {partition}: a removed replica has not been deleted yet")),
            None => self.rewrite_log(purge).await,
        }
    }

    async fn rewrite_log(&self, purge: &mut Purge) -> Step {
        let stats = self.ctx.env.wal.stats();
        let wanted = Some((purge.purged.len(), stats.groups_forgotten));
        if purge.rewritten != wanted && !stats.full {
            self.streams.purge_spool().await.map_err(|error| format!("cannot rewrite unarchived rows: {error}"))?;
            self.ctx.env.wal.rewrite().await.map_err(|error| error.to_string())?;
            purge.rewritten = wanted;
        }
        let reason = match self.ctx.env.wal.stats() {
            stats if purge.rewritten == wanted && !stats.is_rewriting => return Ok(()),
            stats if stats.is_rewrite_blocked => "a replica with a damaged log has not been rebuilt yet",
            stats if stats.full => "the disk is full",
            _ => "rewriting the write-ahead log",
        };
        Err(reason.to_owned())
    }

    /// Logs the mark of purge `round` in a partition that this node leads. The error describes what must happen first.
    pub(super) async fn mark_purge(
        &self,
        state: &ClusterMetadata,
        hosted: &HostedReplica,
        round: MapVersion,
    ) -> Result<(), String> {
        let purges = state.purges();
        let lists = state.erasures.lists().filter(|list| !purges.has_purged(list.id().salt, list.revision()));
        let scopes = Vec::from_iter(lists.map(|list| &list.id().scope));
        let is_covered = |group: &&FeatureGroup| scopes.iter().any(|scope| scope.covers(group));
        let check_dropped = || {
            // An erasure does not delete from a discarded feature group or generation.
            let (definitions, reader) = (hosted.view.definitions(), hosted.view.reader());
            let mut dropped = definitions.iter().filter(is_covered).filter(|group| state.is_deleted(group.id));
            match dropped.any(|group| reader.statistics(group.id, 0).rows > 0) {
                true => Err("removing the rows of a dropped feature group".to_owned()),
                false => Ok(()),
            }
        };
        // Check before proposing anything too, so that retries during a long wait do not fill the log.
        check_dropped()?;
        let end = self.ctx.now().plus(PEER_TIMEOUT);
        self.writes.await_filtered_writes(hosted, end).await.map_err(|error| error.message)?;
        // This entry has no timestamp, so that a purge under wrong clocks does not move the partition's time.
        self.table.commit(hosted, Command::Noop, end).await.map_err(|error| error.message)?;
        check_dropped()?;
        Box::pin(self.erase_kept_groups(state, hosted)).await.map_err(|error| error.message)?;

        // The log can hold a rejected write to a feature group that the partition does not know.
        let partition = hosted.replica.partition();
        let set =
            state.map.sets.iter().find(|set| set.partitions.iter().any(|of| of.id == partition)).map(|set| set.id);
        let placed = state.catalog.groups().map(|known| &known.group).filter(|group| Some(group.set) == set);
        let definitions = hosted.view.definitions();
        let groups = BTreeSet::from_iter(definitions.iter().chain(placed).filter(is_covered).map(|group| group.id));
        let command = Command::Purge { round, groups: Vec::from_iter(groups) };
        self.table.commit(hosted, command, self.ctx.now().plus(PEER_TIMEOUT)).await.map_err(|error| error.message)
    }
}

/// Whether a partition can be marked. The sealed source of a split or merge cannot, because it keeps the rows that are
/// erased in its targets. Nor can a target that is still receiving rows.
fn is_in_use(hosted: &HostedReplica) -> bool {
    let reader = hosted.view.reader();
    hosted.is_open(&reader) && reader.sealed().is_none()
}

fn mark_of(hosted: &HostedReplica, round: MapVersion) -> Result<LogIndex, String> {
    match hosted.view.reader().purge_mark() {
        _ if !is_in_use(hosted) => Err("a split or merge has not ended".to_owned()),
        mark if mark.round == round => Ok(mark.index),
        _ => Err("its replica has not received the purge from a leader".to_owned()),
    }
}
