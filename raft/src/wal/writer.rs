//! The writer task. It owns the current segment, and commits the pending requests of all groups with one append and one
//! sync.
//!
//! Each round has these steps, in this order:
//! 1. Take the pending requests and encode them in order, rolling to a new segment when the current one is full.
//! 2. Append the frames to the file.
//! 3. Sync if any request needs it, and only then advance the durable position.
//! 4. Complete the requests in order.
//! 5. Delete the oldest segments if none of their entries is needed. The purge that released them was synced in step 3,
//!    so no crash can lose both the entries and the record of their purge.

mod buffer;
mod clean;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::timeout_disk::{WalDisk, WalFile};
use bytes::Bytes;
use futures_util::FutureExt;
use stoa_env::task::BatchWaiter;
use stoa_env::{BootTime, Clock, Disk, DiskFile, planted};

use self::buffer::FrameBuffer;
use super::frame::{self, FrameFields, Kind, Position, frame_bytes};
use super::hard_state::HardState;
use super::options::{PAYLOAD_BYTES_MAX, SEGMENT_BYTES_MAX, SEGMENT_FILE_BYTES_MAX};
use super::queue::{Op, Queue, Request, Taken};
use super::recovery::Loaded;
use super::replay::Copied;
use super::segment::{SegmentHeader, draft_name, segment_name};
use super::{WalError, WalIdentity, WalOptions, is_full};

/// The name of the reserve file, which is deleted to free space when the disk is full.
const RESERVE: &str = "reserve";
/// The name of the reserve file while it is being written.
const RESERVE_DRAFT: &str = "reserve.new";
/// The bytes of zeros per write to the reserve file.
const RESERVE_CHUNK: usize = 1 << 20;
/// How long the writer waits before it tries to recreate the reserve, which is its test for free space. After a full
/// disk, one more second of rejected proposals hardly matters.
const RESERVE_RETRY: Duration = Duration::from_secs(1);
/// A round up to this size is appended and synced in one disk operation, which saves two thread wakeups. A larger append
/// would take long enough to distort the reported duration of the sync.
const COMBINED_BYTES_MAX: u64 = 64 << 10;

/// What the writer must know about a segment file to decide when to delete it.
struct Segment {
    id: u64,
    bytes: u64,
    /// The size of its preamble, which is part of `bytes`.
    preamble: u64,
    /// The bytes at its end that are not part of the log: a tail that was torn, or copied to the next segment.
    ignored_bytes: u64,
    /// Whether cleaning could not read its live entries. It is then deleted once their groups have purged them.
    is_damaged: bool,
    entries_by_group: BTreeMap<u64, GroupEntries>,
}

/// The entries of one group in one segment.
#[derive(Debug, Clone, Copy)]
struct GroupEntries {
    /// The lowest index in this segment.
    first: u64,
    /// The highest index in this segment that was not truncated.
    last: u64,
    /// The bytes of the group's entry frames, including truncated and purged ones.
    bytes: u64,
}

impl GroupEntries {
    /// Estimates the bytes of the entries after `purged`, assuming that all entries have the same size. An exact answer
    /// would need the size of every entry.
    fn live_bytes(&self, purged: Option<u64>) -> u64 {
        let entries = self.last.saturating_sub(self.first).saturating_add(1);
        let below = purged.map_or(0, |upto| upto.saturating_add(1).saturating_sub(self.first));
        let live = u128::from(self.bytes) * u128::from(entries.saturating_sub(below)) / u128::from(entries);
        u64::try_from(live).unwrap_or(u64::MAX)
    }
}

impl Segment {
    fn new(id: u64, bytes: u64, preamble: u64) -> Self {
        Self { id, bytes, preamble, ignored_bytes: 0, is_damaged: false, entries_by_group: BTreeMap::new() }
    }

    /// The bytes of its records, excluding the preamble. The first segment after a start also has entries in its
    /// preamble, and those count.
    fn record_bytes(&self) -> u64 {
        let entry_bytes = self.entries_by_group.values().map(|entries| entries.bytes).sum();
        self.bytes.saturating_sub(self.preamble).max(entry_bytes)
    }

