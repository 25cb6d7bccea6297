//! Rows in memory by hash and key: all of a group, or those that have changed. They are sorted a few hundred at a time.

use std::sync::Arc;

use crate::arena::Arena;
use crate::changes::range;
use crate::eras::Changed;
use crate::group::Group;
use crate::group_writer::GroupWriter;
use crate::index::{Place, index_hash};
use crate::space::Space;

/// How many rows ahead their memory is asked for.
const AHEAD: usize = 12;
/// Changed rows that are sorted together, on average and at the most.
const BUCKET_ROWS: u64 = 512;
/// Words of the bits of changed rows that are looked at in one step.
const STEP_WORDS: usize = 32;

/// The rows that are left. No row number among them is used again before the snapshot ends.
pub(super) struct LiveRows {
    pub group: Arc<Group>,
    pub arena: Arc<Arena>,
    seed: u64,
    /// Segments of the index, each with its last hash; last first. None is changed before the snapshot ends.
    segments: Vec<(Place, u64)>,
    /// A bit for each changed row that is in no bucket yet.
    unhashed: Vec<u64>,
    /// Changed rows behind their hashes, by the first bits of these; last first.
    buckets: Vec<Vec<(u64, u32)>>,
    /// The segment or bucket that has been begun; last first.
    begun: Vec<(u64, u32)>,
}

impl LiveRows {
    /// All that the index has.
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

    /// Those that have changed.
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

    /// Does a step of what must be done before the first row is known, and says how many rows it was worth; `None` if all is done.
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

    /// The next row behind its hash.
    #[inline]
    pub fn peek(&mut self) -> Option<(u64, u32)> {
        while self.begun.is_empty() {
            self.begin_next()?;
        }
        self.begun.last().copied()
    }

    /// Goes past that row.
    #[inline]
    pub fn pass(&mut self) {
        self.begun.pop();
        if let Some(far) = self.begun.len().checked_sub(AHEAD) {
            self.group.prefetch_row(self.begun[far].1);
        }
    }

    /// Goes past all rows below a hash.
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

    /// Puts the hash of its key before each row.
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
