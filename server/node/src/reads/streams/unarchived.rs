//! Keeps the rows of offline-only feature groups until they are archived.
//!
//! Those rows are only in the log, which other writes can fill. Before entries leave the log, their unarchived batches
//! are therefore copied to the [spool](super::spool). Writers wait once their budget is used up, which bounds both.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::io;

use stoa_protocol::change_stream::{
    ChangesAnswer, ChangesRequest, Consumer, LogRange, PartitionChanges, RETAINED_BYTES_MAX,
};
use stoa_protocol::{FeatureGroup, FeatureGroupId, LogIndex, PartitionId};
use stoa_raft::metadata::ClusterMetadata;
use stoa_raft::{ChangeScan, ReplicaMarker};

use super::consumers::{Retention, appended_bytes, is_archiver};
use super::history::BACKLOG_BYTES_MIN;
use super::kept_drops::{kept_generation, placeholders};
use super::spool::Stream;
use super::{ChangeStreams, seal_index};
use crate::replicas::HostedReplica;
use crate::writes::erasure_filter::Filter;
use crate::writes::unarchived::Room;

/// Of a node's retention, the eighths that an offline-only feature group may fill.
const OFFLINE_EIGHTHS: u64 = 6;
/// The same for logs. Retention grows by up to four eighths for appended rows, so logs take nothing from others.
const LOG_EIGHTHS: u64 = 3;

impl ChangeStreams {
    /// Copies unarchived batches to the spool, in each partition whose log is about to be compacted through the index
    /// that `compacted` returns. Where that fails, it returns the index after which the log has the only copy.
    pub(crate) async fn spool_before(
        &self,
        compacted: impl Fn(PartitionId) -> Option<LogIndex>,
    ) -> BTreeMap<PartitionId, LogIndex> {
        let (state, mut unsaved) = (self.ctx.state(), BTreeMap::new());
        if offline_archivers(&state).next().is_none() {
            return unsaved;
        }
        let (_writing, marks) = (self.spool.writing.lock().await, state.log_marks());
        for (consumer, current) in Vec::from_iter(offline_archivers(&state)) {
            let (consumer, is_kept) = (&*consumer, state.catalog.kept_group(current.id).is_some());
            // No budget limits the writes of a feature group that is online again.
            let files = self.spool.all().into_iter().filter(|segment| segment.stream.group == current.id);
            let kept = state.catalog.kept_drop(current.id.into());
            let is_offline = kept.map_or_else(|| state.catalog.is_offline(current), |kept| kept.is_offline());
            if !is_offline && files.map(|of| of.bytes).sum::<u64>() > RETAINED_BYTES_MAX {
                continue;
            }
            let generations = self.unarchived_generations(&state, consumer, current);
            for (partition, (hosted, after)) in self.unacknowledged(&state, &marks, consumer) {
                let after = after.max(hosted.replica.changes_begin());
                // Nothing acknowledges a kept drop's entries, so only the spool can show that a split leaves it no rows.
                let sealed = seal_index(&state, partition).filter(|_| is_kept);
                let Some(through) = compacted(partition).max(sealed).filter(|through| *through > after) else {
                    continue;
                };
                for group in &generations {
                    let stream = stream_of(&state, group, partition);
                    let saved = || self.spool.after(stream, after).last().map_or(after, |last| last.through);
                    let spool = async {
                        self.spool.open().await?;
                        if saved() < through { self.spool_log(&hosted, (group, stream), saved()).await } else { Ok(()) }
                    };
                    let result = Box::pin(spool).await;
                    if saved() < through.min(hosted.view.reader().applied()) {
                        unsaved.entry(partition).and_modify(|least| *least = saved().min(*least)).or_insert(saved());
                    }
                    if let Err(error) = result
                        && self.spool.is_warning_due(self.ctx.now())
                    {
                        let group = group.full_name();
                        tracing::warn!(group, %error, "cannot save unarchived rows, so their history may get a gap");
                    }
                }
            }
        }
        unsaved
    }

    /// Whether a partition has rows of an offline-only feature group that are not archived.
    pub(crate) fn has_unarchived_rows(&self, state: &ClusterMetadata, partition: PartitionId) -> bool {
        let marks = state.log_marks();
        offline_archivers(state).any(|(consumer, current)| {
            let mut backlog = self.unacknowledged(state, &marks, &consumer);
            backlog.retain(|id, _| *id == partition);
            let generations = self.unarchived_generations(state, &consumer, current);
            generations.iter().any(|group| self.unarchived_bytes(state, group, backlog.clone()) > 0)
        })
    }

