//! Iterates over the rows in memory, either all or only the changed ones, ordered by hash and key. It sorts a few
//! hundred at a time.

use std::sync::Arc;

use crate::index::index_hash;
use crate::memory::arena::Arena;
use crate::memory::segment_addr::Place;
use crate::table::Group;
use crate::table::context::Space;
use crate::table::dirty_ranges::range;
use crate::table::dirty_rows::Changed;
use crate::table::writer::GroupWriter;

/// The prefetch distance in rows.
const AHEAD: usize = 12;
/// The upper bound on the average number of changed rows per bucket. Each bucket is sorted separately.
const BUCKET_ROWS: u64 = 512;
/// The number of words of the changed-row bitmap processed per step.
const STEP_WORDS: usize = 32;

/// The remaining rows. Their row numbers are not reused before the snapshot ends.
pub(super) struct LiveRows {
    pub group: Arc<Group>,
    pub arena: Arc<Arena>,
    seed: u64,
    /// The index segments with their last hashes, in reverse order. None is modified before the snapshot ends.
    segments: Vec<(Place, u64)>,
    /// A bitmap of the changed rows that are not in a bucket yet.
    unhashed: Vec<u64>,
    /// The changed rows with their hashes, bucketed by hash prefix, in reverse order.
    buckets: Vec<Vec<(u64, u32)>>,
    /// The remaining rows of the current segment or bucket, in reverse order.
    begun: Vec<(u64, u32)>,
}

impl LiveRows {
    /// All rows in the index.
    pub fn all(writer: &GroupWriter, space: &Space) -> Self {
        let (mut segments, mut from) = (Vec::new(), Some(0));
        while let Some((place, next)) = from.map(|hash| writer.index.place_from(hash)) {
            segments.push((place, next.map_or(u64::MAX, |next| next - 1)));
            from = next;
        }
        segments.reverse();
        Self { segments, ..Self::changed(writer, space, Changed::default()) }
    }

    /// The segment of a hash, and enough further segments for `rows` rows.
    pub fn starting_at(writer: &GroupWriter, space: &Space, hash: u64, rows: usize) -> Self {
        let (mut segments, mut from, mut found) = (Vec::new(), Some(hash), 0);
        while let Some((place, next)) = from.filter(|_| found < rows).map(|hash| writer.index.place_from(hash)) {
            found += if segments.is_empty() { 0 } else { writer.group.index.rows(place).count() };
            segments.push((place, next.map_or(u64::MAX, |next| next - 1)));
            from = next;
        }
        segments.reverse();
        Self { segments, ..Self::changed(writer, space, Changed::default()) }
    }

    /// Only the changed rows.
    pub fn changed(writer: &GroupWriter, space: &Space, changed: Changed) -> Self {
        Self {
            group: writer.group.clone(),
            arena: space.arena.shared().clone(),
            seed: space.seed,
            segments: Vec::new(),
            buckets: vec![Vec::new(); changed.row_count().div_ceil(BUCKET_ROWS).next_power_of_two() as usize],
            unhashed: changed.rows,
            begun: Vec::new(),
        }
    }

    /// Hashes some changed rows into buckets, which must be complete before iteration. Returns the cost in rows, or
    /// `None` when done.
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
        rows.iter().for_each(|row| self.buckets[range(!row.0, depth)].push(*row));
        Some(1 + rows.len() / 2)
    }

    /// The hash and number of the next row.
    #[inline]
    pub fn peek(&mut self) -> Option<(u64, u32)> {
        while self.begun.is_empty() {
            self.begin_next()?;
        }
        self.begun.last().copied()
    }

    /// Advances past the row that [`Self::peek`] returned.
    #[inline]
    pub fn pass(&mut self) {
        self.begun.pop();
        if let Some(far) = self.begun.len().checked_sub(AHEAD) {
            self.group.prefetch_row(self.begun[far].1);
        }
    }

    /// Skips all rows below `first_hash`.
    pub fn skip_to(&mut self, first_hash: u64) {
        self.segments.truncate(self.segments.partition_point(|(_, last_hash)| *last_hash >= first_hash));
        while self.peek().is_some_and(|(hash, _)| hash < first_hash) {
            self.begun.pop();
        }
    }

    fn begin_next(&mut self) -> Option<()> {
        let mut rows = std::mem::take(&mut self.begun);
        if let Some((place, _)) = self.segments.pop() {
            self.group.index.rows(place).for_each(|row| rows.push((0, row)));
            self.hash(&mut rows);
        } else {
            rows = self.buckets.pop()?;
        }
        rows.sort_unstable_by_key(|(hash, _)| !hash);
        for alike in rows.chunk_by_mut(|one, next| one.0 == next.0).filter(|alike| alike.len() > 1) {
            alike.sort_by_cached_key(|(_, row)| self.group.with_key(*row, &self.arena, <[u8]>::to_vec));
            alike.reverse();
        }
        rows.iter().rev().take(AHEAD).for_each(|(_, row)| self.group.prefetch_row(*row));
        self.begun = rows;
        Some(())
    }

    /// Fills in the hash of each row's key.
    fn hash(&self, rows: &mut [(u64, u32)]) {
        rows.iter().for_each(|(_, row)| self.group.prefetch_key(*row));
        let mut key = Vec::new();
        for (hash, row) in rows {
            key.clear();
            self.group.key_of(*row, &self.arena, &mut key);
            *hash = index_hash(self.seed, &key);
        }
    }
}
