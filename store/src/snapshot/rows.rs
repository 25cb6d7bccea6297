//! Merges the rows in memory with mapped rows or removed keys, in the order of a run.

use std::cmp::Ordering;
use std::sync::Arc;

use super::live::LiveRows;
use super::removed::RemovedKeys;
use crate::format::chunk_writer::ChunkWriter;
use crate::format::error::RestoreError;
use crate::layout::row::RowBuffer;
use crate::table::context::Space;
use crate::table::dirty_rows::Changed;
use crate::table::mapped::Cold;
use crate::table::mapped::cursor::Cursor;
use crate::table::writer::GroupWriter;

/// The cost of a mapped row, relative to a row in memory.
const COLD_ROW_WORK: usize = 4;

/// Rows ordered by hash and then by key. The set of rows is fixed at creation.
pub(super) struct SortedRows {
    live: LiveRows,
    /// For a full run: the rows that had not been hydrated from the startup snapshot.
    cold: Option<(Arc<Cold>, Cursor)>,
    /// For a delta: the keys that sweeps have removed.
    removed: RemovedKeys,
    version: RowBuffer,
    key: Vec<u8>,
}

impl SortedRows {
    /// All rows of a table.
    pub fn all(writer: &GroupWriter, space: &Space) -> Self {
        Self::with_cold(LiveRows::all(writer, space), writer, space)
    }

    /// The given rows in memory, and all rows that are not hydrated yet.
    pub fn with_cold(live: LiveRows, writer: &GroupWriter, space: &Space) -> Self {
        let removed = RemovedKeys::new(space.seed, Vec::new());
        let cold = writer.thaw.as_ref().map(|thaw| thaw.rest());
        Self { live, cold, removed, version: RowBuffer::default(), key: Vec::new() }
    }

    /// The changed rows and removed keys of a table.
    pub fn changed(writer: &GroupWriter, space: &Space, mut changed: Changed) -> Self {
        let removed = RemovedKeys::new(space.seed, std::mem::take(&mut changed.removed));
        let live = LiveRows::changed(writer, space, changed);
        Self { live, cold: None, removed, version: RowBuffer::default(), key: Vec::new() }
    }

    /// Skips the rows below `first_hash`. It is not for use with [`Self::changed`].
    pub fn skip_to(&mut self, first_hash: u64) -> Result<(), RestoreError> {
        self.live.skip_to(first_hash);
        self.cold.as_mut().map_or(Ok(()), |(cold, cursor)| cursor.skip_to(cold, first_hash))
    }

    /// Writes the next row up to `last_hash`, or makes progress toward it. Returns the cost in rows, or `None` if no
    /// such row remains.
    #[inline]
    pub fn step(&mut self, last_hash: u64, out: &mut ChunkWriter) -> Result<Option<usize>, RestoreError> {
        if let Some(work) = self.live.prepare() {
            return Ok(Some(work));
        }
        let next = self.live.peek().filter(|(hash, _)| *hash <= last_hash);
        let LiveRows { group, arena, .. } = &self.live;
        // If both sources have a key, the row in memory is the newer one.
        let beside_live = |hash: u64, key: &[u8]| match next {
            Some((live, row)) => hash.cmp(&live).then_with(|| group.with_key(row, arena, |live| key.cmp(live))),
            None => Ordering::Less,
        };
        if let Some((cold, cursor)) = &mut self.cold
            && let Some((hash, row)) = cursor.peek(cold)?.filter(|(hash, _)| *hash <= last_hash)
            && let order @ (Ordering::Less | Ordering::Equal) = beside_live(hash, row.key)
        {
            if order.is_lt() && !row.is_removed() {
                row.lay_out(&group.plan, &mut self.version)?;
                out.put((hash, row.key), &group.plan, &self.version, |value, out| out.extend(row.value(value)));
            }
            cursor.pass(cold, hash, row.key);
            return Ok(Some(COLD_ROW_WORK));
        }
        if let Some((hash, key)) = self.removed.peek()
            && let order @ (Ordering::Less | Ordering::Equal) = beside_live(hash, key)
        {
            if order.is_lt() {
                out.put_removed(hash, key);
            }
            self.removed.pass();
            return Ok(Some(1));
        }
        let Some((hash, row)) = next else { return Ok(None) };
        group.load(row, &mut self.version);
        self.key.clear();
        self.version.key(&group.plan, arena, &mut self.key);
        out.put((hash, &self.key), &group.plan, &self.version, |value, out| arena.read(value, out));
        self.live.pass();
        Ok(Some(1))
    }
}