    /// Records that the entry at `index` was just written to this segment.
    fn add_entry(&mut self, group: u64, index: u64, payload: usize) {
        let entries =
            self.entries_by_group.entry(group).or_insert(GroupEntries { first: index, last: index, bytes: 0 });
        entries.first = entries.first.min(index);
        entries.last = entries.last.max(index);
        entries.bytes += frame_bytes(payload);
    }
}

pub(super) struct Writer {
    disk: WalDisk,
    dir: PathBuf,
    identity: WalIdentity,
    salt: u32,
    options: WalOptions,
    clock: Arc<dyn Clock>,
    queue: Arc<Queue>,
    file: WalFile,
    /// The frames that are encoded but not yet appended. The first will be written at `at`.
    buffer: FrameBuffer,
    /// The number of frames encoded since the last sync.
    frames: u64,
    at: Position,
    durable: Position,
    /// Where the current segment's preamble ends.
    preamble: u64,
    groups: BTreeMap<u64, HardState>,
    segments: VecDeque<Segment>,
    /// The oldest segment with damage that belongs to no known group, until the caller has recorded that damage.
    oldest_damaged: Option<u64>,
    /// Segments before this one are cleaned regardless of how much of them is live.
    rewrite_before: u64,
    /// Whether the reserve file exists.
    reserve: bool,
}

impl Writer {
    /// Writes a new segment that makes the recovered state durable, and removes the files that it replaces.
    pub(super) async fn start(
        disk: WalDisk,
        dir: PathBuf,
        identity: WalIdentity,
        options: WalOptions,
        clock: Arc<dyn Clock>,
        queue: Arc<Queue>,
        loaded: Loaded,
    ) -> Result<Self, WalError> {
        // The name of the segment that superseded these files may not be durable yet, so sync it first. Delete them
        // before writing anything, so that repeatedly failing starts do not accumulate files.
        disk.sync_dir(&dir).await.map_err(|e| WalError::io(&dir, e))?;
        for path in &loaded.obsolete {
            disk.remove(path).await.map_err(|e| WalError::io(path, e))?;
        }
        let preamble = Preamble {
            identity,
            id: loaded.next_segment,
            continues: loaded.continues,
            groups: &loaded.base,
            copied: &loaded.copied,
        };
        let bytes = preamble.encode()?;
        let length = bytes.len() as u64;
        let file = match create_segment(&disk, &dir, preamble.id, bytes.clone()).await {
            Err(error) if is_full(&error) && disk.remove(&dir.join(RESERVE)).await.is_ok() => {
                create_segment(&disk, &dir, preamble.id, bytes).await
            }
            other => other,
        };
        let file = file.map_err(|e| WalError::io(dir.join(draft_name(loaded.next_segment)), e))?;

        // The new segment is durable, so the one that it replaces is no longer needed.
        if let Some(path) = &loaded.replaced {
            disk.remove(path).await.map_err(|e| WalError::io(path, e))?;
        }
        disk.sync_dir(&dir).await.map_err(|e| WalError::io(&dir, e))?;

        let mut segments: VecDeque<Segment> = loaded
            .segments
            .iter()
            .map(|found| Segment {
                ignored_bytes: found.ignored_bytes,
                ..Segment::new(found.id, found.bytes, found.preamble)
            })
            .collect();
        segments.push_back(Segment::new(loaded.next_segment, length, length));
        for (group, replay) in &loaded.groups {
            for (index, (segment, payload)) in &replay.entries {
                let containing = segments.iter_mut().find(|s| s.id == *segment);
                let containing = containing.expect("entries come from segments of the chain or from the new one");
                containing.add_entry(*group, *index, payload.len());
            }
        }
        let at = Position { segment: loaded.next_segment, offset: length };
        let mut writer = Self {
            disk,
            dir,
            identity,
            salt: identity.salt(),
            options,
            clock,
            queue,
            file,
            buffer: FrameBuffer::default(),
            frames: 0,
            at,
            durable: at,
            preamble: length,
            groups: loaded.groups.into_iter().map(|(id, group)| (id, group.state)).collect(),
            segments,
            oldest_damaged: loaded.unattributed.map(|found| found.segment),
            rewrite_before: 0,
            reserve: false,
        };
        writer.fill_reserve().await?;
        writer.delete_unneeded().await.map_err(|e| WalError::io(&writer.dir, e))?;
        writer.publish();
        Ok(writer)
    }