    /// The current generation, and the retired ones unless the archiver is known to be past them.
    pub(super) fn unarchived_generations(
        &self,
        state: &ClusterMetadata,
        archiver: &Consumer,
        current: &FeatureGroup,
    ) -> Vec<FeatureGroup> {
        if self.is_at_generation(archiver, current.id) {
            return vec![current.clone()];
        }
        if let Some(kept) = state.catalog.kept_group(current.id) {
            return kept.logged_generations().cloned().collect();
        }
        let generations = state.catalog.generations(current.id);
        let retired = BTreeSet::from_iter(generations.iter().flat_map(|of| &of.switches).map(|switch| switch.from));
        let retired = retired.into_iter().filter(|id| *id != current.id).filter_map(|id| generation(state, id));
        retired.chain([current.clone()]).collect()
    }

    /// Removes the files that no archiver needs, and those of replicas that have left this node.
    pub(super) async fn trim_spool(&self, state: &ClusterMetadata) -> io::Result<()> {
        self.spool.open().await?;
        let (files, mut left) = (self.spool.all(), BTreeSet::new());
        for partition in BTreeSet::from_iter(files.iter().map(|file| file.stream.partition)) {
            if self.table.hosted(partition).is_none()
                && let Ok(Some(ReplicaMarker::Removed(_))) = self.ctx.env.read_marker(partition).await
            {
                left.insert(partition);
            }
        }
        for file in &files {
            if left.contains(&file.stream.partition) || !self.is_needed(state, file.stream, file.through) {
                self.spool.remove(file).await?;
            }
        }
        Ok(())
    }

    /// Removes erased rows from the spool.
    pub(crate) async fn purge_spool(&self) -> io::Result<()> {
        let (_writing, state) = (self.spool.writing.lock().await, self.ctx.state());
        self.trim_spool(&state).await?;
        for segment in self.spool.all().iter().filter(|segment| segment.bytes > 0) {
            let Some(mut range) = self.spool.read(segment).await? else { continue };
            match generation(&state, segment.stream.group) {
                Some(group) if remove_erased(&state, &group, &mut range) => self.spool.write(segment, &range).await?,
                Some(_) => {}
                None => self.spool.remove(segment).await?,
            }
        }
        self.spool.sync().await
    }

    /// Replaces the gaps in a response with batches from the spool. It reads one file with rows at most.
    pub(super) async fn fill_gaps(
        &self,
        group: &FeatureGroup,
        request: &ChangesRequest,
        response: &mut ChangesAnswer,
    ) -> io::Result<()> {
        self.spool.open().await?;
        let mut has_read = false;
        for ((partition, after), found) in request.after.iter().zip(&mut response.partitions) {
            let (PartitionChanges::Gone(oldest), Some(after)) = (&mut *found, *after) else { continue };
            let stream = Stream { group: group.id, partition: *partition, incarnation: request.incarnation };
            match self.spool.after(stream, after).first() {
                None => {}
                Some(next) if next.after > after => *oldest = next.after.min(*oldest),
                Some(_) if has_read => {
                    *found = PartitionChanges::Found(LogRange { through: after, batches: Vec::new() })
                }
                Some(segment) => {
                    let Some(mut range) = self.spool.read(segment).await? else {
                        // The file is gone now, so a retry learns where the next one starts.
                        *found = PartitionChanges::Unavailable;
                        continue;
                    };
                    range.batches.retain(|batch| batch.index > after);
                    if range.batches.iter().any(|batch| batch.rows.schema_version() > group.schema_version) {
                        *found = PartitionChanges::Unavailable;
                        continue;
                    }
                    let is_live = |at: u16| group.features.get(usize::from(at)).is_some_and(|of| !of.dropped);
                    range.batches.iter_mut().for_each(|batch| batch.rows = batch.rows.clone().retain_features(is_live));
                    has_read = !range.batches.is_empty();
                    *found = PartitionChanges::Found(range);
                }
            }
        }
        Ok(())
    }

    /// Tells the write path how much each offline-only feature group may add.
    pub(super) fn measure_room(&self, state: &ClusterMetadata) {
        let mut rooms = BTreeMap::new();
        if offline_archivers(state).next().is_some() {
            let (eighth, marks) = (self.retained_bytes_max().max(BACKLOG_BYTES_MIN) / 8, state.log_marks());
            let room = |eighths: u64, used, of: &Consumer| Room {
                bytes: (eighths * eighth).saturating_sub(used),
                limited_by: of.group,
            };
            // The least room that the archivers of online feature groups leave to logs, in each partition set.
            let mut shared = BTreeMap::<_, Room>::new();
            for consumer in state.followers.iter().filter(|consumer| is_archiver(state, consumer)) {
                let group = state.catalog.group(consumer.group).map(|known| &known.group);
                let Some(group) = group.filter(|group| !state.catalog.is_offline(group)) else { continue };
                let mut backlog = self.unacknowledged(state, &marks, consumer);
                // Where it has lost entries, it has a gap in any case.
                backlog.retain(|_, (hosted, after)| hosted.replica.changes_begin() <= *after);
                let left = room(LOG_EIGHTHS, appended_bytes(&backlog), consumer);
                shared.entry(group.set).and_modify(|least| *least = smaller(*least, left)).or_insert(left);
            }
            for (consumer, group) in offline_archivers(state) {
                let consumer = &*consumer;
                let used = self.unarchived_bytes(state, group, self.unacknowledged(state, &marks, consumer));
                let own = room(if group.is_log() { LOG_EIGHTHS } else { OFFLINE_EIGHTHS }, used, consumer);
                let others = shared.get(&group.set).filter(|_| group.is_log());
                rooms.insert(group.id, others.map_or(own, |others| smaller(own, *others)));
            }
        }
        self.unarchived.set(rooms);
    }

