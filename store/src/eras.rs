//! Which rows were written and which keys removed since when: what a delta of a snapshot is made of.
//!
//! An era is the time between the beginnings of two snapshots, and each row number has a byte for the era in which its row was written.
//! Nothing is cleared when a snapshot begins or ends, so one that is given up loses nothing, and the rows of several deltas can be
//! written again as one without reading any.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use stoa_planted::planted;
use stoa_protocol::{LogIndex, Wire};

use crate::lanes::prefetch;
use crate::memory::vec_bytes;
use crate::snapshot::RUNS_MAX;

/// Eras that are told apart. The highest bit of a byte stays free, so that eight are compared at once.
const ERAS_MAX: usize = 127;
const _: () = assert!(RUNS_MAX * 2 < ERAS_MAX, "joining eras makes room for many more");

/// Bytes of removed keys that are remembered however few rows there are; and a key for every twelve rows, which is more than a pass of sweeps
/// removes at a steady turnover.
const REMOVED_BYTES_MIN: usize = 4 << 10;

/// When a row was written, from 1 on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Era(u8);

impl Era {
    /// Of a row that came from a snapshot, and of a number without a row.
    pub const NONE: Self = Self(0);
}

/// The changes of one group.
#[derive(Debug, Default)]
pub(crate) struct Eras {
    /// All changes after this index are known.
    known_after: LogIndex,
    /// By row number; a multiple of 64 of them.
    rows: Vec<u8>,
    /// The last write of each era.
    ends: Vec<LogIndex>,
    /// How many snapshots had begun when the last era did.
    generation: u64,
    /// The keys of each sweep by hash and key, each behind a u16 length.
    removed: VecDeque<(LogIndex, Bytes)>,
    removed_bytes: usize,
    /// Where later deltas may begin. A snapshot says so, through a shared reference.
    borders: Mutex<Vec<LogIndex>>,
}

/// What has changed after an index.
#[derive(Debug, Default)]
pub(crate) struct Changed {
    /// A bit for each row number.
    pub rows: Vec<u64>,
    /// The keys of each sweep by hash and key, each behind a u16 length. Some may have rows again.
    pub removed: Vec<Bytes>,
}

impl Changed {
    pub fn row_count(&self) -> u64 {
        self.rows.iter().map(|word| u64::from(word.count_ones())).sum()
    }
}

impl Eras {
    /// Knows nothing of what happened up to `index`.
    pub fn after(index: LogIndex) -> Self {
        Self { known_after: index, ..Self::default() }
    }

    /// All changes after this index are known.
    pub fn known_after(&self) -> LogIndex {
        self.known_after
    }

    /// The command at `index` is about to write rows, and so many snapshots have begun.
    pub fn begin_write(&mut self, index: LogIndex, generation: u64) {
        if std::mem::replace(&mut self.generation, generation) == generation {
            self.ends.pop();
        } else if self.ends.len() == ERAS_MAX {
            self.join();
        }
        self.ends.push(index);
    }

    /// That of the write which has begun.
    pub fn present(&self) -> Era {
        Era(self.ends.len() as u8)
    }

    pub fn of(&self, row: u32) -> Era {
        self.rows.get(row as usize).map_or(Era::NONE, |era| Era(*era))
    }

    #[inline]
    pub fn set(&mut self, row: u32, era: Era) {
        let row = row as usize;
        if row >= self.rows.len() {
            if era == Era::NONE {
                return;
            }
            // Doubling would cost up to two bytes a row.
            let rows = (row + 1 + row / 8).next_multiple_of(64);
            self.rows.reserve_exact(rows - self.rows.len());
            self.rows.resize(rows, 0);
        }
        self.rows[row] = era.0;
    }

    #[inline]
    pub fn prefetch(&self, row: u32) {
        self.rows.get(row as usize).into_iter().for_each(prefetch);
    }

    /// There are no row numbers from `end` on any more.
    pub fn release(&mut self, end: u32) {
        self.rows.truncate((end as usize).next_multiple_of(64));
        self.rows.shrink_to_fit();
    }