    /// Runs until the log is closed, fails, or has no handles left.
    pub(super) async fn run(mut self) {
        let _end = EndOnDrop(self.queue.clone());
        let mut batch_waiter = BatchWaiter::default();
        // The timer outlives the rounds, so that steady requests cannot postpone the attempt.
        let mut reserve_retry = None;
        loop {
            if self.lacks_reserve() {
                let retry = reserve_retry.get_or_insert_with(|| Box::pin(stoa_env::sleep(RESERVE_RETRY)));
                if retry.now_or_never().is_some() {
                    reserve_retry = None;
                    if let Err(error) = self.fill_reserve().await {
                        return self.fail(&error);
                    }
                    continue;
                }
            }
            self.queue.gather().await;
            let queue = &self.queue;
            batch_waiter.wait_for_batch(|| queue.pending()).await;
            match self.queue.take() {
                Taken::Ops(ops) => {
                    let bytes = ops.iter().map(|op| op.bytes).sum();
                    let closing = ops.iter().any(|op| matches!(op.request, Request::Close));
                    let succeeded = self.round(ops).await;
                    self.queue.release(bytes);
                    if !succeeded || closing || !self.clean_if_needed().await {
                        return;
                    }
                }
                Taken::Abandoned => return,
                // Clean one segment at a time, so that new requests are served in between.
                Taken::Nothing if self.wants_cleaning() => {
                    if !self.clean_if_needed().await {
                        return;
                    }
                }
                Taken::Nothing => match &mut reserve_retry {
                    Some(retry) => tokio::select! {
                        biased;
                        () = self.queue.wait() => {}
                        () = retry => {}
                    },
                    None => self.queue.wait().await,
                },
            }
        }
    }

    /// Runs one round. Returns `false` if the log has failed.
    async fn round(&mut self, mut ops: Vec<Op>) -> bool {
        if let Err(error) = self.write(&mut ops).await {
            self.fail(&error);
            ops.into_iter().for_each(|op| op.done.complete(Err(error.clone())));
            return false;
        }
        ops.into_iter().for_each(|op| op.done.complete(Ok(())));
        if let Err(source) = self.delete_unneeded().await {
            self.fail(&WalError::failed("deleting old segments", source));
            return false;
        }
        self.publish();
        true
    }

    /// Ends the log after a disk error. Queued and later requests fail with `error`.
    fn fail(&self, error: &WalError) {
        tracing::error!(%error, "the write-ahead log failed");
        self.queue.end(error.clone());
    }

    /// Cleans the oldest segment if that is due. Returns `false` if the log has failed.
    async fn clean_if_needed(&mut self) -> bool {
        !self.wants_cleaning() || self.clean_oldest().await.inspect_err(|error| self.fail(error)).is_ok()
    }

    /// Steps 1 to 3 of a round.
    async fn write(&mut self, ops: &mut [Op]) -> Result<(), WalError> {
        let mut sync = false;
        for op in ops {
            sync |= op.request.needs_sync()
                && !(planted!(AckBeforeFsync) && matches!(op.request, Request::Append(_)))
                && !(planted!(SkipVoteFsync) && matches!(op.request, Request::Vote(_)));
            self.encode(op).await?;
        }
        if sync || self.deletable_count() > 0 { self.flush_and_sync().await } else { self.flush().await }
    }

