//! Iterates over the rows in memory, either all or only the changed ones, ordered by hash and key. It sorts a few
//! hundred at a time.

use std::sync::Arc;

use crate::index::{index_hash, prefix};
use crate::memory::arena::Arena;
use crate::memory::segment_addr::SegmentAddr;
use crate::table::Table;
use crate::table::context::WriteContext;
use crate::table::dirty_rows::ChangeSet;
use crate::table::writer::TableWriter;

/// The prefetch distance in rows.
const AHEAD: usize = 12;
/// The upper bound on the average number of changed rows per bucket. Each bucket is sorted separately.
const BUCKET_ROWS: u64 = 512;
/// The number of words of the changed-row bitmap processed per step.
const STEP_WORDS: usize = 32;

/// The remaining rows. Their row numbers are not reused before the snapshot ends.
pub(super) struct LiveRows {
    pub table: Arc<Table>,
    pub arena: Arc<Arena>,
    seed: u64,
    /// The index segments with their last hashes, in reverse order. None is modified before the snapshot ends.
    segments: Vec<(SegmentAddr, u64)>,
    /// A bitmap of the changed rows that are not in a bucket yet.
    unhashed: Vec<u64>,
    /// The changed rows with their hashes, bucketed by hash prefix, in reverse order.
    buckets: Vec<Vec<(u64, u32)>>,
    /// The remaining rows of the current segment or bucket, in reverse order.
    current: Vec<(u64, u32)>,
}

impl LiveRows {
    /// All rows in the index.
    pub fn all(writer: &TableWriter, ctx: &WriteContext) -> Self {
        let (mut segments, mut from) = (Vec::new(), Some(0));
        while let Some((addr, next)) = from.map(|hash| writer.index.addr_and_next(hash)) {
            segments.push((addr, next.map_or(u64::MAX, |next| next - 1)));
            from = next;
        }
        segments.reverse();
        Self { segments, ..Self::changed(writer, ctx, ChangeSet::default()) }
    }

    /// The segment of a hash, and enough further segments for `rows` rows.
    pub fn starting_at(writer: &TableWriter, ctx: &WriteContext, hash: u64, rows: usize) -> Self {
        let (mut segments, mut from, mut found) = (Vec::new(), Some(hash), 0);
        while let Some((addr, next)) = from.filter(|_| found < rows).map(|hash| writer.index.addr_and_next(hash)) {
            found += if segments.is_empty() { 0 } else { writer.table.index.rows(addr).count() };
            segments.push((addr, next.map_or(u64::MAX, |next| next - 1)));
            from = next;
        }
        segments.reverse();
        Self { segments, ..Self::changed(writer, ctx, ChangeSet::default()) }
    }

    pub fn changed(writer: &TableWriter, ctx: &WriteContext, changed: ChangeSet) -> Self {
        Self {
            table: writer.table.clone(),
            arena: ctx.arena.shared().clone(),
            seed: ctx.seed,
            segments: Vec::new(),
            buckets: vec![Vec::new(); changed.row_count().div_ceil(BUCKET_ROWS).next_power_of_two() as usize],
            unhashed: changed.rows,
            current: Vec::new(),
        }
    }

    /// Hashes some changed rows into buckets, which must be complete before iteration. Returns the cost in rows, or
    /// `None` if none was left to hash.
    #[inline]
    pub fn prepare(&mut self) -> Option<usize> {
        let first = self.unhashed.len().checked_sub(1)? / STEP_WORDS * STEP_WORDS;
        let mut rows = Vec::with_capacity(STEP_WORDS * 64);
        for (at, mut word) in (first as u32..).zip(self.unhashed.drain(first..)) {
            while word != 0 {
                rows.push((0, at * 64 + word.trailing_zeros()));
                word &= word - 1;
            }
        }
        self.hash(&mut rows);
        let depth = self.buckets.len().ilog2();
        rows.iter().for_each(|row| self.buckets[prefix(!row.0, depth)].push(*row));
        Some(1 + rows.len() / 2)
    }

    /// The hash and number of the next row.
    #[inline]
    pub fn peek(&mut self) -> Option<(u64, u32)> {
        while self.current.is_empty() {
            self.load_next()?;
        }
        self.current.last().copied()
    }

    /// Advances past the row that [`Self::peek`] returned.
    #[inline]
    pub fn advance(&mut self) {
        self.current.pop();
        if let Some(far) = self.current.len().checked_sub(AHEAD) {
            self.table.prefetch_row(self.current[far].1);
        }
    }

    /// Skips all rows below `first_hash`.
    pub fn skip_to(&mut self, first_hash: u64) {
        self.segments.truncate(self.segments.partition_point(|(_, last_hash)| *last_hash >= first_hash));
        while self.peek().is_some_and(|(hash, _)| hash < first_hash) {
            self.current.pop();
        }
    }

    fn load_next(&mut self) -> Option<()> {
        let mut rows = std::mem::take(&mut self.current);
        if let Some((addr, _)) = self.segments.pop() {
            self.table.index.rows(addr).for_each(|row| rows.push((0, row)));
            self.hash(&mut rows);
        } else {
            rows = self.buckets.pop()?;
        }
        rows.sort_unstable_by_key(|(hash, _)| !hash);
        for same_hash in rows.chunk_by_mut(|one, next| one.0 == next.0).filter(|same_hash| same_hash.len() > 1) {
            same_hash.sort_by_cached_key(|(_, row)| self.table.with_key(*row, &self.arena, <[u8]>::to_vec));
            same_hash.reverse();
        }
        rows.iter().rev().take(AHEAD).for_each(|(_, row)| self.table.prefetch_row(*row));
        self.current = rows;
        Some(())
    }

    /// Fills in the hash of each row's key.
    fn hash(&self, rows: &mut [(u64, u32)]) {
        rows.iter().for_each(|(_, row)| self.table.prefetch_key(*row));
        let mut key = Vec::new();
        for (hash, row) in rows {
            key.clear();
            self.table.key_of(*row, &self.arena, &mut key);
            *hash = index_hash(self.seed, &key);
        }
    }
}