    /// The size of the spooled batches in an archiver's backlog, and of the appended ones after those.
    pub(super) fn unarchived_bytes(
        &self,
        state: &ClusterMetadata,
        group: &FeatureGroup,
        mut backlog: Retention,
    ) -> u64 {
        let mut spooled = 0;
        for (partition, (_, after)) in &mut backlog {
            for segment in self.spool.after(stream_of(state, group, *partition), *after) {
                (spooled, *after) = (spooled + segment.bytes, segment.through);
            }
        }
        spooled + appended_bytes(&backlog)
    }

    async fn spool_log(
        &self,
        hosted: &HostedReplica,
        (group, stream): (&FeatureGroup, Stream),
        mut after: LogIndex,
    ) -> io::Result<()> {
        let (end, mut from) = (hosted.view.reader().applied(), after);
        let empty = |through| LogRange { through, batches: Vec::new() };
        while from < end {
            match hosted.replica.changes(group, from, &mut ChangeScan::default()) {
                PartitionChanges::Found(mut range) if range.through > from => {
                    remove_erased(&self.ctx.state(), group, &mut range);
                    from = range.through;
                    if !range.batches.is_empty() {
                        self.spool.add(stream, after, &range).await?;
                        after = from;
                    }
                }
                PartitionChanges::Gone(resume) if resume > from => {
                    if from > after {
                        self.spool.add(stream, after, &empty(from)).await?;
                    }
                    (after, from) = (resume, resume);
                }
                _ => break,
            }
            tokio::task::yield_now().await;
        }
        if from > after { self.spool.add(stream, after, &empty(from)).await } else { Ok(()) }
    }

    /// Whether an archiver may still ask for a stream's entries up to an index.
    pub(super) fn is_needed(&self, state: &ClusterMetadata, stream: Stream, through: LogIndex) -> bool {
        // A node that has lost its copy of the metadata knows no feature groups at first.
        let current = state.catalog.current_generation(stream.group);
        let Some(known) = state.catalog.group(current) else {
            return !state.was_dropped(stream.group) || kept_generation(state, stream.group).is_some();
        };
        let archiver = state.consumers_of(current).find(|consumer| is_archiver(state, consumer));
        stream.incarnation >= stream_of(state, &known.group, stream.partition).incarnation
            && archiver.is_some_and(|archiver| !self.has_acknowledged(state, archiver, stream.partition, through))
    }
}

/// The archivers that may lack rows which are in no store. That includes those of groups that await their refill,
/// and the [placeholders](super::kept_drops) of kept drops.
pub(super) fn offline_archivers(state: &ClusterMetadata) -> impl Iterator<Item = (Cow<'_, Consumer>, &FeatureGroup)> {
    let archivers = state.followers.iter().filter(|consumer| is_archiver(state, consumer));
    let groups = archivers.filter_map(|consumer| Some((consumer, &state.catalog.group(consumer.group)?.group)));
    let unserved = groups.filter(|(_, group)| state.unserved(group).is_some());
    let kept = placeholders(state).map(|(consumer, group)| (Cow::Owned(consumer), group));
    unserved.map(|(consumer, group)| (Cow::Borrowed(consumer), group)).chain(kept)
}

fn generation(state: &ClusterMetadata, id: FeatureGroupId) -> Option<FeatureGroup> {
    let stored = state.catalog.stored_group(id).map(|known| &known.group).or_else(|| kept_generation(state, id));
    stored.cloned().or_else(|| Some(state.catalog.discarded(id)?.0))
}

pub(super) fn stream_of(state: &ClusterMetadata, group: &FeatureGroup, partition: PartitionId) -> Stream {
    Stream { group: group.id, partition, incarnation: state.map.set(group.set).map_or(0, |set| set.incarnation) }
}

fn smaller(one: Room, other: Room) -> Room {
    if other.bytes < one.bytes { other } else { one }
}

/// Returns whether any row was erased.
pub(super) fn remove_erased(state: &ClusterMetadata, group: &FeatureGroup, range: &mut LogRange) -> bool {
    let (Some(filter), mut is_changed) = (Filter::of(&state.erasures, group), false) else { return false };
    range.batches.retain_mut(|batch| {
        let Some(divided) = filter.divide_logged(&batch.rows, batch.stamp_us) else { return true };
        is_changed = true;
        batch.rows.select(&divided.kept).map(|kept| batch.rows = kept).is_some()
    });
    is_changed
}