    async fn encode(&mut self, op: &mut Op) -> Result<(), WalError> {
        let group = op.group;
        match &mut op.request {
            Request::Append(entries) => {
                for (index, payload) in std::mem::take(entries) {
                    let bytes = payload.bytes();
                    self.push_parts(Kind::Entry, group, index, &payload.head, payload.body).await?;
                    self.groups.entry(group).or_default().appended(index);
                    let current = self.segments.back_mut().expect("there is always a current segment");
                    current.add_entry(group, index, bytes);
                }
            }
            Request::Vote(vote) => {
                self.push(Kind::Vote, group, 0, vote).await?;
                self.groups.entry(group).or_default().vote = Some(vote.clone());
            }
            Request::Committed(committed) => {
                self.push(Kind::Committed, group, 0, committed).await?;
                self.groups.entry(group).or_default().committed = Some(committed.clone());
            }
            Request::Truncate(keep) => {
                let payload: &[u8] = if keep.is_some() { &[1] } else { &[] };
                self.push(Kind::Truncate, group, keep.unwrap_or(0), payload).await?;
                self.groups.entry(group).or_default().truncated(*keep);
                self.forget_entries(group, *keep);
            }
            Request::Purge(upto, id) => {
                self.push(Kind::Purge, group, *upto, id).await?;
                self.groups.entry(group).or_default().purged(*upto, id.clone());
            }
            Request::Forget => {
                self.push(Kind::Forget, group, 0, &[]).await?;
                self.groups.remove(&group);
                self.forget_entries(group, None);
            }
            Request::Rewrite => {
                Box::pin(self.roll()).await?;
                self.rewrite_before = self.at.segment;
                self.publish();
            }
            Request::ReleaseDamage => self.oldest_damaged = None,
            Request::Close => {
                // The mark can only attest frames that are already durable. Recovery then recognizes damage before it
                // as corruption.
                self.flush().await?;
                self.sync().await?;
                self.push(Kind::Mark, 0, 0, &[]).await?;
            }
        }
        Ok(())
    }

    fn forget_entries(&mut self, group: u64, keep: Option<u64>) {
        for segment in &mut self.segments {
            match (segment.entries_by_group.get_mut(&group), keep) {
                (Some(entries), Some(keep)) => entries.last = keep.min(entries.last),
                (Some(_), None) => drop(segment.entries_by_group.remove(&group)),
                (None, _) => {}
            }
        }
    }

    /// Encodes one frame, in a new segment if the current one is full.
    async fn push(&mut self, kind: Kind, group: u64, index: u64, payload: &[u8]) -> Result<(), WalError> {
        self.push_parts(kind, group, index, payload, Bytes::new()).await
    }

    async fn push_parts(
        &mut self,
        kind: Kind,
        group: u64,
        index: u64,
        head: &[u8],
        body: Bytes,
    ) -> Result<(), WalError> {
        let end = self.at.offset + self.buffer.bytes();
        let fits = end + frame_bytes(head.len() + body.len()) <= self.options.segment_bytes;
        if !fits && end > self.preamble {
            Box::pin(self.roll()).await?;
        }
        let at = Position { segment: self.at.segment, offset: self.at.offset + self.buffer.bytes() };
        let mut sequence = 0;
        if kind != Kind::Mark {
            let state = self.groups.entry(group).or_default();
            sequence = state.next_sequence;
            state.next_sequence += 1;
        }
        let fields = FrameFields { kind, at, group, sequence, durable: self.durable, index };
        self.buffer.push(fields, head, body, self.salt);
        self.frames += 1;
        Ok(())
    }

    /// Appends the encoded frames to the file.
    async fn flush(&mut self) -> Result<(), WalError> {
        let length = self.buffer.bytes();
        if length == 0 {
            return Ok(());
        }
        let parts = self.buffer.take();
        if let Err(error) = self.file.append_parts(parts.clone()).await {
            self.repeat_append(error, parts).await?;
        }
        self.advance(length);
        Ok(())
    }

    /// Equivalent to [`Self::flush`] and then [`Self::sync`].
    async fn flush_and_sync(&mut self) -> Result<(), WalError> {
        let length = self.buffer.bytes();
        if length == 0 || length > COMBINED_BYTES_MAX {
            self.flush().await?;
            return self.sync().await;
        }
        let (parts, began) = (self.buffer.take(), self.clock.boot());
        match self.file.append_and_sync(parts.clone()).await {
            Ok(synced) => {
                self.advance(length);
                self.finish_sync(synced, began).await
            }
            Err(error) => {
                self.repeat_append(error, parts).await?;
                self.advance(length);
                self.sync().await
            }
        }
    }

