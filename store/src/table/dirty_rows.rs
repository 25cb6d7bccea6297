//! Tracks which rows were written and which keys were removed since a given log index. Snapshot deltas are built from
//! this.
//!
//! An interval is the time between the starts of two snapshots. One byte per row number records the interval of the
//! row's last write. Nothing is cleared when a snapshot starts or ends. An abandoned snapshot therefore loses nothing,
//! and several deltas can be merged from memory without reading them.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use stoa_planted::planted;
use stoa_protocol::{LogIndex, Wire};

use crate::format::trailer::RUNS_MAX;
use crate::memory::prefetch::prefetch;
use crate::memory::report::vec_bytes;

/// The number of distinct intervals. The top bit of each byte stays clear, so that eight bytes can be compared at once.
const INTERVALS_MAX: usize = 127;
const _: () = assert!(RUNS_MAX * 2 < INTERVALS_MAX, "coalescing frees many intervals");

/// The budget for removed keys is this many bytes plus one key per twelve rows. That is more than one sweep pass
/// removes under steady turnover.
const REMOVED_BYTES_MIN: usize = 4 << 10;

/// The interval in which a row was written, counted from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Interval(u8);

impl Interval {
    /// Marks a row that came from a snapshot, or an unused row number.
    pub const NONE: Self = Self(0);
}

/// The dirty rows and removed keys of one table.
#[derive(Debug, Default)]
pub(crate) struct DirtyRows {
    /// All changes after this index are known.
    known_after: LogIndex,
    /// The interval of each row number. The length is a multiple of 64.
    rows: Vec<u8>,
    /// The log index of the last write in each interval.
    ends: Vec<LogIndex>,
    /// The number of snapshots that had started when the last interval began.
    generation: u64,
    /// The keys that each sweep removed, ordered by hash and key, each with a u16 length prefix.
    removed: VecDeque<(LogIndex, Bytes)>,
    removed_bytes: usize,
    /// The log indexes at which later deltas may start. A snapshot sets them through a shared reference.
    boundaries: Mutex<Vec<LogIndex>>,
}

/// The changes after some log index.
#[derive(Debug, Default)]
pub(crate) struct ChangeSet {
    /// One bit per row number.
    pub rows: Vec<u64>,
    /// The keys that each sweep removed, ordered by hash and key, each with a u16 length prefix. Some may have been
    /// written again.
    pub removed: Vec<Bytes>,
}

impl ChangeSet {
    pub fn row_count(&self) -> u64 {
        self.rows.iter().map(|word| u64::from(word.count_ones())).sum()
    }
}

impl DirtyRows {
    /// Starts tracking after `index`.
    pub fn after(index: LogIndex) -> Self {
        Self { known_after: index, ..Self::default() }
    }

    pub fn known_after(&self) -> LogIndex {
        self.known_after
    }

    /// Must be called before the command at `index` writes rows. `generation` is the number of snapshots started so
    /// far.
    pub fn begin_write(&mut self, index: LogIndex, generation: u64) {
        if std::mem::replace(&mut self.generation, generation) == generation {
            self.ends.pop();
        } else if self.ends.len() == INTERVALS_MAX {
            self.coalesce();
        }
        self.ends.push(index);
    }

    /// The interval of the write in progress.
    pub fn current(&self) -> Interval {
        Interval(self.ends.len() as u8)
    }

    pub fn of(&self, row: u32) -> Interval {
        self.rows.get(row as usize).map_or(Interval::NONE, |interval| Interval(*interval))
    }

    #[inline]
    pub fn set(&mut self, row: u32, interval: Interval) {
        let row = row as usize;
        if row >= self.rows.len() {
            if interval == Interval::NONE {
                return;
            }
            // Grow by an eighth, because doubling would cost up to two bytes per row.
            let rows = (row + 1 + row / 8).next_multiple_of(64);
            self.rows.reserve_exact(rows - self.rows.len());
            self.rows.resize(rows, 0);
        }
        self.rows[row] = interval.0;
    }

    #[inline]
    pub fn prefetch(&self, row: u32) {
        self.rows.get(row as usize).into_iter().for_each(prefetch);
    }

    /// Drops the entries of the row numbers from `end` on, which compaction has released.
    pub fn release(&mut self, end: u32) {
        self.rows.truncate((end as usize).next_multiple_of(64));
        self.rows.shrink_to_fit();
    }