    /// The sweep at `index` has removed these keys, given by hash and key, and left so many rows. Sweeps for which there is no room
    /// are forgotten, the oldest first: no delta reaches back beyond them.
    pub fn note_removed<'a>(&mut self, index: LogIndex, keys: impl Iterator<Item = &'a [u8]>, rows_left: u64) {
        let (mut bytes, mut count) = (Vec::new(), 0);
        for key in keys {
            count += 1;
            (key.len() as u16).put(&mut bytes);
            bytes.extend_from_slice(key);
        }
        if bytes.is_empty() {
            return;
        }
        let room = REMOVED_BYTES_MIN + rows_left as usize / 12 * (bytes.len() / count);
        self.removed_bytes += bytes.len();
        self.removed.push_back((index, bytes.into_boxed_slice().into()));
        while self.removed_bytes + self.removed.len() * size_of::<(LogIndex, Bytes)>() > room {
            let (index, keys) = self.removed.pop_front().expect("what takes room is in the list");
            self.removed_bytes -= keys.len();
            self.known_after = index;
        }
    }

    /// What has changed after `index`; and other rows of the same era, if `index` lies within one.
    pub fn changed_after(&self, index: LogIndex) -> Changed {
        assert!(index >= self.known_after, "changes are known after {}, not after {index}", self.known_after);
        let removed = self.removed.iter().filter(|(at, _)| *at > index).map(|(_, keys)| keys.clone()).collect();
        let before = self.ends.partition_point(|end| *end <= index);
        if before == self.ends.len() {
            return Changed { rows: Vec::new(), removed };
        }
        let mut rows: Vec<u64> = self.rows.as_chunks().0.iter().map(|eras| later_than(before as u8, eras)).collect();
        if planted!(DeltaLacksRows) {
            rows.iter_mut().for_each(|word| *word &= word.wrapping_sub(1));
        }
        Changed { rows, removed }
    }

    /// Later deltas begin at one of these ascending indices, or after all of them.
    pub fn keep_apart(&self, borders: Vec<LogIndex>) {
        assert!(borders.len() <= RUNS_MAX + 1, "the runs of one snapshot, and the next");
        *self.borders.lock().unwrap_or_else(PoisonError::into_inner) = borders;
    }

    /// Bytes in the heap, without the few of the borders, which change between commands.
    pub fn bytes(&self) -> usize {
        let removed = self.removed_bytes + self.removed.capacity() * size_of::<(LogIndex, Bytes)>();
        vec_bytes(&self.rows) + vec_bytes(&self.ends) + removed
    }

    /// Asserts that no number has an era but these, which have rows.
    pub fn check(&self, used: &[u32]) {
        let of_rows = used.iter().filter(|row| self.of(**row) != Era::NONE).count();
        assert_eq!(self.rows.iter().filter(|era| **era > 0).count(), of_rows, "only rows have eras");
        assert!(self.ends.is_sorted() && self.rows.iter().all(|era| usize::from(*era) <= self.ends.len()));
    }

    /// Makes one era of all that have no border between them.
    fn join(&mut self) {
        let borders = self.borders.get_mut().unwrap_or_else(PoisonError::into_inner);
        let side = |end: LogIndex| borders.partition_point(|border| *border < end);
        let mut joined = [0; 256];
        for (at, end) in std::mem::take(&mut self.ends).into_iter().enumerate() {
            self.ends.pop_if(|last| side(*last) == side(end));
            self.ends.push(end);
            joined[at + 1] = self.ends.len() as u8;
        }
        self.rows.iter_mut().for_each(|era| *era = joined[usize::from(*era)]);
    }
}

/// A bit for each of these that is later than `era`.
fn later_than(era: u8, eras: &[u8; 64]) -> u64 {
    const EACH: u64 = 0x0101_0101_0101_0101;
    /// A factor that brings the lowest bits of eight bytes together in the highest byte.
    const GATHER: u64 = 0x0102_0408_1020_4080;
    let carry = EACH * u64::from(ERAS_MAX as u8 - era);
    let bits = |eight: &[u8; 8]| ((u64::from_le_bytes(*eight) + carry) >> 7 & EACH).wrapping_mul(GATHER) >> 56;
    eras.as_chunks().0.iter().rev().fold(0, |word, eight| word << 8 | bits(eight))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn eras_that_are_joined_lose_no_row_and_stay_apart_at_borders() {
        let mut eras = Eras::default();
        eras.keep_apart(vec![LogIndex(10), LogIndex(200)]);
        for row in 1..=400 {
            eras.begin_write(LogIndex(row), row);
            eras.set(row as u32, eras.present());
        }
        for after in 0..=400 {
            let changed = eras.changed_after(LogIndex(after));
            assert!((after + 1..=400).all(|row| changed.rows[row as usize / 64] >> (row % 64) & 1 == 1));
            assert!(![10, 200, 399, 400].contains(&after) || changed.row_count() == 400 - after, "{after}");
        }
    }
}