    /// Repeats a failed append in the space of the reserve. Fails unless the disk was full and there is a reserve.
    async fn repeat_append(&mut self, error: io::Error, parts: Vec<Bytes>) -> Result<(), WalError> {
        if !is_full(&error) || !self.reserve {
            return Err(WalError::failed("appending to a segment", error));
        }
        // None of this was synced or acknowledged, so the partial write can be truncated.
        self.release_reserve().await?;
        self.truncate_partial_append().await?;
        self.file.append_parts(parts).await.map_err(|e| WalError::failed("appending to reserved space", e))
    }

    /// Records that `length` bytes were appended.
    fn advance(&mut self, length: u64) {
        self.at.offset += length;
        let current = self.segments.back_mut().expect("there is always a current segment");
        current.bytes = self.at.offset;
    }

    /// Truncates the current segment to the end of its last complete append.
    async fn truncate_partial_append(&mut self) -> Result<(), WalError> {
        let operation = "truncating a segment after the disk filled up";
        let length = self.file.len().await.map_err(|e| WalError::failed(operation, e))?;
        if length < self.at.offset {
            return Err(WalError::failed(operation, io::Error::other("the segment is shorter than what was written")));
        }
        self.file.truncate(self.at.offset).await.map_err(|e| WalError::failed(operation, e))
    }

    async fn sync(&mut self) -> Result<(), WalError> {
        let began = self.clock.boot();
        let synced = self.file.sync().await;
        self.finish_sync(synced, began).await
    }

    /// Advances the durable position if the sync has succeeded.
    async fn finish_sync(&mut self, synced: io::Result<()>, began: BootTime) -> Result<(), WalError> {
        let synced = if synced.is_err() && planted!(RetryFailedFsync) { self.file.sync().await } else { synced };
        synced.map_err(|e| WalError::failed("syncing a segment", e))?;
        let took = self.clock.boot().since(began);
        self.durable = self.at;
        let frames = std::mem::take(&mut self.frames);
        // Publish before completing any request, so that nothing acknowledged is beyond the reported height.
        self.queue.update_stats(|stats| {
            stats.height = self.durable;
            stats.syncs += 1;
            stats.frames_synced += frames;
        });
        self.queue.on_sync.get().into_iter().for_each(|callback| callback(took));
        Ok(())
    }

    /// Seals the current segment and starts the next.
    async fn roll(&mut self) -> Result<(), WalError> {
        self.flush().await?;
        self.sync().await?;
        let id = self.at.segment + 1;
        let preamble = Preamble { identity: self.identity, id, continues: self.at, groups: &self.groups, copied: &[] };
        let bytes = preamble.encode()?;
        let length = bytes.len() as u64;
        self.file = match create_segment(&self.disk, &self.dir, id, bytes.clone()).await {
            Err(error) if is_full(&error) && self.reserve => {
                self.release_reserve().await?;
                create_segment(&self.disk, &self.dir, id, bytes).await
            }
            other => other,
        }
        .map_err(|e| WalError::failed("creating a segment", e))?;
        self.segments.push_back(Segment::new(id, length, length));
        self.at = Position { segment: id, offset: length };
        self.durable = self.at;
        self.preamble = length;
        Ok(())
    }

    /// The number of oldest segments that can be deleted: all their entries are purged, and no damage pins them.
    fn deletable_count(&self) -> usize {
        // Computed lazily, because this runs in every round and visits every group.
        let pin = std::cell::LazyCell::new(|| self.first_pinned_segment());
        let older = self.segments.len() - 1;
        let free = |segment: &&Segment| self.live_groups(segment).next().is_none() && segment.id < *pin;
        self.segments.iter().take(older).take_while(free).count()
    }

