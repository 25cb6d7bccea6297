//! Takes a snapshot of a partition: captures its state at one log index, and encodes that lazily while commands
//! continue.

use std::collections::VecDeque;

use bytes::Bytes;
use stoa_protocol::Wire;

use super::group_parts::GroupParts;
use crate::format::chunk::{ChunkFormat, ChunkKind, ChunkLayout, seal};
use crate::format::error::RestoreError;
use crate::format::header::put_header;
use crate::format::trailer::{SnapshotBase, Trailer};
use crate::memory::epochs::OwnedGuard;
use crate::partition::Partition;
use crate::table::context::SnapshotToken;

/// One item of a [`SnapshotSource`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SnapshotPart {
    /// A new chunk.
    Chunk(Bytes),
    /// Reuse the chunk at this position of the base snapshot.
    Kept(u32),
    /// No chunk is ready yet. About a millisecond of work has been done, so the caller should yield to other tasks.
    Pause,
}

impl SnapshotPart {
    /// Returns the bytes of a new chunk. That is all a snapshot without a base needs.
    pub fn into_chunk(self) -> Option<Bytes> {
        match self {
            Self::Chunk(bytes) => Some(bytes),
            Self::Kept(_) | Self::Pause => None,
        }
    }
}

/// The state of a partition at one log index, as an iterator over its parts. They are produced lazily, on any thread.
/// Without deltas, equal states give equal chunks, whether reused or new. Dropping the source ends the snapshot.
///
/// An error means that rows in the snapshot that the partition was restored from are corrupt. It ends the iteration.
pub struct SnapshotSource {
    /// The header and definitions, which are small and are encoded immediately.
    head: VecDeque<SnapshotPart>,
    groups: VecDeque<GroupParts>,
    /// The trailer so far, or `None` once it has been emitted.
    trailer: Option<Trailer>,
    _guard: OwnedGuard,
    /// While this lives, index segments are copied on write.
    _token: Option<SnapshotToken>,
}

impl Partition {
    /// Starts a snapshot of the current state, which another thread can read while commands continue.
    ///
    /// This call copies the list of index segments, about 8 bytes per 400 rows. While the source lives, the first
    /// change to each segment copies it (4 KiB), and retired row numbers and arena slots are not reused. Memory
    /// therefore grows by everything that is overwritten ([`MemoryReport::dead`](crate::MemoryReport::dead)) until the
    /// source is dropped.
    pub fn snapshot(&self) -> SnapshotSource {
        SnapshotSource::new(self, None, ChunkLayout::Ranges)
    }

    /// Like [`Self::snapshot`], but reuses the unchanged chunks of `base`, an earlier snapshot of this partition.
    pub fn snapshot_reusing(&self, base: Option<&SnapshotBase>) -> SnapshotSource {
        SnapshotSource::new(self, base, ChunkLayout::Ranges)
    }

    /// Like [`Self::snapshot_reusing`], but in format 4, whose cost is proportional to the changes. Rows written or
    /// removed since `base` form a delta over its chunks. Deltas are occasionally merged with each other or with the
    /// base. This call scans one byte per row of each changed feature group.
    pub fn snapshot_with_deltas(&self, base: Option<&SnapshotBase>) -> SnapshotSource {
        SnapshotSource::new(self, base, ChunkLayout::Runs)
    }
}

impl SnapshotSource {
    fn new(partition: &Partition, base: Option<&SnapshotBase>, layout: ChunkLayout) -> Self {
        let (ctx, applied) = (&partition.ctx, partition.applied);
        let base = base.filter(|base| base.seed == ctx.seed && base.applied <= applied);
        let chunk = |kind, payload: Vec<u8>| SnapshotPart::Chunk(seal(kind, ChunkFormat::NoTimes, &payload));
        let header = put_header(
            ctx.seed,
            partition.shared.incarnation,
            (applied, partition.time_us),
            (&partition.sessions, &partition.repartition),
            partition.purge,
        );
        let (mut head, mut groups) = (VecDeque::from([chunk(ChunkKind::Header, header)]), VecDeque::new());
        for (id, writer) in &partition.tables {
            // Dirty tracking restarts at each schema change, so a base that it covers has the current definition.
            let reusable =
                base.filter(|base| layout == ChunkLayout::Runs && base.applied >= writer.dirty_rows.known_after());
            head.push_back(match reusable.and_then(|base| base.definition(*id)) {
                Some(position) => SnapshotPart::Kept(position),
                None => chunk(ChunkKind::Definition, writer.table.definition.to_bytes()),
            });
            groups.push_back(match layout {
                ChunkLayout::Ranges => GroupParts::in_ranges(writer, ctx, base),
                ChunkLayout::Runs => GroupParts::in_runs(writer, ctx, base, applied),
            });
        }
        let token = ctx.begin_snapshot();
        Self {
            head,
            trailer: Some(Trailer { layout, state: partition.digest().state, groups: Vec::new() }),
            _guard: partition.shared.epochs.pin_owned(),
            _token: groups.iter().any(GroupParts::reads_index).then_some(token),
            groups,
        }
    }

    fn next_part(&mut self) -> Result<Option<SnapshotPart>, RestoreError> {
        if let Some(part) = self.head.pop_front() {
            return Ok(Some(part));
        }
        while let Some(group) = self.groups.front_mut() {
            if let Some(part) = group.next_part()? {
                return Ok(Some(part));
            }
            let done = self.groups.pop_front().expect("it is the first");
            self.trailer.as_mut().expect("it is written last").groups.push(done.finish());
        }
        let Some(trailer) = self.trailer.take() else { return Ok(None) };
        let mut payload = Vec::new();
        let format = trailer.put(&mut payload);
        Ok(Some(SnapshotPart::Chunk(seal(ChunkKind::Trailer, format, &payload))))
    }
}

impl Iterator for SnapshotSource {
    type Item = Result<SnapshotPart, RestoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        let next = self.next_part();
        if next.is_err() {
            self.groups.clear();
            self.trailer = None;
        }
        next.transpose()
    }
}
