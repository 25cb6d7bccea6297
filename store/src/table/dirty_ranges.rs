//! Tracks when each range of key hashes last changed, so that a snapshot can reuse the chunks of unchanged ranges.

use stoa_protocol::LogIndex;

use crate::index::prefix;

/// The log index of the last change to each range. A range consists of all index hashes with the same prefix.
#[derive(Debug)]
pub(crate) struct DirtyRanges {
    depth: u32,
    last: Vec<LogIndex>,
}

impl DirtyRanges {
    /// Starts with a single range that last changed at or before `index`.
    pub fn new(index: LogIndex) -> Self {
        Self { depth: 0, last: vec![index] }
    }

    /// Records that the command at `index` changes a row with this hash.
    pub fn mark(&mut self, hash: u64, index: LogIndex) {
        let range = prefix(hash, self.depth);
        self.last[range] = index;
    }

    /// Splits the ranges until their prefixes have at least `depth` bits.
    pub fn refine(&mut self, depth: u32) {
        while self.depth < depth {
            self.last = self.last.iter().flat_map(|index| [*index, *index]).collect();
            self.depth += 1;
        }
    }

    /// The last change to a range with a `depth`-bit prefix, or to the enclosing range if tracking is coarser.
    pub fn last(&self, depth: u32, range: usize) -> LogIndex {
        match self.depth.checked_sub(depth) {
            Some(finer) => {
                let first = range << finer;
                let all = &self.last[first..first + (1 << finer)];
                all.iter().copied().max().expect("a range has one part at least")
            }
            None => self.last[range >> (depth - self.depth)],
        }
    }

    pub fn bytes(&self) -> usize {
        self.last.capacity() * size_of::<LogIndex>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_seen_in_the_range_of_its_hash_at_every_depth_and_in_no_other() {
        let mut dirty_ranges = DirtyRanges::new(LogIndex(5));
        dirty_ranges.mark(u64::MAX, LogIndex(6));
        assert_eq!(dirty_ranges.last(3, 0), LogIndex(6), "one range is all of them");
        dirty_ranges.refine(2);
        dirty_ranges.refine(1);
        dirty_ranges.mark(0b10 << 62, LogIndex(9));
        let at = |depth, range| dirty_ranges.last(depth, range).0;
        assert_eq!([at(2, 0), at(2, 1), at(2, 2), at(2, 3)], [6, 6, 9, 6]);
        assert_eq!([at(1, 0), at(1, 1), at(0, 0)], [6, 9, 9]);
        assert_eq!([at(3, 3), at(3, 4), at(3, 5), at(3, 6)], [6, 9, 9, 6]);
        assert_eq!(dirty_ranges.bytes(), 32);
    }
}