    /// The oldest segment in which recovery found damage that has not been dealt with. It and all later segments must be kept.
    fn first_pinned_segment(&self) -> u64 {
        let damaged = self.groups.values().filter_map(|state| state.suspect.map(|found| found.segment));
        damaged.chain(self.oldest_damaged).min().unwrap_or(u64::MAX)
    }

    /// The groups that still need a segment, with their entries in it.
    fn live_groups<'a>(&'a self, segment: &'a Segment) -> impl Iterator<Item = (u64, GroupEntries)> + 'a {
        segment.entries_by_group.iter().filter_map(|(group, entries)| {
            let state = self.groups.get(group)?;
            let purged = state.purged.as_ref().is_some_and(|(upto, _)| *upto >= entries.last);
            (!purged).then_some((*group, *entries))
        })
    }

    fn live_bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.bytes).sum()
    }

    /// Step 5 of a round. It deletes the oldest first, so that a crash always leaves a contiguous chain.
    async fn delete_unneeded(&mut self) -> io::Result<()> {
        let count = self.deletable_count();
        if count == 0 {
            return Ok(());
        }
        assert!(self.durable == self.at, "what made segments dispensable is durable before they go");
        for segment in self.segments.drain(..count) {
            self.disk.remove(&self.dir.join(segment_name(segment.id))).await?;
        }
        self.disk.sync_dir(&self.dir).await
    }

    fn publish(&self) {
        let damaged = self.segments.front().filter(|oldest| oldest.is_damaged);
        let live_groups = damaged.into_iter().flat_map(|segment| self.live_groups(segment));
        let to_purge = live_groups.map(|(group, entries)| (group, entries.last)).collect();
        let live = self.live_bytes();
        let to_rewrite = self.segment_to_rewrite();
        let is_blocked = to_rewrite.is_some_and(|id| id >= self.first_pinned_segment());
        self.queue.update_stats(|stats| {
            stats.height = self.durable;
            stats.live_bytes = live;
            stats.live_bytes_worst = stats.live_bytes_worst.max(live);
            stats.segments = self.segments.len() as u64;
            stats.to_purge = to_purge;
            stats.is_at_size_limit = live >= self.options.max_live_bytes;
            (stats.is_rewriting, stats.is_rewrite_blocked) = (to_rewrite.is_some(), is_blocked);
        });
    }

    fn lacks_reserve(&self) -> bool {
        self.options.reserve_bytes > 0 && !self.reserve
    }

    async fn release_reserve(&mut self) -> Result<(), WalError> {
        tracing::warn!(
            bytes = self.options.reserve_bytes,
            "the write-ahead log disk is full; releasing reserved space"
        );
        self.queue.set_full(true);
        self.reserve = false;
        let path = self.dir.join(RESERVE);
        self.disk.remove(&path).await.map_err(|e| WalError::failed("releasing reserved space", e))
    }

    /// Creates the reserve file, never sparse, unless it exists. A full disk is not an error, but entries are rejected
    /// until this succeeds.
    async fn fill_reserve(&mut self) -> Result<(), WalError> {
        if self.options.reserve_bytes == 0 {
            return Ok(());
        }
        match self.write_reserve().await {
            Ok(()) => {
                self.reserve = true;
                self.queue.set_full(false);
                Ok(())
            }
            Err(error) if is_full(&error) => {
                self.queue.set_full(true);
                match self.disk.remove(&self.dir.join(RESERVE_DRAFT)).await {
                    Err(error) if error.kind() != io::ErrorKind::NotFound => {
                        Err(WalError::failed("removing a partial reserve file", error))
                    }
                    _ => Ok(()),
                }
            }
            Err(error) => Err(WalError::failed("reserving disk space", error)),
        }
    }

    async fn write_reserve(&mut self) -> io::Result<()> {
        let (path, draft) = (self.dir.join(RESERVE), self.dir.join(RESERVE_DRAFT));
        match self.disk.open(&path).await {
            Ok(mut file) => {
                if file.len().await? == self.options.reserve_bytes {
                    return Ok(());
                }
                self.disk.remove(&path).await?;
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        match self.disk.remove(&draft).await {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let mut file = self.disk.create(&draft).await?;
        let zeros = Bytes::from(vec![0; RESERVE_CHUNK]);
        let mut left = if file.preallocate(self.options.reserve_bytes).await? { 0 } else { self.options.reserve_bytes };
        while left > 0 {
            let chunk = left.min(RESERVE_CHUNK as u64);
            file.append(zeros.slice(..chunk as usize)).await?;
            left -= chunk;
        }
        file.sync().await?;
        self.disk.rename(&draft, &path).await?;
        self.disk.sync_dir(&self.dir).await
    }
}

/// Ends the log when the writer exits, even by a panic, so that no caller waits forever.
struct EndOnDrop(Arc<Queue>);

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        self.0.end(WalError::Closed);
    }
}