    /// Records that the sweep at `index` removed `keys`, ordered by hash and key. If that exceeds the budget, the
    /// oldest sweeps are dropped, and no delta can start before them.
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
        let bytes_max = REMOVED_BYTES_MIN + rows_left as usize / 12 * (bytes.len() / count);
        self.removed_bytes += bytes.len();
        self.removed.push_back((index, bytes.into_boxed_slice().into()));
        while self.removed_bytes + self.removed.len() * size_of::<(LogIndex, Bytes)>() > bytes_max {
            let (index, keys) = self.removed.pop_front().expect("what takes room is in the list");
            self.removed_bytes -= keys.len();
            self.known_after = index;
        }
    }

    /// Returns the changes after `index`. If `index` falls inside an interval, all rows of that interval are included.
    pub fn changed_after(&self, index: LogIndex) -> ChangeSet {
        assert!(index >= self.known_after, "changes are known after {}, not after {index}", self.known_after);
        let removed = self.removed.iter().filter(|(at, _)| *at > index).map(|(_, keys)| keys.clone()).collect();
        let before = self.ends.partition_point(|end| *end <= index);
        if before == self.ends.len() {
            return ChangeSet { rows: Vec::new(), removed };
        }
        let mut rows: Vec<u64> =
            self.rows.as_chunks().0.iter().map(|dirty_rows| later_than(before as u8, dirty_rows)).collect();
        if planted!(DeltaLacksRows) {
            rows.iter_mut().for_each(|word| *word &= word.wrapping_sub(1));
        }
        ChangeSet { rows, removed }
    }

    /// Declares that later deltas start at one of these ascending indexes, or after all of them.
    pub fn set_boundaries(&self, boundaries: Vec<LogIndex>) {
        assert!(boundaries.len() <= RUNS_MAX + 1, "the runs of one snapshot, and the next");
        *self.boundaries.lock().unwrap_or_else(PoisonError::into_inner) = boundaries;
    }

    /// Heap memory in bytes. It excludes the few boundaries, which can change between commands.
    pub fn bytes(&self) -> usize {
        let removed = self.removed_bytes + self.removed.capacity() * size_of::<(LogIndex, Bytes)>();
        vec_bytes(&self.rows) + vec_bytes(&self.ends) + removed
    }

    /// Asserts that only the row numbers in `used` have an interval.
    pub fn check(&self, used: &[u32]) {
        let of_rows = used.iter().filter(|row| self.of(**row) != Interval::NONE).count();
        assert_eq!(
            self.rows.iter().filter(|interval| **interval > 0).count(),
            of_rows,
            "only live rows have intervals"
        );
        assert!(self.ends.is_sorted() && self.rows.iter().all(|interval| usize::from(*interval) <= self.ends.len()));
    }

    /// Merges all adjacent intervals that no boundary separates.
    fn coalesce(&mut self) {
        let boundaries = self.boundaries.get_mut().unwrap_or_else(PoisonError::into_inner);
        let side = |end: LogIndex| boundaries.partition_point(|boundary| *boundary < end);
        let mut joined = [0; 256];
        for (at, end) in std::mem::take(&mut self.ends).into_iter().enumerate() {
            self.ends.pop_if(|last| side(*last) == side(end));
            self.ends.push(end);
            joined[at + 1] = self.ends.len() as u8;
        }
        self.rows.iter_mut().for_each(|interval| *interval = joined[usize::from(*interval)]);
    }
}

/// Returns a bitmap of the bytes that are greater than `interval`.
fn later_than(interval: u8, intervals: &[u8; 64]) -> u64 {
    const EACH: u64 = 0x0101_0101_0101_0101;
    /// Multiplying by this gathers the lowest bits of eight bytes in the highest byte.
    const GATHER: u64 = 0x0102_0408_1020_4080;
    let carry = EACH * u64::from(INTERVALS_MAX as u8 - interval);
    let bits = |eight: &[u8; 8]| ((u64::from_le_bytes(*eight) + carry) >> 7 & EACH).wrapping_mul(GATHER) >> 56;
    intervals.as_chunks().0.iter().rev().fold(0, |word, eight| word << 8 | bits(eight))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn coalescing_intervals_loses_no_row_and_respects_boundaries() {
        let mut dirty_rows = DirtyRows::default();
        dirty_rows.set_boundaries(vec![LogIndex(10), LogIndex(200)]);
        for row in 1..=400 {
            dirty_rows.begin_write(LogIndex(row), row);
            dirty_rows.set(row as u32, dirty_rows.current());
        }
        for after in 0..=400 {
            let changed = dirty_rows.changed_after(LogIndex(after));
            assert!((after + 1..=400).all(|row| changed.rows[row as usize / 64] >> (row % 64) & 1 == 1));
            assert!(![10, 200, 399, 400].contains(&after) || changed.row_count() == 400 - after, "{after}");
        }
    }
}
