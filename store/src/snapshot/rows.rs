//! Produces a table's rows in the order in which snapshots and exports write them: by hash, and then by key.
//!
//! The rows in memory are merged with one other source. For a full copy, that is the *mapped* rows, which are still
//! only in the memory-mapped snapshot that the partition was opened from. For a delta, it is the removed keys.

use std::cmp::Ordering;
use std::sync::Arc;

use super::live::LiveRows;
use super::removed::RemovedKeys;
use crate::format::chunk_writer::ChunkWriter;
use crate::format::error::RestoreError;
use crate::layout::row::RowBuffer;
use crate::table::context::WriteContext;
use crate::table::dirty_rows::ChangeSet;
use crate::table::mapped::MappedRows;
use crate::table::mapped::cursor::Cursor;
use crate::table::writer::TableWriter;

/// The cost of a mapped row, relative to a row in memory.
const MAPPED_ROW_WORK: usize = 4;

/// Rows ordered by hash and then by key. The set of rows is fixed at creation.
pub(super) struct SortedRows {
    live: LiveRows,
    /// For a full copy: the rows that had not been hydrated (loaded into memory) yet.
    mapped: Option<(Arc<MappedRows>, Cursor)>,
    /// For a delta: the keys that garbage collection sweeps have removed.
    removed: RemovedKeys,
    version: RowBuffer,
    key: Vec<u8>,
}

impl SortedRows {
    /// All rows of a table.
    pub fn all(writer: &TableWriter, ctx: &WriteContext) -> Self {
        Self::with_mapped(LiveRows::all(writer, ctx), writer, ctx)
    }

    /// The given rows in memory, and all rows that are not hydrated yet.
    pub fn with_mapped(live: LiveRows, writer: &TableWriter, ctx: &WriteContext) -> Self {
        let removed = RemovedKeys::new(ctx.seed, Vec::new());
        let mapped = writer.hydration.as_ref().map(|hydration| hydration.rest());
        Self { live, mapped, removed, version: RowBuffer::default(), key: Vec::new() }
    }

    /// The changed rows and removed keys of a table.
    pub fn changed(writer: &TableWriter, ctx: &WriteContext, mut changed: ChangeSet) -> Self {
        let removed = RemovedKeys::new(ctx.seed, std::mem::take(&mut changed.removed));
        let live = LiveRows::changed(writer, ctx, changed);
        Self { live, mapped: None, removed, version: RowBuffer::default(), key: Vec::new() }
    }

    /// Skips the rows below `first_hash`. It is not for use with [`Self::changed`].
    pub fn skip_to(&mut self, first_hash: u64) -> Result<(), RestoreError> {
        self.live.skip_to(first_hash);
        self.mapped.as_mut().map_or(Ok(()), |(mapped, cursor)| cursor.skip_to(mapped, first_hash))
    }

    /// Writes the next row up to `last_hash`, or makes progress toward it. Returns the cost in rows, or `None` if no
    /// such row remains.
    #[inline]
    pub fn step(&mut self, last_hash: u64, out: &mut ChunkWriter) -> Result<Option<usize>, RestoreError> {
        if let Some(work) = self.live.prepare() {
            return Ok(Some(work));
        }
        let next = self.live.peek().filter(|(hash, _)| *hash <= last_hash);
        let LiveRows { table, arena, .. } = &self.live;
        // If both sources have a key, the row in memory is the newer one.
        let compare_with_live = |hash: u64, key: &[u8]| match next {
            Some((live, row)) => hash.cmp(&live).then_with(|| table.with_key(row, arena, |live| key.cmp(live))),
            None => Ordering::Less,
        };
        if let Some((mapped, cursor)) = &mut self.mapped
            && let Some((hash, row)) = cursor.peek(mapped)?.filter(|(hash, _)| *hash <= last_hash)
            && let order @ (Ordering::Less | Ordering::Equal) = compare_with_live(hash, row.key)
        {
            if order.is_lt() && !row.is_removed() {
                row.lay_out(&table.plan, &mut self.version)?;
                out.put((hash, row.key), &table.plan, &self.version, |value, out| out.extend(row.value(value)));
            }
            cursor.advance(mapped, hash, row.key);
            return Ok(Some(MAPPED_ROW_WORK));
        }
        if let Some((hash, key)) = self.removed.peek()
            && let order @ (Ordering::Less | Ordering::Equal) = compare_with_live(hash, key)
        {
            if order.is_lt() {
                out.put_removed(hash, key);
            }
            self.removed.advance();
            return Ok(Some(1));
        }
        let Some((hash, row)) = next else { return Ok(None) };
        table.load(row, &mut self.version);
        self.key.clear();
        self.version.key(&table.plan, arena, &mut self.key);
        out.put((hash, &self.key), &table.plan, &self.version, |value, out| arena.read(value, out));
        self.live.advance();
        Ok(Some(1))
    }
}