/// The start of a segment, which is durable before the segment gets its final name.
struct Preamble<'a> {
    identity: WalIdentity,
    id: u64,
    continues: Position,
    groups: &'a BTreeMap<u64, HardState>,
    copied: &'a [Copied],
}

impl Preamble<'_> {
    fn encode(&self) -> Result<Vec<u8>, WalError> {
        let header_bytes = SegmentHeader::payload_bytes(self.groups.len());
        let payloads = self.groups.values().map(HardState::payload_bytes);
        let payloads = payloads.chain(self.copied.iter().map(|(_, payload)| payload.len()));
        let length = frame_bytes(header_bytes) + payloads.map(frame_bytes).sum::<u64>();
        // Never write a segment that recovery would refuse to read.
        let limit = (SEGMENT_FILE_BYTES_MAX as u64) - SEGMENT_BYTES_MAX - frame_bytes(PAYLOAD_BYTES_MAX);
        if length > limit {
            return Err(WalError::TooLarge { what: "a segment preamble", bytes: length, limit });
        }
        let header = SegmentHeader {
            identity: self.identity,
            previous: self.continues.segment,
            previous_valid: self.continues.offset,
            preamble: length,
            groups: self.groups.keys().copied().collect(),
        };
        let mut out = Vec::with_capacity(length as usize);
        self.push(&mut out, (Kind::Segment, 0, 0, 0), &header.encode());
        for (group, state) in self.groups {
            self.push(&mut out, (Kind::HardState, *group, state.next_sequence, 0), &state.encode());
        }
        for (frame, payload) in self.copied {
            self.push(&mut out, (frame.kind, frame.group, frame.sequence, frame.index), payload);
        }
        assert_eq!(out.len() as u64, length, "the preamble is as long as its header says");
        Ok(out)
    }

    fn push(&self, out: &mut Vec<u8>, (kind, group, sequence, index): (Kind, u64, u64, u64), payload: &[u8]) {
        let at = Position { segment: self.id, offset: out.len() as u64 };
        let fields = FrameFields { kind, at, group, sequence, durable: self.continues, index };
        frame::encode(out, fields, payload, self.identity.salt());
    }
}

/// Creates a segment so that its name alone proves that its preamble is durable:
/// 1. Write the preamble under the draft name, and sync it.
/// 2. Rename the file to its final name.
/// 3. Sync the directory.
///
/// A crash before step 3 leaves either a draft or the complete segment.
async fn create_segment(disk: &WalDisk, dir: &std::path::Path, id: u64, bytes: Vec<u8>) -> io::Result<WalFile> {
    let draft = dir.join(draft_name(id));
    let written = write_draft(disk, &draft, bytes).await;
    if written.is_err() {
        // The draft may be what fills the disk. If this fails, the next start removes it.
        let _best_effort = disk.remove(&draft).await;
    }
    let file = written?;
    disk.rename(&draft, &dir.join(segment_name(id))).await?;
    disk.sync_dir(dir).await?;
    Ok(file)
}

async fn write_draft(disk: &WalDisk, draft: &std::path::Path, bytes: Vec<u8>) -> io::Result<WalFile> {
    let mut file = disk.create(draft).await?;
    file.append(bytes.into()).await?;
    if planted!(BelieveUnsyncedTail) {
        return Ok(file);
    }
    file.sync().await?;
    Ok(file)
}
